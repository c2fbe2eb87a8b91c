//! Request latency metrics and the slow-request log, under etcd's names.

use crate::Error;
use bytes::Bytes;
use rusd_storage::Rejection;
use rusd_storage::apply::quoted;
use rusd_storage::command::proposal::Command;
use rusd_storage::measure::{
    CommandKind, Counter, Histogram, Inflight, Measures, Outcomes, Stopwatch,
};
use std::sync::Arc;
use std::time::Duration;

/// Latency metrics for each request type.
pub struct RequestMetrics {
    /// Proposals, from submission to the local result, indexed by [`CommandKind`].
    pub proposals: [Outcomes; CommandKind::ALL.len()],
    /// Ranges, including the wait for their read index.
    pub range: Outcomes,
    /// Ranges, without that wait.
    pub reading: Outcomes,
    /// Txns that only read, without that wait.
    pub read_only_txn: Outcomes,
    /// Defragment RPCs.
    pub defragment: Histogram,
    /// Defragment RPCs in flight.
    pub defragmenting: Inflight,
    /// Proposals in flight.
    pub pending: Inflight,
    /// Proposals that ended without a result.
    pub failed: Counter,
    measures: Arc<Measures>,
    /// Reads that take longer than this are counted as slow and logged.
    slow_threshold: Duration,
}

impl RequestMetrics {
    /// Starts with all counts at zero.
    pub fn new(measures: Arc<Measures>, slow_threshold: Duration) -> Self {
        let latencies = || Outcomes::seconds(0.001, 14);
        Self {
            proposals: std::array::from_fn(|_| latencies()),
            range: latencies(),
            reading: Outcomes::seconds(0.0001, 20),
            read_only_txn: latencies(),
            defragment: Histogram::seconds(0.1, 13),
            defragmenting: Inflight::default(),
            pending: Inflight::default(),
            failed: Counter::default(),
            measures,
            slow_threshold,
        }
    }

    /// Starts timing a proposal.
    pub fn propose(&self, command: Option<&Command>) -> ProposalTimer<'_> {
        let kind = command.and_then(CommandKind::of);
        let logged_as =
            kind.filter(|_| command.is_some_and(comes_from_a_client)).map(CommandKind::name);
        let kind = kind.map(|kind| &self.proposals[kind as usize]);
        ProposalTimer {
            requests: self,
            kind,
            logged_as,
            _pending: self.pending.begin(),
            watch: Stopwatch::start(),
            success: false,
        }
    }

    /// Starts timing a client's range, before ReadIndex.
    pub fn range(&self) -> ReadTimer<'_> {
        self.read(&self.range, Some("Range"))
    }
    /// Starts timing a range, after ReadIndex.
    pub fn reading(&self) -> ReadTimer<'_> {
        self.read(&self.reading, None)
    }
    /// Starts timing a read-only txn, after ReadIndex.
    pub fn read_only_txn(&self) -> ReadTimer<'_> {
        self.read(&self.read_only_txn, Some("ReadonlyTxn"))
    }

    fn read<'a>(&'a self, outcomes: &'a Outcomes, name: Option<&'static str>) -> ReadTimer<'a> {
        ReadTimer {
            requests: self,
            outcomes,
            name,
            keys: None,
            watch: Stopwatch::start(),
            success: false,
        }
    }
}

/// Whether a rejection should be logged. Rejections of internal proposals are routine.
fn comes_from_a_client(command: &Command) -> bool {
    use Command::{DeleteRange, LeaseGrant, LeaseRevoke, Put, Txn};
    matches!(command, Put(_) | DeleteRange(_) | Txn(_) | LeaseGrant(_) | LeaseRevoke(_))
}

/// Times a proposal. One whose client disconnects counts as failed.
pub struct ProposalTimer<'a> {
    requests: &'a RequestMetrics,
    kind: Option<&'a Outcomes>,
    /// The name for the log; `None` if rejections are not logged.
    logged_as: Option<&'static str>,
    _pending: rusd_storage::measure::InflightGuard<'a>,
    watch: Stopwatch,
    success: bool,
}

impl ProposalTimer<'_> {
    /// Records the result. A rejection by the state machine counts as success.
    pub fn ended<T>(mut self, result: Result<T, Error>) -> Result<T, Error> {
        self.success = matches!(result, Ok(_) | Err(Error::Rejected(_)));
        if let (Err(Error::Rejected(rejection)), Some(request)) = (&result, self.logged_as)
            && *rejection != Rejection::Compacted
        {
            tracing::warn!(took = ?self.watch.elapsed(), request, error = %rejection, "failed to apply request");
        }
        result
    }
}

impl Drop for ProposalTimer<'_> {
    fn drop(&mut self) {
        if !self.success {
            self.requests.failed.inc();
        }
        if let Some(kind) = self.kind {
            kind.took(self.success, self.watch.elapsed());
        }
    }
}

/// Times a read.
pub struct ReadTimer<'a> {
    requests: &'a RequestMetrics,
    outcomes: &'a Outcomes,
    /// The name for the log; `None` if slow reads of this kind aren't logged.
    name: Option<&'static str>,
    /// The key and range end, for the log.
    keys: Option<(Bytes, Bytes)>,
    watch: Stopwatch,
    success: bool,
}

impl ReadTimer<'_> {
    /// Sets the key range, which is logged only if the read is slow.
    pub fn of(mut self, key: &Bytes, end: &Bytes) -> Self {
        self.keys = Some((key.clone(), end.clone()));
        self
    }

    /// Records the result.
    pub fn ended<T, E>(mut self, result: Result<T, E>) -> Result<T, E> {
        self.success = result.is_ok();
        result
    }
}

impl Drop for ReadTimer<'_> {
    fn drop(&mut self) {
        let took = self.watch.elapsed();
        self.outcomes.took(self.success, took);
        if let Some(kind) = self.name.filter(|_| took > self.requests.slow_threshold) {
            self.requests.measures.slow.inc();
            let request = self
                .keys
                .as_ref()
                .map(|(key, end)| format!("key:{} range_end:{}", quoted(key), quoted(end)));
            tracing::warn!(
                ?took,
                expected_duration = ?self.requests.slow_threshold,
                prefix = if kind == "Range" { "read-only range " } else { "read-only txn " },
                kind,
                request,
                "apply request took too long"
            );
        }
    }
}
