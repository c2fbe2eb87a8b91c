//! The beginning of an incarnation that continues the data of an older one.
//!
//! | | restore | forced start | promotion |
//! |---|---|---|---|
//! | others are kept out by | the origin | an entry with a new id | the same entry |
//! | the backup's fingerprints | do not exist | are dropped by that entry | the same |
//! | the revision rises by | `add_clock` | nothing, as in etcd | `skip_to` |
//!
//! What a process has heard from the old leader is valid only in that leader's incarnation
//! (`continuous/status.rs`).
//!
//! Two incarnations may begin from one point without knowing of each other, for example on hosts
//! that have lost their data. A constant bump would give both the same revisions. So unless an
//! operator names the bump, it includes the clock, which runs faster than any cluster writes.

use crate::requests::principal::Principal;
use crate::{Error, Server};
use rusd_backup::high_water::{ClockedRestore, clock_bump};
use rusd_storage::Rejection;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{Compact, RAISES_SINCE, RaiseRevision};
use std::time::{Duration, Instant};

const RETRY_DELAY: Duration = Duration::from_millis(10);

/// What the clock adds to the revision.
pub(crate) fn clock() -> i64 {
    let bump = clock_bump();
    if bump == 0 {
        tracing::warn!(
            "this host's clock is before 2025, so it cannot keep the revisions apart from those of \
             an earlier restore or promotion"
        );
    }
    bump
}

/// The commands after which every revision of the old incarnation is compacted. The new one begins
/// at `revision`.
pub(crate) fn skip_to(revision: i64) -> [Command; 2] {
    [Command::RaiseRevision(RaiseRevision { revision }), Command::Compact(Compact { revision })]
}

/// This member's restore, while its cluster has yet to add the clock. It must serve no client until
/// then.
pub fn unfinished_restore(server: &Server) -> Option<ClockedRestore> {
    let directory = server.engine.directory();
    ClockedRestore::of(&directory).filter(|restore| {
        server.state.store().compact_revision() <= restore.start
            && !rusd_identity::bootstrap::has_joined(&directory)
    })
}

/// Adds the clock to the revision of a restored cluster. Its hosts could not agree on a time, so
/// that happens in the log. The member must have caught up.
pub async fn finish_restore(server: &Server) {
    // One raise is enough, so the others wait for the leader.
    let leaders_turn = Instant::now() + server.consensus.timeouts().stall;
    let Some(restore @ ClockedRestore { start, .. }) = unfinished_restore(server) else { return };
    while server.state.store().compact_revision() <= start {
        if server.consensus.is_leader() || Instant::now() >= leaders_turn {
            match add_clock(server, restore).await {
                Ok(()) => break,
                Err(error @ (Error::NotCapable | Error::Rejected(_) | Error::Stopped)) => {
                    return tracing::warn!(
                        %error,
                        start,
                        "failed to raise the revision: an earlier restore of this backup may have \
                         used the same ones"
                    );
                }
                Err(error) => tracing::debug!(%error, "failed to raise the revision; retrying"),
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let revision = server.state.store().compact_revision();
    tracing::info!(revision, "the restored cluster has skipped to its first revision");
}

/// A proposal can arrive late, for example from a leader that was paused, while another member has
/// finished and serves. Its raise then only skips revisions. Its compaction would take the clients'
/// history, so every member compacts at the same revision, that of the first raise.
async fn add_clock(server: &Server, restore: ClockedRestore) -> Result<(), Error> {
    // A member that keeps an older storage format cannot add the clock, and may be serving by now.
    if !server.state.all_members(|it| !(1..RAISES_SINCE).contains(&it.protocol_version)) {
        return Err(Error::NotCapable);
    }
    let (propose, actor) = (&server.propose, Principal::member_for_keys());
    let raise = RaiseRevision { revision: restore.first_revision(clock()) };
    propose.submit_idempotent(Command::RaiseRevision(raise), &actor).await?;
    let revision = server.state.store().first_raise_after(restore.start).unwrap_or(restore.start);
    match propose.submit_idempotent(Command::Compact(Compact { revision }), &actor).await {
        // Another member has done it.
        Ok(_) | Err(Error::Rejected(Rejection::Compacted)) => Ok(()),
        Err(error) => Err(error),
    }
}
