//! Raft log storage: openraft's `RaftLogStorage` on the engine's log.
//!
//! An entry's body is its command's bytes, zero-copy, whenever that is unambiguous. An empty body
//! is an entry without payload. A body that begins with a zero byte, as no protobuf message does,
//! is `0, flags, membership length (u32 LE), membership, command`.

use super::single_member::SingleMemberTracker;
use super::types::{
    Command, Entry, LogId, Payload, TypeConfig, Vote, log_id, membership_from_state,
    membership_to_state, position,
};
use super::{damaged, durable};
use crate::apply::State;
use crate::command::{first_key, state};
use crate::engine::{Engine, LogEntry};
use crate::error::StorageError;
use crate::types::LogPosition;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use prost::Message;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use tokio::sync::watch;

/// Maximum bytes of entries in one replication request, unless a single entry is larger.
pub const REPLICATION_BYTES_MAX: usize = 1 << 20;

const HAS_COMMAND: u8 = 1;
const HAS_MEMBERSHIP: u8 = 2;

/// The newest vote that this member has started to save. `save_vote` sets it first, before the vote
/// can be granted. The ConfirmLeader RPC checks against it.
#[derive(Debug, Default)]
pub struct VoteCell(watch::Sender<Option<Vote>>);

impl VoteCell {
    /// The newest vote, which may not be durable yet.
    pub fn get(&self) -> Option<Vote> {
        *self.0.borrow()
    }
    /// Subscribes to the vote's changes.
    pub fn watch(&self) -> watch::Receiver<Option<Vote>> {
        self.0.subscribe()
    }
    /// Whether `leader` may still be the leader of `term`, as far as this member knows: its own
    /// vote has a lower term, or this term and this leader.
    pub fn confirms(&self, term: u64, leader: u64) -> bool {
        self.get().is_none_or(|vote| Self::allows(&vote, term, leader))
    }
    /// The rule of [`Self::confirms`], for a member whose newest vote is `vote`.
    pub fn allows(vote: &Vote, term: u64, leader: u64) -> bool {
        vote.leader_id.term < term
            || (vote.leader_id.term == term && vote.leader_id.voted_for == leader)
    }
    fn set(&self, vote: Vote) {
        self.0.send_replace(Some(vote));
    }
}

#[derive(Debug, Default)]
struct Saved {
    vote: Option<Vote>,
    committed: Option<LogId>,
}

/// openraft's `RaftLogStorage`.
#[derive(Clone)]
pub struct LogStore {
    engine: Engine,
    vote: Arc<VoteCell>,
    saved: Arc<Mutex<Saved>>,
    sole: Arc<SingleMemberTracker>,
    state: Arc<State>,
}

impl LogStore {
    /// The log store beside `state`, on the same engine; `vote` and `committed` are what the engine
    /// has recovered.
    pub(super) fn new(
        engine: Engine,
        state: Arc<State>,
        vote: Option<Vote>,
        committed: Option<LogId>,
    ) -> Self {
        let cell = VoteCell(watch::Sender::new(vote));
        let sole = Arc::new(SingleMemberTracker::new(engine.log_bounds().0.map(|(_, last)| last)));
        Self {
            engine,
            vote: Arc::new(cell),
            saved: Arc::new(Mutex::new(Saved { vote, committed })),
            sole,
            state,
        }
    }

    /// The vote that the ConfirmLeader RPC checks against.
    pub fn vote_cell(&self) -> Arc<VoteCell> {
        self.vote.clone()
    }

    /// The tracker of whether this is a single-member cluster.
    pub fn sole_member(&self) -> Arc<SingleMemberTracker> {
        self.sole.clone()
    }

    /// The commit position known to this member.
    pub(super) fn committed(&self) -> Option<LogId> {
        self.saved.lock().committed
    }

    /// First index and last position of the log, and what was purged before it.
    pub fn bounds(&self) -> (Option<(u64, LogPosition)>, Option<LogPosition>) {
        self.engine.log_bounds()
    }

    /// Records a vote that was persisted outside openraft.
    pub(super) fn voted(&self, vote: Vote) {
        self.vote.set(vote);
        self.saved.lock().vote = Some(vote);
    }

