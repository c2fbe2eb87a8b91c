//! Pre-checks before an RPC reaches its service: a learner or a damaged member serves only a few
//! methods, and a client that requires a leader (`hasleader`) is rejected while there is none.

use crate::grpc::find_header;
use crate::metrics::{CallKind, Method, Metrics};
use http::Request;
use parking_lot::Mutex;
use rusd_server::repair::Condition;
use rusd_server::{Error, Server, verdict};
use rusd_storage::command::MemberRole;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Its data is readable, so "damaged" would send an operator to look at the disk.
const DIVERGED: &str =
    "etcdserver: this member's data differs from the majority's, and may be corrupt";

/// A member's pre-checks, shared by all its connections.
pub struct Prechecks {
    server: Arc<Server>,
    metrics: Arc<Metrics>,
    /// Cancels the streams that require a leader, and is then replaced.
    leaderless: Mutex<CancellationToken>,
    /// Cancels the other streams, except watches, when the member is damaged.
    damaged: Mutex<CancellationToken>,
    /// Cancels a canary's other streams when it stops serving.
    canary_stopped: Option<CancellationToken>,
}

impl Prechecks {
    /// Must be called within the runtime: it spawns the task that cancels streams on leader loss,
    /// which exits when this value is dropped.
    pub fn new(server: Arc<Server>, metrics: Arc<Metrics>) -> Arc<Self> {
        let election_timeout = server.config.election_timeout;
        let canary_stopped = server.config.canary.then(CancellationToken::new);
        let prechecks = Arc::new(Self {
            server,
            metrics,
            leaderless: Mutex::default(),
            damaged: Mutex::default(),
            canary_stopped,
        });
        tokio::spawn(watch_leader(Arc::downgrade(&prechecks), election_timeout));
        if let Some(stopped) = prechecks.canary_stopped.clone() {
            let this = prechecks.clone();
            let stopping = this.server.consensus.stopping().clone();
            tokio::spawn(stopping.run_until_cancelled_owned(async move {
                verdict::until_stopped(&this.server).await;
                stopped.cancel();
                this.leaderless.lock().cancel();
            }));
        }
        prechecks
    }

    /// Admits or rejects an RPC. `version` is the client's API version. For a stream that requires
    /// a leader, returns the token that cancels it.
    pub fn admit<B>(
        &self,
        request: &Request<B>,
        method: &Method,
        version: &[u8],
    ) -> Result<Option<CancellationToken>, Status> {
        let consensus = &self.server.consensus;
        let path = request.uri().path();
        let role = consensus.role();
        // This comes first, because clients repeat a write only after this error.
        let stands_in = || request.extensions().get::<MayLackVoter>().is_some();
        if role == MemberRole::Standby && !serves_as_standby(path) && !stands_in() {
            return Err(Error::NotForLearner.into());
        }
        let condition = self.server.repair.condition();
        if !condition.is_serving() && !serves_out_of_service(request, condition) {
            return Err(match self.server.repair.condition() {
                Condition::Diverged => Status::unavailable(DIVERGED),
                _ => Error::Damaged.into(),
            });
        }
        // Clients do not resume a watch that ends with "no leader", so watches end by themselves.
        let is_cancellable = method.kind != CallKind::Unary
            && path != "/etcdserverpb.Watch/Watch"
            && !serves_while_damaged(path);
        let mut cancel = is_cancellable.then(|| self.damaged.lock().child_token());
        match role {
            MemberRole::Voter | MemberRole::PendingVoter => {}
            MemberRole::Standby if consensus.is_behind() && follows_changes(path) => {
                return Err(Error::Behind.into());
            }
            MemberRole::Standby => {}
            MemberRole::Learner | MemberRole::Canary => {
                self.admit_as_learner(path)?;
                cancel = self.canary_stopped.clone().filter(|_| method.kind != CallKind::Unary);
            }
        }
        let Ok(version) = std::str::from_utf8(version) else {
            return Err(Status::invalid_argument("etcdserver: invalid client api version"));
        };
        self.metrics.clients.count(version, method.kind == CallKind::Unary);
        let requires_leader =
            find_header(request.headers(), "hasleader").is_some_and(|value| value == "true");
        if !requires_leader {
            return Ok(cancel);
        }
        // A standby's lack of a leader says nothing about the cluster. After that error the Go
        // client would give up a stream, a login or a txn, and repeat only a range. Its streams get
        // the token all the same, because a switch may give it a vote.
        let is_exempt = role == MemberRole::Standby && path != "/etcdserverpb.KV/Range";
        if !is_exempt && !consensus.expects_leader() {
            return Err(Error::NoLeader.into());
        }
        Ok((method.kind != CallKind::Unary).then(|| self.leaderless.lock().clone()))
    }

