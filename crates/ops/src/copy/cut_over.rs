//! The last steps of a move. The values are copied and compared before the writers are stopped.
//! During the pause the copier applies the last changes, counts the keys on both sides, and checks
//! that nobody else has written. On etcd, counting takes time in proportion to the keys.

use super::feed::{Feed, POLL_INTERVAL};
use super::follow::{Follower, check_frozen, still_written};
use super::freeze::Freeze;
use super::leases::Leases;
use super::revisions::MIN_MARGIN;
use super::side::Side;
use super::source::Source;
use super::target::{Target, UNFINISHED};
use super::{Step, Stop, say, sync};
use rusd_ctl::exit::Exit;
use rusd_gocompat::format_duration;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

/// The source must have no write for this long, also after a freeze, which does not stop root.
/// Kubernetes renews the leases of its leaders every two seconds.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// The freeze begins once a round of catching up takes less than this share of the allowed pause.
const CATCH_UP_SHARE: u32 = 8;
const MAX_CATCH_UP_ROUNDS: u32 = 20;
/// This share of the allowed pause is reserved for making the source writable again.
const UNDO_SHARE: u32 = 8;

/// How long the writers wait for the target to say that the range is still claimed.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);

/// How the writers are stopped.
pub enum Fence<'a> {
    Roles(Freeze<'a>),
    /// The operator has stopped them before this revision.
    Stopped(i64),
}

/// Checks that no client writes to the range, and returns the revision from which on none has.
pub async fn observe_quiet(source: &Side<'_>) -> Step<i64> {
    let began = source.revision().await?;
    let mut feed = Feed::open(source, began, true).await?;
    let end = Instant::now() + QUIET_PERIOD;
    while Instant::now() < end {
        feed.receive(POLL_INTERVAL).await?;
        while let Some(event) = feed.pop() {
            check_frozen(&event, Some(began))?;
        }
    }
    Ok(began)
}

/// A cut-over whose target is complete and compared, and has real leases.
pub struct CutOver<'a, 'b> {
    pub source: &'a Source<'a>,
    pub target: &'b mut Target<'a>,
    pub leases: &'b mut Leases<'a>,
    /// Whether the target's revisions must stay above the source's.
    pub keeps_floor: bool,
    pub max_pause: Duration,
}

impl CutOver<'_, '_> {
    /// Stops the writers, applies their last changes, and removes the bookkeeping.
    pub async fn run(mut self, fence: &Fence<'_>) -> Step {
        let side = self.source.live().expect("the flags allow only a cluster");
        let version = side.status().await?.map(|status| status.version);
        let trusts_watch = !version.as_deref().is_some_and(has_unreliable_watches);
        let mut follower = Follower::open(self.source, self.target, true).await?;
        let freeze = match fence {
            Fence::Roles(freeze) => freeze,
            Fence::Stopped(revision) => {
                follower.frozen_at = Some(*revision);
                self.drain(&mut follower, side, trusts_watch).await?;
                self.look_again(&mut follower, side).await?;
                // A pass copies a write without the follower seeing it.
                let record = &self.target.record;
                if record.newest_revision > *revision {
                    return Err(still_written(&record.newest_key));
                }
                return self.target.finish().await;
            }
        };
        for _ in 0..MAX_CATCH_UP_ROUNDS {
            let began = Instant::now();
            follower.catch_up(self.target, self.leases, side.revision().await?).await?;
            self.target.check_guard(Some(self.target.written_at)).await?;
            if began.elapsed() < self.max_pause / CATCH_UP_SHARE {
                break;
            }
        }
        self.check_floor(side.revision().await? + MIN_MARGIN / 2)?;
        side.rate.set(None);
        self.target.side.rate.set(None);

        self.target.check_claim().await?;
        let mut interrupted = std::pin::pin!(interruption()?);
        if !freeze.is_done() {
            say("Making the source read-only. If this command is killed, undo that as root with:");
            freeze.print_undo();
        }
        let began = Instant::now();
        let limit = self.max_pause - self.max_pause / UNDO_SHARE;
        let too_slow = format!(
            "the last changes could not be applied within --max-pause={}",
            format_duration(self.max_pause)
        );
        let frozen = async {
            freeze.apply().await?;
            follower.frozen_at = Some(side.revision().await?);
            let draining = Instant::now();
            tokio::try_join!(freeze.verify(), self.drain(&mut follower, side, trusts_watch))?;
            say(format_args!("The last changes took {} ms.", began.elapsed().as_millis()));
            // The last round must still fit into the pause.
            let spare = (limit - 2 * limit / UNDO_SHARE).saturating_sub(began.elapsed());
            sleep(spare.min(QUIET_PERIOD.saturating_sub(draining.elapsed()))).await;
            self.look_again(&mut follower, side).await
        };
        let result = tokio::select! {
            result = frozen => result,
            () = sleep(limit) => Err(Stop::Failed(too_slow)),
            () = &mut interrupted => Err(Stop::Failed("interrupted".into())),
        };
        // The last transaction may be applied even if it is cancelled, so it gets time of its own.
        let result = match result {
            Ok(()) => tokio::select! {
                result = self.target.finish() => result,
                () = sleep(limit) => Err(Stop::Failed(format!("the target does not respond. {UNFINISHED}"))),
                () = interrupted => Err(Stop::Failed(format!("interrupted. {UNFINISHED}"))),
            },
            failed => failed,
        };
        match result {
            Ok(()) => Ok(()),
            Err(stop) => Err(self.thaw(freeze, stop.into()).await),
        }
    }

