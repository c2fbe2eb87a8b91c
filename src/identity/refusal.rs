//! Why a member doesn't start, or doesn't go on, and what its operator can do.

use super::IdentityError;
use super::discovery::domain::DomainError;
use super::discovery::registry::RegistryError;
use crate::config::Refusal;
use crate::config::text::system_text;
use rusd_storage::error::advice;
use std::path::PathBuf;

/// Why this member can't find out who it is.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum BootstrapError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("open {}: {}{}", path.display(), system_text(.error), advice(.error))]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("cannot access data directory: open {}: {}{}", path.display(), system_text(.error), advice(.error))]
    Unwritable { path: PathBuf, error: std::io::Error },
    #[error(
        "{} belongs to an etcd whose database isn't there; nothing was touched. See first that its disk is mounted. If the database is lost, \
         restore a snapshot to an empty --data-dir, or choose another --data-dir for a new member", .0.display()
    )]
    Foreign(PathBuf),
    #[error("invalid datadir {}; a v2 proxy directory exists", .0.display())]
    Proxy(PathBuf),
    #[error("{0}")]
    InitialCluster(Refusal),
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    NoLocalName(String),
    #[error("--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={advertised} ({detail})")]
    NotAdvertised { missing: String, advertised: String, detail: String },
    #[error("--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={cluster}")]
    NotInCluster { missing: String, cluster: String },
    #[error("initial cluster {0} has duplicate url")]
    DuplicateUrl(String),
    #[error("initial cluster unset and no discovery endpoints found")]
    NoCluster,
    #[error("error setting up initial cluster: {0}")]
    Domain(#[from] DomainError),
    #[error("failed to join discovery cluster ({error})")]
    Registry { token: String, endpoints: String, error: Box<RegistryError> },
    #[error("discovery cluster {0} has duplicate url")]
    DuplicateEntry(String),
    #[error(
        "discovery cluster {cluster} has the name {name:?} more than once; give each member a --name of its own, and begin with a new --discovery-token"
    )]
    SharedName { name: String, cluster: String },
    #[error("discovery URL should not be set when joining existing initial cluster")]
    RegistryOfExisting,
    #[error("{}", bootstrapped(*.0))]
    AlreadyBootstrapped(u64),
    #[error(
        "the member has been permanently removed from the cluster; data-dir used by this member must be removed: {}. {COME_BACK}", .0.display()
    )]
    Removed(PathBuf),
    #[error("{}", set_back(*.0))]
    SetBack(u64),
    #[error("{}", split_brain(*.0))]
    SplitBrain(u64),
    #[error(
        "--force-new-cluster needs the data of a member, and {} holds none. See that its disk is mounted and that --data-dir is right, \
         or take another member that has its data. Without the flag this one could found an empty cluster", .0.display()
    )]
    NothingToForce(PathBuf),
    #[error(
        "--force-new-cluster: member {0:x} has no vote, so writes that were acknowledged may be missing here; \
         take the data dir of a member that voted"
    )]
    ForcedLearner(u64),
    #[error(
        "--force-new-cluster: the majority isn't lost, {alive} of {voters} voters answer beside this one; start without the flag. \
         If they are not to go on, stop them first"
    )]
    MajorityLives { alive: String, voters: usize },
    #[error("cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs")]
    NoPeerAnswers,
    #[error("error validating peerURLs {0}: member count is unequal")]
    CountUnequal(String),
    #[error("error validating peerURLs {peers}: PeerURLs: no match found for existing member ({id:x}, [{urls}])")]
    Unmatched { peers: String, id: u64, urls: String },
    #[error("incompatible with current running cluster")]
    Incompatible,
    #[error("incompatible with current running cluster: its members don't speak rusd's peer protocol (perhaps they are etcds)")]
    NotRusd,
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    #[error("{} belongs to member {stored:x}, whose peer URLs were {theirs}, but these flags are those of {name:?} ({ours}). \
         Give it the --data-dir of its own", path.display())]
    AnotherMembers { path: PathBuf, stored: u64, theirs: String, name: String, ours: String },
}

/// What to do about a member that was removed, should it be wanted again. An empty data dir alone
/// leads it back to the same sentence.
pub const COME_BACK: &str =
    "To take part again, it must be added first (rusd add NAME --peer-urls=URL), and then start with an empty data dir";

/// Says how a member is replaced by itself.
fn replace(id: u64) -> String {
    format!("replace it (rusd replace {id:x}), and start it with an empty data dir")
}

/// Says what to do about a member whose data dir is gone.
fn again(id: u64) -> String {
    format!(
        "See first that the disk with its data is mounted, and that --data-dir is right: then nothing is lost, and it only has to be started again. \
         If its data dir was lost, this member has forgotten what it promised the others and must not vote under its old id: {}. Without a \
         majority nobody can be removed; then a member that has its data must go on alone first (--force-new-cluster)",
        replace(id)
    )
}

/// Returns etcd's sentence, and what to do.
pub(super) fn bootstrapped(id: u64) -> String {
    format!("member {id:x} has already been bootstrapped. {}", again(id))
}

/// Returns the sentence for a member whose data dir isn't the one that the others know it with.
pub fn wiped(id: u64) -> String {
    format!("member {id:x} has been started with another data dir before. {}", again(id))
}

/// Returns the sentence for a member whose data belong to a history that too many others have left.
pub fn other_history(id: u64, others: &str) -> String {
    format!(
        "the data of member {id:x} belong to another history of this cluster than those of {others}, without whom nothing can be decided. They \
         were restored from a backup, or founded the cluster anew. Nothing was changed here. If the data here are the right ones, stop the others \
         and start this member with --force-new-cluster. If theirs are, keep a copy of this data dir, and {}",
        replace(id)
    )
}

/// Returns the sentence for a member that has yielded to another incarnation of its cluster.
pub fn split_brain(id: u64) -> String {
    format!(
        "split brain: the data of member {id:x} belong to another history of this cluster than those of other members, which have a quorum \
         and serve. One side was restored from a backup, or started with an empty data dir. Nothing was changed here. If the data here are \
         the right ones, stop the others and start this member with --force-new-cluster. If theirs are, keep a copy of this data dir, and {}",
        replace(id)
    )
}

/// Returns the sentence for a member that has committed what the others have forgotten.
pub fn contradicted(id: u64, index: u64) -> String {
    format!(
        "member {id:x} has committed entries up to {index}, and the leader has others in their place: the disks or machines of other members were \
         set back to an earlier state. What they lost may exist only here, so nothing was changed: keep this data dir. If its data are the \
         right ones, stop the others and start this member with --force-new-cluster. Otherwise {}",
        replace(id)
    )
}

/// Returns the sentence for a member whose log has lost its end.
pub fn set_back(id: u64) -> String {
    format!(
        "member {id:x} has lost entries that it had acknowledged. Its disk or its machine was set back to an earlier state, or didn't keep what \
         it was told to sync. See first that the right disk is mounted. With its vote others might lose them, too: {}",
        replace(id)
    )
}

/// Says what to do about a member whose history isn't that of the others.
pub fn corrupt(id: u64) -> String {
    format!(
        "{id:x} found data inconsistency with peers. Its history can't be trusted: keep a copy of its data dir, {}. Then end the alarm, if there \
         is one (etcdctl alarm disarm)",
        replace(id)
    )
}
