//! Compare-and-swaps as deltas against the values that they replace.
//!
//! A proposal is encoded as a delta last, so every check counts its plain size. If the leader
//! cannot verify a forwarded delta, it appends nothing, and gets the whole value.

use super::ProposerInner;
use rusd_storage::Revision;
use rusd_storage::apply::AuthPrecheck;
use rusd_storage::command::{AlarmType, DeltaTxn, Proposal, Txn, proposal};
use rusd_storage::raft::run_blocking;
use std::sync::atomic::Ordering;

/// Deltas of values of this size take long enough to delay the other tasks of a thread.
const BLOCKING_DELTA_BYTES: u64 = 256 << 10;

impl ProposerInner {
    /// Whether deltas may enter the log in `term`. Until an entry of that term is applied, the
    /// member records may be far out of date. Under the CORRUPT alarm the bases may differ.
    fn allows_deltas(&self, term: u64) -> bool {
        self.waiters.epoch().term == term
            && self.is_state_trusted.load(Ordering::Relaxed)
            && self.version_gate.allows_deltas()
            && !self.version_gate.state.has_alarm(AlarmType::Corrupt)
    }

    /// The bases that must be read from disk to encode this proposal's deltas.
    pub(super) fn uncached_bases(&self, proposal: &Proposal) -> Vec<Revision> {
        let txn = self.swap_of(proposal).filter(|_| self.version_gate.allows_deltas());
        txn.map_or(Vec::new(), |txn| self.version_gate.state.store().uncached_bases(txn.bases()))
    }

    /// The proposal's txn, if it has values to encode and its user may read their bases. The size
    /// of a delta shows in the metrics, and tells how much of the base was guessed.
    fn swap_of<'p>(&self, proposal: &'p Proposal) -> Option<&'p Txn> {
        let Some(command @ proposal::Command::Txn(txn)) = &proposal.command else { return None };
        let state = &self.version_gate.state;
        let precheck = || state.precheck_auth(&proposal.user, proposal.auth_revision, command);
        (txn.swapped_bytes() > 0 && precheck() == AuthPrecheck::Allowed).then_some(txn)
    }

    /// Reads bases on the blocking pool. After a failure their values are logged whole.
    pub(super) async fn cache_bases(&self, revisions: Vec<Revision>) {
        if revisions.is_empty() {
            return;
        }
        let store = self.version_gate.state.store();
        let read = tokio::task::spawn_blocking(move || store.cache_bases(&revisions));
        if let Ok(Err(error)) = read.await {
            tracing::warn!(%error, "failed to read the base of a delta");
        }
    }

    /// Whether this leader accepts deltas that another member has forwarded.
    pub(super) fn may_append_deltas(&self, txn: &DeltaTxn, term: u64) -> bool {
        let verify = || self.version_gate.state.store().verify_deltas(txn);
        self.allows_deltas(term) && run_sized(txn.plain_bytes(), verify)
    }

    /// The proposal with its values as deltas, if that is allowed and worthwhile.
    pub(super) fn with_deltas(&self, proposal: &Proposal) -> Option<Proposal> {
        let txn = self.swap_of(proposal).filter(|_| self.allows_deltas(proposal.term))?;
        let bytes = txn.swapped_bytes() as u64;
        let txn = run_sized(bytes, || self.version_gate.state.store().encode_deltas(txn))?;
        let command = Some(proposal::Command::DeltaTxn(txn));
        Some(Proposal { user: proposal.user.clone(), command, ..*proposal })
    }
}

/// Encodes or verifies the deltas of values of this size.
fn run_sized<T>(bytes: u64, work: impl FnOnce() -> T) -> T {
    if bytes >= BLOCKING_DELTA_BYTES { run_blocking(work) } else { work() }
}
