//! Peer checks: reachability, TLS or implementation mismatches, and clock skew.

use super::Finding;
use super::calls::{self, Reply, Silence};
use super::patient::{Other, Patient};
use crate::config::urls;
use futures::future::join_all;
use rusd_transport::Dialer;
use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

/// Smaller skew is ignored, since responses carry whole seconds.
const CLOCKS_SECS: i64 = 3;
/// A token of `--auth-token=jwt` is valid for 5 minutes, so at this skew members reject each
/// other's tokens.
const CLOCKS_WRONG_SECS: i64 = 300;
/// How long before a certificate expires a member starts to warn.
const EARLY_SECS: i64 = 30 * 24 * 60 * 60;

/// The result of probing one peer URL.
pub struct Asked {
    pub name: String,
    pub url: String,
    pub answer: Result<Reply, Silence>,
}

/// Probes all peers concurrently. The local member list may be stale, so it is corrected by the
/// first one that a probe returns.
pub async fn ask(patient: &Patient) -> Vec<Asked> {
    // The certificate check reports unusable TLS files.
    let Ok(dialer) = patient.dialer() else { return Vec::new() };
    let mut asked = ask_these(&dialer, &patient.others()).await;
    let Some(stored) = patient.stored() else { return asked };
    // Prefer the member list of the member running on this host.
    let own = match (&patient.runs, patient.own_peer_urls().first()) {
        (Some(_), Some(url)) => calls::call(&dialer, url).await.ok(),
        _ => None,
    };
    let lists = own.iter().chain(asked.iter().filter_map(|one| one.answer.as_ref().ok()));
    // A bootstrapping peer that is waiting for a quorum has an empty member list.
    let lists = lists.filter(|reply| reply.cluster_id == stored.cluster_id && !reply.members.is_empty());
    let Some(now) = lists.map(|reply| reply.members.clone()).next() else {
        return asked;
    };
    let others: Vec<_> = now.into_iter().filter(|member| member.id != stored.member_id).collect();
    asked.retain(|one| others.iter().any(|member| member.peer_urls.contains(&one.url)));
    let is_new = |url: &String| !asked.iter().any(|one| one.url == *url);
    let new = others.into_iter().map(|member| Other { name: member.name, urls: member.peer_urls.into_iter().filter(is_new).collect() });
    let new: Vec<Other> = new.collect();
    asked.extend(ask_these(&dialer, &new).await);
    asked
}

async fn ask_these(dialer: &Dialer, others: &[Other]) -> Vec<Asked> {
    let urls = others.iter().flat_map(|other| other.urls.iter().map(|url| (other.name.clone(), url.clone())));
    join_all(urls.map(|(name, url)| async move { Asked { answer: calls::call(dialer, &url).await, name, url } })).await
}

/// Returns the successful probes.
pub fn replies(asked: &[Asked]) -> impl Iterator<Item = (&Asked, &Reply)> {
    asked.iter().filter_map(|one| Some((one, one.answer.as_ref().ok()?)))
}

/// Reports each peer that doesn't respond, with the cause.
pub fn check(patient: &Patient, asked: &[Asked]) -> Vec<Finding> {
    let mut findings: Vec<Finding> = asked.iter().filter_map(|one| judge(one, patient)).collect();
    let names: BTreeSet<&str> = replies(asked).map(|(one, _)| one.name.as_str()).collect();
    if !names.is_empty() && findings.is_empty() {
        findings.push(Finding::ok(format!(
            "{} respond{}",
            names.iter().copied().collect::<Vec<_>>().join(" and "),
            if names.len() == 1 { "s" } else { "" }
        )));
    }
    findings
}

