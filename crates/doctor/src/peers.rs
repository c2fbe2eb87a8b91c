//! Peer checks: reachability, TLS or implementation mismatches, and clock skew.

use super::probe::{self, ProbeError, ProbeResponse};
use super::target::{PeerInfo, Target};
use super::{Finding, shell_quote};
use futures::future::join_all;
use rusd_config::urls;
use rusd_identity::remote::RemoteMember;
use rusd_transport::Dialer;
use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

/// Smaller skew is ignored, since responses carry whole seconds.
const SKEW_WARNING_SECS: i64 = 3;
/// A token of `--auth-token=jwt` is valid for 5 minutes, so at this skew members reject each
/// other's tokens.
const SKEW_ERROR_SECS: i64 = 300;
/// How long before a certificate expires a member starts to warn.
const EXPIRY_WARNING_SECS: i64 = 30 * 24 * 60 * 60;

/// The result of probing one peer URL.
pub struct PeerProbe {
    pub name: String,
    pub url: String,
    pub result: Result<ProbeResponse, ProbeError>,
}

/// Probes all peers concurrently. The local member list may be stale, so it is corrected by the
/// first one that a probe returns. Also returns that list; it is empty if there is none.
pub async fn probe_all(target: &Target) -> (Vec<PeerProbe>, Vec<RemoteMember>) {
    // The certificate check reports unusable TLS files.
    let Ok(dialer) = target.dialer() else { return Default::default() };
    let mut probes = probe_peers(&dialer, &target.peers()).await;
    let Some(stored) = target.stored() else { return (probes, Vec::new()) };
    // Prefer the member list of the member running on this host.
    let own = match (&target.running, target.own_peer_urls().first()) {
        (Some(_), Some(url)) => probe::probe(&dialer, url).await.ok(),
        _ => None,
    };
    let lists = own.iter().chain(probes.iter().filter_map(|one| one.result.as_ref().ok()));
    // A bootstrapping peer that is waiting for a quorum has an empty member list.
    let lists =
        lists.filter(|reply| reply.cluster_id == stored.cluster_id && !reply.members.is_empty());
    let Some(now) = lists.map(|reply| reply.members.clone()).next() else {
        return (probes, Vec::new());
    };
    let others: Vec<_> =
        now.iter().filter(|member| member.id != stored.member_id).cloned().collect();
    probes.retain(|one| others.iter().any(|member| member.peer_urls.contains(&one.url)));
    let is_new = |url: &String| !probes.iter().any(|one| one.url == *url);
    let new = others.into_iter().map(|member| PeerInfo {
        name: member.name,
        urls: member.peer_urls.into_iter().filter(is_new).collect(),
    });
    let new: Vec<PeerInfo> = new.collect();
    probes.extend(probe_peers(&dialer, &new).await);
    (probes, now)
}

/// Probes every URL of these peers concurrently.
pub async fn probe_peers(dialer: &Dialer, others: &[PeerInfo]) -> Vec<PeerProbe> {
    let urls = others
        .iter()
        .flat_map(|other| other.urls.iter().map(|url| (other.name.clone(), url.clone())));
    join_all(urls.map(|(name, url)| async move {
        PeerProbe { result: probe::probe(dialer, &url).await, name, url }
    }))
    .await
}

/// Returns the successful probes.
pub fn responses(probes: &[PeerProbe]) -> impl Iterator<Item = (&PeerProbe, &ProbeResponse)> {
    probes.iter().filter_map(|one| Some((one, one.result.as_ref().ok()?)))
}

/// Reports each peer that doesn't respond, with the cause.
pub fn check(target: &Target, probes: &[PeerProbe]) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        probes.iter().filter_map(|one| check_probe(one, target)).collect();
    let names: BTreeSet<&str> = responses(probes).map(|(one, _)| one.name.as_str()).collect();
    if !names.is_empty() && findings.is_empty() {
        findings.push(Finding::ok(format!(
            "{} respond{}",
            names.iter().copied().collect::<Vec<_>>().join(" and "),
            if names.len() == 1 { "s" } else { "" }
        )));
    }
    findings
}

