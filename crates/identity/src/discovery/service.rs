//! gRPC client of the discovery service. It fails over between endpoints and retries indefinitely
//! with etcd's backoff, since the service may start later than the members that need it.

use crate::remote;
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use rusd_api::etcdserverpb as pb;
use rusd_config::{self as config, ConfigError, Registry};
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, Settings, TlsError};
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status, Streaming};

/// Delay before the next endpoint is tried, as in etcd's client.
const NEXT_ENDPOINT_DELAY: Duration = Duration::from_millis(25);
/// The maximum backoff in seconds is 2 to the power of this.
const MAX_BACKOFF_EXPONENT: u32 = 8;
/// grpc-go's minimum. etcd closes connections that ping too often.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout message of etcd's client.
const DEADLINE_EXCEEDED: &str = "context deadline exceeded";
/// The error for a login to a cluster without authentication, where no token is needed.
const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";

/// Permanent errors, which a retry can't fix.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum ServiceError {
    #[error(transparent)]
    HalfPair(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("Username/Password and Token configurations are mutually exclusive")]
    ConflictingCredentials,
    #[error("{0}")]
    Login(String),
}

/// A client of the discovery service.
pub struct DiscoveryClient<'a> {
    settings: &'a Registry,
    dialer: Dialer,
    /// The endpoint that is tried next comes first.
    urls: Vec<String>,
    client: Client,
    /// Number of consecutive failed requests.
    failures: u32,
}

/// One connection, and the auth token.
#[derive(Clone)]
struct Client {
    channel: Channel,
    token: Option<MetadataValue<Ascii>>,
}

impl Client {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }
}

impl<'a> DiscoveryClient<'a> {
    /// Reads the certificates, and logs in if a user is configured.
    pub async fn new(settings: &'a Registry) -> Result<Self, ServiceError> {
        let has_tls = !settings.insecure_transport
            || settings.skip_verify
            || [&settings.certificate, &settings.key, &settings.trusted_ca]
                .into_iter()
                .any(Option::is_some)
            || settings.server_name.is_some();
        let urls = remote::urls_of(&settings.endpoints, has_tls);
        let dialer = dialer(settings, has_tls)?;
        let token = settings.user_token.as_deref().map(token_header).transpose()?;
        if token.is_some() && settings.login.is_some() {
            return Err(ServiceError::ConflictingCredentials);
        }
        let client = Client { channel: channel(settings, &dialer, &urls), token };
        let mut service = Self { settings, dialer, urls, client, failures: 0 };
        service.log_in().await?;
        Ok(service)
    }

    /// Gets an auth token, if a user is configured.
    async fn log_in(&mut self) -> Result<(), ServiceError> {
        let Some(login) = &self.settings.login else { return Ok(()) };
        let request =
            pb::AuthenticateRequest { name: login.name.clone(), password: login.password.clone() };
        let pending = self.call_with_failover(limit(self.settings.dial_timeout), async |client| {
            AuthClient::new(client.channel.clone()).authenticate(request.clone()).await
        });
        self.client.token = match pending.await {
            Ok(response) => Some(token_header(&response.token)?),
            Err(status) if status.message() == AUTH_NOT_ENABLED => None,
            Err(status) => return Err(ServiceError::Login(status.message().into())),
        };
        Ok(())
    }

    /// Sends a request, failing over to the next endpoint when one is unavailable.
    async fn call_with_failover<T>(
        &mut self,
        limit: Duration,
        call: impl AsyncFn(&Client) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let attempts = async {
            loop {
                match call(&self.client).await {
                    Err(status) if status.code() == Code::Unavailable => {
                        tracing::debug!(endpoint = self.urls[0], %status, "discovery service endpoint unavailable");
                        tokio::time::sleep(NEXT_ENDPOINT_DELAY).await;
                        self.next_endpoint();
                    }
                    response => return response.map(Response::into_inner),
                }
            }
        };
        tokio::time::timeout(limit, attempts)
            .await
            .unwrap_or_else(|_| Err(Status::deadline_exceeded(DEADLINE_EXCEEDED)))
    }

