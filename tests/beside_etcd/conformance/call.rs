//! A request of any kind, and its outcome normalized for comparison between servers.

use rusd::pb::etcdserverpb::*;
use rusd_testkit::client::Client;
use tonic::{Code, Response, Status};

/// A request.
#[derive(Clone, Debug)]
pub enum Call {
    Range(RangeRequest),
    /// The parts of the stream are joined, as etcd's client does it.
    RangeStream(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    Grant(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
    /// A single keep-alive on a stream of its own.
    KeepAlive(i64),
    TimeToLive(LeaseTimeToLiveRequest),
    Leases,
    Alarm(AlarmRequest),
    Hash,
    HashKv(HashKvRequest),
    MemberList(MemberListRequest),
    Status,
    MoveLeader(MoveLeaderRequest),
    Defragment,
    Downgrade(DowngradeRequest),
    AuthStatus,
    Authenticate(AuthenticateRequest),
}

macro_rules! from {
    ($($request:ident => $call:ident),* $(,)?) => { $(
        impl From<$request> for Call {
            fn from(request: $request) -> Self {
                Self::$call(request)
            }
        }
    )* };
}
from!(RangeRequest => Range, PutRequest => Put, DeleteRangeRequest => Delete, TxnRequest => Txn, CompactionRequest => Compact,
    LeaseGrantRequest => Grant, LeaseRevokeRequest => Revoke, LeaseTimeToLiveRequest => TimeToLive, HashKvRequest => HashKv,
    AlarmRequest => Alarm, MoveLeaderRequest => MoveLeader, DowngradeRequest => Downgrade);

/// The outcome that both servers must agree on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Answer(String),
    Refusal(Code, String),
}

impl Outcome {
    /// The revision in the header.
    pub fn revision(&self) -> Option<i64> {
        let Self::Answer(text) = self else { return None };
        text.split_once("revision: ")?.1.split(',').next()?.parse().ok()
    }
}

/// Normalizes a response: removes what legitimately differs between servers.
pub trait Normalize: std::fmt::Debug + Sized {
    fn normal(&mut self);

    fn shown(mut self) -> String {
        self.normal();
        format!("{self:?}")
    }
}

/// Ids and term differ between servers, but they must be there.
pub fn normalize_header(header: &mut Option<ResponseHeader>) {
    if let Some(header) = header {
        for id in [&mut header.cluster_id, &mut header.member_id, &mut header.raft_term] {
            *id = u64::from(*id != 0);
        }
    }
}

macro_rules! normal {
    ($($response:ident),* $(,)?) => { $(
        impl Normalize for $response {
            fn normal(&mut self) {
                normalize_header(&mut self.header);
            }
        }
    )* };
}
normal!(
    PutResponse,
    DeleteRangeResponse,
    CompactionResponse,
    LeaseGrantResponse,
    LeaseRevokeResponse,
    LeaseKeepAliveResponse,
    LeaseLeasesResponse,
    AlarmResponse,
    HashKvResponse,
    MoveLeaderResponse,
    DefragmentResponse,
    DowngradeResponse,
    AuthStatusResponse,
    AuthenticateResponse,
);

impl Normalize for RangeResponse {
    fn normal(&mut self) {
        normalize_header(&mut self.header);
        drop_keys_only_leases(self);
    }
}

impl Normalize for TxnResponse {
    fn normal(&mut self) {
        normalize_header(&mut self.header);
        let mut open = vec![self];
        while let Some(txn) = open.pop() {
            for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
                match response {
                    response_op::Response::ResponseRange(range) => drop_keys_only_leases(range),
                    response_op::Response::ResponseTxn(nested) => open.push(nested),
                    _ => {}
                }
            }
        }
    }
}

/// etcd 3.7 omits the leases from a keys-only response, and rusd does not.
fn drop_keys_only_leases(response: &mut RangeResponse) {
    if response.kvs.iter().all(|kv| kv.value.is_empty()) {
        for kv in &mut response.kvs {
            kv.lease = 0;
        }
    }
}

impl Normalize for LeaseTimeToLiveResponse {
    /// The order of the keys isn't specified.
    fn normal(&mut self) {
        normalize_header(&mut self.header);
        self.keys.sort();
    }
}

impl Normalize for HashResponse {
    /// This hash covers the whole backend file, which differs between servers.
    fn normal(&mut self) {
        normalize_header(&mut self.header);
        self.hash = u32::from(self.hash != 0);
    }
}

