//! Copies, links, mounts and `--wal-dir`: only the given directories change, and etcd finds them.

use super::directory::{assert_serves, fill, names, use_wal_dir};
use super::{expect, to_etcd};
use crate::mixed::harness::Etcd;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::operator::QUICK;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, skipped};
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

for_each_version!(core: a_copy_leaves_its_original_alone);
for_each_version!(long:
    links_are_refused_until_replaced,
    mounts_are_refused_until_replaced,
    a_wal_dir_that_the_member_never_had_is_refused,
);

async fn a_copy_leaves_its_original_alone(etcd: Etcd) {
    let mut cluster = Cluster::prepare(1, &QUICK);
    use_wal_dir(&mut cluster);
    fill(&mut cluster).await;
    expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "Converted");
    let [copy, wal] = ["copy", "wal"].map(|name| cluster.root().join(name));
    let mut cp = Command::new("cp");
    cp.arg("-a").arg(&cluster.members[0].data_dir).arg(&copy);
    expect(&run(cp, TEST_TIMEOUT), 0, "");
    let copy = format!("--data-dir={}", copy.display());
    let before = names(&wal);
    expect(&to_etcd(&cluster, 0, etcd, &[&copy, "--undo", "--wal-dir="]), 0, "rusd's data again");
    assert_eq!(names(&wal), before);
    assert_serves(&mut cluster, etcd).await;
    let before = names(&wal);
    for flag in ["--check", "--force"] {
        expect(&to_etcd(&cluster, 0, etcd, &[&copy, flag]), 1, "newer than this data directory");
    }
    assert_eq!(names(&wal), before);
}

async fn links_are_refused_until_replaced(etcd: Etcd) {
    let mut cluster = Cluster::prepare(1, &QUICK);
    fill(&mut cluster).await;
    let data_dir = cluster.members[0].data_dir.clone();
    let elsewhere = cluster.root().join("elsewhere");
    let assert_refused = |name, flag| {
        let link = data_dir.join(name);
        fs::rename(&link, &elsewhere).and_then(|()| symlink(&elsewhere, &link)).expect("a link");
        let before = (names(&data_dir), names(&elsewhere));
        expect(&to_etcd(&cluster, 0, etcd, &[flag]), 1, &format!("{name} is a symbolic link"));
        assert_eq!((names(&data_dir), names(&elsewhere)), before);
        fs::remove_file(&link).and_then(|()| fs::rename(&elsewhere, &link)).expect("replaced");
    };
    for name in ["member", "member/wal"] {
        assert_refused(name, "--check");
        assert_refused(name, "--force");
    }
    let link = cluster.root().join("link");
    symlink(&data_dir, &link).expect("a link");
    let linked = format!("--data-dir={}", link.display());
    expect(&to_etcd(&cluster, 0, etcd, &[&linked]), 0, "Converted");
    for name in ["member", "member/wal", "member/snap", "member.rusd"] {
        assert_refused(name, "--undo");
    }
    assert_serves(&mut cluster, etcd).await;
}

/// The takeover of an earlier release left a disk at `member.etcd/wal` until the next boot.
async fn mounts_are_refused_until_replaced(etcd: Etcd) {
    let mut cluster = Cluster::prepare(1, &QUICK);
    fill(&mut cluster).await;
    let data_dir = cluster.members[0].data_dir.clone();
    fs::create_dir(data_dir.join("member.etcd")).expect("created");
    for parent in ["member", "member.etcd"] {
        let disk = match Disk::new(&data_dir.join(parent), "wal", 16) {
            Ok(disk) => disk,
            Err(error) => return skipped("to-etcd with a mounted WAL", &error),
        };
        let refusal = format!("{} is a mount point", disk.path().display());
        for flag in ["--check", "--force"] {
            expect(&to_etcd(&cluster, 0, etcd, &[flag]), 1, &refusal);
        }
    }
    expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "Converted");
    let disk = Disk::new(&data_dir.join("member/snap"), "disk", 16).expect("as before");
    expect(&to_etcd(&cluster, 0, etcd, &["--undo"]), 1, "is a mount point");
    drop(disk);
    expect(&to_etcd(&cluster, 0, etcd, &["--undo"]), 0, "rusd's data again");
    assert_serves(&mut cluster, etcd).await;
}

async fn a_wal_dir_that_the_member_never_had_is_refused(etcd: Etcd) {
    let mut cluster = Cluster::running(1, &QUICK).await;
    let wal = cluster.root().join("wal");
    fs::create_dir(&wal).expect("created");
    let wrong = format!("--wal-dir={}", wal.display());
    expect(&to_etcd(&cluster, 0, etcd, &["--check", &wrong]), 1, "ran without --wal-dir");
    cluster.kill(0);
    fill(&mut cluster).await;
    for flag in ["--check", "--force"] {
        expect(&to_etcd(&cluster, 0, etcd, &[flag, &wrong]), 1, "ran without --wal-dir");
    }
    assert_eq!(names(&wal), "");
    let record = cluster.members[0].data_dir.join("member/WAL_DIR");
    fs::write(record, format!("{}\n", wal.display())).expect("written");
    use_wal_dir(&mut cluster);
    expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "Converted");
    assert_serves(&mut cluster, etcd).await;
}
