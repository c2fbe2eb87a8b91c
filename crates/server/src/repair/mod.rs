//! Self-repair. State can be fetched; a vote and an acknowledged log position cannot.
//!
//! ```text
//! a read fails, or the hash differs from a majority's
//!   -> leave service, hand over leadership; keep voting and appending      (this file)
//!   -> choose a donor whose hash others share                              (survey.rs)
//!   -> pause apply, fetch its state, switch to it, apply the backlog       (heal.rs)
//!   -> compare hashes, serve again                                         (verify.rs)
//! ```
//!
//! `startup.rs` does the same before Raft starts. `replace.rs` is for a damaged log or vote.

mod heal;
mod replace;
mod startup;
mod survey;
mod unblock;
mod verify;

pub use replace::finish_replacement;
pub(crate) use replace::serve_replace;
pub use startup::StartupRepair;
pub(crate) use unblock::serve_value;
pub use verify::await_first_comparison;
pub(crate) use verify::request_comparison;

use crate::Server;
use futures::future::BoxFuture;
use rusd_config::RepairMode;
use rusd_identity::InitialMember;
use rusd_identity::repair_record::{RepairRecord, Trust};
use rusd_network::tick;
use rusd_storage::StorageError;
use rusd_storage::apply::Pause;
use rusd_storage::cluster::Origin;
use rusd_storage::engine::Engine;
use rusd_storage::progress::ProgressTracker;
use rusd_storage::raft::{StateMachine, run_blocking};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use survey::Survey;
use tokio::sync::watch;

/// How long a repair waits for members that do not respond, before it does without them.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// Apply may pause this long, to fetch a value, before the member leaves service.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The condition of a member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// No damage is known.
    Intact,
    /// It is damaged and no peer has a better copy, so the member serves what is intact.
    OnlyCopy,
    /// It is damaged or has diverged, and is being repaired.
    Repairing,
    /// The same, but repair is off, or has stopped after repeated damage.
    Unrepaired,
    /// An entry needs a value that no reachable member has.
    Blocked,
    /// It was repaired, and is being compared with the peers'.
    Verifying,
}

impl Condition {
    /// The conditions with damage, and their names in metrics.
    pub const DAMAGED: [(Self, &str); 5] = [
        (Self::OnlyCopy, "only_copy"),
        (Self::Repairing, "repairing"),
        (Self::Unrepaired, "unrepaired"),
        (Self::Blocked, "blocked"),
        (Self::Verifying, "verifying"),
    ];

    /// Whether clients are served.
    pub fn is_serving(self) -> bool {
        matches!(self, Self::Intact | Self::OnlyCopy)
    }
}

