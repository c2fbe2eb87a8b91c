//! Peer connectivity diagnosis: explains why another member is unreachable.
//!
//! gRPC errors only report that there is no connection. So a member that waits for a peer probes it
//! again with etcd's plain HTTP peer API, and classifies the result:
//!
//! | result | diagnosis |
//! |---|---|
//! | connection refused, or DNS failure | that error |
//! | TLS handshake failure | which side rejects the certificate, or that only one side uses TLS |
//! | a response from etcd, another cluster or another service | what is listening |
//! | open port, no response | the peer may still be starting |

use crate::Server;
use futures::future::join_all;
use rusd_identity::bootstrap::other_incarnation;
use rusd_identity::remote::{self, PeerHttpError};
use rusd_network::cause::innermost;
use rusd_network::membership::{Standing, Verdict};
use rusd_network::tick;
use rusd_storage::cluster::Origin;
use rusd_storage::progress::LogBackoff;
use rusd_transport::{DialError, Dialer, port_is_open, slow_lookup};
use std::io::ErrorKind;
use std::time::Duration;

/// Timeout for the probe's response. It affects only the wording of a log line.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the TCP connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Standbys leave their voters one at a time, so every promotion has a conflict that ends by
/// itself. This outlasts it, and the time for which a conflict is remembered.
const PROMOTION_SECS: u64 = 10;

/// A member's name, or its id if it has none yet. Initial members get their names from
/// `--initial-cluster` before they start.
pub fn name(server: &Server, id: u64) -> String {
    let members = server.state.members();
    let urls = server.consensus.links().table.urls(id);
    let published = members.into_iter().find(|member| member.id == id).map(|member| member.name);
    let given = || {
        server
            .config
            .initial_cluster
            .iter()
            .find(|(_, given)| given.iter().any(|url| urls.contains(url)))
    };
    let name =
        published.filter(|name| !name.is_empty()).or_else(|| given().map(|(name, _)| name.clone()));
    name.unwrap_or_else(|| format!("{id:x}"))
}

/// Describes each of these members: name, URLs and probe result.
pub async fn describe(server: &Server, ids: &[u64]) -> String {
    let links = server.consensus.links();
    let rejections = links.rejections.borrow().clone();
    let each = ids.iter().map(|id| {
        let (name, urls, rejection) = (
            name(server, *id),
            links.table.to_dial(*id),
            rejections.verdict_of(*id).map(describe_rejection),
        );
        async move {
            match rejection {
                Some(rejection) => format!("{name} at {}: {rejection}", urls.join(" and ")),
                None => format!(
                    "{name} {}",
                    diagnose_urls(&links.dialer, &urls, server.identity.cluster_id).await
                ),
            }
        }
    });
    let mut descriptions = join_all(each).await;
    descriptions.sort_unstable();
    descriptions.join("; ")
}

/// Logs the peers that hold another history, with a growing interval for as long as there are any.
pub async fn log_conflicts(server: &Server) {
    let conflicts = &server.consensus.links().conflicts;
    loop {
        conflicts.changed().await;
        let is_promoted = server.roster.departure().incarnation != 0;
        let has_two_sites = is_promoted || server.consensus.is_standby();
        let mut reminder = LogBackoff::after(if has_two_sites { PROMOTION_SECS } else { 0 });
        while let peers @ [_, ..] = &conflicts.peers()[..] {
            if reminder.is_due() {
                let names: Vec<String> = peers.iter().map(|id| name(server, *id)).collect();
                let names = names.join(", ");
                let text = match has_two_sites {
                    true => format!(
                        "history conflict: the data of {names} belong to another history of this \
                         cluster. After a promotion, stop the members of the former site, and bring \
                         each back with `rusd rejoin --standby`. `rusd status` names the next step"
                    ),
                    false => other_incarnation(server.identity.member_id, &names),
                };
                tracing::error!(revision = server.state.store().revision(), "{text}");
            }
            tick::next().await;
        }
    }
}

/// Whether no leader can be elected without the unreachable voters, because this member or one that
/// votes for it has not joined.
pub fn needs_all_voters(server: &Server) -> bool {
    let links = server.consensus.links();
    let is_new = links.roster.follows() != Origin::NONE
        || (server.config.join_existing && links.roster.standing() != Standing::Joined);
    // The longest pause between two campaigns.
    let period = links.timeouts.election * 2 + links.timeouts.round_trip;
    server.consensus.status().leader == 0 && (is_new || links.unjoined_vote.is_within(period))
}

/// Probes each URL and describes the result.
pub async fn diagnose_urls(dialer: &Dialer, urls: &[String], cluster_id: u64) -> String {
    let each = urls
        .iter()
        .map(|url| async move { format!("at {url}: {}", diagnose(dialer, url, cluster_id).await) });
    join_all(each).await.join(", ")
}

/// Describes a peer's rejection of this member.
fn describe_rejection(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::OtherCluster => OTHER_CLUSTER,
        Verdict::Removed => "it reports that this member was removed from the cluster",
        Verdict::Wiped => "it knows this member with a different data directory",
        Verdict::WipedHere => "this member knows it with a different data directory",
        Verdict::OtherHistory => {
            "its data belong to another history of this cluster (a different cluster incarnation)"
        }
        Verdict::OtherVersion => {
            "incompatible peer protocol version; upgrade the older member first"
        }
        Verdict::WrongTarget => {
            "a different member responds there; DNS has a stale record, or a peer URL is wrong"
        }
        Verdict::Myself => "this member itself responds there; two members have the same peer URL",
        Verdict::Stranger | Verdict::Welcome => "it doesn't know this member",
    }
}

