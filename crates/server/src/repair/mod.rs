//! Self-repair. State can be fetched from a peer; a vote and an acknowledged log position cannot.
//!
//! | file | job |
//! |---|---|
//! | `machine.rs` | decides what to do about a damaged or doubtful state. Begin there. |
//! | `survey.rs` | asks the peers, and concludes who can donate and who agrees |
//! | `driver.rs`, `unblock.rs` | do it on a running member, which keeps voting and appending |
//! | `startup.rs` | does it before Raft starts |
//! | `replace.rs` | gives a member with a damaged log or vote a new ID |
//!
//! This file is what the rest of the server sees of it.

mod driver;
mod machine;
#[cfg(test)]
mod model;
mod obstacle;
mod replace;
mod startup;
mod survey;
mod unblock;

pub use replace::finish_replacement;
pub(crate) use replace::serve_replace;
pub use startup::StartupRepair;
pub(crate) use unblock::serve_value;

use crate::Server;
use crate::consensus::Consensus;
use driver::Driver;
use futures::future::BoxFuture;
use machine::Event;
use obstacle::Obstacle;
use rusd_config::{Config, RepairMode};
use rusd_identity::InitialMember;
use rusd_identity::repair_record::{RepairRecord, Trust};
use rusd_network::{CallError, Client, PeerLinks, TrafficClass, pb, tick};
use rusd_storage::StorageError;
use rusd_storage::apply::{Pause, State};
use rusd_storage::cluster::Origin;
use rusd_storage::engine::{Engine, correct_flipped_bits};
use rusd_storage::progress::{LogBackoff, ProgressTracker};
use rusd_storage::raft::{StateMachine, run_blocking};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tonic::Status;

/// How long a repair waits for members that are absent or behind, before it does without them.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// Apply may pause this long, to fetch a value, before the member leaves service.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a start waits for its first comparison, and the largest store for which that suffices.
const FIRST_COMPARISON_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_COMPARISON_BYTES_MAX: u64 = 16 << 20;

/// The condition of a member's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// No damage is known.
    Intact,
    /// It is damaged and no peer has a better copy, so the member serves what is intact.
    OnlyCopy,
    /// It is being replaced by a peer's.
    Repairing,
    /// It is damaged, but repair is off, or has stopped after repeated damage.
    Unrepaired,
    /// An entry needs a value that no reachable member has.
    Blocked,
    /// It was repaired, and is being compared with the peers'.
    Verifying,
    /// It differs from the majority's, and waits for a person's decision.
    Diverged,
}

impl Condition {
    /// The conditions with damage, and their names in metrics.
    pub const DAMAGED: [(Self, &str); 6] = [
        (Self::OnlyCopy, "only_copy"),
        (Self::Repairing, "repairing"),
        (Self::Unrepaired, "unrepaired"),
        (Self::Blocked, "blocked"),
        (Self::Verifying, "verifying"),
        (Self::Diverged, "diverged"),
    ];

    /// Whether clients are served.
    pub fn is_serving(self) -> bool {
        matches!(self, Self::Intact | Self::OnlyCopy)
    }
}

