//! Passes etcd's Raft messages to openraft, one at a time, and replies once the result is durable.
//!
//! A leader of an older term gets no reply. etcd would send its own term, which deposes that
//! leader; a canary leaves that to the other members.

use crate::outbound::Reply;
use crate::wire::{Kind, Message};
use crate::{Canary, CanaryError, Inbound, MAX_INBOX_MESSAGES, SnapshotFile};
use openraft::alias::SnapshotOf;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use rusd_identity::bootstrap::mark_rolled_back;
use rusd_identity::canary::CanaryRefusal;
use rusd_migration::takeover::follow;
use rusd_network::codec::check_term_jump;
use rusd_server::Server;
use rusd_storage::LogPosition;
use rusd_storage::cluster::IMPORTS_BEGIN;
use rusd_storage::raft::types::{Entry, LogId, Payload, SnapshotMeta, TypeConfig, Vote, log_id};
use rusd_storage::raft::{can_share_log, run_blocking};
use rusd_storage::transfer::SnapshotPayload;
use tokio::sync::mpsc;

/// The context of a vote that the leader itself has asked for.
const LEADER_TRANSFER: &[u8] = b"CampaignTransfer";

/// The reply, if there is one. There is none once openraft has stopped, which ends the member.
type Outcome = Result<Option<Reply>, CanaryError>;

pub async fn run(canary: &Canary, mut inbox: mpsc::Receiver<Inbound>) -> Result<(), CanaryError> {
    let server = &*canary.server;
    let mut batch = Vec::new();
    while inbox.recv_many(&mut batch, MAX_INBOX_MESSAGES).await > 0 {
        let mut messages = Vec::new();
        let mut permits = Vec::new();
        for inbound in batch.drain(..) {
            match inbound {
                Inbound::Message(message, permit) => {
                    messages.push(message);
                    permits.push(permit);
                }
                Inbound::Snapshot(message, file) => {
                    if let Some(reply) = snapshot(server, &message, file).await? {
                        canary.outbox.reply(&message, reply);
                    }
                }
            }
        }
        coalesce(&mut messages);
        for message in messages {
            let reply = match message.kind() {
                Kind::Append => append(server, &message).await?,
                Kind::Heartbeat => heartbeat(server, &message).await?,
                Kind::Vote | Kind::PreVote => vote(server, &message).await,
                _ => None,
            };
            if matches!(reply, Some(Reply::Appended)) {
                canary.transfers.lock().appended()?;
            }
            if let Some(reply) = reply {
                canary.outbox.reply(&message, reply);
            }
        }
    }
    Ok(())
}

/// Joins consecutive appends, so that they share one sync. It sorts them first, because some etcd
/// releases send them out of order. Raft tolerates any order.
fn coalesce(messages: &mut Vec<Message>) {
    messages.sort_by_key(|it| (it.term, it.kind() != Kind::Append, it.index, it.entries.len()));
    messages.dedup_by(|next, first| {
        let continues = (first.kind(), next.kind()) == (Kind::Append, Kind::Append)
            && (first.from, first.term) == (next.from, next.term)
            && first.end() == (next.log_term, next.index);
        if continues {
            first.entries.append(&mut next.entries);
            first.commit = first.commit.max(next.commit);
        }
        continues
    });
}

/// Converts etcd's term and index.
fn local_id(term: u64, index: u64) -> LogId {
    log_id(follow::position(LogPosition { term, index }))
}

fn etcd_index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| (id.index + 1).saturating_sub(IMPORTS_BEGIN))
}

/// Positions in the local log. Only this task changes them.
struct LogView {
    /// `None` in an empty store.
    committed: Option<LogId>,
    last: Option<LogId>,
    /// The entry at the requested index.
    requested: Option<LogId>,
}

impl LogView {
    async fn read(server: &Server, etcd_index: u64) -> Option<Self> {
        let index = local_id(0, etcd_index).index;
        let view = server.consensus.read_state(move |state| Self {
            committed: state.local_committed().copied(),
            last: state.log_ids.last().or(state.log_ids.purged()).copied(),
            requested: state.log_ids.get(index),
        });
        view.await
    }

    /// Checks an entry of a current leader, which must have all that is committed here.
    fn check(&self, id: LogId) -> Result<(), CanaryError> {
        if self.committed.is_some_and(|committed| !can_share_log(&committed, &id)) {
            return Err(CanaryError::Diverged(etcd_index(self.committed)));
        }
        Ok(())
    }
}

/// Returns the sender's vote and records the contact, unless a newer term is known.
fn current_leader(server: &Server, message: &Message) -> Option<Vote> {
    let vote = Vote::new_committed(message.term, message.from);
    let own = server.consensus.vote().get();
    check_term_jump(&vote, own).ok()?;
    own.is_none_or(|own| vote >= own).then(|| {
        server.consensus.links().leader_heard.touch();
        vote
    })
}

