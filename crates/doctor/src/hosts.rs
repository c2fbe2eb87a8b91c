//! DNS and address checks: peer host names must resolve, and this member's advertised URLs must
//! reach it.

use super::Finding;
use super::target::{PeerInfo, Target};
use futures::future::join_all;
use rusd_config::urls;
use rusd_transport::dns;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;
use url::Url;

/// A resolver may try several servers, for seconds each.
const DNS_TIMEOUT: Duration = Duration::from_secs(4);

/// Checks this member's advertised URLs and its peers' URLs.
pub async fn check(target: &Target) -> Vec<Finding> {
    let config = &target.config;
    let others = target.peers();
    let remote_url =
        others.iter().flat_map(|other| &other.urls).find(|url| !is_local_only(url)).cloned();
    let own_peer_urls = target.own_peer_urls();
    let member = target
        .stored()
        .filter(|_| !target.flags.is_set("initial-advertise-peer-urls"))
        .map(|stored| stored.member_id);
    let own = own_peer_urls.iter().map(|url| {
        (UrlSource { flag: "initial-advertise-peer-urls", member }, url, &config.listen_peer_urls)
    });
    let clients = config.advertise_client_urls.iter();
    let clients = clients.map(|url| {
        (UrlSource { flag: "advertise-client-urls", member: None }, url, &config.listen_client_urls)
    });
    let own = join_all(
        own.chain(clients)
            .map(|(source, url, listen)| check_own(source, url, listen, remote_url.as_deref())),
    );
    let theirs = others.iter().flat_map(|other| other.urls.iter().map(move |url| (other, url)));
    let theirs = join_all(theirs.map(|(other, url)| check_other(other, url)));
    let (own, theirs) = tokio::join!(own, theirs);
    let mut findings: Vec<Finding> = own.into_iter().chain(theirs).flatten().collect();
    if findings.is_empty() {
        findings.push(Finding::ok(format!(
            "{} resolves to this host{}",
            own_peer_urls.join(" and "),
            if others.is_empty() { "" } else { ", and all peer hosts resolve" }
        )));
    }
    findings
}

/// Whether a URL is reachable only from this host.
pub fn is_local_only(url: &str) -> bool {
    let Some((host, _)) = urls::host_and_port(url) else { return true };
    host == "localhost"
        || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

/// Where one of this member's advertised URLs comes from.
#[derive(Clone, Copy, Debug)]
struct UrlSource {
    flag: &'static str,
    /// The member ID, if the URL is the one registered at the first start rather than the flag's
    /// value.
    member: Option<u64>,
}

impl UrlSource {
    fn given(self, url: &str) -> String {
        match self.member {
            Some(_) => format!("this member's registered peer URL {url}"),
            None => format!("--{}={url}", self.flag),
        }
    }

    /// Returns the flag or command that changes the URL to `url`.
    fn remedy(self, url: &str) -> String {
        match self.member {
            Some(id) => {
                format!("`etcdctl member update {id:x} --peer-urls={}`", super::shell_quote(url))
            }
            None => format!("--{}={url}", self.flag),
        }
    }
}

async fn check_own(
    source: UrlSource,
    url: &str,
    listen: &[Url],
    remote_url: Option<&str>,
) -> Option<Finding> {
    let (host, port) = urls::host_and_port(url)?;
    let given = source.given(url);
    let reachable = || {
        source.remedy(&url.replacen(
            &host,
            &own_address().map_or_else(|| "ADDRESS".into(), |address| address.to_string()),
            1,
        ))
    };
    if host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified()) {
        return Some(Finding::error(
            format!("{given} is a wildcard address, which other hosts can't connect to"),
            reachable(),
        ));
    }
    if let Some(remote_url) = remote_url.filter(|_| is_local_only(url)) {
        let text = format!(
            "{given} is a loopback address, unreachable from other hosts such as {remote_url}"
        );
        return Some(if source.flag.contains("peer") {
            Finding::error(text, reachable())
        } else {
            Finding::warning(text, reachable())
        });
    }
    let found = match resolve(&host, port).await {
        Ok(found) => found,
        Err(error) => {
            return Some(Finding::error(
                format!("{given} is unreachable: {host} does not resolve ({error})"),
                dns_remedy(&host),
            ));
        }
    };
    if !found.iter().any(|at| is_local_address(at.ip())) {
        let addresses = found.iter().map(|at| at.ip().to_string()).collect::<Vec<_>>().join(", ");
        let text = format!("{given} resolves to {addresses}, which is not this host");
        return Some(Finding::warning(
            text,
            format!("fine if that address forwards connections here; otherwise {}", reachable()),
        ));
    }
    let ports: Vec<u16> = listen.iter().filter_map(Url::port_or_known_default).collect();
    let first = ports.first().filter(|_| !ports.contains(&port) && !ports.contains(&0))?;
    let text = format!("{given} has port {port}, but this member listens on {first}");
    let right = source.remedy(&url.replacen(&format!(":{port}"), &format!(":{first}"), 1));
    Some(Finding::warning(text, format!("fine if that port is forwarded; otherwise {right}")))
}

async fn check_other(other: &PeerInfo, url: &str) -> Option<Finding> {
    let (host, port) = urls::host_and_port(url)?;
    if host.parse::<IpAddr>().is_ok_and(|address| address.is_unspecified()) {
        let text = format!(
            "{:?} has the URL {url}: {host} is a wildcard address, which other hosts can't \
             connect to",
            other.name
        );
        return Some(Finding::error(
            text,
            "use its real address in --initial-cluster, and in its own \
             --initial-advertise-peer-urls",
        ));
    }
    let error = resolve(&host, port).await.err()?;
    Some(Finding::error(
        format!("host {host} of member {:?} does not resolve: {error}", other.name),
        dns_remedy(&host),
    ))
}

fn dns_remedy(host: &str) -> String {
    format!(
        "`getent hosts {host}` must print its address: add it to DNS or /etc/hosts, or correct \
         the name"
    )
}

async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    match tokio::time::timeout(DNS_TIMEOUT, dns::resolve(host, port)).await {
        Ok(Ok(found)) if found.is_empty() => Err("no address records".into()),
        Ok(found) => found.map_err(|error| error.to_string()),
        Err(_) => Err("DNS lookup timed out".into()),
    }
}

/// Whether the address belongs to this host. Binding an ephemeral UDP port can't conflict with
/// anything.
fn is_local_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

/// Returns the source address of this host's default route. No packet is sent.
fn own_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    Some(socket.local_addr().ok()?.ip())
        .filter(|address| !address.is_unspecified() && !address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    async fn own(url: &str, remote_url: Option<&str>) -> Option<Level> {
        let listen = [Url::parse("http://0.0.0.0:2380").expect("a URL")];
        let source = UrlSource { flag: "initial-advertise-peer-urls", member: None };
        check_own(source, url, &listen, remote_url).await.map(|finding| finding.level)
    }

    #[tokio::test]
    async fn advertised_urls_must_resolve_to_this_host() {
        let remote_url = Some("http://10.0.0.2:2380");
        assert_eq!(own("http://127.0.0.1:2380", None).await, None);
        assert_eq!(own("http://localhost:2380", remote_url).await, Some(Level::Error));
        assert_eq!(own("http://0.0.0.0:2380", None).await, Some(Level::Error));
        assert_eq!(own("http://192.0.2.7:2380", remote_url).await, Some(Level::Warning));
        assert_eq!(own("http://127.0.0.1:2381", None).await, Some(Level::Warning));
        assert_eq!(own("http://nowhere.invalid:2380", None).await, Some(Level::Error));
    }
}