    /// Reads entries from `first` to `end`, or to the first missing one; none if `first` is purged.
    /// With `once` it reads a single chunk of at most [`REPLICATION_BYTES_MAX`] bytes.
    pub(super) fn read(
        &self,
        mut first: u64,
        end: u64,
        once: bool,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut entries = Vec::new();
        while first < end {
            let chunk = self.engine.read_log(first, end, REPLICATION_BYTES_MAX)?;
            let Some(last) = chunk.last() else { break };
            first = last.position.index + 1;
            entries.reserve(chunk.len());
            for entry in chunk {
                entries.push(decode(entry)?);
            }
            if once {
                break;
            }
        }
        Ok(entries)
    }

    /// Like [`Self::read`], but skips what is purged, as openraft expects.
    fn read_remaining(&self, first: u64, end: u64, once: bool) -> Result<Vec<Entry>, StorageError> {
        loop {
            let (Some((oldest, newest)), _) = self.engine.log_bounds() else {
                return Ok(Vec::new());
            };
            let from = first.max(oldest);
            let upto = end.min(newest.index + 1);
            let entries = self.read(from, upto, once)?;
            let next = entries.last().map_or(from, |entry| entry.log_id.index + 1);
            // The result is short only if the log was purged or truncated between the two reads.
            if next >= upto || (once && next > from) {
                return Ok(entries);
            }
        }
    }

    /// Reads one chunk. If it is the next to be applied, its keys are prefetched. Otherwise its
    /// commands are deferred.
    fn read_to_apply(&self, first: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
        let mut entries = self.read_remaining(first, end, true)?;
        if first > self.state.applied().map_or(0, |applied| applied.index + 1) {
            for command in entries.iter_mut().filter_map(|entry| entry.payload.command.as_mut()) {
                *command = Command::deferred();
            }
        } else if entries.len() > 1 {
            let commands = entries.iter().filter_map(|entry| entry.payload.command.as_ref());
            let keys: Vec<&[u8]> = commands.filter_map(|it| first_key(it.bytes())).collect();
            self.state.store().prefetch_keys(&keys);
        }
        Ok(entries)
    }
}

/// Reads deferred commands, a chunk at a time. It must serve only one call of `apply`: a chunk may
/// reach past that call's entries, into ones that are not committed.
#[derive(Default)]
pub(super) struct DeferredReader(std::vec::IntoIter<LogEntry>);

impl DeferredReader {
    /// Returns `entry` with its command. The log has it, since it is committed and not applied.
    pub(super) fn load(&mut self, engine: &Engine, entry: Entry) -> Result<Entry, StorageError> {
        if !entry.payload.command.as_ref().is_some_and(Command::is_deferred) {
            return Ok(entry);
        }
        let at = position(&entry.log_id);
        if self.0.as_slice().last().is_none_or(|last| last.position.index < at.index) {
            self.0 = engine.read_log(at.index, u64::MAX, REPLICATION_BYTES_MAX)?.into_iter();
        }
        let logged = self.0.find(|logged| logged.position == at).ok_or_else(|| {
            StorageError::Assertion(format!("committed entry {} is not in the log", at.index))
        })?;
        decode(logged)
    }
}

/// Encodes an entry for the engine.
pub fn encode(entry: &Entry) -> LogEntry {
    LogEntry { position: position(&entry.log_id), body: encode_payload(&entry.payload) }
}

/// Encodes the payload of an entry. A command without a membership isn't copied.
pub fn encode_payload(payload: &Payload) -> Bytes {
    match (&payload.command, &payload.membership) {
        (None, None) => return Bytes::new(),
        (Some(command), None) if command.bytes().first().is_some_and(|byte| *byte != 0) => {
            return command.bytes().clone();
        }
        _ => {}
    }
    let membership = payload
        .membership
        .as_ref()
        .map(|membership| membership_to_state(membership).encode_to_vec());
    let command = payload.command.as_ref().map(|command| &command.bytes()[..]);
    let flags =
        command.map_or(0, |_| HAS_COMMAND) | membership.as_ref().map_or(0, |_| HAS_MEMBERSHIP);
    let (membership, command) = (membership.unwrap_or_default(), command.unwrap_or_default());
    let mut body = BytesMut::with_capacity(6 + membership.len() + command.len());
    body.put_slice(&[0, flags]);
    body.put_u32_le(membership.len() as u32);
    body.put_slice(&membership);
    body.put_slice(command);
    body.freeze()
}

