//! Command failures and etcdctl's exit codes.

/// General error.
pub const FAILED: u8 = 1;
/// The connection or authentication failed.
pub const NO_CONNECTION: u8 = 2;
/// Invalid input on stdin.
pub const INVALID_INPUT: u8 = 3;
/// Unsupported flag value.
pub const BAD_VALUE: u8 = 4;
/// Interrupted by the server or by a signal.
pub const INTERRUPTED: u8 = 5;
/// Invalid arguments, or conflicting flags.
pub const BAD_ARGS: u8 = 128;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Exit {
    /// Print this message and exit with this code.
    #[error("{1}")]
    Error(u8, String),
    /// Exit with this code. The error has already been written to stderr.
    #[error("exit code {0}")]
    Reported(u8),
    /// A usage error: print this message and the usage.
    #[error("{0}")]
    Usage(String),
}

pub type Outcome<T = ()> = Result<T, Exit>;

/// Fails a command with an exit code and a message.
pub fn fail<T>(code: u8, message: impl ToString) -> Outcome<T> {
    Err(Exit::Error(code, message.to_string()))
}