async fn append(server: &Server, message: &Message) -> Outcome {
    let Some(vote) = current_leader(server, message) else { return Ok(None) };
    // Entries beyond the message may differ from the leader's.
    let commit = message.commit.min(message.end().1);
    let Some(log) = LogView::read(server, commit).await else { return Ok(None) };
    let last = etcd_index(log.last);
    if message.index > last {
        return Ok(Some(Reply::Conflict { hint: last }));
    }
    let mut previous = local_id(message.log_term, message.index);
    log.check(previous)?;
    if log.committed.is_none() {
        let empty = run_blocking(|| follow::empty_state(&server.engine));
        if !install(server, vote, previous, empty.map_err(CanaryError::snapshot)?).await {
            return Ok(None);
        }
    }
    let committed = etcd_index(log.committed);
    let mut leader_commit = None;
    let mut entries = Vec::with_capacity(message.entries.len());
    for entry in &message.entries {
        let id = local_id(entry.term, entry.index);
        log.check(id)?;
        if entry.index == commit {
            leader_commit = Some(id);
        }
        if entry.index <= committed {
            previous = id;
            continue;
        }
        let command = follow::logged(entry);
        entries.push(Entry::new(id, Payload { command, membership: None }));
    }
    // openraft keeps the commit position of a rejected append too. So a local entry may stand for
    // the leader's only if the logs are known to match there.
    if commit > committed && leader_commit.is_none() {
        let is_leaders = log.requested.is_some_and(|id| id.leader_id.term == message.term)
            || LogView::read(server, message.index).await.and_then(|log| log.requested)
                == Some(previous);
        leader_commit = log.requested.filter(|_| is_leaders);
    }
    let request =
        AppendEntriesRequest { vote, prev_log_id: Some(previous), entries, leader_commit };
    let result = server.consensus.raft().append_entries(request).await.ok();
    Ok(result.map(|result| result.map_or(Reply::Conflict { hint: committed }, |_| Reply::Appended)))
}

/// A heartbeat names no entry, but its commit index is one that this member has acknowledged.
async fn heartbeat(server: &Server, message: &Message) -> Outcome {
    let Some(vote) = current_leader(server, message) else { return Ok(None) };
    let consensus = &server.consensus;
    if consensus.vote().get() == Some(vote)
        && message.commit <= consensus.applied_index().saturating_sub(IMPORTS_BEGIN)
    {
        return Ok(Some(Reply::Heartbeat));
    }
    let Some(log) = LogView::read(server, message.commit).await else { return Ok(None) };
    if message.commit > etcd_index(log.last) {
        // This leader will never send those entries again, and a vote without them is unsafe.
        let me = server.identity.member_id;
        run_blocking(|| mark_rolled_back(&server.engine.directory(), me));
        return Err(CanaryRefusal::RolledBack(me).into());
    }
    let at = log.requested.max(log.committed);
    let request =
        AppendEntriesRequest { vote, prev_log_id: at, entries: Vec::new(), leader_commit: at };
    let result = consensus.raft().append_entries(request).await;
    Ok(matches!(result, Ok(Ok(_))).then_some(Reply::Heartbeat))
}

/// Only voters are asked. This member may be one before it has applied its promotion.
async fn vote(server: &Server, message: &Message) -> Option<Reply> {
    let consensus = &server.consensus;
    let has_leader = consensus.links().leader_heard.is_within(server.config.election_timeout);
    if has_leader && message.context != LEADER_TRANSFER {
        return None;
    }
    let last_log_id = Some(local_id(message.log_term, message.index));
    if message.kind() == Kind::PreVote {
        // A candidate with an old term is not told the newer one, so it must be able to advance.
        let log = LogView::read(server, 0).await?;
        return (last_log_id >= log.last).then_some(Reply::PreVoteGranted);
    }
    let vote = Vote::new(message.term, message.from);
    let own = consensus.vote().get();
    check_term_jump(&vote, own).ok()?;
    // Naming the current leader bypasses openraft's lease, as between rusd members.
    let request = VoteRequest { vote, last_log_id, leadership_transfer_from: own };
    Some(Reply::Vote { granted: consensus.raft().vote(request).await.ok()?.vote_granted })
}

async fn snapshot(server: &Server, message: &Message, file: SnapshotFile) -> Outcome {
    let Some(vote) = current_leader(server, message) else { return Ok(None) };
    let Some(log) = LogView::read(server, 0).await else { return Ok(None) };
    log.check(local_id(message.log_term, message.index))?;
    if message.index <= etcd_index(log.committed) {
        return append(server, message).await;
    }
    let engine = server.engine.clone();
    let snapshot = message.snapshot.clone().unwrap_or_default();
    let imported = tokio::task::spawn_blocking(move || {
        let imported = follow::import_snapshot(&engine, &file.path, &snapshot);
        drop(file);
        imported.map_err(CanaryError::snapshot)
    });
    // The database may be ahead of the message, even of its term.
    let (position, state) = imported.await.map_err(CanaryError::snapshot)??;
    log.check(log_id(position))?;
    let is_installed =
        position.term <= message.term && install(server, vote, log_id(position), state).await;
    Ok(is_installed.then_some(Reply::Appended))
}

async fn install(server: &Server, vote: Vote, last: LogId, state: SnapshotPayload) -> bool {
    let meta = SnapshotMeta { last_log_id: Some(last), last_membership: Default::default() };
    let snapshot = SnapshotOf::<TypeConfig, SnapshotPayload> { meta, snapshot: state };
    let response = server.consensus.raft().install_full_snapshot(vote, snapshot).await;
    response.is_ok_and(|response| response.vote == vote)
}

#[cfg(test)]
mod tests {
    use super::{Message, coalesce};
    use crate::wire::tests::append;

    #[test]
    fn only_consecutive_appends_of_one_leader_are_joined() {
        let after_gap = append(5, 11, &[5]);
        let next_leader = Message { term: 6, ..append(5, 12, &[6]) };
        let mut messages = vec![
            next_leader.clone(),
            append(4, 8, &[5, 5]),
            after_gap.clone(),
            Message { commit: 8, ..append(4, 8, &[]) },
            append(3, 7, &[4]),
        ];
        coalesce(&mut messages);
        let joined = Message { commit: 8, ..append(3, 7, &[4, 5, 5]) };
        assert_eq!(messages, [joined, after_gap, next_leader]);
    }
}