impl Normalize for MemberListResponse {
    fn normal(&mut self) {
        normalize_header(&mut self.header);
        for member in &mut self.members {
            member.id = u64::from(member.id != 0);
            for url in member.peer_ur_ls.iter_mut().chain(&mut member.client_ur_ls) {
                *url = url.trim_end_matches(|digit: char| digit.is_ascii_digit()).to_string();
            }
        }
        self.members.sort_by(|a, b| a.name.cmp(&b.name));
    }
}

impl Normalize for StatusResponse {
    /// Sizes and log positions differ between servers, but must be plausible.
    fn normal(&mut self) {
        normalize_header(&mut self.header);
        assert!(
            self.raft_index >= self.raft_applied_index && self.db_size >= self.db_size_in_use,
            "{self:?}"
        );
        for number in [
            &mut self.leader,
            &mut self.raft_index,
            &mut self.raft_applied_index,
            &mut self.raft_term,
        ] {
            *number = u64::from(*number != 0);
        }
        for size in [&mut self.db_size, &mut self.db_size_in_use] {
            *size = i64::from(*size > 0);
        }
    }
}

/// Turns the result of a call into an outcome.
pub fn outcome<T: Normalize>(result: Result<Response<T>, Status>) -> Outcome {
    match result {
        Ok(response) => Outcome::Answer(response.into_inner().shown()),
        Err(status) => Outcome::Refusal(status.code(), status.message().to_string()),
    }
}

impl Call {
    /// Sends the request.
    pub async fn send(&self, client: &Client) -> Outcome {
        let Client { mut kv, mut lease, mut cluster, mut maintenance, mut auth, .. } =
            client.clone();
        match self.clone() {
            Self::Range(request) => outcome(kv.range(request).await),
            Self::RangeStream(request) => outcome(range_stream(client, request).await),
            Self::Put(request) => outcome(kv.put(request).await),
            Self::Delete(request) => outcome(kv.delete_range(request).await),
            Self::Txn(request) => outcome(kv.txn(request).await),
            Self::Compact(request) => outcome(kv.compact(request).await),
            Self::Grant(request) => outcome(lease.lease_grant(request).await),
            Self::Revoke(request) => outcome(lease.lease_revoke(request).await),
            Self::KeepAlive(id) => outcome(keep_alive(client, id).await),
            Self::TimeToLive(request) => outcome(lease.lease_time_to_live(request).await),
            Self::Leases => outcome(lease.lease_leases(LeaseLeasesRequest {}).await),
            Self::Alarm(request) => outcome(maintenance.alarm(request).await),
            Self::Hash => outcome(maintenance.hash(HashRequest {}).await),
            Self::HashKv(request) => outcome(maintenance.hash_kv(request).await),
            Self::MemberList(request) => outcome(cluster.member_list(request).await),
            Self::Status => outcome(maintenance.status(StatusRequest {}).await),
            Self::MoveLeader(request) => outcome(maintenance.move_leader(request).await),
            Self::Defragment => outcome(maintenance.defragment(DefragmentRequest {}).await),
            Self::Downgrade(request) => outcome(maintenance.downgrade(request).await),
            Self::AuthStatus => outcome(auth.auth_status(AuthStatusRequest {}).await),
            Self::Authenticate(request) => outcome(auth.authenticate(request).await),
        }
    }
}

/// Reads a stream, and joins its parts.
pub async fn range_stream(
    client: &Client,
    request: RangeRequest,
) -> Result<Response<RangeResponse>, Status> {
    let mut pieces = client.kv.clone().range_stream(request).await?.into_inner();
    let mut whole = RangeResponse::default();
    while let Some(piece) = pieces.message().await? {
        let piece = piece.range_response.expect("every piece holds something");
        assert!(whole.header.is_none(), "only the last piece has a header");
        whole.kvs.extend(piece.kvs);
        (whole.header, whole.more, whole.count) = (piece.header, piece.more, piece.count);
    }
    Ok(Response::new(whole))
}

async fn keep_alive(client: &Client, id: i64) -> Result<Response<LeaseKeepAliveResponse>, Status> {
    let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
    let mut answers = client.lease.clone().lease_keep_alive(requests).await?.into_inner();
    let answer = answers.message().await?.expect("one answer to one request");
    assert_eq!(answers.message().await?, None, "a closed stream ends");
    Ok(Response::new(answer))
}
