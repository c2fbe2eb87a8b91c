//! Leader election, `elect`: the lock recipe, with the holder as leader and its proposal as the
//! key's value.

use super::lock::{LockKey, is_created_at, oldest, run_or_revoke};
use super::stop::StopSignal;
use crate::Invocation;
use crate::client::{Client, Session, Watcher, method, prefix_end};
use crate::exit::{BAD_ARGS, FAILED, Outcome, fail};
use crate::pb::event::EventType;
use crate::pb::request_op::Request;
use crate::pb::{
    DeleteRangeRequest, KeyValue, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse, WatchCreateRequest,
};
use crate::print::{PrintKv, Printer};

/// Session TTL: how long the key outlives a dead leader.
const TTL_SECS: i64 = 60;

pub async fn elect(mut call: Invocation) -> Outcome {
    let listen = call.flags.bool("listen");
    match call.args.len() {
        1 | 2 => {}
        _ => {
            return fail(
                BAD_ARGS,
                "elect takes one election name argument and an optional proposal argument",
            );
        }
    }
    let (client, printer, _) = call.connect().await?;
    let prefix = [&call.args[0][..], b"/"].concat();
    match call.args.get(1) {
        None if !listen => fail(BAD_ARGS, "no proposal argument but -l not set"),
        Some(_) if listen => fail(BAD_ARGS, "proposal given but -l is set"),
        Some(proposal) => campaign(&client, printer, &prefix, proposal).await,
        None => {
            let mut stop = StopSignal::listen();
            tokio::select! {
                () = stop.received() => Ok(()),
                outcome = observe(&client, printer, &prefix) => outcome,
            }
        }
    }
}

async fn campaign(client: &Client, printer: Printer, prefix: &[u8], proposal: &[u8]) -> Outcome {
    let mut session = Session::new(client, TTL_SECS).await?;
    let mut stop = StopSignal::listen();
    let elected = async {
        let (own, _) = LockKey::create(client, prefix, &session, proposal.to_vec()).await?;
        own.wait(client, prefix).await?;
        Ok((own.get(client).await?, own))
    };
    let (response, own) = run_or_revoke(&mut stop, client, &session, elected).await?;
    response.print(printer)?;
    tokio::select! {
        () = stop.received() => stop.clean_up(resign(client, &own)).await,
        () = session.lost() => fail(FAILED, "elect: session expired"),
    }
}

/// Deletes the key, unless it has been recreated.
async fn resign(client: &Client, own: &LockKey) -> Outcome {
    let delete = DeleteRangeRequest { key: own.key.clone(), ..DeleteRangeRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestDeleteRange(delete)) }];
    let request = TxnRequest {
        compare: vec![is_created_at(&own.key, own.revision)],
        success,
        failure: Vec::new(),
    };
    client.call::<_, TxnResponse>(method::TXN.idempotent(), request, None).await?;
    Ok(())
}

/// Prints each new leader or proposal.
async fn observe(client: &Client, printer: Printer, prefix: &[u8]) -> Outcome {
    let lost = || fail(FAILED, "elect: observer lost");
    let print = |header: Option<ResponseHeader>, kv: KeyValue| {
        RangeResponse { header, kvs: vec![kv], ..RangeResponse::default() }.print(printer)
    };
    let watcher = Watcher::new(client, false);
    loop {
        let Ok(found) = client.range(oldest(prefix), None).await else { return lost() };
        let mut revision = found.header.map_or(0, |header| header.revision);
        let leader = match found.kvs.into_iter().next() {
            Some(leader) => {
                print(found.header, leader.clone())?;
                leader
            }
            // There is no leader, so the first candidate becomes it.
            None => {
                let (key, range_end) = (prefix.to_vec(), prefix_end(prefix));
                let request = WatchCreateRequest {
                    key,
                    range_end,
                    start_revision: revision,
                    ..WatchCreateRequest::default()
                };
                let mut watching = watcher.watch(request).await;
                let (header, leader) = loop {
                    let Some(update) = watching.next().await.filter(|update| !update.canceled)
                    else {
                        return lost();
                    };
                    let first = update
                        .events()
                        .iter()
                        .find(|event| event.r#type() == EventType::Put)
                        .and_then(|event| event.kv.clone());
                    if let Some(leader) = first {
                        break (
                            ResponseHeader { revision: leader.mod_revision, ..update.header },
                            leader,
                        );
                    }
                };
                revision = header.revision;
                print(Some(header), leader.clone())?;
                leader
            }
        };
        let request = WatchCreateRequest {
            key: leader.key,
            start_revision: revision + 1,
            ..WatchCreateRequest::default()
        };
        let mut watching = watcher.watch(request).await;
        'leads: loop {
            let Some(update) = watching.next().await else { return lost() };
            for event in update.events() {
                if event.r#type() == EventType::Delete {
                    break 'leads;
                }
                print(Some(update.header), event.kv.clone().unwrap_or_default())?;
            }
        }
    }
}
