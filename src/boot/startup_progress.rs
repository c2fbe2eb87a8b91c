//! Startup progress reporting: why a member doesn't serve clients yet. It is logged after two
//! seconds and then with backoff, shown on `/readyz`, and sent to systemd continuously. Otherwise
//! systemd would restart a member that isn't ready after 90 seconds, over and over: the first of
//! three members can't serve clients before the second one runs.
//!
//! | the member | what is reported | systemd's timeout |
//! |---|---|---|
//! | can't reach a quorum | the missing members, their URLs and errors | is extended |
//! | reads or writes data | progress and estimated time | is extended while it makes progress |
//! | waits for something else | what it waits for | isn't extended, so a hung start is killed |

use super::notify;
use parking_lot::Mutex;
use rusd_config::{Config, Discovery};
use rusd_frontend::http::startup::Startup;
use rusd_server::Server;
use rusd_server::consensus::peer_diagnosis;
use rusd_storage::progress::{LogBackoff, ProgressTracker, format_duration};
use rusd_transport::Dialer;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Interval between checks whether a report is due.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often systemd is notified.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(3);
/// The least activity per interval that counts as progress: CPU time or disk I/O.
/// A deadlocked member still runs timers and heartbeats.
const MIN_CPU_TIME: Duration = Duration::from_millis(300);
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
    /// What the health probes report.
    pub probes: Arc<Startup>,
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
        let probes = Arc::new(Startup::of_member(&config));
        Arc::new(Self {
            config,
            dialer,
            probes,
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
        self.probes.set_server(self.server.get_or_init(|| server));
    }

    /// Sets why an empty member doesn't bootstrap the cluster yet, unless the reason is a missing
    /// quorum.
    pub fn bootstrap_wait(&self, reason: Option<String>) {
        if let Some(reason) = &reason {
            self.probes.set_reason(reason.clone());
        }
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
            let must_notify = !self.config.is_embedded
                && notify::is_enabled()
                && notified.elapsed() >= NOTIFY_INTERVAL;
            if !self.probes.take_interest() && !is_due && !must_notify {
                continue;
            }
            let Some(reason) = self.reason(phase).await else { continue };
            let (WaitReason::Peers(text) | WaitReason::Working(text)) = &reason;
            self.probes.set_reason(text.clone());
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
        if status.leader == 0 && self.config.canary {
            let urls = self.config.advertise_peer_urls.join(",");
            return WaitReason::Peers(format!(
                "waiting for etcd's leader, which must be able to connect to {urls}"
            ));
        }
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
    others.retain(|id| *id != me && record(*id).is_none_or(|member| member.role().has_vote()));
    others.sort_unstable();
    let missing: Vec<u64> =
        others.iter().copied().filter(|id| server.members.presence().seen(*id).is_none()).collect();
    let voters =
        others.len() + usize::from(record(me).is_none_or(|member| member.role().has_vote()));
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
    if !missing.is_empty() && peer_diagnosis::needs_all_voters(server) {
        return WaitReason::Peers(format!("{}{details}", rusd_network::UNJOINED_VOTER));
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
    cpu_time: Duration,
    disk_bytes: u64,
}

impl ResourceUsage {
    fn so_far() -> Self {
        let system = rusd_sys::system();
        Self {
            cpu_time: system.cpu_time().unwrap_or_default(),
            disk_bytes: system.disk_io_bytes().unwrap_or_default(),
        }
    }

    fn since(&self, before: &Self) -> Self {
        Self {
            cpu_time: self.cpu_time.saturating_sub(before.cpu_time),
            disk_bytes: self.disk_bytes.saturating_sub(before.disk_bytes),
        }
    }

    fn shows_progress(&self) -> bool {
        self.cpu_time >= MIN_CPU_TIME || self.disk_bytes >= MIN_DISK_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_or_disk_use_counts_as_progress() {
        let usage = |millis, disk_bytes| ResourceUsage {
            cpu_time: Duration::from_millis(millis),
            disk_bytes,
        };
        for (now, is_progressing) in [
            (usage(1120, 4101), false),
            (usage(1500, 11), true),
            (usage(1100, 1 << 20), true),
            (usage(0, 0), false),
        ] {
            assert_eq!(now.since(&usage(1100, 11)).shows_progress(), is_progressing, "{now:?}");
        }
    }
}
