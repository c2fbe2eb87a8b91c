//! A minimal etcd client with retries and failover. Its errors match those of etcd's Go client.
//!
//! | file | contents |
//! |---|---|
//! | `connect.rs` | endpoints, TLS, connection racing, failover |
//! | `rpc.rs` | the RPC table and typed wrappers |
//! | `watch.rs` | watches that resume after a reconnect |
//! | `lease.rs` | lease keep-alive and sessions |
//! | `http1.rs` | HTTP/1 requests, for metrics |
//! | `error.rs` | errors |

mod connect;
mod error;
mod http1;
mod lease;
mod rpc;
mod watch;

pub use connect::EndpointConnector;
pub use error::{
    COMPACTED, DEADLINE_EXCEEDED, LEASE_NOT_FOUND, PERMISSION_DENIED, ROOT_ROLE_NOT_GRANTED,
    RpcError, TOO_LARGE, TOO_MANY_OPS,
};
pub use http1::{HttpResponse, http_get};
pub use lease::{Session, keep_alive};
pub use rpc::{method, prefix_end};
pub use watch::{WatchStream, Watcher};

use crate::exit::{NO_CONNECTION, Outcome, fail};
use crate::log::{self, Logger};
use crate::pb::{AuthenticateRequest, AuthenticateResponse};
use crate::settings::{Settings, User};
use connect::Connection;
use futures::{Stream, future};
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use prost::Message;
use rpc::Method;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Request, Streaming};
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
    pub endpoints: Vec<String>,
    connector: EndpointConnector,
    keep_alive: (Duration, Duration),
    dial_timeout: Duration,
    max_message_bytes: (usize, usize),
    user: User,
    connection: tokio::sync::Mutex<Option<Arc<Connection>>>,
    token: Mutex<Option<String>>,
    last_error: Mutex<Option<String>>,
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
    let connector = EndpointConnector::new(&settings.secure)?;
    if endpoints.is_empty() {
        return fail(NO_CONNECTION, "etcdclient: no available endpoints");
    }
    let client = Arc::new(ClientInner {
        endpoints: endpoints.to_vec(),
        connector,
        keep_alive: settings.keep_alive,
        dial_timeout: settings.dial_timeout,
        max_message_bytes: settings.max_message_bytes,
        user: settings.user.clone(),
        connection: tokio::sync::Mutex::default(),
        token: Mutex::default(),
        last_error: Mutex::default(),
        logger,
    });
    let deadline = Some(settings.dial_timeout)
        .filter(|timeout| !timeout.is_zero())
        .map(|timeout| Instant::now() + timeout);
    match client.authenticate(deadline).await {
        Ok(()) => Ok(client),
        Err(failure) => fail(NO_CONNECTION, failure),
    }
}

impl ClientInner {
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

    /// Requests an auth token from one endpoint. None is needed if authentication is disabled.
    async fn try_authenticate(
        &self,
        deadline: Deadline,
        attempt: u32,
        needs_leader: bool,
    ) -> Result<(), RpcError> {
        let token = match &self.user {
            User::Token(token) => Some(token.clone()),
            User::Password(name, password) if !name.is_empty() && !password.is_empty() => {
                let request =
                    AuthenticateRequest { name: name.clone(), password: password.clone() };
                match self
                    .try_call::<_, AuthenticateResponse>(
                        method::AUTHENTICATE,
                        &request,
                        deadline,
                        attempt,
                        needs_leader,
                    )
                    .await
                {
                    Ok(response) => Some(response.token),
                    Err(failure) if failure.is("etcdserver: authentication is not enabled") => None,
                    Err(failure) => return Err(failure),
                }
            }
            _ => None,
        };
        *self.token.lock() = token;
        Ok(())
    }

