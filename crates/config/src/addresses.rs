//! The listen and advertise URL flags, and their cross-validation.

use super::urls::{self, Address};
use super::{ConfigError, DEFAULT_CLIENT_URL, DEFAULT_PEER_URL, Flags};
use std::net::IpAddr;

/// All URL flags, validated.
pub(super) struct Addresses {
    pub(super) listen_peer: Vec<Address>,
    pub(super) listen_client: Vec<Address>,
    pub(super) listen_http: Vec<Address>,
    pub(super) listen_metrics: Vec<Address>,
    pub(super) advertise_peer: Vec<Address>,
    pub(super) advertise_client: Vec<Address>,
}

impl Addresses {
    pub(super) fn new(flags: &Flags) -> Result<Self, ConfigError> {
        let mut all = Self {
            listen_peer: listen(flags, "listen-peer-urls")?,
            listen_client: listen(flags, "listen-client-urls")?,
            listen_http: listen(flags, "listen-client-http-urls")?,
            listen_metrics: listen(flags, "listen-metrics-urls")?,
            advertise_peer: flags.urls("initial-advertise-peer-urls"),
            advertise_client: flags.urls("advertise-client-urls"),
        };
        all.check_advertised()?;
        all.replace_default_hosts();
        Ok(all)
    }

    /// Rejects a member that would advertise the default client URL while listening elsewhere. As
    /// in etcd, a configuration file may omit the flag.
    pub(super) fn check_given(flags: &Flags) -> Result<(), ConfigError> {
        let is_missing = flags.is_set("listen-client-urls")
            && !flags.is_set("advertise-client-urls")
            && !flags.from_file;
        if is_missing { Err(ConfigError::AdvertiseClientUnset) } else { Ok(()) }
    }

    /// Rejects ports that can't be bound. etcd detects these after all other checks.
    pub(super) fn check_ports(&self) -> Result<(), ConfigError> {
        let bound =
            [&self.listen_peer, &self.listen_client, &self.listen_http, &self.listen_metrics];
        if let Some(port) = bound.into_iter().flatten().find_map(Address::invalid_port) {
            return Err(ConfigError::ImpossiblePort(port.into()));
        }
        match self.listen_http.iter().find(|address| self.listen_client.contains(address)) {
            Some(twice) => Err(ConfigError::SameForHttp(twice.text.clone())),
            None => Ok(()),
        }
    }

    fn check_advertised(&self) -> Result<(), ConfigError> {
        let without_host = |advertised: &[Address]| {
            let address = advertised.iter().find(|address| !urls::has_host(address))?;
            Some((urls::texts(advertised).join(","), address.text.clone()))
        };
        if let Some((all, one)) = without_host(&self.advertise_peer) {
            return Err(ConfigError::EmptyPeerHost(all, one));
        }
        without_host(&self.advertise_client)
            .map_or(Ok(()), |(all, one)| Err(ConfigError::EmptyClientHost(all, one)))
    }

    /// Returns the first advertised peer IP address that is reachable from other hosts.
    pub(super) fn peer_address(&self) -> Option<IpAddr> {
        let mut addresses = self
            .advertise_peer
            .iter()
            .filter_map(|address| address.url.host().parse::<IpAddr>().ok());
        addresses.find(|address| !address.is_loopback() && !address.is_unspecified())
    }

    /// Advertises this host's address instead of the default localhost if the member listens on
    /// 0.0.0.0, as etcd does.
    fn replace_default_hosts(&mut self) {
        replace_default_host(
            &self.listen_peer,
            &mut self.advertise_peer,
            DEFAULT_PEER_URL,
            default_host,
        );
        replace_default_host(
            &self.listen_client,
            &mut self.advertise_client,
            DEFAULT_CLIENT_URL,
            default_host,
        );
    }
}

fn replace_default_host(
    listen: &[Address],
    advertise: &mut [Address],
    default: &str,
    find_host: fn() -> Option<String>,
) {
    let (Some(listen), [advertise]) = (listen.first(), advertise) else { return };
    if advertise.text == default
        && listen.url.host() == "0.0.0.0"
        && let Some(host) = find_host()
        && let Ok(address) = urls::parse(&format!("http://{host}:{}", listen.url.port()))
    {
        tracing::info!(host, "detected default host for advertise");
        *advertise = address;
    }
}

/// Returns the source address of this host's default route. No packet is sent.
fn default_host() -> Option<String> {
    let socket = std::net::UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_unspecified() && !ip.is_loopback()).then(|| ip.to_string())
}

fn listen(flags: &Flags, flag: &'static str) -> Result<Vec<Address>, ConfigError> {
    let list = flags.urls(flag);
    urls::check_bind(&list).map_err(ConfigError::Bind)?;
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_listener_advertises_the_default_host() {
        let mut advertise = urls::parse_list(DEFAULT_PEER_URL).expect("a list");
        let listen = urls::parse_list("http://0.0.0.0:1234").expect("a list");
        replace_default_host(&listen, &mut advertise, DEFAULT_PEER_URL, || Some("10.1.2.3".into()));
        assert_eq!(urls::texts(&advertise), ["http://10.1.2.3:1234"]);
    }
}
