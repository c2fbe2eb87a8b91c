//! Peer protocol validation: messages from non-members and faulty peers are rejected and logged,
//! and the member is unaffected.

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use prost::Message as _;
use rusd::pb::etcdserverpb::HashKvRequest;
use rusd_network::pb::raft_internal_client::RaftInternalClient;
use rusd_network::pb::snapshot_part::Part;
use rusd_network::pb::{
    AppendRequest, Entry, ForwardRequest, ForwardedProposal, PingRequest, Refusal, SnapshotChunk,
    SnapshotEnd, SnapshotHead, SnapshotPart, SnapshotPosition, SnapshotProgressRequest, TunnelData,
    Vote, VoteRequest,
};
use rusd_network::{Caller, caller, tunnel};
use rusd_storage::command::state::{LogPosition, Membership, Node, StoredMembership, Voters};
use rusd_storage::command::{ChangeMember, Operation, Proposal, Put, Txn, change_member, proposal};
use rusd_testkit::client::channel;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{
    QUICK, add_url_with_retry, add_with_retry, id_of, leadership, newcomer, remove_with_retry,
    retry, wait_equal,
};
use rusd_testkit::{TEST_TIMEOUT, eventually, ports};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// The member that receives the RPCs, which carry another member's identity.
const VICTIM: usize = 0;

/// Sends single peer messages with the identity `caller`, and returns the responses.
pub struct FakePeer {
    client: RaftInternalClient<Channel>,
    pub caller: Caller,
}

impl FakePeer {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(caller::KEY, self.caller.to_value());
        request
    }

    fn as_if(&self, caller: Caller) -> Self {
        Self { client: self.client.clone(), caller }
    }

    async fn ping(&self) -> Result<(), Status> {
        self.client.clone().ping(self.request(PingRequest {})).await.map(drop)
    }

    /// Offers a tunnel that answers with garbage. Returns whether the member has called through it.
    async fn tunnel(&self, class: u32) -> Result<bool, Status> {
        let (answer, answers) = futures::channel::mpsc::unbounded();
        let mut request = self.request(answers);
        request.metadata_mut().insert(tunnel::CLASS_KEY, class.into());
        let mut calls = self.client.clone().tunnel(request).await?.into_inner();
        let first = calls.message().await?;
        let _ = answer.unbounded_send(TunnelData { data: vec![0xff; 100].into() });
        while let Ok(Some(_)) = calls.message().await {}
        Ok(first.is_some())
    }

    async fn vote(&self, message: VoteRequest) -> Result<(), Status> {
        self.client.clone().request_vote(self.request(message)).await.map(drop)
    }

    async fn heartbeat(&self, message: AppendRequest) -> Result<(), Status> {
        self.client.clone().heartbeat(self.request(message)).await.map(drop)
    }

    /// Whether any message of the stream was answered.
    async fn append(&self, message: AppendRequest) -> Result<bool, Status> {
        let request = self.request(stream::iter([message]));
        let mut answers = self.client.clone().append_entries(request).await?.into_inner();
        Ok(answers.message().await?.is_some())
    }

    pub async fn snapshot(&self, parts: Vec<Option<Part>>) -> Result<(), Status> {
        self.snapshot_stream(stream::iter(parts)).await
    }

    /// Sends the parts of a snapshot as the stream yields them.
    pub async fn snapshot_stream(
        &self,
        parts: impl Stream<Item = Option<Part>> + Send + 'static,
    ) -> Result<(), Status> {
        let parts = parts.map(|part| SnapshotPart { part });
        self.client.clone().install_snapshot(self.request(parts)).await.map(drop)
    }

    /// Asks what the receiver has kept of a broken transfer.
    pub async fn progress(&self, vote: Vote) -> Result<Option<SnapshotPosition>, Status> {
        let request = self.request(SnapshotProgressRequest { vote: Some(vote) });
        Ok(self.client.clone().snapshot_progress(request).await?.into_inner().held)
    }
}

/// Forwards a put that is valid only in `term` to the leader. Returns the reason if it is rejected.
async fn forward(fake_peer: &FakePeer, term: u64) -> Option<Refusal> {
    let put = Put { key: "forwarded".into(), value: "v".into(), ..Put::default() };
    forward_command(fake_peer, term, Some(proposal::Command::Put(put))).await
}

