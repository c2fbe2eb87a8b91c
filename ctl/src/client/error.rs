//! RPC errors, formatted as etcd's Go client formats them.

use crate::exit::{Exit, FAILED};
use std::fmt;
use tonic::{Code, Status};

/// Errors that the Go client recognizes by message. It prints them without a gRPC code, and all
/// others with one.
const KNOWN_ERRORS: &str = "\
etcdserver: key is not provided
etcdserver: key not found
etcdserver: value is provided
etcdserver: lease is provided
etcdserver: too many operations in txn request
etcdserver: duplicate key given in txn request
etcdserver: invalid sort option
etcdserver: mvcc: required revision has been compacted
etcdserver: mvcc: required revision is a future revision
etcdserver: mvcc: database space exceeded
etcdserver: requested lease not found
etcdserver: lease already exists
etcdserver: too large lease TTL
etcdserver: member ID already exist
etcdserver: Peer URLs already exists
etcdserver: re-configuration failed due to not enough started members
etcdserver: given member URLs are invalid
etcdserver: member not found
etcdserver: can only promote a learner member
etcdserver: can only promote a learner member which is in sync with leader
etcdserver: too many learner members in cluster
etcdserver: cluster ID mismatch
etcdserver: request is too large
etcdserver: too many requests
etcdserver: root user does not exist
etcdserver: root user does not have root role
etcdserver: user name already exists
etcdserver: user name is empty
etcdserver: user name not found
etcdserver: role name already exists
etcdserver: role name not found
etcdserver: role name is empty
etcdserver: authentication failed, invalid user ID or password
etcdserver: permission denied
etcdserver: role is not granted to the user
etcdserver: permission is not granted to the role
etcdserver: authentication is not enabled
etcdserver: invalid auth token
etcdserver: invalid auth management
etcdserver: revision of auth store is old
etcdserver: no leader
etcdserver: not leader
etcdserver: leader changed
etcdserver: not capable
etcdserver: server stopped
etcdserver: request timed out
etcdserver: request timed out, possibly due to previous leader failure
etcdserver: request timed out, possibly due to connection lost
etcdserver: unhealthy cluster
etcdserver: corrupt cluster
etcdserver: rpc not supported for learner
etcdserver: bad leader transferee
etcdserver: cluster version not found during downgrade
etcdserver: wrong downgrade target version format
etcdserver: invalid downgrade target version
etcdserver: cluster has a downgrade job in progress
etcdserver: no inflight downgrade job";

pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub const TOO_LARGE: &str = "etcdserver: request is too large";
pub const TOO_MANY_OPS: &str = "etcdserver: too many operations in txn request";
pub const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
pub const NOT_FOR_LEARNERS: &str = "etcdserver: rpc not supported for learner";
pub const NO_LEADER: &str = "etcdserver: no leader";
pub const PERMISSION_DENIED: &str = "etcdserver: permission denied";
pub const ROOT_ROLE_NOT_GRANTED: &str = "etcdserver: root user does not have root role";
/// Go's message for an expired deadline.
pub const DEADLINE_EXCEEDED: &str = "context deadline exceeded";
/// The same in the output of rusd's own commands.
pub const NO_RESPONSE: &str = "no response in time";

/// Why an RPC failed.
#[derive(Clone, Debug)]
pub struct RpcError {
    pub code: Code,
    pub text: String,
    /// Whether the caller's own deadline expired.
    pub is_timeout: bool,
}

impl RpcError {
    /// The full gRPC status, as logged.
    pub fn status(&self) -> String {
        format!("rpc error: code = {} desc = {}", code(self.code), self.text)
    }

    /// The cause in a few words, without gRPC's wrapping, for rusd's own commands.
    pub fn reason(&self) -> String {
        let Some((_, cause)) = self.text.split_once("connection error: desc = \"") else {
            return if self.is_timeout { NO_RESPONSE.into() } else { self.text.clone() };
        };
        let cause = cause.strip_suffix('"').unwrap_or(cause);
        let wrappers = ["connect: ", "Error while dialing: ", "server preface: ", "transport: "];
        let inner = wrappers.iter().find_map(|wrapper| cause.split_once(wrapper));
        inner.map_or(cause, |(_, inner)| inner).to_owned()
    }

    pub fn is(&self, text: &str) -> bool {
        self.text == text
    }

    /// The caller's deadline expired; `cause` is what it was waiting for.
    pub fn timed_out(cause: String) -> Self {
        Self { code: Code::DeadlineExceeded, text: cause, is_timeout: true }
    }
}

impl From<Status> for RpcError {
    fn from(status: Status) -> Self {
        // A transport error has a source, and no status code from a server.
        let was_dropped = status.code() == Code::Cancelled
            && status.message().starts_with("operation was canceled");
        let is_broken = std::error::Error::source(&status).is_some()
            && (matches!(status.code(), Code::Unknown | Code::Internal) || was_dropped);
        let code = if is_broken { Code::Unavailable } else { status.code() };
        Self { code, text: status.message().to_owned(), is_timeout: false }
    }
}

impl From<RpcError> for Exit {
    fn from(failure: RpcError) -> Self {
        Self::Error(FAILED, failure.to_string())
    }
}

impl fmt::Display for RpcError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match () {
            () if KNOWN_ERRORS.lines().any(|known| known == self.text) => f.write_str(&self.text),
            () if self.is_timeout => f.write_str(DEADLINE_EXCEEDED),
            () => f.write_str(&self.status()),
        }
    }
}

fn code(code: Code) -> String {
    match code {
        Code::Ok => "OK".into(),
        Code::Cancelled => "Canceled".into(),
        other => format!("{other:?}"),
    }
}

#[test]
fn only_known_errors_are_shown_without_a_code() {
    assert_eq!(RpcError::from(Status::out_of_range(COMPACTED)).to_string(), COMPACTED);
    assert_eq!(
        RpcError::from(Status::cancelled("x")).to_string(),
        "rpc error: code = Canceled desc = x"
    );
    assert_eq!(RpcError::timed_out("x".into()).to_string(), DEADLINE_EXCEEDED);
}

#[test]
fn reasons_omit_grpcs_wrapping() {
    let refused = super::connect::dial_error("dial tcp a:1: connect: connection refused");
    let reason = |text: &str| RpcError::timed_out(text.into()).reason();
    assert_eq!(reason(&format!("latest balancer error: {refused}")), "connection refused");
    assert_eq!(reason(DEADLINE_EXCEEDED), NO_RESPONSE);
    assert_eq!(RpcError::from(Status::unavailable(NO_LEADER)).reason(), NO_LEADER);
}
