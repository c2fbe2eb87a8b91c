//! The client: its login, and unary RPCs.
//!
//! The retry rules are those of etcd's client:
//!
//! | failure | what is sent again |
//! |---|---|
//! | no server has processed the request | everything |
//! | a learner rejects it, and there are other endpoints | everything |
//! | the token is stale | everything, after a new login |
//! | `Unavailable` | idempotent requests |

use crate::balancer::{Balancer, Connection, WhenDown, was_not_processed};
use crate::codec::{decode, encode, send};
use crate::connect::EndpointConnector;
use crate::error::{DEADLINE_EXCEEDED, NOT_FOR_LEARNERS, NoEndpoints, RpcError};
use crate::pb::{
    AuthenticateRequest, AuthenticateResponse, DeleteRangeRequest, DeleteRangeResponse,
    MemberListRequest, MemberListResponse, RangeRequest, RangeResponse, StatusRequest,
    StatusResponse, TxnRequest, TxnResponse,
};
use crate::rpc::{Method, method};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request};

/// The API version sent to servers, which count requests by it.
const API_VERSION: &str = "3.7";
/// Maximum attempts of a retryable RPC, and the delay between them.
pub(crate) const MAX_ATTEMPTS: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// A client. Clones share the connection.
pub type Client = Arc<ClientInner>;

/// The client's state. It connects lazily and reconnects after a failure.
pub struct ClientInner {
    pub(crate) balancer: Balancer,
    /// A client of [`Options::login_endpoints`].
    cluster: Option<Client>,
    pub(crate) dial_timeout: Duration,
    max_message_bytes: (usize, usize),
    user: User,
    token: Mutex<Option<String>>,
    on_failure: Option<FailureHook>,
}

/// The deadline of an RPC; `None` for no timeout.
pub type Deadline = Option<Instant>;

/// Is told of each failed attempt of a unary RPC. Attempts count from 0.
pub type FailureHook = Box<dyn Fn(Method, u32, &RpcError) + Send + Sync>;

/// The settings of a client.
pub struct Options {
    /// URLs, or hosts with ports. The first one decides on TLS for all.
    pub endpoints: Vec<String>,
    /// Opens the connections.
    pub connector: EndpointConnector,
    /// For a client of a single member: where it logs in if that member is a learner.
    pub login_endpoints: Vec<String>,
    /// The credentials.
    pub user: User,
    /// Timeout of [`ClientInner::log_in`]; zero for none.
    pub dial_timeout: Duration,
    /// Maximum size of a request and of a response.
    pub max_message_bytes: (usize, usize),
    /// Whether RPCs wait for an endpoint.
    pub when_down: WhenDown,
    /// For logging.
    pub on_failure: Option<FailureHook>,
}

impl Options {
    /// An anonymous client with etcdctl's defaults.
    pub fn new(endpoints: Vec<String>, connector: EndpointConnector) -> Self {
        Self {
            endpoints,
            connector,
            login_endpoints: Vec::new(),
            user: User::Anonymous,
            dial_timeout: Duration::from_secs(2),
            max_message_bytes: (2 << 20, i32::MAX as usize),
            when_down: WhenDown::Wait,
            on_failure: None,
        }
    }
}

/// A client's credentials.
#[derive(Clone, Debug, Default)]
pub enum User {
    /// None, apart from a client certificate.
    #[default]
    Anonymous,
    /// An auth token, which is never renewed.
    Token(String),
    /// A name and its password.
    Password(String, String),
}

impl ClientInner {
    /// Creates a client. One with credentials must [log in](Self::log_in) before a unary RPC.
    pub fn new(options: Options) -> Result<Client, NoEndpoints> {
        if options.endpoints.is_empty() {
            return Err(NoEndpoints);
        }
        let cluster = Self::new(Options {
            when_down: options.when_down,
            ..Options::new(options.login_endpoints, options.connector.clone())
        });
        Ok(Arc::new(Self {
            balancer: Balancer::new(&options.endpoints, options.connector, options.when_down),
            cluster: cluster.ok(),
            dial_timeout: options.dial_timeout,
            max_message_bytes: options.max_message_bytes,
            user: options.user,
            token: Mutex::default(),
            on_failure: options.on_failure,
        }))
    }

