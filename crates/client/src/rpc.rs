//! The table of RPCs with their retry policy.

/// An RPC method.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    /// Its HTTP/2 path.
    pub path: &'static str,
    /// Whether it is safe to retry after it may have been applied.
    pub is_retryable: bool,
}

impl Method {
    /// Marks the method retryable, for a request that is known to be idempotent.
    pub const fn idempotent(self) -> Self {
        Self { is_retryable: true, ..self }
    }
}

/// All RPCs that the commands use.
#[allow(missing_docs)]
pub mod method {
    use super::Method;

    const fn non_retryable(path: &'static str) -> Method {
        Method { path, is_retryable: false }
    }

    const fn retryable(path: &'static str) -> Method {
        Method { path, is_retryable: true }
    }

    pub const RANGE: Method = retryable("/etcdserverpb.KV/Range");
    pub const RANGE_STREAM: Method = retryable("/etcdserverpb.KV/RangeStream");
    pub const PUT: Method = non_retryable("/etcdserverpb.KV/Put");
    pub const DELETE_RANGE: Method = non_retryable("/etcdserverpb.KV/DeleteRange");
    pub const TXN: Method = non_retryable("/etcdserverpb.KV/Txn");
    pub const COMPACT: Method = non_retryable("/etcdserverpb.KV/Compact");
    pub const WATCH: Method = retryable("/etcdserverpb.Watch/Watch");
    pub const LEASE_GRANT: Method = retryable("/etcdserverpb.Lease/LeaseGrant");
    pub const LEASE_REVOKE: Method = retryable("/etcdserverpb.Lease/LeaseRevoke");
    pub const LEASE_KEEP_ALIVE: Method = retryable("/etcdserverpb.Lease/LeaseKeepAlive");
    pub const LEASE_TIME_TO_LIVE: Method = retryable("/etcdserverpb.Lease/LeaseTimeToLive");
    pub const LEASE_LEASES: Method = retryable("/etcdserverpb.Lease/LeaseLeases");
    pub const MEMBER_LIST: Method = retryable("/etcdserverpb.Cluster/MemberList");
    pub const MEMBER_ADD: Method = non_retryable("/etcdserverpb.Cluster/MemberAdd");
    pub const MEMBER_REMOVE: Method = non_retryable("/etcdserverpb.Cluster/MemberRemove");
    pub const MEMBER_UPDATE: Method = non_retryable("/etcdserverpb.Cluster/MemberUpdate");
    pub const MEMBER_PROMOTE: Method = non_retryable("/etcdserverpb.Cluster/MemberPromote");
    pub const ALARM: Method = retryable("/etcdserverpb.Maintenance/Alarm");
    pub const STATUS: Method = retryable("/etcdserverpb.Maintenance/Status");
    pub const HASH_KV: Method = retryable("/etcdserverpb.Maintenance/HashKV");
    pub const SNAPSHOT: Method = retryable("/etcdserverpb.Maintenance/Snapshot");
    pub const MOVE_LEADER: Method = retryable("/etcdserverpb.Maintenance/MoveLeader");
    pub const DEFRAGMENT: Method = non_retryable("/etcdserverpb.Maintenance/Defragment");
    pub const DOWNGRADE: Method = non_retryable("/etcdserverpb.Maintenance/Downgrade");
    pub const AUTHENTICATE: Method = retryable("/etcdserverpb.Auth/Authenticate");
    pub const AUTH_ENABLE: Method = non_retryable("/etcdserverpb.Auth/AuthEnable");
    pub const AUTH_DISABLE: Method = non_retryable("/etcdserverpb.Auth/AuthDisable");
    pub const AUTH_STATUS: Method = non_retryable("/etcdserverpb.Auth/AuthStatus");
    pub const USER_ADD: Method = non_retryable("/etcdserverpb.Auth/UserAdd");
    pub const USER_GET: Method = retryable("/etcdserverpb.Auth/UserGet");
    pub const USER_LIST: Method = retryable("/etcdserverpb.Auth/UserList");
    pub const USER_DELETE: Method = non_retryable("/etcdserverpb.Auth/UserDelete");
    pub const USER_CHANGE_PASSWORD: Method = non_retryable("/etcdserverpb.Auth/UserChangePassword");
    pub const USER_GRANT_ROLE: Method = non_retryable("/etcdserverpb.Auth/UserGrantRole");
    pub const USER_REVOKE_ROLE: Method = non_retryable("/etcdserverpb.Auth/UserRevokeRole");
    pub const ROLE_ADD: Method = non_retryable("/etcdserverpb.Auth/RoleAdd");
    pub const ROLE_GET: Method = retryable("/etcdserverpb.Auth/RoleGet");
    pub const ROLE_LIST: Method = retryable("/etcdserverpb.Auth/RoleList");
    pub const ROLE_DELETE: Method = non_retryable("/etcdserverpb.Auth/RoleDelete");
    pub const ROLE_GRANT_PERMISSION: Method =
        non_retryable("/etcdserverpb.Auth/RoleGrantPermission");
    pub const ROLE_REVOKE_PERMISSION: Method =
        non_retryable("/etcdserverpb.Auth/RoleRevokePermission");
    /// rusd's extensions.
    pub const PREFIXES: Method = retryable("/rusd.inspect.Inspect/Prefixes");
    pub const CLIENTS: Method = retryable("/rusd.inspect.Inspect/Clients");
    pub const ACCEPT_MAJORITY: Method = non_retryable("/rusd.repair.Repair/AcceptMajority");
    pub const RAISE_REVISION: Method = retryable("/rusd.revisions.Revisions/Raise");
    pub const IDENTIFY: Method = retryable("/rusd.revisions.History/Identify");
    pub const COMPACT_RANGE: Method = retryable("/rusd.revisions.History/CompactRange");
    pub const DESCRIBE_SITES: Method = retryable("/rusd.sites.Sites/Describe");
    pub const ADD_STANDBY: Method = non_retryable("/rusd.sites.Sites/AddStandby");
    pub const SET_ROLE: Method = non_retryable("/rusd.sites.Sites/SetRole");
    pub const RECORD_SWITCH: Method = retryable("/rusd.sites.Sites/RecordSwitch");
    pub const LEAVE_VOTERS: Method = non_retryable("/rusd.sites.Sites/Leave");
    pub const BEGIN_CLUSTER: Method = non_retryable("/rusd.sites.Sites/Begin");
    pub const LIMITS_SET: Method = retryable("/rusd.limits.Limits/Set");
    pub const LIMITS_REMOVE: Method = non_retryable("/rusd.limits.Limits/Remove");
    pub const LIMITS_LIST: Method = retryable("/rusd.limits.Limits/List");
}

/// Returns the `range_end` that selects all keys with a prefix.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte < 0xff) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => vec![0],
    }
}
