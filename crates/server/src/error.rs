//! Request errors: a rejection, an unknown outcome, no leader, or a failure of this member.

use rusd_storage::command::InvalidProposal;
use rusd_storage::mvcc::ReadError;
use rusd_storage::{Rejection, StorageError};
use rusd_watch::client_stats::LimitExceeded;

/// Why a request failed. `status.rs` maps each variant to etcd's code and message.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The state machine rejects the request, deterministically on every member.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// No leader is known.
    #[error("no leader")]
    NoLeader,
    /// This member is not the leader.
    #[error("not leader")]
    NotLeader,
    /// The leader changed during a ReadIndex request.
    #[error("leader changed")]
    LeaderChanged,
    /// The outcome of a write is unknown, or a read was not confirmed in time.
    #[error("request timed out")]
    Timeout,
    /// As [`Self::Timeout`], and the leader was lost meanwhile.
    #[error("request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFail,
    /// As [`Self::Timeout`], and the connection to the leader was lost meanwhile.
    #[error("request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// The read index was not applied in time.
    #[error("request timed out, waiting for the applied index took too long")]
    TimeoutApplied,
    /// A proposal timed out without finding a leader. etcd also returns the raw deadline error
    /// here.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// Admission control rejected the request.
    #[error("too many requests")]
    TooManyRequests,
    /// A limit on write rate or in-flight requests is exceeded.
    #[error("too many requests")]
    Limited(#[from] LimitExceeded),
    /// The encoded command exceeds `--max-request-bytes`.
    #[error("request is too large")]
    RequestTooLarge,
    /// No member could apply the entry, so it must not be appended.
    #[error("the request is unfit for the log")]
    Unfit,
    /// The member is shutting down.
    #[error("server stopped")]
    Stopped,
    /// MoveLeader to a missing member or a learner.
    #[error("bad leader transferee")]
    BadLeaderTransferee,
    /// Leader transfer took too long.
    #[error("request timed out, leader transfer took too long")]
    TimeoutLeaderTransfer,
    /// Strict reconfiguration check: too few connected.
    #[error("unhealthy cluster")]
    Unhealthy,
    /// Strict reconfiguration check: too few started.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// A peer URL is invalid, or none was given.
    #[error("given member URLs are invalid")]
    BadMemberUrls,
    /// A learner that lags behind can't be promoted.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The token is unknown or expired.
    #[error("invalid auth token")]
    InvalidToken,
    /// A member on an older release could not decode the entry.
    #[error("not capable")]
    NotCapable,
    /// A canary makes no proposals.
    #[error("rpc not supported for learner")]
    NotForLearner,
    /// This standby lags, or cannot reach its voters. It has done nothing with the request.
    #[error("this standby is behind its voters")]
    Behind,
    /// A canary has stopped serving, with its verdict.
    #[error("{0}")]
    CanaryStopped(String),
    /// This member's state is damaged, and another member must serve the request.
    #[error("the state is damaged")]
    Damaged,
    /// A downgrade cannot start.
    #[error(transparent)]
    Downgrade(#[from] DowngradeError),
    /// A password or token error without a gRPC code of its own.
    #[error(transparent)]
    Login(LoginError),
    /// This member's storage has failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Why a login or password change fails. The messages are those of etcd or its libraries, and reach
/// clients verbatim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The user was created without a password.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPassword,
    /// bcrypt would truncate the password.
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// bcrypt has failed.
    #[error("auth: the password can't be hashed")]
    Hash,
    /// The member has no private key for tokens.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
}

/// Why a downgrade cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DowngradeError {
    /// The target is not a valid version.
    #[error("wrong downgrade target version format")]
    Format,
    /// The target is not one minor version below the cluster version.
    #[error("invalid downgrade target version")]
    Target,
    /// The cluster version is not set yet.
    #[error("cluster version not found during downgrade")]
    NoVersion,
    /// A downgrade is already in progress.
    #[error("cluster has a downgrade job in progress")]
    InProgress,
}

impl From<InvalidProposal> for Error {
    fn from(unfit: InvalidProposal) -> Self {
        match unfit {
            InvalidProposal::TooLarge(_) => Self::RequestTooLarge,
            InvalidProposal::Unknown(_) => Self::Unfit,
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Rejected(rejection) => Self::Rejected(rejection),
            ReadError::Storage(error) => Self::Storage(error),
        }
    }
}
