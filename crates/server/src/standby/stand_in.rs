//! A former voter goes on forwarding the writes of a client that may not have found the new voters.
//!
//! gRPC for Go waits up to 144 s between two attempts to reach an endpoint that has been down. So
//! if a site returns and gets the votes at once, a client that lists both sites may be connected
//! only to standbys. It would give up a write after 100 refusals, which take under three seconds.
//!
//! This concerns only a connection that is older than the return of every voter. It ends three
//! minutes after that return, or as soon as this standby is behind.

use crate::Server;
use std::time::{Duration, Instant};

/// The client's longest pause, and time for a member to open its client port.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(180);

/// Whether this standby forwards the writes of a Go client whose connection was `opened` then. If
/// so, it also allows the proposals.
pub fn begin(server: &Server, opened: Instant) -> bool {
    let (consensus, liveness) = (&server.consensus, server.members.presence());
    if consensus.is_behind() || consensus.demoted_at().is_none_or(|at| at < opened) {
        return false;
    }
    let returns = consensus.voters().into_iter().filter_map(|id| Some(liveness.seen(id)?.since));
    let first_return = returns.min().filter(|at| opened < *at && at.elapsed() < RECONNECT_TIMEOUT);
    first_return.inspect(|at| consensus.role.stand_in_until(*at + RECONNECT_TIMEOUT)).is_some()
}
