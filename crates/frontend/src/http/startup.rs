//! Answers health probes while the member starts.
//!
//! A start can wait for hours, for example for a quorum or a repair. A liveness probe without a
//! response would kill it meanwhile. So probes get a response from the beginning.
//!
//! Every other connection waits, as if it had not been accepted, and then goes to the real server.
//! Nothing is sent on it before. A gRPC client therefore does not consider it ready, and uses
//! another member.
//!
//! There is one exception. During a rolling migration, a member reports ready so that the next one
//! is replaced. A Service then sends it clients that know no other address, so it turns them away
//! at once, and they connect again.

use super::conn_limit::{self, ConnKind};
use super::conn_monitor::HEADER_TIMEOUT;
use super::serve::log_rejected;
use super::{plain_text, sites};
use crate::grpc::middleware::detour::role_response;
use axum::Router;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use parking_lot::Mutex;
use rusd_config::Config;
use rusd_server::Server;
use rusd_storage::layout;
use rusd_transport::tls::Alpn;
use rusd_transport::{AcceptedConnection, Listener, Stream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Most starts are over by then, and need none of this.
const START_DELAY: Duration = Duration::from_millis(250);
/// How much is read of a connection before the real server gets it. A probe is far smaller.
const MAX_READ_BYTES: usize = 8 << 10;

/// What a starting member waits for.
#[derive(Debug, Default)]
pub struct Startup {
    reason: Mutex<Option<String>>,
    is_asked: AtomicBool,
    rollout: watch::Sender<Rollout>,
    /// What `/rusd/sites` describes.
    config: Weak<Config>,
    server: Mutex<Weak<Server>>,
    was_empty: bool,
    /// Cancelled when the member serves clients.
    pub finished: CancellationToken,
}

/// What a member that waits for the next one of a rolling migration reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rollout {
    /// It has not reported ready, or its wait is over. Clients wait for it.
    #[default]
    None,
    /// It reports ready, and turns clients away.
    MayContinue,
    /// It reports ready no longer. A Service is slow to notice, so it still turns clients away.
    MustPause,
}

impl Startup {
    /// For a member that also describes itself. It looks at the data directory.
    pub fn of_member(config: &Arc<Config>) -> Self {
        let has = |name| config.data_dir.join(name).try_exists().unwrap_or(true);
        let was_empty = !has(layout::MEMBER) && !has(layout::STAGED);
        Self { config: Arc::downgrade(config), was_empty, ..Self::default() }
    }

    /// Sets what readiness probes report during a rolling migration.
    pub fn set_rollout(&self, rollout: Rollout) {
        self.rollout.send_replace(rollout);
    }

    /// Sets the server, once the store is open.
    pub fn set_server(&self, server: &Arc<Server>) {
        *self.server.lock() = Arc::downgrade(server);
    }

    /// Sets what `/readyz` reports.
    pub fn set_reason(&self, reason: String) {
        *self.reason.lock() = Some(reason);
    }

    /// Whether a probe has read the reason since the last call. Finding it out can take requests to
    /// the peers, so it is kept current only while it is of use.
    pub fn take_interest(&self) -> bool {
        self.is_asked.swap(false, Relaxed)
    }

    fn readyz(&self) -> String {
        self.is_asked.store(true, Relaxed);
        let reason = self.reason.lock();
        let reason = reason.as_deref().unwrap_or("preparing the data");
        format!("[-]linearizable_read failed: {}{reason}\n", rusd_health::STARTING)
    }

    /// The status and body for a GET of `target`; `None` if the request must wait.
    fn response(&self, target: &str) -> Option<(StatusCode, Vec<u8>)> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let has = |wanted: &str| query.split('&').any(|pair| pair.starts_with(wanted));
        let rollout = *self.rollout.borrow();
        let may_continue = rollout == Rollout::MayContinue;
        if let Some(config) = self.config.upgrade().filter(|_| path == rusd_health::SITES_PATH) {
            let server = self.server.lock().upgrade();
            let page = sites::while_starting(&config, server.as_deref(), self.was_empty);
            return Some((StatusCode::OK, page));
        }
        let (status, text): (_, String) = match path {
            "/livez" | "/livez/serializable_read" if has("verbose") => {
                (StatusCode::OK, "[+]serializable_read ok\nok\n".into())
            }
            "/livez" | "/livez/serializable_read" => (StatusCode::OK, "ok\n".into()),
            "/readyz" if may_continue => (StatusCode::OK, "ok\n".into()),
            // For `etcdctl endpoint health`. A member that serves has no such page.
            "/readyz/rollout" if may_continue => (StatusCode::OK, "may continue\n".into()),
            "/readyz" | "/readyz/rollout" => (StatusCode::SERVICE_UNAVAILABLE, self.readyz()),
            // The liveness probe of older charts. Other forms of `/health` wait for the member,
            // since scripts use them to do just that.
            "/health" if may_continue || has("serializable=true") => {
                (StatusCode::OK, r#"{"health":"true","reason":""}"#.into())
            }
            _ if rollout != Rollout::None => (StatusCode::SERVICE_UNAVAILABLE, self.readyz()),
            _ => return None,
        };
        Some((status, text.into_bytes()))
    }
}

