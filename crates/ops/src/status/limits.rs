//! Names the prefixes that are at a limit, since their clients get etcd's errors, which name none.
//!
//! These are notes, not findings: the cluster is healthy, and one tenant must not stop a script
//! that waits for that. Only root may list the limits, so other users get no notes.

use super::inspector::Inspector;
use futures::future::join_all;
use rusd_client::pb::limits::{Kind, ListRequest, ListResponse, Use};
use rusd_ctl::client::method;
use rusd_gocompat::{iec_bytes, quote};
use rusd_health::Cluster;
use std::collections::BTreeMap;
use tokio::time::{Instant, timeout_at};

/// A limit counts as reached from this usage on, because a write that does not fit is rejected
/// before the usage has reached the limit.
const REACHED_PERCENT: u128 = 90;

/// A sentence for each limit that is reached. Every member counts the writes of its own clients.
pub async fn reached(inspector: &Inspector, cluster: &Cluster) -> Vec<String> {
    let until = Instant::now() + inspector.request_timeout();
    let serving = cluster
        .listed_voters()
        .into_iter()
        .filter(|member| member.program == Some("rusd") && member.has_leader && !member.is_canary);
    let endpoints = serving.filter_map(|member| member.endpoint.as_deref());
    let responses = endpoints.map(|endpoint| async move {
        let client = timeout_at(until, inspector.client(endpoint)).await.ok()?.ok()?;
        client.call::<_, ListResponse>(method::LIMITS_LIST, ListRequest {}, Some(until)).await.ok()
    });
    let responses = join_all(responses).await.into_iter().flatten();
    let notes: BTreeMap<_, _> = responses.flat_map(|list| list.limits).filter_map(note).collect();
    notes.into_values().collect()
}

/// The kind and the prefix of a limit that is reached, and what to say of it.
fn note(Use { limit, used, refused }: Use) -> Option<((i32, Vec<u8>), String)> {
    let limit = limit?;
    if used == 0 || u128::from(used) * 100 < u128::from(limit.most) * REACHED_PERCENT {
        return None;
    }
    let prefix = quote(&limit.prefix);
    let text = match limit.kind() {
        Kind::Size => format!(
            "The prefix {prefix} is at its size limit, with {} of {}. Writes that exceed it get \
             \"database space exceeded\". See: rusd limit list",
            iec_bytes(used),
            iec_bytes(limit.most)
        ),
        Kind::Writes if refused > 0 => format!(
            "The prefix {prefix} is at its limit of {} writes per second. Further writes to its \
             busiest folders get \"too many requests\". See: rusd limit list --cluster",
            limit.most
        ),
        _ => return None,
    };
    Some(((limit.kind, limit.prefix), text))
}
