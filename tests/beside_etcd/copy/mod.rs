//! `rusd copy` between real clusters of rusd and etcd.
//!
//! | file | covers |
//! |---|---|
//! | `once` | a single copy: leases, revisions, limits, and what it refuses |
//! | `mirror` | `--follow` and `--promote`, and a source that has lost its history |
//! | `cut_over` | a move under writes, and moves that fail |
//! | `files` | one tenant's backup and restore |
//! | `faults` | a seeded mixture of kills and compactions |
//! | `races` | a write, another command or a lost response at one chosen request |
//! | `space` | the target's quota and limits |
//! | `raise` | the calls that raise rusd's revision, and compact a range |

mod cut_over;
mod faults;
mod files;
mod mirror;
mod once;
mod races;
mod raise;
mod space;

use crate::etcd_files::dataset::etcd_cluster;
use crate::etcd_files::round::Kind;
use rusd::pb::etcdserverpb::request_op::Request;
use rusd::pb::etcdserverpb::*;
use rusd::pb::mvccpb::KeyValue;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{Process, RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::collections::BTreeMap;
use std::process::Command;

const PREFIX: &str = "--prefix=/blue/";
/// The exit code for what needs a person.
const REFUSED: i32 = 3;

async fn start(kind: Kind, count: usize, flags: &[&str]) -> Cluster {
    let mut cluster = if kind == Kind::Rusd {
        Cluster::prepare(count, flags)
    } else {
        etcd_cluster(count, flags)
    };
    cluster.start_all();
    cluster.wait_all().await;
    cluster
}

fn client(cluster: &Cluster) -> Client {
    Client::long_timeout(&cluster.members[0].client_url())
}

fn from(cluster: &Cluster) -> String {
    format!("--from={}", cluster.endpoints().join(","))
}

fn to(cluster: &Cluster) -> String {
    format!("--to={}", cluster.endpoints().join(","))
}

fn command(flags: &[&str]) -> Command {
    let mut command = Command::new(rusd());
    command.arg("copy").args(flags);
    command
}

/// Runs `rusd copy`, and checks its exit code and a part of its output.
#[track_caller]
fn expect(flags: &[&str], code: i32, part: &str) -> RunOutput {
    let done = run(command(flags), TEST_TIMEOUT);
    assert_eq!(done.code, Some(code), "{flags:?}: {done:#?}");
    assert!(done.stdout.contains(part) || done.stderr.contains(part), "no {part:?} in {done:#?}");
    done
}

fn spawn_follower(source: &Cluster, target: &Cluster, more: &[&str]) -> Process {
    let mut command = command(&[&from(source), &to(target), PREFIX, "--follow"]);
    command.args(more);
    let log = tempfile::NamedTempFile::new_in(target.root()).expect("a file").keep().expect("kept");
    Process::spawn(command, &log.1)
}

async fn follow(source: &Cluster, target: &Cluster, more: &[&str]) -> Process {
    let follower = spawn_follower(source, target, more);
    wait_for_text(&follower, "Following.").await;
    follower
}

async fn wait_for_text(process: &Process, text: &str) {
    eventually(text, || async { process.log().contains(text).then_some(()) }).await;
}

async fn assert_refuses(copier: &mut Process, part: &str) {
    assert_eq!(copier.wait().await.code(), Some(REFUSED), "{}", copier.log());
    assert!(copier.log().contains(part), "no {part:?} in {}", copier.log());
}

fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("it is not empty") += 1;
    end
}

/// The keys with a prefix.
async fn keys(cluster: &Cluster, prefix: &str) -> Vec<KeyValue> {
    let request = RangeRequest {
        key: prefix.to_owned().into(),
        range_end: prefix_end(prefix).into(),
        ..Default::default()
    };
    let read = || async { client(cluster).kv.range(request.clone()).await.ok() };
    eventually("a read", read).await.into_inner().kvs
}

/// The tenant's keys, each with its value and whether it has a lease.
async fn contents(cluster: &Cluster) -> BTreeMap<Vec<u8>, (Vec<u8>, bool)> {
    let entry = |kv: KeyValue| (kv.key.to_vec(), (kv.value.to_vec(), kv.lease != 0));
    keys(cluster, "/blue/").await.into_iter().map(entry).collect()
}

async fn wait_equal(source: &Cluster, target: &Cluster) {
    let is_equal = || async { (contents(source).await == contents(target).await).then_some(()) };
    eventually("equal sides", is_equal).await;
}

async fn revision(cluster: &Cluster) -> i64 {
    let request = RangeRequest { key: "k".into(), ..Default::default() };
    let read = || async { client(cluster).kv.range(request.clone()).await.ok() };
    eventually("a revision", read).await.into_inner().header.expect("a header").revision
}

async fn lease_ids(cluster: &Cluster) -> Vec<i64> {
    let listed = client(cluster).lease.lease_leases(LeaseLeasesRequest {}).await.expect("listed");
    let mut ids = Vec::from_iter(listed.into_inner().leases.iter().map(|lease| lease.id));
    ids.sort_unstable();
    ids
}

