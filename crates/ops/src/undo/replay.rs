//! Replays key history with a watch that starts at a past revision. This also reveals whether a
//! transaction with a lost response was applied, even if its keys were deleted again.

use crate::kv::cluster::Cluster;
use crate::kv::range::KeyRange;
use rusd_client::pb::watch_create_request::FilterType;
use rusd_client::pb::{Event, KeyValue, RangeRequest, WatchCreateRequest};
use rusd_ctl::client::{COMPACTED, RpcError, Watcher};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Idle time after which a progress notification is requested.
const PROGRESS_REQUEST_DELAY: Duration = Duration::from_millis(200);
/// Gives up after this long without an event or confirmation of the end. `--command-timeout` can
/// extend it.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// For [`retained`]: only deletions. Old servers do not confirm the end of those.
pub const DELETIONS: (&[i32], Duration) = (&[FilterType::Noput as i32], IDLE_TIMEOUT);
/// Before 3.5.8, etcd may send a progress notification ahead of pending events. So a second one is
/// requested after a delay in which those would have arrived.
const PROGRESS_CONFIRMATIONS: u32 = 2;

/// How a replay ended.
#[derive(Debug, PartialEq, Eq)]
pub enum ReplayEnd {
    /// It reached the newest revision.
    Complete,
    /// History before this revision is compacted. Some of it may have been delivered already.
    Compacted(i64),
    /// The server went quiet. Old servers do not confirm that there are no events.
    TimedOut,
    /// The server cancelled the watch, with this reason.
    Canceled(String),
}

/// Passes all events of a watch up to revision `newest` to `on_event`.
pub async fn read(
    cluster: &Cluster,
    request: WatchCreateRequest,
    newest: i64,
    idle_timeout: Duration,
    mut on_event: impl FnMut(&Event),
) -> ReplayEnd {
    if request.start_revision > newest {
        return ReplayEnd::Complete;
    }
    let watcher = Watcher::new(&cluster.client, false);
    let (mut watching, mut last_event_at, mut confirmations) =
        (watcher.watch(request).await, Instant::now(), 0);
    while last_event_at.elapsed() < idle_timeout.max(cluster.settings.command_timeout) {
        let update = match timeout(PROGRESS_REQUEST_DELAY, watching.next()).await {
            Ok(Some(update)) => update,
            Ok(None) => return ReplayEnd::Canceled("the history watch was closed".into()),
            Err(_) => {
                watcher.progress().await;
                continue;
            }
        };
        if update.compact_revision > 0 {
            return ReplayEnd::Compacted(update.compact_revision);
        }
        if update.canceled {
            return ReplayEnd::Canceled(update.reason());
        }
        if update.is_progress() {
            confirmations += u32::from(update.header.revision >= newest);
        } else {
            (last_event_at, confirmations) = (Instant::now(), 0);
            update.events().iter().for_each(&mut on_event);
        }
        let last_revision = update
            .events()
            .last()
            .and_then(|event| event.kv.as_ref())
            .map_or(0, |kv| kv.mod_revision);
        if last_revision >= newest || confirmations >= PROGRESS_CONFIRMATIONS {
            return ReplayEnd::Complete;
        }
    }
    ReplayEnd::TimedOut
}

/// Replays the retained history of a range into a state, which `begin` makes for the oldest
/// revision. A compaction meanwhile makes it begin again. Also returns whether the end is certain.
pub async fn retained<T>(
    cluster: &Cluster,
    keys: &KeyRange,
    (filters, idle_timeout): (&[i32], Duration),
    begin: impl Fn(i64) -> T,
    add: impl Fn(&mut T, &KeyValue),
) -> Outcome<(T, bool)> {
    let newest = cluster.current_revision(keys).await?;
    let mut oldest = 1;
    loop {
        let mut state = begin(oldest);
        let request = WatchCreateRequest {
            key: keys.key.clone(),
            range_end: keys.end.clone(),
            start_revision: oldest,
            filters: filters.to_vec(),
            ..WatchCreateRequest::default()
        };
        let on_event = |event: &Event| event.kv.iter().for_each(|kv| add(&mut state, kv));
        match read(cluster, request, newest, idle_timeout, on_event).await {
            ReplayEnd::Compacted(revision) if revision > oldest => oldest = revision,
            ReplayEnd::Compacted(_) => return fail(FAILED, COMPACTED),
            ReplayEnd::Canceled(reason) => return fail(FAILED, reason),
            end => return Ok((state, end == ReplayEnd::Complete)),
        }
    }
}

/// Replays all changes after `revision` in the range that spans `keys`. Returns whether the history
/// was complete; if not, it is compacted or unreadable.
pub async fn since(
    cluster: &Cluster,
    keys: &[&[u8]],
    revision: i64,
    on_event: impl FnMut(&Event),
) -> Result<bool, RpcError> {
    let (Some(first), Some(last)) = (keys.iter().min(), keys.iter().max()) else { return Ok(true) };
    let range_request =
        RangeRequest { key: first.to_vec(), limit: 1, keys_only: true, ..RangeRequest::default() };
    let Some(header) =
        cluster.client.range(range_request, cluster.settings.deadline()).await?.header
    else {
        return Ok(false);
    };
    let newest = header.revision;
    if newest <= revision {
        return Ok(newest == revision);
    }
    let request = WatchCreateRequest {
        key: first.to_vec(),
        // A user with permission for a single key may not request a range.
        range_end: if first == last { Vec::new() } else { [*last, &[0]].concat() },
        start_revision: revision + 1,
        ..WatchCreateRequest::default()
    };
    Ok(read(cluster, request, newest, IDLE_TIMEOUT, on_event).await == ReplayEnd::Complete)
}
