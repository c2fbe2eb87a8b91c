//! Latent page corruption: pages that pass `bbolt check`, but break bbolt later when a compaction
//! shrinks them.
//!
//! A real etcd runs on databases written by this crate. Keys are deleted and compacted in many
//! rounds until almost nothing is left, so every page is rewritten, merged and freed. etcd must
//! survive, and its database must stay consistent.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::common::{database, etcd, run, save, tool};

/// A real etcd process, killed on drop.
struct Etcd(Child);

impl Drop for Etcd {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Etcd {
    /// Starts one on `data` and waits until it serves.
    fn start(etcd: &Path, data: &str, client: &str, peer: &str) -> Self {
        let arguments = [
            "--name=one",
            "--data-dir",
            data,
            "--initial-cluster",
            &format!("one={peer}"),
            "--unsafe-no-fsync",
        ];
        let urls = [
            "--listen-peer-urls",
            peer,
            "--initial-advertise-peer-urls",
            peer,
            "--listen-client-urls",
            client,
        ];
        let mut command = Command::new(etcd);
        command
            .args(arguments)
            .args(urls)
            .args(["--advertise-client-urls", client])
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut started = Self(command.spawn().expect("it starts"));
        let mut log = BufReader::new(started.0.stderr.take().expect("piped"));
        let mut line = String::new();
        while !line.contains("ready to serve client requests") {
            line.clear();
            assert_ne!(log.read_line(&mut line).expect("text"), 0, "etcd ended before it served");
        }
        // Drain the pipe, or the process blocks once it is full.
        std::thread::spawn(move || std::io::copy(&mut log, &mut std::io::sink()));
        started
    }
}

fn free_url() -> String {
    let port =
        TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().expect("bound").port();
    format!("http://127.0.0.1:{port}")
}

/// Keys from `0000000` up, with values sized so that four fill a leaf.
fn leaves(count: usize) -> crate::common::Elements {
    let record = |index: usize| {
        let main = index as i64 + 2;
        let number = [main as u8 & 127 | 128, (main >> 7) as u8 & 127 | 128, (main >> 14) as u8];
        let head = [
            b"\x0a\x07",
            format!("{index:07}").as_bytes(),
            b"\x10",
            &number,
            b"\x18",
            &number,
            b"\x20\x01\x2a\x80\x07",
        ]
        .concat();
        (crate::common::revision(main, 0, false), [head, vec![b'v'; 896]].concat())
    };
    (0..4 * count).map(record).collect()
}

/// Restores `count` leaves, deletes their keys from the front, the back or all over, and compacts
/// after each round.
fn check_survives(count: usize, tools: [&Path; 4]) {
    let [etcd_tool, etcdctl, etcdutl, bbolt] = tools;
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name).to_str().expect("text").to_owned();
    let (snapshot, data, client, peer) =
        (path("snapshot.db"), path("data"), free_url(), free_url());
    save(Path::new(&snapshot), &database(&etcd(leaves(count))));
    let cluster = format!("one={peer}");
    let flags = [
        "--name",
        "one",
        "--initial-cluster",
        &cluster,
        "--initial-advertise-peer-urls",
        &peer,
        "--data-dir",
        &data,
    ];
    run(etcdutl, &[&["snapshot", "restore", &snapshot][..], &flags].concat());
    let stored = format!("{data}/member/snap/db");
    assert_eq!(run(bbolt, &["check", &stored]).trim(), "OK");

    let server = Etcd::start(etcd_tool, &data, &client, &peer);
    let ctl = |arguments: &[&str]| {
        run(etcdctl, &[&["--endpoints", &client, "--command-timeout", "60s"], arguments].concat())
    };
    let keys = 4 * count;
    assert!(
        ctl(&["get", "", "--prefix", "--count-only", "--write-out=fields"])
            .contains(&format!("\"Count\" : {keys}\n"))
    );
    // Each round deletes a fifth of the remaining keys, from the front, the middle and the end in
    // turn.
    let (mut left, mut round) = ((0..keys).collect::<Vec<_>>(), 0);
    while left.len() > 1 {
        let many = left.len().div_ceil(5);
        let at = [0, (left.len() - many) / 2, left.len() - many][round % 3];
        let gone: Vec<usize> = left.drain(at..at + many).collect();
        ctl(&["del", &format!("{:07}", gone[0]), &format!("{:07}", gone[many - 1] + 1)]);
        let revision = (keys + 2 + round).to_string();
        ctl(&["compact", &revision, "--physical"]);
        round += 1;
        if round % 10 == 0 {
            ctl(&["defrag"]);
        }
    }
    let last = ctl(&["get", "", "--prefix", "--keys-only"]);
    assert_eq!(last.trim(), format!("{:07}", left[0]));
    drop(server);
    assert_eq!(run(bbolt, &["check", &stored]).trim(), "OK");
}

fn check_survives_all(counts: impl IntoIterator<Item = usize>) {
    let tools = ["etcd", "etcdctl", "etcdutl", "bbolt"].map(tool);
    let [Some(etcd), Some(etcdctl), Some(etcdutl), Some(bbolt)] = &tools else { return };
    for count in counts {
        println!("{count} leaves");
        check_survives(count, [etcd, etcdctl, etcdutl, bbolt]);
    }
}

#[test]
fn etcd_survives_compactions() {
    check_survives_all([2, 125]);
}

#[test]
#[ignore = "make check ONLY=large-files"]
fn etcd_survives_compactions_at_every_edge() {
    check_survives_all([
        1,
        3,
        4,
        121,
        122,
        123,
        124,
        126,
        127,
        245,
        246,
        247,
        248,
        122 * 122 - 1,
        122 * 122 + 1,
        124 * 124,
    ]);
}
