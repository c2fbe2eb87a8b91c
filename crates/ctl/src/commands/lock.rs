//! The distributed lock recipe, `lock`: each contender creates a key under the lock's prefix, and
//! the lowest create revision holds the lock.

use super::stop::StopSignal;
use super::watch::exec_error;
use crate::Invocation;
use crate::args::Arg;
use crate::client::{Client, RpcError, Session, Watcher, method};
use crate::exit::{BAD_ARGS, Exit, FAILED, Outcome, fail};
use crate::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::event::EventType;
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::request_op::Request;
use crate::pb::response_op::Response;
use crate::pb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, RangeResponse,
    RequestOp, ResponseOp, TxnRequest, TxnResponse, WatchCreateRequest,
};
use crate::print::PrintKv;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::Stdio;

/// Session TTL if `--ttl` is not positive.
const TTL_SECS: i64 = 60;

/// This client's key under the lock's prefix. The lease ID makes it unique.
pub struct LockKey {
    pub key: Arg,
    /// Its create revision.
    pub revision: i64,
}

impl LockKey {
    /// Creates the key unless it exists. Returns it with the txn response.
    pub async fn create(
        client: &Client,
        prefix: &[u8],
        session: &Session,
        value: Arg,
    ) -> Result<(Self, TxnResponse), RpcError> {
        let id = session.lease;
        let id = if id < 0 { format!("-{:x}", id.unsigned_abs()) } else { format!("{id:x}") };
        let key = [prefix, id.as_bytes()].concat();
        let op = |request| RequestOp { request: Some(request) };
        let put =
            PutRequest { key: key.clone(), value, lease: session.lease, ..PutRequest::default() };
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let owner = || op(Request::RequestRange(oldest(prefix)));
        let request = TxnRequest {
            compare: vec![is_created_at(&key, 0)],
            success: vec![op(Request::RequestPut(put)), owner()],
            failure: vec![op(Request::RequestRange(get)), owner()],
        };
        let response = client.txn(request, None).await?;
        let found = found(&response.responses, 0)
            .and_then(|found| found.kvs.first())
            .map(|kv| kv.create_revision);
        let revision =
            if response.succeeded { response.header.map(|header| header.revision) } else { found };
        Ok((Self { key, revision: revision.unwrap_or_default() }, response))
    }