/// Why a repair cannot proceed now.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("--rusd-repair is off")]
    Off,
    #[error("damage keeps recurring, so repair has stopped. Replace the disk: {0}")]
    Exhausted(String),
    #[error(
        "no reachable member has an intact state. If none ever will, run `rusd salvage` on the \
         data dirs"
    )]
    NoDonor,
    #[error("the last repair has not helped, so the next one is delayed")]
    Cooldown,
    #[error("no majority of the members has confirmed a hash")]
    NoMajority,
    #[error(
        "the write of {0} needs a value that only its proposer has. Start that member; if it is \
         lost, --force-new-cluster continues without this write"
    )]
    NoValue(String),
    #[error("this member's log has not reached the fetched state")]
    Behind,
    #[error("{}", .0.message())]
    Peer(#[from] tonic::Status),
    #[error("{}", .0.fault())]
    Storage(#[from] StorageError),
    #[error("consensus has stopped")]
    Stopped,
}

/// A member's view of its own damage.
pub struct Repair {
    record: watch::Sender<RepairRecord>,
    /// Held while the record is written.
    saving: tokio::sync::Mutex<()>,
    condition: watch::Sender<Condition>,
    are_all_peers_damaged: AtomicBool,
    /// Entries from here on were never applied by an earlier process.
    first_new_index: u64,
    /// The progress of a state transfer.
    pub progress: ProgressTracker,
}

impl Repair {
    /// Continues from the record in the member directory. No entry may have been appended yet.
    pub fn new(engine: &Engine) -> Self {
        let record = RepairRecord::load(&engine.directory());
        let is_suspect = matches!(record.trust, Some(Trust::Unverified | Trust::Diverged));
        let condition = if is_suspect { Condition::Verifying } else { Condition::Intact };
        Self {
            record: watch::Sender::new(record),
            saving: tokio::sync::Mutex::default(),
            condition: watch::Sender::new(condition),
            are_all_peers_damaged: AtomicBool::new(false),
            first_new_index: engine.log_bounds().0.map_or(0, |(_, last)| last.index + 1),
            progress: ProgressTracker::default(),
        }
    }

    /// The current condition.
    pub fn condition(&self) -> Condition {
        *self.condition.borrow()
    }

    /// Subscribes to it.
    pub fn watch(&self) -> watch::Receiver<Condition> {
        self.condition.subscribe()
    }

    /// The number of repairs in the last 24 hours.
    pub fn recent_repairs(&self) -> usize {
        self.record.borrow().recent_repairs()
    }
}

/// Runs until it is cancelled. `known` is the member list of the identity file.
pub fn run(server: &Server, known: Vec<InitialMember>) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        // Only a member that is alone now, as after a forced start, gets here with this mark.
        if server.repair.record.borrow().is_rejoining() {
            update_record(server, |it| (it.must_rejoin, it.replacement) = (false, None)).await;
        }
        tokio::join!(
            track_condition(server),
            give_up_leadership(server),
            copy_member_list(server, &known),
            heal::run(server),
            verify::run(server),
        );
    })
}

/// Whether this member's state is unfit to be copied or compared with.
pub(crate) fn is_damaged(server: &Server) -> bool {
    server.engine.is_damaged() || trust(server) == Trust::Diverged || is_blocked(server)
}

/// Whether the state may hold values that the cluster never had.
pub(crate) fn may_be_wrong(server: &Server) -> bool {
    server.local_corruption.is_corrupt() || is_suspect(server)
}

/// Whether the state was copied without a majority, and is not confirmed yet.
pub(crate) fn is_unconfirmed_copy(server: &Server) -> bool {
    server.repair.record.borrow().is_unconfirmed_copy
}

/// Whether that holds for any member. A majority of equal hashes then proves nothing.
pub(crate) async fn has_unconfirmed_copy(server: &Server) -> bool {
    is_unconfirmed_copy(server) || survey(server).await.unconfirmed().next().is_some()
}

/// Has this member compare its hash with its peers'.
async fn suspect(server: &Server) {
    if trust(server) == Trust::Trusted {
        set_trust(server, Trust::Uncompared).await;
    }
}

/// For a member whose hash was seen to differ from a majority's. Returns whether it would repair
/// that, in which case it serves only after a comparison of its own.
pub(crate) async fn distrust(server: &Server) -> bool {
    let would_repair = server.config.repair_mode() != RepairMode::Off;
    if !would_repair {
        suspect(server).await;
    } else if !is_suspect(server) {
        set_trust(server, Trust::Unverified).await;
    }
    would_repair
}

fn trust(server: &Server) -> Trust {
    let recorded = server.repair.record.borrow().trust;
    recorded.unwrap_or_else(|| match server.state.origin() {
        Origin::NONE | Origin::BOOTSTRAPPED => Trust::Trusted,
        _ if is_lone(server) => Trust::Trusted,
        _ => Trust::Uncompared,
    })
}

fn is_suspect(server: &Server) -> bool {
    matches!(trust(server), Trust::Unverified | Trust::Diverged)
}

fn is_blocked(server: &Server) -> bool {
    matches!(*server.state.pause().borrow(), Some(Pause::Unreadable(_) | Pause::UnfitDelta(..)))
}

/// The other members that have a state or a vote.
fn peers(server: &Server) -> Vec<u64> {
    let members = server.state.members().into_iter();
    let counted = members.filter(|member| member.data_dir_id != 0 || !member.is_learner);
    counted.map(|member| member.id).filter(|id| *id != server.identity.member_id).collect()
}

fn is_lone(server: &Server) -> bool {
    peers(server).is_empty()
}

