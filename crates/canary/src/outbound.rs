//! Everything that the adapter can send to etcd. etcd trusts a learner completely, so these are
//! closed lists, and no other file encodes a message or chooses a status code.
//!
//! | list | cannot express | which would |
//! |---|---|---|
//! | [`Reply`] | a term or match index that the request did not name | depose or crash the leader |
//! | [`Request`] | a campaign, an alarm, any proposal but the name | stop or crash all members |
//! | [`Page`] | 403, 410, a hash | make members exit, or raise CORRUPT |
//! | [`Query`] | a change | |

use crate::wire::{Kind, Message};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::{BufMut, Bytes};
use futures::stream;
use http::{StatusCode, header};
use parking_lot::Mutex;
use prost::Message as _;
use prost::encoding;
use rand::Rng;
use rusd_config::names::ETCD_VERSION;
use rusd_etcdfiles::wal::Entry;
use rusd_identity::Identity;
use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::mpsc;

pub const CLUSTER_HEADER: &str = "x-etcd-cluster-id";
pub const RECIPIENT_HEADER: &str = "x-raft-to";
/// etcd panics unless its value is a semantic version.
pub const VERSION_HEADER: &str = "x-server-version";

/// etcd closes a stream that is silent for 5 s.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Further messages to a member are dropped, which Raft tolerates.
const MAX_QUEUED_MESSAGES: usize = 4096;
/// Far more than any cluster has members.
const MAX_STREAMS: usize = 64;
/// etcd's heartbeat contexts have 8 bytes, and those of a canary's reads 16.
const MAX_CONTEXT_BYTES: usize = 64;

/// The response to a Raft message. A refused pre-vote has none, since it would need another term.
#[derive(Clone, Copy, Debug)]
pub enum Reply {
    /// The append or the snapshot is durable.
    Appended,
    /// The append does not continue the log, which may match up to `hint`.
    Conflict {
        hint: u64,
    },
    Heartbeat,
    Vote {
        granted: bool,
    },
    PreVoteGranted,
}

/// A Raft message on the canary's initiative. It has no term, or etcd would panic forwarding it.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Publishes the name. There are no client URLs, so that no client discovers the canary.
    Publish {
        name: &'a str,
    },
    ReadIndex {
        context: [u8; 16],
    },
}

/// A response on the peer port.
pub enum Page {
    Accepted,
    Messages(MessageStream),
    /// The stream for appends, which only a leader fills.
    IdleStream,
    /// The server version, and during a downgrade the cluster version, which etcd 3.5 needs to
    /// finish it. At other times that is withheld: a stale one keeps new members out.
    Version((u64, u64), Option<(u64, u64)>),
    Probe,
    Malformed,
    NotFound,
    WrongRecipient,
    Unavailable,
}

/// An HTTP request to a peer port.
#[derive(Clone, Copy, Debug)]
pub enum Query {
    Messages,
    TimeToLive { lease: i64 },
}

/// The frames for one connection.
pub struct MessageStream(mpsc::Receiver<Bytes>);

struct Peer {
    queue: mpsc::Sender<Bytes>,
    version: (u64, u64),
}

/// Sends Raft messages, only on streams that etcd has opened. So a message never reaches a process
/// that has not known this member, where its name would cause a panic.
pub struct Outbox {
    member_id: u64,
    peers: Mutex<HashMap<u64, Peer>>,
}

impl Outbox {
    pub fn new(member_id: u64) -> Self {
        Self { member_id, peers: Mutex::default() }
    }

    /// Opens the stream to a member, and ends its previous one.
    pub fn open(&self, id: u64, version: (u64, u64)) -> Page {
        let mut peers = self.peers.lock();
        peers.retain(|other, peer| *other != id && !peer.queue.is_closed());
        if peers.len() >= MAX_STREAMS {
            return Page::Unavailable;
        }
        let (queue, frames) = mpsc::channel(MAX_QUEUED_MESSAGES);
        peers.insert(id, Peer { queue, version });
        Page::Messages(MessageStream(frames))
    }

    /// The etcd version of a member whose stream is open.
    pub fn version(&self, id: u64) -> Option<(u64, u64)> {
        self.peers.lock().get(&id).filter(|peer| !peer.queue.is_closed()).map(|peer| peer.version)
    }

    pub fn reply(&self, request: &Message, reply: Reply) {
        let mut message = Message { term: request.term, ..Message::default() };
        let kind = match reply {
            Reply::Appended => {
                message.index = request.end().1;
                Kind::AppendResponse
            }
            Reply::Conflict { hint } => {
                message.index = request.index;
                message.reject = true;
                message.reject_hint = hint.min(request.index);
                Kind::AppendResponse
            }
            Reply::Heartbeat if request.context.len() > MAX_CONTEXT_BYTES => return,
            Reply::Heartbeat => {
                message.context = request.context.clone();
                Kind::HeartbeatResponse
            }
            Reply::Vote { granted } => {
                message.reject = !granted;
                Kind::VoteResponse
            }
            Reply::PreVoteGranted => Kind::PreVoteResponse,
        };
        self.send(request.from, kind, message);
    }

    /// Returns whether the request was queued.
    pub fn request(&self, leader: u64, request: Request<'_>) -> bool {
        let (kind, data) = match request {
            Request::Publish { name } => (Kind::Proposal, publication(self.member_id, name)),
            Request::ReadIndex { context } => (Kind::ReadIndex, context.to_vec()),
        };
        let entries = vec![Entry { data: data.into(), ..Entry::default() }];
        self.send(leader, kind, Message { entries, ..Message::default() })
    }

