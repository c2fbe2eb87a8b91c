//! Snapshot transfer to a full disk. The member reports the failure, keeps its state, and catches
//! up once space is freed.

use crate::fault::world::{Spec, World, with_world};
use rusd::pb::etcdserverpb::HashKvRequest;
use rusd_testkit::client::Client;
use rusd_testkit::eventually;
use rusd_testkit::values::incompressible;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const DISK_MIB: u32 = 384;
/// Keeps the log so short that a member that was down needs a snapshot.
const SNAPSHOTS: [&str; 2] = ["--snapshot-count=50", "--snapshot-catchup-entries=5"];
const KEYS: usize = 120;
const VALUE_BYTES: usize = 300_000;
/// A partial store of this size shows that the transfer is well under way.
const PART_BYTES: u64 = 4 << 20;
const SHORT: Duration = Duration::from_secs(4);

/// Overwrites many large values through one member. Each begins with the byte `mark`.
async fn write(world: &World, member: usize, mark: u8) {
    let writer = world.client(member, SHORT);
    for number in 0..KEYS {
        let mut value = incompressible((mark, number), VALUE_BYTES).into_bytes();
        value[0] = mark;
        let put = || async { writer.put(format!("other/{number:04}"), value.clone()).await.ok() };
        eventually("a write", put).await;
    }
}

/// Whether this member's state has the values that begin with this byte.
async fn holds(client: &Client, mark: u8) -> Option<()> {
    let value = client.read(format!("other/{:04}", KEYS - 1), true).await.ok()??;
    (value.first() == Some(&mark)).then_some(())
}

async fn hash(client: &Client, revision: i64) -> Option<u32> {
    let answer = client.maintenance.clone().hash_kv(HashKvRequest { revision }).await;
    answer.ok().map(|response| response.into_inner().hash)
}

/// Checks that all members have the same state.
async fn agree(world: &World, leader: usize, mark: u8) {
    let revision = world.wait_revision(leader).await;
    let mut hashes = Vec::new();
    for member in world.members() {
        let client = world.client(member, Duration::from_secs(20));
        eventually("the newest values", || holds(&client, mark)).await;
        hashes.push(eventually("a hash", || hash(&client, revision)).await);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

/// The member's directories with this prefix, and their bytes: the current one, and one that is
/// being filled by a snapshot.
fn stores(directory: &Path, prefix: &str) -> Vec<(String, u64)> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let named =
        entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()));
    let size = |path: &Path| {
        let files = std::fs::read_dir(path).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).map(|file| file.blocks() * 512).sum()
    };
    named
        .filter(|(name, _)| name.starts_with(prefix))
        .map(|(name, path)| (name, size(&path)))
        .collect()
}

fn spec(seed: u64) -> Spec {
    Spec::new(3, seed).flags(&SNAPSHOTS).shim().disks(DISK_MIB)
}

fn possible(world: &World) -> bool {
    !world.disks.is_empty() && !world.shims.is_empty()
}

/// Space is short from the start. The member receives nothing, and serves its old state meanwhile.
#[test]
fn a_snapshot_is_rejected_until_there_is_disk_space() {
    with_world(spec(21), |mut world| async move {
        if !possible(&world) {
            return;
        }
        let leader = world.wait_leader().await;
        let follower = world.other(leader, 0);
        write(&world, leader, b'a').await;
        let client = world.client(follower, SHORT);
        eventually("the first values", || holds(&client, b'a')).await;
        // Pause the follower instead of killing it: a freshly started member serves no clients
        // until it has caught up.
        world.cluster.stop(follower);
        write(&world, leader, b'b').await;
        world.disks[follower].fill_but(16);
        world.cluster.resume(follower);
        eventually("a refusal", || async {
            world
                .cluster
                .log(follower)
                .contains("rejected a snapshot: not enough disk space")
                .then_some(())
        })
        .await;
        eventually("the old values", || holds(&client, b'a')).await;
        let ended = world.cluster.members[follower].process().exit_status();
        assert!(ended.is_none(), "{ended:?}");
        world.disks[follower].make_room();
        agree(&world, leader, b'b').await;
        assert!(
            world.cluster.log(follower).contains("snapshot installed"),
            "it caught up in another way"
        );
    });
}

/// The disk fills up during the snapshot transfer. The member may have to exit, since its log can't
/// grow either.
#[test]
fn a_full_disk_during_a_snapshot_transfer_loses_nothing() {
    with_world(spec(22), |mut world| async move {
        if !possible(&world) {
            return;
        }
        let leader = world.wait_leader().await;
        let follower = world.other(leader, 0);
        write(&world, leader, b'a').await;
        world.cluster.kill(follower);
        write(&world, leader, b'b').await;
        let directory = world.cluster.members[follower].data_dir.join("member");
        let before = stores(&directory, "state-");
        assert_eq!(before.len(), 1, "{before:?}");
        world.shims[follower].slow(Duration::from_millis(200));
        world.cluster.start(follower);
        let begun = || {
            stores(&directory, "state-")
                .into_iter()
                .any(|(name, bytes)| name != before[0].0 && bytes > PART_BYTES)
        };
        eventually("part of a snapshot", || async { begun().then_some(()) }).await;
        // Filling can take longer than the rest of the transfer.
        world.shims[follower].stall();
        world.disks[follower].fill();
        world.shims[follower].resume();
        eventually("a complaint", || async {
            let log = world.cluster.log(follower).to_lowercase();
            assert!(!log.contains("snapshot installed"), "it was too late");
            // The second is for a transfer that the stall has interrupted.
            let complaints = ["no space left on device", "not enough disk space"];
            complaints.iter().any(|text| log.contains(text)).then_some(())
        })
        .await;
        world.shims[follower].heal();
        world.disks[follower].make_room();
        if world.cluster.members[follower].process().exit_status().is_some() {
            world.cluster.start(follower);
        }
        agree(&world, leader, b'b').await;
        assert!(
            world.cluster.log(follower).contains("snapshot installed"),
            "it caught up in another way"
        );
        // The full disk may also have made the member begin a smaller copy, which ends by itself.
        eventually("that no partial store is left behind", || async {
            ["db-", "state-"]
                .iter()
                .all(|prefix| stores(&directory, prefix).len() == 1)
                .then_some(())
        })
        .await;
    });
}
