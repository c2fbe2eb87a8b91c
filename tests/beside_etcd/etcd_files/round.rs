//! Snapshot round trips: from etcd to rusd, back to etcd, and to rusd again.

use crate::etcd_files::dataset::{Stock, etcd_cluster, fill, read_contents, rng};
use rusd::pb::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{rusd, tool};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Saving and restoring a gigabyte takes a while on a slow disk.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(900);

pub fn run_tool(program: PathBuf, arguments: &[&str]) -> RunOutput {
    let mut command = Command::new(&program);
    command.args(arguments);
    let ended = run(command, COMMAND_TIMEOUT);
    assert_eq!(ended.code, Some(0), "{program:?} {arguments:?}: {}{}", ended.stdout, ended.stderr);
    ended
}

/// Which binary restores a snapshot, or serves it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Etcd,
    /// The previous etcd release.
    Former,
    Rusd,
}

pub fn save(from: &Cluster, to: &Path) {
    run_tool(
        tool("etcdctl"),
        &[
            "--endpoints",
            &from.members[0].client_url(),
            "snapshot",
            "save",
            &to.display().to_string(),
        ],
    );
}

/// Restores a snapshot as the member of a new cluster, and starts it.
pub async fn restored(kind: Kind, snapshot: &Path, more: &[&str]) -> Cluster {
    restored_by(kind, kind, snapshot, more).await
}

/// Like `restored`, with the restore tool and the server chosen separately.
pub async fn restored_by(tools: Kind, kind: Kind, snapshot: &Path, more: &[&str]) -> Cluster {
    let mut cluster = match kind {
        Kind::Etcd => etcd_cluster(1, &[]),
        Kind::Former | Kind::Rusd => Cluster::prepare(1, &[]),
    };
    if kind == Kind::Former {
        cluster.members[0].binary = tool("former-etcd");
    }
    let member = &cluster.members[0];
    let flags = [
        format!("--name={}", member.name),
        format!("--data-dir={}", member.data_dir.display()),
        format!("--initial-cluster={}", cluster.initial_cluster),
        format!("--initial-advertise-peer-urls={}", member.peer_url()),
    ];
    let program = match tools {
        Kind::Etcd => tool("etcdutl"),
        Kind::Former => tool("former-etcdutl"),
        Kind::Rusd => rusd(),
    };
    let path = snapshot.display().to_string();
    let arguments: Vec<&str> = ["snapshot", "restore", &path]
        .into_iter()
        .chain(flags.iter().map(String::as_str))
        .chain(more.iter().copied())
        .collect();
    run_tool(program, &arguments);
    cluster.start_all();
    cluster.wait_all().await;
    cluster
}

fn with_revision(stock: Stock, revision: i64) -> Stock {
    Stock { revision, ..stock }
}

async fn round_trip(keys: usize) {
    let mut rng = rng();
    let files = tempfile::tempdir().expect("a directory");
    let mut now = etcd_cluster(1, &["--quota-backend-bytes=8589934592"]);
    now.start_all();
    now.wait_all().await;
    fill(&Client::long_timeout(&now.members[0].client_url()), keys, &mut rng).await;
    let expected = read_contents(&Client::long_timeout(&now.members[0].client_url())).await;
    for (turn, kind) in [Kind::Rusd, Kind::Etcd, Kind::Rusd].into_iter().enumerate() {
        let path = files.path().join(format!("{turn}.db"));
        let begun = Instant::now();
        save(&now, &path);
        let saved = begun.elapsed();
        // Both tools report the same for a file, whichever server wrote it.
        let status = |program: PathBuf| {
            run_tool(
                program,
                &["snapshot", "status", &path.display().to_string(), "--write-out=json"],
            )
            .stdout
        };
        assert_eq!(status(tool("etcdutl")).trim(), status(rusd()).trim());
        drop(now);
        let begun = Instant::now();
        now = restored(kind, &path, &[]).await;
        println!("{keys} keys: saved in {saved:?}, serves as {kind:?} after {:?}", begun.elapsed());
        assert_eq!(
            read_contents(&Client::long_timeout(&now.members[0].client_url())).await,
            expected,
            "after turn {turn}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_go_there_and_back_unchanged() {
    round_trip(3000).await;
}

/// `KEYS` sets the number of keys.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "make check ONLY=large-files"]
async fn a_million_keys_go_there_and_back_unchanged() {
    round_trip(std::env::var("KEYS").ok().and_then(|keys| keys.parse().ok()).unwrap_or(1_000_000))
        .await;
}

/// Kubernetes needs monotonic revisions, and stale caches must be invalidated.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_may_bump_the_revision() {
    let files = tempfile::tempdir().expect("a directory");
    let path = files.path().join("snapshot.db");
    let source = Cluster::running(1, &[]).await;
    fill(&source.client(0), 50, &mut rng()).await;
    let before = read_contents(&source.client(0)).await;
    save(&source, &path);
    let bump = ["--bump-revision=1000000000", "--mark-compacted"];
    let (etcd, ours) =
        (restored(Kind::Etcd, &path, &bump).await, restored(Kind::Rusd, &path, &bump).await);
    let (etcd, ours) = (
        read_contents(&Client::long_timeout(&etcd.members[0].client_url())).await,
        read_contents(&ours.client(0)).await,
    );
    assert_eq!(
        (ours.revision, ours.compact_revision, ours.keys),
        (etcd.revision, etcd.compact_revision, before.keys)
    );
    assert_eq!(ours.revision, before.revision + 1_000_000_000);
    assert_eq!(with_revision(ours, 0).leases, with_revision(etcd, 0).leases);
}

/// bbolt's pages make the file larger than the size that rusd reports.
#[tokio::test(flavor = "multi_thread")]
async fn etcd_accepts_writes_with_the_quota_that_an_export_names() {
    let source = Cluster::running(1, &[]).await;
    let mut client = Client::long_timeout(&source.members[0].client_url());
    for batch in 0..100 {
        let put = |number| {
            let key = format!("{batch}/{number}").into();
            let put = PutRequest { key, value: vec![b'v'; 1400].into(), ..Default::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let txn = TxnRequest { success: (0..120).map(put).collect(), ..Default::default() };
        client.kv.txn(txn).await.expect("a txn");
    }
    let path = source.root().join("snapshot.db");
    let file = path.display().to_string();
    let named = |arguments: &[&str]| {
        let stderr = run_tool(rusd(), arguments).stderr;
        let flag = stderr.split(' ').find(|word| word.starts_with("--quota-backend-bytes="));
        flag.unwrap_or_else(|| panic!("{arguments:?} names no quota: {stderr}")).to_owned()
    };
    let flag = named(&["ctl", "--endpoints", &source.endpoints()[0], "snapshot", "save", &file]);
    assert_eq!(named(&["snapshot", "status", &file]), flag);
    assert_eq!(named(&["utl", "snapshot", "status", &file]), flag);
    let mut etcd = restored(Kind::Etcd, &path, &[]).await;
    etcd.terminate(0).await;
    etcd.members[0].flags.push(flag);
    etcd.start_all();
    etcd.wait_all().await;
    let client = Client::long_timeout(&etcd.members[0].client_url());
    client.put("key", "value").await.expect("etcd has room");
}