async fn survey(server: &Server) -> Survey<'_> {
    let peers = peers(server);
    let survey = Survey::take(server.consensus.links(), &peers).await;
    let learners = server.state.members().into_iter().filter(|member| member.is_learner);
    survey.without_absent(learners.map(|member| member.id).filter(|id| peers.contains(id)))
}

async fn set_trust(server: &Server, trust: Trust) {
    update_record(server, |record| {
        record.trust = Some(trust);
        record.is_unconfirmed_copy &= trust != Trust::Trusted;
    })
    .await;
}

/// Changes the record at once, and returns when it is saved. A failure costs only what it says
/// after a restart.
async fn update_record(server: &Server, change: impl FnOnce(&mut RepairRecord)) {
    server.repair.record.send_modify(change);
    let _alone = server.repair.saving.lock().await;
    let record = server.repair.record.borrow().clone();
    let directory = server.engine.directory();
    if let Err(error) = blocking(move || record.save(&directory)).await {
        tracing::warn!(%error, "failed to save the repair record");
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, Obstacle> {
    Ok(tokio::task::spawn_blocking(work).await.map_err(|_| Obstacle::Stopped)??)
}

/// Runs `work` between two entries. Its error closes the store, as an error of apply does.
async fn between_entries<T: Send + 'static>(
    server: &Server,
    work: impl FnOnce(&mut StateMachine) -> BoxFuture<'_, Result<T, StorageError>> + Send + 'static,
) -> Result<T, Obstacle> {
    let result = server.consensus.raft().with_state_machine(work).await;
    Ok(result.map_err(|_| Obstacle::Stopped)?.inspect_err(|error| {
        server.engine.fail(&StorageError::Assertion(error.fault()));
    })?)
}

/// This member's state for a damaged peer, as of `min_index` or later.
pub(crate) async fn serve_state(
    server: &Server,
    min_index: u64,
) -> Option<rusd_storage::transfer::Outgoing> {
    let deadline = Instant::now() + PAUSE_TIMEOUT;
    while server.consensus.applied_index() <= min_index && Instant::now() < deadline {
        tick::next().await;
    }
    let donated =
        between_entries(server, |state| Box::pin(async { Ok(run_blocking(|| state.donate())) }));
    donated.await.ok()?.filter(|state| state.position().index >= min_index && !is_damaged(server))
}

/// Whether another repair is allowed.
fn permit(mode: RepairMode, record: &RepairRecord, directory: &Path) -> Result<(), Obstacle> {
    if mode == RepairMode::Off {
        return Err(Obstacle::Off);
    }
    if !record.is_exhausted() {
        return Ok(());
    }
    use std::os::unix::fs::MetadataExt;
    let device = directory.metadata().map_or(0, |metadata| metadata.dev()) as rustix::fs::Dev;
    let numbers = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    Err(Obstacle::Exhausted(format!("device {numbers}, which holds {}", directory.display())))
}

fn permit_now(server: &Server) -> Result<(), Obstacle> {
    let record = server.repair.record.borrow().clone();
    permit(server.config.repair_mode(), &record, &server.engine.directory())
}

/// Waits until `is_met`, which may depend on the damage, the pause, the record and the members.
async fn wait_until(server: &Server, is_met: impl Fn() -> bool) {
    let mut damage = server.engine.damage();
    let mut pause = server.state.pause();
    let mut record = server.repair.record.subscribe();
    let mut members = server.state.members_changed();
    while !is_met() {
        // `server` keeps the senders alive.
        tokio::select! {
            _ = damage.changed() => {}
            _ = pause.changed() => {}
            _ = record.changed() => {}
            _ = members.changed() => {}
        }
    }
}

/// Publishes the condition, and allows deltas while the state is beyond doubt.
async fn track_condition(server: &Server) {
    let facts = || (server.engine.is_damaged(), server.state.is_paused(), trust(server));
    let mut paused_since: Option<Instant> = None;
    loop {
        let seen @ (is_unreadable, is_paused, trust) = facts();
        paused_since = is_paused.then(|| paused_since.unwrap_or_else(Instant::now));
        let is_stalled = paused_since.is_some_and(|since| since.elapsed() > PAUSE_TIMEOUT);
        let is_only_copy = is_lone(server) || server.repair.are_all_peers_damaged.load(Relaxed);
        let is_diverged = trust == Trust::Diverged;
        let condition = if is_unreadable && is_only_copy && !is_diverged {
            if is_stalled { Condition::Blocked } else { Condition::OnlyCopy }
        } else if is_unreadable || is_diverged {
            permit_now(server).map_or(Condition::Unrepaired, |()| Condition::Repairing)
        } else if trust == Trust::Unverified && !is_lone(server) {
            Condition::Verifying
        } else if is_stalled {
            Condition::Blocked
        } else {
            Condition::Intact
        };
        let published = &server.repair.condition;
        published.send_if_modified(|now| std::mem::replace(now, condition) != condition);
        server.propose.allow_deltas(seen == (false, false, Trust::Trusted));
        tokio::select! {
            () = wait_until(server, || facts() != seen) => {}
            () = tick::next(), if is_paused || condition != Condition::Intact => {}
        }
    }
}

/// A damaged member may win an election, because its log may be the only complete one. It hands
/// over as soon as a healthy member has caught up.
async fn give_up_leadership(server: &Server) {
    let mut condition = server.repair.watch();
    while condition.wait_for(|now| !now.is_serving()).await.is_ok() {
        let transfer = server.members.leader_transfer();
        if server.consensus.is_leader()
            && let Some(to) = transfer.healthy_successor()
            && survey(server).await.is_serving(to)
        {
            let timeouts = server.consensus.timeouts();
            match transfer.to(to, timeouts.election, timeouts.stall).await {
                Ok(()) => tracing::info!(to = format!("{to:x}"), "transferred leadership"),
                Err(error) => tracing::warn!(%error, "leader transfer failed"),
            }
        }
        tick::next().await;
    }
}

/// Keeps a copy of the member list outside the store, by which a damaged member finds its peers.
async fn copy_member_list(server: &Server, known: &[InitialMember]) {
    let is_outdated = || {
        let members = server.state.members();
        let record = server.repair.record.borrow();
        let copy = record.members.as_deref().unwrap_or(known);
        let has = |id, urls: &[String]| copy.iter().any(|it| it.id == id && it.peer_urls == urls);
        // A new member passes through lists from before its time.
        members.iter().any(|member| member.id == server.identity.member_id)
            && (members.len() != copy.len() || !members.iter().all(|it| has(it.id, &it.peer_urls)))
    };
    loop {
        wait_until(server, is_outdated).await;
        let members = server.state.members().into_iter().map(initial_member).collect();
        update_record(server, |record| record.members = Some(members)).await;
    }
}

fn initial_member(member: rusd_storage::command::MemberRecord) -> InitialMember {
    InitialMember { id: member.id, name: member.name, peer_urls: member.peer_urls }
}

/// Paces the attempts of one repair, and its log lines.
struct Attempts {
    since: Instant,
    last_start: Instant,
    reminder: rusd_storage::progress::LogBackoff,
}

impl Attempts {
    const MIN_DELAY: Duration = Duration::from_millis(100);
    const MAX_DELAY: Duration = Duration::from_secs(2);
    /// An attempt may read the whole store of every member.
    const MAX_SLEEP_FACTOR: u32 = 10;

    fn new() -> Self {
        let reminder = rusd_storage::progress::LogBackoff::after(3);
        Self { since: Instant::now(), last_start: Instant::now(), reminder }
    }

    fn has_waited(&self) -> bool {
        self.since.elapsed() >= PEER_TIMEOUT
    }

    fn log(&mut self, obstacle: &Obstacle) {
        if self.reminder.is_due() {
            tracing::error!(%obstacle, "the state is not repaired yet");
        }
    }

    /// The time until the next attempt. It grows with the age of the repair.
    fn next_delay(&mut self) -> Duration {
        let longest = Self::MAX_DELAY.max(self.last_start.elapsed() * Self::MAX_SLEEP_FACTOR);
        let delay = (self.since.elapsed() / 8).clamp(Self::MIN_DELAY, longest);
        self.last_start = Instant::now() + delay;
        delay
    }
}
