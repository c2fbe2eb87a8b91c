//! Rolling upgrades under load from the last rusd release, and migration of a cluster to the
//! previous etcd release. Tests named `older_*` need earlier releases of rusd.

use crate::etcd_files::dataset::{fill, read_contents, rng};
use crate::etcd_files::load::Load;
use crate::etcd_files::round::{Kind, restored, save};
use rand::RngExt;
use rand::seq::SliceRandom;
use rusd::pb::authpb::Permission;
use rusd::pb::etcdserverpb::downgrade_request::DowngradeAction::{Cancel, Enable};
use rusd::pb::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest, DefragmentRequest,
    DowngradeRequest, HashKvRequest, MemberAddRequest, MemberRemoveRequest,
};
use rusd::pb::inspect::OverviewRequest;
use rusd::pb::inspect::inspect_client::InspectClient;
use rusd_testkit::client::{Client, channel};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::swaps::{KEY, swap, uses_deltas, wait_for_delta, wait_for_purge};
use rusd_testkit::values::incompressible;
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd, skipped};
use std::path::{Path, PathBuf};
use tonic::Code;

/// A release that can't read the command that starts a downgrade.
const BEFORE_DOWNGRADES: &str = "bf07ae6b62113dbf1770381966466796a2ed82f7";
/// The last release that has only storage format 1.
const BEFORE_COMPRESSION: &str = "2e5de2a075b1ae01edbf2a733753fcf30c61cba9";
/// The last release without storage format 3 and deltas.
const BEFORE_DELTAS: &str = "6cf505d7d32e688278f05341262b6dc175a18a81";
/// A membership change need not wait until all links have been up for five seconds.
const UNCHECKED: &str = "--strict-reconfig-check=false";

/// The rusd binary of `commit`, or else of the last release; `None` if there is no git history to
/// build it from.
fn release(commit: Option<&str>) -> Option<PathBuf> {
    let mut script = std::process::Command::new(
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("scripts/last-release.sh"),
    );
    let output = script
        .envs(commit.map(|commit| ("RELEASE", commit)))
        .stderr(std::process::Stdio::inherit())
        .output()
        .expect("it runs");
    match output.status.code() {
        Some(0) => Some(String::from_utf8(output.stdout).expect("a path").trim().into()),
        Some(3) => {
            skipped("a rolling upgrade from the released build", "git doesn't have its commit");
            None
        }
        other => panic!("scripts/last-release.sh ends with {other:?}"),
    }
}

async fn downgrade(client: &Client, enable: bool) -> Result<(), tonic::Status> {
    let action = if enable { Enable } else { Cancel };
    let request = DowngradeRequest { action: action as i32, version: "3.6".into() };
    client.maintenance.clone().downgrade(request).await.map(drop)
}

/// Stops or kills a member, and restarts it with another binary once it is far enough behind to
/// need a snapshot.
async fn switch_binary(
    cluster: &mut Cluster,
    load: &Load,
    member: usize,
    program: &PathBuf,
    kill: bool,
) {
    load.wait_for_writes(10).await;
    match kill {
        true => cluster.kill(member),
        false => drop(cluster.terminate(member).await),
    }
    load.wait_for_writes(30).await;
    cluster.members[member].binary.clone_from(program);
    cluster.start(member);
    cluster.wait_ready(member).await;
}

/// Old and new members each act as leader and send each other snapshots; one is rolled back and
/// upgraded again.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds the released build: make check ONLY=upgrade"]
async fn members_are_updated_one_by_one_under_load() {
    let Some(old) = release(None) else { return };
    let cluster = updated(&old, true).await;
    assert_eq!(cluster.client(2).get("w/last").await.expect("an answer"), Some(Vec::new()));
}

/// The old release knows nothing of the new history, and must adopt it from the state.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds the released build: make check ONLY=upgrade"]
async fn a_forced_member_grows_and_goes_back() {
    let Some(old) = release(None) else { return };
    let mut cluster = Cluster::running(2, &[UNCHECKED]).await;
    (0..2).for_each(|member| cluster.kill(member));
    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.start(0);
    cluster.wait_ready(0).await;
    cluster.members[0].flags.pop();
    let added = join(&mut cluster, &[0], &old).await;
    restart(&mut cluster, 0, &old, None).await;
    assert_all_have(&cluster, &[0, added], &swap(&cluster, added).await).await;
}

