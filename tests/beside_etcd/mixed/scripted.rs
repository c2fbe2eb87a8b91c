//! A canary whose etcd is replaced by a script, for orders of Raft messages that real members
//! rarely produce.

use super::harness::{Etcd, Trial};
use prost::Message as _;
use rusd_etcdfiles::wal::{Entry, RaftSnapshot, SnapshotMetadata};
use rusd_testkit::{TEST_TIMEOUT, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const APPEND: u32 = 3;
const VOTE: u32 = 5;
const SNAPSHOT: u32 = 7;
const HEARTBEAT: u32 = 8;
const TIMEOUT_NOW: u32 = 14;
const PRE_VOTE: u32 = 17;

/// `raftpb.Message`. The type of a response is that of its request plus one.
#[derive(Clone, PartialEq, prost::Message)]
struct Message {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint64, tag = "2")]
    to: u64,
    #[prost(uint64, tag = "3")]
    from: u64,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(uint64, tag = "5")]
    log_term: u64,
    #[prost(uint64, tag = "6")]
    index: u64,
    #[prost(message, repeated, tag = "7")]
    entries: Vec<Entry>,
    #[prost(uint64, tag = "8")]
    commit: u64,
    #[prost(message, optional, tag = "9")]
    snapshot: Option<RaftSnapshot>,
    #[prost(bool, tag = "10")]
    reject: bool,
    #[prost(string, tag = "12")]
    context: String,
}

/// Its context lets a vote pass although a leader was just heard.
fn message(kind: u32, term: u64, (log_term, index): (u64, u64)) -> Message {
    Message {
        kind,
        term,
        log_term,
        index,
        context: "CampaignTransfer".into(),
        ..Message::default()
    }
}

/// Appends a put of `k`.
fn put(term: u64, previous: (u64, u64), value: u8) -> Message {
    let data = vec![0x22, 6, 0x0a, 1, b'k', 0x12, 1, value, 0xa2, 0x06, 2, 0x08, 1].into();
    let entries = vec![Entry { term, index: previous.1 + 1, data, ..Entry::default() }];
    Message { entries, ..message(APPEND, term, previous) }
}

struct Script {
    trial: Trial,
    cluster_id: u64,
}

impl Script {
    /// Returns the body of the response, which HTTP/1.0 does not chunk.
    async fn request(&self, line: &str, version: &str, body: &[u8]) -> TcpStream {
        let url = self.trial.cluster.members[self.trial.canary].peer_url();
        let connect = || async { TcpStream::connect(url.trim_start_matches("http://")).await.ok() };
        let mut stream = eventually("the peer port", connect).await;
        let head = format!(
            "{line} HTTP/1.0\r\nX-Etcd-Cluster-ID: {:x}\r\nX-Raft-To: {:x}\r\nX-Server-Version: \
             {version}\r\nContent-Length: {}\r\n\r\n",
            self.cluster_id,
            self.trial.id,
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat()).await.expect("a request");
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n")
            && let Ok(byte) = stream.read_u8().await
        {
            head.push(byte);
        }
        stream
    }