    fn admit_as_learner(&self, path: &str) -> Result<(), Error> {
        let is_canary = self.server.config.canary;
        if is_canary && is_diagnostic(path) {
            return Ok(());
        }
        if !(serves_as_learner(path) || (is_canary && serves_as_canary(path))) {
            return Err(Error::NotForLearner);
        }
        verdict::stopped(&self.server).map_or(Ok(()), |verdict| Err(Error::CanaryStopped(verdict)))
    }
}

/// Marks a request that a standby serves as a voter would. `standby/stand_in.rs` says why.
#[derive(Clone, Copy)]
pub(super) struct MayLackVoter;

/// The methods that show a canary's verdict, even after it has stopped serving.
fn is_diagnostic(path: &str) -> bool {
    matches!(
        path,
        "/etcdserverpb.Maintenance/Status"
            | "/etcdserverpb.Maintenance/Alarm"
            | "/etcdserverpb.Maintenance/HashKV"
            | "/etcdserverpb.Cluster/MemberList"
            | "/etcdserverpb.Auth/Authenticate"
            | "/etcdserverpb.Auth/AuthStatus"
            | "/rusd.inspect.Inspect/Overview"
            | "/rusd.inspect.Inspect/Recent"
            | "/rusd.sites.Sites/Describe"
    )
}

/// The methods that show a damaged member's condition. A login is a write, which it may not apply.
fn serves_while_damaged(path: &str) -> bool {
    (is_diagnostic(path) && path != "/etcdserverpb.Auth/Authenticate")
        || path == "/etcdserverpb.Maintenance/MoveLeader"
        || path.starts_with("/grpc.health.")
        || path.starts_with("/rusd.repair.")
}

/// Also what `rusd compare` needs: a login while the member still applies entries, and reads whose
/// caller knows that they may be wrong.
pub(super) fn serves_out_of_service<B>(request: &Request<B>, condition: Condition) -> bool {
    match request.uri().path() {
        "/etcdserverpb.KV/Range" => request.headers().contains_key("rusd-unchecked"),
        "/etcdserverpb.Auth/Authenticate" => {
            matches!(condition, Condition::Diverged | Condition::Verifying)
        }
        "/rusd.sites.Sites/Leave" | "/rusd.sites.Sites/Begin" => condition == Condition::Verifying,
        path => serves_while_damaged(path),
    }
}

/// The streams that stay open for later changes.
fn follows_changes(path: &str) -> bool {
    matches!(
        path,
        "/etcdserverpb.Watch/Watch"
            | "/etcdserverpb.Lease/LeaseKeepAlive"
            | "/v3electionpb.Election/Observe"
    )
}

/// A standby serves what a canary does, all streams, and the calls that promote it. Clients repeat
/// a refused call elsewhere, but not a refused stream.
fn serves_as_standby(path: &str) -> bool {
    serves_as_learner(path)
        || serves_as_canary(path)
        || is_diagnostic(path)
        || follows_changes(path)
        || path.starts_with("/rusd.sites.")
        || path == "/rusd.revisions.History/Identify"
}

/// What else a canary serves, unlike other learners. A txn that writes fails when it is proposed.
fn serves_as_canary(path: &str) -> bool {
    matches!(
        path,
        "/etcdserverpb.KV/RangeStream"
            | "/etcdserverpb.KV/Txn"
            | "/etcdserverpb.Watch/Watch"
            | "/etcdserverpb.Lease/LeaseLeases"
            | "/etcdserverpb.Lease/LeaseTimeToLive"
            | "/etcdserverpb.Maintenance/Hash"
            | "/etcdserverpb.Maintenance/Defragment"
            | "/etcdserverpb.Auth/UserGet"
            | "/etcdserverpb.Auth/UserList"
            | "/etcdserverpb.Auth/RoleGet"
            | "/etcdserverpb.Auth/RoleList"
    )
}

/// Whether a learner serves this method. Ranges must also be serializable, which the read path
/// checks.
fn serves_as_learner(path: &str) -> bool {
    let is_etcds = matches!(
        path,
        "/etcdserverpb.KV/Range"
            | "/etcdserverpb.Maintenance/Status"
            | "/etcdserverpb.Maintenance/Snapshot"
    );
    is_etcds
        || path.starts_with("/rusd.inspect.")
        || path.starts_with("/rusd.repair.")
        || path == "/rusd.limits.Limits/List"
}

/// Cancels the streams that require a leader after three election timeouts without one, and the
/// others on a damaged member.
async fn watch_leader(prechecks: Weak<Prechecks>, election_timeout: Duration) {
    let mut missed = 0;
    let mut ticks = tokio::time::interval(election_timeout.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(prechecks) = prechecks.upgrade() else { return };
        if !prechecks.server.repair.condition().is_serving() {
            std::mem::take(&mut *prechecks.damaged.lock()).cancel();
        }
        let consensus = &prechecks.server.consensus;
        if consensus.status().leader != 0 || consensus.is_standby() {
            missed = 0;
            continue;
        }
        missed += 1;
        if missed >= 3 {
            std::mem::take(&mut *prechecks.leaderless.lock()).cancel();
            missed = 0;
        }
    }
}
