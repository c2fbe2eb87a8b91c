//! Uploads segments, each from the position at which the previous one ended.
//!
//! A segment holds only applied entries, and its name both of its ends. So the late upload of a
//! deposed leader, or one whose response was lost, overwrites nothing and contradicts nothing.

use super::status::{Session, StepError, TICK};
use crate::backup::continuous::ArchiveError;
use crate::backup::continuous::names::{Cut, Kind, Object, Position, Timeline};
use crate::backup::continuous::segment::{SegmentHead, TimeSample};
use crate::backup::continuous::time::now_ms;
use crate::config::ContinuousConfig;
use crate::server::{Error, Server};
use rusd_network::pb::BackupProgress;
use rusd_storage::transfer::PinnedState;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Notify};

/// Interval between segments. It leaves 2 s for the upload, so that at most 5 s of writes are lost.
const SEGMENT_INTERVAL: Duration = Duration::from_secs(3);
/// A segment is cut earlier after this many bytes of writes.
const SEGMENT_BYTES: u64 = 8 << 20;
/// Interval between the empty segments that show that an idle cluster's backup is current.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// A clock that is at most this far behind the previous segment's is skew, and times do not
/// decrease. A larger step is kept, or one wrong clock would spoil all later times.
const SKEW_MS_MAX: i64 = 60_000;
/// The timeline is checked for other writers after 1, 4, 16, ... segments, with each base, and at
/// least this often.
const CHECK_FACTOR: u64 = 4;
pub const CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// First and longest delay after a failure.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));

/// Delays retries, and logs their errors once a minute.
#[derive(Default)]
pub struct Backoff {
    delay: Duration,
    logged: Option<Instant>,
}

impl Backoff {
    pub async fn after(&mut self, error: &StepError) {
        // A change of leader is no fault of the backup.
        let is_fault = !matches!(error, StepError::Server(_));
        if is_fault && self.logged.is_none_or(|at| at.elapsed() > IDLE_INTERVAL) {
            tracing::error!(%error, "continuous backup failed, and is retried");
            self.logged = Some(Instant::now());
        }
        self.delay = (self.delay * 2).clamp(RETRY_DELAYS.0, RETRY_DELAYS.1);
        tokio::time::sleep(self.delay).await;
    }
}

/// Where the next segment continues.
pub struct Chain {
    timeline: Timeline,
    /// `None` at the start of a timeline and after a gap: a base must come first.
    tip: Option<Cut>,
    /// `None` after a failure.
    session: Option<Session>,
    /// When the tip was cut in this term, and the feed's byte count then.
    last_cut: Option<(Instant, u64)>,
    uploads: u64,
    /// Other writers' segments before this index would have been seen.
    checked_index: u64,
    checked_at: Instant,
}

impl Chain {
    pub fn new(timeline: Timeline, tip: Option<Cut>, session: Session) -> Self {
        let checked_index = tip.map_or(0, |tip| tip.position.index);
        Self {
            timeline,
            tip,
            session: Some(session),
            last_cut: None,
            uploads: 0,
            checked_index,
            checked_at: Instant::now(),
        }
    }
}

/// A leader's uploader.
pub struct Uploader<'a> {
    pub server: &'a Arc<Server>,
    pub config: &'a ContinuousConfig,
    term: u64,
    chain: Mutex<Chain>,
    /// Notified when the chain has no tip.
    pub needs_base: Notify,
    /// Whether the latest work on bases has failed.
    pub is_base_failing: AtomicBool,
}

/// Whether a segment is part of this member's history; `None` if that is not known. Valid only
/// after a linearizable read that began after the segment was listed.
pub fn judge(server: &Server, segment: &Object) -> Option<bool> {
    let Position { index, fingerprint } = segment.cut.position;
    server.state.with_feed(|feed| match index > feed.head().position.index {
        true => Some(false),
        false => feed.epoch(index).map(|own| own.nonce == fingerprint),
    })
}

/// Reports that the changes after a revision are lost to the backup.
pub fn report_gap(server: &Server, after_revision: i64) {
    server.continuous.gaps.inc();
    tracing::error!(after_revision, "continuous backup has a gap, and continues with a new base");
}

impl<'a> Uploader<'a> {
    pub fn new(
        server: &'a Arc<Server>,
        config: &'a ContinuousConfig,
        term: u64,
        chain: Chain,
    ) -> Self {
        let (needs_base, is_base_failing) = (Notify::new(), AtomicBool::new(false));
        Self { server, config, term, chain: Mutex::new(chain), needs_base, is_base_failing }
    }