    /// Returns the reply. A pre-vote that is always granted follows, and shows if there is none.
    async fn send(&self, from: u64, request: Message) -> Option<Message> {
        const LAST_TERM: u64 = 1000;
        let line = format!("GET /raft/stream/message/{from:x}");
        let mut stream = self.request(&line, "3.7.0", &[]).await;
        for message in [request.clone(), message(PRE_VOTE, LAST_TERM, (LAST_TERM, 1))] {
            let message = Message { from, to: self.trial.id, ..message };
            self.request("POST /raft", "3.7.0", &message.encode_to_vec()).await;
        }
        let reply = async {
            let mut reply = None;
            loop {
                let mut frame = vec![0; stream.read_u64().await.expect("a length") as usize];
                stream.read_exact(&mut frame).await.expect("a frame");
                let message = Message::decode(&frame[..]).expect("a message");
                match message.term {
                    0 => {}
                    LAST_TERM => return reply,
                    term => {
                        assert_eq!((message.kind, term), (request.kind + 1, request.term));
                        reply = Some(message);
                    }
                }
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, reply).await.expect("a reply")
    }

    async fn accepts(&self, from: u64, request: Message) -> bool {
        self.send(from, request).await.is_some_and(|reply| !reply.reject)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canary_keeps_the_rules_of_raft() {
    let mut trial = Trial::running(Etcd::V3_7, 1, &[]).await;
    trial.caught_up().await;
    let status = trial.client(0).status().await.expect("a status");
    let end = (status.raft_term, status.raft_index);
    let next = end.1 + 1;
    trial.cluster.kill(0);
    let mut script = Script { trial, cluster_id: status.header.expect("a header").cluster_id };

    // A deposed leader's entry is replaced. The next leader's commit index never applies it.
    assert!(script.accepts(1, put(10, end, b'a')).await);
    assert!(script.accepts(2, Message { commit: next, ..message(APPEND, 11, end) }).await);
    assert!(!script.accepts(2, Message { commit: next, ..message(APPEND, 11, (11, next)) }).await);
    assert!(script.accepts(2, put(11, end, b'b')).await);
    assert!(script.accepts(2, Message { commit: next, ..message(HEARTBEAT, 11, end) }).await);
    let client = script.trial.client(script.trial.canary);
    let range = rusd::pb::etcdserverpb::RangeRequest {
        key: "k".into(),
        serializable: true,
        ..Default::default()
    };
    let read =
        || async { client.kv.clone().range(range.clone()).await.ok()?.into_inner().kvs.pop() };
    let applied = eventually("the put", read).await;
    assert_eq!((&applied.value[..], applied.version), (&b"b"[..], 1));

    // Old terms, orders to campaign, shorter logs and malformed bytes are refused.
    assert_eq!(script.send(1, message(HEARTBEAT, 10, end)).await, None);
    assert_eq!(script.send(2, message(TIMEOUT_NOW, 11, end)).await, None);
    assert_eq!(script.send(1, message(PRE_VOTE, 12, (10, next))).await, None);
    assert!(!script.accepts(1, message(VOTE, 12, (10, next))).await);
    assert_eq!(script.send(2, message(APPEND, 11, (12, next))).await, None);
    script.request("POST /raft/snapshot", "3.7.0", &[0xff; 9]).await;

    // One vote a term, also after a crash.
    assert!(script.accepts(3, message(VOTE, 12, (11, next))).await);
    script.trial.cluster.kill(script.trial.canary);
    script.trial.cluster.start(script.trial.canary);
    assert!(!script.accepts(2, message(VOTE, 12, (11, next))).await);
    assert!(!script.accepts(2, put(11, (11, next), b'c')).await);
    assert!(script.accepts(3, message(VOTE, 12, (11, next))).await);

    // A member is upgraded too far.
    script.request("GET /raft/stream/message/3", "3.8.0", &[]).await;
    script.trial.assert_exits(1, "untested etcd version").await;

    // A leader sends nothing but snapshots.
    script.trial.cluster.start(script.trial.canary);
    let metadata = Some(SnapshotMetadata { members: None, term: 1, index: 1 });
    let snapshot = Some(RaftSnapshot { metadata, ..RaftSnapshot::default() });
    let offer = Message { from: 3, to: script.trial.id, snapshot, ..message(SNAPSHOT, 12, end) };
    let body = [&(offer.encoded_len() as u64).to_be_bytes()[..], &offer.encode_to_vec()].concat();
    for _ in 0..6 {
        // This reply shows that the previous snapshot is handled.
        assert!(!script.accepts(1, message(VOTE, 12, end)).await);
        script.request("POST /raft/snapshot", "3.7.0", &body).await;
    }
    script.trial.assert_exits(1, "cannot catch up").await;
    script.trial.cluster.start(script.trial.canary);
    script.trial.assert_exits(1, "stays down").await;
    let data_dir = &script.trial.cluster.members[script.trial.canary].data_dir;
    std::fs::remove_file(data_dir.join("member/CANARY_TRANSFERS")).expect("the counts");
    script.trial.cluster.start(script.trial.canary);
    assert!(script.accepts(3, put(12, (11, next), b'd')).await);

    // A leader lacks what is committed.
    let forked = Message { from: 3, to: script.trial.id, ..message(APPEND, 13, (13, end.1)) };
    script.request("POST /raft", "3.7.0", &forked.encode_to_vec()).await;
    script.trial.assert_exits(1, "log conflict").await;
}
