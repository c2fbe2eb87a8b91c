//! The parts of a running member. [`Server`] holds them together and has no methods of its own.

pub mod census;
pub mod consensus;
pub mod duties;
pub mod error;
pub mod leases;
pub mod limits;
pub mod members;
pub mod overview;
pub mod peers;
pub mod requests;
pub mod turnover;

pub use error::Error;

use crate::config::Config;
use rusd_storage::apply::State;
use rusd_storage::measure::Measures;
use std::sync::Arc;

/// What a running member is made of.
pub struct Server {
    /// The configuration.
    pub config: Arc<Config>,
    /// The ids of this member and its cluster.
    pub identity: crate::identity::Identity,
    /// The replicated state.
    pub state: Arc<State>,
    /// The storage engine, which knows sizes and the state of the disk.
    pub engine: rusd_storage::engine::Engine,
    /// What the replicated state counts of itself.
    pub measures: Arc<Measures>,
    /// Measures how long requests take.
    pub requests: Arc<requests::Requests>,
    /// By whom this member lets itself be called.
    pub roster: Arc<peers::StateRoster>,
    /// The running openraft.
    pub consensus: Arc<consensus::Consensus>,
    /// Proposes writes.
    pub propose: requests::propose::Propose,
    /// Whether there is space for further writes.
    pub quota: requests::quota::Quota,
    /// What clients use of the limits that were set for them.
    pub limits: limits::Limiter,
    /// Confirms linearizable reads.
    pub read: requests::read::Read,
    /// Whether this member's history was found to be wrong, so that it must answer no reads.
    pub own_history: duties::corruption::OwnHistory,
    /// Makes membership changes.
    pub members: Arc<members::Members>,
    /// How the backups go.
    pub backups: duties::backups::Backups,
    /// The certificates that this member shows to whoever connects by TLS.
    pub certificates: duties::certificates::Certificates,
    /// Which revision the state had when.
    pub times: duties::times::Times,
    /// What the other members have told of themselves.
    pub others: overview::Others,
}