/// A single member gets no snapshot, so the old release must read what this one wrote. Each kind of
/// last write before a clean stop is tried.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds the released build: make check ONLY=upgrade"]
async fn the_only_member_goes_back_after_each_clean_stop() {
    let Some(old) = release(None) else { return };
    let mut cluster = Cluster::prepare(1, &["--snapshot-count=50"]);
    let url = cluster.members[0].client_url();
    cluster.members[0].binary.clone_from(&old);
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert!(cluster.terminate(0).await.success());
    let kill = "a start after a kill";
    for last in ["writes", "nothing", "a defragmentation", kill, "large values", "their recovery"] {
        cluster.members[0].binary = rusd();
        cluster.start(0);
        cluster.wait_ready(0).await;
        match last {
            "writes" => fill(&Client::long_timeout(&url), 300, &mut rng()).await,
            "a defragmentation" => drop(
                Client::long_timeout(&url)
                    .maintenance
                    .defragment(DefragmentRequest {})
                    .await
                    .expect("defragmented"),
            ),
            "a start after a kill" => {
                Client::long_timeout(&url).put("killed", "v").await.expect("a put");
                cluster.kill(0);
                cluster.start(0);
                cluster.wait_ready(0).await;
            }
            "large values" | "their recovery" => {
                // The log is purged meanwhile, which leaves dead references in sled.
                for number in 0..70 {
                    let value = incompressible((last, number), 200_000);
                    let key = format!("large/{}", number % 3);
                    Client::long_timeout(&url).put(key, value).await.expect("a put");
                }
                if last == "their recovery" {
                    cluster.kill(0);
                    cluster.members[0].binary.clone_from(&old);
                    cluster.start(0);
                    assert!(!cluster.wait_ready_or_exit(0).await, "it lacks the large values");
                    assert!(cluster.log(0).contains("3 journal retained"), "{}", cluster.log(0));
                    cluster.members[0].binary = rusd();
                    cluster.start(0);
                    cluster.wait_ready(0).await;
                }
            }
            _ => {}
        }
        let expected = read_contents(&Client::long_timeout(&url)).await;
        assert!(cluster.terminate(0).await.success(), "after {last}");
        cluster.members[0].binary.clone_from(&old);
        cluster.start(0);
        assert!(cluster.wait_ready_or_exit(0).await, "after {last}: {}", cluster.log(0));
        assert_eq!(read_contents(&Client::long_timeout(&url)).await, expected, "after {last}");
        Client::long_timeout(&url).put(last, "by the old release").await.expect("a put");
        assert!(cluster.terminate(0).await.success(), "after {last}");
    }
}

/// A role with many permissions for few keys, which the releases keep in different orders.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds the released build: make check ONLY=upgrade"]
async fn both_releases_agree_on_the_grants_of_a_large_role() {
    let Some(old) = release(None) else { return };
    let mut cluster = Cluster::prepare(2, &[]);
    cluster.members[0].binary = old;
    cluster.start_all();
    cluster.wait_all().await;
    let mut clients =
        [0, 1].map(|member| Client::long_timeout(&cluster.members[member].client_url()).auth);
    clients[0].role_add(AuthRoleAddRequest { name: "r".into() }).await.expect("a role");
    let mut random = rng();
    let mut ranges: Vec<_> = (0..40_u8).map(|number| (number % 3, number)).collect();
    // The older member never gets a grant for a range with two permissions: docs/upgrade.md.
    for through in [0, 0, 1, 1, 0, 1] {
        ranges.shuffle(&mut random);
        for (key, end) in &ranges {
            let perm = Some(Permission {
                perm_type: random.random_range(0..3),
                key: vec![b'a', *key].into(),
                range_end: vec![b'b', *end].into(),
            });
            let grant = AuthRoleGrantPermissionRequest { name: "r".into(), perm };
            clients[through].role_grant_permission(grant).await.expect("granted");
            let mut roles = Vec::new();
            for client in &mut clients {
                let role = client.role_get(AuthRoleGetRequest { role: "r".into() }).await;
                let mut granted = role.expect("a role").into_inner().perm;
                granted.sort_by_key(|one| (one.range_end.clone(), one.perm_type));
                roles.push(granted);
            }
            assert_eq!(roles[0], roles[1], "through member {through}");
        }
    }
}