fn judge(one: &Asked, patient: &Patient) -> Option<Finding> {
    let Asked { name, url, answer } = one;
    let silence = match answer {
        Ok(reply) if !reply.is_rusd => {
            let text = format!("{name:?} at {url} is an etcd member, and etcd and rusd can't be mixed in one cluster");
            return Some(Finding::wrong(text, "migrate all members; see docs/migration.md"));
        }
        Ok(reply) => return ends_soon(one, reply),
        Err(silence) => silence,
    };
    let says = format!("{name:?} at {url}: {silence}");
    let (host, port) = urls::host_and_port(url).unwrap_or_default();
    let turned = |from: &str, to: &str| {
        let other = url.replacen(from, to, 1);
        match patient.stored() {
            Some(_) => format!("`etcdctl member list`, then `etcdctl member update ID --peer-urls={other}`"),
            None => format!("{name}={other} in --initial-cluster"),
        }
    };
    Some(match silence {
        Silence::Closed => Finding::look(says, format!("start it; if it is running, `ss -ltn` on {host} must show port {port}")),
        Silence::Late => Finding::look(says, format!("`nc -vz {host} {port}`: a firewall may be blocking it, or the host is down")),
        Silence::Unreachable(_) => Finding::look(says, format!("`ip route get {host}`, `ping {host}`")),
        Silence::SpeaksTls => Finding::wrong(says, turned("http:", "https:")),
        Silence::SpeaksPlain => Finding::wrong(says, turned("https:", "http:")),
        Silence::Tls(_) => Finding::wrong(
            says,
            format!(
                "`openssl s_client -connect {host}:{port} -showcerts` shows its certificate; both sides need the same --peer-trusted-ca-file"
            ),
        ),
        Silence::Stranger(_) => {
            Finding::wrong(says, format!("`curl {url}/version` identifies the server; the URL must reach the --listen-peer-urls of {name}"))
        }
    })
}

fn ends_soon(one: &Asked, reply: &Reply) -> Option<Finding> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs().cast_signed());
    let left = reply.certificate_ends? - now;
    let text = format!("the certificate of {:?} at {} expires in {} days", one.name, one.url, left / (24 * 60 * 60));
    (left < EARLY_SECS).then(|| Finding::look(text, "renew it on that host; no restart is needed"))
}

/// Checks clock skew. If all peers agree with each other, the local clock is blamed.
pub fn check_clocks(asked: &[Asked]) -> Vec<Finding> {
    let clocks: Vec<(&str, i64)> = replies(asked).filter_map(|(one, reply)| Some((one.url.as_str(), reply.clock_ahead_secs?))).collect();
    let (Some(first), Some(last)) = (clocks.iter().map(|clock| clock.1).min(), clocks.iter().map(|clock| clock.1).max()) else {
        return Vec::new();
    };
    let is_off = |secs: i64| secs.abs() >= CLOCKS_SECS;
    let next = |host: &str| format!("`timedatectl set-ntp true`, or `chronyc makestep`, {host}");
    let found = |secs: i64, text: String, next: String| match secs.abs() {
        ..CLOCKS_WRONG_SECS => Finding::look(text, next),
        _ => Finding::wrong(text + ": tokens and certificates will be rejected", next),
    };
    let direction = |secs: i64| if secs > 0 { "ahead of" } else { "behind" };
    if is_off(first) && is_off(last) && !is_off(last - first) {
        let text = format!("clock skew: this host is {} s {} {}", first.abs(), direction(-first), others(&clocks));
        return vec![found(first, text, next("here"))];
    }
    let off: Vec<Finding> = clocks
        .iter()
        .filter(|(_, secs)| is_off(*secs))
        .map(|(url, secs)| {
            let host = urls::host_and_port(url).map_or_else(|| (*url).to_owned(), |(host, _)| host);
            found(*secs, format!("clock skew: {url} is {} s {} this host", secs.abs(), direction(*secs)), next(&format!("on {host}")))
        })
        .collect();
    if off.is_empty() { vec![Finding::ok(format!("in sync with {}", others(&clocks)))] } else { off }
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
    fn the_clock_that_is_alone_is_wrong() {
        let found = |clocks: &[i64]| {
            let asked: Vec<Asked> = clocks
                .iter()
                .enumerate()
                .map(|(at, secs)| Asked {
                    name: at.to_string(),
                    url: format!("http://h{at}:1"),
                    answer: Ok(Reply { clock_ahead_secs: Some(*secs), ..Reply::default() }),
                })
                .collect();
            check_clocks(&asked).into_iter().map(|finding| (finding.level, finding.text)).collect::<Vec<_>>()
        };
        assert!(found(&[]).is_empty());
        assert_eq!(found(&[1, -1]), [(Level::Ok, String::from("in sync with 2 peers"))]);
        assert_eq!(found(&[20, 21]), [(Level::Look, String::from("clock skew: this host is 20 s behind 2 peers"))]);
        assert_eq!(found(&[0, -20]), [(Level::Look, String::from("clock skew: http://h1:1 is 20 s behind this host"))]);
        assert_eq!(found(&[-4000]).first().map(|found| found.0), Some(Level::Wrong));
    }
}
