//! Notices other writers on the target. If clients have moved to a mirror without a promotion,
//! the copier must stop, or it would overwrite what they write.

use super::feed::{Feed, POLL_INTERVAL};
use super::side::Side;
use super::{Step, Stop};
use rusd_client::pb::Event;
use rusd_client::pb::event::EventType;
use std::collections::VecDeque;

/// The commits that are remembered. Those that write only the record never get an event.
const MAX_COMMITS: usize = 1 << 16;

/// Compares the changes of the target's range with this copier's commits.
pub struct Guard<'a> {
    feed: Feed<'a>,
    /// The revisions of the latest commits, oldest first.
    commits: VecDeque<i64>,
    /// Whether a deletion may be the expiry of a lease.
    pub allows_deletions: bool,
}

impl<'a> Guard<'a> {
    async fn open(side: &'a Side<'a>, after: i64, allows_deletions: bool) -> Step<Self> {
        let feed = Feed::open(side, after, false).await?;
        Ok(Self { feed, commits: VecDeque::new(), allows_deletions })
    }

    pub fn note_commit(&mut self, revision: i64) {
        self.commits.push_back(revision);
        if self.commits.len() > MAX_COMMITS {
            self.commits.pop_front();
        }
    }

    /// A key that someone else has changed. It looks at the events that have arrived, or waits for
    /// all up to `revision`. No commit may be in flight.
    pub async fn foreign_key(&mut self, revision: Option<i64>) -> Step<Option<Vec<u8>>> {
        loop {
            while let Some(event) = self.next_ready()? {
                let is_expiry = self.allows_deletions && event.r#type() == EventType::Delete;
                let kv = event.kv.unwrap_or_default();
                if self.commits.binary_search(&kv.mod_revision).is_err() && !is_expiry {
                    return Ok(Some(kv.key));
                }
            }
            if revision.is_none_or(|revision| self.feed.complete >= revision) {
                return Ok(None);
            }
            self.feed.request_progress();
            self.feed.receive(POLL_INTERVAL).await?;
        }
    }

    fn next_ready(&mut self) -> Step<Option<Event>> {
        if self.feed.events().is_empty() {
            self.feed.receive_ready()?;
        }
        Ok(self.feed.pop())
    }
}

/// Starts a guard, and also returns a key that has changed after a revision.
pub async fn start<'a>(
    side: &'a Side<'a>,
    after: i64,
    allows_deletions: bool,
) -> Step<(Guard<'a>, Option<Vec<u8>>)> {
    let now = side.revision().await?;
    let mut guard = Guard::open(side, after, allows_deletions).await?;
    match guard.foreign_key(Some(now)).await {
        Err(Stop::Compacted) => {
            Ok((Guard::open(side, now, allows_deletions).await?, newer_key(side, after).await?))
        }
        changed => Ok((guard, changed?)),
    }
}

/// Finds a key that was written after a revision, without the history.
async fn newer_key(side: &Side<'_>, revision: i64) -> Step<Option<Vec<u8>>> {
    let mut listing = side.list(&side.keys.key, 0);
    while let Some(kv) = listing.next().await? {
        if kv.mod_revision > revision {
            return Ok(Some(kv.key));
        }
    }
    Ok(None)
}
