//! Keeps a copy within the target's quota and size limits. At the quota, the NOSPACE alarm would
//! stop the target's other tenants too.
//!
//! A mirror has no client that compacts it, as kube-apiserver compacts the source. So the copier
//! does that, unless the target has other tenants, whose history it must keep.

use super::pairs::Pairs;
use super::side::Side;
use super::source::Source;
use super::{Step, Stop, say};
use crate::kv::range::KeyRange;
use rusd_client::pb::alarm_request::AlarmAction;
use rusd_client::pb::inspect::{PrefixesRequest, PrefixesResponse};
use rusd_client::pb::limits::{Kind, ListRequest, ListResponse};
use rusd_client::pb::{AlarmRequest, AlarmResponse, AlarmType};
use rusd_ctl::client::{http_get, method};
use rusd_gocompat::{iec_bytes, quote};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How much of the quota a copy may fill, beside other tenants and without any.
const SHARED_PERCENT: u64 = 90;
const ALONE_PERCENT: u64 = 97;
/// The same for the writes without which leased keys would expire, or never expire.
const URGENT_PERCENT: u64 = 99;
/// What one write that only uses up a revision takes in etcd.
const PADDING_BYTES: u64 = 128;
/// The size is read again when this share of the room is written. etcd may need twice a value's
/// size in pages, and reports its size late.
const CREDIT_SHARE: u64 = 4;
/// etcd commits every 100 ms. With less room than it may take in that time, the copier waits.
const REPORT_DELAY: Duration = Duration::from_millis(250);
const UNREPORTED_BYTES: u64 = 32 << 20;
/// The size is also read this often, because other tenants write too.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A mirror is compacted this often, and whenever a quarter of its size has been written. Each
/// compaction keeps the history since the previous one.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
const COMPACTION_SHARE: u64 = 4;
const COMPACTION_BYTES_MIN: u64 = 4 << 20;

/// The room on a target.
pub struct Space {
    /// What may be written before the size is read again.
    pub credit: u64,
    checked_at: Instant,
    in_use: u64,
    /// The revision and the time of the last scheduled compaction, and the bytes written since.
    mark: (i64, Instant),
    written: u64,
}

impl Space {
    pub fn new(revision: i64) -> Self {
        let now = Instant::now();
        Self { credit: 0, checked_at: now, in_use: 0, mark: (revision, now), written: 0 }
    }

    /// Accounts for a write, or fails with [`Stop::Full`].
    pub async fn reserve(&mut self, side: &Side<'_>, bytes: u64, is_urgent: bool) -> Step {
        if bytes > 0 && (bytes > self.credit || self.checked_at.elapsed() > CHECK_INTERVAL) {
            let mut size = Size::of(side).await?;
            // etcd's size lacks the writes that it has not committed to its file yet.
            if size.overhead > 1
                && size.room(SHARED_PERCENT) < bytes.saturating_add(UNREPORTED_BYTES)
            {
                sleep(REPORT_DELAY).await;
                size = Size::of(side).await?;
            }
            self.credit = 0;
            let room = size.room_for(side, bytes.saturating_mul(size.overhead), is_urgent).await?;
            (self.credit, self.in_use) = (room / CREDIT_SHARE, size.in_use);
            self.checked_at = Instant::now();
        }
        self.credit = self.credit.saturating_sub(bytes);
        self.written = self.written.saturating_add(bytes);
        Ok(())
    }

    /// The revision to compact a mirror at, if that is due. `revision` is its current one.
    pub fn due_compaction(&mut self, revision: i64) -> Option<i64> {
        let has_grown = self.written > COMPACTION_BYTES_MIN.max(self.in_use / COMPACTION_SHARE);
        (has_grown || self.mark.1.elapsed() > COMPACTION_INTERVAL).then(|| {
            self.written = 0;
            std::mem::replace(&mut self.mark, (revision, Instant::now())).0
        })
    }
}