async fn forward_command(
    fake_peer: &FakePeer,
    term: u64,
    command: Option<proposal::Command>,
) -> Option<Refusal> {
    let proposal = Proposal { origin: 1, sequence: 1, term, command, ..Proposal::default() };
    forward_bytes(fake_peer, term, proposal.encode_to_vec().into()).await
}

async fn forward_bytes(fake_peer: &FakePeer, term: u64, proposal: Bytes) -> Option<Refusal> {
    let proposals = vec![ForwardedProposal { sequence: 1, proposal, term }];
    let request = fake_peer.request(stream::iter([ForwardRequest { proposals, number: 1 }]));
    let mut answers =
        fake_peer.client.clone().forward(request).await.expect("a stream").into_inner();
    let answer = answers.message().await.expect("no failure")?;
    Some(answer.refusals[0].refusal())
}

/// A kill can leave a young member with a vote and entries, of which it has applied none.
#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_that_has_only_voted_says_what_to_do_with_its_data() {
    let mut cluster = Cluster::prepare(3, &QUICK);
    for member in [1, VICTIM] {
        cluster.kill(1);
        cluster.start(member);
        let is_waiting = || cluster.log(member).contains("waiting for a quorum").then_some(());
        eventually("it is alone", || async { is_waiting() }).await;
    }
    let client =
        RaftInternalClient::new(channel(&cluster.members[VICTIM].peer_url(), TEST_TIMEOUT));
    let candidate = FakePeer { client, caller: identity(&cluster, 1) };
    let vote = Vote { term: 1, voted_for: candidate.caller.member_id, committed: false };
    let last = Some(position(0));
    let request = VoteRequest { vote: Some(vote), last, ..VoteRequest::default() };
    candidate.vote(request).await.expect("it votes");
    cluster.kill(VICTIM);

    cluster.start(1);
    cluster.start(2);
    cluster.wait_ready(1).await;
    remove_with_retry(&cluster, 1, id_of(&cluster, 1, VICTIM).await).await;
    cluster.start(VICTIM);
    cluster.members[VICTIM].process().wait().await;
    assert!(cluster.log(VICTIM).contains("move it aside"), "{}", cluster.log(VICTIM));
}

/// A leader appends no write meant for another term, whether it was deposed or re-elected. The
/// entry would have no effect, and its proposer would wait in vain. A rejected write can be
/// retried.
#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_write_of_another_term_is_rejected() {
    let (mut cluster, revision, before) = running().await;
    let fake_peer_to = |cluster: &Cluster, leader: usize| {
        let client =
            RaftInternalClient::new(channel(&cluster.members[leader].peer_url(), TEST_TIMEOUT));
        FakePeer { client, caller: identity(cluster, (leader + 1) % 3) }
    };
    let (leader, term) = leadership(&cluster).await;
    for other in [0, term - 1, term + 1] {
        assert_eq!(
            forward(&fake_peer_to(&cluster, leader), other).await,
            Some(Refusal::NotLeader),
            "term {other} of {term}"
        );
    }
    unharmed(&mut cluster, revision, &before).await;
    loop {
        let (leader, term) = leadership(&cluster).await;
        let refused = forward(&fake_peer_to(&cluster, leader), term).await;
        let read = cluster.client(leader).get("forwarded").await.expect("it reads");
        if refused.is_none() && read.as_deref() == Some(b"v") {
            return;
        }
        // It may only be refused or lost if the leader was deposed in between.
        assert_ne!(
            leadership(&cluster).await,
            (leader, term),
            "its own term is taken: {refused:?}, {read:?}"
        );
    }
}

