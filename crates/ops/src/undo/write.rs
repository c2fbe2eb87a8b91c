//! Applies a plan with compare-and-swap transactions. Each compares its keys' mod revisions with
//! those in the plan, so no later change is overwritten and retrying an indeterminate transaction
//! is safe. One ABA case remains: a key that was restored and deleted again looks as absent as
//! before, so history is checked too.

use super::limits::NO_SPACE;
use super::plan::Plan;
use super::progress::{Progress, report_skipped};
use super::replay;
use super::txn_size::TxnSize;
use crate::kv::backoff::{BUSY, is_transient};
use crate::kv::cluster::Cluster;
use rusd_client::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use rusd_client::pb::event::EventType;
use rusd_client::pb::request_op::Request;
use rusd_client::pb::{
    Compare, DeleteRangeRequest, Event, KeyValue, PutRequest, RequestOp, TxnRequest,
};
use rusd_ctl::args::Arg;
use rusd_ctl::client::{LEASE_NOT_FOUND, RpcError, TOO_LARGE, TOO_MANY_OPS};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::Format;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Gives up after this long without a successful request. Elections take less.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// A write limit refills within a second. If a transaction is rejected for longer, other clients
/// use up the limit, and only single keys have a chance.
const SPLIT_AFTER: Duration = Duration::from_millis(1500);
/// These compete with the other clients, so they are retried more often.
const SINGLE_KEY_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Maximum number of skipped keys listed in JSON output.
const MAX_SKIPPED_KEYS: usize = 1000;

/// The result of applying a plan.
#[derive(Debug, Default)]
pub struct WriteSummary {
    pub written: u64,
    pub skipped: u64,
    /// The first keys that were skipped.
    pub skipped_keys: Vec<Arg>,
}

/// Writes all changes. After any interruption the restore can be rerun: keys already written no
/// longer differ.
pub async fn all(
    cluster: &Cluster,
    plan: Plan,
    format: Format,
    resume_hint: &str,
) -> Outcome<WriteSummary> {
    let Plan { changes, options, now: planned, transactions, .. } = plan;
    let total = changes.count;
    let mut writer = Writer {
        with_expired: options.with_expired,
        is_atomic: transactions == 1,
        format,
        ..Writer::new(cluster, planned)
    };
    let (mut changes, mut txn_size, mut group) = (changes.read()?, TxnSize::default(), Vec::new());
    let mut progress = Progress::new("written");
    loop {
        let change = changes.next()?;
        let is_full = change
            .as_ref()
            .is_none_or(|change| txn_size.starts_new_txn(change, cluster.max_txn_ops.get()));
        if is_full && !group.is_empty() {
            let count = group.len() as u64;
            if let Err(failure) = writer.write(std::mem::take(&mut group)).await {
                let advice = if failure.is(NO_SPACE) {
                    " Free space first: `etcdctl alarm list` names any member that is full."
                } else {
                    ""
                };
                let written = writer.done.written;
                return fail(
                    FAILED,
                    format!(
                        "{failure}\nAt least {written} of {total} keys were written.{advice} \
                     {resume_hint}"
                    ),
                );
            }
            progress.step(count);
        }
        match change {
            Some(change) => group.push(change),
            None => return Ok(writer.done),
        }
    }
}

/// Reads the current state of keys, and waits out an election.
pub async fn read_current(
    cluster: &Cluster,
    keys: &[&[u8]],
) -> Result<Vec<Option<KeyValue>>, RpcError> {
    read_until(cluster, keys, Instant::now() + RETRY_TIMEOUT).await
}