    /// The timeline, and the end of its newest segment.
    pub async fn tip(&self) -> (Timeline, Option<Cut>) {
        let chain = self.chain.lock().await;
        (chain.timeline, chain.tip)
    }

    /// Uploads segments until cancelled.
    pub async fn run(&self) {
        let mut backoff = Backoff::default();
        loop {
            let mut chain = self.chain.lock().await;
            let result = if self.is_due(&chain) { self.step(&mut chain).await } else { Ok(()) };
            drop(chain);
            match result {
                Ok(()) => {
                    backoff = Backoff::default();
                    tokio::time::sleep(TICK).await;
                }
                Err(error) => backoff.after(&error).await,
            }
        }
    }

    fn is_due(&self, chain: &Chain) -> bool {
        let Some(tip) = chain.tip else { return false };
        let Some((at, bytes)) = chain.last_cut.filter(|_| chain.session.is_some()) else {
            return true;
        };
        let head = self.server.state.with_feed(|feed| feed.head());
        // A compaction waits for the upload.
        let is_urgent = head.bytes.saturating_sub(bytes) >= SEGMENT_BYTES
            || self.server.state.store().compact_revision() > tip.revision
            || self.server.continuous.is_flushing();
        match head.position.index > tip.position.index {
            true => is_urgent || at.elapsed() >= SEGMENT_INTERVAL,
            false => at.elapsed() >= IDLE_INTERVAL,
        }
    }

    async fn step(&self, chain: &mut Chain) -> Result<(), StepError> {
        let head = self.server.state.with_feed(|feed| feed.head());
        match self.upload(chain, head.position.index, head.revision).await {
            Err(StepError::Archive(ArchiveError::HistoryLost)) => return Ok(()),
            uploaded => uploaded?,
        };
        chain.uploads += 1;
        if CHECK_FACTOR.pow(chain.uploads.ilog(CHECK_FACTOR)) == chain.uploads
            || chain.checked_at.elapsed() > CHECK_INTERVAL
        {
            chain.checked_at = Instant::now();
            self.check_for_other_writers(chain).await?;
        }
        Ok(())
    }

    /// Pins the state for a base, and ends a segment there.
    pub async fn cut_for_base(&self) -> Result<(Timeline, Cut, PinnedState), StepError> {
        let mut chain = self.chain.lock().await;
        let state = self.server.consensus.pinned_state().await?;
        let index = state.applied.unwrap_or_default().index;
        let cut = self.upload(&mut chain, index, state.revision()).await?;
        Ok((chain.timeline, cut, state))
    }

    /// Uploads the segment from the tip to an applied entry.
    async fn upload(&self, chain: &mut Chain, index: u64, revision: i64) -> Result<Cut, StepError> {
        let result = self.try_upload(chain, index, revision).await;
        match &result {
            Ok(cut) => self.publish(chain.timeline, *cut),
            Err(StepError::Archive(ArchiveError::HistoryLost)) => {
                chain.tip.into_iter().for_each(|tip| report_gap(self.server, tip.revision));
                self.restart(chain);
            }
            Err(_) => self.server.continuous.progress.lock().is_failing = true,
        }
        result
    }

    async fn try_upload(
        &self,
        chain: &mut Chain,
        index: u64,
        revision: i64,
    ) -> Result<Cut, StepError> {
        let (state, began) = (&self.server.state, Instant::now());
        if self.server.local_corruption.is_corrupt() {
            return Err(StepError::Corrupt);
        }
        let (head, epoch) = state.with_feed(|feed| (feed.head(), feed.epoch(index)));
        // A deposed leader may already have applied its successor's entries.
        let epoch = epoch.filter(|_| head.position.term == self.term).ok_or(Error::NotLeader)?;
        let position = Position { index, fingerprint: epoch.nonce };
        self.server.continuous.times.lock().polled(head.position.index, head.position.index);
        // A leader without a quorum can't know whether its state is still the current one.
        if chain.tip.is_none_or(|tip| tip.position == position) {
            self.confirm_leadership().await?;
        }
        let earliest = chain.tip.map(|tip| tip.time_ms + 1);
        let earliest = earliest.filter(|time_ms| time_ms - now_ms() < SKEW_MS_MAX).unwrap_or(0);
        let elapsed_ms = began.elapsed().as_millis() as i64;
        let time_ms = (now_ms() - elapsed_ms).max(earliest);
        let cut = Cut { position, revision, time_ms, term_start: epoch.first_index };
        let head_of_segment = match chain.tip {
            Some(tip) => self.head(tip, cut).ok_or(ArchiveError::HistoryLost)?,
            None => SegmentHead { after_revision: revision, ..SegmentHead::default() },
        };
        let from = chain.tip.map_or(Position::START, |tip| tip.position);
        let (object, store) =
            (Object::new(chain.timeline, Kind::Segment(from), cut), state.store());
        let session = self.session(chain).await?;
        session
            .run(move |archive, _| archive.upload_segment(&object, &head_of_segment, &store))
            .await?;
        if chain.tip.is_none() {
            // A successor may have listed the store before this upload, and begun another timeline.
            self.confirm_leadership().await?;
        }
        (chain.tip, chain.session) = (Some(cut), Some(session));
        chain.last_cut = Some((began, head.bytes));
        Ok(cut)
    }

