//! Authorization matrix of all RPCs. A method without a row fails the test, so that none is added
//! without a rule.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use prost_types::FileDescriptorSet;
use rusd::pb::etcdserverpb as pb;
use rusd::pb::etcdserverpb::request_op::Request as Op;
use rusd::pb::{authpb, inspect, v3electionpb as election, v3lockpb as lock};
use rusd_testkit::client::channel;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, find_tool, skipped};
use std::collections::BTreeSet;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// Who may call an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// Any client, whatever its token.
    Open,
    /// Any client, but an invalid token is rejected.
    Anonymous,
    /// Any authenticated user.
    Users,
    /// Users with read permission on the key.
    Readers,
    /// Users with write permission on the key.
    Writers,
    /// The role `root`.
    Root,
}

/// The callers. `plain` has no role, `reader` may read all keys, `writer` may also write them.
const CALLERS: [&str; 6] = ["anonymous", "bad token", "plain", "reader", "writer", "root"];

const EMPTY: &str = "etcdserver: user name is empty";
const INVALID: &str = "etcdserver: invalid auth token";
const DENIED: &str = "etcdserver: permission denied";
const OLD: &str = "etcdserver: revision of auth store is old";

impl Rule {
    /// The error that a caller gets; `None` if the request is authorized.
    fn auth_error(self, caller: &str) -> Option<&'static str> {
        match (self, caller) {
            (Self::Open, _)
            | (Self::Anonymous | Self::Users, "plain" | "reader" | "writer")
            | (_, "root") => None,
            (_, "bad token") => Some(INVALID),
            (Self::Anonymous, _) => None,
            (_, "anonymous") => Some(EMPTY),
            (Self::Readers, "reader" | "writer") | (Self::Writers, "writer") => None,
            _ => Some(DENIED),
        }
    }
}

