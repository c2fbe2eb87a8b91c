//! Ends a member: stop accepting, hand over leadership, let calls end, close the store. If that
//! takes longer than a second, the log and systemd hear what it waits for.
//!
//! | step | waits for | a second signal |
//! |---|---|---|
//! | hand over leadership | another member | leaves it to an election |
//! | let calls end | clients | cuts them off |
//! | write down the rest of the leases | the disk | goes on at once: leases then last longer |
//! | close the store | the disk | changes nothing, for `PATIENCE` |
//!
//! Only a member that is the whole cluster writes down the rest of the leases.
//!
//! Whatever was acknowledged is on the disk before, so the process may end in each of these steps,
//! as it may be killed at any time.

use super::listening::Listening;
use super::notify;
use super::signals::Signals;
use crate::http::serve;
use crate::server::Server;
use parking_lot::Mutex;
use rusd_storage::headway::{Reminder, rounded};
use std::time::Duration;

/// How long all tries to hand leadership over may take. A stop must not wait for a slow election,
/// which goes on without this member.
const HAND_OVER: Duration = Duration::from_secs(2);
/// A stop that takes longer than so many seconds is explained.
const TOLD_AFTER_SECS: u64 = 1;
/// Pause between two looks at whether to explain.
const LOOK: Duration = Duration::from_millis(100);
/// How long the store may take to close after a second signal.
pub const PATIENCE: Duration = Duration::from_secs(2);

/// What a member waits for while it ends.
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
            tracing::info!(so_far, "still shutting down: waiting for {what}; a second signal ends the waiting");
            notify::stops(&format!("shutting down: waiting for {what}"));
        }
    }
}

const CLIENTS: &str = "clients to end their calls";

/// Ends the member. A `healthy` one hands over first. Calls may go on for `drain`.
pub async fn leave(listening: &Listening, healthy: bool, drain: Duration, signals: &Signals) {
    let step = Step::default();
    tokio::select! {
        () = steps(listening, healthy, drain, signals, &step) => {}
        () = step.tell() => unreachable!("it tells for ever"),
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
        // This member still leads if it is the only one. Nobody can renew a lease here any more.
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
        Ok(Err(error)) if healthy => tracing::error!(%error, "the store didn't close well; what was acknowledged is safe in the log"),
        _ => {}
    }
}

/// Hands leadership over, so that the other members don't have to wait for an election.
async fn hand_over(server: &Server) {
    let leads = server.consensus.believed_leader() == server.identity.member_id;
    let others = server.state.members().iter().any(|member| member.id != server.identity.member_id && !member.is_learner);
    if !leads || !others {
        return;
    }
    match server.members.hand_over().to_best(HAND_OVER).await {
        Ok(to) => tracing::info!(to = format!("{to:x}"), "handed leadership over"),
        Err(error) => tracing::warn!(%error, "leadership wasn't handed over"),
    }
}