    /// Fails if a later leader has committed an entry, which it does before it lists the store.
    async fn confirm_leadership(&self) -> Result<(), Error> {
        self.server.read.linearizable().await?;
        let term = self.server.state.with_feed(|feed| feed.head().position.term);
        if term == self.term { Ok(()) } else { Err(Error::NotLeader) }
    }

    /// Takes the chain's session, which is put back unless it fails.
    async fn session(&self, chain: &mut Chain) -> Result<Session, ArchiveError> {
        match chain.session.take() {
            Some(session) => Ok(session),
            None => Session::open(self.config, &self.server.continuous).await,
        }
    }

    fn head(&self, from: Cut, to: Cut) -> Option<SegmentHead> {
        let (after, last) = (from.position.index, to.position.index);
        let changes = self.server.state.with_feed(|feed| feed.changes(after, last))?;
        let end =
            TimeSample { time_ms: to.time_ms, index: last, revision: to.revision, is_late: false };
        let times = self.server.continuous.times.lock().between(after, end);
        Some(SegmentHead { after_revision: from.revision, times, changes })
    }

    fn publish(&self, timeline: Timeline, cut: Cut) {
        let has_base = self.server.continuous.is_base_verified.lock().is_some();
        let mut progress = self.server.continuous.progress.lock();
        if progress.timeline != timeline.0 {
            *progress = BackupProgress { timeline: timeline.0, ..BackupProgress::default() };
        }
        (progress.index, progress.fingerprint) = (cut.position.index, cut.position.fingerprint);
        (progress.revision, progress.is_failing) =
            (cut.revision, self.is_base_failing.load(Relaxed));
        if has_base {
            progress.uploaded_ms = cut.time_ms;
        }
    }

    fn restart(&self, chain: &mut Chain) {
        chain.tip = None;
        *self.server.continuous.is_base_verified.lock() = None;
        self.needs_base.notify_one();
    }

    /// Moves to a new timeline if a copy of this cluster writes to this one. Two copies that start
    /// at the same time both find their own history there.
    async fn check_for_other_writers(&self, chain: &mut Chain) -> Result<(), StepError> {
        let (timeline, from) = (chain.timeline, chain.checked_index);
        let session = self.session(chain).await?;
        let segments = session.run(move |archive, _| archive.segments_from(timeline, from)).await?;
        chain.session = Some(session);
        if self.leave_if_shared(chain, &segments).await? {
            return Ok(());
        }
        // A slow copy may still upload below the tip, so the first checks cover the whole term.
        if chain.uploads > CHECK_FACTOR.pow(2) {
            chain.checked_index = chain.tip.map_or(from, |tip| tip.position.index);
        }
        Ok(())
    }

    /// Whether only this cluster has written these segments of the current timeline. If not, the
    /// uploader moves to a new one.
    pub async fn owns(&self, segments: &[Object]) -> Result<bool, StepError> {
        Ok(!self.leave_if_shared(&mut *self.chain.lock().await, segments).await?)
    }

    async fn leave_if_shared(
        &self,
        chain: &mut Chain,
        segments: &[Object],
    ) -> Result<bool, StepError> {
        self.server.read.linearizable().await?;
        let is_shared = segments.iter().any(|segment| {
            segment.timeline == chain.timeline && judge(self.server, segment) == Some(false)
        });
        if is_shared {
            let (old, new) = (chain.timeline, Timeline::random(chain.timeline.lineage()));
            tracing::error!(%old, %new, "a copy of this cluster uploads to the same timeline; continuous backup moves to a new one");
            (chain.timeline, chain.uploads, chain.checked_index) = (new, 0, 0);
            self.server.continuous.gaps.inc();
            self.restart(chain);
        }
        Ok(is_shared)
    }
}
