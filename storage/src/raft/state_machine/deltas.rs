//! Expands the value deltas of an entry, and reads the bases of the following ones ahead.

use super::{StateMachine, Substitute};
use crate::apply::quoted;
use crate::command::proposal::Command;
use crate::command::{DeltaTxn, Proposal, is_delta_txn};
use crate::error::StorageError;
use crate::measure::Stopwatch;
use crate::mvcc::Store;
use crate::types::LogPosition;
use bytes::Bytes;
use prost::Message;
use std::time::Duration;

/// A read that takes this long did not come from the page cache, so parallel reads pay.
const SLOW_READ: Duration = Duration::from_micros(500);
const READAHEAD_THREADS: usize = 16;
const READAHEAD_LOG_BYTES: usize = 256 << 10;
/// The bases must stay in the cache until their entries are applied.
const READAHEAD_VALUE_BYTES: u64 = 2 << 20;

/// The values of an entry's deltas.
pub(super) struct Expanded {
    pub values: Vec<Bytes>,
    /// Whether a key keeps its previous value instead.
    pub is_lost: bool,
}

impl StateMachine {
    /// The verified values of the entry at `at`; `None` if a delta does not fit its base.
    pub(super) fn expand(
        &self,
        at: LogPosition,
        txn: &DeltaTxn,
    ) -> Result<Option<Expanded>, StorageError> {
        txn.check().map_err(|error| StorageError::UnknownCommand {
            index: at.index,
            detail: error.to_string(),
        })?;
        let store = self.state.store();
        let uncached = store.uncached_bases(txn.bases());
        if !uncached.is_empty() {
            let watch = Stopwatch::start();
            // Watchers then get `prev_kv` from the cache.
            store.cache_bases(&uncached)?;
            if watch.elapsed() >= SLOW_READ {
                self.read_bases_after(&store, at);
            }
        }
        let mut expanded = Expanded { values: Vec::new(), is_lost: false };
        for delta in &txn.deltas {
            let Some((key, revision)) = txn.base_of(delta) else { return Ok(None) };
            // Without that base the compare fails, so the put does not run.
            let value = store.base_value(key, revision)?.map_or(Some(Bytes::new()), |base| {
                delta.expand(&base).or_else(|| match &self.substitute {
                    Substitute::None => None,
                    Substitute::Fetched(all) => all.iter().find(|it| delta.describes(it)).cloned(),
                    Substitute::Previous => {
                        tracing::error!(
                            key = quoted(key),
                            revision = store.revision() + 1,
                            "a write is lost: only its proposer had the value. The key keeps its \
                             previous value"
                        );
                        expanded.is_lost = true;
                        Some(base)
                    }
                })
            });
            let Some(value) = value else { return Ok(None) };
            expanded.values.push(value);
        }
        let keys = &store.measures().keys;
        keys.delta_plain_bytes.add(txn.plain_bytes());
        keys.delta_encoded_bytes.add(txn.deltas.iter().map(|it| it.encoded_len() as u64).sum());
        Ok(Some(expanded))
    }

    /// Caches the bases of the next entries, in parallel. Apply meets any failure again.
    fn read_bases_after(&self, store: &Store, at: LogPosition) {
        let entries = self.engine.read_log(at.index + 1, u64::MAX, READAHEAD_LOG_BYTES);
        let mut left = READAHEAD_VALUE_BYTES.min(self.engine.memory_bytes() / 16);
        let mut bases = Vec::new();
        for entry in entries.into_iter().flatten().filter(|entry| is_delta_txn(&entry.body)) {
            if let Ok(Some(Command::DeltaTxn(txn))) =
                Proposal::decode(entry.body).map(|proposal| proposal.command)
            {
                let Some(rest) = left.checked_sub(txn.plain_bytes()) else { break };
                left = rest;
                bases.extend(store.uncached_bases(txn.bases()));
            }
        }
        // Neighbors share frames.
        bases.sort_unstable();
        bases.dedup();
        std::thread::scope(|scope| {
            for part in bases.chunks(bases.len().div_ceil(READAHEAD_THREADS).max(1)) {
                let thread = std::thread::Builder::new().name("rusd-readahead".into());
                let _ = thread.spawn_scoped(scope, || store.cache_bases(part));
            }
        });
    }
}
