//! Keeps a prefix with a size limit from filling the store with old revisions.
//!
//! Its history may take as much space as the limit, or as the store still has free if that is more.
//! So one prefix takes at most half of the free space, and several never take all of it, while an
//! application that overwrites its keys is unaffected as long as there is room.
//!
//! Members compact at their own pace and have their own quotas. Therefore this is checked before
//! proposing, unlike the size of the live keys.

use crate::requests::quota::ceiling_bytes;
use crate::{Error, Server};
use bytes::Bytes;
use rusd_storage::Rejection;

/// About what a revision takes besides its key and value.
const REVISION_OVERHEAD_BYTES: u64 = 64;

/// Admits a put under a prefix whose size limit is `max_bytes`.
pub fn check(server: &Server, prefix: &Bytes, max_bytes: u64) -> Result<(), Error> {
    let totals = server.state.store().prefix_total(prefix).sum;
    let old_revisions = totals.revisions.saturating_sub(totals.keys as u64);
    let history_bytes =
        totals.history.saturating_sub(totals.bytes) + old_revisions * REVISION_OVERHEAD_BYTES;
    if history_bytes <= max_bytes || history_bytes <= free_bytes(server) {
        return Ok(());
    }
    tracing::warn!(
        prefix = %prefix.escape_ascii(),
        "the history of a prefix with a size limit exceeds the free space; puts there are rejected \
         until `etcdctl compact now`"
    );
    Err(Rejection::PrefixFull(prefix.clone()).into())
}

/// The space that is left until the NOSPACE alarm.
fn free_bytes(server: &Server) -> u64 {
    let quota = server.config.quota_bytes.unwrap_or(u64::MAX);
    let needed = server.state.store().needed_bytes();
    let sizes = server.state.sizes();
    // The prefix's history includes what a compaction is about to free.
    let unpruned = sizes.live.saturating_sub(needed);
    let below_quota = quota.saturating_sub(needed).saturating_add(unpruned);
    let below_ceiling = ceiling_bytes(server).saturating_sub(sizes.held);
    let disk = server
        .engine
        .space()
        .map_or(u64::MAX, |space| space.free.saturating_sub(server.engine.low_bytes(space)));
    below_quota.min(below_ceiling).min(disk)
}
