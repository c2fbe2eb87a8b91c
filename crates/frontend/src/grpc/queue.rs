//! The queue of a lock or an election. Each contender has the key `name/<lease in hex>`, as in
//! etcd. The oldest key holds the lock or leads, and the others wait for all older ones to go.
//!
//! A retry has the same lease, and so the same key, as the call that it replaces. The two may run
//! on different members, and their proposals may commit in any order. So each call *claims* the key
//! by writing it, and the key's mod revision fences the other calls:
//!
//! | step | condition |
//! |---|---|
//! | claim | the key is as this call last saw it |
//! | succeed | the key is the oldest, and this call's claim is the latest |
//! | withdraw, if the call fails | its claim is the latest, and no call can have succeeded |
//! | release | the key has not been written during this call |

use super::Api;
use super::recipe::{
    self, Recipe, client_error, created_at, delete, first_created, get, member_key, prefix,
    prefix_end, put,
};
use bytes::Bytes;
use rusd_server::Error;
use rusd_server::requests::principal::Principal;
use rusd_server::requests::propose::PendingProposal;
use rusd_storage::command::compare::{Result as Operator, Target};
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{
    Compare, Nested, Operation, Range, Response, SortOrder, Txn, operation,
};
use rusd_storage::raft::run_blocking;
use rusd_storage::{KeyValue, Rejection};
use rusd_watch::WatchStream;
use std::time::{Duration, Instant};
use tonic::Status;

/// How long a claim may take to commit after its call has ended, and still be withdrawn.
const LATE_CLAIM_TIMEOUT: Duration = Duration::from_secs(120);
const WITHDRAW_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A key that has reached the head of its queue.
pub struct Acquired {
    pub key: Bytes,
    /// The key's create revision.
    pub created: i64,
    /// The revision at which the call joined the queue.
    pub joined: i64,
    /// A revision at which the key was the oldest.
    pub revision: i64,
}

/// Joins a queue, and waits to be at its head. Returns `None` if the key is deleted first, as by
/// the end of its lease. Without a `value`, an existing key keeps its own.
pub async fn acquire(
    recipe: &Recipe,
    name: &[u8],
    lease: i64,
    value: Option<Bytes>,
) -> Result<Option<Acquired>, Status> {
    let mut contender = Contender {
        recipe,
        prefix: prefix(name),
        key: member_key(name, lease),
        lease,
        pending: PendingProposal::default(),
        is_takeover: false,
        withdrawable: None,
    };
    let mut is_rejoining = false;
    loop {
        let claim = match contender.join(value.as_ref()).await {
            Err(Error::Rejected(Rejection::LeaseNotFound)) if is_rejoining => return Ok(None),
            claim => claim.map_err(client_error)?,
        };
        match contender.wait(&claim).await.map_err(client_error)? {
            WaitOutcome::First(revision) => {
                contender.withdrawable = None;
                let key = contender.key.clone();
                let Claim { created, revision: joined, .. } = claim;
                return Ok(Some(Acquired { key, created, joined, revision }));
            }
            WaitOutcome::Deleted => return Ok(None),
            WaitOutcome::Withdrawn => is_rejoining = true,
        }
    }
}

/// Deletes a key, if given only the one that was `created` at that revision. Returns the revision
/// for the header, or `None` if the key was written during this call and stays. Only the client can
/// try again then: it may have given up unnoticed, and acquired the key through another member.
pub async fn release(
    recipe: &Recipe,
    key: &Bytes,
    created: Option<i64>,
) -> Result<Option<i64>, Error> {
    let server = &recipe.api.server;
    let next_revision = || server.state.store().revision().saturating_add(1);
    let arrived = Instant::now();
    let next_at_arrival = next_revision();
    server.read.linearizable().await?;
    let next = next_revision();
    // A member that was cut off cannot tell the writes before this call from those after it.
    let was_cut_off = arrived.elapsed() > server.config.election_timeout;
    let fence = if was_cut_off { next_at_arrival } else { next };
    let deletion = Txn {
        compare: vec![recipe::compare(key, Operator::Less, Target::ModRevision(fence))],
        success: vec![delete(key)],
        failure: Vec::new(),
    };
    let is_same_key = match created {
        Some(created) => created_at(key, created),
        None => recipe::compare(key, Operator::Less, Target::CreateRevision(next)),
    };
    let txn =
        Txn { compare: vec![is_same_key], success: vec![nested(deletion)], failure: Vec::new() };
    let response = recipe.propose(Command::Txn(txn)).await?;
    let is_fenced = matches!(nested_outcome(&response), Some((_, false)));
    Ok((!is_fenced).then(|| response.revision()))
}

