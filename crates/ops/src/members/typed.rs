//! Refuses names and peer URLs that cannot be meant.
//!
//! The members accept most of them, and the mistake shows only when the new member does not start.
//! By then `rusd replace` has removed the old one.

use crate::status::Member;
use rusd_gocompat::UrlParts;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Checks the name of a new member.
pub fn check_name(name: &str) -> Result<(), String> {
    let fault = match () {
        () if name.contains("://") || name.contains('=') => {
            "give only the name, and the URL in --peer-urls"
        }
        () if name.contains(',') => "add one member at a time",
        () if name.trim() != name => "it begins or ends with a space",
        () => return Ok(()),
    };
    Err(format!("{name:?} cannot be a member's name: {fault}"))
}

/// The host and port of a TCP URL, in a form that can be compared.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Address {
    host: String,
    port: u16,
}

impl Address {
    fn of(url: &str) -> Option<Self> {
        let (parts, _) = UrlParts::read(url.trim()).ok()?;
        let port = parts.port().parse().ok().filter(|_| parts.scheme().starts_with("http"))?;
        let host = parts.host().trim_end_matches('.').to_lowercase();
        let host = host.parse().map_or(host, |ip: IpAddr| ip.to_canonical().to_string());
        Some(Self { host: if host == "localhost" { "127.0.0.1".into() } else { host }, port })
    }

    fn is_loopback(&self) -> bool {
        self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }
}

/// Checks that other members could connect to each of these URLs.
pub fn check_urls(urls: &[String]) -> Result<(), String> {
    for (at, url) in urls.iter().map(|url| url.trim()).enumerate() {
        let (parts, _) = UrlParts::read(url).map_err(|error| error.to_string())?;
        let address = Address::of(url);
        let ip = address.as_ref().and_then(|it| it.host.parse::<IpAddr>().ok());
        let is_number = parts.host().chars().all(|char| char.is_ascii_digit() || char == '.');
        let fault = match &address {
            _ if parts.scheme().starts_with("unix") => continue,
            None | Some(Address { port: 0, .. }) => "its port must be from 1 to 65535",
            _ if parts.host().is_empty() || ip.is_some_and(|ip| ip.is_unspecified()) => {
                "a member can listen there, but others cannot connect to it. Give the address of \
                 its host"
            }
            _ if ip.is_some_and(|ip| ip.is_multicast() || ip == IpAddr::from([255; 4]))
                || (is_number && ip.is_none()) =>
            {
                "that is not the address of a host"
            }
            _ if url.contains(['?', '#', '@']) => "it must have the form SCHEME://HOST:PORT",
            _ if urls[..at].iter().any(|it| Address::of(it) == address) => "it is given twice",
            _ => continue,
        };
        return Err(format!("{url} cannot be a peer URL: {fault}"));
    }
    Ok(())
}

/// Checks that none of `members` listens at these URLs, for peers or for clients.
pub fn check_unused(urls: &[String], members: &[&Member]) -> Result<(), String> {
    let is_wanted = |theirs: &&String| {
        let trimmed = |url: &str| url.trim().trim_end_matches('/').to_owned();
        let address = Address::of(theirs);
        urls.iter().any(|url| {
            trimmed(url) == trimmed(theirs) || (address.is_some() && Address::of(url) == address)
        })
    };
    for member in members {
        if let Some(url) = member.peer_urls.iter().find(is_wanted) {
            return Err(format!(
                "peer URL conflict: {} already uses {url}; give the new member different URLs",
                member.name
            ));
        }
        if let Some(url) = member.client_urls.iter().chain(&member.endpoint).find(is_wanted) {
            return Err(format!(
                "{url} is a client URL of {}; give the URL at which the new member listens for \
                 peers",
                member.name
            ));
        }
    }
    Ok(())
}

/// Why these URLs are most likely a mistake beside `members`. A tunnel, or a cluster that gives up
/// TLS, may need them.
pub fn doubt(urls: &[String], members: &[&Member]) -> Option<String> {
    let theirs = || members.iter().flat_map(|member| &member.peer_urls);
    let mut urls = urls.iter().map(|url| url.trim());
    if let Some(plain) = urls.clone().find(|url| url.starts_with("http:"))
        && theirs().next().is_some()
        && theirs().all(|url| url.starts_with("https:"))
    {
        return Some(format!("{plain} has no TLS, but all other peer URLs begin with https://"));
    }
    let addresses = Vec::from_iter(theirs().filter_map(|url| Address::of(url)));
    let are_apart = !addresses.iter().any(Address::is_loopback)
        && BTreeSet::from_iter(addresses.iter().map(|it| &it.host)).len() > 1;
    let local = urls.find(|url| Address::of(url).is_some_and(|it| it.is_loopback()));
    local.filter(|_| are_apart).map(|url| format!("{url} would lead each member to its own host"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(text: &str) -> Vec<String> {
        text.split(',').map(String::from).collect()
    }

    fn member(name: &str, peer: &str) -> Member {
        let client_urls = vec![peer.replace("2380", "2379")];
        Member { name: name.into(), peer_urls: urls(peer), client_urls, ..Member::default() }
    }

    #[test]
    fn a_list_or_a_url_is_no_name() {
        for name in ["d,e,f", "d=http://d:2380", "http://d:2380", " d", "d\n"] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
        assert_eq!(["d", "etcd-0.east", "db 1", "a$(b)"].map(check_name), [const { Ok(()) }; 4]);
    }

    #[test]
    fn others_must_be_able_to_connect_to_a_peer_url() {
        let refused = "http://0.0.0.0:2380 http://[::]:2380 http://[::ffff:0.0.0.0]:1 http://:2380 \
            http://d: http://d:0 http://d:65536 http://d:x http://224.0.0.1:2380 \
            http://255.255.255.255:1 http://10.0.0.256:2380 http://10.0.4:2380 http://d:1?x \
            http://u@d:1 http://d:1,https://D:1 http://[d]:1";
        for given in refused.split(' ') {
            assert!(check_urls(&urls(given)).is_err(), "{given}");
        }
        for given in ["http://d:1,http://d:2", " https://[::1]:2380", "unix://d:0", "http://4d:1"] {
            assert_eq!(check_urls(&urls(given)), Ok(()), "{given}");
        }
    }

    #[test]
    fn an_address_is_in_use_however_it_is_written() {
        let (a, b) = (member("a", "https://a.example:2380"), member("b", "http://127.0.0.1:2380"));
        for (given, part) in [
            ("http://A.example.:2380", "a already uses"),
            ("http://d:1,http://localhost:2380", "b already uses"),
            ("https://a.example:2379", "a client URL of a"),
        ] {
            let refusal = check_unused(&urls(given), &[&a, &b]).expect_err(given);
            assert!(refusal.contains(part), "{refusal}");
        }
        assert_eq!(check_unused(&urls("https://a.example:2381"), &[&a, &b]), Ok(()));
    }

    #[test]
    fn a_url_that_does_not_suit_the_others_is_doubted() {
        let (a, b) = (member("a", "https://a:2380"), member("b", "https://b:2380"));
        let is_doubted = |url, members: &[&Member]| doubt(&urls(url), members).is_some();
        assert!(is_doubted("http://d:2380", &[&a]) && !is_doubted("https://d:2380", &[&a, &b]));
        assert!(is_doubted("https://localhost:1", &[&a, &b]));
        assert!(!is_doubted("https://localhost:1", &[&a]), "both may be on one host");
    }
}
