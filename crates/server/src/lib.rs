//! The components of a running member. [`Server`] holds them and has no methods of its own.

// An RPC's future nests those of all layers below it, down to the ReadIndex quorum check. The
// compiler counts each layer against this limit.
#![recursion_limit = "256"]

pub mod access;
pub mod audit;
pub mod background;
pub mod consensus;
pub mod continuous;
pub mod error;
pub mod incarnation;
mod kv_hash;
pub mod leader_change;
pub mod leases;
pub mod limits;
pub mod members;
pub mod overview;
pub mod peers;
pub mod prefix_stats;
pub mod repair;
pub mod requests;
pub mod standby;
pub mod status;
pub mod verdict;

pub use error::Error;

use rusd_config::Config;
use rusd_storage::apply::State;
use rusd_storage::measure::Measures;
use std::sync::Arc;

/// The components of a running member.
pub struct Server {
    /// The configuration.
    pub config: Arc<Config>,
    /// The ids of this member and its cluster.
    pub identity: rusd_identity::Identity,
    /// The replicated state.
    pub state: Arc<State>,
    /// The storage engine, which also reports sizes and disk health.
    pub engine: rusd_storage::engine::Engine,
    /// Metrics of the replicated state.
    pub measures: Arc<Measures>,
    /// Request latency metrics.
    pub requests: Arc<requests::RequestMetrics>,
    /// Peer admission: which peers may call this member.
    pub roster: Arc<peers::StateRoster>,
    /// The running Raft node.
    pub consensus: Arc<consensus::Consensus>,
    /// Proposes writes.
    pub propose: requests::propose::Proposer,
    /// The backend quota.
    pub quota: requests::quota::Quota,
    /// Rate and concurrency limits.
    pub limits: limits::Limiter,
    /// Confirms linearizable reads.
    pub read: requests::read::ReadIndex,
    /// Whether this member has verified that it is corrupt, and so must reject reads.
    pub local_corruption: background::corruption::LocalCorruption,
    /// The condition of the state, and its repair.
    pub repair: repair::Repair,
    /// Executes membership changes.
    pub members: Arc<members::Members>,
    /// Backup metrics.
    pub backups: background::backups::BackupMetrics,
    /// The status of continuous backup.
    pub continuous: continuous::ContinuousBackup,
    /// This member's TLS certificates.
    pub certificates: background::certificates::Certificates,
    /// Maps times to revisions.
    pub revision_times: background::revision_times::RevisionTimes,
    /// When `rusd keep` last announced this member's removal.
    pub drain_requested: parking_lot::Mutex<Option<std::time::Instant>>,
    /// Cached status of the other members.
    pub peer_status: overview::PeerStatusCache,
    /// The lag and the promotion of a standby.
    pub standby: standby::Standby,
    /// Set on a canary.
    pub verdict: Option<Arc<verdict::Verdict>>,
}
