//! Dispatches the results of applied entries to waiting requests, to lease expiry and to the auth
//! tokens.

use rusd_server::access::{ETCD_TOKEN_OFFSET, Tokens};
use rusd_server::consensus::waiters::Waiters;
use rusd_server::leases::Leases;
use rusd_storage::command::{ApplyResult, Proposal, TokenChange};
use rusd_storage::raft::ResultSink;
use rusd_storage::types::LogPosition;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The [`ResultSink`] that the store is opened with.
pub struct ResultDispatcher {
    /// The requests that wait for their entries.
    pub waiters: Arc<Waiters>,
    /// The auth tokens that clients may present.
    pub tokens: Arc<Tokens>,
    /// Set once the store is open.
    recovered: OnceLock<Recovered>,
    /// How far the index in a simple token is below that of its entry.
    token_offset: AtomicU64,
}

struct Recovered {
    /// The end of the log at process start. Tokens from entries up to there expired with the
    /// previous process.
    log_end: Option<LogPosition>,
    leases: Arc<Leases>,
}

impl ResultDispatcher {
    /// [`Self::set_recovered`] must be called before anything is applied.
    pub fn new(waiters: Arc<Waiters>, tokens: Arc<Tokens>) -> Arc<Self> {
        Arc::new(Self {
            waiters,
            tokens,
            recovered: OnceLock::new(),
            token_offset: AtomicU64::new(0),
        })
    }

    /// Must be called on a canary before anything is applied.
    pub fn follow_etcd(&self) {
        self.token_offset.store(ETCD_TOKEN_OFFSET, Ordering::Relaxed);
    }

    /// Must be called between opening the store and starting consensus, with the end of the
    /// recovered log and this member's leases. Only the first call has an effect.
    pub fn set_recovered(&self, log_end: Option<LogPosition>, leases: Arc<Leases>) {
        let _ = self.recovered.set(Recovered { log_end, leases });
    }
}

impl ResultSink for ResultDispatcher {
    fn applied(&self, origin: u64, sequence: u64, position: LogPosition, result: ApplyResult) {
        if let Some(recovered) = self.recovered.get() {
            recovered.leases.observe(&result);
        }
        self.waiters.applied(origin, sequence, position, result);
    }
    fn token_changed(&self, position: LogPosition, change: TokenChange<'_>) {
        let log_end = self.recovered.get().and_then(|recovered| recovered.log_end);
        if log_end.is_none_or(|end| is_after(position, end)) {
            let index = position.index.saturating_sub(self.token_offset.load(Ordering::Relaxed));
            self.tokens.apply_change(LogPosition { index, ..position }, change);
        }
    }
    fn accepted(&self, position: LogPosition, proposal: &Proposal) {
        let is_new = |it: &Recovered| it.log_end.is_none_or(|end| is_after(position, end));
        if self.recovered.get().is_some_and(is_new) {
            rusd_server::audit::log_change(proposal);
        }
    }
    fn advanced(&self, applied: LogPosition) {
        self.waiters.advanced(applied);
    }
    fn installed(&self, applied: LogPosition) {
        self.waiters.installed(applied);
    }
}

/// Whether an entry is newer than a log that ended at `end`. An entry of a later term may have
/// overwritten one in that log.
fn is_after(entry: LogPosition, end: LogPosition) -> bool {
    entry.index > end.index || entry.term > end.term
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_overwrote_a_lost_one_is_new() {
        let at = |term, index| LogPosition { term, index };
        let end = at(2, 10);
        assert!(!is_after(at(1, 3), end) && !is_after(end, end));
        assert!(is_after(at(2, 11), end) && is_after(at(3, 9), end));
        assert!(
            is_after(at(1, 11), end),
            "a later leader may commit what an earlier one had appended elsewhere"
        );
    }
}
