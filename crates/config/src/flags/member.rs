//! Member and clustering flags: names, URLs, timeouts and limits.

use super::FlagKind::{
    Bool, Dir, Duration, File, Gates, Int, OneOf, SomeOf, Text, Uint, Uint32, Urls, Word,
};
use super::Support::{Implemented, NoEffect};
use super::{Flag, flag};

/// Flags for a member's directories, listeners, timeouts and limits.
pub const MEMBER: &[Flag] = &[
    flag(
        "name",
        Text,
        "default",
        Implemented,
        "Name of this member in logs and member lists. It should be unique in the cluster.",
    ),
    flag(
        "data-dir",
        Dir,
        "",
        Implemented,
        "Directory for this member's data, NAME.etcd by default. Put it on a disk with low \
         fsync latency.",
    ),
    flag(
        "wal-dir",
        Dir,
        "",
        Implemented,
        "Directory for the write-ahead log; writes wait for its fsync, so it should be on the \
         fastest disk. When migrating from etcd, etcd's WAL is read from here as well.",
    ),
    flag(
        "snapshot-count",
        Uint,
        "10000",
        Implemented,
        "Number of Raft log entries between two purges of the log. Lower it to save disk space.",
    ),
    flag(
        "heartbeat-interval",
        Uint,
        "100",
        Implemented,
        "Interval between the leader's heartbeats, in milliseconds. Raise it to about the \
         round-trip time if members are far apart.",
    ),
    flag(
        "election-timeout",
        Uint,
        "1000",
        Implemented,
        "Time without a heartbeat, in milliseconds, after which a follower starts an election. \
         It must be at least five times --heartbeat-interval, so raise the two together.",
    ),
    flag(
        "initial-election-tick-advance",
        Bool,
        "true",
        Implemented,
        "Allow an election right after startup. If false, the member first waits one election \
         timeout for an existing leader.",
    ),
    flag(
        "listen-peer-urls",
        Urls,
        "http://localhost:2380",
        Implemented,
        "Comma-separated URLs on which to accept peer connections. Each needs an IP address, \
         localhost or the path of a Unix socket.",
    ),
    flag(
        "listen-client-urls",
        Urls,
        "http://localhost:2379",
        Implemented,
        "Comma-separated URLs on which to accept client connections. Requires \
         --advertise-client-urls.",
    ),
    flag(
        "listen-client-http-urls",
        Urls,
        "",
        Implemented,
        "Comma-separated URLs on which to serve HTTP clients separately. If set, \
         --listen-client-urls serves gRPC only.",
    ),
    flag(
        "max-snapshots",
        Uint,
        "5",
        NoEffect,
        "Number of snapshot files that etcd retains, 0 for all. rusd writes no such files.",
    ),
    flag(
        "max-wals",
        Uint,
        "5",
        NoEffect,
        "Number of write-ahead log files that etcd retains, 0 for all. rusd keeps its log in \
         one file and reuses the space.",
    ),
    flag(
        "memory-mlock",
        Bool,
        "false",
        Implemented,
        "Lock the member's memory so that it is never swapped out. If locked memory is limited \
         (ulimit -l), nothing is locked and a warning is logged.",
    ),
    flag(
        "quota-backend-bytes",
        Int,
        "0",
        Implemented,
        "Storage quota in bytes, above which writes are rejected with a NOSPACE alarm. 0 means \
         2 GiB and a negative value disables the quota.",
    ),
    flag(
        "backend-bbolt-freelist-type",
        Word(&["map", "array"]),
        "map",
        NoEffect,
        "Data structure in which etcd tracks the free pages of bbolt.",
    ),
    flag(
        "backend-batch-interval",
        Duration,
        "0s",
        NoEffect,
        "Maximum delay before etcd commits a bbolt transaction. rusd has no such transactions: \
         a write is durable before it is acknowledged.",
    ),
    flag(
        "backend-batch-limit",
        Int,
        "0",
        NoEffect,
        "Maximum number of operations in one of etcd's bbolt transactions; see \
         --backend-batch-interval.",
    ),
    flag(
        "max-txn-ops",
        Uint,
        "128",
        Implemented,
        "Maximum number of operations in one transaction. Raise it if clients get `too many \
         operations in txn request`.",
    ),
    flag(
        "max-request-bytes",
        Uint,
        "1572864",
        Implemented,
        "Maximum size of a request in bytes; more than 32 MiB counts as 32 MiB. Raise it if clients get \
         `request is too large`.",
    ),
    flag(
        "max-concurrent-streams",
        Uint32,
        "4294967295",
        Implemented,
        "Maximum number of open HTTP/2 streams per client connection. Lower it to bound the \
         load from a single client.",
    ),
    flag(
        "grpc-keepalive-min-time",
        Duration,
        "5s",
        Implemented,
        "Minimum interval between a client's keepalive pings, 0 for 5m; faster clients are \
         disconnected with too_many_pings. As in etcd, it applies to TLS clients only if \
         --listen-client-http-urls is set.",
    ),
    flag(
        "grpc-keepalive-interval",
        Duration,
        "2h",
        Implemented,
        "Idle time after which a client is sent a keepalive ping; at least 1s, 0 means 2h. \
         Lower it to detect dead clients sooner.",
    ),
    flag(
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        Implemented,
        "Timeout after which a client that doesn't acknowledge a keepalive ping is \
         disconnected. 0 means 20s, and --grpc-keepalive-interval is then ignored.",
    ),
    flag(
        "socket-reuse-port",
        Bool,
        "false",
        Implemented,
        "Set SO_REUSEPORT so that other processes can listen on the same ports. Use it when a \
         new process takes over from a running one.",
    ),
    flag(
        "socket-reuse-address",
        Bool,
        "false",
        Implemented,
        "Set SO_REUSEADDR so that a port can be bound again right after a restart. rusd always \
         sets it.",
    ),
    flag(
        "enable-grpc-gateway",
        Bool,
        "true",
        Implemented,
        "Serve the JSON gateway, which accepts requests over HTTP at paths such as /v3/kv/put.",
    ),
    flag(
        "raft-read-timeout",
        Duration,
        "5s",
        Implemented,
        "Timeout for a peer request or connection that makes no progress; at least 5s and five \
         election timeouts. Raise it if a disk or the network stalls for longer.",
    ),
    flag(
        "raft-write-timeout",
        Duration,
        "5s",
        Implemented,
        "Same timeout as --raft-read-timeout; the longer of the two applies.",
    ),
    flag(
        "feature-gates",
        Gates,
        "",
        Implemented,
        "Enable or disable features, as in LeaseCheckpoint=true,CompactHashCheck=false.",
    ),
];