type Row = (&'static str, Rule, Vec<u8>);

/// Each method, who may call it, and a request that is harmless if authorized. `taken` is a
/// member's peer URL: with another one `root` would add a member that never joins.
fn rows(caller: usize, taken: &str) -> Vec<Row> {
    // Last, because as root it disables authentication.
    let last = ("etcdserverpb.Auth/AuthDisable", Rule::Root, Vec::new());
    etcd_rows(caller, taken).into_iter().chain(rusd_rows()).chain([last]).collect()
}

/// The RPCs that only rusd has.
fn rusd_rows() -> Vec<Row> {
    use Rule::{Readers, Root, Users};
    let search = inspect::SearchRequest { prefix: "k".into(), ..Default::default() };
    vec![
        (
            "rusd.inspect.Inspect/Prefixes",
            Readers,
            inspect::PrefixesRequest { prefix: "k".into() }.encode_to_vec(),
        ),
        ("rusd.inspect.Inspect/Clients", Root, Vec::new()),
        ("rusd.inspect.Inspect/Recent", Users, Vec::new()),
        ("rusd.inspect.Inspect/Overview", Users, Vec::new()),
        ("rusd.inspect.Inspect/Search", Readers, search.encode_to_vec()),
        ("rusd.repair.Repair/AcceptMajority", Root, Vec::new()),
        ("rusd.revisions.Revisions/Raise", Root, Vec::new()),
        ("rusd.revisions.History/Identify", Users, Vec::new()),
        ("rusd.revisions.History/CompactRange", Root, Vec::new()),
        ("rusd.sites.Sites/Describe", Users, Vec::new()),
        ("rusd.sites.Sites/AddStandby", Root, Vec::new()),
        ("rusd.sites.Sites/SetRole", Root, Vec::new()),
        ("rusd.sites.Sites/RecordSwitch", Root, Vec::new()),
        ("rusd.sites.Sites/Leave", Root, Vec::new()),
        ("rusd.sites.Sites/Begin", Root, Vec::new()),
        ("rusd.limits.Limits/Set", Root, Vec::new()),
        ("rusd.limits.Limits/Remove", Root, Vec::new()),
        ("rusd.limits.Limits/List", Root, Vec::new()),
    ]
}

fn etcd_rows(caller: usize, taken: &str) -> Vec<Row> {
    use Rule::{Open, Readers, Root, Users, Writers};
    let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(b"v"));
    let own = Bytes::from(format!("own-{caller}"));
    let leader = election::LeaderKey {
        name: own.clone(),
        key: Bytes::from(format!("own-{caller}/1")),
        rev: 1,
        lease: 0,
    };
    let kv = |method, rule, message| -> Row { (method, rule, message) };
    let range = pb::RangeRequest { key: key.clone(), ..Default::default() };
    let put = pb::PutRequest { key: key.clone(), value, ..Default::default() };
    let watch = pb::WatchCreateRequest { key: key.clone(), ..Default::default() };
    let watch = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(watch)),
    };
    let compared = pb::Compare {
        key: key.clone(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let hidden = pb::RequestOp { request: Some(Op::RequestPut(put.clone())) };
    // The branch that isn't taken counts as well.
    let txn =
        pb::TxnRequest { compare: vec![compared], success: vec![hidden], failure: Vec::new() };
    let mut rows = vec![
        kv("etcdserverpb.KV/Range", Readers, range.encode_to_vec()),
        kv("etcdserverpb.KV/RangeStream", Readers, range.encode_to_vec()),
        kv("etcdserverpb.KV/Put", Writers, put.encode_to_vec()),
        kv(
            "etcdserverpb.KV/DeleteRange",
            Writers,
            pb::DeleteRangeRequest { key: "gone".into(), ..Default::default() }.encode_to_vec(),
        ),
        kv("etcdserverpb.KV/Txn", Writers, txn.encode_to_vec()),
        kv(
            "etcdserverpb.KV/Compact",
            Root,
            pb::CompactionRequest { revision: 1, physical: false }.encode_to_vec(),
        ),
        kv("etcdserverpb.Watch/Watch", Readers, watch.encode_to_vec()),
        kv(
            "etcdserverpb.Lease/LeaseGrant",
            Users,
            pb::LeaseGrantRequest { ttl: 100, id: 0 }.encode_to_vec(),
        ),
        // Lease 7 holds a key.
        kv(
            "etcdserverpb.Lease/LeaseRevoke",
            Writers,
            pb::LeaseRevokeRequest { id: 7 }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Lease/LeaseKeepAlive",
            Writers,
            pb::LeaseKeepAliveRequest { id: 8 }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Lease/LeaseTimeToLive",
            Readers,
            pb::LeaseTimeToLiveRequest { id: 8, keys: true }.encode_to_vec(),
        ),
        kv("etcdserverpb.Lease/LeaseLeases", Readers, Vec::new()),
        kv(
            "etcdserverpb.Cluster/MemberAdd",
            Root,
            pb::MemberAddRequest { peer_ur_ls: vec![taken.into()], ..Default::default() }
                .encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Cluster/MemberRemove",
            Root,
            pb::MemberRemoveRequest { id: 1 }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Cluster/MemberUpdate",
            Root,
            pb::MemberUpdateRequest { id: 1, peer_ur_ls: vec![taken.into()] }.encode_to_vec(),
        ),
        kv("etcdserverpb.Cluster/MemberList", Users, Vec::new()),
        kv(
            "etcdserverpb.Cluster/MemberPromote",
            Root,
            pb::MemberPromoteRequest { id: 1 }.encode_to_vec(),
        ),
        kv("etcdserverpb.Maintenance/Alarm", Users, Vec::new()),
        kv("etcdserverpb.Maintenance/Status", Users, Vec::new()),
        kv("etcdserverpb.Maintenance/Defragment", Root, Vec::new()),
        kv("etcdserverpb.Maintenance/Hash", Root, Vec::new()),
        kv("etcdserverpb.Maintenance/HashKV", Root, Vec::new()),
        kv("etcdserverpb.Maintenance/Snapshot", Root, Vec::new()),
        kv(
            "etcdserverpb.Maintenance/MoveLeader",
            Root,
            pb::MoveLeaderRequest { target_id: 1 }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Maintenance/Downgrade",
            Root,
            pb::DowngradeRequest { action: 2, version: String::new() }.encode_to_vec(),
        ),
    ];
    rows.extend(auth_rows());
    rows.extend([
        kv(
            "v3lockpb.Lock/Lock",
            Writers,
            lock::LockRequest { name: own.clone(), lease: 0 }.encode_to_vec(),
        ),
        kv(
            "v3lockpb.Lock/Unlock",
            Writers,
            lock::UnlockRequest { key: "gone".into() }.encode_to_vec(),
        ),
        kv(
            "v3electionpb.Election/Campaign",
            Writers,
            election::CampaignRequest {
                name: Bytes::from(format!("c-{caller}")),
                lease: 0,
                value: Bytes::new(),
            }
            .encode_to_vec(),
        ),
        kv(
            "v3electionpb.Election/Proclaim",
            Writers,
            election::ProclaimRequest { leader: Some(leader.clone()), value: Bytes::new() }
                .encode_to_vec(),
        ),
        kv(
            "v3electionpb.Election/Leader",
            Readers,
            election::LeaderRequest { name: "led".into() }.encode_to_vec(),
        ),
        kv(
            "v3electionpb.Election/Observe",
            Readers,
            election::LeaderRequest { name: "led".into() }.encode_to_vec(),
        ),
        kv(
            "v3electionpb.Election/Resign",
            Writers,
            election::ResignRequest { leader: Some(leader) }.encode_to_vec(),
        ),
        kv("grpc.health.v1.Health/Check", Open, Vec::new()),
        kv("grpc.health.v1.Health/List", Open, Vec::new()),
        kv("grpc.health.v1.Health/Watch", Open, Vec::new()),
    ]);
    rows
}

fn auth_rows() -> Vec<Row> {
    use Rule::{Anonymous, Open, Root};
    let kv = |method, rule, message| -> Row { (method, rule, message) };
    let (ghost, role) = ("ghost".to_owned(), "ghost".to_owned());
    let perm = Some(authpb::Permission {
        perm_type: 0,
        key: Bytes::from_static(b"k"),
        range_end: Bytes::new(),
    });
    vec![
        kv("etcdserverpb.Auth/AuthEnable", Root, Vec::new()),
        kv("etcdserverpb.Auth/AuthStatus", Anonymous, Vec::new()),
        kv(
            "etcdserverpb.Auth/Authenticate",
            Open,
            pb::AuthenticateRequest { name: ghost.clone(), ..Default::default() }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Auth/UserAdd",
            Root,
            pb::AuthUserAddRequest { name: "plain".into(), ..Default::default() }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Auth/UserGet",
            Root,
            pb::AuthUserGetRequest { name: ghost.clone() }.encode_to_vec(),
        ),
        kv("etcdserverpb.Auth/UserList", Root, Vec::new()),
        kv(
            "etcdserverpb.Auth/UserDelete",
            Root,
            pb::AuthUserDeleteRequest { name: ghost.clone() }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Auth/UserChangePassword",
            Root,
            pb::AuthUserChangePasswordRequest { name: ghost.clone(), ..Default::default() }
                .encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Auth/UserGrantRole",
            Root,
            pb::AuthUserGrantRoleRequest { user: ghost.clone(), role: role.clone() }
                .encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Auth/UserRevokeRole",
            Root,
            pb::AuthUserRevokeRoleRequest { name: ghost, role: role.clone() }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Auth/RoleAdd",
            Root,
            pb::AuthRoleAddRequest { name: "reader".into() }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Auth/RoleGet",
            Root,
            pb::AuthRoleGetRequest { role: role.clone() }.encode_to_vec(),
        ),
        kv("etcdserverpb.Auth/RoleList", Root, Vec::new()),
        kv(
            "etcdserverpb.Auth/RoleDelete",
            Root,
            pb::AuthRoleDeleteRequest { role: role.clone() }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Auth/RoleGrantPermission",
            Root,
            pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm }.encode_to_vec(),
        ),
        kv(
            "etcdserverpb.Auth/RoleRevokePermission",
            Root,
            pb::AuthRoleRevokePermissionRequest {
                role,
                key: Bytes::from_static(b"k"),
                ..Default::default()
            }
            .encode_to_vec(),
        ),
    ]
}

