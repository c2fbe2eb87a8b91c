//! Maps errors to gRPC status codes and messages. Clients compare both, so they match etcd's.
//!
//! Some of etcd's errors have the code Unknown, because its own table lacks them. Clients rely on
//! that.

use crate::Error;
use crate::error::{DowngradeError, LoginError};
use rusd_storage::command::limit::Kind;
use rusd_storage::{AuthRejection, LimitRejection, Rejection, StorageError};
use rusd_watch::client_stats::LimitExceeded;
use std::error::Error as _;
use std::sync::Arc;
use tonic::{Code, Status};

/// Returns an error's code and message; `None` if the error's own message is used.
pub(crate) fn entry(error: &Error) -> Option<(Code, &'static str)> {
    Some(match error {
        Error::Rejected(rejection) => rejected(rejection),
        Error::NoLeader => (Code::Unavailable, "etcdserver: no leader"),
        Error::NotLeader => (Code::FailedPrecondition, "etcdserver: not leader"),
        // Clients retry on this error.
        Error::LeaderChanged | Error::Storage(StorageError::Replaced) => {
            (Code::Unavailable, "etcdserver: leader changed")
        }
        Error::Timeout => (Code::Unavailable, "etcdserver: request timed out"),
        Error::TimeoutLeaderFail => (
            Code::Unavailable,
            "etcdserver: request timed out, possibly due to previous leader failure",
        ),
        Error::TimeoutConnectionLost => {
            (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost")
        }
        Error::TimeoutApplied => (
            Code::Unavailable,
            "etcdserver: request timed out, waiting for the applied index took too long",
        ),
        Error::DeadlineExceeded => (Code::DeadlineExceeded, "context deadline exceeded"),
        Error::TooManyRequests => (Code::Unknown, "etcdserver: too many requests"),
        // etcd has this code for it in its table, but doesn't use it.
        Error::Limited(_) => (Code::ResourceExhausted, "etcdserver: too many requests"),
        Error::RequestTooLarge => (Code::InvalidArgument, "etcdserver: request is too large"),
        Error::Unfit => (Code::Internal, "the request is unfit for the log"),
        Error::Stopped => (Code::Unavailable, "etcdserver: server stopped"),
        Error::BadLeaderTransferee => {
            (Code::FailedPrecondition, "etcdserver: bad leader transferee")
        }
        Error::TimeoutLeaderTransfer => {
            (Code::Unknown, "etcdserver: request timed out, leader transfer took too long")
        }
        Error::Unhealthy => (Code::Unavailable, "etcdserver: unhealthy cluster"),
        Error::NotEnoughStarted => {
            (Code::Unknown, "etcdserver: re-configuration failed due to not enough started members")
        }
        Error::BadMemberUrls => {
            (Code::InvalidArgument, "etcdserver: given member URLs are invalid")
        }
        Error::LearnerNotReady => (
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        Error::InvalidToken => (Code::Unauthenticated, "etcdserver: invalid auth token"),
        Error::NotCapable => (Code::FailedPrecondition, "etcdserver: not capable"),
        Error::NotForLearner => {
            (Code::FailedPrecondition, "etcdserver: rpc not supported for learner")
        }
        Error::Behind => (Code::Unavailable, "etcdserver: this standby is behind its voters"),
        Error::Downgrade(why) => downgrade_error(*why),
        Error::Damaged => (Code::Unavailable, "etcdserver: this member's data is damaged"),
        Error::Storage(error) if error.is_damage() => return entry(&Error::Damaged),
        Error::Login(_) | Error::Storage(_) | Error::CanaryStopped(_) => return None,
    })
}

fn downgrade_error(why: DowngradeError) -> (Code, &'static str) {
    match why {
        DowngradeError::Format => {
            (Code::InvalidArgument, "etcdserver: wrong downgrade target version format")
        }
        DowngradeError::Target => {
            (Code::InvalidArgument, "etcdserver: invalid downgrade target version")
        }
        DowngradeError::NoVersion => {
            (Code::FailedPrecondition, "etcdserver: cluster version not found during downgrade")
        }
        DowngradeError::InProgress => {
            (Code::FailedPrecondition, "etcdserver: cluster has a downgrade job in progress")
        }
    }
}

fn rejected(rejection: &Rejection) -> (Code, &'static str) {
    match rejection {
        Rejection::Compacted => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted")
        }
        Rejection::FutureRevision => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision")
        }
        Rejection::NoRevisionLeft => {
            (Code::OutOfRange, "etcdserver: mvcc: all revisions are used up")
        }
        Rejection::KeyNotFound => (Code::InvalidArgument, "etcdserver: key not found"),
        Rejection::LeaseNotFound => (Code::NotFound, "etcdserver: requested lease not found"),
        Rejection::LeaseExists => (Code::FailedPrecondition, "etcdserver: lease already exists"),
        Rejection::LeaseTtlTooLarge => (Code::OutOfRange, "etcdserver: too large lease TTL"),
        Rejection::NoSpace | Rejection::PrefixFull(_) => {
            (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
        }
        Rejection::Corrupt => (Code::DataLoss, "etcdserver: corrupt cluster"),
        Rejection::MemberExists => {
            (Code::FailedPrecondition, "etcdserver: member ID already exist")
        }
        Rejection::PeerUrlExists => {
            (Code::FailedPrecondition, "etcdserver: Peer URLs already exists")
        }
        Rejection::MemberNotFound => (Code::NotFound, "etcdserver: member not found"),
        Rejection::OtherDataDir => (
            Code::FailedPrecondition,
            "etcdserver: the data dir is not the one this member joined with",
        ),
        Rejection::MemberNotLearner => {
            (Code::FailedPrecondition, "etcdserver: can only promote a learner member")
        }
        Rejection::TooManyLearners => {
            (Code::FailedPrecondition, "etcdserver: too many learner members in cluster")
        }
        Rejection::Auth(rejection) => auth(*rejection),
        Rejection::Limit(LimitRejection::NotFound) => {
            (Code::NotFound, "etcdserver: limit not found")
        }
        Rejection::Limit(LimitRejection::TooMany) => {
            (Code::ResourceExhausted, "etcdserver: too many limits")
        }
        Rejection::Limit(LimitRejection::NameTooLong) => {
            (Code::InvalidArgument, "etcdserver: too long for a limit")
        }
    }
}

fn auth(rejection: AuthRejection) -> (Code, &'static str) {
    use AuthRejection as R;
    match rejection {
        R::RootUserNotExist => (Code::FailedPrecondition, "etcdserver: root user does not exist"),
        R::RootRoleNotExist => {
            (Code::FailedPrecondition, "etcdserver: root user does not have root role")
        }
        R::UserAlreadyExist => (Code::FailedPrecondition, "etcdserver: user name already exists"),
        R::UserEmpty => (Code::InvalidArgument, "etcdserver: user name is empty"),
        R::UserNotFound => (Code::FailedPrecondition, "etcdserver: user name not found"),
        R::RoleAlreadyExist => (Code::FailedPrecondition, "etcdserver: role name already exists"),
        R::RoleNotFound => (Code::FailedPrecondition, "etcdserver: role name not found"),
        R::RoleEmpty => (Code::InvalidArgument, "etcdserver: role name is empty"),
        R::AuthFailed => (
            Code::InvalidArgument,
            "etcdserver: authentication failed, invalid user ID or password",
        ),
        R::PermissionNotGiven => (Code::InvalidArgument, "etcdserver: permission not given"),
        R::PermissionDenied => (Code::PermissionDenied, "etcdserver: permission denied"),
        R::RoleNotGranted => {
            (Code::FailedPrecondition, "etcdserver: role is not granted to the user")
        }
        R::PermissionNotGranted => {
            (Code::FailedPrecondition, "etcdserver: permission is not granted to the role")
        }
        R::AuthNotEnabled => {
            (Code::FailedPrecondition, "etcdserver: authentication is not enabled")
        }
        R::InvalidAuthManagement => (Code::InvalidArgument, "etcdserver: invalid auth management"),
        R::AuthOldRevision => (Code::InvalidArgument, "etcdserver: revision of auth store is old"),
    }
}

/// Returns the limit that rejected an RPC, so that the middleware can attribute it to the client.
pub fn exceeded(status: &Status) -> Option<&LimitExceeded> {
    status.source()?.downcast_ref()
}

/// Marks a status that denies access. Its code does not tell, since etcd's are inconsistent.
#[derive(Debug, thiserror::Error)]
#[error("access is denied")]
struct Denied;

/// Whether an RPC was refused for who its caller is.
pub(crate) fn is_denial(status: &Status) -> bool {
    status.code() == Code::PermissionDenied || status.source().is_some_and(|it| it.is::<Denied>())
}

fn denies_access(error: &Error) -> bool {
    use AuthRejection::{AuthFailed, AuthOldRevision, PermissionDenied, UserEmpty};
    matches!(
        error,
        Error::InvalidToken
            | Error::Login(LoginError::NoPassword)
            | Error::Rejected(Rejection::Auth(
                AuthFailed | AuthOldRevision | PermissionDenied | UserEmpty
            ))
    )
}

/// Copies the cause of a refusal, which is an exceeded limit or a denial, from `other` to `status`.
pub fn as_exceeded(mut status: Status, other: &Status) -> Status {
    if let Some(exceeded) = exceeded(other) {
        status.set_source(Arc::new(exceeded.clone()));
    } else if is_denial(other) {
        status.set_source(Arc::new(Denied));
    }
    status
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let is_denied = denies_access(&error);
        let mut status = match entry(&error) {
            Some((code, text)) => {
                let mut status = Status::new(code, text);
                let exceeded = match error {
                    Error::Limited(exceeded) => Some(exceeded),
                    Error::Rejected(Rejection::PrefixFull(name)) => {
                        Some(LimitExceeded { kind: Kind::Size, name })
                    }
                    _ => None,
                };
                if let Some(exceeded) = exceeded {
                    status.set_source(Arc::new(exceeded));
                }
                status
            }
            None if matches!(error, Error::Login(_)) => Status::unknown(error.to_string()),
            None if matches!(error, Error::CanaryStopped(_)) => {
                Status::data_loss(error.to_string())
            }
            None => {
                tracing::error!(%error, "storage error");
                Status::unknown(error.to_string())
            }
        };
        if is_denied {
            status.set_source(Arc::new(Denied));
        }
        status
    }
}