async fn read_until(
    cluster: &Cluster,
    keys: &[&[u8]],
    deadline: Instant,
) -> Result<Vec<Option<KeyValue>>, RpcError> {
    loop {
        match cluster.read(keys, 0).await {
            Err(failure) if is_transient(&failure) && Instant::now() <= deadline => {
                sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

pub struct Writer<'a> {
    cluster: &'a Cluster,
    /// The revision that the plan was computed against.
    planned: i64,
    with_expired: bool,
    /// Whether the plan was shown as a single transaction, which a write limit must not split.
    is_atomic: bool,
    done: WriteSummary,
    /// When a request last succeeded.
    last_success_at: Instant,
    format: Format,
}

impl<'a> Writer<'a> {
    pub fn new(cluster: &'a Cluster, planned: i64) -> Self {
        Self {
            cluster,
            planned,
            with_expired: false,
            is_atomic: false,
            done: WriteSummary::default(),
            last_success_at: Instant::now(),
            format: cluster.settings.printer.format,
        }
    }

    /// Writes one transaction's changes, splitting them if the cluster's limits are lower than the
    /// defaults.
    pub async fn write(&mut self, group: Vec<Event>) -> Result<(), RpcError> {
        self.last_success_at = Instant::now();
        // Whether a transaction without a response may have been applied, or may still be.
        let mut is_indeterminate = false;
        let mut groups = vec![group];
        while let Some(mut group) = groups.pop() {
            let failure = match self
                .cluster
                .client
                .txn(request(&group), self.cluster.settings.deadline())
                .await
            {
                Ok(response) if response.succeeded => {
                    self.last_success_at = Instant::now();
                    self.done.written += group.len() as u64;
                    continue;
                }
                Ok(_) => None,
                Err(failure) => Some(failure),
            };
            match failure {
                Some(failure) if is_too_large(&failure) && group.len() > 1 => {
                    if failure.is(TOO_MANY_OPS) {
                        self.cluster.max_txn_ops.set(group.len() / 2);
                    }
                    let rest = group.split_off(group.len() / 2);
                    groups.extend([rest, group]);
                    continue;
                }
                // The cluster once held this value, but its request size limit may have been
                // lowered since.
                Some(failure) if is_too_large(&failure) => {
                    group.iter().for_each(|change| {
                        self.skip(change, "exceeds the members' --max-request-bytes")
                    });
                    continue;
                }
                Some(failure) if self.last_success_at.elapsed() > RETRY_TIMEOUT => {
                    return Err(failure);
                }
                Some(failure) if failure.is(BUSY) && !is_indeterminate => {
                    let is_starved = self.last_success_at.elapsed() > SPLIT_AFTER;
                    if is_starved && !self.is_atomic && group.len() > 1 {
                        groups.extend(group.into_iter().rev().map(|change| vec![change]));
                    } else {
                        sleep(if group.len() == 1 { SINGLE_KEY_RETRY_DELAY } else { RETRY_DELAY })
                            .await;
                        groups.push(group);
                    }
                    continue;
                }
                Some(failure) if failure.is(LEASE_NOT_FOUND) => {
                    sleep(RETRY_DELAY).await;
                    self.drop_expired_leases(&mut group).await?;
                }
                Some(failure) if !is_transient(&failure) => return Err(failure),
                Some(failure) => {
                    is_indeterminate |= !failure.is(BUSY);
                    sleep(RETRY_DELAY).await;
                }
                None => {}
            }
            // A key was modified concurrently, or the transaction's outcome is unknown.
            self.recheck(&mut group).await?;
            if is_indeterminate {
                self.recheck_history(&mut group).await?;
            }
            if !group.is_empty() {
                groups.push(group);
            }
        }
        Ok(())
    }

    /// Removes the changes that are already applied, and those whose key was modified concurrently.
    async fn recheck(&mut self, group: &mut Vec<Event>) -> Result<(), RpcError> {
        let keys: Vec<&[u8]> = group.iter().map(|change| &kv(change).key[..]).collect();
        let found = read_until(self.cluster, &keys, self.last_success_at + RETRY_TIMEOUT).await?;
        for (change, is) in std::mem::take(group).into_iter().zip(found) {
            let (wanted, now) = (kv(&change), is.as_ref().map_or(0, |is| is.mod_revision));
            if now == wanted.mod_revision {
                group.push(change);
                continue;
            }
            let is_done = match (&is, change.r#type()) {
                (Some(is), EventType::Put) => is.value == wanted.value && is.lease == wanted.lease,
                (is, EventType::Delete) => is.is_none(),
                (None, EventType::Put) => false,
            };
            match (is_done, is) {
                (true, _) => self.done.written += 1,
                (_, Some(_)) => {
                    self.skip(&change, &format!("was modified concurrently, at revision {now}"))
                }
                (_, None) => self.skip(&change, "was deleted concurrently"),
            }
        }
        Ok(())
    }

    /// Removes keys that were restored and then deleted again, which look as absent as before. No
    /// other key can be written twice, since its mod revision would differ.
    async fn recheck_history(&mut self, group: &mut Vec<Event>) -> Result<(), RpcError> {
        let (absent, others): (Vec<_>, Vec<_>) =
            std::mem::take(group).into_iter().partition(|change| kv(change).mod_revision == 0);
        *group = others;
        let wanted: BTreeMap<&[u8], &[u8]> =
            absent.iter().map(kv).map(|kv| (&kv.key[..], &kv.value[..])).collect();
        let keys: Vec<&[u8]> = wanted.keys().copied().collect();
        // The keys that changed, and whether one of the changes was the planned one.
        let mut changed: HashMap<Arg, bool> = HashMap::new();
        let is_complete = loop {
            let on_event = |event: &Event| {
                let Some(was) = &event.kv else { return };
                if let Some(value) = wanted.get(&was.key[..]) {
                    *changed.entry(was.key.clone()).or_default() |=
                        event.r#type() == EventType::Put && was.value == *value;
                }
            };
            match replay::since(self.cluster, &keys, self.planned, on_event).await {
                Ok(is_complete) => break is_complete,
                Err(failure)
                    if !is_transient(&failure)
                        || self.last_success_at.elapsed() > RETRY_TIMEOUT =>
                {
                    return Err(failure);
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        };
        for change in absent {
            match changed.get(&kv(&change).key) {
                Some(true) => self.done.written += 1,
                _ if !is_complete => {
                    let why = "may have been restored and deleted again: the response was lost, and \
                         the history is unavailable";
                    self.skip(&change, why);
                }
                Some(false) => self.skip(&change, "was modified and deleted concurrently"),
                None => group.push(change),
            }
        }
        Ok(())
    }

    fn skip(&mut self, change: &Event, why: &str) {
        let key = &kv(change).key;
        self.done.skipped += 1;
        if self.done.skipped_keys.len() < MAX_SKIPPED_KEYS {
            self.done.skipped_keys.push(key.clone());
        }
        report_skipped(key, why, self.format);
    }

    /// Handles a lease that expired after planning, like one that had expired before.
    async fn drop_expired_leases(&mut self, group: &mut Vec<Event>) -> Result<(), RpcError> {
        self.cluster.clear_lease_cache();
        for mut change in std::mem::take(group) {
            let lease = kv(&change).lease;
            if lease != 0 && !self.cluster.is_lease_alive(lease).await? {
                if !self.with_expired {
                    self.skip(
                        &change,
                        "had a lease that has just expired; --with-expired restores it without one",
                    );
                    continue;
                }
                change.kv.iter_mut().for_each(|kv| kv.lease = 0);
            }
            group.push(change);
        }
        Ok(())
    }
}

fn kv(change: &Event) -> &KeyValue {
    change.kv.as_ref().expect("each change has a key")
}

/// Whether smaller transactions may succeed.
pub fn is_too_large(failure: &RpcError) -> bool {
    failure.is(TOO_MANY_OPS)
        || failure.is(TOO_LARGE)
        || failure.text.contains("message larger than max")
}

/// Builds the transaction that applies a group atomically.
fn request(group: &[Event]) -> TxnRequest {
    let compare = |change: &Event| Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: kv(change).key.clone(),
        target_union: Some(TargetUnion::ModRevision(kv(change).mod_revision)),
        ..Compare::default()
    };
    let write = |change: &Event| {
        let KeyValue { key, value, lease, .. } = kv(change).clone();
        let request = match change.r#type() {
            EventType::Put => {
                Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
            }
            EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        };
        RequestOp { request: Some(request) }
    };
    TxnRequest {
        compare: group.iter().map(compare).collect(),
        success: group.iter().map(write).collect(),
        failure: Vec::new(),
    }
}
