//! The age of a standby's data. It needs no clock of another host.
//!
//! At each tick the standby asks the leader for a read index. Once it has applied that index, it
//! has every write from before the time at which it asked. So the lag is an upper bound, and it
//! keeps growing while no quorum responds. The file `STANDBY` carries it across a restart.
//!
//! Even a current standby has a lag, because a sample takes some round trips. A standby whose lag
//! exceeds that by an election timeout is *behind*. It then refuses at once what needs its voters,
//! and ends its streams, so that clients turn to a voter.

use crate::Server;
use rusd_network::tick;
use rusd_storage::engine::write_durably;
use rusd_storage::{StorageError, markers};
use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::task::JoinHandle;

/// After a restart, the lag may be too high by this much.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// It covers the tick between two samples.
const LAG_LIMIT_MIN: Duration = Duration::from_secs(1);
/// How often a standby that is behind checks whether it has caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// With more samples that wait for their index, every second one is dropped.
const SAMPLES_MAX: usize = 1024;

/// An index that covers all writes from before a time. That time is kept by both clocks, because
/// the system's may be set back, and the monotonic one stops while the host sleeps.
#[derive(Clone, Copy)]
struct Sample {
    index: u64,
    at: (Instant, SystemTime),
}

#[derive(Default)]
pub(super) struct Samples {
    /// The newest one whose index is applied.
    reached: Option<Sample>,
    waiting: VecDeque<Sample>,
    /// How long the leader has lately taken to name an index.
    latency: Duration,
}

impl Samples {
    fn add(&mut self, sample: Sample) {
        // After a promotion, the former incarnation's indexes may never be reached.
        self.waiting.retain(|older| older.index < sample.index);
        if self.waiting.len() == SAMPLES_MAX {
            self.waiting = self.waiting.iter().copied().step_by(2).collect();
        }
        self.waiting.push_back(sample);
    }

    /// The estimate rises at once and falls slowly, because it must cover the slower responses. A
    /// response that takes longer than `most` is a fault, and not the distance.
    fn note_latency(&mut self, latency: Duration, most: Duration) {
        self.latency = latency.min(most).max(self.latency * 15 / 16);
    }

    /// The lag of a standby that keeps up. A sample waits for its index, for the entries up to that
    /// index, and for the next sample.
    fn usual_lag(&self) -> Duration {
        3 * self.latency
    }

    fn reached(&mut self, applied: u64) -> Option<Sample> {
        while let Some(sample) = self.waiting.pop_front_if(|sample| sample.index <= applied) {
            self.reached = Some(sample);
        }
        self.reached
    }
}

fn reached(server: &Server) -> Option<Sample> {
    server.standby.samples.lock().reached(server.consensus.applied_index())
}

/// This standby has every write that is older. `None` if it has never been current.
pub fn of(server: &Server) -> Option<Duration> {
    let (monotonic, system) = reached(server)?.at;
    Some(monotonic.elapsed().max(system.elapsed().unwrap_or_default()))
}

fn load(path: &Path) -> Option<Sample> {
    let text = std::fs::read_to_string(path).ok()?;
    let (index, millis) = text.trim().split_once(' ')?;
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(millis.parse().ok()?))?;
    time.elapsed().ok()?;
    Some(Sample { index: index.parse().ok()?, at: (Instant::now(), time) })
}

/// Takes samples while this member is a standby. It never returns.
pub async fn measure(server: &Server) {
    let path = server.engine.directory().join(markers::STANDBY);
    let samples = &server.standby.samples;
    // The commit index is stored late. But a promotion keeps the whole log, so that counts.
    let end = super::stored_log_end(server).index;
    samples.lock().reached = load(&path).filter(|sample| sample.index <= end);
    let mut saved_at: Option<Instant> = None;
    // The samples do not wait for it, or a slow disk would look like lag.
    let mut saving: Option<JoinHandle<Result<(), StorageError>>> = None;
    loop {
        server.consensus.role.wait_until_standby(true).await;
        let at = (Instant::now(), SystemTime::now());
        if let Some(index) = server.read.index_of_leader().await {
            let mut samples = samples.lock();
            samples.add(Sample { index, at });
            samples.note_latency(at.0.elapsed(), 2 * server.config.election_timeout);
        }
        let is_due = |it: &Sample| saved_at.is_none_or(|saved| it.at.0 > saved + SAVE_INTERVAL);
        let is_idle = saving.as_ref().is_none_or(JoinHandle::is_finished);
        if let Some(Sample { index, at }) = reached(server).filter(|it| is_idle && is_due(it)) {
            saved_at = Some(at.0);
            let millis = at.1.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            let (path, text) = (path.clone(), format!("{index} {millis}\n"));
            // An older file only overstates the lag.
            saving = Some(tokio::task::spawn_blocking(move || write_durably(&path, &text)));
        }
        tick::next().await;
    }
}

/// Keeps `Consensus::is_behind` current. It never returns.
pub(super) async fn judge(server: &Server) {
    let role = &server.consensus.role;
    let limit = server.config.election_timeout.max(LAG_LIMIT_MIN);
    loop {
        let is_standby = server.consensus.is_standby();
        // A former voter has no sample yet.
        let lag = of(server).into_iter().chain(role.demoted_at().map(|at| at.elapsed())).min();
        let usual = server.standby.samples.lock().usual_lag();
        let left = lag.and_then(|lag| (usual + limit).checked_sub(lag));
        let is_behind = is_standby && left.is_none();
        role.is_behind.send_if_modified(|was| std::mem::replace(was, is_behind) != is_behind);
        tokio::select! {
            () = role.wait_until_standby(!is_standby) => {}
            () = tokio::time::sleep(left.unwrap_or(CATCH_UP_POLL_INTERVAL)), if is_standby => {}
        }
    }
}

#[test]
fn few_samples_wait_and_none_counts_early() {
    let mut samples = Samples::default();
    (1..=5000).for_each(|index| samples.add(Sample { index, at: (Instant::now(), UNIX_EPOCH) }));
    assert!(samples.waiting.len() <= SAMPLES_MAX);
    let reached = [0, 1, 4990].map(|applied| samples.reached(applied).map(|sample| sample.index));
    assert_eq!(reached, [None, Some(1), Some(4990)]);
    samples.add(Sample { index: 4991, at: (Instant::now(), SystemTime::now()) });
    assert!(
        samples.waiting.len() == 1 && samples.reached(4991).is_some_and(|it| it.at.1 > UNIX_EPOCH)
    );
}

#[test]
fn the_usual_lag_follows_the_distance_but_not_a_stall() {
    let (mut samples, millis) = (Samples::default(), Duration::from_millis);
    samples.note_latency(millis(400), millis(2000));
    samples.note_latency(millis(100), millis(2000));
    assert!(samples.usual_lag() > millis(1100));
    samples.note_latency(millis(60_000), millis(2000));
    assert_eq!(samples.usual_lag(), millis(6000));
    (0..100).for_each(|_| samples.note_latency(millis(1), millis(2000)));
    assert!(samples.usual_lag() < millis(20));
}
