//! Uploads segments, each from the position at which the previous one ended.
//!
//! A segment holds only applied entries, and its name both of its ends. So the late upload of a
//! deposed leader, or one whose response was lost, overwrites nothing and contradicts nothing.

use super::history::{self, SEGMENT_BYTES, judge};
use super::status::{Session, StepError, TICK, is_damaged};
use super::supply::{Outcome, Wait};
use crate::{Error, Server};
use rusd_backup::continuous::ArchiveError;
use rusd_backup::continuous::catalog::ancestors;
use rusd_backup::continuous::names::{Cut, Object, Position, Timeline};
use rusd_backup::continuous::segment::TimeSample;
use rusd_backup::continuous::time::now_ms;
use rusd_config::ContinuousConfig;
use rusd_network::pb::BackupProgress;
use rusd_storage::transfer::PinnedState;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Notify};

/// Interval between segments. It leaves 2 s for the upload, so that at most 5 s of writes are lost.
const SEGMENT_INTERVAL: Duration = Duration::from_secs(3);
/// Interval between the empty segments that show that an idle cluster's backup is current.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// The newest segments are listed after the first and the fourth of a term, after every failure,
/// and each time that this many were uploaded.
const SEGMENTS_PER_CHECK: u64 = 8;
/// Interval between listings while another member should upload.
const SUPPLY_POLL_INTERVAL: Duration = Duration::from_secs(1);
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
    /// When the tip was cut, and the feed's byte count then; `None` if a segment is due at once.
    last_cut: Option<(Instant, u64)>,
    uploads: u64,
    /// Other writers' segments before this index would have been seen.
    checked_index: u64,
    /// The tip at the last check.
    checked_tip: Option<Position>,
    needs_check: bool,
    /// Set while this member lacks the changes after the tip.
    wait: Option<Wait>,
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
            checked_tip: tip.map(|tip| tip.position),
            needs_check: false,
            wait: None,
        }
    }
}

/// A leader's uploader.
pub struct Uploader<'a> {
    pub server: &'a Arc<Server>,
    pub config: &'a ContinuousConfig,
    term: u64,
    chain: Mutex<Chain>,
    /// Notified when the chain has no tip, or may be broken.
    pub needs_listing: Notify,
    /// Set from a failure until the next check: the store may return without its newest objects.
    is_in_doubt: AtomicBool,
    /// Whether the latest work on bases has failed.
    pub is_base_failing: AtomicBool,
}

/// Fails if a later leader has committed an entry, which it does before it lists the store.
pub async fn confirm_leadership(server: &Server, term: u64) -> Result<(), Error> {
    server.read.linearizable_within(None).await?;
    let current = server.state.with_feed(|feed| feed.head().position.term);
    if current == term { Ok(()) } else { Err(Error::NotLeader) }
}

