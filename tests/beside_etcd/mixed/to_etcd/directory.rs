//! Interruptions, failing disks and mistakes leave a data dir on which one server has all data.

use super::{client, command_of, expect, start_etcd, switch, to_etcd};
use crate::mixed::harness::Etcd;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::operator::QUICK;
use rusd_testkit::process::run;
use rusd_testkit::shim::{DieAt, Shim};
use rusd_testkit::{TEST_TIMEOUT, eventually, preloadable_rusd, rusd, skipped};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, chown};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

for_each_version!(core: mistakes_are_refused);
for_each_version!(long:
    an_interruption_at_any_step_leaves_a_usable_directory,
    a_failing_disk_replaces_nothing,
    undo_keeps_the_only_complete_copy,
    undo_keeps_the_wal_of_another_member,
    root_converts_a_full_mount_point_of_another_user,
);

/// Starts the only member, writes to it, and kills it.
pub async fn fill(cluster: &mut Cluster) {
    cluster.start(0);
    cluster.wait_all().await;
    client(cluster, 0).put("k", "acknowledged").await.expect("a put");
    cluster.kill(0);
}

/// Starts the server whose data dir it is, reads what [`fill`] has written, and kills it.
pub async fn assert_serves(cluster: &mut Cluster, etcd: Etcd) {
    if cluster.members[0].data_dir.join("member/snap/db").exists() {
        start_etcd(cluster, 0, etcd);
    } else {
        cluster.start(0);
    }
    cluster.wait_all().await;
    assert_eq!(client(cluster, 0).get("k").await.expect("a read"), Some("acknowledged".into()));
    cluster.kill(0);
}

pub fn names(directory: &Path) -> String {
    let entries = fs::read_dir(directory).expect("a directory").flatten();
    let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().display().to_string()));
    names.sort();
    names.join(" ")
}

pub fn use_wal_dir(cluster: &mut Cluster) {
    let flag = format!("--wal-dir={}", cluster.root().join("wal").display());
    cluster.members[0].flags.push(flag);
}

/// Kills the conversion, or its reversal, before each sync. Every step ends with one.
async fn an_interruption_at_any_step_leaves_a_usable_directory(etcd: Etcd) {
    for (is_atomic, is_undo) in [(true, false), (false, false), (true, true), (false, true)] {
        let flags: &[&str] = if is_undo { &["--undo"] } else { &[] };
        for step in 0.. {
            let mut cluster = Cluster::prepare(1, &QUICK);
            let data_dir = cluster.members[0].data_dir.clone();
            if !is_atomic {
                use_wal_dir(&mut cluster);
                cluster.members[0].environment.push(("RUSD_TEST_PORTABLE".into(), "1".into()));
            }
            fill(&mut cluster).await;
            if is_undo {
                expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "Converted");
            }
            let shim = Shim::new(&cluster.root().join("faults")).expect("a C compiler");
            shim.die_at(DieAt::Sync, step);
            let mut interrupted = command_of(&preloadable_rusd(), &cluster, 0, etcd, flags);
            interrupted.envs(shim.environment(cluster.root()));
            let output = run(interrupted, TEST_TIMEOUT);
            if !shim.died() {
                assert!(output.code == Some(0) && step > 3, "{step}: {output:?}");
                break;
            }
            if data_dir.join("member.swap").exists() {
                assert!(!is_atomic);
                expect(&run(cluster.command(0), TEST_TIMEOUT), 1, "was interrupted");
            } else if !is_undo {
                assert_serves(&mut cluster, etcd).await;
            }
            expect(&to_etcd(&cluster, 0, etcd, flags), 0, "");
            assert_eq!(names(&data_dir), if is_undo { "member" } else { "member member.rusd" });
            assert_eq!(data_dir.join("member/identity.json").exists(), is_undo);
            assert_serves(&mut cluster, etcd).await;
        }
    }
}

