//! Leader election, `elect`: the lock recipe, with the holder as leader and its proposal as the
//! key's value.

use super::lock::{Own, is_created_at, oldest, step};
use super::stop::Stop;
use crate::Call;
use crate::client::{Client, Session, Watcher, method, prefix_end};
use crate::exit::{BAD_WORDS, FAILED, Outcome, refuse};
use crate::pb::event::EventType;
use crate::pb::request_op::Request;
use crate::pb::{DeleteRangeRequest, KeyValue, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest};
use crate::print::{Keys, Printer};

/// Session TTL: how long the key outlives a dead leader.
const TTL_SECS: i64 = 60;

pub async fn elect(mut call: Call) -> Outcome {
    let listen = call.flags.bool("listen");
    match call.words.len() {
        1 | 2 => {}
        _ => return refuse(BAD_WORDS, "elect takes one election name argument and an optional proposal argument"),
    }
    let (client, printer, _) = call.connect().await?;
    let prefix = [&call.words[0][..], b"/"].concat();
    match call.words.get(1) {
        None if !listen => refuse(BAD_WORDS, "no proposal argument but -l not set"),
        Some(_) if listen => refuse(BAD_WORDS, "proposal given but -l is set"),
        Some(proposal) => campaign(&client, printer, &prefix, proposal).await,
        None => {
            let mut stop = Stop::listen();
            tokio::select! {
                () = stop.came() => Ok(()),
                outcome = observe(&client, printer, &prefix) => outcome,
            }
        }
    }
}

async fn campaign(client: &Client, printer: Printer, prefix: &[u8], proposal: &[u8]) -> Outcome {
    let mut session = Session::new(client, TTL_SECS).await?;
    let mut stop = Stop::listen();
    let elected = async {
        let (own, _) = Own::create(client, prefix, &session, proposal.to_vec()).await?;
        own.wait(client, prefix).await?;
        Ok((own.get(client).await?, own))
    };
    let (kept, own) = step(&mut stop, client, &session, elected).await?;
    kept.print(printer)?;
    tokio::select! {
        () = stop.came() => stop.clean_up(resign(client, &own)).await,
        () = session.lost() => refuse(FAILED, "elect: session expired"),
    }
}

/// Deletes the key, unless it has been recreated.
async fn resign(client: &Client, own: &Own) -> Outcome {
    let delete = DeleteRangeRequest { key: own.key.clone(), ..DeleteRangeRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestDeleteRange(delete)) }];
    let request = TxnRequest { compare: vec![is_created_at(&own.key, own.revision)], success, failure: Vec::new() };
    client.call::<_, TxnResponse>(method::TXN.idempotent(), request, None).await?;
    Ok(())
}

/// Prints each new leader or proposal.
async fn observe(client: &Client, printer: Printer, prefix: &[u8]) -> Outcome {
    let lost = || refuse(FAILED, "elect: observer lost");
    let print =
        |header: Option<ResponseHeader>, kv: KeyValue| RangeResponse { header, kvs: vec![kv], ..RangeResponse::default() }.print(printer);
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
                let request = WatchCreateRequest { key, range_end, start_revision: revision, ..WatchCreateRequest::default() };
                let mut watching = watcher.watch(request).await;
                let (header, leader) = loop {
                    let Some(said) = watching.next().await.filter(|said| !said.canceled) else { return lost() };
                    let first = said.events().iter().find(|event| event.r#type() == EventType::Put).and_then(|event| event.kv.clone());
                    if let Some(leader) = first {
                        break (ResponseHeader { revision: leader.mod_revision, ..said.header }, leader);
                    }
                };
                revision = header.revision;
                print(Some(header), leader.clone())?;
                leader
            }
        };
        let request = WatchCreateRequest { key: leader.key, start_revision: revision + 1, ..WatchCreateRequest::default() };
        let mut watching = watcher.watch(request).await;
        'leads: loop {
            let Some(said) = watching.next().await else { return lost() };
            for event in said.events() {
                if event.r#type() == EventType::Delete {
                    break 'leads;
                }
                print(Some(said.header), event.kv.clone().unwrap_or_default())?;
            }
        }
    }
}