async fn granted_ttl(cluster: &Cluster, id: i64) -> i64 {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    client(cluster)
        .lease
        .lease_time_to_live(request)
        .await
        .expect("a lease")
        .into_inner()
        .granted_ttl
}

async fn is_compacted(cluster: &Cluster, key: &'static str, revision: i64) -> bool {
    let request = RangeRequest { key: key.into(), revision, ..Default::default() };
    client(cluster)
        .kv
        .range(request)
        .await
        .is_err_and(|status| status.message().contains("compacted"))
}

/// Checks all that a finished copy promises. `issued` is a revision of the source.
async fn assert_copied(source: &Cluster, target: &Cluster, issued: i64) {
    let brief = |kv: &KeyValue| (kv.key.clone(), kv.value.clone(), kv.lease);
    let (wanted, found) = (keys(source, "/blue/").await, keys(target, "/blue/").await);
    assert!(wanted.iter().map(brief).eq(found.iter().map(brief)), "the sides differ");
    for kv in &found {
        assert!(
            kv.mod_revision > issued,
            "{:?} at {}, not above {issued}",
            kv.key,
            kv.mod_revision
        );
    }
    assert!(issued == 0 || is_compacted(target, "/blue/", issued).await, "{issued} is readable");
    for id in lease_ids(target).await {
        assert!(granted_ttl(target, id).await <= 3600, "lease {id:x} would never expire");
    }
    assert_eq!(keys(target, "rusd.copy/").await, []);
}

fn put(key: &str, value: impl Into<Vec<u8>>, lease: i64) -> RequestOp {
    let (key, value) = (key.to_owned().into(), value.into().into());
    let request = PutRequest { key, value, lease, ..Default::default() };
    RequestOp { request: Some(Request::RequestPut(request)) }
}

fn delete_prefix(prefix: &str) -> RequestOp {
    let (key, range_end) = (prefix.to_owned().into(), prefix_end(prefix).into());
    let request = DeleteRangeRequest { key, range_end, prev_kv: false };
    RequestOp { request: Some(Request::RequestDeleteRange(request)) }
}

/// Applies a transaction, and returns its revision.
async fn write(cluster: &Cluster, success: Vec<RequestOp>) -> i64 {
    let request = TxnRequest { success, ..Default::default() };
    let response = client(cluster).kv.txn(request).await.expect("a txn").into_inner();
    response.header.expect("a header").revision
}

/// Writes `count` keys below a prefix.
async fn fill(cluster: &Cluster, prefix: &str, count: usize) {
    let ops = Vec::from_iter((0..count).map(|n| put(&format!("{prefix}{n:05}"), n.to_string(), 0)));
    for chunk in ops.chunks(100) {
        write(cluster, chunk.to_vec()).await;
    }
}

async fn grant(cluster: &Cluster, id: i64, ttl: i64) {
    client(cluster).lease.lease_grant(LeaseGrantRequest { id, ttl }).await.expect("granted");
}

async fn compact(cluster: &Cluster) {
    let revision = client(cluster).put("/other/compacted", "").await.expect("a put");
    let request = CompactionRequest { revision, physical: true };
    client(cluster).kv.compact(request).await.expect("compacted");
}

/// Calls rusd's `Raise`, and returns the HTTP status and the body.
async fn try_raise(cluster: &Cluster, revision: i64) -> (u16, String) {
    let body = format!(r#"{{"revision": "{revision}"}}"#);
    let url = cluster.members[0].client_url();
    let path = "/v3/rusd/revisions/raise";
    rusd_testkit::client::http_request(&url, "POST", path, &body).await.expect("a response")
}

async fn raise(cluster: &Cluster, revision: i64) {
    let (status, body) = try_raise(cluster, revision).await;
    assert_eq!(status, 200, "{body}");
}

/// A watch on the tenant's keys.
struct Events {
    _requests: tokio::sync::mpsc::Sender<WatchRequest>,
    responses: tonic::Streaming<WatchResponse>,
}

impl Events {
    async fn from(cluster: &Cluster, start_revision: i64) -> Self {
        let (key, range_end) = ("/blue/".into(), "/blue0".into());
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let create = Some(watch_request::RequestUnion::CreateRequest(create));
        let (requests, sent) = tokio::sync::mpsc::channel(1);
        requests.send(WatchRequest { request_union: create }).await.expect("there is room");
        let sent = tokio_stream::wrappers::ReceiverStream::new(sent);
        let responses = client(cluster).watch.watch(sent).await.expect("a stream").into_inner();
        Self { _requests: requests, responses }
    }

    /// The changed keys, up to and including the key `last`.
    async fn until(&mut self, last: &str) -> Vec<KeyValue> {
        let mut changed: Vec<KeyValue> = Vec::new();
        while changed.iter().all(|kv| kv.key != last) {
            let next = tokio::time::timeout(TEST_TIMEOUT, self.responses.message()).await;
            let response = next.expect("in time").expect("a response").expect("it goes on");
            assert!(!response.canceled, "{response:?}");
            changed.extend(response.events.into_iter().filter_map(|event| event.kv));
        }
        changed
    }
}
