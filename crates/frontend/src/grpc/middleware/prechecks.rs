//! Pre-checks before an RPC reaches its service: a learner serves only a few methods, and a client
//! that requires a leader (`hasleader`) is rejected while there is none.

use crate::grpc::status;
use crate::metrics::{CallKind, Method, Metrics};
use http::Request;
use parking_lot::Mutex;
use rusd_server::{Error, Server};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// A member's pre-checks, shared by all its connections.
pub struct Prechecks {
    server: Arc<Server>,
    metrics: Arc<Metrics>,
    /// Cancels the streams that require a leader, and is then replaced.
    leaderless: Mutex<CancellationToken>,
}

impl Prechecks {
    /// Must be called within the runtime: it spawns the task that cancels streams on leader loss,
    /// which exits when this value is dropped.
    pub fn new(server: Arc<Server>, metrics: Arc<Metrics>) -> Arc<Self> {
        let election_timeout = server.config.election_timeout;
        let prechecks = Arc::new(Self { server, metrics, leaderless: Mutex::default() });
        tokio::spawn(watch_leader(Arc::downgrade(&prechecks), election_timeout));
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
        if consensus.is_learner() && !serves_as_learner(request.uri().path()) {
            return Err(status::not_for_learner());
        }
        let Ok(version) = std::str::from_utf8(version) else {
            return Err(Status::invalid_argument("etcdserver: invalid client api version"));
        };
        self.metrics.clients.count(version, method.kind == CallKind::Unary);
        let requires_leader =
            request.headers().get("hasleader").is_some_and(|value| value == "true");
        if !requires_leader {
            return Ok(None);
        }
        if consensus.status().leader == 0 {
            return Err(Error::NoLeader.into());
        }
        Ok((method.kind != CallKind::Unary).then(|| self.leaderless.lock().clone()))
    }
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
    is_etcds || path.starts_with("/rusd.inspect.") || path == "/rusd.limits.Limits/List"
}

/// Cancels the streams that require a leader after three election timeouts without one.
async fn watch_leader(prechecks: Weak<Prechecks>, election_timeout: Duration) {
    let mut missed = 0;
    let mut ticks = tokio::time::interval(election_timeout.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(prechecks) = prechecks.upgrade() else { return };
        if prechecks.server.consensus.status().leader != 0 {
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
