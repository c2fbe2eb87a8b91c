//! A realistic test dataset, and the state on which two servers with the same data must agree.

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rusd::pb::authpb;
use rusd::pb::etcdserverpb::request_op::Request;
use rusd::pb::etcdserverpb::*;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::values::{compressible, incompressible};

/// A generator seeded with `SEED`, or differently on each run. The seed is printed, so a
/// failure can be reproduced.
pub fn rng() -> StdRng {
    let seed = rusd_testkit::seed();
    StdRng::seed_from_u64(seed)
}

fn put(key: String, value: Vec<u8>, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() }
}

fn key(number: usize) -> String {
    format!("/registry/{}/{number:08}", ["pods", "events", "leases"][number % 3])
}

/// Puts these keys, a hundred with each txn.
async fn put_all(client: &Client, puts: Vec<PutRequest>) {
    for some in puts.chunks(100) {
        let success = some
            .iter()
            .map(|put| RequestOp { request: Some(Request::RequestPut(put.clone())) })
            .collect();
        client.kv.clone().txn(TxnRequest { success, ..Default::default() }).await.expect("a txn");
    }
}

/// Values of the sizes of Kubernetes pods. Half of them compress.
fn large_puts(round: u8) -> Vec<PutRequest> {
    let pair = |bytes: usize| {
        let seed = (round, bytes);
        [
            put(format!("text-{bytes}"), compressible(seed, bytes).into_bytes(), 0),
            put(format!("random-{bytes}"), incompressible(seed, bytes).into_bytes(), 0),
        ]
    };
    [4_000, 13_000, 70_000].into_iter().flat_map(pair).collect()
}

/// Writes `keys` keys in random order, overwrites and deletes some, and compacts half of the
/// history. Adds leases with and without keys, values from empty to 1.4 MB, and users, with auth
/// left disabled.
pub async fn fill(client: &Client, keys: usize, rng: &mut StdRng) {
    for id in [7, 1 << 40, -5] {
        client
            .lease
            .clone()
            .lease_grant(LeaseGrantRequest { id, ttl: 50_000 })
            .await
            .expect("a lease");
    }
    let mut numbers: Vec<usize> = (0..keys).collect();
    numbers.shuffle(rng);
    let mut value = |rng: &mut StdRng| vec![b'v'; rng.random_range(0..400)];
    let puts =
        |numbers: &[usize], rng: &mut StdRng, value: &mut dyn FnMut(&mut StdRng) -> Vec<u8>| {
            numbers
                .iter()
                .map(|number| put(key(*number), value(rng), if number % 10 == 0 { 7 } else { 0 }))
                .collect::<Vec<_>>()
        };
    put_all(client, puts(&numbers, rng, &mut value)).await;
    put_all(client, puts(&numbers[..keys / 2], rng, &mut value)).await;
    for (name, bytes) in [("empty", 0), ("page", 4096), ("beyond", 4097), ("large", 1_400_000)] {
        client.put(name, vec![b'x'; bytes]).await.expect("a put");
    }
    put_all(client, large_puts(0)).await;
    let half = client.put("half", "way").await.expect("a put");
    client
        .kv
        .clone()
        .compact(CompactionRequest { revision: half, physical: true })
        .await
        .expect("compacted");
    for some in numbers[..keys / 4].chunks(50) {
        let delete =
            |number: &usize| DeleteRangeRequest { key: key(*number).into(), ..Default::default() };
        let success = some
            .iter()
            .map(|number| RequestOp { request: Some(Request::RequestDeleteRange(delete(number))) })
            .collect();
        client.kv.clone().txn(TxnRequest { success, ..Default::default() }).await.expect("a txn");
    }
    put_all(client, puts(&numbers[keys / 8..keys / 4], rng, &mut value)).await;
    put_all(client, large_puts(1)).await;
    if supports_auth(client).await {
        add_users(client).await;
    }
}

