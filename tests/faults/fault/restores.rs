//! Whole-cluster restore from a backup, directly or by way of an etcd whose data is taken over.
//! Clients are blocked meanwhile, so the backup has every acknowledged write and the checkers need
//! no special case.

use crate::fault::kinds::shuffled;
use crate::fault::world::{World, with_timeout};
use rand::RngExt;
use rand::rngs::StdRng;
use rusd::pb::etcdserverpb::SnapshotRequest;
use rusd_testkit::client::Client;
use rusd_testkit::process::run;
use rusd_testkit::{POLL_INTERVAL, TEST_TIMEOUT, eventually, find_tool, rusd};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// A way to restore the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// All members are restored from a backup. Some may first restart with their old data, and must
    /// be fenced.
    Restore,
    /// An etcd is restored from the backup, works for a moment, and is taken over.
    TakeOver,
}

const SHORT: Duration = Duration::from_secs(2);
/// Logged by a member that waits because its data is from another cluster incarnation.
const OTHER_INCARNATION: &str = "another history of this cluster";
/// Logged by a member that waits because its cluster was restored under another id.
const OTHER_CLUSTER: &str = "it belongs to another cluster";

/// The kinds that are possible here. An etcd must be there to be taken over.
pub fn kinds() -> &'static [Kind] {
    let etcd = ["etcd", "etcdutl"].iter().all(|name| find_tool(name).is_some());
    if etcd { &[Kind::Restore, Kind::TakeOver] } else { &[Kind::Restore] }
}

/// Kills and restores all members; `None` if there is no leader to back up. No other fault may be
/// active.
pub async fn restore_cluster(
    kind: Kind,
    world: &mut World,
    random: &mut StdRng,
) -> Option<&'static str> {
    let calls = world.calls.clone();
    let quiet = calls.write().await;
    let backup = world.cluster.root().join("backup.db");
    back_up(world, &backup).await?;
    let seats = shuffled(world, random);
    let peers = seats
        .iter()
        .map(|seat| &world.cluster.members[*seat])
        .map(|member| format!("{}={}", member.name, member.peer_url()));
    world.cluster.initial_cluster = peers.collect::<Vec<_>>().join(",");
    match kind {
        Kind::Restore => {
            let old = random.random_range(0..=(seats.len() - 1) / 2);
            seats[old..].iter().for_each(|seat| restore(world, *seat, rusd(), &backup));
            seats.iter().for_each(|seat| world.cluster.start(*seat));
            drop(quiet);
            for seat in &seats[..old] {
                wait_fenced(world, *seat).await;
                world.cluster.kill(*seat);
                restore(world, *seat, rusd(), &backup);
                world.cluster.start(*seat);
            }
            Some(if old > 0 { "restored, and old members came back" } else { "restored" })
        }
        Kind::TakeOver => {
            let (etcd, etcdutl) = (find_tool("etcd")?, find_tool("etcdutl")?);
            seats.iter().for_each(|seat| restore(world, *seat, etcdutl.clone(), &backup));
            switch_binary(world, &seats, &etcd).await;
            world.wait_writes(seats[0]).await;
            switch_binary(world, &seats, &rusd()).await;
            Some("taken over from etcd")
        }
    }
}

/// Waits until a member with old data says that it cannot serve. If the membership has changed
/// since bootstrap, the restored cluster has another id.
async fn wait_fenced(world: &World, seat: usize) {
    let found = || {
        std::future::ready(
            [OTHER_INCARNATION, OTHER_CLUSTER]
                .into_iter()
                .find(|message| world.cluster.log(seat).contains(message)),
        )
    };
    eventually("a member that knows its data to be old", found).await;
    let log = world.cluster.log(seat);
    assert!(!log.contains("ready to serve client requests"), "m{seat} serves old data:\n{log}");
}

/// Saves everything that was acknowledged, and kills all members. No client may write meanwhile.
async fn back_up(world: &mut World, file: &Path) -> Option<()> {
    let leader = world.leader().await?;
    let client = world.client(leader, SHORT);
    with_timeout(SHORT, client.put("other/alive", "yes")).await?;
    // Once the others are down, nothing more commits. So the leader soon has everything that any
    // client can have seen.
    for seat in world.members().into_iter().filter(|seat| *seat != leader) {
        world.cluster.kill(seat);
    }
    let mut before = 0;
    loop {
        let applied = with_timeout(SHORT, client.status()).await?.raft_applied_index;
        if applied == before {
            break;
        }
        before = applied;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let saved = with_timeout(TEST_TIMEOUT, save(&client, file)).await;
    world.cluster.kill(leader);
    saved
}

async fn save(client: &Client, file: &Path) -> Result<(), tonic::Status> {
    let mut parts = client.maintenance.clone().snapshot(SnapshotRequest {}).await?.into_inner();
    let mut bytes = Vec::new();
    while let Some(part) = parts.message().await? {
        bytes.extend_from_slice(&part.blob);
    }
    std::fs::write(file, bytes).expect("there is room for a backup");
    Ok(())
}

/// Gives a member the data of the backup instead of its own. `program` is rusd or etcdutl.
fn restore(world: &World, seat: usize, program: PathBuf, backup: &Path) {
    let member = &world.cluster.members[seat];
    let _ = std::fs::remove_dir_all(&member.data_dir);
    let mut command = Command::new(program);
    command.args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(&member.data_dir);
    command.args(["--name", &member.name, "--initial-cluster", &world.cluster.initial_cluster]);
    command.args(["--initial-advertise-peer-urls", &member.peer_url()]);
    let ended = run(command, TEST_TIMEOUT);
    assert_eq!(ended.code, Some(0), "{ended:?}");
}

/// Kills these members, restarts them with another binary on the same data, and waits until all
/// serve.
async fn switch_binary(world: &mut World, seats: &[usize], program: &Path) {
    seats.iter().for_each(|seat| world.cluster.kill(*seat));
    for seat in seats {
        world.cluster.members[*seat].binary = program.into();
        world.cluster.start(*seat);
    }
    for seat in seats {
        world.cluster.wait_ready(*seat).await;
    }
    eventually("a leader", || world.leader()).await;
}
