//! Read-only txns, served from local state without a log entry. `storage/src/apply/read_txn.rs`
//! defines their semantics; this file chooses the thread and reserves response memory.

use super::response_budget::Reservation;
use super::{Api, blocking_read, response_size};
use bytes::Bytes;
use rusd_server::access::Credentials;
use rusd_storage::apply::{ranges, read_txn};
use rusd_storage::command::{Compare, Range, Response, Txn};
use rusd_storage::measure::OperationCounts;
use rusd_storage::mvcc::Store;
use std::sync::Arc;
use tonic::Status;

/// A txn with more multi-key ranges than this runs on a blocking thread, so that it does not delay
/// other requests.
const INLINE_RANGES_MAX: usize = 4;

impl Api {
    /// Serves a txn whose operations are all ranges.
    pub(super) async fn local_txn(
        &self,
        txn: Txn,
        credentials: &Credentials,
    ) -> Result<(Response, Option<Arc<Reservation>>), Status> {
        let permit = self.access.read_txn(credentials, &txn).await?;
        let store = self.server.state.store();
        let inline = can_run_inline(&store, &txn);
        let (txn, bytes) = if inline {
            let bytes = response_size::of_txn(&store, &txn, usize::MAX);
            (txn, bytes)
        } else {
            let store = store.clone();
            let measure = move || {
                let bytes = response_size::of_txn(&store, &txn, usize::MAX);
                Ok((txn, bytes))
            };
            blocking_read(&self.budgets, measure).await?
        };
        let reserved = self.reserve(bytes).await?;
        let measures = self.server.measures.clone();
        let response = move || {
            let mut tally = OperationCounts::default();
            let response = read_txn(&store, &txn, &mut tally);
            measures.keys.add(tally);
            Ok(response?)
        };
        let response =
            if inline { response()? } else { blocking_read(&self.budgets, response).await? };
        self.access.confirm(permit)?;
        Ok((response, reserved))
    }
}

/// Whether everything that a txn reads and compares is in memory, and small enough to read inline.
fn can_run_inline(store: &Store, txn: &Txn) -> bool {
    let all = || ranges(&txn.success).chain(ranges(&txn.failure));
    let compared = |compare: &Compare| {
        let range = Range {
            key: compare.key.clone(),
            range_end: compare.range_end.clone(),
            ..Default::default()
        };
        store.should_read_inline(&range)
    };
    let is_wide = |end: &Bytes| !end.is_empty();
    let wide = all().filter(|range| is_wide(&range.range_end)).count()
        + txn.compare.iter().filter(|one| is_wide(&one.range_end)).count();
    wide <= INLINE_RANGES_MAX
        && all().all(|range| store.should_read_inline(range))
        && txn.compare.iter().all(compared)
}