impl<'a> Uploader<'a> {
    pub fn new(
        server: &'a Arc<Server>,
        config: &'a ContinuousConfig,
        term: u64,
        chain: Chain,
    ) -> Self {
        let found = chain.tip.map(|tip| (chain.timeline, tip));
        let uploader = Self {
            server,
            config,
            term,
            chain: Mutex::new(chain),
            needs_listing: Notify::new(),
            is_in_doubt: AtomicBool::new(false),
            is_base_failing: AtomicBool::new(false),
        };
        if let Some((timeline, tip)) = found {
            uploader.publish(timeline, tip, 0);
        }
        uploader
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
            let result = self.step(&mut chain).await;
            let pause = if chain.wait.is_some() { SUPPLY_POLL_INTERVAL } else { TICK };
            // The rest of a backlog follows at once.
            let is_behind = chain.wait.is_none() && chain.tip.is_some() && chain.last_cut.is_none();
            drop(chain);
            match result {
                Ok(()) => {
                    backoff = Backoff::default();
                    tokio::time::sleep(if is_behind { Duration::ZERO } else { pause }).await;
                }
                Err(error) => {
                    self.note_failure();
                    backoff.after(&error).await;
                }
            }
        }
    }

    fn is_due(&self, chain: &Chain) -> bool {
        let Some(tip) = chain.tip else { return false };
        let Some((at, bytes)) = chain.last_cut else {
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
        if chain.wait.is_some() {
            return self.look_for_supply(chain).await;
        }
        if self.is_due(chain) {
            let head = self.server.state.with_feed(|feed| feed.head());
            match self.upload(chain, head.position.index, head.revision).await {
                Err(StepError::Archive(ArchiveError::HistoryLost)) => {
                    return self.look_for_supply(chain).await;
                }
                uploaded => uploaded?,
            };
            chain.uploads += 1;
            chain.needs_check |=
                matches!(chain.uploads, 1 | 4) || chain.uploads.is_multiple_of(SEGMENTS_PER_CHECK);
        }
        if chain.needs_check || self.is_in_doubt.load(Relaxed) {
            self.check(chain).await?;
        }
        Ok(())
    }

    /// Pins the state for a base, and ends a segment there.
    pub async fn cut_for_base(&self) -> Result<(Timeline, Cut, PinnedState), StepError> {
        let mut chain = self.chain.lock().await;
        if chain.wait.is_some() {
            return Err(ArchiveError::HistoryLost.into());
        }
        let state = self.server.consensus.pinned_state().await?;
        let index = state.applied.unwrap_or_default().index;
        loop {
            let uploaded = self.upload(&mut chain, index, state.revision()).await;
            let cut = uploaded.inspect_err(|_| self.note_failure())?;
            if cut.position.index == index {
                return Ok((chain.timeline, cut, state));
            }
        }
    }

    /// Uploads a segment from the tip to an applied entry, or a part of the way.
    async fn upload(&self, chain: &mut Chain, index: u64, revision: i64) -> Result<Cut, StepError> {
        let began = Instant::now();
        chain.last_cut = None;
        if crate::repair::may_be_wrong(self.server) {
            return Err(StepError::Corrupt);
        }
        let head = self.server.state.with_feed(|feed| feed.head());
        // A deposed leader may already have applied its successor's entries.
        if head.position.term != self.term {
            return Err(Error::NotLeader.into());
        }
        let mut time_ms = now_ms();
        {
            let mut times = self.server.continuous.times.lock();
            times.polled(head.position.index, head.position.index);
            // A base's entry may have waited for the segments before it.
            time_ms = time_ms.min(times.applied_ms(index + 1).map_or(time_ms, |next| next - 1));
        }
        // A leader without a quorum can't know whether its state is still the current one.
        if chain.tip.is_none_or(|tip| tip.position.index == index) {
            self.confirm_leadership().await?;
        }
        let session = self.session(chain).await?;
        let end = TimeSample { time_ms, index, revision, is_late: false };
        let (cut, bytes) =
            history::upload(self.server, &session, chain.timeline, chain.tip, end).await?;
        if chain.tip.is_none() {
            // A successor may have listed the store before this upload, and begun another timeline.
            self.confirm_leadership().await?;
            chain.checked_tip = Some(cut.position);
        }
        chain.tip = Some(cut);
        chain.session = Some(session);
        chain.last_cut = (cut.position.index == index).then_some((began, head.bytes));
        self.publish(chain.timeline, cut, bytes);
        Ok(cut)
    }

    /// Asks the followers for the changes after the tip, and looks whether they have arrived.
    async fn look_for_supply(&self, chain: &mut Chain) -> Result<(), StepError> {
        let Some(tip) = chain.tip else { return Ok(()) };
        let status = &self.server.continuous;
        let listed = self.list(chain, tip.position.index).await;
        self.confirm_leadership().await?;
        let wait = chain.wait.get_or_insert_with(Wait::new);
        let outcome = wait.advance(self.server, tip, listed.as_deref().ok());
        status.progress.lock().needs_history = matches!(outcome, Outcome::Wait);
        listed?;
        match outcome {
            Outcome::Wait => status.progress.lock().is_failing = false,
            Outcome::Continue(cut) => {
                chain.wait = None;
                chain.tip = Some(cut);
                self.is_in_doubt.store(true, Relaxed);
                self.publish(chain.timeline, cut, status.pending_bytes.load(Relaxed));
            }
            Outcome::GiveUp => self.restart(chain),
        }
        Ok(())
    }

    /// Fails if this member has been deposed.
    pub async fn confirm_leadership(&self) -> Result<(), Error> {
        confirm_leadership(self.server, self.term).await
    }

    /// Takes the chain's session, which is put back unless it fails.
    async fn session(&self, chain: &mut Chain) -> Result<Session, ArchiveError> {
        match chain.session.take() {
            Some(session) => Ok(session),
            None => Session::open(self.config, self.server).await,
        }
    }

    async fn list(&self, chain: &mut Chain, from: u64) -> Result<Vec<Object>, ArchiveError> {
        let timeline = chain.timeline;
        let session = self.session(chain).await?;
        let segments = session.run(move |archive, _| archive.segments_from(timeline, from)).await?;
        chain.session = Some(session);
        Ok(segments)
    }

    fn note_failure(&self) {
        self.is_in_doubt.store(true, Relaxed);
        self.server.continuous.progress.lock().is_failing = true;
    }

    /// Publishes a new tip, whose segment has `bytes` before compression.
    fn publish(&self, timeline: Timeline, cut: Cut, bytes: u64) {
        let mut progress = self.server.continuous.progress.lock();
        if progress.timeline != timeline.0 {
            *progress = BackupProgress { timeline: timeline.0, ..BackupProgress::default() };
        }
        progress.index = cut.position.index;
        progress.fingerprint = cut.position.fingerprint;
        progress.revision = cut.revision;
        progress.cut_ms = cut.time_ms;
        progress.segment_bytes = progress.segment_bytes.saturating_add(bytes);
        progress.is_failing = self.is_base_failing.load(Relaxed) || self.is_in_doubt.load(Relaxed);
        drop(progress);
        self.publish_restorable();
    }

    /// Makes the tip the newest restorable point, unless there is a reason to doubt that.
    pub fn publish_restorable(&self) {
        let mut progress = self.server.continuous.progress.lock();
        let has_base = self.server.continuous.is_base_verified.lock().is_some();
        if has_base && !self.is_in_doubt.load(Relaxed) && !is_damaged(&progress) {
            progress.uploaded_ms = progress.cut_ms;
            progress.newest_revision = progress.revision;
        }
    }

    fn restart(&self, chain: &mut Chain) {
        chain.tip = None;
        chain.wait = None;
        self.server.continuous.end_window();
        self.needs_listing.notify_one();
    }

    /// Lists the newest segments, which must be this cluster's and lead to the tip. Two copies of a
    /// cluster that start at the same time both find their own history in a timeline.
    async fn check(&self, chain: &mut Chain) -> Result<(), StepError> {
        let Some((tip, checked)) = chain.tip.zip(chain.checked_tip) else { return Ok(()) };
        let segments = self.list(chain, chain.checked_index).await?;
        if self.leave_if_shared(chain, &segments).await? {
            return Ok(());
        }
        let is_linked = ancestors(&segments, tip.position).contains(&checked)
            && segments.iter().any(|at| at.cut.position == checked && at.from() != checked);
        if !is_linked {
            *self.server.continuous.is_base_verified.lock() = None;
        }
        if self.is_in_doubt.swap(false, Relaxed) || !is_linked {
            self.needs_listing.notify_one();
        }
        self.publish(chain.timeline, tip, 0);
        chain.needs_check = false;
        chain.checked_tip = Some(tip.position);
        // A slow copy may still upload below the tip, so the first checks cover the whole term.
        if chain.uploads >= SEGMENTS_PER_CHECK.pow(2) {
            chain.checked_index = tip.position.index;
        }
        Ok(())
    }

    /// Whether the chain goes on from these segments. If a copy of this cluster has written some,
    /// the uploader moves to a new timeline.
    pub async fn is_current(&self, segments: &[Object]) -> Result<bool, StepError> {
        let mut chain = self.chain.lock().await;
        Ok(!self.leave_if_shared(&mut chain, segments).await? && chain.tip.is_some())
    }

    async fn leave_if_shared(
        &self,
        chain: &mut Chain,
        segments: &[Object],
    ) -> Result<bool, StepError> {
        self.server.read.linearizable_within(None).await?;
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