    /// The endpoints, as they were given.
    pub fn endpoints(&self) -> &[String] {
        self.balancer.endpoints()
    }

    /// Makes the next RPC prefer another endpoint.
    pub fn fail_over(&self) {
        self.balancer.fail_over();
    }

    /// The bytes that have arrived so far. They tell a slow link from a silent one.
    pub fn received_bytes(&self) -> u64 {
        self.balancer.received.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Connects to the first endpoint for HTTP/1.
    pub async fn dial_http(&self) -> io::Result<rusd_transport::Stream> {
        self.dial_http_at(&self.endpoints()[0]).await
    }

    /// Connects to an endpoint for HTTP/1.
    pub async fn dial_http_at(&self, endpoint: &str) -> io::Result<rusd_transport::Stream> {
        self.balancer.dial_http(endpoint).await
    }

    /// Logs in, if the client has credentials.
    pub fn log_in(&self) -> BoxFuture<'_, Result<(), RpcError>> {
        let deadline = (!self.dial_timeout.is_zero()).then(|| Instant::now() + self.dial_timeout);
        Box::pin(self.authenticate(deadline))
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
    pub(crate) async fn try_authenticate(
        &self,
        deadline: Deadline,
        attempt: u32,
        needs_leader: bool,
    ) -> Result<(), RpcError> {
        let request = match &self.user {
            User::Password(name, password) if !name.is_empty() && !password.is_empty() => {
                encode(&AuthenticateRequest { name: name.clone(), password: password.clone() })
            }
            User::Token(token) => {
                *self.token.lock() = Some(token.clone());
                return Ok(());
            }
            _ => return Ok(()),
        };
        let method = method::AUTHENTICATE;
        let mut response = self.try_call(method, &request, deadline, attempt, needs_leader).await;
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
            Ok(response) => Some(decode::<AuthenticateResponse>(response)?.token),
            Err(failure) if failure.is("etcdserver: authentication is not enabled") => None,
            Err(failure) => return Err(failure),
        };
        Ok(())
    }

    /// Sends a unary RPC, with retries.
    pub async fn call<Q: Message, A: Message + Default>(
        &self,
        method: Method,
        request: Q,
        deadline: Deadline,
    ) -> Result<A, RpcError> {
        Ok(decode(self.call_encoded(method, encode(&request), deadline).await?)?)
    }

    /// Asks a rusd member to fail `/readyz` for a minute, while it goes on serving. Other servers
    /// see only a status request. It is sent once.
    pub async fn request_drain(&self, deadline: Deadline) -> Result<(), RpcError> {
        self.call_marked("rusd-drain", method::STATUS, Bytes::new(), deadline).await.map(drop)
    }

    /// Reads even from a rusd member that has left service, so the result may be wrong. It is sent
    /// once.
    pub async fn range_unchecked(
        &self,
        request: &crate::pb::RangeRequest,
        deadline: Deadline,
    ) -> Result<crate::pb::RangeResponse, RpcError> {
        Ok(decode(
            self.call_marked("rusd-unchecked", method::RANGE, encode(request), deadline).await?,
        )?)
    }

    /// Sends one request with a header that only rusd knows.
    async fn call_marked(
        &self,
        header: &'static str,
        method: Method,
        body: Bytes,
        deadline: Deadline,
    ) -> Result<Bytes, RpcError> {
        let calling = async {
            let connection = self.balancer.connection().await?;
            let mut request = self.prepare(Request::new(body), false);
            request.metadata_mut().insert(header, "true".parse().expect("it is ASCII"));
            Some(send(self.grpc(&connection), method, request).await)
        };
        let sent = with_deadline(deadline, calling).await.ok().flatten();
        Ok(sent.ok_or_else(|| self.timed_out())??)
    }

