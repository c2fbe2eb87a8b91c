//! etcd's Raft messages, and their decoders. A stream frames each message with its length, as a
//! big-endian `u64`. What passes [`decode`] can violate none of openraft's assertions by itself.

use axum::body::{Body, BodyDataStream};
use bytes::{Buf, Bytes};
use futures::StreamExt;
use prost::Message as _;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use rusd_etcdfiles::wal::{Entry, RaftSnapshot};
use std::time::Duration;

/// etcd fills a message up to 1 MiB, unless one request is larger.
pub const MAX_MESSAGE_BYTES: usize = rusd_network::RECEIVE_LIMIT_BYTES;
/// More entries than fit into 1 MiB. An empty entry takes far more memory than bytes on the wire.
const MAX_FIELDS: usize = 1 << 18;
/// Leaves room for the offset of imported logs.
const MAX_TERM_OR_INDEX: u64 = 1 << 60;

/// The fields of `raftpb.Message` that a follower uses.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub to: u64,
    #[prost(uint64, tag = "3")]
    pub from: u64,
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// The term of the entry at `index`.
    #[prost(uint64, tag = "5")]
    pub log_term: u64,
    /// The entry before `entries`, a candidate's last entry, or the result in a response.
    #[prost(uint64, tag = "6")]
    pub index: u64,
    #[prost(message, repeated, tag = "7")]
    pub entries: Vec<Entry>,
    #[prost(uint64, tag = "8")]
    pub commit: u64,
    #[prost(message, optional, tag = "9")]
    pub snapshot: Option<RaftSnapshot>,
    #[prost(bool, tag = "10")]
    pub reject: bool,
    #[prost(uint64, tag = "11")]
    pub reject_hint: u64,
    #[prost(bytes = "bytes", tag = "12")]
    pub context: Bytes,
}

/// Message types. All others read as `Ignored`, among them the order to campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Kind {
    Ignored = 0,
    Proposal = 2,
    Append = 3,
    AppendResponse = 4,
    Vote = 5,
    VoteResponse = 6,
    Snapshot = 7,
    Heartbeat = 8,
    HeartbeatResponse = 9,
    ReadIndex = 15,
    ReadIndexResponse = 16,
    PreVote = 17,
    PreVoteResponse = 18,
}

impl Message {
    /// Term and index of the last entry that an append or a snapshot covers.
    pub fn end(&self) -> (u64, u64) {
        self.entries.last().map_or((self.log_term, self.index), |last| (last.term, last.index))
    }
}

