//! `rusd salvage` on the directories of real members. `storage/tests/store/salvage.rs` tries more
//! kinds of damage.

use crate::store_faults::store::{alter, differences, tree};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{retry, wait_equal};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::values::incompressible;
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::path::Path;
use std::process::Command;

const KEYS: usize = 40;

fn value(number: usize) -> String {
    incompressible(number, 15_000)
}

fn rusd_in(directory: &Path, args: &[&str], code: i32) -> RunOutput {
    let mut command = Command::new(rusd());
    command.current_dir(directory).args(args);
    let ended = run(command, TEST_TIMEOUT);
    assert_eq!(ended.code, Some(code), "{args:?}: {}{}", ended.stdout, ended.stderr);
    ended
}

/// Damages every copy of a value in a file beyond correction.
fn ruin(path: &Path, number: usize) {
    let part = value(number).into_bytes()[500..532].to_vec();
    alter(path, |bytes| {
        while let Some(at) = bytes.windows(part.len()).position(|found| found == part) {
            bytes[at] ^= 3;
        }
    });
}

#[tokio::test]
async fn three_damaged_members_give_a_snapshot_that_restores() {
    let mut cluster = Cluster::running(3, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    for number in 0..KEYS {
        retry("a put", || client.put(format!("k{number}"), value(number))).await;
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
    let root = cluster.root().to_owned();
    let paths = [0, 1, 2].map(|member| cluster.members[member].data_dir.display().to_string());
    let [a, b, c] = paths.each_ref().map(String::as_str);
    assert!(rusd_in(&root, &["salvage", a], 1).stderr.contains("in use"));
    cluster.terminate(0).await;
    cluster.kill(1);
    cluster.kill(2);
    for (member, path) in paths.iter().enumerate() {
        for file in ["member/state-1/00000001.segment", "member/db-1/db"] {
            ruin(&Path::new(path).join(file), 10 + 10 * member);
        }
    }
    let before = tree(Path::new(b));

    let alone = rusd_in(&root, &["salvage", a, "--output=alone.db"], 3).stdout;
    assert!(alone.contains("lost revisions: ") && alone.contains("uncertain key: k0 "), "{alone}");
    rusd_in(&root, &["salvage", a, "--output=kept.db", "--keep-uncertain"], 3);
    for (file, number, is_there) in
        [("alone.db", 0, false), ("alone.db", 30, true), ("kept.db", 0, true)]
    {
        let found = rusd_in(&root, &["snapshot", "get", file, &format!("k{number}")], 0).stdout;
        assert_eq!(found.contains(&value(number)), is_there, "{file}, k{number}");
    }

    assert!(rusd_in(&root, &["salvage", a, b, c], 0).stdout.contains("Nothing is lost."));
    assert!(rusd_in(&root, &["salvage", a, b, c], 1).stderr.contains("exists already"));
    assert_eq!(differences(&before, &tree(Path::new(b))), Vec::<String>::new());
    for file in ["alone.db", "salvaged.db"] {
        rusd_in(&root, &["snapshot", "restore", file, &format!("--data-dir={file}.etcd")], 0);
    }
    let found = rusd_in(&root, &["snapshot", "get", "salvaged.db.etcd", "--prefix=k"], 0).stdout;
    assert!((0..KEYS).all(|number| found.contains(&value(number))));
}

/// A restore skips revisions. After a crash, that gap lies before frames that no manifest lists.
#[tokio::test]
async fn a_member_that_crashes_soon_after_its_restore_has_lost_nothing() {
    let mut cluster = Cluster::running(1, &[]).await;
    let root = cluster.root().to_owned();
    let client = Client::long_timeout(&cluster.members[0].client_url());
    retry("a put", || client.put("old", value(0))).await;
    let endpoint = format!("--endpoints={}", cluster.members[0].client_url());
    rusd_in(&root, &["ctl", "snapshot", "save", "saved.db", &endpoint], 0);
    cluster.kill(0);
    let member = &mut cluster.members[0];
    member.data_dir = root.join("restored");
    let restore = format!(
        "restore saved.db --data-dir=restored --name={0} --initial-cluster={0}={1} \
         --initial-advertise-peer-urls={1}",
        member.name,
        member.peer_url()
    );
    rusd_in(&root, &Vec::from_iter(restore.split(' ')), 0);
    cluster.start(0);
    // They fill a frame, which is then written.
    for number in 1..=6 {
        retry("a put", || client.put(format!("k{number}"), value(number))).await;
    }
    let part = value(1).into_bytes()[500..532].to_vec();
    let is_stored = || {
        let folders = std::fs::read_dir(root.join("restored/member")).ok()?.flatten();
        let states = folders.filter(|it| it.file_name().to_string_lossy().starts_with("state-"));
        let files = states.filter_map(|it| std::fs::read_dir(it.path()).ok()).flatten().flatten();
        let mut contents = files.filter_map(|file| std::fs::read(file.path()).ok());
        contents.any(|bytes| bytes.windows(part.len()).any(|it| it == part)).then_some(())
    };
    eventually("the value in a segment", || std::future::ready(is_stored())).await;
    cluster.kill(0);
    assert!(rusd_in(&root, &["salvage", "restored"], 0).stdout.contains("Nothing is lost."));
    let found = rusd_in(&root, &["snapshot", "get", "salvaged.db", "old"], 0).stdout;
    assert!(found.contains(&value(0)));
}
