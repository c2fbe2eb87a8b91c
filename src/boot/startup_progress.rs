//! Startup progress reporting: why a member doesn't serve clients yet. It is logged after two
//! seconds and then with backoff, and sent to systemd continuously. Otherwise systemd would restart
//! a member that isn't ready after 90 seconds, over and over: the first of three members can't
//! serve clients before the second one runs.
//!
//! | the member | what is reported | systemd's timeout |
//! |---|---|---|
//! | can't reach a quorum | the missing members, their URLs and errors | is extended |
//! | reads or writes data | progress and estimated time | is extended while it makes progress |
//! | waits for something else | what it waits for | isn't extended, so a hung start is killed |

use super::notify;
use crate::config::{Config, Discovery};
use crate::server::Server;
use crate::server::consensus::peer_diagnosis;
use parking_lot::Mutex;
use rusd_storage::progress::{LogBackoff, ProgressTracker, format_duration};
use rusd_transport::Dialer;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Interval between checks whether a report is due.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often systemd is notified.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(3);
/// The least activity per interval that counts as progress: CPU time in hundredths of a second, or
/// bytes of disk I/O. A deadlocked member still runs timers and heartbeats.
const MIN_CPU_TICKS: u64 = 30;
const MIN_DISK_BYTES: u64 = 256 << 10;

/// Why a member doesn't serve yet.
#[derive(Clone, Debug, PartialEq, Eq)]
enum WaitReason {
    /// It waits for other members, which may take days.
    Peers(String),
    /// It is doing a finite amount of work itself.
    Working(String),
}

/// A phase of startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartupPhase {
    /// Taking over etcd's data, if any.
    TakingOver,
    /// Determining the member's identity.
    Identity,
    /// Opening the store and starting all tasks.
    Opening,
    /// Waiting for a leader and applying committed entries.
    CatchingUp,
    /// Publishing the member's name and URLs through Raft.
    Publishing,
}

/// Tracks and reports what a starting member is doing.
pub struct StartupProgress {
    config: Arc<Config>,
    dialer: Dialer,
    /// Progress of opening the store.
    pub opening: Arc<ProgressTracker>,
    /// Gives access to the other members. Set later, because reporting starts before it exists.
    server: OnceLock<Arc<Server>>,
    /// Why an empty member doesn't bootstrap the cluster yet.
    bootstrap_wait: Mutex<Option<String>>,
    /// The applied index at the first check, and the progress since then. A log may begin at 2^32.
    applied: OnceLock<u64>,
    applying: ProgressTracker,
    reminder: Mutex<LogBackoff>,
}

impl StartupProgress {
    /// Starts the clock.
    pub fn new(config: Arc<Config>, dialer: Dialer) -> Arc<Self> {
        let (opening, server, bootstrap_wait, applied, applying) = Default::default();
        Arc::new(Self {
            config,
            dialer,
            opening,
            server,
            bootstrap_wait,
            applied,
            applying,
            reminder: Mutex::default(),
        })
    }

    /// Sets the server. Only the first call has an effect.
    pub fn set_server(&self, server: Arc<Server>) {
        let _ = self.server.set(server);
    }

    /// Sets why an empty member doesn't bootstrap the cluster yet, unless the reason is a missing
    /// quorum.
    pub fn bootstrap_wait(&self, reason: Option<String>) {
        *self.bootstrap_wait.lock() = reason;
    }