/// The error for a key that [`release`] has left.
pub fn release_conflict() -> Status {
    Status::unavailable("the key was written during its release; repeat the call")
}

/// One call's place in a queue. Dropping it withdraws the claim.
struct Contender<'r> {
    recipe: &'r Recipe,
    prefix: Bytes,
    key: Bytes,
    lease: i64,
    /// The latest claim, while its outcome is unknown.
    pending: PendingProposal,
    /// Whether the latest claim is of a key that another call has created.
    is_takeover: bool,
    /// The revision of the claim to withdraw.
    withdrawable: Option<i64>,
}

struct Claim {
    /// The key's create revision.
    created: i64,
    /// The mod revision that the claim gave it.
    revision: i64,
    is_first: bool,
}

enum WaitOutcome {
    /// The key was the oldest at this revision.
    First(i64),
    /// Its lease has ended, or a client has deleted it.
    Deleted,
    /// Another call has claimed the key, and given up.
    Withdrawn,
}

impl Contender<'_> {
    /// Creates the key, or takes it over with its place in the queue.
    async fn join(&mut self, value: Option<&Bytes>) -> Result<Claim, Error> {
        let mut seen = None;
        loop {
            match self.claim(seen.as_ref(), value).await? {
                Ok(claim) => return Ok(claim),
                Err(current) => seen = current,
            }
        }
    }

    /// Writes the key if it is still as `seen`, and otherwise returns what it is now.
    async fn claim(
        &mut self,
        seen: Option<&KeyValue>,
        value: Option<&Bytes>,
    ) -> Result<Result<Claim, Option<KeyValue>>, Error> {
        // Compares see the state before the put, and take an empty range for revision 0.
        let (operator, bound) =
            seen.map_or((Operator::Equal, 0), |kv| (Operator::Greater, kv.create_revision - 1));
        let is_first = Compare {
            range_end: prefix_end(&self.prefix),
            ..recipe::compare(&self.prefix, operator, Target::CreateRevision(bound))
        };
        let value = value.or(seen.map(|kv| &kv.value)).cloned().unwrap_or_default();
        let txn = Txn {
            compare: vec![modified_at(&self.key, seen.map_or(0, |kv| kv.mod_revision))],
            success: vec![
                nested(Txn { compare: vec![is_first], ..Txn::default() }),
                put(&self.key, value, self.lease),
            ],
            failure: vec![get(&self.key)],
        };
        self.is_takeover = seen.is_some();
        let response = self.recipe.propose_tracked(Command::Txn(txn), &mut self.pending).await?;
        self.withdrawable = withdrawable(&response, self.is_takeover);
        let Some((revision, is_first)) = nested_outcome(&response) else {
            return Ok(Err(recipe::first_keys(response).next().flatten()));
        };
        let created = seen.map_or(revision, |kv| kv.create_revision);
        Ok(Ok(Claim { created, revision, is_first }))
    }

    async fn wait(&mut self, claim: &Claim) -> Result<WaitOutcome, Error> {
        if claim.is_first {
            return Ok(WaitOutcome::First(claim.revision));
        }
        let own = Range { key: self.key.clone(), ..Range::default() };
        let ahead = Range {
            max_create_revision: claim.created - 1,
            sort_order: SortOrder::Descend as i32,
            keys_only: true,
            ..first_created(&self.prefix)
        };
        let mut is_taken_over = false;
        let mut seen_at = claim.revision;
        loop {
            let (revision, [own, ahead]) = self.recipe.read([&own, &ahead]).await?;
            match (own.filter(|kv| kv.create_revision == claim.created), ahead) {
                (Some(own), None) if own.mod_revision == claim.revision => {
                    return Ok(WaitOutcome::First(revision));
                }
                (Some(own), None) => {
                    if let Ok(claim) = self.claim(Some(&own), None).await? {
                        return Ok(WaitOutcome::First(claim.revision));
                    }
                }
                (Some(own), Some(ahead)) => {
                    is_taken_over = own.mod_revision != claim.revision;
                    seen_at = revision;
                    tokio::select! {
                        _ = self.is_put_next(revision) => {}
                        () = deletion(self.watch_after(&ahead.key, revision)) => {}
                    }
                }
                (None, Some(_)) if is_taken_over || self.is_put_next(seen_at).await => {
                    return Ok(WaitOutcome::Withdrawn);
                }
                // With no key ahead, a retry may have held and released it. Joining again would
                // take the lock for a client that no longer waits for this call.
                (None, _) => return Ok(WaitOutcome::Deleted),
            }
        }
    }

    /// Waits for the key's first change after `revision`. False if that is a deletion or compacted.
    async fn is_put_next(&self, revision: i64) -> bool {
        let mut watch = self.watch_after(&self.key, revision);
        while let Ok(response) = recipe::next(&mut watch).await {
            if let Some(event) = response.events().first() {
                return !event.record.tombstone;
            }
        }
        false
    }

    fn watch_after(&self, key: &Bytes, revision: i64) -> WatchStream {
        self.recipe.watch(key.clone(), Bytes::new(), revision + 1)
    }
}