/// In the log such an entry would crash every member, and again at each restart.
#[tokio::test(flavor = "multi_thread")]
async fn invalid_forwarded_proposals_are_rejected() {
    let (mut cluster, revision, before) = running().await;
    let (leader, term) = leadership(&cluster).await;
    let client =
        RaftInternalClient::new(channel(&cluster.members[leader].peer_url(), TEST_TIMEOUT));
    let fake_peer = FakePeer { client, caller: identity(&cluster, (leader + 1) % 3) };
    let nothing = Txn { success: vec![Operation { operation: None }], ..Txn::default() };
    // This command would change the member record but not the voters.
    let alone =
        ChangeMember { change: Some(change_member::Change::Remove(fake_peer.caller.member_id)) };
    let refused = [
        forward_bytes(&fake_peer, term, Bytes::from_static(b"\x01garbage")).await,
        forward_bytes(&fake_peer, term, Bytes::new()).await,
        forward_command(&fake_peer, term, None).await,
        forward_command(&fake_peer, term, Some(proposal::Command::Txn(nothing))).await,
        forward_command(&fake_peer, term, Some(proposal::Command::ChangeMember(alone))).await,
    ];
    assert_eq!(refused, [Some(Refusal::Unfit); 5]);
    unharmed(&mut cluster, revision, &before).await;
}

/// Member id, cluster id and data dir id, as the member has stored them.
fn identity(cluster: &Cluster, member: usize) -> Caller {
    let text = std::fs::read(cluster.members[member].data_dir.join("member/identity.json"))
        .expect("it has one");
    let stored: serde_json::Value = serde_json::from_slice(&text).expect("JSON");
    let number = |name: &str| {
        stored["identity"][name].as_u64().unwrap_or_else(|| panic!("{name} in {stored}"))
    };
    Caller::new(number("cluster_id"), number("member_id"), number("data_dir_id"))
}

pub fn peer(cluster: &Cluster) -> FakePeer {
    let client =
        RaftInternalClient::new(channel(&cluster.members[VICTIM].peer_url(), TEST_TIMEOUT));
    FakePeer { client, caller: identity(cluster, 1) }
}

/// The HashKV of every member at one revision, once the member has reached it.
async fn hashes(cluster: &Cluster, revision: i64) -> Vec<u32> {
    let mut hashes = Vec::new();
    for member in 0..cluster.len().min(3) {
        let client = cluster.client(member);
        let hash =
            || async { client.maintenance.clone().hash_kv(HashKvRequest { revision }).await };
        hashes.push(retry("a hash", hash).await.into_inner().hash);
    }
    hashes
}