    /// Runs a phase of startup, and meanwhile reports why it is slow.
    pub async fn during<T>(&self, phase: StartupPhase, work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            () = self.report(phase) => unreachable!("it never returns"),
        }
    }

    async fn report(&self, phase: StartupPhase) {
        let (mut before, mut notified) = (ResourceUsage::so_far(), Instant::now());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let is_due = self.reminder.lock().is_due();
            let must_notify = notify::is_enabled() && notified.elapsed() >= NOTIFY_INTERVAL;
            if !is_due && !must_notify {
                continue;
            }
            let Some(reason) = self.reason(phase).await else { continue };
            if is_due {
                self.log(&reason);
            }
            if must_notify {
                let now = ResourceUsage::so_far();
                let is_progressing = now.since(&before).shows_progress();
                (before, notified) = (now, Instant::now());
                match reason {
                    WaitReason::Peers(reason) => notify::waiting(&reason),
                    WaitReason::Working(what) if is_progressing => notify::waiting(&what),
                    WaitReason::Working(_) => {}
                }
            }
        }
    }

    fn log(&self, reason: &WaitReason) {
        let so_far = format_duration(self.reminder.lock().elapsed());
        match reason {
            WaitReason::Peers(reason) => tracing::warn!(so_far, "{reason}"),
            // The snapshot receiver logs its own progress.
            WaitReason::Working(_) if self.receiving().is_some() => {}
            WaitReason::Working(what) => tracing::info!(so_far, "{what}"),
        }
    }

    fn receiving(&self) -> Option<String> {
        self.server.get()?.consensus.links().receiving.describe()
    }

    async fn reason(&self, phase: StartupPhase) -> Option<WaitReason> {
        if let Some(reason) = self.bootstrap_wait.lock().clone() {
            return Some(WaitReason::Peers(reason));
        }
        if let Some(description) = self.receiving().or_else(|| self.opening.describe()) {
            return Some(WaitReason::Working(description));
        }
        match (phase, self.server.get()) {
            (StartupPhase::CatchingUp | StartupPhase::Publishing, Some(server)) => {
                Some(self.catch_up_wait_reason(phase, server).await)
            }
            (StartupPhase::TakingOver, _) => {
                Some(WaitReason::Working("taking over the data of an etcd".into()))
            }
            (StartupPhase::Identity, _) => Some(self.identity_wait_reason().await),
            _ => Some(WaitReason::Working("preparing the data".into())),
        }
    }

    /// Describes what a member without an identity is querying.
    async fn identity_wait_reason(&self) -> WaitReason {
        match &self.config.discovery {
            Discovery::Registry(_) => {
                return WaitReason::Peers(
                    "waiting for the other members in the discovery service".into(),
                );
            }
            Discovery::Domain(domain) => {
                return WaitReason::Working(format!(
                    "looking for the members of the cluster by DNS: {}",
                    domain.name
                ));
            }
            _ => {}
        }
        let others =
            self.config.initial_cluster.iter().filter(|(name, _)| *name != self.config.name);
        let each = others.map(|(name, urls)| async move {
            format!("{name} {}", peer_diagnosis::diagnose_urls(&self.dialer, urls, 0).await)
        });
        let responses = futures::future::join_all(each).await.join("; ");
        WaitReason::Working(format!(
            "requesting this member's identity from its peers. {responses}"
        ))
    }

    async fn catch_up_wait_reason(&self, phase: StartupPhase, server: &Server) -> WaitReason {
        let status = server.consensus.status();
        if status.leader == 0 {
            return leader_wait_reason(server).await;
        }
        if status.applied < status.committed {
            let first = *self.applied.get_or_init(|| status.applied);
            let (done, total) =
                (status.applied.saturating_sub(first), status.committed.saturating_sub(first));
            if self.applying.describe().is_none() {
                self.applying.begin("applying the log", done, total);
            }
            self.applying.reached(done, 0);
            let description = self.applying.describe().unwrap_or_default();
            return WaitReason::Working(format!("{description}; {done} of {total} entries"));
        }
        let leader = peer_diagnosis::name(server, status.leader);
        WaitReason::Working(match phase {
            StartupPhase::Publishing => format!(
                "waiting for this member's name and URLs to be published; the leader is {leader}"
            ),
            _ => format!("waiting for the log of the leader {leader}"),
        })
    }
}

