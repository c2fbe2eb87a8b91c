//! Applies the source's changes as they happen.
//!
//! The target gets one transaction at a time. It holds all the source's transactions that have
//! arrived meanwhile, so the copier keeps up however slow a commit is. The target thus skips some
//! states of the source, but never shows one that the source did not have. The exception is a
//! transaction that is too large for the target, and the record says so while it is split.

use super::feed::{Feed, POLL_INTERVAL, event_bytes, revision};
use super::leases::Leases;
use super::metrics::Metrics;
use super::side::Side;
use super::source::Source;
use super::target::{Target, TxnLimit, delete, put};
use super::{Step, Stop, lineage};
use rusd_client::pb::Event;
use rusd_client::pb::event::EventType;
use rusd_gocompat::quote;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// How often the source's revision is sampled. This is the resolution of the lag.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Samples that the target has not reached yet. Beyond this many, the lag is overestimated.
const MAX_SAMPLES: usize = 4096;
/// How often the record is written while nothing changes, and unused leases are removed.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Applies a feed of the source to a target that is exact.
pub struct Follower<'a> {
    source: &'a Source<'a>,
    side: &'a Side<'a>,
    feed: Feed<'a>,
    /// A client's write after this revision is an error.
    pub frozen_at: Option<i64>,
    /// Whether [`Self::run`] returns before it applies a change.
    pub ends_at_first_change: bool,
    /// The keys that were written or deleted.
    pub written: u64,
}

impl<'a> Follower<'a> {
    /// `will_freeze` must be set if [`Self::frozen_at`] will be.
    pub async fn open(
        source: &'a Source<'a>,
        target: &Target<'_>,
        will_freeze: bool,
    ) -> Step<Self> {
        assert!(target.record.is_exact, "changes are applied only to a complete copy");
        let side = source.live().expect("the flags allow only a cluster");
        let feed = Feed::open(side, target.record.revision, will_freeze).await?;
        Ok(Self { source, side, feed, frozen_at: None, ends_at_first_change: false, written: 0 })
    }

    /// Applies all changes up to a revision of the source, or more.
    pub async fn catch_up(
        &mut self,
        target: &mut Target<'_>,
        leases: &mut Leases<'_>,
        revision: i64,
    ) -> Step {
        while target.record.revision < revision || !target.record.is_exact {
            self.feed.request_progress();
            self.step(target, leases, POLL_INTERVAL).await?;
        }
        Ok(())
    }

    /// Follows until an error.
    pub async fn run(
        mut self,
        target: &mut Target<'_>,
        leases: &mut Leases<'_>,
        metrics: &Metrics,
    ) -> Step {
        // Revisions of the source, each with a time at which it had no later one.
        let mut samples: VecDeque<(i64, i64)> = VecDeque::new();
        let mut sampled_at = Instant::now() - SAMPLE_INTERVAL;
        let mut heartbeat_at = Instant::now();
        loop {
            if sampled_at.elapsed() >= SAMPLE_INTERVAL {
                let time_ms = chrono::Utc::now().timestamp_millis();
                let issued = self.side.revision().await?;
                sampled_at = Instant::now();
                if samples.len() < MAX_SAMPLES {
                    samples.push_back((issued, time_ms));
                }
                target.record.issued = target.record.issued.max(issued);
                self.feed.request_progress();
                target.check_guard(None).await?;
            }
            self.step(target, leases, SAMPLE_INTERVAL).await?;
            if self.ends_at_first_change && !self.feed.events().is_empty() {
                return Ok(());
            }
            target.trim_history().await?;
            let record = &mut target.record;
            while let Some((_, time_ms)) = samples.pop_front_if(|it| it.0 <= record.revision) {
                record.time_ms = time_ms;
            }
            metrics.update(record, std::mem::take(&mut self.written));
            if heartbeat_at.elapsed() >= HEARTBEAT_INTERVAL {
                lineage::note_log_position(self.side, record).await?;
                target.commit(Vec::new()).await?;
                leases.sweep(target).await?;
                heartbeat_at = Instant::now();
            }
        }
    }

