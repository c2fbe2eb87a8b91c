//! RPC errors, formatted as etcd's Go client formats them.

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

/// The revision is no longer stored.
pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// The request exceeds the server's `--max-request-bytes`.
pub const TOO_LARGE: &str = "etcdserver: request is too large";
/// The txn exceeds the server's `--max-txn-ops`.
pub const TOO_MANY_OPS: &str = "etcdserver: too many operations in txn request";
/// The lease has ended, or never existed.
pub const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
/// The member is a learner, and has not processed the request.
pub const NOT_FOR_LEARNERS: &str = "etcdserver: rpc not supported for learner";
/// The member knows no leader.
pub const NO_LEADER: &str = "etcdserver: no leader";
/// The user's roles do not allow the request.
pub const PERMISSION_DENIED: &str = "etcdserver: permission denied";
/// Authentication cannot be enabled yet.
pub const ROOT_ROLE_NOT_GRANTED: &str = "etcdserver: root user does not have root role";
/// Go's message for an expired deadline.
pub const DEADLINE_EXCEEDED: &str = "context deadline exceeded";
/// The same in the output of rusd's own commands.
pub const NO_RESPONSE: &str = "no response in time";

/// Why an RPC failed.
#[derive(Clone, Debug)]
pub struct RpcError {
    /// `Unavailable` also for a broken connection.
    pub code: Code,
    /// The status message, by which etcd's API identifies an error.
    pub text: String,
    /// Whether the caller's own deadline expired.
    pub is_timeout: bool,
    /// Why the latest attempt to connect failed, if the client has no connection.
    pub connect_error: Option<Box<ConnectError>>,
}

impl RpcError {
    /// An error with this status.
    pub fn new(code: Code, text: impl Into<String>) -> Self {
        Self { code, text: text.into(), is_timeout: false, connect_error: None }
    }

    /// Whether the deadline expired without any other sign of a fault.
    pub fn is_unanswered(&self) -> bool {
        self.is_timeout && self.connect_error.is_none()
    }

    /// The full gRPC status, as logged.
    pub fn status(&self) -> String {
        format!("rpc error: code = {} desc = {}", code(self.code), self.text)
    }

    /// The cause in a few words, without gRPC's wrapping, for rusd's own commands.
    pub fn reason(&self) -> String {
        match &self.connect_error {
            Some(error) => error.reason(),
            None if self.is_timeout => NO_RESPONSE.into(),
            None => self.text.clone(),
        }
    }

    /// Whether this is the server's error with that message.
    pub fn is(&self, text: &str) -> bool {
        self.text == text
    }

    /// The caller's deadline expired; `cause` is what it was waiting for.
    pub fn timed_out(cause: String) -> Self {
        Self { is_timeout: true, ..Self::new(Code::DeadlineExceeded, cause) }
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
        Self::new(code, status.message())
    }
}

impl std::error::Error for RpcError {}

impl fmt::Display for RpcError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match () {
            () if KNOWN_ERRORS.lines().any(|known| known == self.text) => f.write_str(&self.text),
            () if self.is_timeout => f.write_str(DEADLINE_EXCEEDED),
            () => f.write_str(&self.status()),
        }
    }
}

/// A client needs at least one endpoint.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("etcdclient: no available endpoints")]
pub struct NoEndpoints;

/// The step at which a connection failed. It is displayed as in grpc-go.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The address is invalid, does not resolve, or is not reached through the proxy.
    Address(String),
    /// The OS reports an error.
    Socket {
        /// Host and port.
        address: String,
        /// The OS's message.
        text: String,
    },
    /// The TLS handshake failed.
    Handshake(String),
    /// The server did not begin HTTP/2.
    Preface(String),
    /// The connection was not ready in time.
    TimedOut,
}

impl ConnectError {
    /// The cause in a few words, without gRPC's wrapping.
    pub fn reason(&self) -> String {
        match self {
            Self::Address(text) | Self::Socket { text, .. } | Self::Preface(text) => text.clone(),
            Self::Handshake(text) => format!("authentication handshake failed: {text}"),
            Self::TimedOut => "i/o timeout".into(),
        }
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DIALING: &str = "transport: Error while dialing";
        let step: &str = match self {
            Self::Address(_) | Self::TimedOut => DIALING,
            Self::Socket { address, .. } => &format!("{DIALING}: dial tcp {address}: connect"),
            Self::Handshake(_) => "transport",
            Self::Preface(_) => "error reading server preface",
        };
        write!(f, "connection error: desc = \"{step}: {}\"", self.reason())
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
    let refused = ConnectError::Socket { address: "a:1".into(), text: "connection refused".into() };
    let silent = RpcError::timed_out(DEADLINE_EXCEEDED.into());
    assert_eq!(silent.reason(), NO_RESPONSE);
    assert_eq!(
        RpcError { connect_error: Some(refused.into()), ..silent }.reason(),
        "connection refused"
    );
    assert_eq!(RpcError::from(Status::unavailable(NO_LEADER)).reason(), NO_LEADER);
}
