//! The log entries after the salvaged state. The most up-to-date log counts to its end, as in a
//! forced start, because any of its entries may have been acknowledged.

use super::keys::{Judgement, KeyStatus, Verdict};
use crate::command::operation::Operation;
use crate::command::proposal::Command;
use crate::command::{Proposal, Txn, is_intact};
use crate::engine::remains::Remains;
use crate::error::StorageError;
use crate::mvcc::in_range;
use crate::raft::log_store::decode_payload;
use crate::raft::types::Payload;
use crate::types::LogPosition;
use bytes::Bytes;
use prost::Message;

pub struct Tail {
    pub entries: Vec<(LogPosition, Payload)>,
    /// Whether no later entry can have been acknowledged.
    pub is_complete: bool,
}

impl Tail {
    /// The entries from index `first` on, up to the first one that is lost.
    pub fn read(all: &[Remains], first: u64) -> Result<Self, StorageError> {
        let mut ranked: Vec<&Remains> = all.iter().collect();
        ranked.sort_by_key(|remains| remains.last_entry());
        let best = ranked.pop().expect("there is a directory");
        let mut log = best.entries(first)?;
        for other in ranked.into_iter().rev() {
            // Two logs that share an entry share all before it.
            let mut agrees = false;
            for (index, entry) in other.entries(first)?.into_iter().rev() {
                agrees |= all.iter().any(|remains| remains.is_committed(entry.position))
                    || log.get(&index).is_some_and(|known| known.position == entry.position);
                if agrees {
                    log.insert(index, entry);
                }
            }
        }
        let decoded = (first..).map_while(|index| {
            let entry = log.remove(&index)?;
            let payload = decode_payload(entry.body)?;
            payload
                .command
                .iter()
                .all(|it| is_intact(it.bytes()))
                .then_some((entry.position, payload))
        });
        let entries: Vec<_> = decoded.collect();
        let committed = all.iter().flat_map(|remains| remains.committed.values().copied());
        let applied = all.iter().flat_map(|it| &it.frames).map(|frame| frame.span().last.index);
        let last = committed.chain(applied).chain(best.last_entry().map(|last| last.index)).max();
        // A majority has each acknowledged entry, so an intact log that lags vouches for nothing.
        let intact = || all.iter().filter(|it| it.knows_end);
        let is_current = intact().any(|it| it.last_entry() == best.last_entry());
        let is_end_known = intact().count() * 2 + usize::from(is_current) > all.len();
        let is_complete = last < Some(first + entries.len() as u64) && is_end_known;
        Ok(Self { entries, is_complete })
    }

    /// Marks the keys that these entries may change, for a state to which they cannot be applied.
    pub fn cast_doubt(&self, judged: &mut Judgement) {
        for command in self.entries.iter().filter_map(|(_, payload)| payload.command.as_ref()) {
            match Proposal::decode(command.bytes().clone()).ok().and_then(|it| it.command) {
                Some(Command::Put(put)) => judged.doubt_put(&put.key),
                Some(Command::DeleteRange(delete)) => judged.doubt(&delete.key, &delete.range_end),
                Some(Command::Txn(txn)) => judged.doubt_txn(&txn),
                Some(Command::DeltaTxn(delta)) => judged.doubt_txn(&delta.txn.unwrap_or_default()),
                Some(Command::LeaseRevoke(_) | Command::LeaseExpire(_)) => {
                    for status in judged.keys.values_mut().filter(|status| status.lease != 0) {
                        status.doubt();
                    }
                }
                Some(_) => {}
                None => judged.doubt(b"\0", b"\0"),
            }
        }
    }
}

impl KeyStatus {
    fn doubt(&mut self) {
        if self.verdict == Verdict::Current {
            self.verdict = Verdict::Uncertain;
        }
    }
}

impl Judgement {
    fn doubt(&mut self, key: &[u8], end: &[u8]) {
        let from = self.keys.range_mut(Bytes::copy_from_slice(key)..);
        for (_, status) in from.take_while(|(found, _)| in_range(found, key, end)) {
            status.doubt();
        }
    }

    fn doubt_put(&mut self, key: &Bytes) {
        let absent =
            KeyStatus { verdict: Verdict::Deleted, revision: 0, lease: 0, dead_through: None };
        let status = self.keys.entry(key.clone()).or_insert(absent);
        if status.verdict == Verdict::Deleted {
            status.verdict = Verdict::Outdated;
        }
        status.doubt();
    }

    fn doubt_txn(&mut self, txn: &Txn) {
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.operation {
                Some(Operation::Put(put)) => self.doubt_put(&put.key),
                Some(Operation::DeleteRange(delete)) => self.doubt(&delete.key, &delete.range_end),
                Some(Operation::Txn(nested)) => self.doubt_txn(&nested.0),
                Some(Operation::Range(_) | Operation::Overdraft(_)) | None => {}
            }
        }
    }
}