/// Decodes what [`encode_payload`] made; `None` for other bytes.
pub fn decode_payload(mut body: Bytes) -> Option<Payload> {
    match body.first() {
        None => return Some(Payload::default()),
        Some(0) => {}
        Some(_) => return Some(Payload { command: Some(Command::logged(body)), membership: None }),
    }
    if body.len() < 6 {
        return None;
    }
    body.advance(1);
    let flags = body.get_u8();
    let length = body.get_u32_le() as usize;
    if length > body.len() {
        return None;
    }
    let message = body.split_to(length);
    let membership = match flags & HAS_MEMBERSHIP {
        0 => None,
        _ => Some(membership_from_state(&state::Membership::decode(message).ok()?)?),
    };
    Some(Payload {
        command: (flags & HAS_COMMAND != 0).then_some(Command::logged(body)),
        membership,
    })
}

pub(super) fn decode(entry: LogEntry) -> Result<Entry, StorageError> {
    let index = entry.position.index;
    let payload = decode_payload(entry.body).ok_or_else(|| StorageError::UnknownCommand {
        index,
        detail: "its payload has an unknown form".into(),
    })?;
    Ok(Entry::new(log_id(entry.position), payload))
}

/// Encodes a vote: term, node id, and whether it is committed.
pub fn encode_vote(vote: &Vote) -> Bytes {
    let mut body = BytesMut::with_capacity(17);
    body.put_u64_le(vote.leader_id.term);
    body.put_u64_le(vote.leader_id.voted_for);
    body.put_u8(u8::from(vote.committed));
    body.freeze()
}

/// Decodes what [`encode_vote`] made; `None` for other bytes.
pub fn decode_vote(mut body: Bytes) -> Option<Vote> {
    if body.len() != 17 {
        return None;
    }
    let (term, node) = (body.get_u64_le(), body.get_u64_le());
    match body.get_u8() {
        0 => Some(Vote::new(term, node)),
        1 => Some(Vote::new_committed(term, node)),
        _ => None,
    }
}

