//! Resumes paused apply, and fetches the value of a delta that does not fit.

use super::{Obstacle, between_entries, is_blocked, is_lone, peers, suspect};
use crate::Server;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use rusd_network::{Client, TrafficClass, pb};
use rusd_storage::apply::{Pause, quoted};
use rusd_storage::command::DeltaTxn;
use rusd_storage::raft::Substitute;

/// Applies the backlog, up to an entry that needs an unreadable value.
pub(super) async fn unblock(server: &Server) -> Result<(), Obstacle> {
    loop {
        let pause = server.state.pause().borrow().clone();
        let substitute = match &pause {
            None => return Ok(()),
            Some(Pause::UnfitDelta(_, txn)) => substitute_for(server, txn).await,
            Some(Pause::Requested | Pause::Unreadable(_)) => Substitute::None,
        };
        let is_fetched = matches!(substitute, Substitute::Fetched(_));
        let before = server.state.applied();
        between_entries(server, |state| Box::pin(state.resume(substitute))).await?;
        let is_stuck = is_blocked(server) && server.state.applied() == before;
        match pause {
            Some(Pause::UnfitDelta(_, txn)) if is_stuck => {
                return Err(Obstacle::NoValue(keys(&txn)));
            }
            Some(Pause::UnfitDelta(at, _)) if is_fetched => {
                tracing::warn!(
                    index = at.index,
                    "a delta did not fit the stored value; fetched the value, and comparing hashes"
                );
                suspect(server).await;
            }
            Some(Pause::Unreadable(_)) if is_stuck => return Err(Obstacle::NoDonor),
            _ => {}
        }
    }
}

/// On the only member, fails the writes that need an unreadable value, so that the others proceed.
pub(super) async fn reject_unreadable(server: &Server) -> Result<(), Obstacle> {
    loop {
        let Some(Pause::Unreadable(at)) = *server.state.pause().borrow() else { return Ok(()) };
        if at.index < server.repair.first_new_index || server.state.members().len() > 1 {
            return Ok(());
        }
        between_entries(server, move |state| Box::pin(state.reject(at))).await?;
        let _ = unblock(server).await;
    }
}

fn keys(txn: &DeltaTxn) -> String {
    txn.bases().map(|(key, _)| quoted(key)).collect::<Vec<_>>().join(", ")
}

async fn substitute_for(server: &Server, txn: &DeltaTxn) -> Substitute {
    // The entry of a forced start comes after this one, so only Raft's membership shows it.
    let effective = server.consensus.effective_membership().await;
    if is_lone(server) || effective.is_ok_and(|membership| membership.peer_urls.len() == 1) {
        return Substitute::Previous;
    }
    let written_at = server.state.store().revision() + 1;
    let mut values = Vec::new();
    for delta in &txn.deltas {
        let Some((key, base_at)) = txn.base_of(delta) else { continue };
        // The proposer's base will do too, and is all there is if the txn fails another compare.
        let mut reads = FuturesUnordered::new();
        for peer in peers(server) {
            for revision in [written_at, base_at] {
                let request = pb::ReadValueRequest { key: Bytes::copy_from_slice(key), revision };
                reads.push(read_value(server, peer, request));
            }
        }
        while let Some(read) = reads.next().await {
            let value = if delta.describes(&read) { Some(read) } else { delta.expand(&read) };
            if let Some(value) = value {
                values.push(value);
                break;
            }
        }
    }
    if values.is_empty() { Substitute::None } else { Substitute::Fetched(values) }
}

/// A peer's value; empty if it has none, or fails.
async fn read_value(server: &Server, peer: u64, request: pb::ReadValueRequest) -> Bytes {
    let links = server.consensus.links();
    let send = |mut client: Client, request| async move { client.read_value(request).await };
    let call = links.call(peer, TrafficClass::Forward, Some(links.timeouts.stall), request, send);
    call.await.unwrap_or_default().value
}

/// Serves [`read_value`], even with a diverged state: the caller has the value's checksum.
pub(crate) async fn serve_value(server: &Server, request: pb::ReadValueRequest) -> Option<Bytes> {
    let store = server.state.store();
    let wanted = [(request.key, request.revision.max(store.compact_revision()))];
    let found = tokio::task::spawn_blocking(move || store.values_at(&wanted)).await;
    Some(found.ok()?.ok()?.pop()??.value)
}