/// Why no message could be read.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    #[error("the message is too large")]
    TooLarge,
    #[error("the message has invalid terms or indexes")]
    Position,
    #[error(transparent)]
    Body(#[from] axum::Error),
    #[error("the stream has ended")]
    Ended,
    #[error("timed out")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

/// Decodes and validates one message. A snapshot's position is copied to `log_term` and `index`.
pub fn decode(bytes: Bytes) -> Result<Message, WireError> {
    let mut rest = &bytes[..];
    for _ in 0..MAX_FIELDS {
        if rest.is_empty() {
            break;
        }
        let (tag, wire_type) = decode_key(&mut rest)?;
        skip_field(wire_type, tag, &mut rest, DecodeContext::default())?;
    }
    if !rest.is_empty() {
        return Err(WireError::TooLarge);
    }
    let mut message = Message::decode(bytes)?;
    if message.kind() == Kind::Snapshot {
        let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
        let metadata = metadata.ok_or(WireError::Position)?;
        message.log_term = metadata.term;
        message.index = metadata.index;
        message.entries.clear();
    }
    let numbers = [message.term, message.log_term, message.index, message.commit];
    let is_valid = numbers.iter().all(|number| *number < MAX_TERM_OR_INDEX)
        && (!matches!(message.kind(), Kind::Append | Kind::Snapshot) || is_log(&message));
    if is_valid { Ok(message) } else { Err(WireError::Position) }
}

/// Whether indexes are consecutive, and terms rise to at most the sender's.
fn is_log(message: &Message) -> bool {
    let mut term = message.log_term.max(1);
    for (entry, index) in message.entries.iter().zip(message.index + 1..) {
        if entry.index != index || entry.term < term {
            return false;
        }
        term = entry.term;
    }
    term <= message.term && (message.index == 0) == (message.log_term == 0)
}

/// Reads an HTTP body. It allocates only for bytes that have arrived.
pub struct BodyReader {
    chunks: BodyDataStream,
    unread: Bytes,
    idle_timeout: Duration,
}

impl BodyReader {
    pub fn new(body: Body, idle_timeout: Duration) -> Self {
        Self { chunks: body.into_data_stream(), unread: Bytes::new(), idle_timeout }
    }

    /// Returns the next bytes; `None` at the regular end of the body.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, WireError> {
        if !self.unread.is_empty() {
            return Ok(Some(std::mem::take(&mut self.unread)));
        }
        Ok(tokio::time::timeout(self.idle_timeout, self.chunks.next()).await?.transpose()?)
    }

    /// Returns the content of the next frame.
    pub async fn frame(&mut self) -> Result<Bytes, WireError> {
        let length = self.exactly(size_of::<u64>()).await?.get_u64();
        if length > MAX_MESSAGE_BYTES as u64 {
            return Err(WireError::TooLarge);
        }
        self.exactly(length as usize).await
    }

    async fn exactly(&mut self, length: usize) -> Result<Bytes, WireError> {
        let mut bytes = Vec::new();
        while bytes.len() < length {
            self.unread = self.chunk().await?.ok_or(WireError::Ended)?;
            let wanted = self.unread.len().min(length - bytes.len());
            bytes.extend_from_slice(&self.unread.split_to(wanted));
        }
        Ok(bytes.into())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// An append by the leader of term 5, of entries with these terms.
    pub fn append(log_term: u64, index: u64, terms: &[u64]) -> Message {
        let entry = |(term, index): (&u64, u64)| Entry { term: *term, index, ..Entry::default() };
        let entries = terms.iter().zip(index + 1..).map(entry).collect();
        let kind = Kind::Append.into();
        Message { kind, to: 1, from: 2, term: 5, log_term, index, entries, ..Message::default() }
    }

    fn framed(message: &Message) -> Vec<u8> {
        [&(message.encoded_len() as u64).to_be_bytes()[..], &message.encode_to_vec()].concat()
    }

    async fn read_all(bytes: &[u8], chunk_bytes: usize) -> (Vec<Message>, WireError) {
        let chunks: Vec<std::io::Result<_>> =
            bytes.chunks(chunk_bytes).map(|chunk| Ok(chunk.to_vec())).collect();
        let body = Body::from_stream(futures::stream::iter(chunks));
        let mut reader = BodyReader::new(body, Duration::from_secs(60));
        let mut messages = Vec::new();
        loop {
            match reader.frame().await.and_then(decode) {
                Ok(message) => messages.push(message),
                Err(error) => return (messages, error),
            }
        }
    }

    #[test]
    fn impossible_logs_are_rejected() {
        let decoded = |message: &Message| decode(message.encode_to_vec().into());
        assert!(decoded(&append(0, 0, &[1, 1, 5])).is_ok());
        for message in [
            append(3, 7, &[2]),
            append(3, 7, &[6]),
            append(6, 7, &[]),
            append(0, 7, &[]),
            append(0, 0, &[0]),
            Message { index: 6, ..append(3, 7, &[3]) },
            Message { index: u64::MAX, ..append(3, 7, &[]) },
            Message { kind: Kind::Snapshot.into(), ..append(3, 7, &[]) },
        ] {
            assert!(matches!(decoded(&message), Err(WireError::Position)), "{message:?}");
        }
    }

    #[test]
    fn fuzz_etcd_message_streams() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime");
        let metadata = rusd_etcdfiles::wal::SnapshotMetadata { members: None, index: 9, term: 4 };
        let snapshot = Some(RaftSnapshot { data: "{}".into(), metadata: Some(metadata) });
        let other = |kind: Kind| Message { kind: kind.into(), ..append(3, 7, &[]) };
        let seeds = [
            [framed(&append(0, 0, &[1, 1, 2])), framed(&append(2, 3, &[5]))].concat(),
            framed(&Message { snapshot, ..other(Kind::Snapshot) }),
            framed(&Message { context: "CampaignTransfer".into(), ..other(Kind::Vote) }),
            append(3, 7, &[3, 4, 5]).encode_to_vec(),
        ];
        rusd_testkit::mutate::fuzz(&seeds, 10_000, |input| {
            let (mut messages, _) = runtime.block_on(read_all(input, usize::MAX));
            assert_eq!(messages, runtime.block_on(read_all(input, 3)).0, "chunking matters");
            messages.extend(decode(input.to_vec().into()));
            for message in messages.iter().filter(|message| message.kind() == Kind::Append) {
                let (term, index) = message.end();
                assert!((message.log_term..=message.term).contains(&term));
                assert_eq!(index, message.index + message.entries.len() as u64);
            }
            !messages.is_empty()
        });
    }

    #[tokio::test]
    async fn sizes_are_bounded() {
        assert!(matches!(read_all(&[0xff; 8], 8).await.1, WireError::TooLarge));
        let empty_entries = [0x3a, 0].repeat(MAX_FIELDS + 1);
        assert!(matches!(decode(empty_entries.into()), Err(WireError::TooLarge)));
    }
}
