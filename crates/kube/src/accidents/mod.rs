//! Accidents: bursts of related deletions and deletion marks, across namespaces and scopes.
//!
//! The store does not know who deleted an object, so that is inferred in three steps:
//!
//! | step | the caller | result |
//! |---|---|---|
//! | [`History::add`] | passes all changes | the *removals*: when objects were marked or deleted |
//! | [`History::describe`] | reads each one's last state | its owners and references (`facts.rs`) |
//! | [`History::group`] | | the accident of each, unless it is routine (`group.rs`) |

mod facts;
mod group;
mod summary;

pub use facts::release_of;
pub use summary::{COMPACTION_KEY, Reach, Summary, undo_command};

use crate::kinds::Trait;
use crate::{Encoding, Key, encoding, is_marked, metadata};
use facts::Facts;
use std::collections::HashMap;

/// The longest pause within a burst. Members sample the time only every 5 seconds.
const MAX_PAUSE_MS: u64 = 7000;
/// The same where no times are known.
const MAX_PAUSE_REVISIONS: u64 = 200;
/// Kubernetes has no longer keys.
const MAX_KEY_BYTES: usize = 1024;

/// The end of one object.
#[derive(Default)]
pub struct Removal {
    /// The object's key.
    pub key: Vec<u8>,
    /// The revision that marked it, or else deleted it.
    pub began: i64,
    /// The last revision at which the accident had not touched it.
    pub intact_at: i64,
    /// The first revision of its accident; `None` for routine work of a controller.
    pub accident: Option<i64>,
    deleted: Option<i64>,
    /// When the key held an unmarked object again.
    returned: Option<i64>,
    /// Whether no other removal has caused it.
    is_direct: bool,
    facts: Facts,
}

impl Removal {
    /// Whether it still had its mark at the end of the history.
    pub fn is_terminating(&self) -> bool {
        self.deleted.is_none() && self.returned.is_none()
    }

    /// Whether it was marked before the history begins, so that its intact state is unknown.
    pub fn is_truncated(&self) -> bool {
        self.facts.was_marked
    }
}

/// The removals in a span of revisions.
#[derive(Default)]
pub struct History {
    /// Oldest first.
    pub removals: Vec<Removal>,
    /// The revision after which they are complete.
    pub oldest: i64,
    prefix: String,
    capacity: usize,
    /// The removals whose object has not returned, by key.
    open: HashMap<Vec<u8>, usize>,
    /// The last update of each Helm release whose records are encrypted: the key and the revision.
    release_updates: HashMap<u64, (Vec<u8>, i64)>,
    /// Revisions, each with the Unix milliseconds by which it was written.
    times: Vec<(i64, i64)>,
    has_given_times: bool,
}

impl History {
    /// Starts after the revision `oldest`, and keeps at most the newest `capacity` removals.
    /// Without `times`, the control plane's leases serve as the clock.
    pub fn new(prefix: &str, oldest: i64, capacity: usize, times: Vec<(i64, i64)>) -> Self {
        let has_given_times = !times.is_empty();
        Self { prefix: prefix.into(), oldest, capacity, times, has_given_times, ..Self::default() }
    }

    /// Takes the next change. A deletion has no value.
    pub fn add(&mut self, key: &[u8], revision: i64, value: Option<&[u8]>) {
        let Some(parsed) = Key::parse(&self.prefix, key) else { return };
        if revision <= self.oldest || key.len() > MAX_KEY_BYTES {
            return;
        }
        if parsed.is_transient() {
            return self.read_clock(&parsed, revision, value.unwrap_or_default());
        }
        let began = self.hidden_mark(&parsed, key, revision, value).unwrap_or(revision);
        let deleted = value.is_none().then_some(revision);
        let is_intact = value.is_some_and(|value| !metadata(value).is_ok_and(|it| is_marked(&it)));
        if is_intact {
            if let Some(index) = self.open.remove(key) {
                self.removals[index].returned = Some(revision);
            }
        } else if let Some(index) = self.open.get(key) {
            self.removals[*index].deleted = deleted;
        } else {
            self.open.insert(key.to_vec(), self.removals.len());
            let key = key.to_vec();
            let intact_at = began - 1;
            self.removals.push(Removal { key, began, intact_at, deleted, ..Removal::default() });
            if self.removals.len() > self.capacity {
                self.forget_oldest();
            }
        }
    }

    fn forget_oldest(&mut self) {
        let count = self.removals.len().div_ceil(4);
        self.oldest = self.removals.drain(..count).fold(self.oldest, |at, old| at.max(old.began));
        self.open.retain(|_, index| index.checked_sub(count).map(|new| *index = new).is_some());
    }

    fn read_clock(&mut self, key: &Key<'_>, revision: i64, value: &[u8]) {
        if !self.has_given_times
            && (key.directory, key.namespace) == ("leases", Some("kube-system"))
            && self.times.len() < self.capacity
            && let Some(time) = facts::unix_ms(&facts::decode(value)["spec"]["renewTime"])
            && self.times.last().is_none_or(|(_, last)| time >= last + 1000)
        {
            self.times.push((revision, time));
        }
    }

    /// Helm deletes the record that it has updated last only in an uninstall, so that update was
    /// the mark, even if encryption hides it.
    fn hidden_mark(
        &mut self,
        parsed: &Key<'_>,
        key: &[u8],
        revision: i64,
        value: Option<&[u8]>,
    ) -> Option<i64> {
        let release = facts::tag((parsed.namespace, facts::release_of(parsed)?));
        let Some(value) = value else {
            let (_, updated) = self.release_updates.get(&release).filter(|last| last.0 == key)?;
            // An uninstall deletes a chart's objects right after the mark, and then the records.
            let since = &self.removals[self.removals.partition_point(|it| it.began < *updated)..];
            let mut others = since.iter().filter(|it| self.key(it).directory != parsed.directory);
            let first = others.clone().find(|it| !self.key(it).has(Trait::Derived))?;
            let last = others.next_back()?;
            let namespace = format!("{}namespaces/{}", self.prefix, parsed.namespace?);
            let is_uninstall = !self.open.contains_key(namespace.as_bytes())
                && self.are_close(*updated, first.began)
                && self.are_close(last.deleted.unwrap_or(revision), revision);
            return is_uninstall.then_some(*updated);
        };
        if encoding(value) == Encoding::Encrypted && self.release_updates.len() < self.capacity {
            self.release_updates.insert(release, (key.to_vec(), revision));
        }
        None
    }

    /// Takes the state of `removals[index]` at its `intact_at`.
    pub fn describe(&mut self, index: usize, create_revision: i64, value: &[u8]) {
        let facts = Facts::read(&self.key(&self.removals[index]), create_revision, value);
        self.removals[index].facts = facts;
    }

    /// Whether two revisions may belong to one burst.
    pub fn are_close(&self, one: i64, other: i64) -> bool {
        match self.time_ms(one).zip(self.time_ms(other)) {
            Some((one, other)) => one.abs_diff(other) <= MAX_PAUSE_MS,
            None => one.abs_diff(other) <= MAX_PAUSE_REVISIONS,
        }
    }

    fn time_ms(&self, revision: i64) -> Option<i64> {
        let index = self.times.partition_point(|(sampled, _)| *sampled < revision);
        let sample = self.times.get(index).or(self.times.last());
        sample.filter(|_| index > 0).map(|(_, time)| *time)
    }

    fn key<'a>(&self, removal: &'a Removal) -> Key<'a> {
        Key::parse(&self.prefix, &removal.key).expect("it was parsed when it was added")
    }
}
