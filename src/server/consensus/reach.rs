//! What stands between this member and another one, in words that end the search.
//!
//! The errors of gRPC only say that there is no connection. So whoever waits for a member asks
//! there once more, in the plain way of etcd's peers, and is told by the answer:
//!
//! | what happens | what is said |
//! |---|---|
//! | the system refuses, or finds no such name | that |
//! | the handshake fails | whose certificate is refused by whom, or that only one side speaks TLS |
//! | an etcd answers, a member of another cluster, or none at all | who answers |
//! | the port is open, and nobody answers | that it may still be starting |

use crate::identity::remote::{self, AskError};
use crate::server::Server;
use futures::future::join_all;
use rusd_network::cause::innermost;
use rusd_network::membership::Verdict;
use rusd_transport::{Dialer, port_is_open};
use std::time::Duration;

/// How long a member may take to say who it is. This only chooses the words of a log line.
const ANSWER: Duration = Duration::from_secs(2);
/// How long a port may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(1);
/// What a handshake says if the other side speaks no TLS.
const NO_TLS: &str = "first record does not look like a TLS handshake";

/// The name of a member; its id if it has none yet. Founders have names before they start:
/// `--initial-cluster` gives them.
pub fn name(server: &Server, id: u64) -> String {
    let members = server.state.members();
    let urls = server.consensus.links().table.urls(id);
    let published = members.into_iter().find(|member| member.id == id).map(|member| member.name);
    let given = || server.config.initial_cluster.iter().find(|(_, given)| given.iter().any(|url| urls.contains(url)));
    let name = published.filter(|name| !name.is_empty()).or_else(|| given().map(|(name, _)| name.clone()));
    name.unwrap_or_else(|| format!("{id:x}"))
}

/// Names these members, each with its addresses and with what an attempt to speak to it has come
/// to.
pub async fn describe(server: &Server, ids: &[u64]) -> String {
    let links = server.consensus.links();
    let rejections = links.rejections.borrow().clone();
    let each = ids.iter().map(|id| {
        let (name, urls, refusal) = (name(server, *id), links.table.to_dial(*id), rejections.verdict_of(*id).map(refused));
        async move {
            match refusal {
                Some(refusal) => format!("{name} at {}: {refusal}", urls.join(" and ")),
                None => format!("{name} {}", by_url(&links.dialer, &urls, server.identity.cluster_id).await),
            }
        }
    });
    let mut told = join_all(each).await;
    told.sort_unstable();
    told.join("; ")
}

/// Says what answers at each of these URLs.
pub async fn by_url(dialer: &Dialer, urls: &[String], cluster_id: u64) -> String {
    let each = urls.iter().map(|url| async move { format!("at {url}: {}", said(dialer, url, cluster_id).await) });
    join_all(each).await.join(", ")
}

/// What it means that a member refuses this one.
fn refused(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::OtherCluster => OTHER_CLUSTER,
        Verdict::Removed => "it says that this member was removed from the cluster",
        Verdict::Wiped => "it knows this member with another data directory",
        Verdict::WipedHere => "this member knows it with another data directory",
        Verdict::OtherHistory => "its data belong to another history of this cluster",
        Verdict::OtherVersion => "it speaks no protocol that this release speaks; update the older one first",
        Verdict::WrongTarget => "another member answers there; one of them has the wrong peer URL",
        Verdict::Myself => "this member itself answers there; two members have the same peer URL",
        Verdict::Stranger | Verdict::Welcome => "it doesn't know this member",
    }
}

const OTHER_CLUSTER: &str =
    "it belongs to another cluster; --initial-cluster and --initial-cluster-token must be the same for all founders";

