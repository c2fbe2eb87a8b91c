//! The library's error, classified by what the caller can do next.

use crate::boot::BootError;
use rusd_canary::CanaryError;
use rusd_config::{ConfigError, ParseError};
use rusd_identity::bootstrap::BootstrapError;
use rusd_storage::StorageError;
use std::fmt;
use std::sync::Arc;

/// Why a member did not start, or has stopped. Match on [`kind`](Self::kind); the message is for
/// people, and may change.
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    cause: Arc<dyn std::error::Error + Send + Sync>,
    advice: Option<String>,
}

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting, or a file that it names, is invalid. Correct it.
    Config,
    /// A port cannot be bound. Free it, or choose another.
    Listen,
    /// Another member uses the data directory. Stop that one first.
    Locked,
    /// The disk has failed, or the data is damaged. Repair the disk, or replace the member.
    Storage,
    /// The member cannot find its cluster, or is rejected by it. The message has the remedy.
    Membership,
    /// The member was removed from its cluster. Its data directory cannot be started again.
    Removed,
    /// A [`Cluster`](crate::Cluster) had no quorum in time: start more of its members. Or a
    /// shutdown was cut short: the member has stopped all the same.
    Timeout,
    /// The system refused a thread or another resource. Try again later.
    System,
    /// Consensus has stopped, or rusd has a bug. Start the member again.
    Internal,
}

impl Error {
    /// The class of this error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// A remedy that the message does not already give.
    pub fn advice(&self) -> Option<String> {
        self.advice.clone()
    }

    pub(super) fn new(
        kind: ErrorKind,
        cause: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Self {
        Self { kind, cause: Arc::from(cause.into()), advice: None }
    }

    pub(super) fn from_flags(error: ParseError) -> Self {
        let advice = match &error {
            ParseError::Usage(why) | ParseError::Config(why) | ParseError::Bare(why) => {
                why.advice.clone()
            }
            _ => None,
        };
        Self { advice, ..Self::new(ErrorKind::Config, error) }
    }

    pub(super) fn from_config(error: ConfigError) -> Self {
        let advice = error.advice();
        Self { advice, ..Self::new(ErrorKind::Config, error) }
    }

    pub(super) fn from_boot(error: BootError) -> Self {
        let advice = match &error {
            BootError::Port(error) => error.advice(),
            BootError::Bootstrap(BootstrapError::InitialCluster(why)) => why.advice.clone(),
            _ => None,
        };
        Self { advice, ..Self::new(boot_kind(&error), error) }
    }
}

fn boot_kind(error: &BootError) -> ErrorKind {
    use BootError as E;
    match error {
        E::Secure(_) | E::AuditLog(..) | E::Tokens(_) | E::Backup(_) | E::Spans(_) => {
            ErrorKind::Config
        }
        E::Port(_) | E::Listener(_) => ErrorKind::Listen,
        E::Storage(StorageError::Locked(_)) => ErrorKind::Locked,
        E::Storage(StorageError::NoThread { .. }) | E::Threads(_) | E::Signals(_) => {
            ErrorKind::System
        }
        E::Storage(_) | E::TakeOver(_) | E::Preflight(_) | E::Inconsistent(_) => ErrorKind::Storage,
        E::Bootstrap(error) => bootstrap_kind(error),
        E::Removed => ErrorKind::Removed,
        E::Canary(CanaryError::DiskFull(_) | CanaryError::Snapshot(_)) => ErrorKind::Storage,
        E::Publish(_)
        | E::Canary(_)
        | E::Wiped(_)
        | E::OtherIncarnation { .. }
        | E::SplitBrain { .. }
        | E::ClusterExists(_)
        | E::RolledBack { .. }
        | E::Diverged { .. } => ErrorKind::Membership,
        E::Stopped | E::Rejoin(_) | E::Consensus(_) | E::ConsensusStopped(_) => ErrorKind::Internal,
    }
}

fn bootstrap_kind(error: &BootstrapError) -> ErrorKind {
    use BootstrapError as E;
    match error {
        E::Identity(_)
        | E::Unreadable { .. }
        | E::Unwritable { .. }
        | E::EtcdDatabaseMissing(_) => ErrorKind::Storage,
        E::Proxy(_)
        | E::InitialCluster(_)
        | E::NoLocalName(_)
        | E::NotAdvertised { .. }
        | E::NotInCluster { .. }
        | E::DuplicateUrl(_)
        | E::DuplicateEntry(_)
        | E::SharedName { .. }
        | E::DiscoveryWhenJoining
        | E::NothingToForce(_)
        | E::OtherMembersDataDir { .. } => ErrorKind::Config,
        E::Removed(_) => ErrorKind::Removed,
        _ => ErrorKind::Membership,
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.cause, f)
    }
}

/// Shows the message, since this is what `unwrap` and a failed `main` print.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self}", self.kind)?;
        self.advice.as_ref().map_or(Ok(()), |advice| write!(f, " ({advice})"))
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.cause.source()
    }
}
