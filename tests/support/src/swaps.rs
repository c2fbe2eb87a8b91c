//! Compare-and-swaps like kube-apiserver's, and whether the log held them as deltas.

use super::cluster::Cluster;
use super::eventually;
use super::values::incompressible;
use rusd_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use rusd_api::etcdserverpb::request_op::Request;
use rusd_api::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};

/// The key that is swapped.
pub const KEY: &str = "pod";

/// A value that shrinks only against another version of itself.
pub fn pod(version: i64) -> Vec<u8> {
    format!("{}{version}{}", incompressible(1, 6000), incompressible(2, 6000)).into()
}

/// Updates [`KEY`] if it has this mod revision.
pub fn swap_at(revision: i64) -> TxnRequest {
    let compare = Compare {
        key: KEY.into(),
        target: CompareTarget::Mod as i32,
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let put = PutRequest { key: KEY.into(), value: pod(revision).into(), ..Default::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

/// Updates [`KEY`] through a member, with retries, and returns its new value.
pub async fn swap(cluster: &Cluster, member: usize) -> Vec<u8> {
    eventually("a compare-and-swap", || async {
        let mut kv = cluster.client(member).kv;
        let read = kv.range(RangeRequest { key: KEY.into(), ..Default::default() }).await.ok()?;
        let revision = read.into_inner().kvs.first().map_or(0, |kv| kv.mod_revision);
        kv.txn(swap_at(revision)).await.ok()?.into_inner().succeeded.then(|| pod(revision))
    })
    .await
}

/// Whether an update through a member is logged as a delta.
pub async fn uses_deltas(cluster: &Cluster, member: usize) -> bool {
    // This one creates the key, and makes the member apply all earlier entries.
    swap(cluster, member).await;
    let before = delta_bytes(cluster, member).await;
    swap(cluster, member).await;
    delta_bytes(cluster, member).await > before
}

/// Updates through a member until that is logged as a delta. After an election it may not be.
pub async fn wait_for_delta(cluster: &Cluster, member: usize) {
    eventually("a delta", || async { uses_deltas(cluster, member).await.then_some(()) }).await;
}

/// The plain size of the deltas that a member has applied since its start.
pub async fn delta_bytes(cluster: &Cluster, member: usize) -> f64 {
    eventually("metrics", || cluster.metric(member, "rusd_delta_plain_bytes_total")).await
}

/// Waits until a member's log holds no delta.
pub async fn wait_for_purge(cluster: &Cluster, member: usize) {
    eventually("a log without deltas", || async {
        cluster.metric(member, "rusd_log_has_deltas").await.filter(|has| *has == 0.0)
    })
    .await;
}
