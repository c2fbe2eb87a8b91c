//! A canary makes the same of etcd's log as etcd does.

use crate::conformance::build::{Op, compact, get, grant, put, range, then};
use crate::conformance::call::Call;
use crate::conformance::generate::Generator;
use crate::conformance::recreated::may_recreate;
use crate::mixed::harness::{Etcd, Trial, rusd_at};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rusd::pb::authpb::Permission;
use rusd::pb::etcdserverpb::*;
use rusd_testkit::client::{Client, http_request};
use rusd_testkit::operator::{add_url_with_retry, members, remove_with_retry, retry};
use rusd_testkit::{env_number, eventually, ports, seed};
use tonic::{Code, Request, Status};

for_each_version!(core: random_requests_leave_the_same_state, logins_follow_etcds_users);
for_each_version!(long: odd_entries_are_applied_as_etcd_does, a_takeover_keeps_a_txn_rejected);
for_each_version!(long: a_login_with_jwt_makes_no_simple_token, a_denied_write_is_no_match);

const USERS: [&str; 3] = ["root", "ann", "bob"];
const CHEAP_PASSWORDS: &str = "--bcrypt-cost=4";

/// A client, and the token that it sends.
#[derive(Clone)]
struct Session {
    client: Client,
    token: String,
}

macro_rules! call {
    ($session:expr, $service:ident.$method:ident, $message:expr) => {{
        let mut request = Request::new($message);
        if !$session.token.is_empty() {
            request.metadata_mut().insert("token", $session.token.parse().expect("ASCII"));
        }
        let response = Box::pin($session.client.$service.clone().$method(request)).await;
        response.map(tonic::Response::into_inner)
    }};
}

impl Session {
    /// The password is the name.
    async fn log_in(mut client: Client, name: &str) -> Result<Self, Status> {
        let login = AuthenticateRequest { name: name.into(), password: name.into() };
        let token = client.auth.authenticate(login).await?.into_inner().token;
        Ok(Self { client, token })
    }

    fn at(&self, client: Client) -> Self {
        Self { client, token: self.token.clone() }
    }

    /// Keys, leases, users, roles and alarms.
    async fn state(&self) -> Result<Vec<String>, Status> {
        let keys = call!(self, kv.range, range("\0", "\0"))?;
        let status = call!(self, auth.auth_status, AuthStatusRequest {})?;
        let mut state = vec![
            format!("{:?} at {:?}", keys.kvs, keys.header.map(|header| header.revision)),
            format!("auth {} at {}", status.enabled, status.auth_revision),
        ];
        for LeaseStatus { id } in call!(self, lease.lease_leases, LeaseLeasesRequest {})?.leases {
            let request = LeaseTimeToLiveRequest { id, keys: true };
            let mut lease = call!(self, lease.lease_time_to_live, request)?;
            lease.keys.sort();
            state.push(format!("lease {id} for {}: {:?}", lease.granted_ttl, lease.keys));
        }
        for name in call!(self, auth.user_list, AuthUserListRequest {})?.users {
            let user = call!(self, auth.user_get, AuthUserGetRequest { name: name.clone() })?;
            state.push(format!("user {name}: {:?}", user.roles));
        }
        for name in call!(self, auth.role_list, AuthRoleListRequest {})?.roles {
            let role = call!(self, auth.role_get, AuthRoleGetRequest { role: name.clone() })?;
            state.push(format!("role {name}: {:?}", role.perm));
        }
        let alarms = call!(self, maintenance.alarm, AlarmRequest::default())?.alarms;
        state.extend(alarms.iter().map(|alarm| format!("{alarm:?}")));
        state.sort();
        Ok(state)
    }

    /// Sends a request, if it is a write that etcd's members apply alike. Returns the revision.
    async fn write(&self, call: Call, etcd: Etcd) -> Result<Option<i64>, Status> {
        let header = match call {
            Call::Put(put) => call!(self, kv.put, put)?.header,
            Call::Delete(delete) => call!(self, kv.delete_range, delete)?.header,
            Call::Txn(mut txn) if !may_recreate(&txn, &mut Vec::new()) => {
                // Before 3.7, a read that fails makes the proposer diverge, unless it is nested.
                for op in txn.success.iter_mut().chain(&mut txn.failure) {
                    let is_read = matches!(op.request, Some(request_op::Request::RequestRange(_)));
                    if is_read && etcd < Etcd::V3_7 {
                        *op = then(vec![op.clone()]).op();
                    }
                }
                call!(self, kv.txn, txn)?.header
            }
            Call::Compact(compaction) => call!(self, kv.compact, compaction)?.header,
            Call::Grant(grant) => call!(self, lease.lease_grant, grant)?.header,
            Call::Revoke(revoke) => call!(self, lease.lease_revoke, revoke)?.header,
            _ => None,
        };
        Ok(header.map(|header| header.revision))
    }

