//! `rusd replace` and `rusd add`: replacing or adding a member with one command, against both a
//! real etcd and rusd.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{members, newcomer};
use rusd_testkit::process::{Process, RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd, tool};
use std::fs;
use std::process::Command;

/// Printed once the member can be started.
const MAY_START: &str = "On the host of ";

/// Three members that have a key, of rusd and of etcd.
async fn both() -> [(Cluster, &'static str); 2] {
    let mut clusters = [(Cluster::prepare(3, &[]), "rusd"), (Cluster::prepare(3, &[]), "etcd")];
    for (cluster, program) in &mut clusters {
        if *program == "etcd" {
            cluster.members.iter_mut().for_each(|member| member.binary = tool("etcd"));
        }
        cluster.start_all();
        cluster.wait_all().await;
        eventually("a put", || async { cluster.client(0).put("kept", "here").await.ok() }).await;
    }
    clusters
}

/// The command, with all members as endpoints, also those that are down.
fn command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = Command::new(rusd());
    command.args(args).arg(format!("--endpoints={}", cluster.endpoints().join(",")));
    command
}

fn ended(cluster: &Cluster, args: &[&str]) -> RunOutput {
    run(command(cluster, args), TEST_TIMEOUT)
}

/// Spawns a waiting command, and returns it once it has printed `MAY_START`.
async fn waiting(cluster: &Cluster, args: &[&str]) -> Process {
    let process =
        Process::spawn(command(cluster, args), &cluster.root().join(format!("{}.log", args[0])));
    eventually("the member may start", || async {
        process.log().contains(MAY_START).then_some(())
    })
    .await;
    process
}

/// Applies the settings that were printed for a member.
fn set(cluster: &mut Cluster, member: usize, printed: &str) {
    let list =
        printed.split("ETCD_INITIAL_CLUSTER=\"").nth(1).and_then(|rest| rest.split('"').next());
    cluster.initial_cluster = list.unwrap_or_else(|| panic!("no settings: {printed}")).into();
    cluster.members[member].flags.push("--initial-cluster-state=existing".into());
}

