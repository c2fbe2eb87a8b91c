//! SAN verification of a client certificate against the connection's source address.
//!
//! etcd requires this of peers, so that a stolen certificate is useless elsewhere. An IP SAN with
//! the address is enough. Otherwise the DNS SANs count: the address's reverse lookup must give one
//! of them, or one of them must resolve to it. All lookups run concurrently, and the first match is
//! enough. The handshake's timeout applies. A slow check serves the peer's next connection too,
//! because the peer may have given up on the first.

use super::x509::Certificate;
use crate::dns;
use crate::dns::lookups::{Lookups, Reply};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use std::net::IpAddr;

/// The checks of a source address against the host names of a certificate.
static CHECKS: Lookups<(IpAddr, Vec<String>), (), ()> = Lookups::new();

/// Checks the certificate of a connection from `from`. The error message is Go's.
pub(super) async fn check(certificate: &Certificate, from: IpAddr) -> Result<(), String> {
    let from = from.to_canonical();
    let Certificate { hosts, addresses, .. } = certificate;
    if addresses.contains(&from) || (addresses.is_empty() && hosts.is_empty()) {
        return Ok(());
    }
    if hosts.is_empty() {
        let valid: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        return Err(format!("x509: certificate is valid for {}, not {from}", valid.join(", ")));
    }
    let start = |reply: Reply<(), ()>| {
        let hosts = hosts.clone();
        tokio::spawn(
            async move { reply.send(has_name(from, &hosts).await.then_some(()).ok_or(())) },
        );
    };
    match CHECKS.get((from, hosts.clone()), start).await {
        Some(Ok(())) => Ok(()),
        _ => Err(format!("tls: \"{from}\" does not match any of DNSNames {hosts:?}")),
    }
}

/// Whether DNS connects the address with one of the hosts.
async fn has_name(from: IpAddr, hosts: &[String]) -> bool {
    let resolves_to_remote = |host: &String| {
        let host = host.clone();
        async move {
            let found = dns::resolve(&host, 0).await.unwrap_or_default();
            found.iter().any(|address| address.ip().to_canonical() == from)
        }
        .boxed()
    };
    let system_name_matches = async {
        let name = tokio::task::spawn_blocking(move || dns::system_name(from)).await;
        matches!(name, Ok(Some(name)) if matches_name(hosts, name.trim_end_matches('.')))
    };
    let ptr_name_matches =
        async { dns::names(from).await.iter().any(|name| matches_name(hosts, name)) };
    let names = hosts.iter().filter(|host| !host.starts_with("*."));
    let mut lookups: FuturesUnordered<_> = names
        .map(resolves_to_remote)
        .chain([system_name_matches.boxed(), ptr_name_matches.boxed()])
        .collect();
    // One hanging lookup must not keep out a member that another name admits.
    while let Some(matches) = lookups.next().await {
        if matches {
            return true;
        }
    }
    false
}

/// Whether the name matches one of the hosts. Here a wildcard matches any number of labels, as in
/// etcd and unlike elsewhere.
fn matches_name(hosts: &[String], name: &str) -> bool {
    hosts.iter().any(|host| match host.strip_prefix('*') {
        Some(domain) if domain.starts_with('.') => name.ends_with(domain),
        _ => host == name,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(hosts: &[&str], addresses: &[&str]) -> Certificate {
        let params = rcgen::CertificateParams::new(
            hosts.iter().chain(addresses).map(|name| (*name).to_owned()).collect::<Vec<_>>(),
        );
        let made = params
            .expect("names")
            .self_signed(&rcgen::KeyPair::generate().expect("a key"))
            .expect("a certificate");
        Certificate::parse(made.der()).expect("it was just made")
    }

    #[tokio::test]
    async fn an_address_or_a_name_is_enough() {
        let home = IpAddr::from([127, 0, 0, 1]);
        for (hosts, addresses, error) in [
            (&[][..], &[][..], None),
            (&[], &["127.0.0.1", "10.0.0.1"], None),
            (&["localhost"], &["10.0.0.1"], None),
            (&[], &["10.0.0.1"], Some("x509: certificate is valid for 10.0.0.1, not 127.0.0.1")),
            (
                &["nowhere.invalid"],
                &[],
                Some("tls: \"127.0.0.1\" does not match any of DNSNames [\"nowhere.invalid\"]"),
            ),
        ] {
            assert_eq!(
                check(&certificate(hosts, addresses), home).await.err().as_deref(),
                error,
                "{hosts:?} {addresses:?}"
            );
        }
        assert_eq!(
            check(&certificate(&[], &["127.0.0.1"]), "::ffff:127.0.0.1".parse().expect("mapped"))
                .await,
            Ok(())
        );
    }

    #[test]
    fn a_wildcard_stands_for_all_below_it() {
        let hosts = ["*.a.b".to_owned(), "c".into()];
        assert!(
            matches_name(&hosts, "x.a.b")
                && matches_name(&hosts, "x.y.a.b")
                && matches_name(&hosts, "c")
        );
        assert!(
            !matches_name(&hosts, "a.b")
                && !matches_name(&hosts, "xa.b")
                && !matches_name(&hosts, "d")
        );
    }
}
