//! Lets followers upload the changes that the leader has given up, for example on a full disk.
//!
//! Each follower that has them uploads a segment from the leader's tip. Such a segment holds only
//! applied entries, so it needs no leadership. The leader finds them in a listing and continues
//! from the highest; the others are dead ends.

use super::history::{self, judge};
use super::status::{Session, StepError};
use crate::Server;
use rusd_backup::continuous::names::{Cut, Object, Position, Timeline};
use rusd_backup::continuous::segment::TimeSample;
use rusd_backup::continuous::time::now_ms;
use rusd_config::ContinuousConfig;
use rusd_network::pb::BackupProgress;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long the leader waits for members that have not reported what they hold.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// For how many successful listings, one a second, it waits for an upload. Newer writes have no
/// backup meanwhile.
const LISTINGS_MAX: u32 = 60;

/// A leader's wait for the changes after its tip.
pub struct Wait {
    began: Instant,
    listings: u32,
    is_gap_reported: bool,
}

/// What a leader does next.
pub enum Outcome {
    Wait,
    Continue(Cut),
    /// It starts a new chain. The gap is reported.
    GiveUp,
}

impl Wait {
    pub fn new() -> Self {
        Self { began: Instant::now(), listings: 0, is_gap_reported: false }
    }

    /// Takes a listing of the segments from `tip` on, or `None` if the store fails. A gap that is
    /// to be expected is then reported, but the wait goes on: a member may still return.
    pub fn advance(&mut self, server: &Server, tip: Cut, listed: Option<&[Object]>) -> Outcome {
        let continues = |segment: &&Object| {
            segment.from() == tip.position
                && segment.cut.position > tip.position
                && judge(server, segment) != Some(false)
        };
        if let Some(segment) = listed.unwrap_or_default().iter().rfind(continues) {
            return Outcome::Continue(segment.cut);
        }
        self.listings += u32::from(listed.is_some());
        let reports = server.continuous.follower_reports(server.identity.member_id);
        let is_held = reports.iter().any(|report| {
            report.can_supply
                && report.held_index <= tip.position.index
                && report.held_revision <= tip.revision
        });
        let is_any_absent = !server.state.all_members(|member| {
            !member.role().may_be_awaited()
                || member.id == server.identity.member_id
                || reports.iter().any(|report| report.member_id == member.id)
        });
        if is_held && self.listings < LISTINGS_MAX
            || is_any_absent && self.began.elapsed() < ABSENCE_TIMEOUT
        {
            return Outcome::Wait;
        }
        if !std::mem::replace(&mut self.is_gap_reported, true) {
            server.continuous.report_gap(tip.revision);
        }
        if listed.is_some() { Outcome::GiveUp } else { Outcome::Wait }
    }
}

/// Uploads what the leader asks for in the responses to this member's `polls`, until cancelled.
pub async fn run(
    server: &Server,
    config: &ContinuousConfig,
    mut polls: watch::Receiver<BackupProgress>,
) {
    let mut supplied = None;
    while polls.changed().await.is_ok() {
        let asked = *polls.borrow_and_update();
        let is_held = || {
            server.state.store().oldest() <= asked.revision
                && server.state.with_feed(|feed| feed.complete_after()) <= asked.index
        };
        if asked.needs_history && !asked.is_failing && supplied != Some(asked.index) && is_held() {
            match upload(server, config, asked).await {
                Ok(()) => supplied = Some(asked.index),
                Err(error) => tracing::warn!(%error, "failed to back up what the leader lacks"),
            }
        }
    }
}

async fn upload(
    server: &Server,
    config: &ContinuousConfig,
    asked: BackupProgress,
) -> Result<(), StepError> {
    if crate::repair::may_be_wrong(server) {
        return Err(StepError::Corrupt);
    }
    let session = Session::open(config, server).await?;
    server.read.linearizable_within(None).await?;
    let position = Position { index: asked.index, fingerprint: asked.fingerprint };
    let tip = Cut { position, revision: asked.revision, time_ms: asked.cut_ms, term_start: 0 };
    let head = server.state.with_feed(|feed| feed.head());
    let index = head.position.index;
    if index <= asked.index || head.revision < asked.revision {
        return Err(StepError::Behind);
    }
    let end = TimeSample { time_ms: now_ms(), index, revision: head.revision, is_late: false };
    history::upload(server, &session, Timeline(asked.timeline), Some(tip), end).await?;
    tracing::info!(after_revision = tip.revision, "backed up changes that the leader lacks");
    Ok(())
}