/// Messages as bytes.
#[derive(Clone, Copy)]
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;
    fn encoder(&mut self) -> Self {
        *self
    }
    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;
    fn encode(&mut self, message: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;
    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}

/// The auth error of a request; `None` if it was authorized, whatever its result.
async fn auth_error(
    channel: &Channel,
    method: &str,
    message: Vec<u8>,
    token: Option<&str>,
) -> Option<String> {
    let mut request = Request::new(tokio_stream::once(message));
    if let Some(token) = token {
        request.metadata_mut().insert("token", MetadataValue::try_from(token).expect("letters"));
    }
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    let call = async {
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = format!("/{method}").parse().expect("a path");
        grpc.streaming(request, path, Raw).await?.into_inner().message().await
    };
    let outcome = tokio::time::timeout(TEST_TIMEOUT, call)
        .await
        .unwrap_or_else(|_| panic!("{method}: no answer"));
    match outcome {
        // A watch reports its rejection in the cancel reason.
        Ok(Some(answer)) if method.ends_with("Watch/Watch") => {
            let reason = pb::WatchResponse::decode(answer).expect("a response").cancel_reason;
            Some(reason.split_once(" desc = ")?.1.to_owned())
        }
        Ok(_) => None,
        Err(status) => Some(status.message().to_owned())
            .filter(|text| [EMPTY, INVALID, DENIED, OLD].contains(&&text[..])),
    }
}