    /// Changes a user or a role at random. The users that are logged in stay so.
    async fn administer(&self, rng: &mut StdRng) -> Result<(), Status> {
        let mut pick = |names: &[&str]| (*names.choose(rng).expect("not empty")).to_owned();
        let user = pick(&["ann", "bob", "eve"]);
        let role = pick(&["r", "s"]);
        let key = pick(&["a", "k"]).into();
        let range_end = pick(&["", "c", "\0"]).into();
        let name = "eve".to_owned();
        match rng.random_range(0..12) {
            0 => {
                let add = AuthUserAddRequest { name, password: user, ..Default::default() };
                call!(self, auth.user_add, add).map(drop)
            }
            1 => call!(self, auth.user_delete, AuthUserDeleteRequest { name }).map(drop),
            2 | 3 => call!(self, auth.role_add, AuthRoleAddRequest { name: role }).map(drop),
            4 => call!(self, auth.role_delete, AuthRoleDeleteRequest { role }).map(drop),
            5 | 6 => {
                call!(self, auth.user_grant_role, AuthUserGrantRoleRequest { user, role }).map(drop)
            }
            7 => {
                let revoke = AuthUserRevokeRoleRequest { name: user, role };
                call!(self, auth.user_revoke_role, revoke).map(drop)
            }
            8 => {
                let revoke = AuthRoleRevokePermissionRequest { role, key, range_end };
                call!(self, auth.role_revoke_permission, revoke).map(drop)
            }
            _ => {
                // In a larger role etcd's order of equal keys is arbitrary.
                let granted = call!(self, auth.role_get, AuthRoleGetRequest { role: role.clone() });
                let has_room = granted?.perm.len() < 12;
                let perm = Permission { perm_type: rng.random_range(0..3), key, range_end };
                let grant =
                    AuthRoleGrantPermissionRequest { name: role, perm: has_room.then_some(perm) };
                call!(self, auth.role_grant_permission, grant).map(drop)
            }
        }
    }
}

/// The permission that such a txn needs differs from etcd's: see `docs/compatibility.md`.
fn has_inverted_range(txn: &TxnRequest) -> bool {
    use request_op::Request::{RequestDeleteRange, RequestRange, RequestTxn};
    let is_inverted = |key: &[u8], end: &[u8]| !matches!(end, [] | [0]) && end <= key;
    txn.compare.iter().any(|compare| is_inverted(&compare.key, &compare.range_end))
        || txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
            Some(RequestRange(range)) => is_inverted(&range.key, &range.range_end),
            Some(RequestDeleteRange(delete)) => is_inverted(&delete.key, &delete.range_end),
            Some(RequestTxn(nested)) => has_inverted_range(&nested.0),
            _ => false,
        })
}

/// Adds the users, of whom ann may use the keys from `a` to `k`, and logs them in at etcd.
async fn enable_auth(trial: &Trial) -> Vec<Session> {
    for line in [
        "user add root:root",
        "user add ann:ann",
        "user add bob:bob",
        "user grant-role root root",
        "role add base",
        "role grant-permission base readwrite a k",
        "user grant-role ann base",
        "auth enable",
    ] {
        let arguments: Vec<_> = ["ctl"].into_iter().chain(line.split(' ')).collect();
        let output = rusd_at(&trial.cluster, 0, &arguments);
        assert_eq!(output.code, Some(0), "{line}: {output:?}");
    }
    let mut sessions = Vec::new();
    for name in USERS {
        sessions.push(Session::log_in(trial.client(0), name).await.expect("a token"));
    }
    sessions
}

async fn assert_same_state(trial: &Trial, root: &Session) {
    let canary = retry("a login", || Session::log_in(trial.client(trial.canary), "root")).await;
    assert_eq!(canary.state().await.expect("rusd's"), root.state().await.expect("etcd's"));
}

