//! Helpers for operator actions: listing members and changing the membership.

use crate::client::{Client, etcdctl, http_request};
use crate::cluster::Cluster;
use crate::process::RunOutput;
use crate::{TEST_TIMEOUT, eventually};
use rusd_api::etcdserverpb as pb;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;
use tonic::{Code, Status};

/// Elections are quick, and a change needn't wait until a link has been up for five seconds.
pub const QUICK: [&str; 3] =
    ["--heartbeat-interval=50", "--election-timeout=500", "--strict-reconfig-check=false"];

/// Like `QUICK`, but with an election timeout so long that no member campaigns while the leader is
/// up, even on a busy machine.
pub const CALM: [&str; 3] =
    ["--heartbeat-interval=50", "--election-timeout=5000", "--strict-reconfig-check=false"];

/// The members as one member knows them.
pub async fn members(client: &Client) -> Result<Vec<pb::Member>, Status> {
    let request = pb::MemberListRequest { linearizable: false };
    Ok(client.cluster.clone().member_list(request).await?.into_inner().members)
}

/// The id of a member, as the running member `asked` knows it.
pub async fn id_of(cluster: &Cluster, asked: usize, member: usize) -> u64 {
    let url = cluster.members[member].peer_url();
    eventually("the member's id", || async {
        let members = members(&cluster.client(asked)).await.ok()?;
        members.into_iter().find(|known| known.peer_ur_ls.contains(&url)).map(|known| known.id)
    })
    .await
}

/// The leader and its term.
pub async fn leadership(cluster: &Cluster) -> (usize, u64) {
    eventually("a leader", || async {
        let leader = cluster.leader().await?;
        let status = cluster.client(leader).status().await.ok()?;
        (status.leader == status.header?.member_id).then_some((leader, status.raft_term))
    })
    .await
}

/// Asks one member to add another one, and returns the new id. It doesn't start the process.
pub async fn add(
    cluster: &Cluster,
    asked: usize,
    member: usize,
    learner: bool,
) -> Result<u64, Status> {
    add_at(cluster, asked, &cluster.members[member].peer_url(), learner).await
}

async fn add_at(cluster: &Cluster, asked: usize, url: &str, learner: bool) -> Result<u64, Status> {
    let request = pb::MemberAddRequest { peer_ur_ls: vec![url.to_string()], is_learner: learner };
    let client = Client::long_timeout(&cluster.members[asked].client_url());
    let answer = client.cluster.clone().member_add(request).await?.into_inner();
    Ok(answer.member.expect("the added member").id)
}

/// Asks one member to remove another one.
pub async fn remove(cluster: &Cluster, asked: usize, id: u64) -> Result<(), Status> {
    let client = Client::long_timeout(&cluster.members[asked].client_url());
    client.cluster.clone().member_remove(pb::MemberRemoveRequest { id }).await.map(drop)
}

/// Promotes a learner.
pub async fn promote(cluster: &Cluster, asked: usize, id: u64) -> Result<(), Status> {
    let client = Client::long_timeout(&cluster.members[asked].client_url());
    client.cluster.clone().member_promote(pb::MemberPromoteRequest { id }).await.map(drop)
}

/// Prepares one more member in the harness only: its ports, its data dir, and the
/// flags to join with.
pub fn newcomer(cluster: &mut Cluster, flags: &[&str]) -> usize {
    cluster.add(&[flags, &["--initial-cluster-state=existing"]].concat())
}

/// Starts a member that was added. `others` are the other members of the cluster.
pub fn start_joining(cluster: &mut Cluster, member: usize, others: &[usize]) {
    let named =
        |at: &usize| format!("{}={}", cluster.members[*at].name, cluster.members[*at].peer_url());
    cluster.initial_cluster =
        others.iter().chain([&member]).map(named).collect::<Vec<_>>().join(",");
    cluster.start(member);
}

/// Adds a voter, starts it, and waits until it votes.
pub async fn grow(cluster: &mut Cluster, asked: usize, flags: &[&str], others: &[usize]) -> usize {
    let member = newcomer(cluster, flags);
    let id = add(cluster, asked, member, false).await.expect("added");
    start_joining(cluster, member, others);
    cluster.wait_ready(member).await;
    wait_votes(cluster, asked, id).await;
    member
}

