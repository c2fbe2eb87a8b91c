//! Where a host name is looked up, and in which order.
//!
//! The line `hosts` of `/etc/nsswitch.conf` gives the order. The first source with an address ends
//! the lookup. As in Go, the actions in brackets are ignored.

use super::config::ResolvConf;
use super::message::Record;
use super::{Failure, LookupError, hosts_file, query, read_settings, system};
use simple_dns::TYPE;
use std::net::{IpAddr, SocketAddr};

const PATH: &str = "/etc/nsswitch.conf";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    HostsFile,
    Dns,
    /// Any other module, which only the C library can ask.
    System,
}

/// Returns at least one address, the preferred one first. Blocks, and must not be called on a
/// thread that runs a runtime.
pub fn lookup(host: &str) -> Result<Vec<SocketAddr>, LookupError> {
    let sources = if cfg!(target_os = "macos") {
        vec![Source::HostsFile, Source::System]
    } else {
        order(&read_settings(PATH))
    };
    let mut error = LookupError::new(host, Failure::NoSuchHost);
    for source in &sources {
        let found = match source {
            Source::HostsFile => by_preference(hosts_file::addresses(host)),
            Source::Dns => in_dns(host).map_err(|failed| error = failed).unwrap_or_default(),
            Source::System => system::addresses(host),
        };
        if !found.is_empty() {
            return Ok(found);
        }
    }
    // glibc also obeys variables such as LOCALDOMAIN. But it would wait for silent servers again.
    let asks_system = !sources.contains(&Source::System) && error.failure != Failure::Timeout;
    let found = if asks_system { system::addresses(host) } else { Vec::new() };
    if found.is_empty() { Err(error) } else { Ok(found) }
}

fn order(text: &str) -> Vec<Source> {
    let lines = text.lines().filter_map(|line| line.split('#').next()?.split_once(':'));
    let modules = lines.filter(|(database, _)| database.trim() == "hosts").map(|(_, rest)| rest);
    // Each action is in brackets, so every other part is outside them.
    let words = modules.flat_map(|rest| rest.split(['[', ']']).step_by(2));
    let mut sources = Vec::new();
    for word in words.flat_map(str::split_whitespace) {
        let source = match word {
            "files" => Source::HostsFile,
            "dns" => Source::Dns,
            _ => Source::System,
        };
        if !sources.contains(&source) {
            sources.push(source);
        }
    }
    if sources.is_empty() {
        return vec![Source::HostsFile, Source::Dns];
    }
    // A module such as systemd's `resolve` replaces `dns`, and a static build cannot load it.
    if sources.contains(&Source::System) && !sources.contains(&Source::Dns) {
        sources.push(Source::Dns);
    }
    sources
}

fn in_dns(host: &str) -> Result<Vec<SocketAddr>, LookupError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| LookupError::new(host, error))?;
    let settings = ResolvConf::load();
    let records = runtime.block_on(query::search(&settings, host, &[TYPE::A, TYPE::AAAA]))?;
    let addresses = records.into_iter().filter_map(Record::address);
    Ok(by_preference(addresses.map(|address| (address, 0).into()).collect()))
}

/// Sorts by the precedence of RFC 6724: IPv6 comes first, but its private addresses come last. An
/// address without a route needs no rule, because an attempt to connect to it fails at once.
fn by_preference(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    addresses.sort_by_key(|address| match address.ip() {
        IpAddr::V6(address) if address.is_unique_local() => 2,
        IpAddr::V6(_) => 0,
        IpAddr::V4(_) => 1,
    });
    addresses
}

#[cfg(test)]
mod tests {
    use super::Source::{Dns, HostsFile, System};
    use super::*;

    #[test]
    fn the_sources_are_in_the_order_of_the_file() {
        for (text, expected) in [
            ("", &[HostsFile, Dns][..]),
            ("passwd: ldap\n# hosts: dns\n", &[HostsFile, Dns]),
            ("hosts: files # dns\n", &[HostsFile]),
            ("hosts:\tdns [ !UNAVAIL = return ] files\n", &[Dns, HostsFile]),
            ("hosts: files mdns4 [NOTFOUND=return] dns myhostname", &[HostsFile, System, Dns]),
            ("hosts: files resolve", &[HostsFile, System, Dns]),
        ] {
            assert_eq!(order(text), expected, "{text}");
        }
    }

    #[test]
    fn private_ipv6_addresses_come_after_ipv4() {
        let parse = |text| system::parse_address(text).expect("an address");
        assert_eq!(
            by_preference(["fd00::1", "10.0.0.2", "10.0.0.1", "2001:db8::1"].map(parse).to_vec()),
            ["2001:db8::1", "10.0.0.2", "10.0.0.1", "fd00::1"].map(parse)
        );
    }
}
