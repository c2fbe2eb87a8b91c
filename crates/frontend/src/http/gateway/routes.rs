//! The gateway's routing table, from HTTP paths to gRPC methods. The paths follow the
//! `google.api.http` annotations in etcd's `.proto` files; RangeStream has none. rusd's extensions
//! are under `/v3/rusd/`.

use super::schema::{Method, SCHEMA};
use std::collections::HashMap;
use std::sync::LazyLock;

/// Services, their methods, and each method's path under `/v3/`.
const PATHS: &[(&str, &[(&str, &str)])] = &[
    (
        "etcdserverpb.KV",
        &[
            ("Range", "kv/range"),
            ("Put", "kv/put"),
            ("DeleteRange", "kv/deleterange"),
            ("Txn", "kv/txn"),
            ("Compact", "kv/compaction"),
        ],
    ),
    ("etcdserverpb.Watch", &[("Watch", "watch")]),
    (
        "etcdserverpb.Lease",
        &[
            ("LeaseGrant", "lease/grant"),
            ("LeaseRevoke", "lease/revoke"),
            ("LeaseRevoke", "kv/lease/revoke"),
            ("LeaseKeepAlive", "lease/keepalive"),
            ("LeaseTimeToLive", "lease/timetolive"),
            ("LeaseTimeToLive", "kv/lease/timetolive"),
            ("LeaseLeases", "lease/leases"),
            ("LeaseLeases", "kv/lease/leases"),
        ],
    ),
    (
        "etcdserverpb.Cluster",
        &[
            ("MemberAdd", "cluster/member/add"),
            ("MemberRemove", "cluster/member/remove"),
            ("MemberUpdate", "cluster/member/update"),
            ("MemberList", "cluster/member/list"),
            ("MemberPromote", "cluster/member/promote"),
        ],
    ),
    (
        "etcdserverpb.Maintenance",
        &[
            ("Alarm", "maintenance/alarm"),
            ("Status", "maintenance/status"),
            ("Defragment", "maintenance/defragment"),
            ("Hash", "maintenance/hash"),
            ("HashKV", "maintenance/hashkv"),
            ("Snapshot", "maintenance/snapshot"),
            ("MoveLeader", "maintenance/transfer-leadership"),
            ("Downgrade", "maintenance/downgrade"),
        ],
    ),
    (
        "etcdserverpb.Auth",
        &[
            ("AuthEnable", "auth/enable"),
            ("AuthDisable", "auth/disable"),
            ("AuthStatus", "auth/status"),
            ("Authenticate", "auth/authenticate"),
            ("UserAdd", "auth/user/add"),
            ("UserGet", "auth/user/get"),
            ("UserList", "auth/user/list"),
            ("UserDelete", "auth/user/delete"),
            ("UserChangePassword", "auth/user/changepw"),
            ("UserGrantRole", "auth/user/grant"),
            ("UserRevokeRole", "auth/user/revoke"),
            ("RoleAdd", "auth/role/add"),
            ("RoleGet", "auth/role/get"),
            ("RoleList", "auth/role/list"),
            ("RoleDelete", "auth/role/delete"),
            ("RoleGrantPermission", "auth/role/grant"),
            ("RoleRevokePermission", "auth/role/revoke"),
        ],
    ),
    ("v3lockpb.Lock", &[("Lock", "lock/lock"), ("Unlock", "lock/unlock")]),
    (
        "v3electionpb.Election",
        &[
            ("Campaign", "election/campaign"),
            ("Proclaim", "election/proclaim"),
            ("Leader", "election/leader"),
            ("Observe", "election/observe"),
            ("Resign", "election/resign"),
        ],
    ),
    (
        "rusd.inspect.Inspect",
        &[
            ("Prefixes", "rusd/prefixes"),
            ("Clients", "rusd/clients"),
            ("Recent", "rusd/recent"),
            ("Overview", "rusd/overview"),
            ("Search", "rusd/search"),
        ],
    ),
    ("rusd.repair.Repair", &[("AcceptMajority", "rusd/repair/accept-majority")]),
    (
        "rusd.sites.Sites",
        &[
            ("Describe", "rusd/sites/describe"),
            ("AddStandby", "rusd/sites/add-standby"),
            ("SetRole", "rusd/sites/set-role"),
            ("RecordSwitch", "rusd/sites/record-switch"),
            ("Leave", "rusd/sites/leave"),
            ("Begin", "rusd/sites/begin"),
        ],
    ),
    ("rusd.revisions.Revisions", &[("Raise", "rusd/revisions/raise")]),
    (
        "rusd.revisions.History",
        &[("Identify", "rusd/history/identify"), ("CompactRange", "rusd/history/compactrange")],
    ),
    (
        "rusd.limits.Limits",
        &[
            ("Set", "rusd/limits/set"),
            ("Remove", "rusd/limits/remove"),
            ("List", "rusd/limits/list"),
        ],
    ),
];

static METHODS: LazyLock<HashMap<&str, &Method>> = LazyLock::new(|| {
    let known =
        |service, name| SCHEMA.method(service, name).expect("the descriptors have all methods");
    let rows = PATHS.iter().flat_map(|(service, methods)| {
        methods.iter().map(move |(name, path)| (*path, known(service, name)))
    });
    rows.collect()
});

/// Finds the method for an unescaped path.
pub fn find(path: &str) -> Option<&'static Method> {
    METHODS.get(path.strip_prefix("/v3/")?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_leads_to_a_method() {
        let rows = PATHS.iter().map(|(_, methods)| methods.len()).sum::<usize>();
        assert_eq!((rows, METHODS.len()), (69, 69));
        assert!(
            find("/v3/watch")
                .is_some_and(|method| method.is_client_streaming && method.is_server_streaming)
        );
        assert!(
            find("/v3/maintenance/snapshot")
                .is_some_and(|method| !method.is_client_streaming && method.is_server_streaming)
        );
        assert!(
            find("/v3/kv/put/").is_none() && find("/v3/kv").is_none() && find("kv/put").is_none()
        );
    }
}