    fn call_encoded(
        &self,
        method: Method,
        request: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Bytes, RpcError>> {
        Box::pin(async move {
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
        })
    }

    /// Returns once a failed RPC may be sent again, or with the error that ends it.
    pub(crate) async fn prepare_retry(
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
    pub(crate) fn is_unavailable(&self, failure: &RpcError) -> bool {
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
    async fn try_call(
        &self,
        method: Method,
        request: &Bytes,
        deadline: Deadline,
        attempt: u32,
        needs_leader: bool,
    ) -> Result<Bytes, RpcError> {
        let size = request.len();
        let limit = self.max_message_bytes.0;
        if size > limit {
            let text = format!("trying to send message larger than max ({size} vs. {limit})");
            return Err(self.report(method, attempt, RpcError::new(Code::ResourceExhausted, text)));
        }
        let mut used = None;
        let calling = async {
            loop {
                let connection = used.insert(self.balancer.connection().await?);
                let mut request = self.prepare(Request::new(request.clone()), needs_leader);
                if let Some(deadline) = deadline {
                    request.set_timeout(deadline.saturating_duration_since(Instant::now()));
                }
                match send(self.grpc(connection), method, request).await {
                    Err(status) if was_not_processed(&status) => {}
                    outcome => return Some(outcome),
                }
                connection.abandon();
                sleep(RETRY_DELAY).await;
            }
        };
        let failure = match with_deadline(deadline, calling).await {
            Ok(Some(Ok(response))) => return Ok(response),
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
    pub fn timed_out(&self) -> RpcError {
        let connect_error = self.balancer.last_error().map(Box::new);
        let text = match &connect_error {
            Some(error) => format!("latest balancer error: {error}"),
            None => DEADLINE_EXCEEDED.to_owned(),
        };
        RpcError { connect_error, ..RpcError::timed_out(text) }
    }

    fn report(&self, method: Method, attempt: u32, failure: RpcError) -> RpcError {
        if let Some(on_failure) = &self.on_failure {
            on_failure(method, attempt, &failure);
        }
        failure
    }

    pub(crate) fn grpc(&self, connection: &Connection) -> Grpc<Channel> {
        Grpc::new(connection.channel.clone())
            .max_decoding_message_size(self.max_message_bytes.1)
            .max_encoding_message_size(usize::MAX)
    }

    pub(crate) fn prepare<Q>(&self, mut request: Request<Q>, needs_leader: bool) -> Request<Q> {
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
        None => Ok(work.await),
    }
}

/// Typed wrappers of the common RPCs.
impl ClientInner {
    /// Reads keys.
    pub async fn range(
        &self,
        request: RangeRequest,
        deadline: Deadline,
    ) -> Result<RangeResponse, RpcError> {
        self.call(method::RANGE, request, deadline).await
    }

    /// Deletes keys.
    pub async fn delete(
        &self,
        request: DeleteRangeRequest,
        deadline: Deadline,
    ) -> Result<DeleteRangeResponse, RpcError> {
        self.call(method::DELETE_RANGE, request, deadline).await
    }

    /// Read-only txns are retried like other reads.
    pub async fn txn(
        &self,
        request: TxnRequest,
        deadline: Deadline,
    ) -> Result<TxnResponse, RpcError> {
        use crate::pb::request_op::Request;
        let reads = request
            .success
            .iter()
            .chain(&request.failure)
            .all(|op| matches!(op.request, Some(Request::RequestRange(_))));
        self.call(Method { is_retryable: reads, ..method::TXN }, request, deadline).await
    }

    /// The status of the member at the current endpoint.
    pub async fn status(&self, deadline: Deadline) -> Result<StatusResponse, RpcError> {
        self.call(method::STATUS, StatusRequest {}, deadline).await
    }

    /// The member list. A linearizable one needs a quorum.
    pub async fn members(
        &self,
        linearizable: bool,
        deadline: Deadline,
    ) -> Result<MemberListResponse, RpcError> {
        self.call(method::MEMBER_LIST, MemberListRequest { linearizable }, deadline).await
    }
}