/// Rejects an RPC because this member is a learner.
pub fn not_for_learner() -> Status {
    Error::NotForLearner.into()
}

/// Reports a response that does not match its command, which is a bug.
pub fn unexpected(response: &rusd_storage::command::Response) -> Status {
    tracing::error!(?response, "unexpected response type");
    Status::internal("unexpected response type")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(error: Error) -> (Code, String) {
        let status = Status::from(error);
        (status.code(), status.message().to_string())
    }

    #[test]
    fn quirks_reach_the_wire_as_unknown() {
        assert_eq!(
            of(Error::TooManyRequests),
            (Code::Unknown, "etcdserver: too many requests".into())
        );
        let text = "etcdserver: re-configuration failed due to not enough started members";
        assert_eq!(of(Error::NotEnoughStarted), (Code::Unknown, text.into()));
        assert_eq!(
            of(Error::DeadlineExceeded),
            (Code::DeadlineExceeded, "context deadline exceeded".into())
        );
        let text = "etcdserver: request timed out, leader transfer took too long";
        assert_eq!(of(Error::TimeoutLeaderTransfer), (Code::Unknown, text.into()));
    }

    #[test]
    fn exceeded_limits_use_etcds_messages_and_keep_their_source() {
        let limit = |kind| LimitExceeded { kind, name: "/a/".into() };
        let status = Status::from(Error::Limited(limit(Kind::Writes)));
        assert_eq!(
            (status.code(), status.message()),
            (Code::ResourceExhausted, "etcdserver: too many requests")
        );
        assert_eq!(exceeded(&status), Some(&limit(Kind::Writes)));
        let full = Status::from(Error::from(Rejection::PrefixFull("/a/".into())));
        assert_eq!((full.code(), full.message().to_owned()), of(Rejection::NoSpace.into()));
        assert_eq!(exceeded(&as_exceeded(Status::unknown("x"), &full)), Some(&limit(Kind::Size)));
        assert_eq!(exceeded(&Error::TooManyRequests.into()), None);
    }

    #[test]
    fn rejections_use_etcds_messages() {
        // Each message is "etcdserver: " (plus "mvcc: " for store errors) and the rejection's own
        // message.
        use Rejection::*;
        for rejection in [
            KeyNotFound,
            LeaseNotFound,
            LeaseExists,
            LeaseTtlTooLarge,
            Corrupt,
            MemberExists,
            PeerUrlExists,
            MemberNotFound,
            MemberNotLearner,
            OtherDataDir,
            TooManyLearners,
            Auth(AuthRejection::PermissionDenied),
            Auth(AuthRejection::UserEmpty),
        ] {
            assert_eq!(of(rejection.clone().into()).1, format!("etcdserver: {rejection}"));
        }
        for rejection in [Compacted, FutureRevision, NoRevisionLeft, NoSpace] {
            assert_eq!(of(rejection.clone().into()).1, format!("etcdserver: mvcc: {rejection}"));
        }
        for rejection in
            [LimitRejection::NotFound, LimitRejection::TooMany, LimitRejection::NameTooLong]
        {
            assert_eq!(of(Limit(rejection).into()).1, format!("etcdserver: {rejection}"));
        }
        assert_eq!(of(Compacted.into()).0, Code::OutOfRange);
        assert_eq!(of(NoSpace.into()).0, Code::ResourceExhausted);
        assert_eq!(of(Corrupt.into()).0, Code::DataLoss);
    }
}
