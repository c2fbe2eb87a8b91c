//! A member that joins a running cluster finds its identity. It needs its own entry in
//! `--initial-cluster`, and one peer that responds.
//!
//! All peers are asked at once, and also the members that their responses name. etcd trusts the
//! first response. But a peer may lag, and a standby may do so by hours. So a list that lacks this
//! member counts only if no other has it, and a voter's list counts before a learner's. A peer that
//! is silent proves nothing.

use crate::bootstrap::{BootstrapError, InitialClusterFlags};
use crate::initial_cluster::our_id;
use crate::remote::{self, RemoteCluster, RemoteMember};
use crate::{InitialMember, StoredIdentity};
use futures::stream::{FuturesUnordered, StreamExt};
use rusd_config::names::{ETCD_VERSION, major_minor};
use rusd_config::{Config, Discovery};
use rusd_storage::command::STANDBYS_SINCE;
use rusd_transport::Dialer;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a peer may take to respond, as in etcd.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Once a voter accepts this member, the others have this long to contradict it.
const OBJECTION_TIMEOUT: Duration = Duration::from_millis(250);
/// The same for a standby, which may lag by hours, and whose voters are far away.
const DISTANT_OBJECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Responses add no further peers to ask once there are this many.
const PEERS_MAX: usize = 64;

/// One peer's member list, and this member's id there.
struct Response {
    remote: RemoteCluster,
    id: Result<u64, BootstrapError>,
    is_from_voter: bool,
}

impl Response {
    /// The id of this member, if the list shows that it has `started`, or that it has not.
    fn id_if(&self, started: bool) -> Option<u64> {
        let fits = |id: &u64| {
            self.remote
                .members
                .iter()
                .any(|it| it.id == *id && it.client_urls.is_empty() != started)
        };
        self.id.as_ref().ok().copied().filter(fits)
    }
}

pub(crate) async fn join(
    config: &Config,
    dialer: &Dialer,
) -> Result<StoredIdentity, BootstrapError> {
    let claim = InitialClusterFlags::of(config);
    claim.check_local()?;
    claim.check_duplicates()?;
    if matches!(config.discovery, Discovery::Registry(_)) {
        return Err(BootstrapError::DiscoveryWhenJoining);
    }
    let responses = ask_peers(config, dialer).await;
    let chosen = accepting(&responses).unwrap_or(0);
    let started = BTreeSet::from_iter(responses.iter().filter_map(|it| it.id_if(true)));
    let Response { remote, id, .. } =
        responses.into_iter().nth(chosen).ok_or(BootstrapError::NoPeerResponds)?;
    let id = id?;
    if config.canary {
        crate::canary::check_cluster(dialer, &remote, id).await?;
        return Ok(StoredIdentity { format: crate::CANARY_FORMAT, ..identity_in(&remote, id) });
    }
    let joining = joining_identity(dialer, &remote, id).await?;
    // The list shows standbys as learners. Where there may be some, only the leader counts.
    let may_have_standbys = remote.protocol.is_some_and(|(oldest, _)| oldest >= STANDBYS_SINCE);
    let learners = remote.members.iter().filter(|member| member.is_learner).count();
    if learners > config.max_learners && !may_have_standbys {
        return Err(BootstrapError::TooManyLearners);
    }
    if started.contains(&id) { Err(BootstrapError::AlreadyBootstrapped(id)) } else { Ok(joining) }
}

/// The position of the first response that has an id for this member with which, by all responses,
/// it has never started.
fn accepting(responses: &[Response]) -> Option<usize> {
    let has_started = |id: u64| responses.iter().any(|it| it.id_if(true) == Some(id));
    responses.iter().position(|it| it.id_if(false).is_some_and(|id| !has_started(id)))
}

