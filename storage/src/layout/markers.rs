//! The names of the small files by which a data directory remembers something across restarts.
//! Their content belongs to the modules that use them. `docs/data-directory.md` says of each
//! whether an operator may delete it.

// These keep a member out of service.

/// The member was removed from its cluster, so it does not start.
pub const REMOVED: &str = "REMOVED";
/// The member has lost entries that it acknowledged, so it does not start.
pub const SET_BACK: &str = "SET-BACK";
/// Another incarnation of the cluster was serving, so the member does not start.
pub const FENCED: &str = "FENCED";
/// `rusd to-etcd` has given the data to etcd, so no member starts on it.
pub const CONVERTED: &str = "CONVERTED";
/// A canary has found a mismatch, and stays out of service.
pub const CANARY_STOPPED: &str = "CANARY_STOPPED";

// These tell how the member came to be in its cluster.

/// The members that forced a new cluster while this one had a quorum.
pub const FORKED: &str = "FORKED";
/// `--force-new-cluster` was applied, and is not applied again.
pub const FORCED: &str = "FORCED";
/// A standby has left its voters, for a promotion.
pub const PROMOTION: &str = "PROMOTION";
/// The directory has caught up with its cluster once, so its vote counts.
pub const JOINED: &str = "JOINED";
/// On Kubernetes: the member has started without having reached its cluster.
pub const FOUNDING: &str = "FOUNDING";
/// On Kubernetes: the snapshot or point that all pods restore. It stays until the member serves.
pub const AGREED_SNAPSHOT: &str = "AGREED_SNAPSHOT";
/// The revision at which the member was fenced.
pub const LAST_REVISION: &str = "LAST_REVISION";
/// The revision and term at which a restore began.
pub const RESTORED: &str = "RESTORED";
/// In a directory for etcd: `rusd to-etcd` has written it.
pub const FROM_RUSD: &str = "FROM-RUSD";

// These hold the state of one mechanism each.

/// The trust in the state, recent repairs, and a copy of the member list.
pub const REPAIR: &str = "REPAIR";
/// The `--wal-dir` of the last start.
pub const WAL_DIR: &str = crate::engine::WAL_DIR_FILE;
/// The revision after which history is kept for the continuous backup.
pub const BACKUP_HOLD: &str = "BACKUP_HOLD";
/// When a standby was last current.
pub const STANDBY: &str = "STANDBY";
/// The voters before and after the last `rusd switch`.
pub const SWITCH: &str = "SWITCH";
/// When revisions were current.
pub const REVISION_TIMES: &str = "REVISION_TIMES";
/// Release 0.3.0 has raised the NOSPACE alarm for this disk.
pub const LOW_DISK: &str = "LOW_DISK";
/// How often etcd has recently sent its database to a canary.
pub const CANARY_TRANSFERS: &str = "CANARY_TRANSFERS";