/// Why a task has failed.
#[derive(Debug, thiserror::Error)]
enum TaskError {
    #[error("this member's log has not reached the fetched state")]
    Behind,
    #[error("the write is of {0}")]
    NoValue(String),
    #[error("{}", .0.message())]
    Peer(#[from] Status),
    #[error("{}", .0.fault())]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Copy(#[from] rusd_backup::backup_dir::BackupDirError),
    #[error("the member is stopping")]
    Stopped,
}

/// What the rest of the server asks of the driver.
enum Request {
    Compare {
        leaves_service: bool,
        done: oneshot::Sender<()>,
    },
    /// The reply is the path of the kept copy.
    Accept(oneshot::Sender<Result<PathBuf, String>>),
}

/// A member's view of its own damage.
pub struct Repair {
    record: watch::Sender<RepairRecord>,
    /// Held while the record is written.
    saving: Mutex<()>,
    condition: watch::Sender<Condition>,
    refuses_snapshots: AtomicBool,
    requests: mpsc::Sender<Request>,
    inbox: Mutex<mpsc::Receiver<Request>>,
    /// Whether the state had never been compared when this process started.
    is_first_start: bool,
    /// Entries from here on were never applied by an earlier process.
    first_new_index: u64,
    /// The progress of a state transfer.
    pub progress: ProgressTracker,
}

impl Repair {
    /// Continues from the record in the member directory. No entry may have been appended yet.
    pub fn new(engine: &Engine) -> Self {
        let record = RepairRecord::load(&engine.directory());
        let state = machine::State::new(record.trust.unwrap_or(Trust::Trusted));
        let (requests, inbox) = mpsc::channel(1);
        Self {
            is_first_start: record.trust.is_none(),
            record: watch::Sender::new(record),
            saving: Mutex::default(),
            condition: watch::Sender::new(state.condition()),
            refuses_snapshots: AtomicBool::new(state.refuses_snapshots()),
            requests,
            inbox: Mutex::new(inbox),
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

    /// See [`machine::State::refuses_snapshots`].
    pub(crate) fn refuses_snapshots(&self) -> bool {
        self.refuses_snapshots.load(Ordering::SeqCst)
    }

    /// Whether the state differs from the majority's. Nothing but a person may then replace it.
    pub(crate) fn has_diverged(&self) -> bool {
        self.record.borrow().trust == Some(Trust::Diverged)
    }

    /// States from a migration or restore were made separately, so they may differ from the start.
    fn lacks_first_comparison(&self, state: &State, me: u64) -> bool {
        self.record.borrow().trust.is_none()
            && !matches!(state.origin(), Origin::NONE | Origin::BOOTSTRAPPED)
            && !peers(state, me).is_empty()
    }

    /// Changes the record at once, and returns when it is saved. A failure costs only what it says
    /// after a restart.
    async fn update(&self, engine: &Engine, change: impl FnOnce(&mut RepairRecord)) {
        self.record.send_modify(change);
        let _alone = self.saving.lock().await;
        let record = self.record.borrow().clone();
        let directory = engine.directory();
        if let Err(error) = blocking(move || record.save(&directory)).await {
            tracing::warn!(%error, "failed to save the repair record");
        }
    }
}

/// Runs until it is cancelled. `known` is the member list of the identity file.
pub fn run(server: &Server, known: Vec<InitialMember>) -> BoxFuture<'_, ()> {
    let Server { config, identity, state, engine, consensus, repair, .. } = server;
    Box::pin(async move {
        // Only a member that is alone now, as after a forced start, gets here with this mark.
        if repair.record.borrow().is_rejoining() {
            repair.update(engine, |it| (it.must_rejoin, it.replacement) = (false, None)).await;
        }
        let (liveness, shared) = (server.members.presence(), Default::default());
        let driver =
            Driver { config, identity, state, engine, consensus, liveness, repair, shared };
        tokio::join!(
            driver.run(|is_beyond_doubt| server.propose.allow_deltas(is_beyond_doubt)),
            copy_member_list(&driver, &known),
        );
    })
}

/// Whether this member's state is unfit to be copied or compared with.
pub(crate) fn is_damaged(server: &Server) -> bool {
    server.engine.is_damaged() || server.repair.has_diverged() || is_blocked(&server.state)
}

/// Whether the state may hold values that the cluster never had.
pub(crate) fn may_be_wrong(server: &Server) -> bool {
    let trust = server.repair.record.borrow().trust;
    server.local_corruption.is_corrupt()
        || matches!(trust, Some(Trust::Unverified | Trust::Diverged))
}

fn is_blocked(state: &State) -> bool {
    matches!(*state.pause().borrow(), Some(Pause::Unreadable(_) | Pause::UnfitDelta(..)))
}

/// The other members that have a state or a vote. Standbys count only if there is no other copy.
fn peers(state: &State, me: u64) -> Vec<u64> {
    let counted =
        state.members().into_iter().filter(|it| it.data_dir_id != 0 || it.role().has_vote());
    let (standbys, others): (Vec<_>, Vec<_>) =
        counted.filter(|it| it.id != me).partition(|it| !it.role().may_be_awaited());
    if others.is_empty() { standbys } else { others }.iter().map(|member| member.id).collect()
}

/// For a member whose hash was seen to differ from a majority's. Returns whether it takes care of
/// that, in which case it has left service until a comparison of its own.
pub(crate) async fn distrust(server: &Server) -> bool {
    let leaves_service = server.config.repair_mode() != RepairMode::Off;
    let (done, finished) = oneshot::channel();
    if server.repair.requests.send(Request::Compare { leaves_service, done }).await.is_ok() {
        let _ = finished.await;
    }
    leaves_service
}

/// Has a member compare its hash itself. Returns false if it would go on serving a difference.
pub(crate) async fn request_comparison(server: &Server, id: u64) -> bool {
    if id == server.identity.member_id {
        return distrust(server).await;
    }
    tell_to_compare(server.consensus.links(), id).await
}

/// A member that does not respond is asked again after the next check.
async fn tell_to_compare(links: &PeerLinks, id: u64) -> bool {
    let send = |mut client: Client, request| async move { client.compare_state(request).await };
    let request = pb::CompareStateRequest {};
    match links.call(id, TrafficClass::Forward, Some(links.timeouts.stall), request, send).await {
        Ok(response) => response.would_repair,
        Err(CallError::Failed(status)) => status.code() != tonic::Code::Unimplemented,
        Err(_) => true,
    }
}

/// Lets the majority's state replace this member's readable one. Returns the path of its copy, as
/// soon as that is written.
///
/// # Errors
/// The member waits for no such decision, or the copy cannot be made.
pub async fn accept_majority(repair: &Repair) -> Result<PathBuf, Status> {
    let refuse = Status::failed_precondition;
    if !matches!(
        repair.condition(),
        Condition::Diverged | Condition::Blocked | Condition::Verifying
    ) {
        return Err(refuse("this member does not wait for a decision about its state".into()));
    }
    let (reply, kept) = oneshot::channel();
    let _ = repair.requests.send(Request::Accept(reply)).await;
    let kept = kept.await.unwrap_or_else(|_| Err("it is damaged, or has no peers".into()));
    kept.map_err(|why| {
        refuse(format!("the state stays, because no copy of it could be kept: {why}"))
    })
}

/// After a migration or restore, lets a small store be compared before clients read it.
pub async fn await_first_comparison(server: &Server) {
    let Server { repair, state, identity, .. } = server;
    let is_small = state.sizes().live <= FIRST_COMPARISON_BYTES_MAX;
    if repair.is_first_start && is_small && server.config.repair_mode() != RepairMode::Off {
        let mut record = repair.record.subscribe();
        let compared = async {
            while repair.lacks_first_comparison(state, identity.member_id)
                || record.borrow().trust == Some(Trust::Uncompared)
            {
                let _ = record.changed().await;
            }
        };
        let _ = tokio::time::timeout(FIRST_COMPARISON_TIMEOUT, compared).await;
    }
}

async fn blocking<T: Send + 'static, E: Into<TaskError> + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, TaskError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| TaskError::Stopped)?.map_err(E::into)
}

/// Runs `work` between two entries. Its error closes the store, as an error of apply does.
async fn between_entries<T: Send + 'static>(
    consensus: &Consensus,
    engine: &Engine,
    work: impl FnOnce(&mut StateMachine) -> BoxFuture<'_, Result<T, StorageError>> + Send + 'static,
) -> Result<T, TaskError> {
    let result = consensus.raft().with_state_machine(work).await.map_err(|_| TaskError::Stopped)?;
    Ok(result.inspect_err(|error| engine.fail(&StorageError::Assertion(error.fault())))?)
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
    let donated = between_entries(&server.consensus, &server.engine, |state| {
        Box::pin(async { Ok(run_blocking(|| state.donate())) })
    });
    donated.await.ok()?.filter(|state| state.position().index >= min_index && !is_damaged(server))
}

