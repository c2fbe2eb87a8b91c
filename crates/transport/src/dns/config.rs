//! Resolver configuration from `/etc/resolv.conf`, with the limits of Go's resolver.

use super::{read_settings, system};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

const PATH: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
const SERVERS_MAX: usize = 3;
const DOTS_MAX: usize = 15;

/// The resolver settings of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvConf {
    /// The name servers, in order. Never empty.
    pub servers: Vec<SocketAddr>,
    /// The search list for names that are not fully qualified.
    pub search: Vec<String>,
    /// `ndots`: a name with this many dots is first tried as it is.
    pub dots: usize,
    /// The timeout of one query.
    pub timeout: Duration,
    /// Queries per server.
    pub attempts: usize,
    /// `use-vc`: never use UDP.
    pub only_tcp: bool,
    /// `rotate`: a query may begin with any server.
    pub rotate: bool,
    /// `single-request`: ask for IPv6 addresses only after the answer for IPv4.
    pub single_request: bool,
}

impl Default for ResolvConf {
    fn default() -> Self {
        Self::parse("")
    }
}

impl ResolvConf {
    /// Reads the file. Missing or invalid settings keep their defaults.
    pub fn load() -> Self {
        let mut settings = Self::parse(&read_settings(PATH));
        if settings.search.is_empty() {
            // The host `a.example.com` then searches `example.com`.
            let host = dns_lookup::get_hostname().unwrap_or_default();
            settings.search.extend(host.split_once('.').map(|(_, domain)| domain.to_owned()));
        }
        settings
    }

    fn parse(contents: &str) -> Self {
        let (config, _ignored) = resolv_conf::Config::parse_with_errors(contents.as_bytes());
        let mut servers: Vec<SocketAddr> =
            name_servers(contents).filter_map(system::parse_address).take(SERVERS_MAX).collect();
        if servers.is_empty() {
            servers = vec![(Ipv4Addr::LOCALHOST, 0).into(), (Ipv6Addr::LOCALHOST, 0).into()];
        }
        servers.iter_mut().for_each(|server| server.set_port(PORT));
        // Go also accepts the BSDs' names for `use-vc`.
        let options = contents.lines().filter_map(|line| line.strip_prefix("options"));
        let has_tcp_alias =
            options.flat_map(str::split_whitespace).any(|option| matches!(option, "usevc" | "tcp"));
        Self {
            servers,
            search: config.get_last_search_or_domain().cloned().collect(),
            dots: (config.ndots as usize).min(DOTS_MAX),
            timeout: Duration::from_secs(config.timeout.clamp(1, 30).into()),
            attempts: config.attempts.clamp(1, 5) as usize,
            only_tcp: config.use_vc || has_tcp_alias,
            rotate: config.rotate,
            single_request: config.single_request || config.single_request_reopen,
        }
    }

    /// Applies the search list: returns the fully qualified candidates in lookup order.
    pub fn complete(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.into()];
        }
        let searched = self
            .search
            .iter()
            .map(|domain| domain.trim_matches('.'))
            .filter(|domain| !domain.is_empty());
        let mut names: Vec<String> = searched.map(|domain| format!("{name}.{domain}.")).collect();
        let is_long = name.matches('.').count() >= self.dots;
        names.insert(if is_long { 0 } else { names.len() }, format!("{name}."));
        names
    }
}

/// The library would drop an address whose zone has a dash or a dot, such as `fe80::53%br-lan`.
fn name_servers(contents: &str) -> impl Iterator<Item = &str> {
    contents.lines().filter_map(|line| {
        let mut words = line.split(['#', ';']).next()?.split_whitespace();
        words.next().filter(|word| *word == "nameserver").and(words.next())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_may_be_the_name_of_any_interface() {
        let contents =
            "nameserver fe80::53%br-lan\r\n#nameserver ::2\n nameserver\tfe80::1%eth0.7#x\n";
        assert_eq!(Vec::from_iter(name_servers(contents)), ["fe80::53%br-lan", "fe80::1%eth0.7"]);
    }

    #[test]
    fn the_file_is_read_as_by_other_resolvers() {
        let defaults = ResolvConf::parse("# nothing\n");
        assert_eq!(
            defaults.servers,
            [SocketAddr::from(([127, 0, 0, 1], 53)), SocketAddr::from((Ipv6Addr::LOCALHOST, 53))]
        );
        assert_eq!(
            (defaults.dots, defaults.timeout, defaults.attempts),
            (1, Duration::from_secs(5), 2)
        );
        assert_eq!(ResolvConf::parse("nameserver fe80::1%missing\n"), defaults);
        let link_local = ResolvConf::parse("nameserver fe80::1%1\n").servers;
        assert_eq!(format!("{link_local:?}"), "[[fe80::1%1]:53]");
        assert!(
            ResolvConf::parse("options tcp\n").only_tcp
                && ResolvConf::parse("options usevc\n").only_tcp
        );
        let settings = ResolvConf::parse(
            "domain one\nsearch default.svc.cluster.local cluster.local\nnameserver 10.0.0.1\n\
             nameserver ::1\nnameserver x\noptions ndots:5 timeout:2 attempts:0 use-vc \
             rotate\n;options ndots:1\n",
        );
        assert_eq!(
            settings.servers,
            [SocketAddr::from(([10, 0, 0, 1], 53)), SocketAddr::from((Ipv6Addr::LOCALHOST, 53))]
        );
        assert_eq!(
            (settings.dots, settings.timeout, settings.attempts, settings.only_tcp),
            (5, Duration::from_secs(2), 1, true)
        );
        assert!(settings.rotate && !settings.single_request);
        let local = "_x._tcp.etcd.default.svc.cluster.local.";
        assert_eq!(settings.complete("_x._tcp.etcd")[0], local);
        assert_eq!(settings.complete("_x._tcp.etcd")[2], "_x._tcp.etcd.");
        assert_eq!(settings.complete(local.trim_end_matches('.'))[0], local);
        assert_eq!(settings.complete("a."), ["a."]);
    }
}