/// A cluster of three with some history, its revision, and its hashes.
pub async fn running() -> (Cluster, i64, Vec<u32>) {
    let cluster = Cluster::running(3, &QUICK).await;
    let mut revision = 0;
    for number in 0..20 {
        let client = cluster.client(VICTIM);
        revision = retry("a put", || async { client.put(format!("k{number}"), "v").await }).await;
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
    let before = hashes(&cluster, revision).await;
    (cluster, revision, before)
}

/// Checks that the member is still the same process with the same history, that it still serves,
/// and that no refused message has raised its term.
pub async fn unharmed(cluster: &mut Cluster, revision: i64, before: &[u32]) {
    assert_eq!(hashes(cluster, revision).await, before);
    let client = cluster.client(VICTIM);
    let status = client.status().await.expect("a status");
    assert_eq!(status.header.expect("a header").revision, revision, "nothing was applied");
    assert!(status.raft_term < FALSE_TERM, "term {}", status.raft_term);
    retry("a put", || async { client.put("after", "v").await }).await;
    wait_equal(cluster, &[0, 1, 2]).await;
    let process = cluster.members[VICTIM].process();
    assert_eq!(process.exit_status(), None);
    assert!(!process.log().contains("panicked at"), "{}", process.log());
}

/// A term far beyond what the cluster reaches by itself.
pub const FALSE_TERM: u64 = 1_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn non_members_are_rejected() {
    let (mut cluster, revision, before) = running().await;
    let joining = newcomer(&mut cluster, &QUICK);
    let removed = add_with_retry(&cluster, VICTIM, joining, true).await;
    remove_with_retry(&cluster, VICTIM, removed).await;
    let honest = peer(&cluster);
    honest.ping().await.expect("a member is welcome");
    let me = honest.caller;
    let victim = id_of(&cluster, VICTIM, VICTIM).await;
    let cases = [
        (
            "OtherCluster",
            "etcdserver: cluster ID mismatch",
            Caller { cluster_id: 1, member_id: 0xa1, ..me },
        ),
        (
            "OtherVersion",
            "no peer protocol version in common",
            Caller { version: 9, oldest_version: 8, member_id: 0xa2, ..me },
        ),
        ("Stranger", "not a member of this cluster", Caller { member_id: 0xa3, ..me }),
        (
            "WrongTarget",
            "the call was meant for another member; DNS may have a stale record",
            Caller { member_id: 0xa4, target_id: victim ^ 1, ..me },
        ),
        (
            "Removed",
            "the member has been permanently removed from the cluster",
            Caller { member_id: removed, ..me },
        ),
        (
            "Wiped",
            "this member's data dir is not the one it joined with",
            Caller { data_dir_id: me.data_dir_id ^ 1, ..me },
        ),
    ];
    for (verdict, message, caller) in cases {
        let fake_peer = honest.as_if(caller);
        let answers = [
            fake_peer.ping().await,
            fake_peer.tunnel(0).await.map(drop),
            fake_peer
                .vote(VoteRequest {
                    vote: Some(false_vote(&me)),
                    last: Some(position(u64::MAX - 1)),
                    leadership_transfer: true,
                    lead_micros: u64::MAX,
                })
                .await,
            fake_peer.heartbeat(append(&me, vec![])).await,
            fake_peer.append(append(&me, vec![])).await.map(drop),
            fake_peer.snapshot(vec![Some(Part::Head(head(&me)))]).await,
            fake_peer.progress(false_vote(&me)).await.map(drop),
        ];
        for answer in answers {
            let status = answer.expect_err(verdict);
            assert_eq!(
                (status.code(), status.message()),
                (Code::FailedPrecondition, message),
                "{verdict}"
            );
        }
        let (field, id) =
            (format!("\"verdict\":\"{verdict}\""), format!("\"peer\":\"{:x}\"", caller.member_id));
        let is_logged = |log: String| {
            log.lines().any(|line| line.contains(&field) && line.contains(&id)).then_some(())
        };
        eventually(&format!("a line about {verdict}"), || async { is_logged(cluster.log(VICTIM)) })
            .await;
    }
    let status =
        honest.client.clone().ping(PingRequest {}).await.expect_err("it doesn't say who it is");
    assert_eq!(status.code(), Code::Unauthenticated);
    eventually("a line", || async {
        cluster.log(VICTIM).contains("without an identity header").then_some(())
    })
    .await;
    unharmed(&mut cluster, revision, &before).await;
}

/// The caller has the id of a learner that has not started, and connects without TLS.
#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_must_be_as_secure_as_the_members_url() {
    let cluster = Cluster::running(1, &["--max-learners=2"]).await;
    let client = RaftInternalClient::new(channel(&cluster.members[0].peer_url(), TEST_TIMEOUT));
    for (scheme, expected) in [("http", Ok(true)), ("https", Err(Code::PermissionDenied))] {
        let url = format!("{scheme}://127.0.0.1:{}", ports::free());
        let member_id = add_url_with_retry(&cluster, 0, &url, true).await;
        let caller = Caller { member_id, data_dir_id: 7, ..identity(&cluster, 0) };
        let learner = FakePeer { client: client.clone(), caller };
        retry("its admission", || learner.ping()).await;
        assert_eq!(learner.tunnel(5).await.expect_err("no class").code(), Code::InvalidArgument);
        assert_eq!(learner.tunnel(0).await.map_err(|status| status.code()), expected, "{url}");
    }
    let is_logged = || cluster.log(0).contains("rejected a reverse tunnel").then_some(());
    eventually("the warning", || async { is_logged() }).await;
    cluster.client(0).put("k", "v").await.expect("a write");
}

fn position(index: u64) -> LogPosition {
    LogPosition { term: FALSE_TERM, index }
}

pub fn false_vote(from: &Caller) -> Vote {
    Vote { term: FALSE_TERM, voted_for: from.member_id, committed: true }
}

fn append(from: &Caller, entries: Vec<Entry>) -> AppendRequest {
    AppendRequest {
        vote: Some(false_vote(from)),
        previous: Some(position(5)),
        entries,
        committed: None,
        acknowledged: None,
    }
}

