//! The start of a pod under Bitnami's chart, with etcd's data or snapshots.

use crate::etcd_files::platforms::{DROP_IN, names_in};
use crate::etcd_files::rollout::{probe, running};
use crate::etcd_files::round::run_tool;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{id_of, remove_with_retry, retry};
use rusd_testkit::{eventually, rusd, skipped, tool};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

fn start_pod(cluster: &mut Cluster, member: usize, variables: &[(&str, &str)]) {
    let endpoints = cluster.endpoints().join(",");
    let pod = &mut cluster.members[member];
    pod.binary = rusd();
    pod.prefix = ["sh", "-c", r#"exec "$0" bitnami run "$@""#].map(String::from).into();
    pod.environment =
        variables.iter().chain([&DROP_IN]).map(|it| (it.0.into(), it.1.into())).collect();
    pod.environment.push(("RUSD_JOIN_ENDPOINTS".into(), endpoints));
    cluster.start(member);
}

/// Without persistent volumes, the rollout would otherwise delete one copy after the other.
#[tokio::test(flavor = "multi_thread")]
async fn a_removed_pod_lets_the_rollout_go_on_only_if_it_has_kept_its_volume() {
    let mut cluster = running(3).await;
    let id = id_of(&cluster, 0, 2).await;
    cluster.terminate(2).await;
    remove_with_retry(&cluster, 0, id).await;
    start_pod(&mut cluster, 2, &[]);
    probe(&cluster, 2, 200, "ok").await;
    cluster.kill(2);
    fs::remove_dir_all(&cluster.members[2].data_dir).expect("removed");
    cluster.start(2);
    probe(&cluster, 2, 503, "cannot join a cluster that runs etcd").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_not_overlooked_and_no_start_leaves_it_open() {
    let mut cluster = running(1).await;
    let endpoint = format!("--endpoints={}", cluster.members[0].client_url());
    let volume = format!("{}/snapshots", cluster.root().display());
    let folder = format!("{volume}/production");
    fs::create_dir_all(&folder).expect("a directory");
    run_tool(
        tool("etcdctl"),
        &[&endpoint, "snapshot", "save", &format!("{folder}/db-2027-01-01_00-00")],
    );
    cluster.kill(0);
    fs::remove_dir_all(&cluster.members[0].data_dir).expect("removed");
    let variables = |directory| {
        [
            ("ETCD_DISASTER_RECOVERY", "yes"),
            ("ETCD_SNAPSHOTS_DIR", directory),
            ("ETCD_ROOT_PASSWORD", "secret"),
        ]
    };
    start_pod(&mut cluster, 0, &variables(&volume));
    wait_for_log(&cluster, 0, "waits for a restore").await;
    assert!(cluster.log(0).contains(&folder));

    cluster.kill(0);
    start_pod(&mut cluster, 0, &variables(&folder));
    probe(&cluster, 0, 200, "ok").await;
    let client = cluster.client(0);
    let refusal = client.get("key").await.expect_err("it is closed");
    assert!(refusal.message().contains("user name is empty"), "{refusal}");
    for old_login in [&["root:forgotten"][..], &["root", "--no-password"]] {
        run_tool(tool("etcdctl"), &[&endpoint, "--user=root:secret", "auth", "disable"]);
        run_tool(tool("etcdctl"), &[&endpoint, "user", "delete", "root"]);
        run_tool(tool("etcdctl"), &[&[&endpoint, "user", "add"], old_login].concat());
        cluster.terminate(0).await;
        cluster.start(0);
        probe(&cluster, 0, 200, "ok").await;
        let refusal = cluster.client(0).get("key").await.expect_err("it is closed again");
        assert!(refusal.message().contains("user name is empty"), "{refusal}");
        run_tool(tool("etcdctl"), &[&endpoint, "--user=root:secret", "get", "key"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_lags_keeps_the_password_with_which_another_has_closed_the_cluster() {
    let mut cluster = Cluster::running(3, &["--bcrypt-cost=4"]).await;
    cluster.make_leader(0).await;
    let endpoint = format!("--endpoints={}", cluster.members[0].client_url());
    let etcdctl = |line: &str| {
        run_tool(tool("etcdctl"), &Vec::from_iter(line.split(' ').chain([&*endpoint])));
    };
    etcdctl("user add root:chosen");
    etcdctl("user grant-role root root");
    cluster.terminate(2).await;
    // The pod is stopped while it hashes its password, which takes seconds at this cost.
    cluster.members[2].flags.push("--bcrypt-cost=15".into());
    start_pod(&mut cluster, 2, &[("ETCD_ROOT_PASSWORD", "secret")]);
    wait_for_log(&cluster, 2, "enabling authentication").await;
    cluster.stop(2);
    etcdctl("auth enable");
    cluster.resume(2);
    probe(&cluster, 2, 200, "ok").await;
    etcdctl("--user=root:chosen get key");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_stays_with_the_owner_of_its_directory() {
    const OWNER: u32 = 1001;
    for is_pod in [false, true] {
        let mut cluster = running(1).await;
        cluster.terminate(0).await;
        let data_dir = cluster.members[0].data_dir.clone();
        if let Err(error) = chown(&data_dir, Some(OWNER), None) {
            return skipped("a takeover by root", &error.to_string());
        }
        fs::set_permissions(cluster.root(), fs::Permissions::from_mode(0o755)).expect("changed");
        if is_pod {
            // A pod stays root if a variable names a file of root's, as those of cargo may.
            cluster.members[0].setup = Some(std::sync::Arc::new(|command| {
                for (name, _) in std::env::vars_os().filter(|(name, _)| name != "PATH") {
                    command.env_remove(name);
                }
            }));
            start_pod(&mut cluster, 0, &[]);
        } else {
            cluster.members[0].binary = rusd();
            cluster.start(0);
        }
        wait_for_log(&cluster, 0, "took over the data").await;
        assert!(retry("a read", || async { cluster.client(0).get("key").await }).await.is_some());
        assert_eq!(fs::metadata(data_dir.join("member")).expect("it exists").uid(), OWNER);
        let status = format!("/proc/{}/status", cluster.members[0].process().pid());
        let user = format!("Uid:\t{0}\t{0}\t{0}\t", if is_pod { OWNER } else { 0 });
        assert!(fs::read_to_string(status).expect("it runs").contains(&user), "{user}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_pod_stops_a_migration_with_an_unsafe_setting() {
    let mut cluster = running(3).await;
    cluster.terminate(2).await;
    let before = names_in(&cluster.members[2].data_dir);
    for (variable, reason) in [
        (("ETCD_DISASTER_RECOVERY", "yes"), "disasterRecovery.enabled=false"),
        (("ETCD_ROOT_PASSWORD", "secret"), "etcd runs without authentication"),
    ] {
        start_pod(&mut cluster, 2, &[variable]);
        probe(&cluster, 2, 503, reason).await;
        cluster.kill(2);
        assert_eq!(names_in(&cluster.members[2].data_dir), before);
    }
    cluster.kill(0);
    cluster.kill(1);
    start_pod(&mut cluster, 2, &[("ETCD_ROOT_PASSWORD", "secret")]);
    probe(&cluster, 2, 503, "has not yet confirmed a login").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_joins_again_leaves_no_record_of_its_old_member() {
    let mut cluster = running(3).await;
    let data_dir = cluster.members[2].data_dir.clone();
    let records = [data_dir.join("member_id"), data_dir.with_file_name("member_removal.log")];
    // Of two members of etcd, the follower may miss that its leader has removed itself.
    cluster.make_leader(0).await;
    for member in [2, 1] {
        let id = id_of(&cluster, 0, member).await;
        remove_with_retry(&cluster, 0, id).await;
        cluster.kill(member);
        if member == 2 {
            records.iter().for_each(|path| fs::write(path, format!("{id:x}")).expect("a file"));
        }
        start_pod(&mut cluster, member, &[]);
        probe(&cluster, member, 200, "ok").await;
    }
    assert!(records.iter().all(|path| path.exists()), "an undo still needs them");
    cluster.terminate(0).await;
    start_pod(&mut cluster, 0, &[]);
    assert!(retry("a read", || async { cluster.client(2).get("key").await }).await.is_some());
    assert!(!records.iter().any(|path| path.exists()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_takes_part_once_no_peer_omits_it() {
    let (mut cluster, mut stale) = (running(3).await, running(1).await);
    cluster.terminate(2).await;
    cluster.initial_cluster += &format!(",stale={}", stale.members[0].peer_url());
    start_pod(&mut cluster, 2, &[]);
    wait_for_log(&cluster, 2, "does not list this pod").await;
    stale.kill(0);
    wait_for_log(&cluster, 2, "etcd can still start").await;
}

async fn wait_for_log(cluster: &Cluster, member: usize, text: &str) {
    eventually(text, || async { cluster.log(member).contains(text).then_some(()) }).await;
}
