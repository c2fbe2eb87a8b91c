//! Commands on single members in unusual states: separate clusters, failing backups, limits in the
//! way, and names that a shell or a terminal would interpret.

use crate::undo::{command, delete, put_on};
use rusd::pb::etcdserverpb::LeaseGrantRequest;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::process::Command;

pub fn rusd_at(cluster: &Cluster, line: &str) -> RunOutput {
    let mut command = command(cluster, &line.split(' ').collect::<Vec<_>>());
    command.current_dir(cluster.root());
    run(command, TEST_TIMEOUT)
}

/// Runs a command that must succeed, and returns its output.
fn succeed(cluster: &Cluster, line: &str) -> String {
    let ended = rusd_at(cluster, &format!("{line} --command-timeout=40s"));
    assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
    ended.stdout
}

fn doctor(cluster: &Cluster) -> RunOutput {
    let mut command = Command::new(rusd());
    command.arg("doctor").args(cluster.command(0).get_args());
    run(command, TEST_TIMEOUT)
}

pub async fn fails_with(text: &str, command: impl Fn() -> RunOutput) {
    eventually(text, || async {
        Some(command()).filter(|ended| ended.code == Some(1) && ended.stdout.contains(text))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_that_started_alone_are_reported_as_separate_clusters() {
    let mut cluster = Cluster::prepare(3, &[]);
    // The last one advertises the peer URL of the first, and so gets the same IDs.
    for (member, like) in [(0, 0), (1, 1), (2, 0)] {
        let url = cluster.members[like].peer_url();
        cluster.initial_cluster = format!("m{member}={url}");
        cluster.members[member].flags = vec![format!("--initial-advertise-peer-urls={url}")];
        cluster.start(member);
        cluster.wait_ready(member).await;
    }
    let urls = cluster.endpoints();
    for (other, evidence) in [(1, "is in cluster"), (2, "serves another incarnation")] {
        fails_with(evidence, || {
            let mut status = Command::new(rusd());
            status.args(["status", "-wjson", &format!("--endpoints={},{}", urls[0], urls[other])]);
            run(status, TEST_TIMEOUT)
        })
        .await;
    }
    cluster.initial_cluster = cluster.peers();
    fails_with("belongs to another cluster", || doctor(&cluster)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_client_url_does_not_hide_a_member_that_is_down() {
    let mut cluster = Cluster::prepare(3, &[]);
    let shared = cluster.members[0].client_url();
    for member in &mut cluster.members[1..] {
        member.flags = vec![format!("--advertise-client-urls={},{shared}", member.client_url())];
    }
    cluster.start_all();
    cluster.wait_all().await;
    cluster.kill(2);
    let report = rusd_at(&cluster, "status -wjson").stdout;
    let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
    for (number, member) in cluster.members.iter().enumerate() {
        assert_eq!(report["members"][number]["endpoint"], member.client_url(), "{report:#}");
    }
    assert!(report["members"][2]["error"].is_string(), "{report:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_backups_are_reported_until_one_succeeds() {
    let mut cluster = Cluster::prepare(1, &["--rusd-backup-interval=1s"]);
    let obstacle = cluster.root().join("file");
    std::fs::write(&obstacle, "").expect("it writes");
    cluster.members[0].flags.push(format!("--rusd-backup-dir={}/backups", obstacle.display()));
    cluster.start_all();
    cluster.wait_all().await;
    fails_with("Scheduled backups fail on m0", || rusd_at(&cluster, "status")).await;
    fails_with("--rusd-backup-dir", || doctor(&cluster)).await;
    std::fs::remove_file(&obstacle).expect("it is there");
    eventually("a backup", || async { rusd_at(&cluster, "status").code.filter(|code| *code == 0) })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_leaves_locks_alone_and_names_what_stops_it() {
    let cluster = Cluster::running(1, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let lease = LeaseGrantRequest { id: 0xab, ttl: 50_000 };
    client.lease.clone().lease_grant(lease).await.expect("a lease");
    put_on(&client, "/t/lock/ab", 0xab).await;
    let mut then = 0;
    for number in 10..22 {
        then = client.put(format!("/t/{number}/key"), "value").await.expect("a put");
    }
    delete(&client, "/t/lock/").await;
    for number in 10..22 {
        delete(&client, &format!("/t/{number}/")).await;
    }
    let listed = rusd_at(&cluster, "undo --prefix=/t/").stdout;
    assert!(
        listed.contains(&format!("--to-revision={then} also undoes the 3 earlier")),
        "{listed}"
    );
    let undo = format!("undo --prefix=/t/ --to-revision={then} --yes");
    succeed(&cluster, "limit set /t/ --size=20");
    let stopped = rusd_at(&cluster, &undo);
    assert!(stopped.stderr.contains("limit of 20 B on \"/t/\""), "{stopped:?}");
    succeed(&cluster, "limit remove /t/");
    let done = succeed(&cluster, &undo);
    assert!(done.contains("12 keys done") && done.contains("locks or election keys"), "{done}");
    assert_eq!(client.get("/t/lock/ab").await.expect("a read"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn history_cannot_fill_the_store_and_can_be_compacted_under_a_limit() {
    let cluster = Cluster::running(1, &["--quota-backend-bytes=8000000"]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    succeed(&cluster, "limit set /small/ --size=200000");
    let value = || (0..150_000).map(|_| rand::random()).collect::<Vec<u8>>();
    let mut puts = 0;
    while client.put("/small/key", value()).await.is_ok() {
        puts += 1;
        assert!(puts < 45, "the prefix has taken most of the store");
    }
    assert!(puts > 10, "rejected after {puts} puts, with room to spare");
    client.put("/other", value()).await.expect("the store has space");
    succeed(&cluster, "limit set --client=127.0.0.1 --in-flight=0");
    assert!(succeed(&cluster, "ctl compact now --physical").starts_with("compacted revision"));
    succeed(&cluster, "limit remove --client=127.0.0.1");
    eventually("a put", || async { client.put("/small/key", "v").await.ok() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_stay_text_and_etcdctl_restores_snapshots() {
    let name = "a$(b)\u{1b}[2J\u{202e}";
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.members[0].name = name.into();
    cluster.initial_cluster = cluster.peers();
    cluster.start_all();
    cluster.wait_all().await;
    let add = format!("add {name} --peer-urls=http://127.0.0.1:1");
    let refused = eventually("a suggestion", || async {
        Some(rusd_at(&cluster, &add).stderr).filter(|text| text.contains("already exists"))
    })
    .await;
    assert!(refused.contains(r"`rusd replace $'a\044\050b\051\033"), "{refused}");
    for text in [refused, rusd_at(&cluster, "status").stdout, cluster.log(0)] {
        assert!(!text.contains(['\u{1b}', '\u{202e}']), "{text:?}");
    }

    succeed(&cluster, "ctl snapshot save good.db");
    assert!(succeed(&cluster, "ctl snapshot status good.db -wjson").contains("\"revision\""));
    succeed(&cluster, "ctl snapshot restore good.db --data-dir=restored");
    assert!(cluster.root().join("restored/member").is_dir());
    assert_eq!(rusd_at(&cluster, "ctl snapshot status m0.log").code, Some(1));
}