/// Flags for bootstrap, discovery and cluster-wide behavior.
pub const CLUSTERING: &[Flag] = &[
    flag(
        "initial-advertise-peer-urls",
        Urls,
        "http://localhost:2380",
        Implemented,
        "Comma-separated URLs at which peers reach this member. Used only at the member's first \
         start.",
    ),
    flag(
        "initial-cluster",
        Text,
        "default=http://localhost:2380",
        Implemented,
        "Names and peer URLs of the members that bootstrap the cluster, as in \
         a=http://10.0.0.1:2380,b=http://10.0.0.2:2380. Used only at the member's first start.",
    ),
    flag(
        "initial-cluster-state",
        OneOf(&["new", "existing"]),
        "new",
        Implemented,
        "Bootstrap a cluster (new) or join a running one (existing). Used only at the member's \
         first start.",
    ),
    flag(
        "initial-cluster-token",
        Text,
        "etcd-cluster",
        Implemented,
        "Token shared by the members that bootstrap a cluster together. Use a different one for \
         each cluster so that members can't join the wrong one.",
    ),
    flag(
        "advertise-client-urls",
        Urls,
        "http://localhost:2379",
        Implemented,
        "Comma-separated URLs at which clients reach this member. Set it if clients run on \
         other hosts.",
    ),
    flag(
        "discovery-token",
        Text,
        "",
        Implemented,
        "Token that identifies the new cluster to the discovery service, another cluster \
         through which the members find each other.",
    ),
    flag(
        "discovery-endpoints",
        Text,
        "",
        Implemented,
        "Comma-separated client URLs of the discovery service. Like all discovery flags, it is \
         used only at the member's first start.",
    ),
    flag(
        "discovery-dial-timeout",
        Duration,
        "2s",
        Implemented,
        "Timeout for connecting and authenticating to one discovery endpoint.",
    ),
    flag(
        "discovery-request-timeout",
        Duration,
        "5s",
        Implemented,
        "Timeout for a discovery request, after which it is retried.",
    ),
    flag(
        "discovery-keepalive-time",
        Duration,
        "2s",
        Implemented,
        "Idle time after which the discovery service is sent a keepalive ping; at least 10s.",
    ),
    flag(
        "discovery-keepalive-timeout",
        Duration,
        "6s",
        Implemented,
        "Timeout after which the connection is closed if the discovery service hasn't \
         acknowledged a keepalive ping.",
    ),
    flag(
        "discovery-insecure-transport",
        Bool,
        "true",
        Implemented,
        "Connect to the discovery service without TLS, unless its URL starts with https or a \
         certificate is configured for it.",
    ),
    flag(
        "discovery-insecure-skip-tls-verify",
        Bool,
        "false",
        Implemented,
        "Skip verification of the discovery service's certificate. For tests only.",
    ),
    flag(
        "discovery-cert",
        File,
        "",
        Implemented,
        "TLS client certificate to present to the discovery service.",
    ),
    flag("discovery-key", File, "", Implemented, "Private key for --discovery-cert."),
    flag(
        "discovery-cacert",
        File,
        "",
        Implemented,
        "CA certificates used to verify the discovery service.",
    ),
    flag(
        "discovery-user",
        Text,
        "",
        Implemented,
        "User for authentication with the discovery service, as NAME or NAME:PASSWORD.",
    ),
    flag(
        "discovery-password",
        Text,
        "",
        Implemented,
        "Password for --discovery-user, unless that flag includes one.",
    ),
    flag(
        "discovery-fallback",
        OneOf(&["exit", "proxy"]),
        "exit",
        Implemented,
        "Action when discovery fails. Only `exit` works; `proxy` is rejected, as in etcd.",
    ),
    flag(
        "discovery-srv",
        Text,
        "",
        Implemented,
        "DNS domain whose SRV records _etcd-server-ssl._tcp and _etcd-server._tcp list the \
         members of a new cluster.",
    ),
    flag(
        "discovery-srv-name",
        Text,
        "",
        Implemented,
        "Suffix of the SRV service name, as in _etcd-server-NAME._tcp. Set it if several \
         clusters share a domain.",
    ),
    flag(
        "strict-reconfig-check",
        Bool,
        "true",
        Implemented,
        "Reject membership changes that would leave the cluster without a quorum. Disable it \
         only to repair a cluster.",
    ),
    flag(
        "pre-vote",
        Bool,
        "true",
        Implemented,
        "Run Raft's pre-vote phase before an election, so that a member returning from a \
         partition doesn't disrupt the leader. Leave it enabled.",
    ),
    flag(
        "auto-compaction-retention",
        Text,
        "0",
        Implemented,
        "Amount of history that automatic compaction keeps: hours, a duration such as 30m, or a \
         number of revisions; 0 disables it. Set it unless clients compact, as Kubernetes does.",
    ),
    flag(
        "auto-compaction-mode",
        Word(&["periodic", "revision"]),
        "periodic",
        Implemented,
        "Unit of --auto-compaction-retention: time (periodic) or revisions (revision).",
    ),
    flag(
        "v2-deprecation",
        SomeOf(&["write-only", "write-only-skip-check", "write-only-drop-data", "gone"]),
        "write-only",
        Implemented,
        "Deprecated, and ignored by both etcd and rusd. Remove it from your configuration.",
    ),
];
