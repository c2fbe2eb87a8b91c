//! Resolver configuration from `/etc/resolv.conf`, with the limits of Go's resolver.

use resolv_conf::ScopedIp;
use std::net::{IpAddr, SocketAddr};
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
}

impl Default for ResolvConf {
    fn default() -> Self {
        Self::parse("")
    }
}

impl ResolvConf {
    /// Reads the file. Missing or invalid settings keep their defaults.
    pub async fn load() -> Self {
        Self::parse(&tokio::fs::read_to_string(PATH).await.unwrap_or_default())
    }

    fn parse(contents: &str) -> Self {
        let (mut config, _ignored) = resolv_conf::Config::parse_with_errors(contents.as_bytes());
        // A link-local server is unreachable without its zone.
        config.nameservers.retain(|server| !matches!(server, ScopedIp::V6(_, Some(_))));
        let servers = config.get_nameservers_or_local().into_iter().take(SERVERS_MAX);
        // Go also accepts the BSDs' names for `use-vc`.
        let options = contents.lines().filter_map(|line| line.strip_prefix("options"));
        let has_tcp_alias =
            options.flat_map(str::split_whitespace).any(|option| matches!(option, "usevc" | "tcp"));
        Self {
            servers: servers.map(|address| (IpAddr::from(address), PORT).into()).collect(),
            search: config.get_last_search_or_domain().cloned().collect(),
            dots: (config.ndots as usize).min(DOTS_MAX),
            timeout: Duration::from_secs(config.timeout.clamp(1, 30).into()),
            attempts: config.attempts.clamp(1, 5) as usize,
            only_tcp: config.use_vc || has_tcp_alias,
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv6Addr;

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
        assert_eq!(ResolvConf::parse("nameserver fe80::1%eth0\n"), defaults);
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
        let local = "_x._tcp.etcd.default.svc.cluster.local.";
        assert_eq!(settings.complete("_x._tcp.etcd")[0], local);
        assert_eq!(settings.complete("_x._tcp.etcd")[2], "_x._tcp.etcd.");
        assert_eq!(settings.complete(local.trim_end_matches('.'))[0], local);
        assert_eq!(settings.complete("a."), ["a."]);
    }
}