    /// Sends a unary RPC. If the endpoint is unavailable, fails over, provided that the request was
    /// not sent yet or is idempotent.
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
        let mut last = None;
        for attempt in 0..MAX_ATTEMPTS {
            if attempt > 0 {
                sleep(RETRY_DELAY).await;
            }
            let failure = match self.try_call(method, &request, deadline, attempt, false).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            if failure.is_timeout {
                return Err(failure);
            }
            if self.is_token_stale(&failure) {
                self.authenticate(deadline).await?;
            } else if !(self.is_from_learner(&failure)
                || method.is_retryable && failure.code == Code::Unavailable)
            {
                return Err(failure);
            }
            last = Some(failure);
        }
        Err(last.expect("at least one attempt was made"))
    }

    /// Whether a learner rejected the RPC and there are other endpoints.
    fn is_from_learner(&self, failure: &RpcError) -> bool {
        failure.is("etcdserver: rpc not supported for learner") && self.endpoints.len() > 1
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
                let connection = used.insert(self.connection().await);
                let mut request = self.prepare(Request::new(request.clone()), needs_leader);
                if let Some(deadline) = deadline {
                    request.set_timeout(deadline.saturating_duration_since(Instant::now()));
                }
                let grpc = tonic::client::Grpc::new(connection.channel.clone());
                let mut grpc = grpc
                    .max_decoding_message_size(self.max_message_bytes.1)
                    .max_encoding_message_size(usize::MAX);
                grpc.ready()
                    .await
                    .map_err(|error| tonic::Status::unavailable(error.to_string()))?;
                match grpc
                    .unary(
                        request,
                        PathAndQuery::from_static(method.path),
                        ProstCodec::<Q, A>::default(),
                    )
                    .await
                {
                    Err(status) if connect::was_never_sent(&status) => connection.abandon(),
                    outcome => return outcome,
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let outcome = with_deadline(deadline, calling).await;
        let failure = match outcome {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            // tonic enforces the deadline too.
            Ok(Err(status))
                if deadline.is_some_and(|deadline| Instant::now() + RETRY_DELAY >= deadline) =>
            {
                match RpcError::from(status) {
                    failure if matches!(failure.code, Code::DeadlineExceeded | Code::Cancelled) => {
                        RpcError::timed_out(self.waited_for())
                    }
                    failure => failure,
                }
            }
            Ok(Err(status)) => status.into(),
            Err(_) => RpcError::timed_out(self.waited_for()),
        };
        if let Some(connection) =
            used.filter(|_| failure.is_timeout || self.is_unavailable(&failure))
        {
            connection.abandon();
        }
        Err(self.report(method, attempt, failure))
    }

    /// What an RPC was waiting for when its deadline expired.
    fn waited_for(&self) -> String {
        let last = self.last_error.lock().clone();
        last.map_or_else(
            || error::DEADLINE_EXCEEDED.to_owned(),
            |error| format!("latest balancer error: {error}"),
        )
    }

    fn report(&self, method: Method, attempt: u32, failure: RpcError) -> RpcError {
        let target = self.endpoints[0]
            .split_once("://")
            .map_or(&self.endpoints[0][..], |(_, address)| address);
        let fields = [
            ("target", format!("etcd-endpoints:///{target}").into()),
            ("method", method.path.into()),
            ("attempt", attempt.into()),
            ("error", failure.status().into()),
        ];
        log::warn(self.logger, "retrying of unary invoker failed", &fields);
        failure
    }

    async fn connection(&self) -> Arc<Connection> {
        let mut current = self.connection.lock().await;
        match &*current {
            Some(connection) if !connection.is_abandoned() => connection.clone(),
            abandoned => {
                let connection = self.connect(abandoned.as_deref()).await;
                self.last_error.lock().take();
                current.insert(Arc::new(connection)).clone()
            }
        }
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

    /// Opens a streaming RPC. `requests` may continue for as long as the responses. With
    /// `needs_leader` the server closes the stream when it has no leader. After an `Unavailable`
    /// error the caller may retry, which reaches another endpoint.
    pub async fn stream<Q, A>(
        &self,
        method: Method,
        requests: impl Stream<Item = Q> + Send + 'static,
        needs_leader: bool,
    ) -> Result<Streaming<A>, RpcError>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let retryable =
            |failure: RpcError| match failure.is_timeout || self.is_unavailable(&failure) {
                true => RpcError { code: Code::Unavailable, ..failure },
                false => failure,
            };
        // The token may have expired while the previous stream was open.
        let deadline = Instant::now() + self.dial_timeout.max(Duration::from_secs(1));
        self.try_authenticate(Some(deadline), 0, needs_leader).await.map_err(retryable)?;
        let connection = self.connection().await;
        let request = self.prepare(Request::new(requests), needs_leader);
        let mut grpc = tonic::client::Grpc::new(connection.channel.clone())
            .max_decoding_message_size(self.max_message_bytes.1);
        let opened = match grpc.ready().await {
            Ok(()) => {
                grpc.streaming(
                    request,
                    PathAndQuery::from_static(method.path),
                    ProstCodec::<Q, A>::default(),
                )
                .await
            }
            Err(error) => Err(tonic::Status::unavailable(error.to_string())),
        };
        let opened =
            opened.map(tonic::Response::into_inner).map_err(|status| retryable(status.into()));
        if opened.as_ref().is_err_and(|failure| failure.code == Code::Unavailable) {
            connection.abandon();
        }
        opened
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