/// The canary joins late and replays the log. Later it is killed and replays its own.
async fn random_requests_leave_the_same_state(etcd: Etcd) {
    let seed = seed();
    let mut generator = Generator::new(seed);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut trial = Trial::prepare(etcd, 2, &[CHEAP_PASSWORDS]);
    trial.cluster.members[trial.canary].flags.push("--corrupt-check-time=50ms".into());
    trial.start_etcd().await;
    trial.add_learner().await;
    let mut sessions = enable_auth(&trial).await;
    let root = sessions[0].clone();
    sessions.extend([root.clone(), Session { token: String::new(), ..root.clone() }]);
    let mut denied = 0;
    for round in 0..env_number("CONFORM_STEPS").unwrap_or(2000).div_ceil(250) {
        let alarm = if round % 2 == 0 { AlarmType::Nospace } else { AlarmType::Corrupt };
        for step in 0..250 {
            // It is raised, and then disarmed.
            if let Some(action) = [100, 130].iter().position(|at| *at == step) {
                let action = [1, 2][action];
                let request = AlarmRequest { action, member_id: 1, alarm: alarm as i32 };
                call!(root, maintenance.alarm, request).expect("an alarm");
            }
            if step == 115 && round > 0 && alarm == AlarmType::Nospace {
                assert_same_state(&trial, &root).await;
            }
            let call = generator.call();
            let session = match &call {
                Call::Txn(txn) if has_inverted_range(txn) => &root,
                _ => sessions.choose(&mut rng).expect("not empty"),
            };
            let outcome = if step % 5 == 0 {
                session.administer(&mut rng).await.map(|()| None)
            } else {
                session.write(call, etcd).await
            };
            match outcome {
                Ok(revision) => generator.revision = generator.revision.max(revision.unwrap_or(0)),
                Err(status) => denied += usize::from(status.code() == Code::PermissionDenied),
            }
        }
        if round % 4 == 0 {
            trial.cluster.kill(trial.canary);
            trial.start_canary().await;
        }
        assert_same_state(&trial, &root).await;
    }
    assert!(denied > 50 && generator.revision > 50, "{denied}, {}", generator.revision);
    call!(root, auth.auth_disable, AuthDisableRequest {}).expect("disabled");
    wait_match(&trial).await;
    assert!(!trial.cluster.log(trial.canary).contains("differs"));
    trial.assert_unharmed().await;
}

/// Writes a key, and waits until the canary has found its hash equal to etcd's.
pub async fn wait_match(trial: &Trial) {
    let etcd = trial.client(0);
    let revision = retry("a write", || etcd.put("probe", "")).await as f64;
    eventually("the hashes match", || async {
        let matched = trial.cluster.metric(trial.canary, "rusd_canary_matched_revision").await?;
        (matched >= revision).then_some(())
    })
    .await;
}

async fn logins_follow_etcds_users(etcd: Etcd) {
    let trial = Trial::running(etcd, 1, &[CHEAP_PASSWORDS]).await;
    let canary = || trial.client(trial.canary);
    let sessions = enable_auth(&trial).await;
    let root = &sessions[0];
    let read = async |session: &Session, key, serializable| {
        let request = RangeRequest { serializable, ..get(key) };
        call!(session, kv.range, request).map(drop).map_err(|status| status.code())
    };
    let index = async || call!(root, maintenance.status, StatusRequest {}).expect("up").raft_index;
    let before = index().await;
    let local = Session::log_in(canary(), "ann").await.expect("a token");
    assert!(Session::log_in(canary(), "eve").await.is_err());
    assert_eq!(index().await, before, "a login was proposed");
    assert_eq!(read(&local.at(trial.client(0)), "a", true).await, Err(Code::Unauthenticated));

    let of_etcd = Session::log_in(trial.client(0), "ann").await.expect("a token").at(canary());
    for session in [&of_etcd, &local] {
        assert_eq!(read(session, "a", true).await, Ok(()));
        assert_eq!(read(session, "z", true).await, Err(Code::PermissionDenied));
    }
    let change = AuthUserChangePasswordRequest {
        name: "ann".into(),
        password: "new".into(),
        ..Default::default()
    };
    call!(root, auth.user_change_password, change).expect("changed");
    for session in [&of_etcd, &local] {
        assert_eq!(read(session, "a", false).await, Err(Code::Unauthenticated));
    }
    assert!(Session::log_in(canary(), "ann").await.is_err(), "the old password");
}

/// The operator has not given etcd's `--auth-token` to the canary.
async fn a_login_with_jwt_makes_no_simple_token(etcd: Etcd) {
    let mut trial = Trial::prepare(etcd, 1, &[CHEAP_PASSWORDS]);
    let secret = trial.cluster.root().join("secret");
    std::fs::write(&secret, "a secret of this test").expect("written");
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display());
    trial.cluster.members[0].flags.push(flag);
    trial.start().await;
    let root = enable_auth(&trial).await.remove(0);
    assert_same_state(&trial, &root).await;
    for index in 0..call!(root, maintenance.status, StatusRequest {}).expect("up").raft_index {
        let guess = Session { client: trial.client(trial.canary), token: format!(".{index}") };
        let refusal = call!(guess, kv.range, get("a")).expect_err("no token");
        assert_eq!(refusal.code(), Code::Unauthenticated);
    }
}

