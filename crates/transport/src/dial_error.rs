//! The causes of a failed connection for which the OS has no error code.
//!
//! They travel inside an [`io::Error`], because in TLS 1.3 a client learns of its rejection only
//! when it reads.

use std::io;

/// A plaintext client connected to a TLS port.
pub(crate) const NO_TLS: &str = "tls: first record does not look like a TLS handshake";

/// Why a connection could not be established. Each text is a complete message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The host name was not resolved.
    #[error("{text}")]
    Lookup {
        /// The resolver's message.
        text: String,
        /// Whether the resolver failed, so that the name may well exist.
        is_temporary: bool,
    },
    /// The forward proxy is unreachable, or refuses the tunnel.
    #[error("{0}")]
    Proxy(String),
    /// The other side does not use TLS.
    #[error("{NO_TLS}")]
    NotTls,
    /// The other side has sent a TLS alert, usually to reject this side's certificate.
    #[error("{0}")]
    TlsAlert(String),
    /// This side has ended TLS, usually to reject the other side's certificate.
    #[error("{0}")]
    Tls(String),
}

impl DialError {
    /// The cause of an error from a dial, a lookup or a read, unless it is the socket's own.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}