/// The first releases of rusd had no auth.
async fn supports_auth(client: &Client) -> bool {
    let status = client.auth.clone().role_list(AuthRoleListRequest {}).await;
    !status.is_err_and(|status| status.code() == tonic::Code::Unimplemented)
}

async fn add_users(client: &Client) {
    let mut auth = client.auth.clone();
    auth.role_add(AuthRoleAddRequest { name: "reader".into() }).await.expect("a role");
    let perm = authpb::Permission { perm_type: 0, key: "a".into(), range_end: "b".into() };
    auth.role_grant_permission(AuthRoleGrantPermissionRequest {
        name: "reader".into(),
        perm: Some(perm),
    })
    .await
    .expect("granted");
    auth.user_add(AuthUserAddRequest {
        name: "ann".into(),
        password: "secret".into(),
        ..Default::default()
    })
    .await
    .expect("a user");
    auth.user_grant_role(AuthUserGrantRoleRequest { user: "ann".into(), role: "reader".into() })
        .await
        .expect("granted");
}

/// Everything that a migration must preserve. Comparing two of them names the first difference.
/// The archives in `stores/` hold its `Debug` output, so its names must not change.
#[derive(Debug, PartialEq)]
pub struct Stock {
    pub revision: i64,
    pub compact_revision: i64,
    /// Hashes of the whole history at some revisions.
    pub hashes: Vec<(i64, u32)>,
    pub keys: i64,
    pub leases: Vec<(i64, i64)>,
    pub auth: (bool, u64, Vec<String>, Vec<String>),
}

async fn hash(client: &Client, revision: i64) -> HashKvResponse {
    client
        .maintenance
        .clone()
        .hash_kv(HashKvRequest { revision })
        .await
        .expect("a hash")
        .into_inner()
}

/// Reads a server's contents. Hashes start above the compact revision, where a server may return
/// the hash that it cached at compaction.
pub async fn read_contents(client: &Client) -> Stock {
    let now = hash(client, 0).await;
    let revision = now.header.expect("a header").revision;
    let compact_revision = now.compact_revision;
    let mut hashes = Vec::new();
    let first = compact_revision.max(1) + 1;
    for at in
        (first..=revision).step_by(((revision - first) / 20).max(1) as usize).chain([revision])
    {
        hashes.push((at, hash(client, at).await.hash));
    }
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        count_only: true,
        ..Default::default()
    };
    let keys = client.kv.clone().range(all).await.expect("a count").into_inner().count;
    let mut leases = Vec::new();
    for lease in client
        .lease
        .clone()
        .lease_leases(LeaseLeasesRequest {})
        .await
        .expect("leases")
        .into_inner()
        .leases
    {
        let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
        let found =
            client.lease.clone().lease_time_to_live(request).await.expect("a lease").into_inner();
        leases.push((lease.id, found.granted_ttl * 1_000_000 + found.keys.len() as i64));
    }
    leases.sort_unstable();
    if !supports_auth(client).await {
        return Stock {
            revision,
            compact_revision,
            hashes,
            keys,
            leases,
            auth: (false, 1, Vec::new(), Vec::new()),
        };
    }
    let mut auth = client.auth.clone();
    let status = auth.auth_status(AuthStatusRequest {}).await.expect("a status").into_inner();
    let users = auth.user_list(AuthUserListRequest {}).await.expect("users").into_inner().users;
    let roles = auth.role_list(AuthRoleListRequest {}).await.expect("roles").into_inner().roles;
    Stock {
        revision,
        compact_revision,
        hashes,
        keys,
        leases,
        auth: (status.enabled, status.auth_revision, users, roles),
    }
}

/// A cluster of the real etcd that isn't started yet.
pub fn etcd_cluster(count: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(count, flags);
    cluster.members.iter_mut().for_each(|member| member.binary = rusd_testkit::tool("etcd"));
    cluster
}