/// Creates users, roles and a few keys, and enables authentication.
fn prepare(cluster: &Cluster) {
    let run = |arguments: &str| {
        let arguments: Vec<&str> = arguments.split(' ').collect();
        let ended = cluster.etcdctl(&arguments);
        assert_eq!(ended.code, Some(0), "{arguments:?}: {}", ended.stderr);
    };
    for user in ["root", "plain", "reader", "writer"] {
        run(&format!("user add {user}:pw"));
    }
    for (role, kind) in [("reader", "read"), ("writer", "readwrite")] {
        run(&format!("role add {role}"));
        run(&format!("role grant-permission {role} {kind} --from-key a"));
        run(&format!("user grant-role {role} {role}"));
    }
    run("user grant-role root root");
    run("put led/1 x");
    run("auth enable");
}

async fn token(channel: &Channel, user: &str) -> String {
    let request = pb::AuthenticateRequest { name: user.into(), password: "pw".into() };
    let mut auth = pb::auth_client::AuthClient::new(channel.clone());
    auth.authenticate(request)
        .await
        .unwrap_or_else(|status| panic!("{user}: {status}"))
        .into_inner()
        .token
}

/// Grants leases with one key each, for authorized callers to revoke.
async fn lease_keys(channel: &Channel, root: &str) {
    for id in [7, 8] {
        let grant = pb::LeaseGrantRequest { id, ttl: 1000 };
        auth_error(channel, "etcdserverpb.Lease/LeaseGrant", grant.encode_to_vec(), Some(root))
            .await;
        let put =
            pb::PutRequest { key: format!("leased-{id}").into(), lease: id, ..Default::default() };
        auth_error(channel, "etcdserverpb.KV/Put", put.encode_to_vec(), Some(root)).await;
    }
}

/// The auth error, if any, of each RPC for each caller.
async fn outcomes(cluster: &Cluster) -> Vec<(&'static str, &'static str, Option<String>)> {
    prepare(cluster);
    let channel = channel(&cluster.members[0].client_url(), TEST_TIMEOUT);
    let root = token(&channel, "root").await;
    let mut outcomes = Vec::new();
    for (number, caller) in CALLERS.into_iter().enumerate() {
        let token = match caller {
            "anonymous" => None,
            "bad token" => Some("aaaaaaaaaaaaaaaa.1".to_owned()),
            user => Some(token(&channel, user).await),
        };
        for (method, _, message) in rows(number, &cluster.members[0].peer_url()) {
            lease_keys(&channel, &root).await;
            outcomes.push((
                method,
                caller,
                auth_error(&channel, method, message, token.as_deref()).await,
            ));
        }
    }
    outcomes
}

