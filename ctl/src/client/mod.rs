//! A minimal etcd client with retries and failover. Its errors match those of etcd's Go client.
//!
//! | file | contents |
//! |---|---|
//! | `balancer.rs` | the choice of an endpoint, and failover |
//! | `connect.rs`, `preface.rs` | a connection to one endpoint, and when it is ready |
//! | `rpc.rs` | the RPC table and typed wrappers |
//! | `stream.rs` | streaming RPCs |
//! | `watch.rs` | watches that resume after a reconnect |
//! | `lease.rs` | lease keep-alive and sessions |
//! | `http1.rs` | HTTP/1 requests, for metrics |
//! | `error.rs` | errors |
//!
//! The retry rules are those of etcd's client:
//!
//! | failure | what is sent again |
//! |---|---|
//! | no server has processed the request | everything |
//! | a learner rejects it, and there are other endpoints | everything |
//! | the token is stale | everything, after a new login |
//! | `Unavailable` | idempotent requests |

mod balancer;
mod connect;
mod error;
mod http1;
mod lease;
mod preface;
mod rpc;
mod stream;
mod watch;

pub use connect::EndpointConnector;
pub use error::{
    COMPACTED, DEADLINE_EXCEEDED, LEASE_NOT_FOUND, NO_RESPONSE, NOT_FOR_LEARNERS,
    PERMISSION_DENIED, ROOT_ROLE_NOT_GRANTED, RpcError, TOO_LARGE, TOO_MANY_OPS,
};
pub use http1::{HttpResponse, http_get};
pub use lease::{Session, keep_alive};
pub use rpc::{method, prefix_end};
pub use watch::{WatchStream, Watcher};

use crate::exit::{Exit, NO_CONNECTION, Outcome, fail};
use crate::log::{self, Logger};
use crate::pb::{AuthenticateRequest, AuthenticateResponse};
use crate::settings::{Settings, User};
use balancer::{Balancer, Connection, WhenDown, was_not_processed};
use futures::future;
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use prost::Message;
use rpc::Method;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

/// The API version sent to servers, which count requests by it.
const API_VERSION: &str = "3.7";
/// Maximum attempts of a retryable RPC, and the delay between them.
const MAX_ATTEMPTS: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// A client. Clones share the connection.
pub type Client = Arc<ClientInner>;

/// The client's state. It connects lazily and reconnects after a failure.
pub struct ClientInner {
    balancer: Balancer,
    /// For a client of a single member: the command's endpoints, where it logs in if that member is
    /// a learner.
    cluster: Option<Box<ClientInner>>,
    dial_timeout: Duration,
    max_message_bytes: (usize, usize),
    user: User,
    token: Mutex<Option<String>>,
    logger: Logger,
}

/// The deadline of an RPC; `None` for no timeout.
pub type Deadline = Option<Instant>;

/// Creates a client and authenticates.
pub async fn client(settings: &Settings) -> Outcome<Client> {
    client_of(settings, &settings.endpoints, log::CLIENT).await
}

/// Creates a client for specific endpoints.
pub async fn client_of(
    settings: &Settings,
    endpoints: &[String],
    logger: Logger,
) -> Outcome<Client> {
    let client = ClientInner::new(settings, endpoints, logger, WhenDown::Wait)?;
    client.log_in().await.or_else(|failure| fail(NO_CONNECTION, failure))
}

/// Creates a client for one of rusd's own commands, which do not log failed attempts.
pub async fn quiet_client(settings: &Settings) -> Outcome<Client> {
    let client = ClientInner::new(settings, &settings.endpoints, log::SILENT, WhenDown::Wait)?;
    client.log_in().await.or_else(|failure| match failure.is_timeout {
        true => fail(NO_CONNECTION, unreachable("log in", settings, &failure)),
        false => fail(NO_CONNECTION, failure),
    })
}

/// Describes an RPC that no endpoint has answered. `action` completes "cannot".
pub fn unreachable(action: &str, settings: &Settings, failure: &RpcError) -> String {
    format!(
        "cannot {action} at {}: {}. `rusd status` shows which members are down",
        settings.endpoints.join(", "),
        failure.reason()
    )
}

/// Creates a client that examines one member, and does not wait for it if it is down. The error is
/// a short reason.
pub async fn member_client(settings: &Settings, urls: &[String]) -> Result<Client, String> {
    match ClientInner::new(settings, urls, log::SILENT, WhenDown::Fail) {
        Ok(client) => client.log_in().await.map_err(|failure| failure.reason()),
        Err(Exit::Error(_, why) | Exit::Usage(why)) => Err(why),
        Err(Exit::Reported(_)) => Err(NO_RESPONSE.into()),
    }
}