const OTHER_CLUSTER: &str = "it belongs to another cluster; --initial-cluster and --initial-cluster-token must be the \
     same on all initial members";

async fn diagnose(dialer: &Dialer, url: &str, cluster_id: u64) -> String {
    match tokio::time::timeout(RESPONSE_TIMEOUT, remote::members(dialer, url)).await {
        Ok(Ok(remote)) if remote.protocol.is_none() => {
            "the peer is etcd; etcd and rusd members cannot form one cluster".into()
        }
        // The id is 0 while this member does not know its cluster.
        Ok(Ok(remote)) if cluster_id != 0 && remote.cluster_id != cluster_id => {
            OTHER_CLUSTER.into()
        }
        Ok(Ok(_)) => "it responds, but the peer connection is not established yet".into(),
        Ok(Err(error)) => diagnose_error(dialer, url, &error).await,
        Err(_) if let Some(lookup) = slow_lookup(&[url.to_owned()]) => lookup,
        Err(_) if port_is_open(&[url.to_owned()], CONNECT_TIMEOUT).await => {
            "it accepts connections but does not respond; it may still be starting".into()
        }
        Err(_) => format!(
            "no response within {RESPONSE_TIMEOUT:?}; the host may be down, or a firewall may \
             be dropping packets"
        ),
    }
}

async fn diagnose_error(dialer: &Dialer, url: &str, error: &PeerHttpError) -> String {
    let text = innermost(error);
    if let Some(cause) = error.io().and_then(DialError::of) {
        return match cause {
            DialError::NotTls => "it does not use TLS, but its URL is https".into(),
            DialError::TlsAlert(_) => format!("it rejects this member's certificate ({text})"),
            DialError::Tls(_) => format!("this member rejects its certificate ({text})"),
            DialError::Lookup { .. } => format!("its name doesn't resolve in DNS ({text})"),
            DialError::Proxy(_) => text,
        };
    }
    // A refused connection reveals nothing about TLS.
    let is_refused = error.io().is_some_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    if !is_refused && speaks_tls(dialer, url).await {
        return "it uses TLS, but its URL is http".into();
    }
    match error {
        PeerHttpError::Status(_) | PeerHttpError::NoClusterId | PeerHttpError::Json(_) => {
            format!("the service at this URL is not a cluster member ({text})")
        }
        _ => text,
    }
}

/// Whether the port of an http URL serves TLS, whether or not it accepts this member's certificate.
async fn speaks_tls(dialer: &Dialer, url: &str) -> bool {
    let Some(rest) = url.strip_prefix("http://") else { return false };
    match tokio::time::timeout(RESPONSE_TIMEOUT, dialer.dial(&[format!("https://{rest}")])).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => {
            matches!(DialError::of(&error), Some(DialError::Tls(_) | DialError::TlsAlert(_)))
        }
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Responds to every connection with these bytes, then closes it.
    async fn serve(response: &'static [u8]) -> String {
        let port = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", port.local_addr().expect("it is bound"));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = port.accept().await {
                let mut request = [0; 1024];
                let _ = stream.read(&mut request).await;
                let _ = stream.write_all(response).await;
            }
        });
        url
    }

    #[tokio::test]
    async fn each_kind_of_peer_gets_its_diagnosis() {
        let etcd = b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: a\r\nConnection: close\r\nContent-Length: 2\r\n\r\n[]";
        let rusd = b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: a\r\nX-Rusd-Protocol: 1-3\r\nConnection: close\r\nContent-Length: 2\r\n\r\n[]";
        let other = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        let alert = b"\x15\x03\x03\x00\x02\x02\x28";
        let dialer = Dialer::default();
        for (response, cluster, expected) in [
            (&etcd[..], 10, "the peer is etcd"),
            (&rusd[..], 10, "it responds, but the peer connection is not established"),
            (&rusd[..], 11, "it belongs to another cluster"),
            (&rusd[..], 0, "it responds"),
            (
                &other[..],
                10,
                "the service at this URL is not a cluster member (status 404 Not Found)",
            ),
            (&alert[..], 10, "it uses TLS, but its URL is http"),
        ] {
            let text = diagnose(&dialer, &serve(response).await, cluster).await;
            assert!(text.starts_with(expected), "{text} instead of {expected}");
        }
        let plain = serve(other).await.replace("http:", "https:");
        assert_eq!(
            diagnose(&dialer, &plain, 10).await,
            "it does not use TLS, but its URL is https"
        );
        assert_eq!(
            diagnose_urls(&dialer, &["http://127.0.0.1:1".into()], 10).await,
            "at http://127.0.0.1:1: connection refused"
        );
        let nowhere = diagnose(&dialer, "http://nowhere.invalid:1", 10).await;
        // Without DNS the lookup may time out instead.
        assert!(
            nowhere.starts_with("its name doesn't resolve")
                || nowhere.starts_with("the DNS lookup"),
            "{nowhere}"
        );
    }
}
