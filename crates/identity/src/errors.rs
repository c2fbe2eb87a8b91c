//! Startup and fencing errors: why a member doesn't start or must stop, each with the remedy for
//! the operator.

use super::IdentityError;
use super::discovery::registry::RegistryError;
use super::discovery::srv::SrvDiscoveryError;
use rusd_config::Diagnostic;
use rusd_config::text::os_error_text;
use rusd_storage::error::advice;
use std::path::PathBuf;

/// Why this member's identity can't be established.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum BootstrapError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Canary(#[from] CanaryRefusal),
    #[error("open {}: {}{}", path.display(), os_error_text(.error), advice(.error))]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("cannot access data directory: open {}: {}{}", path.display(), os_error_text(.error), advice(.error))]
    Unwritable { path: PathBuf, error: std::io::Error },
    #[error(
        "{} belongs to an etcd whose database is missing; nothing was touched. Check that its \
         disk is mounted. If the database is lost, restore a snapshot to an empty --data-dir, or \
         move this WAL aside for a new member", .0.display()
    )]
    EtcdDatabaseMissing(PathBuf),
    #[error(
        "this member has lost its directory `member`, and does not bootstrap an empty cluster \
         beside {}, which holds etcd's data from before a migration. That data is stale. Move it \
         off the volume, and then restore a snapshot, or start again for an empty cluster",
        .0.display()
    )]
    BesideKeptData(PathBuf),
    #[error("invalid datadir {}; a v2 proxy directory exists", .0.display())]
    Proxy(PathBuf),
    #[error("{0}")]
    InitialCluster(Diagnostic),
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    NoLocalName(String),
    #[error(
        "--initial-cluster has {missing} but missing from \
         --initial-advertise-peer-urls={advertised} ({detail})"
    )]
    NotAdvertised { missing: String, advertised: String, detail: String },
    #[error(
        "--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={cluster}"
    )]
    NotInCluster { missing: String, cluster: String },
    #[error("initial cluster {0} has duplicate url")]
    DuplicateUrl(String),
    #[error("initial cluster unset and no discovery endpoints found")]
    NoCluster,
    #[error("error setting up initial cluster: {0}")]
    Domain(#[from] SrvDiscoveryError),
    #[error("failed to join discovery cluster ({error})")]
    Registry { token: String, endpoints: String, error: Box<RegistryError> },
    #[error("discovery cluster {0} has duplicate url")]
    DuplicateEntry(String),
    #[error(
        "discovery cluster {cluster} has the name {name:?} more than once; give each member a \
         unique --name, and start again with a new --discovery-token"
    )]
    SharedName { name: String, cluster: String },
    #[error("discovery URL should not be set when joining existing initial cluster")]
    DiscoveryWhenJoining,
    #[error("{}", bootstrapped(*.0))]
    AlreadyBootstrapped(u64),
    #[error(
        "the member has been permanently removed from the cluster, and cannot start on {}. \
         {REJOIN_ADVICE}", .0.display()
    )]
    Removed(PathBuf),
    #[error("{}", rolled_back(*.0))]
    RolledBack(u64),
    #[error("{}", split_brain(*.0))]
    SplitBrain(u64),
    #[error(
        "--force-new-cluster needs the data of a member, and {} holds none. Check that its disk \
         is mounted and that --data-dir is right, or use another member that has its data. \
         Without the flag this one could bootstrap an empty cluster", .0.display()
    )]
    NothingToForce(PathBuf),
    #[error(
        "--force-new-cluster: member {0:x} is a learner, so it may lack acknowledged writes; \
         use the data dir of a voter. For a standby, start it without the flag, and run \
         `rusd promote`"
    )]
    ForcedLearner(u64),
    #[error(
        "--force-new-cluster: quorum is not lost, {alive} of {voters} voters respond besides \
         this one; start without the flag. To remove them anyway, stop them first"
    )]
    QuorumAlive { alive: String, voters: usize },
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs"
    )]
    NoPeerResponds,
    #[error("error validating peerURLs {0}: member count is unequal")]
    CountUnequal(String),
    #[error(
        "error validating peerURLs {peers}: PeerURLs: no match found for existing member \
         ({id:x}, [{urls}])"
    )]
    Unmatched { peers: String, id: u64, urls: String },
    #[error("incompatible with current running cluster")]
    Incompatible,
    #[error(
        "incompatible with current running cluster: its members don't speak rusd's peer \
         protocol (they may be running etcd). To try rusd as a learner of etcd, use --rusd-canary"
    )]
    NotRusd,
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    #[error("{} belongs to member {stored:x}, whose peer URLs were {theirs}, but these flags are \
         those of {name:?} ({ours}). Give it its own --data-dir", path.display())]
    OtherMembersDataDir { path: PathBuf, stored: u64, theirs: String, name: String, ours: String },
}

/// The message for a flag that was left in place after it was applied.
pub const ALREADY_FORCED: &str = "--force-new-cluster was already applied and is ignored: remove the flag. If what is \
     missing now is permanently lost too, start this member once without the flag, and then with \
     it";