/// Waits until the member with this id votes. It asks openraft, because the member list shows a
/// pending voter as a voter, too.
pub async fn wait_votes(cluster: &Cluster, asked: usize, id: u64) {
    let url = cluster.members[asked].client_url();
    eventually("a vote for the new member", || async {
        // Only members that vote are listed here. A pending voter isn't, and leadership can't
        // be moved to it.
        let vars = http(&url, "/debug/vars").await?;
        let voters = vars["raft.status"]["voters"].as_array()?.clone();
        voters.contains(&format!("{id:x}").into()).then_some(())
    })
    .await;
}

/// Fetches a JSON endpoint of a member.
pub async fn http(url: &str, path: &str) -> Option<serde_json::Value> {
    serde_json::from_str(&http_request(url, "GET", path, "").await?.1).ok()
}

/// Runs `etcdctl` with the endpoints of some members only.
pub fn ctl(cluster: &Cluster, members: &[usize], arguments: &[&str]) -> RunOutput {
    let endpoints: Vec<String> =
        members.iter().map(|member| cluster.members[*member].client_url()).collect();
    etcdctl(&endpoints, arguments)
}

/// The error message of an etcdctl that failed.
pub fn error_of(ended: &RunOutput) -> String {
    ended
        .stderr
        .lines()
        .filter_map(|line| line.strip_prefix("Error: "))
        .next_back()
        .unwrap_or_default()
        .to_string()
}

/// Retries an RPC until it succeeds.
pub async fn retry<T, F: Future<Output = Result<T, Status>>>(
    what: &str,
    mut call: impl FnMut() -> F,
) -> T {
    let deadline = std::time::Instant::now() + TEST_TIMEOUT;
    loop {
        match call().await {
            Ok(answer) => return answer,
            Err(status) => assert!(std::time::Instant::now() < deadline, "{what}: {status}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Adds a member, with retries, and returns its id.
pub async fn add_with_retry(cluster: &Cluster, asked: usize, member: usize, learner: bool) -> u64 {
    add_url_with_retry(cluster, asked, &cluster.members[member].peer_url(), learner).await
}

/// Adds a member by URL, with retries. A failed attempt may still have been applied; the retry is
/// then rejected, and the id is read from the member list.
pub async fn add_url_with_retry(cluster: &Cluster, asked: usize, url: &str, learner: bool) -> u64 {
    let unsure = AtomicBool::new(false);
    retry("added", || async {
        let status = match add_at(cluster, asked, url, learner).await {
            Err(status) => status,
            added => return added,
        };
        if status.message() != "etcdserver: Peer URLs already exists" {
            unsure.store(true, Ordering::Relaxed);
        } else if unsure.load(Ordering::Relaxed) {
            let known = members(&cluster.client(asked)).await?;
            if let Some(member) = known.into_iter().find(|known| known.peer_ur_ls == [url]) {
                return Ok(member.id);
            }
        }
        Err(status)
    })
    .await
}

/// Removes a member, with retries. A failed attempt may still have been applied; the retry then
/// gets NotFound.
pub async fn remove_with_retry(cluster: &Cluster, asked: usize, id: u64) {
    let unsure = AtomicBool::new(false);
    retry("removed", || async {
        match remove(cluster, asked, id).await {
            Err(status) if status.code() != Code::NotFound => {
                unsure.store(true, Ordering::Relaxed);
                Err(status)
            }
            Err(_) if unsure.load(Ordering::Relaxed) => Ok(()),
            answer => answer,
        }
    })
    .await;
}

/// Waits until these members have the same member list, and the same hash of all keys at a revision
/// that one of them had when this began. Clients may go on writing meanwhile.
pub async fn wait_equal(cluster: &Cluster, which: &[usize]) {
    // The highest revision of any member when this began; 0 = not asked yet.
    let reached = AtomicI64::new(0);
    eventually("equal members", || async {
        let clients: Vec<Client> = which.iter().map(|member| cluster.client(*member)).collect();
        if reached.load(Ordering::Relaxed) == 0 {
            let mut ahead = 0;
            for client in &clients {
                ahead = client.status().await.ok()?.header?.revision.max(ahead);
            }
            reached.store(ahead, Ordering::Relaxed);
        }
        let revision = reached.load(Ordering::Relaxed);
        let mut seen = Vec::new();
        for client in &clients {
            let hash =
                match client.maintenance.clone().hash_kv(pb::HashKvRequest { revision }).await {
                    Ok(answer) => answer.into_inner().hash,
                    Err(status) => {
                        if status.message().contains("compacted") {
                            reached.store(0, Ordering::Relaxed);
                        }
                        return None;
                    }
                };
            seen.push((members(client).await.ok()?, hash));
        }
        seen.windows(2).all(|pair| pair[0] == pair[1]).then_some(())
    })
    .await;
}
