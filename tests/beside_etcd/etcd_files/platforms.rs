//! Imitations of what platforms do with their etcd members. Each habit runs on the real etcd, and
//! on rusd with `--rusd-drop-in`.
//!
//! | habit | platforms |
//! |---|---|
//! | a member without `member/snap/db` is replaced, or joins again | HyperShift, k0smotron, k0s |
//! | a copy of that file is taken for a backup | HyperShift's runbook |
//! | a restore deletes `member`, and runs etcd's `etcdutl` on the volume | Kamaji |
//! | `/livez` is probed from the start | Kamaji, vcluster |
//! | an empty data dir means a new member | Talos |
//! | the data is deleted after a log line with the level `fatal` | Bitnami |
//! | clients use the peer URLs | Milvus's image |

use crate::etcd_files::dataset::etcd_cluster;
use crate::etcd_files::round::{run_tool, save};
use rusd_testkit::client::{Client, http_request};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{add_with_retry, id_of, remove_with_retry, retry};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd, tool};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const DROP_IN: (&str, &str) = ("ETCD_RUSD_DROP_IN", "true");

/// Starts a member with the setting, as the image does. etcd ignores it.
pub fn start_as(cluster: &mut Cluster, member: usize, program: &Path) {
    cluster.members[member].binary = program.into();
    cluster.members[member].environment = vec![(DROP_IN.0.into(), DROP_IN.1.into())];
    cluster.start(member);
}

async fn running(count: usize, program: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(count, &[]);
    for member in 0..count {
        start_as(&mut cluster, member, program);
    }
    cluster.wait_all().await;
    let client = cluster.client(0);
    retry("a put", || client.put("key", "value")).await;
    cluster
}

async fn assert_serves(cluster: &mut Cluster, member: usize) {
    cluster.wait_ready(member).await;
    let client = cluster.client(member);
    assert_eq!(retry("a read", || client.get("key")).await, Some(b"value".to_vec()));
}

fn database(cluster: &Cluster, member: usize) -> PathBuf {
    cluster.members[member].data_dir.join("member/snap/db")
}

pub fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.map(|it| it.file_name().to_string_lossy().into()).collect();
    names.sort();
    names
}

/// Restores a snapshot for the only member, with the `etcdutl` that `program` stands for.
fn restore(cluster: &Cluster, program: &[&str], snapshot: &Path, to: &Path) -> RunOutput {
    let it = &cluster.members[0];
    let mut command = Command::new(program[0]);
    command.args(&program[1..]).args(["snapshot", "restore", "--skip-hash-check"]).arg(snapshot);
    command.arg("--data-dir").arg(to).args(["--name", &it.name]).env(DROP_IN.0, DROP_IN.1);
    command.args(["--initial-cluster", &cluster.initial_cluster]);
    command.args(["--initial-advertise-peer-urls", &it.peer_url()]);
    run(command, TEST_TIMEOUT)
}

fn restore_with_etcd(cluster: &Cluster, snapshot: &Path, to: &Path) -> RunOutput {
    restore(cluster, &[&tool("etcdutl").to_string_lossy()], snapshot, to)
}