/// How a removed member can rejoin. An empty data dir alone gives the same error again.
pub const REJOIN_ADVICE: &str = "To rejoin, it must be added first (rusd add NAME --peer-urls=URL). Then move its data dir \
     aside, and start it with an empty data dir. For a standby, and after a promotion, use this \
     instead: rusd rejoin --standby --data-dir=DIR --endpoints=URL";

/// The remedy of replacing a member on the same host.
fn replace_advice(id: u64) -> String {
    format!(
        "replace it (rusd replace {id:x}), move its data dir aside, and start it with an empty \
         data dir"
    )
}

/// The remedy for a member whose data dir is gone.
fn lost_data_dir_advice(id: u64) -> String {
    format!(
        "Check that the disk with its data is mounted, and that --data-dir is right: then \
         nothing is lost, and it only has to be started again. If its data dir was lost, this \
         member has lost its votes and log, and must not vote under its old id: {}. Without a \
         quorum no member can be removed; then first start a member that has its data with \
         --force-new-cluster",
        replace_advice(id)
    )
}

/// Returns etcd's message, and the remedy.
pub(super) fn bootstrapped(id: u64) -> String {
    format!("member {id:x} has already been bootstrapped. {}", lost_data_dir_advice(id))
}

/// The message for a member whose data dir isn't the one that its peers have on record.
pub fn wiped(id: u64) -> String {
    format!(
        "member {id:x} has been started with another data dir before. {}",
        lost_data_dir_advice(id)
    )
}

/// The message for a member that meets `others` of another incarnation. Both sides log it.
pub fn other_incarnation(id: u64, others: &str) -> String {
    format!(
        "history conflict: the data of member {id:x} belong to another history of this cluster \
         than those of {others}. One side was restored, forced or bootstrapped again. They \
         exchange nothing, and each side serves if it has a quorum. If the data here are the right \
         ones, stop the others; only if no quorum is left, start this member with \
         --force-new-cluster. If theirs are, stop this member, {}",
        replace_advice(id)
    )
}

/// The message for a member that has yielded to another incarnation of its cluster.
pub fn split_brain(id: u64) -> String {
    format!(
        "split brain: the data of member {id:x} belong to another history of this cluster than \
         those of other members, which have a quorum and serve. One side was restored from a \
         backup, or started with an empty data dir. Nothing was changed here. If the data here \
         are the right ones, stop the others and start this member with --force-new-cluster. If \
         theirs are, {}",
        replace_advice(id)
    )
}

/// The message for a member that has committed entries that the others have lost.
pub fn diverged(id: u64, index: u64) -> String {
    format!(
        "member {id:x} has committed entries up to {index}, and the leader has others in their \
         place (log conflict): the disks or VMs of other members were rolled back. What they \
         lost may exist only here, so nothing was changed: keep this data dir. If its data are \
         the right ones, stop the others and start this member with --force-new-cluster. \
         Otherwise {}",
        replace_advice(id)
    )
}

/// The message for a member that has lost the tail of its log.
pub fn rolled_back(id: u64) -> String {
    format!(
        "member {id:x} has lost entries that it had acknowledged. Its disk or VM was rolled \
         back, or the disk ignored fsync. Check that the right disk is mounted. Its vote could \
         make other members lose the entries too: {}",
        replace_advice(id)
    )
}

/// The message for a member whose history differs from its peers'.
pub fn corrupt(id: u64) -> String {
    format!(
        "{id:x} found data inconsistency with peers. Its history can't be trusted: {}. \
         Then disarm the alarm, if there is one (etcdctl alarm disarm)",
        replace_advice(id)
    )
}

/// How to begin again, after a canary has lost its data.
pub const RESTART_ADVICE: &str = "Remove the canary with `etcdctl member remove`, move its data \
     dir aside, and add it again as a learner";

/// Why a member must not run as a canary, or only as one.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum CanaryRefusal {
    #[error(
        "--rusd-canary: {} holds a member's data, and is not a canary's; nothing was touched. \
         Give the canary an empty --data-dir", .0.display()
    )]
    MembersDirectory(PathBuf),
    #[error(
        "{} belongs to a canary, which cannot become an ordinary member. Start it with \
         --rusd-canary, or choose another --data-dir", .0.display()
    )]
    CanarysDirectory(PathBuf),
    #[error(
        "--rusd-canary: member {0:x}, which has these peer URLs, is a voter. A canary must be \
         added with --learner, under peer URLs of its own"
    )]
    Voter(u64),
    #[error(
        "member {0:x} has already been bootstrapped, and this data dir is empty. Check \
         --data-dir. If the data is lost: {RESTART_ADVICE}"
    )]
    Wiped(u64),
    #[error(
        "member {0:x} has lost entries that it had acknowledged: its data dir was rolled back or \
         wiped. {RESTART_ADVICE}"
    )]
    RolledBack(u64),
    #[error(
        "untested etcd version {0:?}: a canary follows only etcd 3.5, 3.6 and 3.7. Remove it \
         with `etcdctl member remove`"
    )]
    UntestedVersion(String),
    #[error(
        "the cluster runs rusd, and a canary follows only etcd. Remove it with `etcdctl member \
         remove`"
    )]
    RusdCluster,
}
