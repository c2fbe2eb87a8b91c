//! The feed's queue of changes.
//!
//! A delta has a whole role or user, so granting n permissions would queue n² of them. Only the
//! oldest queued change of such a *subject* is therefore kept whole. Each later one is a patch:
//!
//! ```text
//! delta:  margin | prefix | middle | suffix | margin
//! patch:  margin |          middle |          margin     the rest is as in the previous delta
//! ```

use crate::command::state::{Change, Delta, QueuedChange, auth_change, delta};
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, VecDeque};

/// Memory that a queued change takes besides its delta.
pub(super) const OVERHEAD_BYTES: usize = 80;
/// Covers the lengths and revisions at both ends of a delta, which differ each time.
const MARGIN_BYTES: usize = 20;
/// A smaller delta is not worth a patch.
const PATCHED_BYTES_MIN: usize = 256;

/// Changes in log order.
#[derive(Debug, Default)]
pub(super) struct Queue {
    entries: VecDeque<QueuedChange>,
    /// The sequence number of the oldest entry.
    first: usize,
    subjects: BTreeMap<u32, Subject>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Subject {
    /// The sequence numbers of its entries.
    entries: VecDeque<usize>,
    /// The whole delta of the last one.
    newest: Bytes,
}

impl Queue {
    /// Its memory, without one more copy of each subject.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn entries(&self) -> &VecDeque<QueuedChange> {
        &self.entries
    }

    /// Adds a change, and returns the memory that it takes. `subject` is from [`subject_of`].
    pub fn push(&mut self, Change { index, revision, delta }: Change, subject: u32) -> usize {
        let mut entry = QueuedChange { index, revision, delta, ..QueuedChange::default() };
        if subject != 0 && entry.delta.len() >= PATCHED_BYTES_MIN {
            entry.subject = subject;
            let subject = self.subjects.entry(subject).or_default();
            subject.entries.push_back(self.first + self.entries.len());
            let previous = std::mem::replace(&mut subject.newest, entry.delta.clone());
            entry.shrink(&previous);
        }
        let bytes = entry.delta.len() + OVERHEAD_BYTES;
        self.bytes += bytes;
        self.entries.push_back(entry);
        bytes
    }

    /// Drops the oldest change, and returns its index.
    pub fn pop(&mut self) -> Option<u64> {
        let oldest = self.entries.pop_front()?;
        self.first += 1;
        self.bytes -= oldest.delta.len() + OVERHEAD_BYTES;
        if let Some(subject) = self.subjects.get_mut(&oldest.subject) {
            subject.entries.pop_front();
            if let Some(number) = subject.entries.front() {
                let next = &mut self.entries[number - self.first];
                self.bytes += next.omitted_bytes();
                let delta = next.expand(&oldest.delta).expect("it was made from that delta");
                *next = QueuedChange { delta, prefix_bytes: 0, suffix_bytes: 0, ..*next };
            } else {
                self.subjects.remove(&oldest.subject);
            }
        }
        Some(oldest.index)
    }
}

/// Identifies the role or user that a delta replaces; 0 for other deltas. A collision only makes a
/// patch larger.
pub(super) fn subject_of(delta: &Delta) -> u32 {
    let Some(delta::Delta::Auth(auth)) = &delta.delta else { return 0 };
    match &auth.change {
        Some(auth_change::Change::Role(role)) => crc32c::crc32c(role.name.as_bytes()),
        Some(auth_change::Change::User(user)) => !crc32c::crc32c(user.name.as_bytes()),
        _ => 0,
    }
}

/// Like [`subject_of`], for an encoded delta.
pub(super) fn subject_of_stored(change: &Change) -> u32 {
    Delta::decode(change.delta.clone()).map_or(0, |delta| subject_of(&delta))
}

/// The whole changes of a queue's entries, from its oldest on; `None` for a malformed patch.
pub(super) fn expand<'a>(
    entries: impl Iterator<Item = &'a QueuedChange>,
) -> impl Iterator<Item = Option<Change>> {
    let mut newest = BTreeMap::<u32, Bytes>::new();
    entries.map(move |entry| {
        let delta = newest.entry(entry.subject).or_default();
        *delta = entry.expand(delta)?;
        Some(Change { index: entry.index, revision: entry.revision, delta: delta.clone() })
    })
}

impl QueuedChange {
    /// How much larger the whole delta is; 0 unless this is a patch.
    pub(super) fn omitted_bytes(&self) -> usize {
        self.prefix_bytes as usize + self.suffix_bytes as usize
    }

    fn shrink(&mut self, previous: &[u8]) {
        let Some(([_, old, _], [start, new, end])) = margins(previous).zip(margins(&self.delta))
        else {
            return;
        };
        let prefix = common_bytes(|size| old.chunks(size).zip(new.chunks(size)));
        let rest = &new[prefix..];
        let suffix = common_bytes(|size| old[prefix..].rchunks(size).zip(rest.rchunks(size)));
        self.delta = [start, &rest[..rest.len() - suffix], end].concat().into();
        // A stored delta is far below 4 GiB.
        self.prefix_bytes = prefix as u32;
        self.suffix_bytes = suffix as u32;
    }

    fn expand(&self, previous: &[u8]) -> Option<Bytes> {
        if self.omitted_bytes() == 0 {
            return Some(self.delta.clone());
        }
        let [_, old, _] = margins(previous)?;
        let [start, middle, end] = margins(&self.delta)?;
        let (prefix, rest) = old.split_at_checked(self.prefix_bytes as usize)?;
        let suffix = &rest[rest.len().checked_sub(self.suffix_bytes as usize)?..];
        Some([start, prefix, middle, suffix, end].concat().into())
    }
}

/// Splits off both margins.
fn margins(delta: &[u8]) -> Option<[&[u8]; 3]> {
    let (start, rest) = delta.split_first_chunk::<MARGIN_BYTES>()?;
    let (middle, end) = rest.split_last_chunk::<MARGIN_BYTES>()?;
    Some([start, middle, end])
}

/// Counts the bytes before the first difference. `pairs` yields chunks of a size: large ones are
/// compared much faster.
fn common_bytes<'a, I: Iterator<Item = (&'a [u8], &'a [u8])>>(pairs: impl Fn(usize) -> I) -> usize {
    [512, 1].into_iter().fold(0, |known, size| {
        let equal = pairs(size).skip(known).take_while(|(old, new)| old == new);
        known + equal.map(|(old, _)| old.len()).sum::<usize>()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn patches_expand_to_the_changes_that_were_queued(
            edits in vec(
                (0..3_usize, 0..2000_usize, 0..400_usize, vec(0..2_u8, 0..600), 0..3),
                0..40,
            ),
        ) {
            let mut queue = Queue::default();
            let mut model = VecDeque::new();
            let mut subjects = [const { Vec::new() }; 3];
            for (index, (subject, at, removed, inserted, pops)) in (1..).zip(edits) {
                let delta = &mut subjects[subject];
                delta.splice(at.min(delta.len())..delta.len().min(at + removed), inserted);
                let change = Change { index, revision: 1, delta: delta.clone().into() };
                queue.push(change.clone(), subject as u32);
                model.push_back(change);
                if pops == 0 {
                    prop_assert_eq!(queue.pop(), model.pop_front().map(|change| change.index));
                }
                prop_assert!(expand(queue.entries.iter()).eq(model.iter().cloned().map(Some)));
            }
            while queue.pop().is_some() {}
            prop_assert_eq!((queue.bytes, queue.subjects.len()), (0, 0));
        }
    }
}