async fn said(dialer: &Dialer, url: &str, cluster_id: u64) -> String {
    match tokio::time::timeout(ANSWER, remote::members(dialer, url)).await {
        Ok(Ok(remote)) if remote.protocol.is_none() => "an etcd answers, and members of the two can't form one cluster".into(),
        // Who doesn't know its cluster yet asks with 0.
        Ok(Ok(remote)) if cluster_id != 0 && remote.cluster_id != cluster_id => OTHER_CLUSTER.into(),
        Ok(Ok(_)) => "it answers, and has yet to take up the connection".into(),
        Ok(Err(error)) => unanswered(dialer, url, &error).await,
        Err(_) if port_is_open(&[url.to_owned()], CONNECT).await => {
            "it takes connections and says nothing; it may still be starting".into()
        }
        Err(_) => format!("no answer within {ANSWER:?}; the host may be down, or a firewall drops what is sent there"),
    }
}

async fn unanswered(dialer: &Dialer, url: &str, error: &AskError) -> String {
    let text = innermost(error);
    if text.contains(NO_TLS) {
        return "it speaks no TLS, and its URL says https".into();
    }
    if text.starts_with("remote error: tls:") {
        return format!("it doesn't accept this member's certificate ({text})");
    }
    if text.contains("tls:") || text.contains("x509:") {
        return format!("its certificate isn't accepted here ({text})");
    }
    if text.contains("lookup") {
        return format!("its name doesn't resolve ({text})");
    }
    // Nothing was sent yet if the connection was refused.
    if text != "connection refused" && speaks_tls(dialer, url).await {
        return "it speaks TLS, and its URL says http".into();
    }
    match error {
        AskError::Status(_) | AskError::NoClusterId | AskError::Json(_) => format!("no member answers, but something else ({text})"),
        _ => text,
    }
}

/// Whether the port at a plain URL speaks TLS, whatever it thinks of this member's certificate.
async fn speaks_tls(dialer: &Dialer, url: &str) -> bool {
    let Some(rest) = url.strip_prefix("http://") else { return false };
    match tokio::time::timeout(ANSWER, dialer.dial(&[format!("https://{rest}")])).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => {
            let text = error.to_string();
            (text.contains("tls:") || text.contains("x509:")) && !text.contains(NO_TLS)
        }
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Answers every connection with these bytes, and ends it.
    async fn answering(answer: &'static [u8]) -> String {
        let port = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", port.local_addr().expect("it is bound"));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = port.accept().await {
                let mut request = [0; 1024];
                let _ = stream.read(&mut request).await;
                let _ = stream.write_all(answer).await;
            }
        });
        url
    }

    #[tokio::test]
    async fn whoever_answers_is_told_from_whoever_does_not() {
        let etcd = b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: a\r\nConnection: close\r\nContent-Length: 2\r\n\r\n[]";
        let rusd = b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: a\r\nX-Rusd-Protocol: 1-3\r\nConnection: close\r\nContent-Length: 2\r\n\r\n[]";
        let other = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        let alert = b"\x15\x03\x03\x00\x02\x02\x28";
        let dialer = Dialer::default();
        for (answer, cluster, expected) in [
            (&etcd[..], 10, "an etcd answers"),
            (&rusd[..], 10, "it answers, and has yet to take up"),
            (&rusd[..], 11, "it belongs to another cluster"),
            (&rusd[..], 0, "it answers"),
            (&other[..], 10, "no member answers, but something else (status 404 Not Found)"),
            (&alert[..], 10, "it speaks TLS, and its URL says http"),
        ] {
            let text = said(&dialer, &answering(answer).await, cluster).await;
            assert!(text.starts_with(expected), "{text} instead of {expected}");
        }
        let plain = answering(other).await.replace("http:", "https:");
        assert_eq!(said(&dialer, &plain, 10).await, "it speaks no TLS, and its URL says https");
        assert_eq!(by_url(&dialer, &["http://127.0.0.1:1".into()], 10).await, "at http://127.0.0.1:1: connection refused");
        let nowhere = said(&dialer, "http://nowhere.invalid:1", 10).await;
        // A machine without DNS may take longer than that to find out.
        assert!(nowhere.starts_with("its name doesn't resolve") || nowhere.starts_with("no answer"), "{nowhere}");
    }
}