/// The first index of a range, and the one after its last.
fn indexes(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let first = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (first, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (first, end) = indexes(&range);
        Ok(self.read_remaining(first, end, false)?)
    }

    /// Reads the entries to apply. openraft collects the whole range and also reads ahead, but
    /// after an absence the commands may not fit in memory. So only the chunk that is applied next
    /// keeps them; `DeferredReader` reads the others again.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (first, end) = indexes(&range);
        let store = &*self;
        let chunks = stream::unfold(first, move |next| async move {
            if next >= end {
                return None;
            }
            if next > first {
                tokio::task::yield_now().await;
            }
            let chunk = store.read_to_apply(next, end);
            let last = chunk.as_ref().ok().and_then(|entries| entries.last());
            let next = last.map_or(end, |last| last.log_id.index + 1);
            Some((chunk, next))
        });
        chunks.flat_map(|chunk| match chunk {
            Ok(entries) => stream::iter(entries).map(Ok).left_stream(),
            Err(error) => stream::iter([Err(io::Error::from(error))]).right_stream(),
        })
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.saved.lock().vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.read(start, end, true)?)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let (bounds, floor) = self.engine.log_bounds();
        let last_purged_log_id = floor.map(log_id);
        let last_log_id = bounds.map(|(_, last)| log_id(last)).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        // A member that returns to an earlier term could vote twice in it.
        let saved = self.saved.lock().vote;
        let term = saved.map_or(0, |saved| saved.leader_id.term);
        assert!(vote.leader_id.term >= term || self.engine.any_order(), "{vote} after term {term}");
        self.vote.set(vote);
        // Raft must remember the term and the candidate, but not that the candidate has won.
        // Waiting for that would add two syncs to a failover: the leader's, and a follower's.
        if saved.is_some_and(|saved| saved.leader_id == vote.leader_id) {
            self.engine.defer_vote(encode_vote(&vote));
        } else {
            durable(|done| self.engine.save_vote(encode_vote(&vote), done)).await?;
        }
        self.saved.lock().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.saved.lock().committed = committed;
        if let Some(committed) = committed {
            self.engine.save_committed(position(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.saved.lock().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let note_membership = |entry: &Entry| {
            if entry.payload.membership.is_some() {
                self.sole.changing(entry.log_id.index);
            }
        };
        let entries: Vec<LogEntry> =
            entries.into_iter().inspect(note_membership).map(|entry| encode(&entry)).collect();
        self.state.delta_entries().appended(&entries);
        self.engine.append(
            entries,
            Box::new(move |result| callback.io_completed(result.map_err(io::Error::from))),
        );
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |last| last.index + 1);
        // Beyond the end there is nothing to remove, nor an entry that would become the last one.
        let Some((_, newest)) =
            self.engine.log_bounds().0.filter(|(_, newest)| newest.index >= from)
        else {
            return Ok(());
        };
        // After a restart or a snapshot the state is ahead of the saved commit position.
        let (committed, applied) = (self.saved.lock().committed, self.state.applied());
        let kept = committed.map(|id| id.index).max(applied.map(|at| at.index));
        if let Some(kept) = kept.filter(|kept| from <= *kept) {
            let detail = format!(
                "entries from {from} on were to be removed, up to {kept} they are committed. \
                Others may have lost them, so keep a copy of this data dir"
            );
            return Err(damaged(
                &self.engine.directory(),
                "order of truncation and commit",
                detail,
            )
            .into());
        }
        tracing::debug!(from, newest = newest.index, "truncating the log");
        durable(|done| self.engine.truncate(from, done)).await?;
        self.state.delta_entries().shrunk(&self.engine);
        Ok(())
    }

    /// openraft serves nothing meanwhile, not even the index for a read or a keep-alive. So this
    /// waits for the disk only if the log loses all of its entries, or its last delta.
    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let deltas = self.state.delta_entries();
        let keeps_entries = self.bounds().0.is_some_and(|(_, last)| last.index > upto.index);
        if keeps_entries && deltas.last().is_none_or(|last| last > upto.index) {
            // A crash only leaves more log, and an error takes the store out of service.
            self.engine.purge(position(&upto), Box::new(drop));
        } else {
            durable(|done| self.engine.purge_at_once(position(&upto), done)).await?;
            deltas.shrunk(&self.engine);
        }
        tracing::info!(compact_index = upto.index, "compacted Raft logs");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::types::{Membership, Node};
    use super::*;
    use std::collections::{BTreeMap, BTreeSet};

    #[test]
    fn payloads_and_votes_survive_their_encoding() {
        let nodes = BTreeMap::from([(7, Node { peer_urls: vec!["http://127.0.0.1:2380".into()] })]);
        let membership =
            Membership::new(vec![BTreeSet::from([7])], nodes).expect("voter 7 has a node");
        for command in [
            None,
            Some(Bytes::new()),
            Some(Bytes::from_static(&[9, 1])),
            Some(Bytes::from_static(&[0, 3])),
        ] {
            for membership in [None, Some(membership.clone())] {
                let payload = Payload { command: command.clone().map(Command::logged), membership };
                assert_eq!(decode_payload(encode_payload(&payload)), Some(payload));
            }
        }
        for broken in [&[0u8][..], &[0, 2, 255, 255, 255, 255], &[0, 2, 1, 0, 0, 0, 255]] {
            assert_eq!(decode_payload(Bytes::copy_from_slice(broken)), None);
        }
        for vote in [Vote::new(3, 9), Vote::new_committed(u64::MAX, 1)] {
            assert_eq!(decode_vote(encode_vote(&vote)), Some(vote));
        }
        assert_eq!(decode_vote(Bytes::from_static(b"short")), None);
    }

    #[test]
    fn a_newer_vote_denies_the_old_leader() {
        let cell = VoteCell::default();
        assert!(cell.confirms(1, 1));
        cell.set(Vote::new(2, 3));
        assert!(
            !cell.confirms(1, 1)
                && !cell.confirms(2, 1)
                && cell.confirms(2, 3)
                && cell.confirms(3, 1)
        );
    }
}