/// All of them vote, have a name, and have the key.
async fn all_vote(cluster: &Cluster, name: &str) {
    eventually(name, || async {
        let listed = members(&cluster.client(0)).await.ok()?;
        (listed.len() == cluster.len()
            && listed.iter().all(|member| !member.is_learner && !member.name.is_empty()))
        .then_some(())
    })
    .await;
    for member in 0..cluster.len() {
        assert_eq!(
            cluster.client(member).get("kept").await.expect("a read"),
            Some(b"here".to_vec()),
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_member_comes_back_by_one_command() {
    for (mut cluster, name) in both().await {
        let before = members(&cluster.client(0)).await.expect("a list");
        let refused = ended(&cluster, &["replace", "m2"]);
        assert!(
            refused.code == Some(1) && refused.stderr.contains("m2 is still running at"),
            "{name}: {refused:?}"
        );
        assert_eq!(
            members(&cluster.client(0)).await.expect("a list"),
            before,
            "{name}: nothing was changed"
        );

        cluster.kill(2);
        fs::remove_dir_all(&cluster.members[2].data_dir).expect("it was there");
        let mut replacing = waiting(&cluster, &["replace", "m2"]).await;
        // If it is interrupted between the two changes, the operator can add the member manually.
        let by_hand = format!("`rusd add m2 --peer-urls={} ", cluster.members[2].peer_url());
        assert!(replacing.log().contains(&by_hand), "{name}: {}", replacing.log());
        // While the member is down, it reports every few seconds what it waits for.
        eventually("it says for what it waits", || async {
            replacing.log().contains("not started yet").then_some(())
        })
        .await;
        if name == "etcd" {
            let printed = replacing.log();
            set(&mut cluster, 2, &printed);
        }
        // A rusd member keeps its original flags.
        cluster.start(2);
        let status = replacing.wait().await;
        assert!(
            status.success() && replacing.log().contains("m2 has caught up and is a voter"),
            "{name}: {}",
            replacing.log()
        );
        cluster.wait_ready(2).await;
        all_vote(&cluster, name).await;
        let after = members(&cluster.client(0)).await.expect("a list");
        let id_of = |members: &[rusd::pb::etcdserverpb::Member]| {
            members.iter().find(|member| member.name == "m2").map(|member| member.id)
        };
        assert_ne!(id_of(&before), id_of(&after), "{name}: a member id must not be reused");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_comes_by_one_command() {
    for (mut cluster, name) in both().await {
        let member = newcomer(&mut cluster, &[]);
        cluster.members[member].binary = cluster.members[0].binary.clone();
        let url = format!("--peer-urls={}", cluster.members[member].peer_url());
        let added = ended(&cluster, &["add", "m3", &url, "--wait=false"]);
        assert!(added.code == Some(0) && added.stdout.contains(MAY_START), "{name}: {added:?}");
        set(&mut cluster, member, &added.stdout);
        cluster.start(member);
        // Running the command again resumes it.
        let again = ended(&cluster, &["add", "m3", &url]);
        assert!(
            again.code == Some(0) && again.stderr.contains("m3 has already been added"),
            "{name}: {again:?}"
        );
        assert!(again.stdout.contains("m3 has caught up and is a voter"), "{name}: {again:?}");
        cluster.wait_ready(member).await;
        all_vote(&cluster, name).await;
    }
}

/// Without a quorum no member can be replaced, and the error gives the remedy.
#[tokio::test(flavor = "multi_thread")]
async fn an_impossible_replacement_changes_nothing() {
    let mut cluster = Cluster::running(3, &[]).await;
    let refused = ended(&cluster, &["replace", "m7"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("the members are m0, m1, m2"),
        "{refused:?}"
    );
    let refused = ended(&cluster, &["replace"]);
    assert!(refused.code == Some(2) && refused.stderr.contains("rusd replace NAME"), "{refused:?}");
    let refused = ended(&cluster, &["add", "m2", "--peer-urls=http://127.0.0.1:1"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("`rusd replace m2"), "{refused:?}");
    cluster.kill(2);
    // The cluster would refuse these URLs only after m2 is removed.
    let taken = format!("--peer-urls={}", cluster.members[1].peer_url());
    let refused = ended(&cluster, &["replace", "m2", &taken]);
    assert!(refused.code == Some(1) && refused.stderr.contains("m1 already uses"), "{refused:?}");
    assert_eq!(members(&cluster.client(0)).await.expect("a list").len(), 3, "m2 is still a member");
    cluster.kill(1);
    let refused = ended(&cluster, &["replace", "m2"]);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("1 of 3 voters reachable, 2 needed"),
        "{refused:?}"
    );
    cluster.start(1);
    cluster.wait_ready(1).await;
    assert_eq!(members(&cluster.client(0)).await.expect("a list").len(), 3);
}

/// gRPC-only client ports don't expose which peers are connected, so the operator must confirm that
/// the member is down.
#[tokio::test(flavor = "multi_thread")]
async fn without_metrics_replace_requires_is_down() {
    let mut cluster = Cluster::prepare(3, &[]);
    for member in &mut cluster.members {
        member.flags.push(format!("--listen-client-http-urls=http://127.0.0.1:{}", ports::free()));
    }
    cluster.start_all();
    cluster.wait_all().await;
    cluster.kill(2);
    let before = members(&cluster.client(0)).await.expect("a list");
    let refused = ended(&cluster, &["replace", "m2", "--wait=false"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("--is-down"), "{refused:?}");
    assert_eq!(members(&cluster.client(0)).await.expect("a list"), before, "nothing was changed");
    let replaced = ended(&cluster, &["replace", "m2", "--is-down", "--wait=false"]);
    assert!(replaced.code == Some(0) && replaced.stdout.contains(MAY_START), "{replaced:?}");
    let after = members(&cluster.client(0)).await.expect("a list");
    let stay =
        after.iter().filter(|member| before.iter().any(|former| former.id == member.id)).count();
    assert_eq!((after.len(), stay), (3, 2), "{after:?}");
}
