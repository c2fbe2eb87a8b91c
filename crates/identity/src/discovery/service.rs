//! gRPC client of the discovery service. It fails over between endpoints and retries indefinitely
//! with etcd's backoff, since the service may start later than the members that need it.

use futures::stream::{self, StreamExt};
use rusd_client::pb::{self, watch_request::RequestUnion};
use rusd_client::{
    Client, ClientInner, Deadline, EndpointConnector, KeepAlive, NoEndpoints, Options, Responses,
    RpcError, User, method, urls_of,
};
use rusd_config::{self as config, ConfigError, Registry};
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, Settings, TlsError};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum backoff in seconds is 2 to the power of this.
const MAX_BACKOFF_EXPONENT: u32 = 8;
/// What a keepalive timeout of zero means in gRPC.
const DEFAULT_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// gRPC's default. An entry of the registry is a few URLs.
const MAX_MESSAGE_BYTES: usize = 4 << 20;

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
    #[error("the auth token is not ASCII")]
    InvalidToken,
    #[error(transparent)]
    NoEndpoints(#[from] NoEndpoints),
    #[error(transparent)]
    Login(RpcError),
}

/// A client of the discovery service.
pub struct DiscoveryClient<'a> {
    settings: &'a Registry,
    client: Client,
    /// Number of consecutive failed requests.
    failures: u32,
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
        let timeout = settings.keepalive_timeout;
        let connector = EndpointConnector {
            keep_alive: KeepAlive {
                interval: settings.keepalive_time,
                timeout: if timeout.is_zero() { DEFAULT_KEEPALIVE_TIMEOUT } else { timeout },
                when_idle: false,
            },
            ..EndpointConnector::new(dialer(settings, has_tls)?)
        };
        let client = ClientInner::new(Options {
            user: user(settings)?,
            dial_timeout: settings.dial_timeout,
            max_message_bytes: (MAX_MESSAGE_BYTES, MAX_MESSAGE_BYTES),
            ..Options::new(urls_of(&settings.endpoints, has_tls), connector)
        })?;
        client.log_in().await.map_err(ServiceError::Login)?;
        Ok(Self { settings, client, failures: 0 })
    }

    fn deadline(&self) -> Deadline {
        Instant::now().checked_add(self.settings.request_timeout)
    }

    /// Waits with exponential backoff, and logs in again: authentication may be enabled by now.
    pub async fn back_off(&mut self, what: &str, failure: &RpcError) {
        self.failures = (self.failures + 1).min(MAX_BACKOFF_EXPONENT);
        let backoff = Duration::from_secs(1 << self.failures);
        tracing::warn!(
            error = %failure,
            ?backoff,
            reason = what,
            "retry connecting to discovery service"
        );
        tokio::time::sleep(backoff).await;
        self.client.fail_over();
        if let Err(error) = self.client.log_in().await {
            tracing::warn!(%error, "can't log in to the discovery service");
        }
    }

    /// Reads the keys from `key` up to `end`; with an empty `end` only that key.
    pub async fn read(&mut self, key: &str, end: &str) -> pb::RangeResponse {
        let request =
            pb::RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() };
        loop {
            match self.client.range(request.clone(), self.deadline()).await {
                Ok(response) => {
                    self.failures = 0;
                    return response;
                }
                Err(failure) => self.back_off("cluster status check", &failure).await,
            }
        }
    }

    /// Writes a key. A second write changes neither its value nor its place in the registry.
    pub async fn write(&mut self, key: &str, value: &str) {
        let request = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        let put = method::PUT.idempotent();
        while let Err(failure) =
            self.client.call::<_, pb::PutResponse>(put, request.clone(), self.deadline()).await
        {
            self.back_off("register member itself", &failure).await;
        }
        self.failures = 0;
    }

    /// Watches the keys from `key` up to `end`.
    pub async fn watch(
        &self,
        key: &str,
        end: &str,
        start_revision: i64,
    ) -> Result<Responses<pb::WatchResponse>, RpcError> {
        let create = pb::WatchCreateRequest {
            key: key.into(),
            range_end: end.into(),
            start_revision,
            ..Default::default()
        };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The watch closes with the request stream, so that stays open.
        let requests = stream::iter([create]).chain(stream::pending());
        self.client.stream(method::WATCH, requests, false, self.deadline()).await
    }
}

fn user(settings: &Registry) -> Result<User, ServiceError> {
    match (&settings.user_token, &settings.login) {
        (Some(token), _) if http::HeaderValue::from_str(token).is_err() => {
            Err(ServiceError::InvalidToken)
        }
        (Some(_), Some(_)) => Err(ServiceError::ConflictingCredentials),
        (Some(token), None) => Ok(User::Token(token.clone())),
        (None, Some(login)) => Ok(User::Password(login.name.clone(), login.password.clone())),
        (None, None) => Ok(User::Anonymous),
    }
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