    /// Switches to the next endpoint.
    fn next_endpoint(&mut self) {
        self.urls.rotate_left(1);
        self.client.channel = channel(self.settings, &self.dialer, &self.urls);
    }

    /// Retries until the request succeeds. `what` names it in the log.
    async fn retry<T>(
        &mut self,
        what: &str,
        call: impl AsyncFn(&Client) -> Result<Response<T>, Status>,
    ) -> T {
        loop {
            match self.call_with_failover(self.settings.request_timeout, &call).await {
                Ok(response) => {
                    self.failures = 0;
                    return response;
                }
                Err(status) => self.back_off(what, &status).await,
            }
        }
    }

    /// Waits with exponential backoff, and logs in again, since tokens expire.
    pub async fn back_off(&mut self, what: &str, status: &Status) {
        self.failures = (self.failures + 1).min(MAX_BACKOFF_EXPONENT);
        let backoff = Duration::from_secs(1 << self.failures);
        tracing::warn!(
            error = status.message(),
            ?backoff,
            reason = what,
            "retry connecting to discovery service"
        );
        tokio::time::sleep(backoff).await;
        self.next_endpoint();
        if let Err(error) = self.log_in().await {
            tracing::warn!(%error, "can't log in to the discovery service");
        }
    }

    /// Reads the keys from `key` up to `end`; with an empty `end` only that key.
    pub async fn read(&mut self, key: &str, end: &str) -> pb::RangeResponse {
        let request = pb::RangeRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            ..Default::default()
        };
        self.retry("cluster status check", async |client| {
            KvClient::new(client.channel.clone()).range(client.request(request.clone())).await
        })
        .await
    }

    /// Writes a key. A duplicate write is harmless here.
    pub async fn write(&mut self, key: &str, value: &str) {
        let request = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..Default::default()
        };
        self.retry("register member itself", async |client| {
            KvClient::new(client.channel.clone()).put(client.request(request.clone())).await
        })
        .await;
    }

    /// Watches the keys from `key` up to `end`.
    pub async fn watch(
        &self,
        key: &str,
        end: &str,
        start_revision: i64,
    ) -> Result<Streaming<pb::WatchResponse>, Status> {
        let create = pb::WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            start_revision,
            ..Default::default()
        };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The watch closes with the request stream, so that stays open.
        let requests =
            futures::StreamExt::chain(futures::stream::iter([create]), futures::stream::pending());
        let request = self.client.request(requests);
        WatchClient::new(self.client.channel.clone()).watch(request).await.map(Response::into_inner)
    }
}

/// Zero means no timeout.
fn limit(timeout: Duration) -> Duration {
    if timeout.is_zero() { Duration::MAX } else { timeout }
}

fn token_header(token: &str) -> Result<MetadataValue<Ascii>, ServiceError> {
    MetadataValue::try_from(token)
        .map_err(|_| ServiceError::Login("the auth token is not ASCII".into()))
}

fn dialer(settings: &Registry, has_tls: bool) -> Result<Dialer, ServiceError> {
    let pair = config::pair(settings.certificate.clone(), settings.key.clone())?;
    let dialer = match has_tls {
        true => Dialer::new(Arc::new(Connector::new(&Settings {
            client_pair: pair,
            trusted_ca: settings.trusted_ca.clone(),
            insecure_skip_verify: settings.skip_verify,
            ..Settings::default()
        })?)),
        false => Dialer::default(),
    };
    Ok(dialer.with_server_name(settings.server_name.as_deref()))
}

fn channel(settings: &Registry, dialer: &Dialer, urls: &[String]) -> Channel {
    let mut endpoint = Endpoint::from_static("http://localhost");
    if !settings.keepalive_time.is_zero() {
        endpoint =
            endpoint.http2_keep_alive_interval(settings.keepalive_time.max(MIN_KEEPALIVE_INTERVAL));
    }
    if !settings.keepalive_timeout.is_zero() {
        endpoint = endpoint.keep_alive_timeout(settings.keepalive_timeout);
    }
    remote::channel(&endpoint, dialer.clone(), vec![urls[0].clone()], limit(settings.dial_timeout))
}
