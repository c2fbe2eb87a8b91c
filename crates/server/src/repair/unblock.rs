//! Resumes paused apply, and fetches the value of a delta that does not fit.

use super::driver::Driver;
use super::machine::Event;
use super::{TaskError, between_entries, is_blocked, peers};
use crate::Server;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use rusd_network::{Client, PeerLinks, TrafficClass, pb};
use rusd_storage::LogPosition;
use rusd_storage::apply::{Pause, quoted};
use rusd_storage::command::DeltaTxn;
use rusd_storage::raft::Substitute;

impl Driver<'_> {
    /// Applies the backlog, up to an entry that needs a value which this member cannot get.
    pub(super) async fn resume(&self) -> Event {
        let mut has_fetched = false;
        loop {
            let pause = self.state.pause().borrow().clone();
            let substitute = match &pause {
                None => return Event::Resumed { is_stuck: false, has_fetched },
                Some(Pause::UnfitDelta(_, txn)) => self.substitute_for(txn).await,
                Some(Pause::Requested | Pause::Unreadable(_)) => Substitute::None,
            };
            let is_fetched = matches!(substitute, Substitute::Fetched(_));
            let before = self.state.applied();
            let resumed =
                between_entries(self.consensus, self.engine, |it| Box::pin(it.resume(substitute)))
                    .await;
            let is_stuck =
                resumed.is_err() || (is_blocked(self.state) && self.state.applied() == before);
            match pause {
                Some(Pause::Unreadable(at)) if is_stuck && self.reject(at).await => continue,
                Some(Pause::UnfitDelta(_, txn)) if is_stuck => {
                    let keys: Vec<_> = txn.bases().map(|(key, _)| quoted(key)).collect();
                    self.note(TaskError::NoValue(keys.join(", ")));
                }
                Some(Pause::UnfitDelta(at, _)) if is_fetched => {
                    tracing::warn!(
                        index = at.index,
                        "a delta did not fit the stored value; fetched the value, and comparing hashes"
                    );
                    has_fetched = true;
                }
                _ => {}
            }
            if is_stuck {
                return Event::Resumed { is_stuck, has_fetched };
            }
        }
    }

    /// Ends each pause as it comes. Returns at the first that it cannot end.
    pub(super) async fn resume_until_stuck(&self) {
        let mut pause = self.state.pause();
        while pause.wait_for(Option::is_some).await.is_ok() {
            if matches!(self.resume().await, Event::Resumed { is_stuck: true, .. }) {
                return;
            }
        }
    }

    /// On the only member, fails a write that needs an unreadable value, so that others proceed.
    /// An earlier process may have acknowledged an older entry, which must therefore not fail.
    async fn reject(&self, at: LogPosition) -> bool {
        at.index >= self.repair.first_new_index
            && self.state.members().len() == 1
            && between_entries(self.consensus, self.engine, move |it| Box::pin(it.reject(at)))
                .await
                .is_ok()
    }

    async fn substitute_for(&self, txn: &DeltaTxn) -> Substitute {
        // The entry of a forced start comes after this one, so only Raft's membership shows it.
        let effective = self.consensus.effective_membership().await;
        let peers = peers(self.state, self.me());
        if peers.is_empty() || effective.is_ok_and(|membership| membership.peer_urls.len() == 1) {
            return Substitute::Previous;
        }
        let written_at = self.state.store().revision() + 1;
        let mut values = Vec::new();
        for delta in &txn.deltas {
            let Some((key, base_at)) = txn.base_of(delta) else { continue };
            // The proposer's base will do too. It is all there is if another compare fails.
            let mut reads = FuturesUnordered::new();
            for &peer in &peers {
                for revision in [written_at, base_at] {
                    let request =
                        pb::ReadValueRequest { key: Bytes::copy_from_slice(key), revision };
                    reads.push(read_value(self.consensus.links(), peer, request));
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
}

/// A peer's value; empty if it has none, or fails.
async fn read_value(links: &PeerLinks, peer: u64, request: pb::ReadValueRequest) -> Bytes {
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
