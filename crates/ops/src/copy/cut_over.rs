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
use tokio::time::{Instant, sleep};

/// Without a freeze, the source must have no write for this long. Kubernetes renews the leases of
/// its leaders every two seconds.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
/// The freeze begins once a round of catching up takes less than this share of the allowed pause.
const CATCH_UP_SHARE: u32 = 8;
const MAX_CATCH_UP_ROUNDS: u32 = 20;
/// This share of the allowed pause is reserved for making the source writable again.
const UNDO_SHARE: u32 = 8;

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

        let mut interrupted = std::pin::pin!(interruption()?);
        say("Making the source read-only. If this command is killed, undo that as root with:");
        freeze.print_undo();
        let began = Instant::now();
        let limit = self.max_pause - self.max_pause / UNDO_SHARE;
        let too_slow = format!(
            "the last changes could not be applied within --max-pause={}",
            format_duration(self.max_pause)
        );
        let frozen = async {
            freeze.apply().await?;
            follower.frozen_at = Some(side.revision().await?);
            self.drain(&mut follower, side, trusts_watch).await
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
        let Err(stop) = result else {
            say(format_args!("The last changes took {} ms.", began.elapsed().as_millis()));
            return Ok(());
        };
        // Whatever the cause was, a retry would pause the writers again without being asked to.
        let cause = Exit::from(stop);
        Err(Stop::Failed(match freeze.undo().await {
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
        }))
    }

    async fn drain(
        &mut self,
        follower: &mut Follower<'_>,
        source: &Side<'_>,
        trusts_watch: bool,
    ) -> Step {
        follower.catch_up(self.target, self.leases, source.revision().await?).await?;
        // A writer that the freeze has missed may show itself meanwhile.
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
        self.check_floor(revision)
    }

    fn check_floor(&self, issued: i64) -> Step {
        if self.keeps_floor && self.target.record.floor < issued {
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

/// Before 3.5.13, etcd may report progress ahead of events, or drop the events of a slow watch.
pub fn has_unreliable_watches(version: &str) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    numbers.len() >= 3 && numbers[..3] < [3, 5, 13][..]
}

#[test]
fn old_releases_of_etcd_are_recognized() {
    let versions = ["3.4.37", "3.5.0-rc.1", "3.5.12", "3.5.13", "3.6.0", "3.7.4", ""];
    assert_eq!(
        versions.map(has_unreliable_watches),
        [true, true, true, false, false, false, false]
    );
}