/// Reports why there is no leader, and which voters are unreachable.
async fn leader_wait_reason(server: &Server) -> WaitReason {
    let (me, members, table) =
        (server.identity.member_id, server.state.members(), &server.consensus.links().table);
    let record = |id: u64| members.iter().find(|member| member.id == id);
    let mut others = table.ids();
    others.retain(|id| *id != me && record(*id).is_none_or(|member| !member.is_learner));
    others.sort_unstable();
    let missing: Vec<u64> =
        others.iter().copied().filter(|id| server.members.presence().seen(*id).is_none()).collect();
    let voters = others.len() + usize::from(record(me).is_none_or(|member| !member.is_learner));
    let (reachable, needed) = (voters - missing.len(), voters / 2 + 1);
    let details = if missing.is_empty() {
        String::new()
    } else {
        format!(". {}", peer_diagnosis::describe(server, &missing).await)
    };
    if reachable < needed {
        return WaitReason::Peers(format!(
            "waiting for a quorum: {reachable} of {voters} voters reachable, {needed} \
             needed{details}"
        ));
    }
    let is_new = members.is_empty();
    WaitReason::Working(match is_new {
        true => format!(
            "waiting for a leader to replicate to this member; {reachable} of {voters} voters \
             reachable{details}"
        ),
        false => format!(
            "waiting for a leader election; {reachable} of {voters} voters reachable{details}"
        ),
    })
}

/// Cumulative CPU time and disk I/O of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ResourceUsage {
    ticks: u64,
    disk_bytes: u64,
}

impl ResourceUsage {
    fn so_far() -> Self {
        let read =
            |name: &str| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        Self::read(&read("stat"), &read("io"))
    }

    /// Parses `/proc/PID/stat` and `/proc/PID/io`.
    fn read(stat: &str, io: &str) -> Self {
        // The process name is in parentheses and may contain spaces. User and system time are
        // fields 14 and 15.
        let times = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
        let bytes = io.lines().filter_map(|line| {
            line.strip_prefix("read_bytes: ").or_else(|| line.strip_prefix("write_bytes: "))
        });
        let sum = |numbers: &mut dyn Iterator<Item = &str>| {
            numbers.filter_map(|number| number.parse::<u64>().ok()).sum()
        };
        Self { ticks: sum(&mut times.into_iter()), disk_bytes: sum(&mut bytes.into_iter()) }
    }

    fn since(&self, before: &Self) -> Self {
        Self {
            ticks: self.ticks.saturating_sub(before.ticks),
            disk_bytes: self.disk_bytes.saturating_sub(before.disk_bytes),
        }
    }

    fn shows_progress(&self) -> bool {
        self.ticks >= MIN_CPU_TICKS || self.disk_bytes >= MIN_DISK_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_or_disk_use_counts_as_progress() {
        let stat = |user: u64, system: u64| {
            format!(
                "7 (a (b) c) S 1 7 7 0 -1 4194304 100 0 0 0 {user} {system} 0 0 20 0 9 0 100 5 6\n"
            )
        };
        let io = |read: u64, written: u64| {
            format!(
                "rchar: 9\nwchar: 9\nsyscr: 1\nsyscw: 1\nread_bytes: {read}\nwrite_bytes: \
                 {written}\ncancelled_write_bytes: 4096\n"
            )
        };
        let before = ResourceUsage::read(&stat(100, 10), &io(5, 6));
        assert_eq!(before, ResourceUsage { ticks: 110, disk_bytes: 11 });
        for (stat, io, is_progressing) in [
            (stat(101, 11), io(5, 4096), false),
            (stat(120, 30), io(5, 6), true),
            (stat(100, 10), io(5, 1 << 20), true),
            (stat(100, 10), io(1 << 20, 6), true),
            (String::new(), String::new(), false),
        ] {
            assert_eq!(
                ResourceUsage::read(&stat, &io).since(&before).shows_progress(),
                is_progressing,
                "{stat}{io}"
            );
        }
    }
}