impl ClientInner {
    fn new(
        settings: &Settings,
        endpoints: &[String],
        logger: Logger,
        when_down: WhenDown,
    ) -> Outcome<Self> {
        let connector = EndpointConnector::new(settings)?;
        if endpoints.is_empty() {
            return fail(NO_CONNECTION, "etcdclient: no available endpoints");
        }
        let of = |endpoints: &[String], logger: Logger| Self {
            balancer: Balancer::new(endpoints, connector.clone(), when_down),
            cluster: None,
            dial_timeout: settings.dial_timeout,
            max_message_bytes: settings.max_message_bytes,
            user: settings.user.clone(),
            token: Mutex::default(),
            logger,
        };
        let others: Vec<String> =
            settings.endpoints.iter().filter(|other| !endpoints.contains(other)).cloned().collect();
        let cluster = (!others.is_empty()).then(|| Box::new(of(&others, log::SILENT)));
        Ok(Self { cluster, ..of(endpoints, logger) })
    }

    pub fn endpoints(&self) -> &[String] {
        self.balancer.endpoints()
    }

    /// Connects to the first endpoint for HTTP/1.
    pub async fn dial_http(&self) -> io::Result<rusd_transport::Stream> {
        self.dial_http_at(&self.endpoints()[0]).await
    }

    /// Connects to an endpoint for HTTP/1.
    pub async fn dial_http_at(&self, endpoint: &str) -> io::Result<rusd_transport::Stream> {
        self.balancer.dial_http(endpoint).await
    }

    /// The first login, within `--dial-timeout`.
    async fn log_in(self) -> Result<Client, RpcError> {
        let deadline = (!self.dial_timeout.is_zero()).then(|| Instant::now() + self.dial_timeout);
        self.authenticate(deadline).await?;
        Ok(Arc::new(self))
    }

    /// Obtains an auth token from any endpoint that can issue one.
    async fn authenticate(&self, deadline: Deadline) -> Result<(), RpcError> {
        let mut attempt = 0;
        loop {
            match self.try_authenticate(deadline, attempt, false).await {
                Err(failure) if self.is_unavailable(&failure) && attempt + 1 < MAX_ATTEMPTS => {
                    sleep(RETRY_DELAY).await
                }
                outcome => return outcome,
            }
            attempt += 1;
        }
    }

    /// Requests an auth token once. None is needed if authentication is disabled.
    async fn try_authenticate(
        &self,
        deadline: Deadline,
        attempt: u32,
        needs_leader: bool,
    ) -> Result<(), RpcError> {
        let request = match &self.user {
            User::Password(name, password) if !name.is_empty() && !password.is_empty() => {
                AuthenticateRequest { name: name.clone(), password: password.clone() }
            }
            User::Token(token) => {
                *self.token.lock() = Some(token.clone());
                return Ok(());
            }
            _ => return Ok(()),
        };
        let method = method::AUTHENTICATE;
        let mut response: Result<AuthenticateResponse, RpcError> =
            self.try_call(method, &request, deadline, attempt, needs_leader).await;
        // Learners issue no tokens, but accept those of their cluster.
        if let Some(cluster) = &self.cluster
            && response.as_ref().is_err_and(|failure| failure.is(NOT_FOR_LEARNERS))
        {
            response = match cluster.try_call(method, &request, deadline, 0, false).await {
                Err(other) if cluster.is_unavailable(&other) => {
                    Err(RpcError { code: Code::Unavailable, ..other })
                }
                response => response,
            };
        }
        *self.token.lock() = match response {
            Ok(response) => Some(response.token),
            Err(failure) if failure.is("etcdserver: authentication is not enabled") => None,
            Err(failure) => return Err(failure),
        };
        Ok(())
    }