fn entry(at: LogPosition) -> Entry {
    Entry { position: Some(at), command: Some(Bytes::from_static(b"x")), ..Entry::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_stream_acknowledges_each_position_once() {
    use rusd_network::pb::append_response::Outcome;
    let cluster = Cluster::running(3, &[]).await;
    let outcomes = eventually("a stream in the current term", || async {
        let (leader, term) = leadership(&cluster).await;
        let follower = channel(&cluster.members[(leader + 1) % 3].peer_url(), TEST_TIMEOUT);
        let peer = FakePeer {
            client: RaftInternalClient::new(follower),
            caller: identity(&cluster, leader),
        };
        let vote = Some(Vote { term, ..false_vote(&peer.caller) });
        let empty = move |previous| AppendRequest { vote, previous, ..AppendRequest::default() };
        let missing = Some(LogPosition { term, index: 1 << 40 });
        let request = peer.request(stream::iter([None, None, None, missing].map(empty)));
        let mut responses = peer.client.clone().append_entries(request).await.ok()?.into_inner();
        let mut outcomes = Vec::new();
        while let Some(response) = responses.message().await.ok()? {
            outcomes.push(response.outcome());
        }
        (outcomes.last() == Some(&Outcome::Conflict)).then_some(outcomes)
    })
    .await;
    assert_eq!(outcomes, [Outcome::Success, Outcome::Conflict]);
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_appends_are_refused() {
    let (mut cluster, revision, before) = running().await;
    let fake_peer = peer(&cluster);
    let me = fake_peer.caller;
    let inconsistent = Membership { configs: vec![Voters { ids: vec![7] }], nodes: vec![] };
    let newer = LogPosition { term: FALSE_TERM + 1, index: 6 };
    let older = LogPosition { term: 1, index: 6 };
    let cases = [
        ("no vote", AppendRequest { vote: None, ..append(&me, vec![]) }),
        ("an entry without position", append(&me, vec![Entry { position: None, ..entry(older) }])),
        ("entries are not contiguous", append(&me, vec![entry(position(9))])),
        ("entries are not contiguous", append(&me, vec![entry(position(6)), entry(position(6))])),
        ("entries are not contiguous", append(&me, vec![entry(older)])),
        (
            "log position out of range",
            AppendRequest {
                previous: Some(position(u64::MAX)),
                ..append(&me, vec![entry(position(0))])
            },
        ),
        (
            "sender is not a leader",
            AppendRequest {
                vote: Some(Vote { committed: false, ..false_vote(&me) }),
                ..append(&me, vec![])
            },
        ),
        ("entry term is greater than the leader's", append(&me, vec![entry(newer)])),
        (
            "an inconsistent membership",
            append(&me, vec![Entry { membership: Some(inconsistent), ..entry(position(6)) }]),
        ),
    ];
    for (why, message) in cases {
        let status = fake_peer.heartbeat(message.clone()).await.expect_err(why);
        assert_eq!(
            (status.code(), status.message()),
            (Code::InvalidArgument, format!("malformed peer message: {why}").as_str())
        );
        assert!(
            !fake_peer.append(message).await.unwrap_or(false),
            "{why}: a stream of it was answered"
        );
        let line = format!("closed an append stream: malformed peer message: {why}");
        eventually(&line, || async { cluster.log(VICTIM).contains(&line).then_some(()) }).await;
    }
    eventually("a line", || async {
        cluster.log(VICTIM).contains("rejected a heartbeat: malformed").then_some(())
    })
    .await;
    let status = fake_peer.vote(VoteRequest::default()).await.expect_err("no vote");
    assert_eq!(status.code(), Code::InvalidArgument);
    unharmed(&mut cluster, revision, &before).await;
}

pub fn head(from: &Caller) -> SnapshotHead {
    let (ids, id) = (vec![from.member_id], from.member_id);
    let membership =
        Membership { configs: vec![Voters { ids }], nodes: vec![Node { id, peer_urls: vec![] }] };
    let membership =
        StoredMembership { log_position: Some(position(1)), membership: Some(membership) };
    SnapshotHead {
        vote: Some(false_vote(from)),
        last: Some(position(1000)),
        membership: Some(membership),
        ..Default::default()
    }
}

/// A snapshot chunk whose own checksum is right.
pub fn chunk(data: Vec<u8>) -> Option<Part> {
    Some(Part::Chunk(SnapshotChunk { crc32c: crc32c(&data), data: data.into(), compressed: false }))
}

/// CRC-32C (RFC 3720, reflected polynomial 0x82f63b78).
pub fn crc32c(data: &[u8]) -> u32 {
    let step = |crc: u32, _| if crc & 1 == 1 { (crc >> 1) ^ 0x82f6_3b78 } else { crc >> 1 };
    !data.iter().fold(u32::MAX, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step))
}

/// A chunk of kind 1: a position, the checksum of an image, and the image.
pub fn image(bytes: &[u8], checksum: u32) -> Vec<u8> {
    [&[1][..], &FALSE_TERM.to_le_bytes(), &1000_u64.to_le_bytes(), &checksum.to_le_bytes(), bytes]
        .concat()
}

fn end(chunks: u64, bytes: usize) -> Option<Part> {
    Some(Part::End(SnapshotEnd { chunks, bytes: bytes as u64 }))
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_snapshots_are_refused() {
    let (mut cluster, revision, before) = running().await;
    let fake_peer = peer(&cluster);
    let me = fake_peer.caller;
    let begin = || Some(Part::Head(head(&me)));
    let abc = |crc32c, compressed| {
        Some(Part::Chunk(SnapshotChunk { data: Bytes::from_static(b"abc"), crc32c, compressed }))
    };
    let empty = image(b"", crc32c(b""));
    let (nonsense, size) = (image(b"\xff\xff\xff", crc32c(b"\xff\xff\xff")), empty.len());
    let cases = [
        (Code::InvalidArgument, "must begin with its header", vec![]),
        (Code::InvalidArgument, "must begin with its header", vec![end(0, 0)]),
        (
            Code::InvalidArgument,
            "no vote",
            vec![Some(Part::Head(SnapshotHead { vote: None, ..head(&me) }))],
        ),
        (
            Code::ResourceExhausted,
            "free some space",
            vec![Some(Part::Head(SnapshotHead { bytes: u64::MAX, ..head(&me) }))],
        ),
        (Code::Aborted, "ended early", vec![begin()]),
        (Code::InvalidArgument, "an unknown snapshot part", vec![begin(), None]),
        (Code::InvalidArgument, "out of order", vec![begin(), begin()]),
        (Code::InvalidArgument, "out of order", vec![begin(), end(5, 5)]),
        (Code::DataLoss, "chunk checksum mismatch", vec![begin(), abc(1, false)]),
        (Code::DataLoss, "cannot be decompressed", vec![begin(), abc(crc32c(b"abc"), true)]),
        (Code::Internal, "order of chunks", vec![begin(), chunk(vec![])]),
        (Code::Internal, "order of chunks", vec![begin(), chunk(vec![2; 100])]),
        (Code::Internal, "image", vec![begin(), chunk(image(b"xyz", 1))]),
        (Code::Internal, "image", vec![begin(), chunk(nonsense)]),
        (Code::Internal, "frame", vec![begin(), chunk(empty.clone()), chunk(vec![2; 100])]),
        (
            Code::Internal,
            "end of the snapshot",
            vec![begin(), chunk(empty.clone()), chunk(vec![3; 17])],
        ),
        (Code::Internal, "end of the snapshot", vec![begin(), end(0, 0)]),
        (Code::Internal, "end of the snapshot", vec![begin(), chunk(empty.clone()), end(1, size)]),
        (Code::Aborted, "ended early", vec![begin(), chunk(empty)]),
    ];
    for (code, why, parts) in cases {
        let status = fake_peer.snapshot(parts).await.expect_err(why);
        assert!(status.code() == code && status.message().contains(why), "{why}: {status}");
    }
    eventually("a line", || async {
        cluster.log(VICTIM).contains("rejected a snapshot: ").then_some(())
    })
    .await;
    unharmed(&mut cluster, revision, &before).await;
}
