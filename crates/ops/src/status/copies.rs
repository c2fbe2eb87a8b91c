//! Names the key ranges that `rusd copy` is copying to the cluster, because clients must not write
//! to them. Only a user who may read the copier's keys gets these notes.

use super::inspector::Inspector;
use crate::kv::copy_record::{RECORDS, describe_record};
use rusd_client::pb::RangeRequest;
use rusd_ctl::client::prefix_end;
use rusd_health::Cluster;
use tokio::time::{Instant, timeout_at};

const COPIES_MAX: i64 = 100;

/// A sentence for each unfinished copy.
pub async fn unfinished(inspector: &Inspector, cluster: &Cluster) -> Option<Vec<String>> {
    let until = Instant::now() + inspector.request_timeout();
    let mut serving = cluster.listed_voters().into_iter().filter(|member| member.has_leader);
    let endpoint = serving.find_map(|member| member.endpoint.as_deref())?;
    let client = timeout_at(until, inspector.client(endpoint)).await.ok()?.ok()?;
    let request = RangeRequest {
        key: RECORDS.into(),
        range_end: prefix_end(RECORDS),
        limit: COPIES_MAX,
        serializable: true,
        ..RangeRequest::default()
    };
    let records = client.range(request, Some(until)).await.ok()?.kvs;
    Some(records.iter().filter_map(describe_record).collect())
}