    /// Sends a unary RPC, with retries.
    pub async fn call<Q, A>(
        &self,
        method: Method,
        request: Q,
        deadline: Deadline,
    ) -> Result<A, RpcError>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let mut attempt = 0;
        loop {
            match self.try_call(method, &request, deadline, attempt, false).await {
                Err(failure) if attempt + 1 < MAX_ATTEMPTS => {
                    self.prepare_retry(method, failure, deadline).await?
                }
                outcome => return outcome,
            }
            attempt += 1;
        }
    }

    /// Returns once a failed RPC may be sent again, or with the error that ends it.
    async fn prepare_retry(
        &self,
        method: Method,
        failure: RpcError,
        deadline: Deadline,
    ) -> Result<(), RpcError> {
        if self.is_token_stale(&failure) {
            self.authenticate(deadline).await?;
        } else if !(self.is_from_learner(&failure)
            || method.is_retryable && failure.code == Code::Unavailable)
        {
            return Err(failure);
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }

    /// Whether a learner rejected the RPC and there are other endpoints.
    fn is_from_learner(&self, failure: &RpcError) -> bool {
        failure.is(NOT_FOR_LEARNERS) && self.endpoints().len() > 1
    }

    /// Whether this endpoint cannot serve the RPC, though another might.
    fn is_unavailable(&self, failure: &RpcError) -> bool {
        failure.code == Code::Unavailable || self.is_from_learner(failure)
    }

    fn is_token_stale(&self, failure: &RpcError) -> bool {
        let has_password = matches!(&self.user, User::Password(..));
        match &failure.text[..] {
            "etcdserver: user name is empty" => has_password && self.token.lock().is_some(),
            "etcdserver: invalid auth token" | "etcdserver: revision of auth store is old" => {
                !matches!(self.user, User::Token(_))
            }
            _ => false,
        }
    }

    /// Makes one attempt. If the endpoint is unavailable or times out, the next RPC fails over.
    async fn try_call<Q, A>(
        &self,
        method: Method,
        request: &Q,
        deadline: Deadline,
        attempt: u32,
        needs_leader: bool,
    ) -> Result<A, RpcError>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let (size, limit) = (request.encoded_len(), self.max_message_bytes.0);
        if size > limit {
            let text = format!("trying to send message larger than max ({size} vs. {limit})");
            return Err(self.report(
                method,
                attempt,
                RpcError { code: Code::ResourceExhausted, text, is_timeout: false },
            ));
        }
        let mut used = None;
        let calling = async {
            loop {
                let connection = used.insert(self.balancer.connection().await?);
                let mut request = self.prepare(Request::new(request.clone()), needs_leader);
                if let Some(deadline) = deadline {
                    request.set_timeout(deadline.saturating_duration_since(Instant::now()));
                }
                let mut grpc = self.grpc(connection);
                if grpc.ready().await.is_ok() {
                    let path = PathAndQuery::from_static(method.path);
                    match grpc.unary(request, path, ProstCodec::<Q, A>::default()).await {
                        Err(status) if was_not_processed(&status) => {}
                        outcome => return Some(outcome),
                    }
                }
                connection.abandon();
                sleep(RETRY_DELAY).await;
            }
        };
        let failure = match with_deadline(deadline, calling).await {
            Ok(Some(Ok(response))) => return Ok(response.into_inner()),
            Ok(Some(Err(status))) => {
                let failure = RpcError::from(status);
                // tonic enforces the deadline too.
                let is_late = deadline.is_some_and(|end| Instant::now() + RETRY_DELAY >= end);
                let is_cut = matches!(failure.code, Code::DeadlineExceeded | Code::Cancelled);
                if is_late && is_cut { self.timed_out() } else { failure }
            }
            Ok(None) | Err(_) => self.timed_out(),
        };
        if let Some(connection) =
            used.filter(|_| failure.is_timeout || self.is_unavailable(&failure))
        {
            connection.abandon();
        }
        Err(self.report(method, attempt, failure))
    }

    /// The error of an RPC that got no connection, or no response in time.
    fn timed_out(&self) -> RpcError {
        RpcError::timed_out(self.balancer.last_error().map_or_else(
            || DEADLINE_EXCEEDED.to_owned(),
            |error| format!("latest balancer error: {error}"),
        ))
    }

    fn report(&self, method: Method, attempt: u32, failure: RpcError) -> RpcError {
        let first = &self.endpoints()[0];
        let target = first.split_once("://").map_or(&first[..], |(_, address)| address);
        let fields = [
            ("target", format!("etcd-endpoints:///{target}").into()),
            ("method", method.path.into()),
            ("attempt", attempt.into()),
            ("error", failure.status().into()),
        ];
        log::warn(self.logger, "retrying of unary invoker failed", &fields);
        failure
    }

    fn grpc(&self, connection: &Connection) -> Grpc<Channel> {
        Grpc::new(connection.channel.clone())
            .max_decoding_message_size(self.max_message_bytes.1)
            .max_encoding_message_size(usize::MAX)
    }

    fn prepare<Q>(&self, mut request: Request<Q>, needs_leader: bool) -> Request<Q> {
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", API_VERSION.parse().expect("it is ASCII"));
        if let Some(token) = self.token.lock().as_ref().and_then(|token| token.parse().ok()) {
            metadata.insert("token", token);
        }
        if needs_leader {
            metadata.insert("hasleader", "true".parse().expect("it is ASCII"));
        }
        request
    }
}

/// Runs a future with an optional deadline.
pub async fn with_deadline<T>(
    deadline: Deadline,
    work: impl Future<Output = T>,
) -> Result<T, tokio::time::error::Elapsed> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await,
        None => future::FutureExt::map(work, Ok).await,
    }
}