/// Why no automatic repair may begin now.
fn veto(config: &Config, record: &RepairRecord) -> Option<Obstacle> {
    match config.repair_mode() {
        RepairMode::Off => Some(Obstacle::Off),
        _ if record.is_exhausted() => Some(Obstacle::Exhausted),
        _ => record.is_cooling_down().then_some(Obstacle::Cooldown),
    }
}

/// The text of an obstacle, with the details that a person needs.
fn describe(obstacle: Obstacle, failure: Option<TaskError>, directory: &Path) -> String {
    match (obstacle, failure) {
        (Obstacle::Exhausted, _) => {
            let device = directory.metadata().map_or(0, |it| it.dev()) as rustix::fs::Dev;
            let numbers = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
            format!("{obstacle}: device {numbers}, which holds {}", directory.display())
        }
        (Obstacle::Failure | Obstacle::NoValue, Some(failure)) => format!("{obstacle}: {failure}"),
        _ => obstacle.to_string(),
    }
}

/// Performs [`machine::Task::Correct`].
async fn correct_segment(path: Option<&Path>) -> Event {
    let Some(path) = path else { return Event::Failed };
    let owned = path.to_owned();
    let Ok(bits @ 1..) = blocking(move || correct_flipped_bits(&owned)).await else {
        return Event::Failed;
    };
    tracing::warn!(path = %path.display(), bits, "no peer has delivered an intact copy; corrected flipped bits from the checksums");
    Event::Done
}