/// Returns the responses, the most reliable first.
async fn ask_peers(config: &Config, dialer: &Dialer) -> Vec<Response> {
    let ask = |url: String| async move {
        let remote = remote::first(dialer, std::slice::from_ref(&url), JOIN_TIMEOUT).await?;
        // A member that has only just joined knows nobody yet.
        remote.members.first()?;
        let is_learner =
            remote.members.iter().any(|it| it.is_learner && it.peer_urls.contains(&url));
        Some(Response { id: our_id(config, &remote), is_from_voter: !is_learner, remote })
    };
    let urls_of = |is_own: bool| {
        let entries =
            config.initial_cluster.iter().filter(move |it| (it.0 == config.name) == is_own);
        entries.flat_map(|(_, urls)| urls.clone())
    };
    let mut requests = FuturesUnordered::from_iter(urls_of(false).map(ask));
    let mut asked = BTreeSet::from_iter(urls_of(false).chain(urls_of(true)));
    let mut responses = Vec::new();
    // The peers that the first responses name get their full time too.
    let mut deadline = Instant::now() + 2 * JOIN_TIMEOUT;
    while let Ok(Some(response)) = timeout_at(deadline, requests.next()).await {
        let Some(response) = response else { continue };
        let others =
            response.remote.members.iter().filter(|it| response.id.as_ref().ok() != Some(&it.id));
        for url in others.flat_map(|it| &it.peer_urls) {
            if asked.len() < PEERS_MAX && asked.insert(url.clone()) {
                requests.push(ask(url.clone()));
            }
        }
        responses.push(response);
        responses.sort_by_key(|it| (!it.is_from_voter, it.id.is_err()));
        if let Some(best) = accepting(&responses).map(|position| &responses[position]) {
            let wait =
                if best.is_from_voter { OBJECTION_TIMEOUT } else { DISTANT_OBJECTION_TIMEOUT };
            deadline = deadline.min(Instant::now() + wait);
        }
    }
    responses
}

/// Returns the identity of a member that joins a running cluster under this id.
pub(crate) async fn joining_identity(
    dialer: &Dialer,
    remote: &RemoteCluster,
    id: u64,
) -> Result<StoredIdentity, BootstrapError> {
    check_compatible(dialer, remote, id).await?;
    Ok(identity_in(remote, id))
}

fn identity_in(remote: &RemoteCluster, id: u64) -> StoredIdentity {
    let known = |member: &RemoteMember| InitialMember {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
    };
    let members = remote.members.iter().map(known).collect();
    StoredIdentity::of_running_cluster(id, remote.cluster_id, members)
}

/// Checks that the peers run rusd with a compatible protocol, and that the cluster version is ours
/// or one minor version older. During a downgrade only members of the target version may join, as
/// in etcd: others would block it.
async fn check_compatible(
    dialer: &Dialer,
    remote: &RemoteCluster,
    id: u64,
) -> Result<(), BootstrapError> {
    let (oldest, newest) = remote.protocol.ok_or(BootstrapError::NotRusd)?;
    let (our_oldest, our_newest) = rusd_transport::versions::protocol();
    if oldest.max(our_oldest) > newest.min(our_newest) {
        return Err(BootstrapError::Incompatible);
    }
    let others = || remote.members.iter().filter(|member| member.id != id);
    let urls: Vec<String> = others().flat_map(|it| it.peer_urls.clone()).collect();
    let (major, minor) = major_minor(ETCD_VERSION).expect("our own version is one");
    let found = tokio::time::timeout(JOIN_TIMEOUT, decided_version(dialer, &urls)).await;
    let found = found.map_err(|_| BootstrapError::NoPeerResponds)?;
    // This takes a quorum. If the voters have none, a silent learner would only add to the wait.
    let voters = others().filter(|it| !it.is_learner && !it.client_urls.is_empty());
    let voters: Vec<String> = voters.flat_map(|it| it.peer_urls.clone()).collect();
    let is_usual = found <= (major, minor) && found >= (major, minor - 1);
    let is_downgrade = found == (major, minor + 1);
    match remote::downgrade_state(dialer, &voters, JOIN_TIMEOUT).await {
        Some(true) if is_downgrade => Ok(()),
        Some(false) | None if is_usual => Ok(()),
        None if is_downgrade => Err(BootstrapError::NoPeerResponds),
        Some(true) => {
            tracing::warn!(
                "cannot join: the cluster is being downgraded from this version; `etcdctl \
                 downgrade cancel` cancels the downgrade"
            );
            Err(BootstrapError::Incompatible)
        }
        Some(false) | None => Err(BootstrapError::Incompatible),
    }
}