/// What a cluster reports of its size.
struct Size {
    in_use: u64,
    /// What raises the alarm. etcd counts its whole file, whose free pages may be too scattered for
    /// a large value.
    counted: u64,
    /// `None` if there is none, or the user may not see it.
    quota: Option<u64>,
    /// How many bytes of the quota one byte of a value may take.
    overhead: u64,
}

impl Size {
    async fn of(side: &Side<'_>) -> Step<Self> {
        let is_etcd = side.is_etcd().await?;
        let overhead = if is_etcd { 2 } else { 1 };
        let Some(status) = side.status().await? else {
            return Ok(Self { in_use: 0, counted: 0, quota: None, overhead });
        };
        let quota = match status.db_size_quota {
            0 => *side.quota.get_or_init(|| quota_from_metrics(side)).await,
            quota => u64::try_from(quota).ok(),
        };
        let in_use = status.db_size_in_use.unsigned_abs();
        let counted = if is_etcd { status.db_size.unsigned_abs() } else { in_use };
        Ok(Self { in_use, counted, quota, overhead })
    }

    fn room(&self, percent: u64) -> u64 {
        let Some(quota) = self.quota else { return u64::MAX };
        let left = |percent: u64, used: u64| (quota / 100 * percent).saturating_sub(used);
        // Half of the remaining share is for those free pages.
        left(percent, self.in_use).min(left(percent.midpoint(100), self.counted))
    }

    /// Returns the room, or fails if it is less than `bytes`.
    async fn room_for(&self, side: &Side<'_>, bytes: u64, is_urgent: bool) -> Step<u64> {
        let is_tight = self.room(SHARED_PERCENT) < bytes;
        let percent = match is_tight {
            true if is_urgent => URGENT_PERCENT,
            true if side.is_alone().await? => ALONE_PERCENT,
            _ => SHARED_PERCENT,
        };
        if self.room(percent) >= bytes {
            return Ok(self.room(percent));
        }
        Err(Stop::Full(format!(
            "the target has no room for {} more: it uses {}, and a copy fills at most {percent} % of \
             its quota of {}. Compact and defragment it, or raise its --quota-backend-bytes",
            iec_bytes(bytes),
            iec_bytes(self.counted),
            iec_bytes(self.quota.unwrap_or_default())
        )))
    }
}

/// The status of etcd 3.5 lacks the quota.
async fn quota_from_metrics(side: &Side<'_>) -> Option<u64> {
    let read = async |endpoint: &String| {
        let mut stream = side.cluster.client.dial_http_at(endpoint).await.ok()?;
        let page = http_get(&mut stream, "/metrics").await.ok()?.text;
        let value =
            page.lines().find_map(|line| line.strip_prefix("etcd_server_quota_backend_bytes "))?;
        value.parse::<f64>().ok().filter(|bytes| *bytes > 0.0).map(|bytes| bytes as u64)
    };
    for endpoint in side.cluster.client.endpoints() {
        if let Ok(Some(quota)) =
            timeout(side.cluster.settings.command_timeout, read(endpoint)).await
        {
            return Some(quota);
        }
    }
    None
}

/// Fails unless the target has room for raising its revision by writing.
pub async fn check_padding(side: &Side<'_>, writes: i64) -> Step {
    let bytes = writes.unsigned_abs().saturating_mul(PADDING_BYTES);
    Size::of(side).await?.room_for(side, bytes, false).await.map(drop)
}