/// Keeps a copy of the member list outside the store, by which a damaged member finds its peers.
async fn copy_member_list(driver: &Driver<'_>, known: &[InitialMember]) {
    let mut changed = driver.state.members_changed();
    loop {
        let counted = driver
            .state
            .members()
            .into_iter()
            .filter(|it| it.role().may_be_awaited() || it.id == driver.me());
        let members: Vec<_> = counted.map(initial_member).collect();
        let copy = driver.repair.record.borrow().members.clone().unwrap_or_else(|| known.to_vec());
        let has = |member: &InitialMember| {
            copy.iter().any(|it| it.id == member.id && it.peer_urls == member.peer_urls)
        };
        // A new member passes through lists from before its time.
        let is_listed = members.iter().any(|member| member.id == driver.me());
        if is_listed && (members.len() != copy.len() || !members.iter().all(has)) {
            driver.repair.update(driver.engine, |record| record.members = Some(members)).await;
        }
        // The state keeps the sender alive.
        let _ = changed.changed().await;
    }
}

fn initial_member(member: rusd_storage::command::MemberRecord) -> InitialMember {
    InitialMember { id: member.id, name: member.name, peer_urls: member.peer_urls }
}

/// Paces the attempts of one repair, and its log lines.
struct Attempts {
    since: Instant,
    last_start: Instant,
    reminder: LogBackoff,
}

impl Default for Attempts {
    fn default() -> Self {
        Self { since: Instant::now(), last_start: Instant::now(), reminder: LogBackoff::after(3) }
    }
}

impl Attempts {
    const MIN_DELAY: Duration = Duration::from_millis(100);
    const MAX_DELAY: Duration = Duration::from_secs(2);
    /// While a person has to act, a comparison only checks whether the difference has gone.
    const MAX_DECISION_DELAY: Duration = Duration::from_secs(60);
    /// An attempt may read the whole store of every member, so it may take a tenth of the time.
    const MAX_SLEEP_FACTOR: u32 = 10;
    /// The delay is this fraction of the repair's age.
    const AGE_PER_DELAY: u32 = 8;

    fn has_waited(&self) -> bool {
        self.since.elapsed() >= PEER_TIMEOUT
    }

    fn next_delay(&mut self, obstacle: Obstacle) -> Duration {
        let usual =
            if obstacle == Obstacle::Diverged { Self::MAX_DECISION_DELAY } else { Self::MAX_DELAY };
        let longest = usual.max(self.last_start.elapsed() * Self::MAX_SLEEP_FACTOR);
        let delay = (self.since.elapsed() / Self::AGE_PER_DELAY).clamp(Self::MIN_DELAY, longest);
        self.last_start = Instant::now() + delay;
        delay
    }
}
