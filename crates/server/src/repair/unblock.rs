//! Resumes paused apply, and fetches the value of a delta that does not fit.

use super::driver::Driver;
use super::machine::Event;
use super::survey::Survey;
use super::{PEER_TIMEOUT, TaskError, between_entries, is_blocked, peers};
use crate::Server;
use crate::consensus::membership::MembershipChange;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use rusd_config::RepairMode;
use rusd_network::{Client, PeerLinks, TrafficClass, pb, tick};
use rusd_storage::LogPosition;
use rusd_storage::apply::{Pause, quoted};
use rusd_storage::command::{DeltaTxn, EncodedProposal};
use rusd_storage::raft::Substitute;
use std::sync::atomic::Ordering::Relaxed;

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
                Some(Pause::Unreadable(at) | Pause::UnfitDelta(at, _))
                    if is_stuck && self.remove_absent_standbys(at).await =>
                {
                    continue;
                }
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
            && self.is_alone().await
            && between_entries(self.consensus, self.engine, move |it| Box::pin(it.reject(at)))
                .await
                .is_ok()
    }

    /// The entry of a forced start comes after the one that is stuck, so only Raft's membership
    /// shows it.
    async fn is_alone(&self) -> bool {
        self.consensus.effective_membership().await.is_ok_and(|it| it.peer_urls.len() == 1)
    }

    /// Lets a sole voter go on as the only member, if no standby has responded for as long as a
    /// repair waits for any peer. Returns whether it has removed them.
    ///
    /// They cannot stay members: they would apply the entry `at`, which fails here, and give the
    /// later ones other revisions. A removed standby exits, and keeps its intact data. If one may
    /// have that entry already, its clients may have seen the write, which then must not fail.
    async fn remove_absent_standbys(&self, at: LogPosition) -> bool {
        let me = self.me();
        let mut others = self.state.members();
        others.retain(|it| it.id != me);
        let Ok(mut next) = self.consensus.effective_membership().await else { return false };
        let is_absent =
            |id| self.liveness.gone(id).is_some_and(|gone| gone.since.elapsed() >= PEER_TIMEOUT);
        let is_due = self.config.repair_mode() != RepairMode::Off
            && self.consensus.is_leader()
            && next.at == self.state.membership_position()
            && next.voters.iter().eq([&me])
            && !others.is_empty()
            && others.iter().all(|it| !it.role().may_be_awaited() && is_absent(it.id));
        if !is_due {
            return false;
        }
        let ids = Vec::from_iter(others.iter().map(|it| it.id));
        let survey = Survey::take(self.consensus.links(), &ids, 0).await;
        if survey.responses.iter().any(|(_, response)| response.is_some()) {
            return false;
        }
        let was_sent = |id: &u64| {
            self.consensus.links().metrics(*id).last_sent_index.load(Relaxed) >= at.index
        };
        if at.index < self.repair.first_new_index || ids.iter().any(was_sent) {
            tracing::warn!(
                index = at.index,
                "waiting for a standby, because it may have served a write that needs a damaged value"
            );
            return false;
        }
        next.peer_urls.retain(|id, _| *id == me);
        let encoded = EncodedProposal::keep_only(me);
        let (base, term) = (next.at, self.consensus.term());
        // That call returns only once the entry is applied, which is the caller's job.
        let appended = async {
            while !self.is_alone().await {
                tick::next().await;
            }
        };
        tokio::select! {
            _ = self.consensus.change_membership(MembershipChange::Members(next), encoded, base, term) => {}
            () = appended => {}
        }
        let is_alone = self.is_alone().await;
        if is_alone {
            let standbys = Vec::from_iter(others.into_iter().map(|it| it.name)).join(",");
            tracing::error!(
                standbys,
                "removed the standbys, which do not respond, so that writes go on. Keep their data: \
                 it may be the only intact copy"
            );
        }
        is_alone
    }

    async fn substitute_for(&self, txn: &DeltaTxn) -> Substitute {
        let peers = peers(self.state, self.me());
        if peers.is_empty() || self.is_alone().await {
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