/// Answers the probes on a port until `served` is cancelled. From then on the real server must
/// accept on another clone of `port`.
pub async fn serve(
    port: Listener,
    kind: ConnKind,
    startup: Arc<Startup>,
    served: CancellationToken,
) {
    let accepting = async {
        tokio::time::sleep(START_DELAY).await;
        loop {
            let permit = conn_limit::acquire(kind).await;
            let arrival = port.accept_new().await;
            let connection = serve_one(arrival, port.returns(), startup.clone(), served.clone());
            // It ends when its client leaves, or the port is served or closed. The permit is not
            // needed while it waits for the real server, which takes one of its own.
            tokio::spawn(async move {
                let returned = connection.await;
                drop(permit);
                if let Some((stream, returns)) = returned {
                    let _ = returns.send(stream).await;
                }
            });
        }
    };
    served.run_until_cancelled(accepting).await;
}

/// Answers a probe, or returns the connection once the real server accepts.
async fn serve_one(
    arrival: AcceptedConnection,
    returns: mpsc::Sender<Stream>,
    startup: Arc<Startup>,
    served: CancellationToken,
) -> Option<(Stream, mpsc::Sender<Stream>)> {
    // A gateway would take a closed connection for a server that has no roles.
    let arrival = arrival.answering(Arc::new(|request| role_response(request, false)));
    // Probes offer both versions of HTTP, and gRPC clients only HTTP/2.
    let opened = arrival.open_preferring(Alpn::Http1).await;
    let mut stream = opened.inspect_err(|rejected| log_rejected(rejected, "client")).ok()?;
    let mut received = Vec::new();
    let mut rollout = startup.rollout.subscribe();
    loop {
        let may_be_probe = b"GET ".starts_with(&received[..received.len().min(4)]);
        if *rollout.borrow_and_update() != Rollout::None && !may_be_probe {
            return None;
        }
        let room = MAX_READ_BYTES.saturating_sub(received.len()) as u64;
        let is_silent = received.is_empty();
        let mut limited = (&mut stream).take(room);
        tokio::select! {
            biased;
            () = served.cancelled() => break,
            () = returns.closed() => return None,
            _ = rollout.changed() => 0,
            read = limited.read_buf(&mut received), if room > 0 => read.ok().filter(|count| *count > 0)?,
            // Without a read, nothing would show that the client has left.
            () = tokio::time::sleep(HEADER_TIMEOUT), if is_silent || room == 0 => return None,
        };
        if let Some((status, body)) = target_of(&received).and_then(|it| startup.response(it)) {
            let head = format!(
                "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\n\
                 X-Content-Type-Options: nosniff\r\nContent-Length: {}\r\n\
                 Connection: close\r\n\r\n",
                body.len()
            );
            let response = [head.into_bytes(), body].concat();
            let sending = async { stream.write_all(&response).await.and(stream.shutdown().await) };
            let _ = tokio::time::timeout(HEADER_TIMEOUT, sending).await;
            return None;
        }
    }
    stream.unread(&received);
    Some((stream, returns))
}

/// The path and query of a GET request of HTTP/1, once its head is complete.
fn target_of(received: &[u8]) -> Option<&str> {
    let head = &received[..memchr::memmem::find(received, b"\r\n\r\n")?];
    let target = head.strip_prefix(b"GET ")?.split(|byte| *byte == b' ').next()?;
    std::str::from_utf8(target).ok()
}

/// Makes `/readyz` say what the member waits for, on a port that is served before the clients are.
pub fn with_readyz(router: Router, startup: Arc<Startup>) -> Router {
    router.layer(axum::middleware::from_fn(move |request: Request, next: Next| {
        let excludes_checks = request.uri().query().is_some_and(|query| query.contains("exclude"));
        let is_probe = request.method() == Method::GET && request.uri().path() == "/readyz";
        let is_starting = !startup.finished.is_cancelled();
        let text = (is_starting && is_probe && !excludes_checks).then(|| startup.readyz());
        async move {
            match text {
                Some(text) => plain_text(StatusCode::SERVICE_UNAVAILABLE, text),
                None => next.run(request).await,
            }
        }
    }))
}
