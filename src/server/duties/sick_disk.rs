//! A leader whose disk is sick hands leadership to a member whose disk isn't.
//!
//! A disk is sick when each of the last three fdatasyncs took an election timeout or longer, or
//! when one has been running for five. A leader on such a disk holds up everybody whose answer
//! needs it, and its log queue fills. It hands over only to a voter that has the log and reports no
//! sick disk itself, because two sick leaders would hand over to each other for ever. It does so at
//! most once in half a minute.

use crate::server::Server;
use rusd_storage::engine::Engine;
use std::time::{Duration, Instant};

/// Pause between two looks at the disk.
const LOOK: Duration = Duration::from_millis(250);
/// Pause after a hand-over, whether it succeeded or not.
const REST: Duration = Duration::from_secs(30);

/// Whether the disk is sick.
pub fn is_sick(engine: &Engine, election_timeout: Duration) -> bool {
    engine.metrics().is_sick(election_timeout, election_timeout * 5)
}

/// Hands over whenever it has to.
pub async fn watch(server: &Server) {
    let election_timeout = server.config.election_timeout;
    let mut rest_until = Instant::now();
    loop {
        server.consensus.until_it_leads().await;
        if Instant::now() >= rest_until
            && is_sick(&server.engine, election_timeout)
            && let Some(to) = server.members.hand_over().healthy_successor()
        {
            rest_until = Instant::now() + REST;
            tracing::warn!(to = format!("{to:x}"), "this leader's disk is sick, handing leadership over");
            if let Err(error) = server.members.hand_over().to(to, election_timeout, server.consensus.timeouts().stall).await {
                tracing::warn!(%error, "leadership wasn't handed over");
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}