    /// Applies one transaction's worth of changes. If there are none, it waits up to `wait`.
    async fn step(
        &mut self,
        target: &mut Target<'_>,
        leases: &mut Leases<'_>,
        wait: Duration,
    ) -> Step {
        let (limit, batch_limit) = (target.limit(), target.batch_limit());
        let ready = |feed: &Feed<'_>| next_txn(feed.events(), feed.complete, limit, batch_limit);
        self.feed.receive_ready()?;
        if ready(&self.feed) == 0 {
            self.feed.receive(wait).await?;
        }
        let count = if self.ends_at_first_change { 0 } else { ready(&self.feed) };
        let events = Vec::from_iter((0..count).map_while(|_| self.feed.pop()));
        let last = events.last().map(revision);
        let mut changes = BTreeMap::new();
        for event in events {
            check_frozen(&event, self.frozen_at)?;
            let is_put = event.r#type() == EventType::Put;
            let kv = event.kv.unwrap_or_default();
            changes.insert(kv.key.clone(), is_put.then_some(kv));
        }
        // This may write the record, so it comes before the record describes the changes.
        let needed = changes.values().flatten().map(|kv| kv.lease).collect();
        leases.prepare(Some(self.source), target, needed).await?;

        let record = &mut target.record;
        let next = self.feed.events().front().map(revision);
        record.revision = next.map_or(self.feed.complete, |next| self.feed.complete.min(next - 1));
        record.issued = record.issued.max(record.revision);
        let Some(last) = last else { return Ok(()) };
        record.is_exact = last <= record.revision;
        self.written += changes.len() as u64;
        let op = |(key, kv)| match kv {
            Some(kv) => {
                record.note_put(&kv);
                put(key, kv.value, leases.on_target(kv.lease))
            }
            None => delete(key),
        };
        let ops = changes.into_iter().map(op).collect();
        target.commit(ops).await
    }
}

/// Fails for a client's write after `frozen_at`. The deletion of a leased key is taken for an
/// expiry, which no freeze prevents.
pub fn check_frozen(event: &Event, frozen_at: Option<i64>) -> Step {
    let was_leased = event.prev_kv.as_ref().is_some_and(|kv| kv.lease != 0);
    let is_expiry = event.r#type() == EventType::Delete && was_leased;
    match (&event.kv, frozen_at) {
        (Some(kv), Some(frozen_at)) if kv.mod_revision > frozen_at && !is_expiry => {
            Err(still_written(&kv.key))
        }
        _ => Ok(()),
    }
}

pub fn still_written(key: &[u8]) -> Stop {
    Stop::Failed(format!(
        "a client still writes to the source: it has changed {}. Stop it, or name its role in \
         --freeze-role",
        quote(key)
    ))
}

/// How many events the next transaction takes. These are whole revisions up to `batch_limit`. The
/// first revision may take up to `limit`, and only beyond that it is split. All events up to the
/// revision `complete` are known.
fn next_txn(
    events: &VecDeque<Event>,
    complete: i64,
    limit: TxnLimit,
    batch_limit: TxnLimit,
) -> usize {
    let mut whole = 0;
    let mut bytes = 0;
    for (index, event) in events.iter().enumerate() {
        bytes += event_bytes(event);
        let limit = if whole == 0 { limit } else { batch_limit };
        if index > 0 && (index >= limit.ops || bytes > limit.bytes) {
            return if whole == 0 { index } else { whole };
        }
        let is_last = match events.get(index + 1) {
            Some(next) => revision(next) != revision(event),
            None => revision(event) <= complete,
        };
        if is_last {
            whole = index + 1;
        }
    }
    whole
}

#[test]
fn a_revision_is_split_only_if_it_cannot_fit() {
    let taken = |revisions: &[i64], complete| {
        let event = |mod_revision: &i64| Event {
            kv: Some(rusd_client::pb::KeyValue {
                mod_revision: *mod_revision,
                ..Default::default()
            }),
            ..Event::default()
        };
        let limit = |ops| TxnLimit { ops, bytes: 1000 };
        next_txn(&revisions.iter().map(event).collect(), complete, limit(4), limit(3))
    };
    assert_eq!(taken(&[], 9), 0);
    assert_eq!(taken(&[1, 2, 3, 4], 4), 3);
    assert_eq!(taken(&[1, 1, 2, 2], 2), 2, "the second revision waits for the next transaction");
    assert_eq!(taken(&[1, 1, 1, 1, 2], 2), 4, "one revision may exceed a batch");
    assert_eq!(taken(&[1, 1, 1, 1, 1], 1), 4, "but not the target's limit");
    assert_eq!(taken(&[1, 1], 0), 0, "the rest may be in the next fragment");
    assert_eq!(taken(&[1, 2], 1), 1);
}
