//! The table of RPCs with their retry policy, and typed wrappers for the common ones.

use super::{Connected, Failure, Until};
use crate::pb::{
    DeleteRangeRequest, DeleteRangeResponse, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse, StatusRequest,
    StatusResponse, TxnRequest, TxnResponse,
};

/// An RPC method.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    pub path: &'static str,
    /// Whether it is safe to retry after it may have been applied.
    pub repeatable: bool,
}

impl Method {
    /// Marks the method retryable, for a request that is known to be idempotent.
    pub const fn idempotent(self) -> Self {
        Self { repeatable: true, ..self }
    }
}

/// All RPCs that the commands use.
pub mod method {
    use super::Method;

    const fn once(path: &'static str) -> Method {
        Method { path, repeatable: false }
    }

    const fn again(path: &'static str) -> Method {
        Method { path, repeatable: true }
    }

    pub const RANGE: Method = again("/etcdserverpb.KV/Range");
    pub const RANGE_STREAM: Method = again("/etcdserverpb.KV/RangeStream");
    pub const PUT: Method = once("/etcdserverpb.KV/Put");
    pub const DELETE_RANGE: Method = once("/etcdserverpb.KV/DeleteRange");
    pub const TXN: Method = once("/etcdserverpb.KV/Txn");
    pub const COMPACT: Method = once("/etcdserverpb.KV/Compact");
    pub const WATCH: Method = again("/etcdserverpb.Watch/Watch");
    pub const LEASE_GRANT: Method = again("/etcdserverpb.Lease/LeaseGrant");
    pub const LEASE_REVOKE: Method = again("/etcdserverpb.Lease/LeaseRevoke");
    pub const LEASE_KEEP_ALIVE: Method = again("/etcdserverpb.Lease/LeaseKeepAlive");
    pub const LEASE_TIME_TO_LIVE: Method = again("/etcdserverpb.Lease/LeaseTimeToLive");
    pub const LEASE_LEASES: Method = again("/etcdserverpb.Lease/LeaseLeases");
    pub const MEMBER_LIST: Method = again("/etcdserverpb.Cluster/MemberList");
    pub const MEMBER_ADD: Method = once("/etcdserverpb.Cluster/MemberAdd");
    pub const MEMBER_REMOVE: Method = once("/etcdserverpb.Cluster/MemberRemove");
    pub const MEMBER_UPDATE: Method = once("/etcdserverpb.Cluster/MemberUpdate");
    pub const MEMBER_PROMOTE: Method = once("/etcdserverpb.Cluster/MemberPromote");
    pub const ALARM: Method = again("/etcdserverpb.Maintenance/Alarm");
    pub const STATUS: Method = again("/etcdserverpb.Maintenance/Status");
    pub const HASH_KV: Method = again("/etcdserverpb.Maintenance/HashKV");
    pub const SNAPSHOT: Method = again("/etcdserverpb.Maintenance/Snapshot");
    pub const MOVE_LEADER: Method = again("/etcdserverpb.Maintenance/MoveLeader");
    pub const DEFRAGMENT: Method = once("/etcdserverpb.Maintenance/Defragment");
    pub const DOWNGRADE: Method = once("/etcdserverpb.Maintenance/Downgrade");
    pub const AUTHENTICATE: Method = again("/etcdserverpb.Auth/Authenticate");
    pub const AUTH_ENABLE: Method = once("/etcdserverpb.Auth/AuthEnable");
    pub const AUTH_DISABLE: Method = once("/etcdserverpb.Auth/AuthDisable");
    pub const AUTH_STATUS: Method = once("/etcdserverpb.Auth/AuthStatus");
    pub const USER_ADD: Method = once("/etcdserverpb.Auth/UserAdd");
    pub const USER_GET: Method = again("/etcdserverpb.Auth/UserGet");
    pub const USER_LIST: Method = again("/etcdserverpb.Auth/UserList");
    pub const USER_DELETE: Method = once("/etcdserverpb.Auth/UserDelete");
    pub const USER_CHANGE_PASSWORD: Method = once("/etcdserverpb.Auth/UserChangePassword");
    pub const USER_GRANT_ROLE: Method = once("/etcdserverpb.Auth/UserGrantRole");
    pub const USER_REVOKE_ROLE: Method = once("/etcdserverpb.Auth/UserRevokeRole");
    pub const ROLE_ADD: Method = once("/etcdserverpb.Auth/RoleAdd");
    pub const ROLE_GET: Method = again("/etcdserverpb.Auth/RoleGet");
    pub const ROLE_LIST: Method = again("/etcdserverpb.Auth/RoleList");
    pub const ROLE_DELETE: Method = once("/etcdserverpb.Auth/RoleDelete");
    pub const ROLE_GRANT_PERMISSION: Method = once("/etcdserverpb.Auth/RoleGrantPermission");
    pub const ROLE_REVOKE_PERMISSION: Method = once("/etcdserverpb.Auth/RoleRevokePermission");
    /// rusd's extensions.
    pub const PREFIXES: Method = again("/rusd.inspect.Inspect/Prefixes");
    pub const CLIENTS: Method = again("/rusd.inspect.Inspect/Clients");
    pub const LIMITS_SET: Method = again("/rusd.limits.Limits/Set");
    pub const LIMITS_REMOVE: Method = once("/rusd.limits.Limits/Remove");
    pub const LIMITS_LIST: Method = again("/rusd.limits.Limits/List");
}

impl Connected {
    pub async fn range(&self, request: RangeRequest, until: Until) -> Result<RangeResponse, Failure> {
        self.call(method::RANGE, request, until).await
    }

    pub async fn delete(&self, request: DeleteRangeRequest, until: Until) -> Result<DeleteRangeResponse, Failure> {
        self.call(method::DELETE_RANGE, request, until).await
    }

    /// Read-only txns are retried like other reads.
    pub async fn txn(&self, request: TxnRequest, until: Until) -> Result<TxnResponse, Failure> {
        use crate::pb::request_op::Request;
        let reads = request.success.iter().chain(&request.failure).all(|op| matches!(op.request, Some(Request::RequestRange(_))));
        self.call(Method { repeatable: reads, ..method::TXN }, request, until).await
    }

    pub async fn status(&self, until: Until) -> Result<StatusResponse, Failure> {
        self.call(method::STATUS, StatusRequest {}, until).await
    }

    pub async fn members(&self, linearizable: bool, until: Until) -> Result<MemberListResponse, Failure> {
        self.call(method::MEMBER_LIST, MemberListRequest { linearizable }, until).await
    }
}

/// Returns the `range_end` that selects all keys with a prefix.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte < 0xff) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    }
}