/// A pod whose script replaces the member's entry if it finds no database.
async fn start_pod(cluster: &mut Cluster, member: usize, program: &Path) {
    if !database(cluster, member).is_file() {
        let asked = (member + 1) % cluster.len();
        let id = id_of(cluster, asked, member).await;
        remove_with_retry(cluster, asked, id).await;
        add_with_retry(cluster, asked, member, false).await;
        cluster.members[member].flags.push("--initial-cluster-state=existing".into());
    }
    start_as(cluster, member, program);
    assert_serves(cluster, member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_script_replaces_only_the_member_that_has_lost_its_volume() {
    for program in [tool("etcd"), rusd()] {
        let mut cluster = running(3, &program).await;
        for (member, is_lost) in [(2, false), (1, false), (0, true), (0, false)] {
            let asked = (member + 1) % 3;
            let before = id_of(&cluster, asked, member).await;
            cluster.terminate(member).await;
            if is_lost {
                fs::remove_dir_all(&cluster.members[member].data_dir).expect("a volume");
            }
            start_pod(&mut cluster, member, &program).await;
            assert_eq!(id_of(&cluster, asked, member).await != before, is_lost, "{program:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_file_follows_the_setting_and_is_there_before_the_first_start() {
    let mut cluster = running(1, &tool("etcd")).await;
    let (data_dir, file) = (cluster.members[0].data_dir.clone(), database(&cluster, 0));
    let is_note = || fs::read(&file).is_ok_and(|text| text.starts_with(b"THIS FILE IS NOT A"));
    let snapshot = cluster.root().join("saved.db");
    save(&cluster, &snapshot);
    cluster.terminate(0).await;
    start_as(&mut cluster, 0, &rusd());
    assert_serves(&mut cluster, 0).await;
    assert!(is_note(), "after a takeover");
    cluster.terminate(0).await;

    // The offline tools still know whose directory it is.
    let path = file.to_string_lossy();
    let status = run_tool(rusd(), &["utl", "snapshot", "status", &path, "-w=json"]);
    assert!(status.stdout.contains(r#""totalKey":1,"#), "{status:?}");
    run_tool(rusd(), &["utl", "defrag", "--data-dir", &data_dir.to_string_lossy()]);
    run_tool(rusd(), &["snapshot", "check", &data_dir.to_string_lossy()]);

    cluster.members[0].environment.clear();
    cluster.start(0);
    assert_serves(&mut cluster, 0).await;
    assert!(data_dir.join("member/snap").is_file(), "without the setting it is as before");
    cluster.terminate(0).await;

    fs::remove_dir_all(&data_dir).expect("a volume");
    let restored = restore(&cluster, &[&rusd().to_string_lossy(), "utl"], &snapshot, &data_dir);
    assert!(restored.code == Some(0) && is_note(), "{restored:?}");
    start_as(&mut cluster, 0, &rusd());
    assert_serves(&mut cluster, 0).await;
    cluster.terminate(0).await;
    let data_dir = format!("--data-dir={}", data_dir.display());
    run_tool(rusd(), &["to-etcd", "--version=3.7", &data_dir]);
    start_as(&mut cluster, 0, &tool("etcd"));
    assert_serves(&mut cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_the_file_is_either_a_backup_or_names_one() {
    for program in [tool("etcd"), rusd()] {
        let mut cluster = running(1, &program).await;
        let data_dir = cluster.members[0].data_dir.clone();
        let copy = cluster.root().join("copy.db");
        if program == rusd() {
            cluster.terminate(0).await;
            // A snapshot from before the put does not count.
            let backups = data_dir.join("member/backups");
            let _ = fs::remove_dir_all(&backups);
            cluster.members[0].flags.push("--rusd-backup-interval=1s".into());
            cluster.start(0);
            let is_rotated = || cluster.log(0).matches("wrote a backup").count() > 4;
            eventually("five snapshots", || async { is_rotated().then_some(()) }).await;
            cluster.terminate(0).await;
            let mut names = names_in(&backups);
            names.retain(|name| name.ends_with(".db"));
            assert!((3..=4).contains(&names.len()), "one may be new: {names:?}");
            let note = fs::read_to_string(database(&cluster, 0)).expect("text");
            assert!(note.contains("member/backups") && note.contains("snapshot save"), "{note}");
            fs::write(&copy, note).expect("a copy");
            let to = cluster.root().join("from-the-note");
            assert_ne!(restore_with_etcd(&cluster, &copy, &to).code, Some(0));
            let to = cluster.root().join("from-the-note-2");
            assert_ne!(
                restore(&cluster, &[&program.to_string_lossy(), "utl"], &copy, &to).code,
                Some(0)
            );
            // With a --wal-dir, nothing else keeps etcd from serving an empty store.
            let wal_dir = format!("--wal-dir={}", cluster.root().join("wal").display());
            cluster.members[0].flags = vec![wal_dir];
            start_as(&mut cluster, 0, &tool("etcd"));
            assert!(!cluster.members[0].process().wait().await.success());
            cluster.members[0].flags.clear();
            fs::copy(backups.join(&names[0]), &copy).expect("a copy");
        } else {
            cluster.terminate(0).await;
            fs::copy(database(&cluster, 0), &copy).expect("a copy");
        }
        fs::remove_dir_all(&data_dir).expect("a volume");
        assert_eq!(restore_with_etcd(&cluster, &copy, &data_dir).code, Some(0));
        start_as(&mut cluster, 0, &program);
        assert_serves(&mut cluster, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_job_finds_an_empty_volume() {
    // The last volume was migrated without the setting, as earlier releases did.
    for (program, was_plain) in [(tool("etcd"), false), (rusd(), false), (rusd(), true)] {
        let mut cluster = running(1, &tool("etcd")).await;
        let data_dir = cluster.members[0].data_dir.clone();
        cluster.terminate(0).await;
        if was_plain {
            cluster.members[0].binary = rusd();
            cluster.members[0].environment.clear();
            cluster.start(0);
            assert_serves(&mut cluster, 0).await;
            cluster.terminate(0).await;
            assert_eq!(names_in(&data_dir), ["member", "member.etcd"]);
        }
        start_as(&mut cluster, 0, &program);
        assert_serves(&mut cluster, 0).await;
        let snapshot = cluster.root().join("saved.db");
        save(&cluster, &snapshot);
        cluster.terminate(0).await;
        assert_eq!(data_dir.join("member/kept/member.etcd/snap/db").exists(), program == rusd());
        fs::remove_dir_all(data_dir.join("member")).expect("it is there");
        // Talos, too, takes only an empty directory for that of a new member.
        assert_eq!(names_in(&data_dir), [""; 0]);
        let restored = restore_with_etcd(&cluster, &snapshot, &data_dir);
        assert_eq!(restored.code, Some(0), "{restored:?}");
        start_as(&mut cluster, 0, &program);
        assert_serves(&mut cluster, 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_empty_store_is_served_beside_etcds_old_data() {
    let mut cluster = running(1, &tool("etcd")).await;
    let data_dir = cluster.members[0].data_dir.clone();
    cluster.terminate(0).await;
    fs::rename(data_dir.join("member"), data_dir.join("member.etcd")).expect("renamed");
    cluster.members[0].binary = rusd();
    cluster.members[0].environment.clear();
    cluster.start(0);
    assert!(!cluster.wait_ready_or_exit(0).await);
    let log = cluster.log(0);
    assert!(log.contains("does not bootstrap an empty cluster") && !is_fatal(&log), "{log}");
    assert_eq!(names_in(&data_dir), ["member.etcd"]);
}

fn is_fatal(log: &str) -> bool {
    log.contains(r#""level":"fatal""#)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trial_start_gives_no_reason_to_delete_the_data() {
    for program in [tool("etcd"), rusd()] {
        let mut cluster = running(1, &tool("etcd")).await;
        cluster.terminate(0).await;
        // etcd follows the link, and a takeover refuses it.
        let wal = cluster.members[0].data_dir.join("member/wal");
        let elsewhere = cluster.root().join("wal");
        fs::rename(&wal, &elsewhere).expect("renamed");
        std::os::unix::fs::symlink(&elsewhere, &wal).expect("a link");
        start_as(&mut cluster, 0, &program);
        assert_eq!(cluster.wait_ready_or_exit(0).await, program != rusd());
        assert!(!is_fatal(&cluster.log(0)), "{}", cluster.log(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_waits_for_its_peers_is_alive() {
    for program in [tool("etcd"), rusd()] {
        let mut cluster = etcd_cluster(3, &[]);
        let probes = format!("http://127.0.0.1:{}", rusd_testkit::ports::free());
        cluster.members[0].flags.push(format!("--listen-metrics-urls={probes}"));
        cluster.start_all();
        cluster.wait_all().await;
        for member in 0..3 {
            cluster.kill(member);
        }
        start_as(&mut cluster, 0, &program);
        let status = async |path| Some(http_request(&probes, "GET", path, "").await?.0);
        eventually("a live member", || async { (status("/livez").await? == 200).then_some(()) })
            .await;
        assert_eq!(status("/readyz").await, Some(503), "{program:?}");
    }
}

/// etcd 3.5 served clients there.
#[tokio::test(flavor = "multi_thread")]
async fn peer_urls_serve_no_clients() {
    for program in [tool("etcd"), rusd()] {
        let cluster = running(1, &program).await;
        let read = Client::new(&cluster.members[0].peer_url()).get("key").await;
        assert!(read.is_err(), "{program:?}: {read:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn roots_password_closes_a_new_cluster_and_one_in_use() {
    let variables = [DROP_IN, ("ETCD_ROOT_PASSWORD", "only-for-root")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut new = Cluster::prepare(3, &[]);
    new.members.iter_mut().for_each(|member| member.environment = variables.to_vec());
    new.start_all();
    let refusals = (0..3).map(|member| {
        let client = Client::long_timeout(&new.members[member].client_url());
        async move {
            eventually("a refusal", || async {
                let error = client.put("key", "value").await.expect_err("it is never open");
                error.message().contains("user name is empty").then_some(())
            })
            .await;
        }
    });
    futures::future::join_all(refusals).await;
    let endpoint = format!("--endpoints={}", new.members[0].client_url());
    run_tool(tool("etcdctl"), &[&endpoint, "--user=root:only-for-root", "put", "key", "value"]);
    assert!(!new.log(0).contains("only-for-root"));

    let mut used = running(1, &tool("etcd")).await;
    used.terminate(0).await;
    (used.members[0].binary, used.members[0].environment) = (rusd(), variables.into());
    used.start(0);
    used.wait_ready(0).await;
    let refusal = used.client(0).get("key").await.expect_err("it is closed");
    assert!(refusal.message().contains("user name is empty"), "{refusal}");
}