/// Refuses a new copy that cannot fit. `differing_bytes` are those of the keys that it will write,
/// if the sides have been compared.
pub async fn plan(
    source: &Source<'_>,
    target: &Side<'_>,
    prefix: &[u8],
    differing_bytes: Option<u64>,
) -> Step {
    let listed: Option<ListResponse> = target.ask(method::LIMITS_LIST, &ListRequest {}).await?;
    for entry in listed.into_iter().flat_map(|list| list.limits) {
        let Some(limit) = entry.limit.filter(|limit| limit.kind() == Kind::Size) else { continue };
        let common = prefix.max(&limit.prefix);
        if !(common.starts_with(prefix) && common.starts_with(&limit.prefix)) {
            continue;
        }
        let added = growth(source, target, common).await?;
        if added > limit.most.saturating_sub(entry.used) {
            return Err(Stop::Refused(format!(
                "the target has no room: {} would hold {}, and its size limit is {}. Raise that \
                 with `rusd limit set`",
                quote(&limit.prefix),
                iec_bytes(entry.used + added),
                iec_bytes(limit.most)
            )));
        }
    }
    let mut size = Size::of(target).await?;
    if size.quota.is_none() {
        say("The target shows no quota, so its space is not checked.");
        return Ok(());
    }
    // On etcd, measuring a range reads all of it. That is needless if the whole source fits.
    if let Some(side) = source.live()
        && let Some(status) = side.status().await?
        && status.db_size_in_use.unsigned_abs() <= size.room(SHARED_PERCENT)
    {
        return Ok(());
    }
    // Beside other tenants the copier does not compact, so history stays in the way.
    let compacts = source.live().is_some() && target.is_alone().await?;
    if compacts {
        size.in_use = bytes_in(target, b"").await?;
        size.counted = size.in_use;
    }
    let needed = match differing_bytes.filter(|_| !compacts) {
        Some(bytes) => bytes,
        None => growth(source, target, prefix).await?,
    };
    match size.room_for(target, needed, false).await {
        Err(Stop::Full(reason)) => Err(Stop::Refused(reason)),
        fits => fits.map(drop),
    }
}

/// By how many bytes a prefix is larger at the source than on the target.
async fn growth(source: &Source<'_>, target: &Side<'_>, prefix: &[u8]) -> Step<u64> {
    let wanted = match source.live() {
        Some(side) => bytes_in(side, prefix).await?,
        None => read_bytes(source, prefix).await?,
    };
    Ok(wanted.saturating_sub(bytes_in(target, prefix).await?))
}

/// The size of a prefix's keys and values.
async fn bytes_in(side: &Side<'_>, prefix: &[u8]) -> Step<u64> {
    let request = PrefixesRequest { prefix: prefix.to_vec() };
    match side.ask::<PrefixesResponse>(method::PREFIXES, &request).await? {
        Some(response) => Ok(response.whole.unwrap_or_default().bytes),
        None => read_bytes(&Source::Cluster(side.over(&KeyRange::prefixed(prefix))), prefix).await,
    }
}

async fn read_bytes(source: &Source<'_>, prefix: &[u8]) -> Step<u64> {
    let keys = KeyRange::prefixed(prefix);
    // The current revision cannot be compacted, and the sum need not be exact.
    let mut pairs = Pairs::new(source, 0, None, &keys.key)?;
    let mut bytes = 0;
    while let batch = pairs.next_batch(|_| true).await?
        && !batch.is_empty()
    {
        let inside = batch.into_iter().filter_map(|(kv, _)| kv).filter(|kv| keys.contains(&kv.key));
        bytes += inside.map(|kv| (kv.key.len() + kv.value.len()) as u64).sum::<u64>();
    }
    Ok(bytes)
}

/// Ends the NOSPACE alarm of a mirror without other tenants, whose copier has not compacted it.
/// Under that alarm it could not even be claimed.
pub async fn relieve(side: &Side<'_>) -> Step {
    let listed: Option<AlarmResponse> = side.ask(method::ALARM, &AlarmRequest::default()).await?;
    let mut alarms = listed.unwrap_or_default().alarms;
    alarms.retain(|alarm| alarm.alarm() == AlarmType::Nospace);
    if alarms.is_empty() || !side.compact_if_alone(side.revision().await?, true).await? {
        return Ok(());
    }
    for alarm in alarms {
        let action = AlarmAction::Deactivate.into();
        let request = AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
        side.call::<AlarmResponse>(method::ALARM, &request).await?;
    }
    say("The mirror was full. Compacted it, and disarmed its NOSPACE alarm.");
    Ok(())
}

#[test]
fn the_free_pages_of_etcds_file_are_not_all_room() {
    let room = |counted| Size { in_use: 500, counted, quota: Some(1000), overhead: 2 }.room(90);
    assert_eq!([500, 900, 960].map(room), [400, 50, 0]);
}
