//! Feature gates, and the legacy flags of older etcd versions that manifests still carry.

use super::FlagKind::{self, Bool, OneOf, Text, Uint};

/// What became of a flag of an older etcd.
#[derive(Clone, Copy, Debug)]
pub enum LegacyFlag {
    /// Renamed to this flag.
    Renamed(&'static str),
    /// Replaced by this feature gate.
    Gate(&'static str),
    /// Removed. Its value had this type.
    Removed(FlagKind),
}

/// Feature gates with their defaults. Some features are always on because they cost nothing in
/// rusd: `CompactHashCheck`, `FastLeaseKeepAlive`, `LeaseCheckpoint`, `LeaseCheckpointPersist`,
/// `NonBlockingDefrag`, `PriorityRequest` and `TxnModeWriteWithSharedBuffer`.
pub const GATES: &[(&str, bool)] = &[
    ("AllAlpha", false),
    ("AllBeta", false),
    ("CompactHashCheck", false),
    ("FastLeaseKeepAlive", true),
    ("InitialCorruptCheck", false),
    ("LeaseCheckpoint", false),
    ("LeaseCheckpointPersist", false),
    ("NonBlockingDefrag", false),
    ("PriorityRequest", false),
    ("SetMemberLocalAddr", false),
    ("StopGRPCServiceOnDefrag", false),
    ("TxnModeWriteWithSharedBuffer", true),
];

/// Deprecated flags, with etcd 3.7's warnings.
pub(super) const DEPRECATED: &[(&str, &str)] = &[
    ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
         enforced, ignoring user input.",
    ),
];

/// Flags of etcd 3.5 and 3.6, and those that etcd itself ignores.
pub(super) const LEGACY_FLAGS: &[(&str, LegacyFlag)] = &[
    ("experimental-initial-corrupt-check", LegacyFlag::Gate("InitialCorruptCheck")),
    ("experimental-compact-hash-check-enabled", LegacyFlag::Gate("CompactHashCheck")),
    ("experimental-enable-lease-checkpoint", LegacyFlag::Gate("LeaseCheckpoint")),
    ("experimental-enable-lease-checkpoint-persist", LegacyFlag::Gate("LeaseCheckpointPersist")),
    ("experimental-stop-grpc-service-on-defrag", LegacyFlag::Gate("StopGRPCServiceOnDefrag")),
    (
        "experimental-txn-mode-write-with-shared-buffer",
        LegacyFlag::Gate("TxnModeWriteWithSharedBuffer"),
    ),
    ("experimental-corrupt-check-time", LegacyFlag::Renamed("corrupt-check-time")),
    ("experimental-compact-hash-check-time", LegacyFlag::Renamed("compact-hash-check-time")),
    (
        "experimental-watch-progress-notify-interval",
        LegacyFlag::Renamed("watch-progress-notify-interval"),
    ),
    ("experimental-compaction-batch-limit", LegacyFlag::Renamed("compaction-batch-limit")),
    ("experimental-compaction-sleep-interval", LegacyFlag::Renamed("compaction-sleep-interval")),
    ("experimental-warning-apply-duration", LegacyFlag::Renamed("warning-apply-duration")),
    (
        "experimental-warning-unary-request-duration",
        LegacyFlag::Renamed("warning-unary-request-duration"),
    ),
    (
        "experimental-bootstrap-defrag-threshold-megabytes",
        LegacyFlag::Renamed("bootstrap-defrag-threshold-megabytes"),
    ),
    (
        "experimental-peer-skip-client-san-verification",
        LegacyFlag::Renamed("peer-skip-client-san-verification"),
    ),
    ("experimental-memory-mlock", LegacyFlag::Renamed("memory-mlock")),
    ("experimental-max-learners", LegacyFlag::Renamed("max-learners")),
    ("experimental-downgrade-check-time", LegacyFlag::Renamed("downgrade-check-time")),
    ("experimental-snapshot-catchup-entries", LegacyFlag::Renamed("snapshot-catchup-entries")),
    ("experimental-enable-distributed-tracing", LegacyFlag::Renamed("enable-distributed-tracing")),
    (
        "experimental-distributed-tracing-address",
        LegacyFlag::Renamed("distributed-tracing-address"),
    ),
    (
        "experimental-distributed-tracing-service-name",
        LegacyFlag::Renamed("distributed-tracing-service-name"),
    ),
    (
        "experimental-distributed-tracing-instance-id",
        LegacyFlag::Renamed("distributed-tracing-instance-id"),
    ),
    (
        "experimental-distributed-tracing-sampling-rate",
        LegacyFlag::Renamed("distributed-tracing-sampling-rate"),
    ),
    ("experimental-enable-v2v3", LegacyFlag::Removed(Text)),
    ("enable-v2", LegacyFlag::Removed(Bool)),
    ("proxy", LegacyFlag::Removed(OneOf(&["off"]))),
    ("proxy-failure-wait", LegacyFlag::Removed(Uint)),
    ("proxy-refresh-interval", LegacyFlag::Removed(Uint)),
    ("proxy-dial-timeout", LegacyFlag::Removed(Uint)),
    ("proxy-write-timeout", LegacyFlag::Removed(Uint)),
    ("proxy-read-timeout", LegacyFlag::Removed(Uint)),
    ("cluster-active-size", LegacyFlag::Removed(Bool)),
    ("cluster-remove-delay", LegacyFlag::Removed(Bool)),
    ("cluster-sync-interval", LegacyFlag::Removed(Bool)),
    ("config", LegacyFlag::Removed(Bool)),
    ("force", LegacyFlag::Removed(Bool)),
    ("max-result-buffer", LegacyFlag::Removed(Bool)),
    ("max-retry-attempts", LegacyFlag::Removed(Bool)),
    ("peer-heartbeat-interval", LegacyFlag::Removed(Bool)),
    ("peer-election-timeout", LegacyFlag::Removed(Bool)),
    ("retry-interval", LegacyFlag::Removed(Bool)),
    ("snapshot", LegacyFlag::Removed(Bool)),
    ("v", LegacyFlag::Removed(Bool)),
    ("vv", LegacyFlag::Removed(Bool)),
    ("test.coverprofile", LegacyFlag::Removed(Bool)),
    ("test.outputdir", LegacyFlag::Removed(Bool)),
];
