//! Full disks. No member may exit, and an operator must be able to recover with deletions,
//! compaction and `defrag`.

use super::{alarms, compact, defragment, disarm, is_refused};
use futures::{FutureExt, StreamExt, TryStreamExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd::pb::etcdserverpb::alarm_request::AlarmAction;
use rusd::pb::etcdserverpb::{DefragmentRequest, DeleteRangeRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::values::incompressible;
use rusd_testkit::{eventually, skipped};

const DISK_MIB: u32 = 200;
const VALUE_BYTES: usize = 20_000;
/// Fewer puts of this size fill a disk.
const FILL_BYTES: usize = 100_000;
/// Far more than the disks can hold.
const PUTS_MAX: usize = 40_000;

/// Members, each on a disk of its own.
async fn on_disks(what: &str, members: usize) -> Option<(Cluster, Vec<Disk>)> {
    let mut cluster = Cluster::prepare(members, &[]);
    let mut disks = Vec::new();
    for number in 0..members {
        match Disk::new(cluster.root(), &format!("small{number}"), DISK_MIB) {
            Ok(disk) => {
                cluster.members[number].data_dir = disk.path().join("data");
                disks.push(disk);
            }
            Err(error) => {
                skipped(what, &error);
                return None;
            }
        }
    }
    cluster.start_all();
    cluster.wait_all().await;
    Some((cluster, disks))
}

fn all_run(cluster: &mut Cluster) {
    for member in 0..cluster.len() {
        let ended = cluster.members[member].process().exit_status();
        assert!(ended.is_none(), "member {member} has ended: {ended:?}\n{}", cluster.log(member));
    }
}

/// Puts values until there is no space, and returns how many succeeded.
async fn fill(client: &Client, round: usize) -> usize {
    for number in 0..PUTS_MAX {
        let value = incompressible((round, number), FILL_BYTES);
        match client.put(format!("r{round}/{number:06}"), value).await {
            Ok(_) => {}
            Err(error) if is_refused(&error) => return number,
            // A busy machine.
            Err(error) => println!("{error}"),
        }
    }
    panic!("a disk of {DISK_MIB} MiB took all of it");
}

async fn delete_all(client: &Client) {
    let request =
        DeleteRangeRequest { key: "r".into(), range_end: "s".into(), ..Default::default() };
    client.kv.clone().delete_range(request).await.expect("a deletion");
}

#[tokio::test]
async fn members_survive_full_disks_and_recover_in_place() {
    let Some((mut cluster, disks)) = on_disks("members on small disks", 3).await else { return };
    let clients: Vec<Client> =
        (0..3).map(|member| Client::long_timeout(&cluster.members[member].client_url())).collect();
    for round in 0..3 {
        let puts = fill(&clients[round], round).await;
        println!("round {round}: {puts} values of {FILL_BYTES} bytes");
        assert!(puts * FILL_BYTES > 20 << 20, "only {puts} had room");
        all_run(&mut cluster);
        let value = clients[0].get(format!("r{round}/{:06}", puts - 1)).await.expect("a read");
        assert_eq!(value.expect("the last one that was acknowledged").len(), FILL_BYTES);
        delete_all(&clients[2]).await;
        for client in &clients {
            compact(client).await;
            defragment(client).await;
        }
        disarm(&clients[1]).await;
        // Each member ends the alarm by itself, when its peers' next pings arrive.
        for client in &clients {
            let put = || async { client.put("after", "v").await.ok() };
            eventually("a put after the alarm", put).await;
        }
        all_run(&mut cluster);
    }
    drop((cluster, disks));
}

#[tokio::test]
async fn reads_work_on_a_disk_that_others_filled() {
    let Some((mut cluster, disks)) = on_disks("a disk that others fill", 1).await else { return };
    let client = cluster.client(0);
    for number in 0..100 {
        client
            .put(format!("r/{number}"), incompressible(number, 3 * VALUE_BYTES))
            .await
            .expect("a put");
    }
    disks[0].fill();
    let refused = || async { client.put("r/more", "v").await.err().filter(is_refused) };
    eventually("a refusal", refused).await;
    all_run(&mut cluster);
    assert!(client.get("r/99").await.expect("a read").is_some());
    delete_all(&client).await;
    compact(&client).await;
    // It also starts on a disk that stays full, with a new file that sled then extends.
    disks[0].top_up();
    let defragmented = client.maintenance.clone().defragment(DefragmentRequest {}).await;
    println!("{defragmented:?}");
    cluster.kill(0);
    disks[0].top_up();
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(client.get("r/99").await.expect("a read"), None);
    eventually("the alarm", || async { (alarms(&client).await.len() == 1).then_some(()) }).await;
    // The alarm ends with its cause, also if that goes while the member is down.
    cluster.kill(0);
    disks[0].make_room();
    cluster.start(0);
    let put = || async { client.put("after", "v").await.ok() };
    eventually("a put after the alarm", put).await;
    let status = cluster.terminate(0).await;
    println!("{status}");
    drop((cluster, disks));
}

#[tokio::test]
async fn the_alarm_lasts_only_while_no_quorum_has_room() {
    let Some((mut cluster, disks)) = on_disks("followers on low disks", 3).await else { return };
    cluster.make_leader(0).await;
    let client = cluster.client(0);
    for disk in &disks[1..] {
        disk.fill_but(10);
    }
    eventually("a refusal", || async { client.put("k", "v").await.err().filter(is_refused) }).await;
    disks[1].make_room();
    eventually("a put", || async { client.put("k", "v").await.ok() }).await;
    all_run(&mut cluster);
    drop((cluster, disks));
}

#[tokio::test]
async fn no_alarm_outlives_the_member_whose_disk_was_low() {
    let Some((mut cluster, disks)) = on_disks("a lost member's alarm", 3).await else { return };
    cluster.make_leader(0).await;
    let client = cluster.client(0);
    for disk in &disks[1..] {
        disk.fill_but(10);
    }
    eventually("two alarms", || async { (alarms(&client).await.len() == 2).then_some(()) }).await;
    (0..3).for_each(|member| cluster.kill(member));
    disks[1].make_room();
    (0..2).for_each(|member| cluster.start(member));
    eventually("a put", || async { client.put("k", "v").await.ok() }).await;
    assert_eq!(alarms(&client).await, Vec::<u64>::new());
    drop((cluster, disks));
}

/// Release 0.3.0 leaves a replicated alarm and a marker for a low disk. An alarm without the marker
/// is the quota's, and stays.
#[tokio::test]
async fn an_earlier_releases_alarm_for_a_low_disk_is_disarmed() {
    let mut cluster = Cluster::running(1, &[]).await;
    let client = cluster.client(0);
    let id = client.status().await.expect("a status").header.expect("a header").member_id;
    let marker = cluster.members[0].data_dir.join("member/LOW_DISK");
    for (has_marker, expected) in [(true, vec![]), (false, vec![id])] {
        super::alarm(&client, AlarmAction::Activate, id).await.expect("an alarm");
        cluster.kill(0);
        if has_marker {
            std::fs::write(&marker, "").expect("written");
        }
        cluster.start(0);
        cluster.wait_ready(0).await;
        eventually("no marker", || async { (!marker.exists()).then_some(()) }).await;
        assert_eq!(alarms(&client).await, expected);
    }
}

#[tokio::test]
async fn a_small_volume_keeps_the_log_for_a_member_that_restarts() {
    let Some((mut cluster, disks)) = on_disks("log on a small disk", 3).await else { return };
    cluster.make_leader(0).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    cluster.kill(2);
    // More than is kept while all members are there.
    for number in 0..20 {
        let value = incompressible(number, 1_000_000);
        eventually("a put", || async { client.put("k", value.clone()).await.ok() }).await;
    }
    cluster.start(2);
    cluster.wait_ready(2).await;
    assert!(!cluster.log(2).contains("snapshot installed"));
    drop((cluster, disks));
}

/// Rewrites a sixth of the volume twice in random order, with regular compaction. Then it fills the
/// volume and deletes two keys of three, so that every frame has survivors to be moved.
async fn a_volume_with_a_past_recovers(flags: &[&str]) {
    const KEYS: usize = 2000;
    let mut cluster = Cluster::prepare(1, flags);
    let disk = match Disk::new(cluster.root(), "aged", 280) {
        Ok(disk) => disk,
        Err(error) => return skipped("a volume with a past", &error),
    };
    cluster.members[0].data_dir = disk.path().join("data");
    cluster.start(0);
    cluster.wait_ready(0).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let values: Vec<String> = (0..251).map(|seed| incompressible(seed, VALUE_BYTES)).collect();
    let key = |number: usize| format!("{}{number}", ["k", "r", "r"][number % 3]);
    // A write times out if it waits too long for a copy of the store.
    let put = async |number: usize| {
        let attempt = || async {
            let result = client.put(key(number), values[number % 251].clone()).await;
            Some(result).filter(|result| result.as_ref().err().is_none_or(is_refused))
        };
        eventually("a put or its refusal", attempt).await
    };
    let put_all = async |numbers: Vec<usize>| {
        let puts = futures::stream::iter(numbers).map(|number| put(number).boxed_local());
        puts.buffered(16).try_collect::<Vec<_>>().await.is_ok()
    };
    let recover = async || {
        compact(&client).await;
        defragment(&client).await;
        let put = || async {
            disarm(&client).await;
            client.put("after", "v").await.ok()
        };
        eventually("a put after the alarm", put).await;
    };
    assert!(put_all((0..KEYS).collect()).await);
    let mut random = StdRng::seed_from_u64(48);
    for round in 0..8 {
        if !put_all((0..KEYS / 4).map(|_| random.random_range(0..KEYS)).collect()).await {
            assert!(!flags.is_empty(), "format 3 has refused a write in round {round}");
            recover().await;
        }
        compact(&client).await;
    }
    assert!(!put_all((KEYS..PUTS_MAX).collect()).await, "the volume took all of it");
    delete_all(&client).await;
    recover().await;
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_ready(0).await;
    let client = cluster.client(0);
    for number in (0..KEYS).step_by(7) {
        let expected = (number % 3 == 0).then(|| values[number % 251].clone().into_bytes());
        assert!(client.get(key(number)).await.expect("a read") == expected, "key {number}");
    }
    drop((cluster, disk));
}

#[tokio::test]
async fn a_volume_with_a_past_recovers_with_segments() {
    a_volume_with_a_past_recovers(&[]).await;
}

#[tokio::test]
async fn a_volume_with_a_past_recovers_with_the_state_in_sled() {
    a_volume_with_a_past_recovers(&["--rusd-compression=none"]).await;
}