    /// Waits until no older key is left.
    pub async fn wait(&self, client: &Client, prefix: &[u8]) -> Result<(), Exit> {
        loop {
            let request = RangeRequest {
                sort_order: SortOrder::Descend.into(),
                max_create_revision: self.revision - 1,
                ..oldest(prefix)
            };
            let older = client.range(request, None).await?;
            let Some(kv) = older.kvs.first() else { return Ok(()) };
            let start_revision = older.header.map_or(0, |header| header.revision);
            let request = WatchCreateRequest {
                key: kv.key.clone(),
                start_revision,
                ..WatchCreateRequest::default()
            };
            let mut watching = Watcher::new(client, false).watch(request).await;
            loop {
                match watching.next().await {
                    Some(update) if update.canceled => return fail(FAILED, update.reason()),
                    Some(update)
                        if update
                            .events()
                            .iter()
                            .any(|event| event.r#type() == EventType::Delete) =>
                    {
                        break;
                    }
                    Some(_) => {}
                    None => return fail(FAILED, "lost watcher waiting for delete"),
                }
            }
        }
    }

    /// Reads the key.
    pub async fn get(&self, client: &Client) -> Result<RangeResponse, RpcError> {
        client.range(RangeRequest { key: self.key.clone(), ..RangeRequest::default() }, None).await
    }

    /// Deletes the key. No other client creates it, so the request is idempotent.
    pub async fn delete(&self, client: &Client) -> Result<(), RpcError> {
        let request = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        client
            .call::<_, DeleteRangeResponse>(method::DELETE_RANGE.idempotent(), request, None)
            .await
            .map(drop)
    }
}

pub fn is_created_at(key: &[u8], revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.to_vec(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

/// The request for the key with the lowest create revision under a prefix.
pub fn oldest(prefix: &[u8]) -> RangeRequest {
    RangeRequest {
        key: prefix.to_vec(),
        range_end: crate::client::prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

fn found(responses: &[ResponseOp], index: usize) -> Option<&RangeResponse> {
    match &responses.get(index)?.response {
        Some(Response::ResponseRange(found)) => Some(found),
        _ => None,
    }
}

pub async fn lock(mut call: Invocation) -> Outcome {
    if call.args.is_empty() {
        return fail(
            BAD_ARGS,
            "lock takes a lock name argument and an optional command to execute",
        );
    }
    let (client, printer, _) = call.connect().await?;
    let ttl = Some(call.flags.int("ttl")).filter(|ttl| *ttl > 0).unwrap_or(TTL_SECS);
    let mut session = Session::new(&client, ttl).await?;
    let prefix = [&call.args[0][..], b"/"].concat();
    let mut stop = StopSignal::listen();
    let acquiring = async {
        let (lock_key, created) = LockKey::create(&client, &prefix, &session, Arg::new()).await?;
        Ok((wait_for_lock(&client, &lock_key, &prefix, &created).await?, lock_key))
    };
    let (revision, lock_key) = run_or_revoke(&mut stop, &client, &session, acquiring).await?;
    if call.args.len() > 1 {
        return run(&client, &lock_key, revision, &call.args[1..], stop).await;
    }
    let current =
        run_or_revoke(&mut stop, &client, &session, async { Ok(lock_key.get(&client).await?) })
            .await?;
    if current.kvs.is_empty() {
        return fail(FAILED, "lock lost on init");
    }
    current.print(printer)?;
    tokio::select! {
        () = stop.received() => stop.clean_up(lock_key.delete(&client)).await,
        () = session.lost() => fail(FAILED, "session expired"),
    }
}

/// Waits until the key from the `created` response holds the lock. Returns the revision at that
/// point.
async fn wait_for_lock(
    client: &Client,
    lock_key: &LockKey,
    prefix: &[u8],
    created: &TxnResponse,
) -> Result<i64, Exit> {
    let owner = found(&created.responses, 1).and_then(|owner| owner.kvs.first());
    if owner.is_none_or(|owner| owner.create_revision == lock_key.revision) {
        return Ok(created.header.map_or(0, |header| header.revision));
    }
    lock_key.wait(client, prefix).await?;
    let current = lock_key.get(client).await?;
    if current.kvs.is_empty() {
        return fail(FAILED, "mutex: session is expired");
    }
    Ok(current.header.map_or(0, |header| header.revision))
}

/// Runs one step of acquiring a lock. On an error or a signal, revokes the session, so that other
/// contenders need not wait for its lease to expire.
pub async fn run_or_revoke<T>(
    stop: &mut StopSignal,
    client: &Client,
    session: &Session,
    work: impl Future<Output = Outcome<T>>,
) -> Outcome<T> {
    let outcome = stop.run_cancellable(work).await;
    if outcome.is_err() {
        // Report the original error, not this one.
        let _ = stop.clean_up(session.revoke(client)).await;
    }
    outcome
}

/// Runs a command with the lock in its environment, and exits with its status. Signals are left to
/// the command, so that the lock is released only after it exits.
async fn run(
    client: &Client,
    lock_key: &LockKey,
    revision: i64,
    args: &[Arg],
    mut stop: StopSignal,
) -> Outcome {
    let args: Vec<OsString> = args.iter().cloned().map(OsString::from_vec).collect();
    let mut command = tokio::process::Command::new(&args[0]);
    command.args(&args[1..]).stdin(Stdio::null());
    command
        .env("ETCD_LOCK_KEY", OsString::from_vec(lock_key.key.clone()))
        .env("ETCD_LOCK_REV", revision.to_string());
    let ended = command.status().await;
    let unlocked = stop.clean_up(lock_key.delete(client)).await;
    match exec_error(&args[0], ended) {
        Some((code, why)) => fail(code, why),
        None => unlocked,
    }
}
