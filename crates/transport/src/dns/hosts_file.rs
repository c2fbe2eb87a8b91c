//! `/etc/hosts`, which has an address and its names on each line.

use super::{read_settings, system};
use std::net::{IpAddr, SocketAddr};
use std::str::SplitWhitespace;

const PATH: &str = "/etc/hosts";

/// The addresses of a name. Its case does not matter, and neither does a trailing dot.
pub fn addresses(name: &str) -> Vec<SocketAddr> {
    addresses_in(&read_settings(PATH), name)
}

/// The names of an address.
pub fn names(address: IpAddr) -> Vec<String> {
    names_in(&read_settings(PATH), address)
}

fn entries(text: &str) -> impl Iterator<Item = (&str, SplitWhitespace<'_>)> {
    text.lines().filter_map(|line| {
        let mut fields = line.split('#').next()?.split_whitespace();
        Some((fields.next()?, fields))
    })
}

fn addresses_in(text: &str, name: &str) -> Vec<SocketAddr> {
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_wanted =
        |known: &str| known.strip_suffix('.').unwrap_or(known).eq_ignore_ascii_case(name);
    let matching = entries(text).filter(|(_, names)| names.clone().any(is_wanted));
    matching.filter_map(|(address, _)| system::parse_address(address)).collect()
}

fn names_in(text: &str, address: IpAddr) -> Vec<String> {
    let matching = entries(text).filter(|(known, _)| known.parse() == Ok(address));
    matching
        .flat_map(|(_, names)| names.map(|name| name.trim_end_matches('.').to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_hosts_knows_names_in_any_case() {
        let text = "# 10.0.0.9 a.test\n10.0.0.1 b.test a.Test # c.test\n::1 a.test.\nx a.test\n\n";
        let found = |name| format!("{:?}", addresses_in(text, name));
        assert_eq!(found("a.test"), "[10.0.0.1:0, [::1]:0]");
        assert_eq!(found("A.test."), "[10.0.0.1:0, [::1]:0]");
        assert_eq!(found("c.test"), "[]");
        assert_eq!(names_in(text, [10, 0, 0, 1].into()), ["b.test", "a.Test"]);
        assert_eq!(names_in(text, std::net::Ipv6Addr::LOCALHOST.into()), ["a.test"]);
    }
}