/// Waits until the cluster version is decided, which takes a moment in a new cluster.
async fn decided_version(dialer: &Dialer, urls: &[String]) -> (u64, u64) {
    loop {
        if let Some(version) = remote::cluster_version(dialer, urls, JOIN_TIMEOUT).await {
            return version;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id of a standby in the lists of the mock peers. Its voters are far away.
    const STANDBY: u64 = 9;

    /// A mock peer that lists these members: (id, peer URL, started).
    async fn peer(listener: tokio::net::TcpListener, members: Vec<(u64, String, bool)>) {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let record = |(id, url, started): &(u64, String, bool)| serde_json::json!({ "id": id, "isLearner": *id == STANDBY, "peerURLs": [url], "clientURLs": if *started { vec!["http://127.0.0.1:1"] } else { vec![] } });
        let list =
            serde_json::Value::from(members.iter().map(record).collect::<Vec<_>>()).to_string();
        let own = format!("http://{}", listener.local_addr().expect("bound"));
        let is_distant = members.iter().any(|(id, url, _)| *id == STANDBY && *url != own);
        while let Ok((mut stream, _)) = listener.accept().await {
            if is_distant {
                tokio::time::sleep(OBJECTION_TIMEOUT * 2).await;
            }
            let mut request = [0; 1024];
            let read = stream.read(&mut request).await.unwrap_or(0);
            let body = if request[..read].starts_with(b"GET /version") {
                r#"{"etcdcluster":"3.7.0"}"#
            } else {
                &list
            };
            let (protocol, length) = (remote::protocol_header(1), body.len());
            let head = "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: 9\r\nConnection: close\r\n";
            let response = format!(
                "{head}{}: {protocol}\r\nContent-Length: {length}\r\n\r\n{body}",
                remote::PROTOCOL_HEADER
            );
            let _ = stream.write_all(response.as_bytes()).await;
        }
    }

    /// Joins as `c`, with two peers that respond with these lists.
    async fn joined(lists: [&[(u64, usize, bool)]; 2]) -> Result<u64, String> {
        let listeners =
            [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").expect("a free port"));
        let mut urls: Vec<String> = listeners
            .iter()
            .map(|it| format!("http://{}", it.local_addr().expect("bound")))
            .collect();
        urls.push("http://127.0.0.1:1".into());
        for (listener, list) in listeners.into_iter().zip(lists) {
            listener.set_nonblocking(true).expect("it can");
            let listener = tokio::net::TcpListener::from_std(listener).expect("it can");
            tokio::spawn(peer(
                listener,
                list.iter().map(|(id, url, started)| (*id, urls[*url].clone(), *started)).collect(),
            ));
        }
        let cluster = format!("--initial-cluster=a={},b={},c={}", urls[0], urls[1], urls[2]);
        let flags = [
            "--name=c",
            "--initial-advertise-peer-urls=http://127.0.0.1:1",
            "--initial-cluster-state=existing",
            &cluster,
        ];
        let flags = rusd_config::Flags::read(&flags.map(String::from), &[]).expect("flags");
        join(&Config::new(&flags).expect("a config"), &Dialer::default())
            .await
            .map(|stored| stored.member_id)
            .map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn a_distant_voter_overrules_a_standby_that_lists_a_removed_id() {
        let lists = [5, 7].map(|id| [(STANDBY, 0, true), (2, 1, true), (id, 2, false)]);
        assert_eq!(joined([&lists[0], &lists[1]]).await, Ok(7));
    }

    #[tokio::test]
    async fn a_lagging_peer_does_not_reject_a_joining_member() {
        let newest = [(1, 0, true), (2, 1, true), (7, 2, false)];
        assert_eq!(joined([&newest, &newest]).await, Ok(7));
        assert_eq!(
            joined([&[(1, 0, true), (2, 1, true)], &newest]).await,
            Ok(7),
            "it doesn't know of us yet"
        );
        assert_eq!(
            joined([&[(1, 0, true), (2, 1, true), (5, 2, true)], &newest]).await,
            Ok(7),
            "nor that another was removed"
        );
        let started = [(1, 0, true), (2, 1, true), (7, 2, true)];
        for lists in [[&started, &newest], [&newest, &started], [&started, &started]] {
            assert!(
                joined(lists.map(|list| &list[..]))
                    .await
                    .expect_err("wiped")
                    .starts_with("member 7 has already been bootstrapped")
            );
        }
        let unknown = [(1, 0, true), (2, 1, true)];
        assert!(
            joined([&unknown, &unknown])
                .await
                .expect_err("never added")
                .ends_with("member count is unequal")
        );
    }
}
