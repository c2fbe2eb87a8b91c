//! `sd_notify`: readiness and status datagrams for systemd (`Type=notify`).

use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// How far each notification extends systemd's start timeout.
const TIMEOUT_EXTENSION: Duration = Duration::from_secs(30);

/// Notifies systemd that clients are served.
pub fn ready() {
    send("READY=1\nSTATUS=clients are served\n");
}

/// Reports why clients aren't served yet, and extends the start timeout. Must be repeated well
/// within `TIMEOUT_EXTENSION`.
pub fn waiting(status: &str) {
    send(&format!(
        "EXTEND_TIMEOUT_USEC={}\nSTATUS={}\n",
        TIMEOUT_EXTENSION.as_micros(),
        status.replace('\n', " ")
    ));
}

/// Reports that the member is stopping, and what it waits for.
pub fn stopping(status: &str) {
    send(&format!("STOPPING=1\nSTATUS={}\n", status.replace('\n', " ")));
}

/// Whether a service manager wants notifications.
pub fn is_enabled() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

fn send(message: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let result = match path.as_bytes() {
        [b'@', name @ ..] => rusd_sys::system().abstract_address(name),
        _ => SocketAddr::from_pathname(&path),
    };
    let result = result.and_then(|address| {
        let socket = UnixDatagram::unbound()?;
        // A full socket that isn't read must not block startup.
        socket.set_nonblocking(true)?;
        socket.send_to_addr(message.as_bytes(), &address)
    });
    if let Err(error) = result {
        tracing::warn!(%error, "failed to notify systemd for readiness");
    }
}
