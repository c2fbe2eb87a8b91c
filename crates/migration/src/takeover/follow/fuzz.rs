//! Whatever etcd's log holds, the canary either refuses the entry or can apply it. A takeover's
//! projection follows the same state.

use super::*;
use crate::takeover::interpreter::{AUTHENTICATE, Login, ROLE_ADD, USER_ADD};
use crate::takeover::prior::Projection;
use crate::takeover::requests::{
    Attributes, ClusterVersion, Downgrade, HEADER, Header, MemberAttributes,
};
use etcd::request_op::Request;
use prost::encoding::message;
use rusd_api::etcdserverpb as etcd;
use rusd_config::{Config, Flags};
use rusd_etcdfiles::wal::ConfChange;
use rusd_storage::command::{self, state::Image};
use rusd_testkit::store::Member;

/// A new store follows, because an alarm or authentication makes one reject most entries.
const ENTRIES_PER_STORE: u64 = 2000;

fn request(number: u32, request: &impl Message) -> Vec<u8> {
    let mut data = Vec::new();
    message::encode(HEADER, &Header { id: 1, user: "root".into(), auth_revision: 99 }, &mut data);
    message::encode(number, request, &mut data);
    Logged { kind: 0, data: data.into() }.encode_to_vec()
}

fn seeds() -> Vec<Vec<u8>> {
    let root = || "root".to_owned();
    let put = etcd::PutRequest { key: "a".into(), lease: 7, prev_kv: true, ..Default::default() };
    let delete = etcd::DeleteRangeRequest { key: "b".into(), range_end: "z".into(), prev_kv: true };
    let range = etcd::RangeRequest { key: "a".into(), revision: 2, limit: 1, ..Default::default() };
    let txn = |requests: [Request; 2]| etcd::TxnRequest {
        compare: vec![etcd::Compare { key: "c".into(), ..Default::default() }],
        success: requests.map(|request| etcd::RequestOp { request: Some(request) }).into(),
        failure: Vec::new(),
    };
    let inner =
        command::Nested(txn([Request::RequestPut(put.clone()), Request::RequestRange(range)]));
    let checkpoints = vec![etcd::LeaseCheckpoint { id: 7, remaining_ttl: 5 }];
    let user = etcd::AuthUserAddRequest {
        name: root(),
        hashed_password: "aGFzaA==".into(),
        ..Default::default()
    };
    let perm =
        rusd_api::authpb::Permission { perm_type: 2, key: "a".into(), range_end: "z".into() };
    let attributes = Some(Attributes { name: "m".into(), client_urls: vec!["http://m".into()] });
    let changes = (0..4).map(|kind| {
        let context = r#"{"id":2,"peerURLs":["http://m"],"isLearner":true,"isPromote":false}"#;
        let change = ConfChange { id: 1, kind, member: 2, context: context.into() };
        Logged { kind: 1, data: change.encode_to_vec().into() }.encode_to_vec()
    });
    let requests = [
        request(8, &etcd::LeaseGrantRequest { id: 7, ttl: 60 }),
        request(4, &put),
        request(5, &delete),
        request(6, &txn([Request::RequestTxn(inner), Request::RequestDeleteRange(delete)])),
        request(7, &etcd::CompactionRequest { revision: 2, physical: true }),
        request(11, &etcd::LeaseCheckpointRequest { checkpoints }),
        request(9, &etcd::LeaseRevokeRequest { id: 7 }),
        request(10, &etcd::AlarmRequest { action: 2, member_id: 2, alarm: 1 }),
        request(USER_ADD, &user),
        request(ROLE_ADD, &etcd::AuthRoleAddRequest { name: root() }),
        request(1104, &etcd::AuthUserGrantRoleRequest { user: root(), role: root() }),
        request(1203, &etcd::AuthRoleGrantPermissionRequest { name: root(), perm: Some(perm) }),
        request(1000, &()),
        request(AUTHENTICATE, &Login { name: root(), token: "token".into() }),
        request(1011, &()),
        request(1300, &ClusterVersion { version: "3.6.0".into() }),
        request(1301, &MemberAttributes { member: 2, attributes }),
        request(1302, &Downgrade { enabled: true, target: "3.5.0".into() }),
    ];
    changes.chain(requests).collect()
}

#[test]
fn fuzz_etcd_log_entries() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let config = Config::new(&Flags::default()).expect("the defaults");
    let mut interpreter = Interpreter::new(&config, 1, Vec::new());
    let open = || {
        let directory = tempfile::tempdir().expect("a directory");
        (Member::open(directory.path()), directory, Projection::new(&Image::default(), None))
    };
    let mut store = open();
    rusd_testkit::mutate::fuzz(&seeds(), 20_000, |input| {
        if store.0.next > ENTRIES_PER_STORE {
            store = open();
        }
        let member = &mut store.0;
        let translated = interpreter.translate(&member.opened.state, input.to_vec().into());
        let Ok(Some(proposal)) = translated else { return false };
        dispute(&member.opened.state, &proposal);
        store.2.apply(&proposal);
        let identity = (proposal.user.as_str(), proposal.auth_revision);
        // It panics on an error that would stop the member.
        let result =
            runtime.block_on(member.apply_as(identity, proposal.command.expect("a command")));
        assert_eq!(summary(&store.2), summary(&*member.opened.state));
        result.is_ok()
    });
}

fn summary(state: &impl PriorState) -> String {
    let auth = state.auth();
    let roles: Vec<_> = auth.roles().collect();
    format!(
        "{:?}",
        (auth.is_enabled(), auth.revision(), roles, state.version(), state.lacks_space())
    )
}
