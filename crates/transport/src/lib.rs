//! The transport layer: listeners, outbound connections, and TLS on both.
//!
//! ```text
//! Port (bound) -> Listener -> AcceptedConnection (nothing read yet)
//!   -> open: TLS, if the port has it -> Stream
//! Dialer: URLs of a member -> TCP or a Unix socket -> TLS, if the scheme says so -> Stream
//! dns: the domain of a service -> its servers (SRV records)
//! ```
//!
//! A [`Stream`] hides the underlying socket and TLS. Nothing here knows HTTP, gRPC, clients or
//! members, except the constants of [`limits`], which all HTTP code shares, and the peers'
//! [`timeouts`] and [`versions`], which the configuration and a member's identity need too.

mod cork;
mod dial;
mod dial_error;
pub mod dns;
mod go_errors;
pub mod limits;
mod port;
mod proxy;
mod stream;
mod target;
mod tcp;
pub mod timeouts;
pub mod tls;
pub mod versions;

pub use cork::Cork;
pub use dial::{Dialer, port_is_closed, port_is_open, slow_lookup};
pub use dial_error::DialError;
pub use port::{AcceptedConnection, Listener, PlainAnswer, Port};
pub use proxy::ForwardProxy;
pub use stream::{Address, RejectedConnection, RemotePeer, Stream};
pub use target::socket_file;
pub use tcp::connect_tcp;