fn check_probe(one: &PeerProbe, target: &Target) -> Option<Finding> {
    let PeerProbe { name, url, result } = one;
    let failure = match result {
        Ok(reply) if !reply.is_rusd && !target.config.canary => {
            let text = format!(
                "{name:?} at {url} is an etcd member, and etcd and rusd can't be mixed in one \
                 cluster"
            );
            return Some(Finding::error(text, "migrate all members; see docs/migration.md"));
        }
        Ok(reply) => return check_expiry(one, reply),
        Err(failure) => failure,
    };
    let message = format!("{name:?} at {url}: {failure}");
    let (host, port) = urls::host_and_port(url).unwrap_or_default();
    let host = shell_quote(host);
    let scheme_remedy = |from: &str, to: &str| {
        let other = url.replacen(from, to, 1);
        match target.stored() {
            Some(_) => format!(
                "`etcdctl member list`, then `etcdctl member update ID --peer-urls={}`",
                shell_quote(other)
            ),
            None => format!("{name}={other} in --initial-cluster"),
        }
    };
    Some(match failure {
        ProbeError::ConnectionRefused => Finding::warning(
            message,
            format!("start it; if it is running, `ss -ltn` on {host} must show port {port}"),
        ),
        ProbeError::TimedOut => Finding::warning(
            message,
            format!("`nc -vz {host} {port}`: a firewall may be blocking it, or the host is down"),
        ),
        ProbeError::Unreachable(_) => {
            Finding::warning(message, format!("`ip route get {host}`, `ping {host}`"))
        }
        ProbeError::UnexpectedTls => Finding::error(message, scheme_remedy("http:", "https:")),
        ProbeError::UnexpectedPlaintext => {
            Finding::error(message, scheme_remedy("https:", "http:"))
        }
        ProbeError::Tls(_) => Finding::error(
            message,
            format!(
                "`openssl s_client -connect {host}:{port} -showcerts` shows its certificate; \
                 both sides need the same --peer-trusted-ca-file"
            ),
        ),
        ProbeError::NotAMember(_) => Finding::error(
            message,
            format!(
                "`curl {}/version` identifies the server; the URL must reach the \
                 --listen-peer-urls of {name}",
                shell_quote(url)
            ),
        ),
    })
}

fn check_expiry(one: &PeerProbe, reply: &ProbeResponse) -> Option<Finding> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs().cast_signed());
    let left = reply.certificate_expiry? - now;
    let text = format!(
        "the certificate of {:?} at {} expires in {} days",
        one.name,
        one.url,
        left / (24 * 60 * 60)
    );
    (left < EXPIRY_WARNING_SECS)
        .then(|| Finding::warning(text, "renew it on that host; no restart is needed"))
}

/// Checks clock skew. If all peers agree with each other, the local clock is blamed.
pub fn check_clocks(probes: &[PeerProbe]) -> Vec<Finding> {
    let clocks: Vec<(&str, i64)> = responses(probes)
        .filter_map(|(one, reply)| Some((one.url.as_str(), reply.clock_ahead_secs?)))
        .collect();
    let (Some(first), Some(last)) =
        (clocks.iter().map(|clock| clock.1).min(), clocks.iter().map(|clock| clock.1).max())
    else {
        return Vec::new();
    };
    let is_off = |secs: i64| secs.abs() >= SKEW_WARNING_SECS;
    let next = |host: &str| format!("`timedatectl set-ntp true`, or `chronyc makestep`, {host}");
    let found = |secs: i64, text: String, next: String| match secs.abs() {
        ..SKEW_ERROR_SECS => Finding::warning(text, next),
        _ => Finding::error(text + ": tokens and certificates will be rejected", next),
    };
    let direction = |secs: i64| if secs > 0 { "ahead of" } else { "behind" };
    if is_off(first) && is_off(last) && !is_off(last - first) {
        let text = format!(
            "clock skew: this host is {} s {} {}",
            first.abs(),
            direction(-first),
            others(&clocks)
        );
        return vec![found(first, text, next("here"))];
    }
    let off: Vec<Finding> = clocks
        .iter()
        .filter(|(_, secs)| is_off(*secs))
        .map(|(url, secs)| {
            let host = urls::host_and_port(url).map_or_else(|| (*url).to_owned(), |(host, _)| host);
            found(
                *secs,
                format!("clock skew: {url} is {} s {} this host", secs.abs(), direction(*secs)),
                next(&format!("on {host}")),
            )
        })
        .collect();
    if off.is_empty() {
        vec![Finding::ok(format!("in sync with {}", others(&clocks)))]
    } else {
        off
    }
}

fn others(clocks: &[(&str, i64)]) -> String {
    match clocks {
        [(url, _)] => (*url).to_owned(),
        all => format!("{} peers", all.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn the_outlier_clock_is_reported() {
        let found = |clocks: &[i64]| {
            let probes: Vec<PeerProbe> = clocks
                .iter()
                .enumerate()
                .map(|(at, secs)| PeerProbe {
                    name: at.to_string(),
                    url: format!("http://h{at}:1"),
                    result: Ok(ProbeResponse {
                        clock_ahead_secs: Some(*secs),
                        ..ProbeResponse::default()
                    }),
                })
                .collect();
            check_clocks(&probes)
                .into_iter()
                .map(|finding| (finding.level, finding.text))
                .collect::<Vec<_>>()
        };
        assert!(found(&[]).is_empty());
        assert_eq!(found(&[1, -1]), [(Level::Ok, String::from("in sync with 2 peers"))]);
        assert_eq!(
            found(&[20, 21]),
            [(Level::Warning, String::from("clock skew: this host is 20 s behind 2 peers"))]
        );
        assert_eq!(
            found(&[0, -20]),
            [(Level::Warning, String::from("clock skew: http://h1:1 is 20 s behind this host"))]
        );
        assert_eq!(found(&[-4000]).first().map(|found| found.0), Some(Level::Error));
    }
}