    /// Makes the source writable after a failure, unless another command may have moved the clients
    /// meanwhile. The result is never a retry, which would pause the writers again unasked.
    async fn thaw(&self, freeze: &Freeze<'_>, cause: Exit) -> Stop {
        let asking = timeout(CLAIM_TIMEOUT, self.target.check_claim());
        let is_lost = match asking.await {
            Ok(Ok(())) => false,
            Ok(Err(Stop::Refused(_))) => true,
            _ => freeze.is_superseded().await,
        };
        if is_lost {
            return Stop::Refused(format!(
                "{cause}.\nThe source stays read-only, because the copy has ended, or another command \
                 has taken over the range. If the clients are to stay on the source, run the \
                 command above"
            ));
        }
        Stop::Failed(match freeze.undo().await {
            Ok(()) if freeze.is_done() => {
                format!("{cause}.\nThe source stays read-only, as it was before")
            }
            Ok(()) if freeze.may_be_in_flight() => format!(
                "{cause}.\nThe source is writable again. Keep the clients there. If a delayed \
                 request makes it read-only once more, run the command above"
            ),
            Ok(()) => format!("{cause}.\nThe source is writable again. Keep the clients there"),
            Err(failure) => format!(
                "{cause}.\nThe source may still be read-only ({}). Keep the clients there, and run \
                 the command above",
                Exit::from(failure)
            ),
        })
    }

    async fn drain(
        &mut self,
        follower: &mut Follower<'_>,
        source: &Side<'_>,
        trusts_watch: bool,
    ) -> Step {
        follower.catch_up(self.target, self.leases, source.revision().await?).await?;
        let revision = self.target.record.revision;
        let target = self.target.side;
        let (wanted, found) = tokio::try_join!(source.count(revision), target.count(0))?;
        let mut difference = sync::Difference::default();
        if !trusts_watch {
            let is_same_lease = |wanted, found| self.leases.is_same(wanted, found);
            sync::compare(self.source, revision, target, is_same_lease, &mut difference).await?;
        }
        self.target.check_guard(Some(target.revision().await?)).await?;
        if wanted != found || difference.first().is_some() {
            return Err(Stop::Failed(format!(
                "the sides differ after the last changes: the source has {wanted} keys, and the \
                 target {found}. Repeat the command with --replace"
            )));
        }
        Ok(())
    }

    /// A writer that nothing has stopped may have shown itself since the last changes.
    async fn look_again(&mut self, follower: &mut Follower<'_>, source: &Side<'_>) -> Step {
        follower.catch_up(self.target, self.leases, source.revision().await?).await?;
        self.target.check_guard(None).await?;
        self.check_floor(self.target.record.revision)
    }

    fn check_floor(&self, issued: i64) -> Step {
        if self.keeps_floor && self.target.record.floor.min(self.target.record.raised) <= issued + 1
        {
            return Err(Stop::Retry("the source's revision has caught up".into()));
        }
        Ok(())
    }
}

/// Resolves when the process is asked to end. From this call on, those signals no longer kill it.
fn interruption() -> Step<impl Future<Output = ()>> {
    let listen = |kind| signal(kind).map_err(|error| Stop::Failed(error.to_string()));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hangup = listen(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

/// Before 3.5.16, etcd may report progress ahead of events, drop the events of a slow watch, or
/// drop a deletion at the compact revision.
pub fn has_unreliable_watches(version: &str) -> bool {
    crate::kv::cluster::is_older(version, [3, 5, 16])
}

#[test]
fn old_releases_of_etcd_are_recognized() {
    let versions = ["3.4.37", "3.5.0-rc.1", "3.5.15", "3.5.16", "3.6.0", "3.7.4", ""];
    assert_eq!(
        versions.map(has_unreliable_watches),
        [true, true, true, false, false, false, false]
    );
}