/// The old release must not touch a compressed store, and must read all of a converted one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds the released build: make check ONLY=upgrade"]
async fn older_release_reads_a_compressed_store_after_its_conversion() {
    let Some(old) = release(Some(BEFORE_COMPRESSION)) else { return };
    let mut cluster = Cluster::running(1, &[]).await;
    let url = cluster.members[0].client_url();
    fill(&Client::long_timeout(&url), 2000, &mut rng()).await;
    let expected = read_contents(&Client::long_timeout(&url)).await;
    assert!(cluster.terminate(0).await.success());
    let files = |cluster: &Cluster| {
        let mut find = std::process::Command::new("find");
        find.arg(&cluster.members[0].data_dir).args(["-type", "f", "-exec", "cksum", "{}", "+"]);
        String::from_utf8(find.output().expect("find runs").stdout).expect("UTF-8")
    };
    let before = files(&cluster);
    assert!(before.contains("FORMAT"), "{before}");
    cluster.members[0].binary.clone_from(&old);
    cluster.start(0);
    assert_eq!(cluster.members[0].process().wait().await.code(), Some(1));
    assert!(cluster.log(0).contains("has storage format"), "{}", cluster.log(0));
    assert_eq!(files(&cluster), before);

    cluster.members[0].binary = rusd();
    cluster.members[0].flags.push("--rusd-compression=none".into());
    cluster.start(0);
    cluster.members[0].process().wait_line("storage format converted").await;
    assert!(cluster.terminate(0).await.success());
    cluster.members[0].flags.pop();
    cluster.members[0].binary = old;
    cluster.start(0);
    assert!(cluster.wait_ready_or_exit(0).await, "{}", cluster.log(0));
    assert_eq!(read_contents(&Client::long_timeout(&url)).await, expected);
}

/// Stops a member, and starts it with this binary and, for this run, a storage format.
async fn restart(cluster: &mut Cluster, member: usize, binary: &Path, format: Option<u32>) {
    assert!(cluster.terminate(member).await.success());
    cluster.members[member].binary = binary.into();
    let flags = &mut cluster.members[member].flags;
    flags.retain(|flag| !flag.starts_with("--rusd-storage-format"));
    flags.extend(format.map(|format| format!("--rusd-storage-format={format}")));
    cluster.start(member);
    cluster.wait_ready(member).await;
}

/// Converts members as docs/upgrade.md says.
async fn convert(cluster: &mut Cluster, members: &[usize], format: u32) {
    for member in members {
        restart(cluster, *member, &rusd(), Some(format)).await;
    }
    for member in members {
        cluster.members[*member].process().wait_line("storage format converted").await;
        wait_for_purge(cluster, *member).await;
    }
}

/// Adds a member that runs `binary` to `others`, and waits until it serves.
async fn join(cluster: &mut Cluster, others: &[usize], binary: &Path) -> usize {
    let member = cluster.add(&[UNCHECKED, "--initial-cluster-state=existing"]);
    let add = MemberAddRequest {
        peer_ur_ls: vec![cluster.members[member].peer_url()],
        is_learner: false,
    };
    let mut client = Client::long_timeout(&cluster.members[others[0]].client_url());
    client.cluster.member_add(add).await.expect("added");
    // The new member may ask any of them for the member list.
    assert_all_have(cluster, others, &swap(cluster, others[0]).await).await;
    let named =
        |at: &usize| format!("{}={}", cluster.members[*at].name, cluster.members[*at].peer_url());
    cluster.initial_cluster =
        others.iter().chain([&member]).map(named).collect::<Vec<_>>().join(",");
    cluster.members[member].binary = binary.into();
    cluster.start(member);
    cluster.wait_ready(member).await;
    member
}

