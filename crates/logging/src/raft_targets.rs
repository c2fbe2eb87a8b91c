//! Log filtering: openraft modules that log warnings or errors in normal operation.

/// Modules that warn about normal events: each message that an election makes stale, and a member
/// that is down, several times per second. The peer network logs the latter once.
pub const REPETITIVE: &[&str] = &[
    "openraft::core::raft_core",
    "openraft::core::heartbeat",
    "openraft::replication",
    "openraft::engine::handler::replication_handler",
    "openraft::raft::responder",
];

/// Modules that log an error for any call into openraft after it has stopped, which peers cause
/// during shutdown. If openraft stops by itself, the member logs that.
pub const NOISY_AT_SHUTDOWN: &[&str] =
    &["openraft::raft::raft_inner", "openraft::raft::stream_append"];
