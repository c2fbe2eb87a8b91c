//! Change feed for continuous backup: the changes of leases, users, limits, members and compactions
//! that are not uploaded yet. Changes of keys are not queued, because MVCC history has them.
//!
//! The feed survives a restart without a file of its own. While it is enabled, each stored delta is
//! stamped with its revision, and each image carries the queue. Older releases ignore both, and
//! what they write has no stamp, so recovery knows from where on the queue is complete.
//!
//! It also records an epoch for each Raft term: where the term began, and the random number of its
//! first proposal. Copies of a cluster reach the same terms and indexes with different entries, but
//! never with the same number. So a log index and that number identify the whole history up to it.

mod queue;

use crate::command::state::{self, Change, Delta, Epoch, QueuedChange, delta};
use crate::types::LogPosition;
use prost::Message;
use queue::Queue;

/// Memory limit of the queue. Beyond it the oldest changes are dropped, and the backup has a gap.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The limit during an outage. It is lower because each image that is stored meanwhile has a copy.
const OUTAGE_BYTES_MAX: usize = 16 << 20;
/// Memory limit for expanding patches, in case [`Feed::split`] finds no place.
const EXPANDED_BYTES_MAX: usize = 256 << 20;
/// Number of terms after which an upload can still be recognized as this cluster's.
const EPOCHS_MAX: usize = 64;

/// The newest applied entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeedHead {
    /// Its position.
    pub position: LogPosition,
    /// The revision after it.
    pub revision: i64,
    /// Roughly the bytes of all commands and queued changes since the state was loaded.
    pub bytes: u64,
}

/// The queue and the epochs.
#[derive(Debug, Default)]
pub struct Feed {
    head: FeedHead,
    /// Index of the entry that is being applied.
    applying: u64,
    /// The queue has every change of the entries after this index.
    complete_after: u64,
    queue: Queue,
    /// Consecutive terms, the newest last. That is the head's term, or else there are none.
    epochs: Vec<Epoch>,
    /// History up to this revision may be gone, whatever the backup holds.
    erased: i64,
    /// Whether the stored state has no feed, or deltas without a stamp.
    needs_image: bool,
    /// During recovery: the index of the image that the previous delta belongs to, if any.
    follows_image: Option<u64>,
}

impl Feed {
    /// The newest applied entry.
    pub fn head(&self) -> FeedHead {
        self.head
    }

    /// The epoch that identifies this history at `index`; `None` if it is not known.
    pub fn epoch(&self, index: u64) -> Option<Epoch> {
        let epoch = self.epochs.iter().rfind(|epoch| epoch.first_index <= index)?;
        (index <= self.head.position.index && epoch.nonce != 0).then_some(*epoch)
    }

    /// The index after which no change is lost.
    pub fn complete_after(&self) -> u64 {
        self.complete_after
    }

    /// The changes of the entries after `after` and up to `last`; `None` if some are lost.
    pub fn changes(&self, after: u64, last: u64) -> Option<Vec<Change>> {
        let entries = self.queue.entries().iter().take_while(|entry| entry.index <= last);
        let wanted = entries.clone().filter(|entry| entry.index > after);
        let expanded: usize = wanted.map(QueuedChange::omitted_bytes).sum();
        if self.complete_after > after || expanded > EXPANDED_BYTES_MAX {
            return None;
        }
        let is_wanted = |change: &Option<Change>| change.as_ref().is_none_or(|at| at.index > after);
        queue::expand(entries).filter(is_wanted).collect()
    }

    /// The index and the revision at which the roles and users that changed after `after` exceed
    /// `bytes_max`. A segment should end there: they take much more memory than in the queue.
    pub fn split(&self, after: u64, bytes_max: usize) -> Option<(u64, i64)> {
        let mut bytes = 0;
        let entries = self.queue.entries().iter();
        let last =
            entries.filter(|entry| entry.index > after && entry.subject != 0).find(|entry| {
                bytes += entry.delta.len() + entry.omitted_bytes();
                bytes > bytes_max && self.epoch(entry.index).is_some()
            })?;
        Some((last.index, last.revision))
    }