    fn send(&self, to: u64, kind: Kind, message: Message) -> bool {
        let frame = frame(&Message { kind: kind.into(), to, from: self.member_id, ..message });
        self.peers.lock().get(&to).is_some_and(|peer| peer.queue.try_send(frame).is_ok())
    }
}

fn frame(message: &Message) -> Bytes {
    let mut frame = Vec::new();
    frame.put_u64(message.encoded_len() as u64);
    frame.extend(message.encode_to_vec());
    frame.into()
}

/// Encodes an `InternalRaftRequest` with `header` and `cluster_member_attr_set`.
fn publication(member_id: u64, name: &str) -> Vec<u8> {
    // The top 16 bits of a request's id belong to its member.
    let id = (member_id << 48) | (rand::rng().next_u64() >> 16) | 1;
    let attributes = [number(1, member_id), nested(2, nested(1, name.into()))].concat();
    [nested(100, number(1, id)), nested(1301, attributes)].concat()
}

/// Encodes a varint field.
fn number(tag: u32, value: u64) -> Vec<u8> {
    let mut field = Vec::new();
    encoding::uint64::encode(tag, &value, &mut field);
    field
}

/// Encodes a length-delimited field, even an empty one: etcd panics on a missing message.
fn nested(tag: u32, value: Vec<u8>) -> Vec<u8> {
    let mut field = Vec::new();
    encoding::bytes::encode(tag, &value, &mut field);
    field
}

impl MessageStream {
    async fn next(mut self) -> Option<(Result<Bytes, Infallible>, Self)> {
        let keepalive = Message { kind: Kind::Heartbeat.into(), ..Message::default() };
        let next = tokio::time::timeout(KEEPALIVE_INTERVAL, self.0.recv()).await;
        Some((Ok(next.unwrap_or_else(|_| Some(frame(&keepalive)))?), self))
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        let idle = |()| async {
            tokio::time::sleep(KEEPALIVE_INTERVAL).await;
            Some((Ok::<_, Infallible>(Bytes::from_static(&[0])), ()))
        };
        let (status, body) = match self {
            Self::Accepted => (StatusCode::NO_CONTENT, Body::empty()),
            Self::Messages(frames) => {
                (StatusCode::OK, Body::from_stream(stream::unfold(frames, MessageStream::next)))
            }
            Self::IdleStream => (StatusCode::OK, Body::from_stream(stream::unfold((), idle))),
            Self::Version(server, cluster) => {
                let dotted = |(major, minor)| format!("{major}.{minor}.0");
                let cluster = cluster.map_or_else(|| "not_decided".into(), dotted);
                let text =
                    format!(r#"{{"etcdserver":"{}","etcdcluster":"{cluster}"}}"#, dotted(server));
                (StatusCode::OK, text.into())
            }
            Self::Probe => {
                let now = chrono::Utc::now().to_rfc3339();
                (StatusCode::OK, format!(r#"{{"OK":true,"Now":"{now}"}}"#).into())
            }
            Self::Malformed => (StatusCode::BAD_REQUEST, Body::empty()),
            Self::NotFound => (StatusCode::NOT_FOUND, "not served by a rusd canary\n".into()),
            Self::WrongRecipient => {
                (StatusCode::PRECONDITION_FAILED, "meant for another cluster or member\n".into())
            }
            Self::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, Body::empty()),
        };
        (status, [(VERSION_HEADER, ETCD_VERSION)], body).into_response()
    }
}

impl Query {
    /// Builds the request to member `to` at `host`.
    pub fn build(self, me: &Identity, to: u64, host: &str) -> http::Result<http::Request<Body>> {
        let from = format!("{:x}", me.member_id);
        let (request, body) = match self {
            Self::Messages => {
                (http::Request::get(format!("/raft/stream/message/{from}")), Body::empty())
            }
            Self::TimeToLive { lease } => {
                (http::Request::post("/leases/internal"), nested(1, number(1, lease as u64)).into())
            }
        };
        request
            .header(header::HOST, host)
            .header("x-server-from", from)
            .header(VERSION_HEADER, ETCD_VERSION)
            .header("x-min-cluster-version", "3.0.0")
            .header(CLUSTER_HEADER, format!("{:x}", me.cluster_id))
            .header(RECIPIENT_HEADER, format!("{to:x}"))
            .body(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{decode, tests::append};

    #[test]
    fn replies_name_only_the_term_and_indexes_of_their_request() {
        let outbox = Outbox::new(1);
        let Page::Messages(mut stream) = outbox.open(2, (3, 6)) else { panic!("no stream") };
        for (reply, index, hint) in [
            (Reply::Appended, 9, 0),
            (Reply::Conflict { hint: 99 }, 7, 7),
            (Reply::Heartbeat, 0, 0),
            (Reply::Vote { granted: false }, 0, 0),
            (Reply::PreVoteGranted, 0, 0),
        ] {
            outbox.reply(&append(3, 7, &[3, 4]), reply);
            let sent = decode(stream.0.try_recv().expect("a frame").slice(8..)).expect("valid");
            assert_eq!((sent.from, sent.to, sent.term), (1, 2, 5));
            assert_eq!((sent.index, sent.reject_hint), (index, hint), "{reply:?}");
        }
    }

    #[test]
    fn a_proposal_does_not_outlive_its_stream() {
        let outbox = Outbox::new(1);
        let publish = Request::Publish { name: "canary" };
        assert!(!outbox.request(2, publish));
        let _first = outbox.open(2, (3, 6));
        assert!(outbox.request(2, publish));
        let Page::Messages(second) = outbox.open(2, (3, 6)) else { panic!("no stream") };
        assert!(second.0.is_empty());
    }
}