async fn a_failing_disk_replaces_nothing(etcd: Etcd) {
    let mut cluster = Cluster::prepare(1, &QUICK);
    fill(&mut cluster).await;
    let data_dir = cluster.members[0].data_dir.clone();
    let shim = Shim::new(&cluster.root().join("faults")).expect("a C compiler");
    let convert = |faulty: &Path| {
        let mut command = command_of(&preloadable_rusd(), &cluster, 0, etcd, &[]);
        command.envs(shim.environment(faulty));
        tokio::task::spawn_blocking(|| run(command, TEST_TIMEOUT))
    };
    let database = data_dir.join("member.to-etcd/snap/db");
    shim.fail_writes(libc::ENOSPC);
    expect(&convert(&database).await.expect("it ends"), 1, "Free disk space");
    shim.heal();
    shim.fail_syncs(libc::EIO);
    expect(&convert(&database).await.expect("it ends"), 1, "nput/output error");
    shim.heal();

    // The end of the WAL is lost during its sync.
    let wal = data_dir.join("member.to-etcd/wal").join(rusd_etcdfiles::wal::write::FIRST_SEGMENT);
    let calls = shim.calls();
    shim.slow(Duration::from_secs(5));
    let converting = convert(&wal);
    eventually("the sync", || async { (shim.calls() > calls + 1).then_some(()) }).await;
    let file = File::options().write(true).open(wal).expect("it was written");
    file.write_all_at(&[0; 512], 56).expect("a write");
    expect(&converting.await.expect("it ends"), 1, "verification failed");
    assert_eq!(names(&data_dir), "member");
    assert_serves(&mut cluster, etcd).await;
}

async fn root_converts_a_full_mount_point_of_another_user(etcd: Etcd) {
    let mut cluster = Cluster::prepare(1, &QUICK);
    let disk = match Disk::new(cluster.root(), "data", 300) {
        Ok(disk) => disk,
        Err(error) => return skipped("to-etcd on a full disk", &error),
    };
    cluster.members[0].data_dir = disk.path().into();
    fill(&mut cluster).await;
    let member = disk.path().join("member");
    chown(&member, Some(1234), Some(5678)).expect("root may do that");
    for free_mib in [0, 30] {
        disk.fill_but(free_mib);
        let before = names(disk.path());
        expect(&to_etcd(&cluster, 0, etcd, &["--check"]), 1, "too little disk space");
        expect(&to_etcd(&cluster, 0, etcd, &[]), 1, "Free disk space");
        assert_eq!(names(disk.path()), before);
        disk.make_room();
    }
    expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "Converted");
    for directory in ["", "snap", "wal"] {
        for entry in fs::read_dir(member.join(directory)).expect("a directory").flatten() {
            let found = entry.metadata().expect("it exists");
            assert_eq!((found.uid(), found.gid(), found.mode() & 0o77), (1234, 5678, 0));
        }
    }
    assert_serves(&mut cluster, etcd).await;
}

/// etcd gets another `--wal-dir` than the conversion. If it finds no WAL there, it deletes the
/// directory with rusd's journal.
async fn undo_keeps_the_only_complete_copy(etcd: Etcd) {
    let mut cluster = Cluster::prepare(1, &QUICK);
    use_wal_dir(&mut cluster);
    fill(&mut cluster).await;
    fs::remove_file(cluster.members[0].data_dir.join("member/WAL_DIR")).expect("it is recorded");
    expect(&to_etcd(&cluster, 0, etcd, &["--wal-dir="]), 0, "Converted");
    fs::remove_dir_all(cluster.root().join("wal")).expect("it exists");
    let undo = ["--undo", "--wal-dir="];
    expect(&to_etcd(&cluster, 0, etcd, &undo), 1, "kept files do not open");

    // The original WAL shows nothing of a run on its copy.
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(cluster.members[0].data_dir.join("member/wal")).arg(cluster.root());
    expect(&run(copy, TEST_TIMEOUT), 0, "");
    start_etcd(&mut cluster, 0, etcd);
    cluster.wait_all().await;
    client(&cluster, 0).put("by", "etcd").await.expect("a put");
    cluster.terminate(0).await;
    expect(&to_etcd(&cluster, 0, etcd, &undo), 1, "rusd's files are stale");
    assert_serves(&mut cluster, etcd).await;
}