    /// Disowns all earlier uploads, in a copy of a member.
    pub fn forget_epochs(&mut self) {
        self.epochs.clear();
    }

    /// Drops the changes up to `index`, which are uploaded.
    pub fn release(&mut self, index: u64) {
        while self.queue.entries().front().is_some_and(|entry| entry.index <= index) {
            self.drop_oldest();
        }
    }

    /// Drops the oldest changes, as far as the queue is too large to keep through an outage.
    pub fn trim(&mut self) {
        while self.queue.bytes() > OUTAGE_BYTES_MAX {
            self.drop_oldest();
        }
    }

    /// Queues a delta of the entry that is being applied.
    pub(crate) fn add(&mut self, delta: &Delta) {
        self.push(self.applying, delta);
    }

    fn push(&mut self, index: u64, delta: &Delta) {
        let change =
            Change { index, revision: delta.revision, delta: delta.encode_to_vec().into() };
        self.enqueue(change, queue::subject_of(delta));
    }

    fn enqueue(&mut self, change: Change, subject: u32) {
        self.head.bytes += self.queue.push(change, subject) as u64;
        while self.queue.bytes() > QUEUE_BYTES_MAX {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        self.complete_after = self.complete_after.max(self.queue.pop().unwrap_or(0));
    }

    /// Notes an entry that is about to be applied. `nonce` is its proposal's random number, or 0.
    /// A `forced` entry founds a new cluster, to which earlier uploads do not belong. Returns the
    /// epochs if they have changed and must be stored.
    pub(crate) fn begin(
        &mut self,
        at: LogPosition,
        nonce: u64,
        forced: bool,
    ) -> Option<Vec<Epoch>> {
        self.applying = at.index;
        if forced {
            self.epochs.clear();
        }
        if forced || at.term != self.head.position.term {
            self.epochs.drain(..self.epochs.len().saturating_sub(EPOCHS_MAX - 1));
            self.epochs.push(Epoch { term: at.term, first_index: at.index, nonce });
        } else {
            self.epochs.last_mut().filter(|epoch| epoch.nonce == 0 && nonce != 0)?.nonce = nonce;
        }
        Some(self.epochs.clone())
    }

    /// Notes that an entry of `bytes` is applied, or where a recovered state ends.
    pub(crate) fn end(&mut self, position: LogPosition, revision: i64, bytes: u64) {
        // Terms have passed while the feed was disabled.
        if self.epochs.last().is_some_and(|epoch| epoch.term != position.term) {
            self.epochs.clear();
        }
        self.head = FeedHead { position, revision, bytes: self.head.bytes + bytes };
    }

    /// After recovery: the revision to prune at. It is below `compacted` if the backup holds the
    /// history after `held_after`, and nothing has written to the store without that hold.
    pub(crate) fn prunable(&mut self, compacted: i64, held_after: Option<i64>) -> i64 {
        self.needs_image = self.erased == i64::MAX;
        self.erased = compacted.min(self.erased.max(held_after.unwrap_or(i64::MAX)));
        self.erased
    }

    /// Whether an image must be stored now, so that the next recovery can rely on the hold.
    pub(crate) fn take_needs_image(&mut self) -> bool {
        std::mem::take(&mut self.needs_image)
    }

    /// The stored form, for an image. To older releases the queue begins after the last patch.
    pub(crate) fn image(&self) -> state::Feed {
        let entries = self.queue.entries();
        let last_patch = entries.iter().rposition(|entry| entry.omitted_bytes() > 0);
        let count = last_patch.map_or(0, |at| at + 1);
        state::Feed {
            complete_after: self.complete_after.max(last_patch.map_or(0, |at| entries[at].index)),
            changes: queue::expand(entries.range(count..)).flatten().collect(),
            epochs: self.epochs.clone(),
            erased: self.erased,
            earlier: entries.range(..count).cloned().collect(),
            earlier_after: self.complete_after,
        }
    }

    fn load(&mut self, stored: &state::Feed) {
        self.epochs.clone_from(&stored.epochs);
        self.erased = stored.erased;
        self.complete_after =
            if stored.earlier.is_empty() { stored.complete_after } else { stored.earlier_after };
        for (entry, change) in stored.earlier.iter().zip(queue::expand(stored.earlier.iter())) {
            match change {
                Some(change) => self.enqueue(change, entry.subject),
                None => self.complete_after = self.complete_after.max(stored.complete_after),
            }
        }
        for change in &stored.changes {
            self.enqueue(change.clone(), queue::subject_of_stored(change));
        }
    }

    /// Rebuilds the feed from the stored deltas, in log order.
    pub(crate) fn recover(&mut self, index: u64, stored: &Delta) {
        let follows_image = std::mem::take(&mut self.follows_image);
        match &stored.delta {
            Some(delta::Delta::Image(image)) => {
                *self = Self {
                    complete_after: index,
                    follows_image: Some(index),
                    erased: i64::MAX,
                    ..Self::default()
                };
                if let Some(feed) = &image.feed {
                    self.load(feed);
                }
            }
            // The rest of a stored image.
            Some(delta::Delta::Limits(_) | delta::Delta::CompactedRange(_))
                if follows_image == Some(index) && stored.revision == 0 =>
            {
                self.follows_image = follows_image
            }
            _ if !stored.epochs.is_empty() => self.epochs.clone_from(&stored.epochs),
            _ if stored.revision == 0 => {
                self.release(index);
                (self.complete_after, self.erased) = (index, i64::MAX);
            }
            _ => self.push(index, stored),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::state::Image;

    impl Feed {
        fn fingerprint(&self, index: u64) -> Option<u64> {
            self.epoch(index).map(|epoch| epoch.nonce)
        }
    }

    fn revoked(id: i64, revision: i64) -> Delta {
        Delta { revision, ..Delta::of(delta::Delta::RevokedLease(id)) }
    }

    fn indexes(feed: &Feed, after: u64) -> Option<Vec<u64>> {
        Some(feed.changes(after, u64::MAX)?.iter().map(|change| change.index).collect())
    }

    fn apply(feed: &mut Feed, term: u64, index: u64, nonce: u64) {
        feed.begin(LogPosition { term, index }, nonce, false);
        feed.end(LogPosition { term, index }, 1, 0);
    }

    #[test]
    fn copies_that_diverge_have_different_fingerprints() {
        let [mut original, mut copy] = [Feed::default(), Feed::default()];
        for feed in [&mut original, &mut copy] {
            [(1, 0), (2, 11), (3, 12)]
                .into_iter()
                .for_each(|(at, nonce)| apply(feed, 1, at, nonce));
        }
        apply(&mut original, 1, 4, 13);
        apply(&mut copy, 2, 4, 0);
        assert_eq!((original.fingerprint(4), copy.fingerprint(4)), (Some(11), None));
        apply(&mut copy, 2, 5, 21);
        assert_eq!(
            [3, 4, 5, 6].map(|at| copy.fingerprint(at)),
            [Some(11), Some(21), Some(21), None]
        );
        copy.begin(LogPosition { term: 3, index: 6 }, 0, true);
        assert_eq!(copy.fingerprint(3), None, "a forced cluster disowns earlier uploads");
    }

    #[test]
    fn a_term_whose_start_was_missed_has_no_fingerprint() {
        let mut feed = Feed::default();
        apply(&mut feed, 1, 1, 11);
        feed.end(LogPosition { term: 2, index: 9 }, 1, 0);
        apply(&mut feed, 2, 10, 21);
        assert_eq!((feed.fingerprint(1), feed.fingerprint(10)), (None, None));
    }

    #[test]
    fn recovery_knows_from_where_on_the_queue_is_complete() {
        let mut before = Feed::default();
        (1..=3).for_each(|index| before.push(index, &revoked(7, 2)));
        before.release(1);
        let image = |feed| Image { feed, limits: vec![Default::default()], ..Image::default() };
        let mut feed = Feed::default();
        image(Some(before.image())).stored().for_each(|delta| feed.recover(4, &delta));
        feed.recover(4, &revoked(8, 2));
        assert_eq!((indexes(&feed, 0), indexes(&feed, 1)), (None, Some(vec![2, 3, 4])));
        // What an older release writes.
        feed.recover(5, &revoked(9, 0));
        assert_eq!((indexes(&feed, 4), indexes(&feed, 5)), (None, Some(vec![])));
        image(None).stored().for_each(|delta| feed.recover(8, &delta));
        assert_eq!((indexes(&feed, 7), indexes(&feed, 8)), (None, Some(vec![])));
    }

    #[test]
    fn the_hold_counts_only_if_every_writer_has_kept_it() {
        let prunable = |deltas: &[Delta], held_after| {
            let mut feed = Feed::default();
            deltas.iter().for_each(|delta| feed.recover(1, delta));
            (feed.prunable(50, held_after), feed.take_needs_image())
        };
        let image = |erased: Option<i64>| {
            let feed = erased.map(|erased| state::Feed { erased, ..Default::default() });
            Delta::of(delta::Delta::Image(Image { feed, ..Image::default() }))
        };
        assert_eq!(prunable(&[revoked(7, 2)], Some(10)), (10, false));
        assert_eq!(prunable(&[revoked(7, 2)], Some(90)), (50, false));
        assert_eq!(prunable(&[revoked(7, 2)], None), (50, false));
        assert_eq!(prunable(&[image(Some(30))], Some(10)), (30, false));
        assert_eq!(prunable(&[image(Some(5)), revoked(7, 0)], Some(10)), (50, true));
        assert_eq!(prunable(&[image(None), revoked(7, 2)], Some(10)), (50, true));
    }

    #[test]
    fn a_full_queue_drops_its_oldest_changes() {
        let mut feed = Feed::default();
        let count = (QUEUE_BYTES_MAX / queue::OVERHEAD_BYTES) as u64;
        (1..=count).for_each(|index| feed.push(index, &revoked(7, 2)));
        assert!(feed.queue.bytes() <= QUEUE_BYTES_MAX);
        feed.trim();
        assert!(feed.queue.bytes() <= OUTAGE_BYTES_MAX);
        assert_eq!((indexes(&feed, 0), indexes(&feed, count - 1)), (None, Some(vec![count])));
    }

    #[test]
    fn a_growing_user_takes_linear_memory_and_survives_a_restart() {
        let user = |count: u64| {
            let roles = (0..count).rev().map(|number| format!("{number:0100}")).collect();
            let user = state::User { name: "user".into(), roles, ..Default::default() };
            let change = Some(state::auth_change::Change::User(user));
            let change = delta::Delta::Auth(state::AuthChange { revision: count, change });
            Delta { revision: count as i64, ..Delta::of(change) }
        };
        let mut before = Feed::default();
        for index in 1..=700 {
            apply(&mut before, 1, index, 11);
            before.add(&user(index));
        }
        let stored = before.image();
        assert!(stored.encoded_len() < 300_000, "{}", stored.encoded_len());
        assert_eq!((stored.complete_after, stored.changes.len()), (700, 0), "for older releases");
        let mut feed = Feed::default();
        feed.load(&stored);
        feed.end(before.head.position, 700, 0);
        let mut after = 0;
        while after < 700 {
            let (last, _) = feed.split(after, 1 << 20).unwrap_or((700, 700));
            let changes = feed.changes(after, last).expect("none is lost");
            assert!(changes.iter().map(|change| change.delta.len()).sum::<usize>() < 2 << 20);
            let expected = (after + 1..=last).map(|index| user(index).encode_to_vec());
            assert!(changes.into_iter().map(|change| change.delta).eq(expected));
            feed.release(last);
            after = last;
        }
    }
}
