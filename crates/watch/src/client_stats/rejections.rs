//! Requests rejected by an operator's limit: a counter per limit, and a log line that names the
//! client.

use super::{ClientConn, ClientCounter};
use bytes::Bytes;
use parking_lot::Mutex;
use rusd_storage::apply::quoted;
use rusd_storage::command::limit::Kind;
use rusd_storage::limits::LIMITS_MAX;
use std::collections::BTreeMap;

/// The limit that rejected a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("a limit is exceeded")]
pub struct LimitExceeded {
    /// What it limits.
    pub kind: Kind,
    /// A key prefix, a user or an address.
    pub name: Bytes,
}

/// Rejections per limit. An operator can keep creating new limits, so the map is cleared when it
/// grows too large.
#[derive(Debug, Default)]
pub struct RejectionCounts(Mutex<BTreeMap<LimitExceeded, u64>>);

impl RejectionCounts {
    /// Number of requests that a limit has rejected.
    pub fn of(&self, limit: &LimitExceeded) -> u64 {
        self.0.lock().get(limit).copied().unwrap_or_default()
    }

    /// All limits that have rejected a request, with their counts.
    pub fn all(&self) -> Vec<(LimitExceeded, u64)> {
        self.0.lock().iter().map(|(limit, count)| (limit.clone(), *count)).collect()
    }

    fn add(&self, limit: &LimitExceeded) {
        let mut counts = self.0.lock();
        if let Some(count) = counts.get_mut(limit) {
            *count += 1;
            return;
        }
        if counts.len() >= 2 * LIMITS_MAX {
            counts.clear();
        }
        counts.insert(limit.clone(), 1);
    }
}

impl ClientConn {
    /// Records a rejected request. The logger suppresses repeated lines.
    pub fn record_rejection(&self, limit: &LimitExceeded) {
        self.client().add(ClientCounter::Refused, 1);
        self.stats.refusals.add(limit);
        let (client, user) = (&self.client().host, &self.client().user);
        tracing::warn!(
            limit = kind_name(limit.kind),
            of = quoted(&limit.name),
            client,
            user,
            "a limit refuses calls"
        );
    }
}

/// The name of a kind of limit, for logs and metrics.
pub fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::None => "none",
        Kind::Size => "size",
        Kind::Writes => "writes",
        Kind::User => "user",
        Kind::Client => "client",
    }
}