/// Only etcd denies the txn, and then stays at the revision before it, where the hashes are equal.
async fn a_denied_write_is_no_match(etcd: Etcd) {
    let mut trial = Trial::prepare(etcd, 1, &[CHEAP_PASSWORDS]);
    trial.canary_flags(&["--corrupt-check-time=20ms", "--log-level=debug"]);
    trial.start().await;
    let sessions = enable_auth(&trial).await;
    let perm = Some(Permission { perm_type: 2, key: "m".into(), range_end: "p".into() });
    let grant = AuthRoleGrantPermissionRequest { name: "base".into(), perm };
    call!(sessions[0], auth.role_grant_permission, grant).expect("granted");
    let txn = then(vec![put("a", "1").op(), range("n", "a").op()]);
    call!(sessions[1], kv.txn, txn).expect_err("denied");
    trial.wait_log("etcd is still at revision 1").await;
    call!(sessions[0], kv.put, put("b", "1")).expect("a write");
    trial.wait_log("a txn with an inverted range").await;
}

/// etcd refuses some of these, but only after it has logged them.
async fn odd_entries_are_applied_as_etcd_does(etcd: Etcd) {
    let v2 = if etcd == Etcd::V3_5 { "--enable-v2" } else { CHEAP_PASSWORDS };
    let mut trial = Trial::prepare(etcd, 1, &[v2]);
    trial.start_etcd().await;
    let mut client = trial.client(0);
    let unused_url = || format!("http://127.0.0.1:{}", ports::free());
    let learner = |url| MemberAddRequest { peer_ur_ls: vec![url], is_learner: true };
    let id = add_url_with_retry(&trial.cluster, 0, &unused_url(), true).await;
    let own_url = trial.cluster.members[trial.canary].peer_url();
    client.cluster.member_add(learner(own_url)).await.expect_err("too many learners");
    let update = MemberUpdateRequest { id, peer_ur_ls: vec![unused_url()] };
    client.cluster.member_update(update).await.expect("updated");
    remove_with_retry(&trial.cluster, 0, id).await;
    trial.add_learner().await;
    trial.start_canary().await;
    client.cluster.member_add(learner(unused_url())).await.expect_err("too many learners");
    let taken = vec![trial.cluster.members[0].peer_url()];
    let update = MemberUpdateRequest { id: trial.id, peer_ur_ls: taken };
    client.cluster.member_update(update).await.expect_err("the URL is in use");

    let unsorted = RangeRequest { sort_order: 9, ..get("a") };
    let sent = client.kv.txn(then(vec![put("a", "1").op(), unsorted.op()])).await;
    assert_eq!(sent.is_ok(), etcd == Etcd::V3_5);
    let future = RangeRequest { revision: 999, ..get("a") };
    client.kv.txn(then(vec![put("a", "2").op(), future.op()])).await.expect_err("a future read");
    let url = trial.cluster.members[0].client_url();
    let (status, _) = http_request(&url, "PUT", "/v2/keys/k?value=%ff", "").await.expect("up");
    assert_eq!(status == 201, etcd == Etcd::V3_5);
    client.lease.lease_grant(grant(7, 1)).await.expect("a lease");
    client.kv.put(PutRequest { lease: 7, ..put("leased", "") }).await.expect("a write");
    client.lease.lease_grant(grant(8, i64::MAX)).await.expect_err("too long");
    let listed = members(&client).await.expect("members");
    eventually("the same members", || async {
        (members(&trial.client(trial.canary)).await.ok()? == listed).then_some(())
    })
    .await;

    let root = enable_auth(&trial).await.remove(0);
    let change = AuthUserChangePasswordRequest {
        name: "ann".into(),
        hashed_password: "not Base64".into(),
        ..Default::default()
    };
    call!(root, auth.user_change_password, change).expect_err("an invalid hash");
    eventually("the lease expires", || async {
        call!(root, kv.range, get("leased")).ok()?.kvs.is_empty().then_some(())
    })
    .await;
    assert_same_state(&trial, &root).await;
}

/// The txn is only in the WAL of a killed etcd, which has told its client that it failed.
async fn a_takeover_keeps_a_txn_rejected(etcd: Etcd) {
    let mut cluster = etcd.cluster(1, &["--backend-batch-interval=1h"]);
    cluster.start(0);
    cluster.wait_ready(0).await;
    let mut client = Client::long_timeout(&cluster.members[0].client_url());
    eventually("the versions are in the database", || async {
        client.maintenance.clone().defragment(DefragmentRequest {}).await.ok()?;
        let (_, body) =
            http_request(&cluster.members[0].client_url(), "GET", "/version", "").await?;
        let is_decided =
            etcd == Etcd::V3_5 || body.contains(&format!("\"storage\":\"{}", etcd.version()));
        is_decided.then_some(())
    })
    .await;
    client.kv.compact(compact(client.put("a", "1").await.expect("a write"))).await.expect("done");
    let txn = then(vec![put("a", "2").op(), RangeRequest { revision: 1, ..get("a") }.op()]);
    client.kv.txn(txn).await.expect_err("rejected at apply");
    cluster.kill(0);
    cluster.members[0].binary = rusd_testkit::rusd();
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(retry("a read", || client.get("a")).await, Some(b"1".to_vec()));
}