impl Drop for Contender<'_> {
    fn drop(&mut self) {
        if self.withdrawable.is_none() && !self.pending.may_commit() {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let api = self.recipe.api.clone();
        let key = self.key.clone();
        let pending = std::mem::take(&mut self.pending);
        let Self { is_takeover, withdrawable: known, .. } = *self;
        // The limit on waiters bounds the tasks that wait for a claim; the keys bound the others.
        runtime.spawn(async move {
            let late = tokio::time::timeout(LATE_CLAIM_TIMEOUT, pending.response()).await;
            let late = late.ok().flatten().and_then(|late| withdrawable(&late, is_takeover));
            if let Some(revision) = late.or(known) {
                withdraw(&api, &key, revision).await;
            }
        });
    }
}

/// Deletes a key unless it was written after `revision`. The member does so on its own authority,
/// because the caller's token or permission may be gone.
async fn withdraw(api: &Api, key: &Bytes, revision: i64) {
    let server = &api.server;
    let range = Range { key: key.clone(), keys_only: true, ..Range::default() };
    let is_superseded = || {
        let found = run_blocking(|| server.state.store().range(&range));
        found.is_ok_and(|found| found.kvs.iter().all(|kv| kv.mod_revision != revision))
    };
    while !is_superseded() {
        let txn = Txn {
            compare: vec![modified_at(key, revision)],
            success: vec![delete(key)],
            failure: Vec::new(),
        };
        match server.propose.submit(Command::Txn(txn), &Principal::member_for_keys()).await {
            Ok(_) | Err(Error::Stopped) => return,
            Err(error) => tracing::debug!(%error, "failed to delete the key of a cancelled waiter"),
        }
        tokio::time::sleep(WITHDRAW_RETRY_DELAY).await;
    }
}

/// The revision of a txn that has succeeded, and whether the txn nested in it has, too.
fn nested_outcome(response: &Response) -> Option<(i64, bool)> {
    let Response::Txn { revision, succeeded: true, responses } = response else { return None };
    Some((*revision, matches!(responses.first(), Some(Response::Txn { succeeded: true, .. }))))
}

/// The revision of a successful claim, unless an earlier call may have acquired its key.
fn withdrawable(response: &Response, is_takeover: bool) -> Option<i64> {
    let (revision, is_first) = nested_outcome(response)?;
    (!(is_takeover && is_first)).then_some(revision)
}

/// Waits for a deletion, or for a compaction that may hide one.
async fn deletion(mut watch: WatchStream) {
    while let Ok(response) = recipe::next(&mut watch).await {
        if response.events().iter().any(|event| event.record.tombstone) {
            return;
        }
    }
}

fn modified_at(key: &Bytes, revision: i64) -> Compare {
    recipe::compare(key, Operator::Equal, Target::ModRevision(revision))
}

fn nested(txn: Txn) -> Operation {
    Operation { operation: Some(operation::Operation::Txn(Nested(txn))) }
}