/// Both logs end with the same term, vote and index.
async fn undo_keeps_the_wal_of_another_member(etcd: Etcd) {
    let mut cluster = Cluster::running(2, &[]).await;
    client(&cluster, 0).put("k", "v").await.expect("a put");
    for member in 0..2 {
        cluster.kill(member);
    }
    for member in 0..2 {
        expect(&to_etcd(&cluster, member, etcd, &[]), 0, "Converted");
    }
    let wal = cluster.members[1].data_dir.join("member/wal");
    let flags = ["--undo", &format!("--wal-dir={}", wal.display())];
    expect(&to_etcd(&cluster, 0, etcd, &flags), 1, "belongs to another member");
    expect(&to_etcd(&cluster, 1, etcd, &["--undo"]), 0, "rusd's data again");
}

async fn mistakes_are_refused(etcd: Etcd) {
    let mut cluster = Cluster::prepare(1, &QUICK);
    use_wal_dir(&mut cluster);
    fill(&mut cluster).await;
    let path = |name| cluster.members[0].data_dir.join(name);
    let [member, kept, aside] = ["member", "member.rusd", "aside"].map(path);
    expect(&to_etcd(&cluster, 0, etcd, &["--version=3.4"]), 2, "must be 3.5, 3.6 or 3.7");
    let wrong = format!("--wal-dir={}", cluster.root().display());
    for flag in ["--wal-dir=", &wrong] {
        expect(&to_etcd(&cluster, 0, etcd, &[flag, "--force"]), 1, "ran with --wal-dir=");
    }
    for marker in ["FENCED", "SET-BACK"] {
        fs::write(member.join(marker), "").expect("a write");
        expect(&to_etcd(&cluster, 0, etcd, &["--force"]), 1, "must not be used");
        fs::remove_file(member.join(marker)).expect("it exists");
    }
    start_etcd(&mut cluster, 0, etcd);
    assert!(!cluster.wait_ready_or_exit(0).await, "etcd serves on rusd's files");
    assert_serves(&mut cluster, etcd).await;
    let other = if etcd == Etcd::V3_6 { Etcd::V3_7 } else { Etcd::V3_6 };
    expect(&to_etcd(&cluster, 0, other, &[]), 0, "verifying etcd's files");
    expect(&run(cluster.command(0), TEST_TIMEOUT), 1, "was converted for etcd");
    let mut doctor = Command::new(rusd());
    doctor.arg("doctor").args(cluster.command(0).get_args());
    expect(&run(doctor, TEST_TIMEOUT), 1, "was converted for etcd");
    for (version, flags) in [(etcd, &[][..]), (etcd, &["--check"]), (other, &[&wrong])] {
        expect(&to_etcd(&cluster, 0, version, flags), 1, "--undo");
    }
    expect(&to_etcd(&cluster, 0, etcd, &["--undo", "--wal-dir="]), 0, "rusd's data again");
    switch(&mut cluster, 0, etcd);
    cluster.wait_all().await;
    expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "holds etcd's data already");
    cluster.kill(0);
    assert_serves(&mut cluster, etcd).await;
    expect(&to_etcd(&cluster, 0, etcd, &["--undo"]), 1, "rusd's files are stale");
    fs::rename(&member, aside).and_then(|()| fs::rename(kept, &member)).expect("renamed");
    expect(&run(cluster.command(0), TEST_TIMEOUT), 1, "lack whatever etcd has acknowledged");
    expect(&to_etcd(&cluster, 0, etcd, &[]), 1, "lack whatever etcd has acknowledged");
}
