//! Names the operator's limits when one of them stops a command. Their errors are etcd's, which
//! say nothing about limits.

use crate::kv::backoff::BUSY;
use crate::kv::cluster::Cluster;
use crate::kv::range::KeyRange;
use rusd_client::pb::limits::{Kind, Limit, ListRequest, ListResponse};
use rusd_ctl::client::method;
use rusd_ctl::exit::{Exit, Outcome};
use rusd_ctl::print::iec_bytes;
use rusd_gocompat::quote;

/// The error of a full store, and of a size limit.
pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Adds the limits that may have caused a command's failure to its message.
pub async fn explain(cluster: &Cluster, keys: &KeyRange, outcome: Outcome) -> Outcome {
    let Err(Exit::Error(code, message)) = &outcome else { return outcome };
    let is_full = message.contains(NO_SPACE);
    if !is_full && !message.contains(BUSY) {
        return outcome;
    }
    let deadline = cluster.settings.deadline();
    let listed: Result<ListResponse, _> =
        cluster.client.call(method::LIMITS_LIST, ListRequest {}, deadline).await;
    let advice = match listed {
        Ok(listed) => {
            let refusing = listed.limits.into_iter().filter(|used| used.refused > 0);
            let names: Vec<String> = refusing
                .filter_map(|used| used.limit)
                .filter(|limit| (limit.kind() == Kind::Size) == is_full && overlaps(limit, keys))
                .map(|limit| describe(&limit))
                .collect();
            if names.is_empty() {
                return outcome;
            }
            format!(
                "Rejected by the limit of {}; raise it with `rusd limit set`",
                names.join(" or ")
            )
        }
        Err(failure) if failure.code == tonic::Code::Unimplemented => return outcome,
        // Only root may list them.
        Err(_) => "A limit may be the cause; `rusd limit list` shows them to root".into(),
    };
    Err(Exit::Error(*code, format!("{message}\n{advice}")))
}

/// Whether a limit covers any of the keys. Those of users and clients have an empty prefix.
fn overlaps(limit: &Limit, keys: &KeyRange) -> bool {
    keys.key.starts_with(&limit.prefix)
        || (keys.key < limit.prefix && (keys.end == [0] || limit.prefix < keys.end))
}

fn describe(limit: &Limit) -> String {
    match limit.kind() {
        Kind::Size => format!("{} on {}", iec_bytes(limit.most), quote(&limit.prefix)),
        Kind::Writes => format!("{} writes/s on {}", limit.most, quote(&limit.prefix)),
        _ => format!("{} requests in flight for {}", limit.most, quote(&limit.name)),
    }
}