/// Checks the swapped value, and that the members agree on its whole history.
async fn assert_all_have(cluster: &Cluster, members: &[usize], value: &[u8]) {
    let mut hashes = Vec::new();
    for member in members {
        let client = Client::long_timeout(&cluster.members[*member].client_url());
        let read = eventually("a read", || async { client.get(KEY).await.ok() }).await;
        assert!(read.as_deref() == Some(value), "member {member} has another value");
        let hashed = client.maintenance.clone().hash_kv(HashKvRequest { revision: 0 }).await;
        hashes.push(hashed.expect("a hash").into_inner().hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

/// The new member has format 3, but the operator has not chosen that for the cluster.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds the released build: make check ONLY=upgrade"]
async fn older_release_returns_although_a_member_was_replaced() {
    let Some(old) = release(Some(BEFORE_DELTAS)) else { return };
    let mut cluster = Cluster::prepare(3, &[UNCHECKED]);
    cluster.members.iter_mut().for_each(|member| member.binary.clone_from(&old));
    cluster.start_all();
    cluster.wait_all().await;
    for member in 0..2 {
        restart(&mut cluster, member, &rusd(), None).await;
    }
    let status = eventually("a status", || async { cluster.client(2).status().await.ok() }).await;
    let id = status.header.expect("a header").member_id;
    cluster.terminate(2).await;
    swap(&cluster, 0).await;
    let mut client = Client::long_timeout(&cluster.members[0].client_url());
    client.cluster.member_remove(MemberRemoveRequest { id }).await.expect("removed");
    let fresh = join(&mut cluster, &[0, 1], &rusd()).await;
    assert_eq!(cluster.metric(fresh, "rusd_storage_format").await, Some(3.0));
    for member in [0, 1, fresh] {
        assert!(!uses_deltas(&cluster, member).await, "through member {member}");
    }
    for member in 0..2 {
        restart(&mut cluster, member, &old, None).await;
    }
    let value = swap(&cluster, fresh).await;
    convert(&mut cluster, &[fresh], 2).await;
    restart(&mut cluster, fresh, &old, None).await;
    assert_all_have(&cluster, &[0, 1, fresh], &value).await;
}

/// The last member to join would stop at any delta that was left in the old leader's log.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds the released build: make check ONLY=upgrade"]
async fn older_release_returns_to_a_cluster_with_deltas_after_its_conversion() {
    let Some(old) = release(Some(BEFORE_DELTAS)) else { return };
    for members in [&[0][..], &[0, 1, 2]] {
        let mut cluster = Cluster::prepare(members.len(), &[UNCHECKED]);
        cluster.members.iter_mut().for_each(|member| member.binary.clone_from(&old));
        cluster.start_all();
        cluster.wait_all().await;
        swap(&cluster, 0).await;
        convert(&mut cluster, members, 3).await;
        for member in members {
            wait_for_delta(&cluster, *member).await;
        }
        let value = swap(&cluster, 0).await;
        convert(&mut cluster, members, 2).await;
        for member in members {
            restart(&mut cluster, *member, &old, None).await;
        }
        assert_all_have(&cluster, members, &value).await;
        let added = join(&mut cluster, members, &old).await;
        assert_all_have(&cluster, &[0, added], &swap(&cluster, added).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds the released build: make check ONLY=upgrade"]
async fn older_member_joins_a_cluster_with_deltas_by_snapshot() {
    let Some(old) = release(Some(BEFORE_DELTAS)) else { return };
    for members in [&[0][..], &[0, 1]] {
        let mut cluster = Cluster::running(members.len(), &[UNCHECKED]).await;
        wait_for_delta(&cluster, 0).await;
        let added = join(&mut cluster, members, &old).await;
        assert!(cluster.log(added).contains("snapshot installed"), "{}", cluster.log(added));
        assert!(!uses_deltas(&cluster, 0).await);
        assert_all_have(&cluster, &[0, added], &swap(&cluster, 0).await).await;
        restart(&mut cluster, added, &rusd(), Some(3)).await;
        wait_for_delta(&cluster, added).await;
        assert_all_have(&cluster, &[0, added], &swap(&cluster, 0).await).await;
    }
}

/// Nothing that old members can't read is written until all are upgraded. After that there is no
/// rollback.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds an older release: make check ONLY=upgrade"]
async fn older_members_are_upgraded_before_new_commands_are_used() {
    let Some(old) = release(Some(BEFORE_DOWNGRADES)) else { return };
    let mut cluster = updated(&old, false).await;
    downgrade(&cluster.client(2), true).await.expect("all can read it");
    downgrade(&cluster.client(2), false).await.expect("cancelled");
    // The old release can't read that store any more. It reports that and leaves the store
    // unchanged.
    cluster.terminate(2).await;
    cluster.members[2].binary.clone_from(&old);
    cluster.start(2);
    assert_eq!(cluster.members[2].process().wait().await.code(), Some(1));
    assert!(cluster.log(2).contains("unknown to this version"), "{}", cluster.log(2));
    cluster.members[2].binary = rusd();
    cluster.start(2);
    cluster.wait_ready(2).await;
    assert_eq!(cluster.client(2).get("w/last").await.expect("an answer"), Some(Vec::new()));
}

/// Upgrades three members from `old` to this release under load. A downgrade request is accepted
/// meanwhile only if the old release supports downgrades. In that case they then roll back.
async fn updated(old: &PathBuf, knows_downgrades: bool) -> Cluster {
    let new = rusd();
    let mut cluster =
        Cluster::prepare(3, &["--snapshot-count=50", "--snapshot-catchup-entries=10"]);
    cluster.members.iter_mut().for_each(|member| member.binary.clone_from(old));
    cluster.start_all();
    cluster.wait_all().await;
    fill(&Client::long_timeout(&cluster.members[0].client_url()), 2000, &mut rng()).await;
    let load = Load::start(&cluster).await;

    switch_binary(&mut cluster, &load, 0, &new, false).await;
    cluster.make_leader(0).await;
    let begun = downgrade(&cluster.client(0), true).await;
    if knows_downgrades {
        begun.expect("all can read it");
        downgrade(&cluster.client(0), false).await.expect("cancelled");
    } else {
        let refused = begun.expect_err("two couldn't read it");
        assert_eq!(
            (refused.code(), refused.message()),
            (Code::FailedPrecondition, "etcdserver: not capable")
        );
        sees_older_ones(&cluster).await;
    }
    switch_binary(&mut cluster, &load, 1, old, true).await;
    switch_binary(&mut cluster, &load, 1, &new, true).await;
    cluster.make_leader(2).await;
    switch_binary(&mut cluster, &load, 1, old, false).await;
    switch_binary(&mut cluster, &load, 1, &new, false).await;
    switch_binary(&mut cluster, &load, 2, &new, false).await;
    // Rollback is possible until a new feature is used.
    for member in (0..3).filter(|_| knows_downgrades) {
        switch_binary(&mut cluster, &load, member, old, false).await;
    }
    load.wait_for_writes(10).await;
    println!("the longest pause between two writes was {} ms", load.end().await);

    let expected = read_contents(&Client::long_timeout(&cluster.members[0].client_url())).await;
    for (member, host) in cluster.members.iter().enumerate().skip(1) {
        let client = Client::long_timeout(&host.client_url());
        eventually("the last write", || async { client.get("w/last").await.ok()? }).await;
        assert_eq!(
            read_contents(&client).await.hashes.last(),
            expected.hashes.last(),
            "member {member}"
        );
    }
    cluster
}

/// Members too old to report their progress are still listed as reachable.
async fn sees_older_ones(cluster: &Cluster) {
    let mut client = InspectClient::new(channel(&cluster.members[0].client_url(), TEST_TIMEOUT));
    let seen = client.overview(OverviewRequest {}).await.expect("an answer").into_inner();
    let reported = seen
        .members
        .iter()
        .map(|member| (member.answers, member.version.is_empty(), member.db_size == 0));
    let mut reported: Vec<_> = reported.collect();
    reported.sort_unstable();
    assert_eq!(
        reported,
        [(true, false, false), (true, true, true), (true, true, true)],
        "{seen:?}"
    );
}

/// Follows the procedure in docs/migration.md.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the etcd before ours: make check ONLY=upgrade"]
async fn a_cluster_goes_to_the_etcd_before() {
    let files = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::running(3, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client, 2000, &mut rng()).await;
    downgrade(&client, true).await.expect("all members can be reached");
    for member in 0..3 {
        eventually("it is ready", || async {
            cluster.log(member).contains("The server is ready to downgrade").then_some(())
        })
        .await;
    }
    let (expected, path) = (read_contents(&client).await, files.path().join("snapshot.db"));
    save(&cluster, &path);
    drop(cluster);

    let former = restored(Kind::Former, &path, &[]).await;
    let client = Client::long_timeout(&former.members[0].client_url());
    assert_eq!(read_contents(&client).await, expected);
    eventually("the end of the downgrade", || async {
        let status = client.status().await.ok()?;
        assert!(status.version.starts_with("3.6."), "{status:?}");
        (!status.downgrade_info?.enabled).then_some(())
    })
    .await;
}
