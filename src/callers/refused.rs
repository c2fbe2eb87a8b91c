//! Calls that were refused because a limit is exceeded: how many by each limit, and a line in the
//! log that says whose they were.

use super::{Caller, Cost};
use bytes::Bytes;
use parking_lot::Mutex;
use rusd_storage::apply::quoted;
use rusd_storage::command::limit::Kind;
use rusd_storage::limits::LIMITS_MAX;
use std::collections::BTreeMap;

/// A limit that has refused a call.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("a limit is exceeded")]
pub struct Exceeded {
    /// What it limits.
    pub kind: Kind,
    /// How keys begin, a user, or an address.
    pub name: Bytes,
}

/// How often limits have refused calls. Who may set limits can choose ever new ones, so not all are
/// remembered that were removed.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<BTreeMap<Exceeded, u64>>);

impl Refusals {
    /// How many calls a limit has refused.
    pub fn of(&self, limit: &Exceeded) -> u64 {
        self.0.lock().get(limit).copied().unwrap_or_default()
    }

    /// All limits that have refused any.
    pub fn all(&self) -> Vec<(Exceeded, u64)> {
        self.0.lock().iter().map(|(limit, count)| (limit.clone(), *count)).collect()
    }

    fn add(&self, limit: &Exceeded) {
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

impl Caller {
    /// A call of it was refused. The log holds back what repeats.
    pub fn was_refused(&self, limit: &Exceeded) {
        self.client().add(Cost::Refused, 1);
        self.callers.refusals.add(limit);
        let (client, user) = (&self.client().host, &self.client().user);
        tracing::warn!(limit = kind_name(limit.kind), of = quoted(&limit.name), client, user, "a limit refuses calls");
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
