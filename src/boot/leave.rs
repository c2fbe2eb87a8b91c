//! Graceful shutdown: stop accepting, transfer leadership, drain requests, close the store. If that
//! takes more than a second, the log and systemd show what it waits for.
//!
//! | step | waits for | a second signal |
//! |---|---|---|
//! | transfer leadership | another member | leaves it to an election |
//! | drain requests | clients | cuts them off |
//! | checkpoint the leases' remaining TTLs | the disk | skips the wait: leases then last longer |
//! | close the store | the disk | has no effect for `FORCED_CLOSE_TIMEOUT` |
//!
//! Only a single-member cluster checkpoints the leases.
//!
//! Everything acknowledged is already durable, so the process may exit in any of these steps, just
//! as it may be killed at any time.

use super::listening::Listening;
use super::notify;
use super::signals::Signals;
use crate::http::serve;
use crate::server::Server;
use parking_lot::Mutex;
use rusd_storage::headway::{Reminder, rounded};
use std::time::Duration;

/// Total timeout of the leader transfer attempts. Shutdown must not wait for a slow election, which
/// proceeds without this member.
const HAND_OVER: Duration = Duration::from_secs(2);
/// A shutdown that takes longer logs what it waits for.
const TOLD_AFTER_SECS: u64 = 1;
/// Interval between checks whether a log line is due.
const LOOK: Duration = Duration::from_millis(100);
/// How long the store may take to close after a second signal.
pub const PATIENCE: Duration = Duration::from_secs(2);

/// What the shutdown is waiting for.
#[derive(Debug, Default)]
struct Step(Mutex<&'static str>);

impl Step {
    fn is(&self, what: &'static str) {
        *self.0.lock() = what;
    }

    async fn tell(&self) {
        let mut reminder = Reminder::after(TOLD_AFTER_SECS);
        loop {
            tokio::time::sleep(LOOK).await;
            if !reminder.is_due() {
                continue;
            }
            let mut what = (*self.0.lock()).to_owned();
            if what == CLIENTS {
                what = format!("{what} (connections: {})", serve::clients());
            }
            let so_far = rounded(reminder.elapsed());
            tracing::info!(so_far, "still shutting down: waiting for {what}; send a second signal to stop waiting");
            notify::stops(&format!("shutting down: waiting for {what}"));
        }
    }
}

const CLIENTS: &str = "client requests to finish";

/// Shuts the member down. A `healthy` one transfers leadership first. Requests may continue for
/// `drain_timeout`.
pub async fn leave(listening: &Listening, healthy: bool, drain: Duration, signals: &Signals) {
    let step = Step::default();
    tokio::select! {
        () = steps(listening, healthy, drain, signals, &step) => {}
        () = step.tell() => unreachable!("it never returns"),
    }
}

async fn steps(listening: &Listening, healthy: bool, drain: Duration, signals: &Signals, step: &Step) {
    let server = &listening.api.server;
    notify::stops("shutting down");
    listening.shutdown.cancel();
    listening.tasks.close();
    if healthy {
        step.is("another member to take over leadership");
        signals.hurry.run_until_cancelled(hand_over(server)).await;
    }
    step.is(CLIENTS);
    let _ = signals.hurry.run_until_cancelled(tokio::time::timeout(drain, listening.tasks.wait())).await;
    step.is("the disk");
    if healthy {
        // A single member is still the leader here, and no client can renew a lease any more.
        signals.hurry.run_until_cancelled(listening.api.leases.part()).await;
    }
    listening.end.cancel();
    server.consensus.shutdown().await;
    let (engine, state) = (server.engine.clone(), server.state.clone());
    let close = move || {
        state.hand_over();
        engine.close()
    };
    match tokio::task::spawn_blocking(close).await {
        Ok(Ok(())) => tracing::info!("closed the member"),
        Ok(Err(error)) if healthy => tracing::error!(%error, "failed to close the store cleanly; acknowledged writes are safe in the log"),
        _ => {}
    }
}

/// Transfers leadership, so that the other members don't have to wait for an election.
async fn hand_over(server: &Server) {
    let leads = server.consensus.believed_leader() == server.identity.member_id;
    let others = server.state.members().iter().any(|member| member.id != server.identity.member_id && !member.is_learner);
    if !leads || !others {
        return;
    }
    match server.members.hand_over().to_best(HAND_OVER).await {
        Ok(to) => tracing::info!(to = format!("{to:x}"), "transferred leadership"),
        Err(error) => tracing::warn!(%error, "leader transfer failed"),
    }
}
