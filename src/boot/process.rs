//! A member that owns its process: signals, systemd, memory locking, takeover from another process
//! and re-execution. [`crate::Member`] uses none of this.

use super::signals::Signals;
use super::{
    BootError, Exit, Owner, Ports, Runtimes, StopRequest, live_takeover, lock_wait, notify, prepare,
};
use rusd_config::Config;
use std::cell::Cell;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// etcd releases its database lock some time before it closes its last port.
const TAKEOVER_BIND_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a member until a signal stops it (`Ok`) or it fails.
pub fn run(config: Config) -> Result<(), BootError> {
    run_with(config, |_| {})
}

/// Like [`run`], and calls `on_ready` once clients are served, with the bound ports in the listen
/// URLs.
pub fn run_with(config: Config, on_ready: impl FnOnce(&Config)) -> Result<(), BootError> {
    if config.lock_memory
        && let Err(error) = rusd_sys::system().lock_memory()
    {
        tracing::warn!(%error, "--memory-mlock: failed to lock the memory; it may be swapped to disk");
    }
    let secured = prepare(&config)?;
    let ready =
        if config.take_over { live_takeover::wait(&config, &secured.dialer)? } else { None };
    if config.socket_reuse_port {
        lock_wait::wait(&config);
    }
    let bind_timeout = if ready.is_some() { TAKEOVER_BIND_TIMEOUT } else { Duration::ZERO };
    let ports = Ports::bind_within(&config, &secured, bind_timeout)?;
    let mut bound = config.clone();
    ports.resolve(&mut bound);
    let runtimes = Runtimes::new("", config.client_threads)?;
    let on_ready = Cell::new(Some(on_ready));
    let owner = Owner {
        request: runtimes.consensus.block_on(async { Signals::listen() })?.request,
        has_new_address: false,
        on_ready: &|_| {
            notify::ready();
            if let Some(on_ready) = on_ready.take() {
                on_ready(&bound);
            }
        },
    };
    let exit = runtimes.run(config, ports, secured, ready, &owner);
    // Blocking reads that still run belong to disconnected clients, so don't wait for them.
    runtimes.front.shutdown_background();
    runtimes.consensus.shutdown_background();
    match exit? {
        // As in etcd, removal is not a failure.
        Exit::Stopped(_) | Exit::TimedOut | Exit::Removed => Ok(()),
        Exit::Rejoin => Err(BootError::Rejoin(reexec().to_string())),
    }
}

/// Returns a token that SIGTERM and SIGINT cancel. It is for proxies, which are stateless: a second
/// signal exits at once.
///
/// # Errors
/// The signal handlers can't be installed.
pub fn stop_signal() -> Result<CancellationToken, BootError> {
    let StopRequest { stop, force } = Signals::listen()?.request;
    tokio::spawn(async move {
        force.cancelled().await;
        std::process::exit(0)
    });
    Ok(stop)
}

/// Replaces this process with a new one, with the same arguments. Returns only on failure.
pub(crate) fn reexec() -> std::io::Error {
    rusd_logging::flush();
    let mut command = match rusd_sys::system().executable() {
        Ok(path) => Command::new(path),
        Err(error) => return error,
    };
    let mut arguments = std::env::args_os();
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments).exec()
}
