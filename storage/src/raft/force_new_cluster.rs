//! Disaster recovery after permanent quorum loss (`--force-new-cluster`): turns one member into a
//! single-member cluster.
//!
//! ```text
//! the log:   .. applied .. committed, as far as this member knows | tail | forced entry
//! after it:  .......... all of it is committed by the cluster of one .................. |
//! ```
//!
//! The forced entry has a new term, and begins a new incarnation.
//!
//! The whole tail is kept. A write that a quorum acknowledged is in the log of every member of that
//! quorum, but this member may not know yet that it was committed. Keeping the tail puts every
//! acknowledged write that this member has before the forced entry, where it cannot be lost.
//! Unacknowledged entries have an unknown outcome, as after any leader change, and are kept too.
//! (etcd discards everything after the local commit index, and with it the last acknowledged
//! writes.)
//!
//! The vote is saved first, so a crash between the two writes leaves a member that has merely seen
//! a higher term.

use super::log_store::{self, encode_payload};
use super::types::{Command, Membership, Node, Payload, Vote, membership_from_state};
use super::{OpenedStore, durable};
use crate::command::change_member::Change;
use crate::command::{ChangeMember, Proposal, proposal};
use crate::engine::LogEntry;
use crate::error::StorageError;
use crate::types::LogPosition;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// How many entries are read at once.
const READ_BATCH_ENTRIES: u64 = 1024;

impl OpenedStore {
    /// The effective membership: the newest in the log, or else the applied one. It has no voters
    /// if there is neither.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn newest_membership(&self) -> Result<Membership, StorageError> {
        let applied = || {
            self.state.parts().membership.read().membership.as_ref().and_then(membership_from_state)
        };
        Ok(self
            .unapplied_membership()?
            .map(|(_, membership)| membership)
            .or_else(applied)
            .unwrap_or_default())
    }

    /// The newest membership that is in the log but not applied yet, with its index.
    fn unapplied_membership(&self) -> Result<Option<(u64, Membership)>, StorageError> {
        let (bounds, _) = self.engine.log_bounds();
        let Some((oldest, last)) = bounds else { return Ok(None) };
        let (mut newest, mut next) =
            (None, self.state.applied().map_or(oldest, |applied| oldest.max(applied.index + 1)));
        while next <= last.index {
            let end = (next + READ_BATCH_ENTRIES).min(last.index + 1);
            let entries = self.log_store.read(next, end, false)?.into_iter();
            let changes =
                entries.filter_map(|entry| Some((entry.log_id.index, entry.payload.membership?)));
            newest = changes.last().or(newest);
            next = end;
        }
        Ok(newest)
    }

    /// The index of an unapplied entry that makes `id` the only member. Until it is applied the
    /// member must ignore all peers, which do not know that they were removed and might overwrite
    /// the entry.
    ///
    /// # Errors
    /// The log cannot be read.
    pub fn pending_single_member_index(&self, id: u64) -> Result<Option<u64>, StorageError> {
        let alone = |membership: &Membership| {
            membership.nodes().count() == 1 && membership.get_node(&id).is_some()
        };
        Ok(self
            .unapplied_membership()?
            .filter(|(_, membership)| alone(membership))
            .map(|(index, _)| index))
    }

    /// Permanently makes `id` the only member of the random `incarnation`. Call it before Raft
    /// starts. Returns the position of the forced entry once it is durable.
    ///
    /// # Errors
    /// The log cannot be read or written.
    ///
    /// # Panics
    /// If `id` is not in the membership. Check [`Self::newest_membership`] first.
    pub async fn force_new_cluster(
        &mut self,
        id: u64,
        incarnation: u64,
    ) -> Result<LogPosition, StorageError> {
        let membership = self.newest_membership()?;
        let node = membership.get_node(&id).cloned().expect("the caller checked the membership");
        let (bounds, floor) = self.engine.log_bounds();
        let last = bounds.map(|(_, last)| last).or(floor);
        let voted = self.log_store.vote_cell().get().map_or(0, |vote| vote.leader_id.term);
        let term = voted.max(last.map_or(0, |last| last.term)) + 1;
        let position = LogPosition { term, index: last.map_or(0, |last| last.index + 1) };
        let vote = log_store::encode_vote(&Vote::new(term, id));
        durable(|done| self.engine.save_vote(vote, done)).await?;
        let entry = LogEntry { position, body: encode_payload(&alone(id, node, incarnation)) };
        durable(|done| self.engine.append(vec![entry], done)).await?;
        self.log_store.voted(Vote::new(term, id));
        self.log_store.sole_member().changing(position.index);
        Ok(position)
    }
}

fn alone(id: u64, node: Node, incarnation: u64) -> Payload {
    let membership = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, node)]))
        .expect("the one voter has a node");
    let change = ChangeMember { change: Some(Change::KeepOnly(id)) };
    let proposal = Proposal {
        command: Some(proposal::Command::ChangeMember(change)),
        origin: incarnation,
        ..Proposal::default()
    };
    Payload {
        command: Some(Command::logged(proposal.encode_to_vec().into())),
        membership: Some(membership),
    }
}