#[test]
fn each_call_has_a_rule() {
    let set = FileDescriptorSet::decode(rusd::pb::DESCRIPTORS).expect("made from our protocols");
    let methods = set.file.iter().flat_map(|file| {
        let services = file.service.iter().map(|service| (file.package(), service));
        services.flat_map(|(package, service)| {
            service
                .method
                .iter()
                .map(move |method| format!("{package}.{}/{}", service.name(), method.name()))
        })
    });
    let (methods, rows) = (
        methods.collect::<BTreeSet<_>>(),
        rows(0, "").into_iter().map(|(method, ..)| method.to_owned()).collect(),
    );
    assert_eq!(methods, rows);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_enforces_its_rule() {
    let ours = outcomes(&Cluster::running(1, &["--bcrypt-cost=4"]).await).await;
    let rules = rows(0, "");
    for (method, caller, error) in &ours {
        let (_, rule, _) =
            rules.iter().find(|(known, ..)| known == method).expect("it is from there");
        assert_eq!(error.as_deref(), rule.auth_error(caller), "{method} by {caller}");
    }
    let Some(binary) = find_tool("etcd") else {
        return skipped("the same of etcd itself", "tools/bin/etcd is missing");
    };
    let mut etcd = Cluster::prepare(1, &["--bcrypt-cost=4"]);
    etcd.members[0].binary = binary;
    etcd.start_all();
    etcd.wait_all().await;
    let theirs = outcomes(&etcd).await;
    // etcd closes an observer's stream without an error, and lacks rusd's own RPCs.
    for (ours, theirs) in ours
        .iter()
        .zip(&theirs)
        .filter(|((method, ..), _)| !method.ends_with("/Observe") && !method.starts_with("rusd."))
    {
        assert_eq!(ours, theirs, "etcd says otherwise");
    }
}

/// An etcd or a rusd that signs its tokens.
pub async fn signing(program: Option<std::path::PathBuf>) -> Cluster {
    let mut cluster = Cluster::prepare(1, &["--bcrypt-cost=4"]);
    let secret = cluster.root().join("secret");
    std::fs::write(&secret, "secret").expect("it writes");
    let it = &mut cluster.members[0];
    it.flags
        .push(format!("--auth-token=jwt,sign-method=HS256,ttl=10m,priv-key={}", secret.display()));
    it.binary = program.unwrap_or_else(|| it.binary.clone());
    cluster.start_all();
    cluster.wait_all().await;
    cluster
}

/// The auth error, if any, of each RPC for users whose tokens predate the last role change.
async fn outcomes_of_old_tokens(
    cluster: &Cluster,
) -> Vec<(&'static str, &'static str, Option<String>)> {
    prepare(cluster);
    let channel = channel(&cluster.members[0].client_url(), TEST_TIMEOUT);
    let mut old = Vec::new();
    for caller in &CALLERS[2..] {
        old.push((*caller, token(&channel, caller).await));
    }
    assert_eq!(cluster.etcdctl(&["--user=root:pw", "role", "add", "later"]).code, Some(0));
    let root = token(&channel, "root").await;
    let mut outcomes = Vec::new();
    for (number, (caller, token)) in old.iter().enumerate() {
        for (method, _, message) in rows(number, &cluster.members[0].peer_url()) {
            lease_keys(&channel, &root).await;
            outcomes.push((
                method,
                *caller,
                auth_error(&channel, method, message, Some(token)).await,
            ));
        }
    }
    outcomes
}

/// A change to any user or role makes all signed tokens stale. They stay valid for requests that
/// don't depend on keys, and `root` may keep renewing leases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_token_is_accepted_where_etcd_accepts_it() {
    let ours = outcomes_of_old_tokens(&signing(None).await).await;
    let rules = rows(0, "");
    for (method, caller, error) in &ours {
        let (_, rule, _) =
            rules.iter().find(|(known, ..)| known == method).expect("it is from there");
        let is_root_with_leases = *caller == "root" && method.contains("/Lease");
        let depends_on_keys = matches!(rule, Rule::Readers | Rule::Writers) && !is_root_with_leases;
        let expected = if depends_on_keys { Some(OLD) } else { rule.auth_error(caller) };
        assert_eq!(error.as_deref(), expected, "{method} by {caller}");
    }
    let Some(binary) = find_tool("etcd") else {
        return skipped("the same of etcd itself", "tools/bin/etcd is missing");
    };
    let theirs = outcomes_of_old_tokens(&signing(Some(binary)).await).await;
    // etcd closes an observer's stream without an error, and lacks rusd's own RPCs.
    for (ours, theirs) in ours
        .iter()
        .zip(&theirs)
        .filter(|((method, ..), _)| !method.ends_with("/Observe") && !method.starts_with("rusd."))
    {
        assert_eq!(ours, theirs, "etcd says otherwise");
    }
}

/// Every denial is recorded, and so are all uses of keys and all that only `root` may change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_rpc_is_audited() {
    let mut cluster =
        super::audit::audited(&["--rusd-audit-reads=*", "--rusd-audit-writes=*"]).await;
    let outcomes = outcomes(&cluster).await;
    let records = super::audit::records(&mut cluster).await;
    let harmless =
        ["Get", "List", "/Hash", "/HashKV", "/Clients", "/LeaseKeepAlive", "/LeaseLeases"];
    for (method, rule, _) in rows(0, "") {
        let name = method.rsplit('.').next().expect("a name");
        let (denied, allowed): (Vec<_>, Vec<_>) = records
            .iter()
            .filter(|it| it["method"] == name)
            .partition(|it| it["result"] == "denied");
        // Those of unknown users are rate-limited.
        let is_known = |caller| CALLERS[2..].contains(caller);
        let expected =
            outcomes.iter().filter(|it| it.0 == method && is_known(&it.1) && it.2.is_some());
        let users: Vec<_> = denied.iter().filter_map(|record| record["user"].as_str()).collect();
        assert_eq!(users, expected.map(|it| it.1).collect::<Vec<_>>(), "{method}");
        let mut of_root = allowed.iter().filter(|record| record["user"] == "root");
        match rule {
            _ if harmless.iter().any(|end| name.ends_with(end)) => assert_eq!(of_root.next(), None),
            Rule::Readers | Rule::Writers => {
                assert!(of_root.any(|it| it["keys"].is_array()), "{method}")
            }
            Rule::Root => assert!(of_root.next().is_some(), "{method}"),
            Rule::Open | Rule::Anonymous | Rule::Users => {}
        }
    }
}
