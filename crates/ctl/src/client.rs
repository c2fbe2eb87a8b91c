//! Creates clients from etcdctl's flags, and maps their errors to its log lines and exit codes.

pub use rusd_client::*;
pub use rusd_health::HttpResponse;

use crate::exit::{BAD_ARGS, Exit, FAILED, NO_CONNECTION, Outcome, fail};
use crate::log::{self, Logger};
use crate::settings::Settings;
use rusd_client::http1::{HttpError, MAX_PAGE_BYTES};
use rusd_transport::tls::{Connector, PairFiles, Settings as Tls};
use rusd_transport::{Dialer, Stream};
use std::io;
use std::sync::Arc;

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
    let client = create(settings, endpoints, logger, WhenDown::Wait)?;
    client.log_in().await.or_else(|failure| fail(NO_CONNECTION, failure))?;
    Ok(client)
}

/// Creates a client for one of rusd's own commands, which do not log failed attempts.
pub async fn quiet_client(settings: &Settings) -> Outcome<Client> {
    let client = unauthenticated_client(settings)?;
    let login = client.log_in().await;
    match login {
        Ok(()) => Ok(client),
        Err(failure) if failure.is_timeout => {
            fail(NO_CONNECTION, unreachable("log in", settings, &failure))
        }
        Err(failure) => {
            let endpoints = settings.endpoints.join(", ");
            fail(NO_CONNECTION, format!("cannot log in at {endpoints}: {failure}"))
        }
    }
}

/// Like [`quiet_client`], but the caller logs in.
pub fn unauthenticated_client(settings: &Settings) -> Outcome<Client> {
    create(settings, &settings.endpoints, log::SILENT, WhenDown::Wait)
}

/// Describes an RPC that no endpoint has answered. `action` completes "cannot".
pub fn unreachable(action: &str, settings: &Settings, failure: &RpcError) -> String {
    format!(
        "cannot {action} at {}: {}. `rusd status` shows which members are down",
        settings.endpoints.join(", "),
        failure.reason()
    )
}

/// Creates a client that examines one member, and does not wait for it if it is down.
pub async fn member_client(settings: &Settings, urls: &[String]) -> Result<Client, RpcError> {
    let client = create(settings, urls, log::SILENT, WhenDown::Fail)
        .map_err(|exit| RpcError::new(Code::InvalidArgument, exit.to_string()))?;
    client.log_in().await?;
    Ok(client)
}

fn create(
    settings: &Settings,
    endpoints: &[String],
    logger: Logger,
    when_down: WhenDown,
) -> Outcome<Client> {
    let others = settings.endpoints.iter().filter(|other| !endpoints.contains(other));
    let options = Options {
        endpoints: endpoints.to_vec(),
        connector: connector(settings)?,
        login_endpoints: others.cloned().collect(),
        user: settings.user.clone(),
        dial_timeout: settings.dial_timeout,
        max_message_bytes: settings.max_message_bytes,
        when_down,
        on_failure: endpoints.first().map(|first| log_failures(first, logger)),
    };
    ClientInner::new(options).or_else(|error| fail(NO_CONNECTION, error))
}

fn log_failures(endpoint: &str, logger: Logger) -> FailureHook {
    let address = endpoint.split_once("://").map_or(endpoint, |(_, address)| address);
    let target = format!("etcd-endpoints:///{address}");
    Box::new(move |method, attempt, failure| {
        let fields = [
            ("target", target.as_str().into()),
            ("method", method.path.into()),
            ("attempt", attempt.into()),
            ("error", failure.status().into()),
        ];
        log::warn(logger, "retrying of unary invoker failed", &fields);
    })
}

/// Loads the TLS files named by the flags.
pub fn connector(settings: &Settings) -> Outcome<EndpointConnector> {
    let secure = &settings.secure;
    let (certificate, key) = (&secure.certificate, &secure.key);
    if certificate.is_empty() != key.is_empty() {
        return fail(
            BAD_ARGS,
            format!("KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]"),
        );
    }
    let name = Some(secure.server_name.as_str()).filter(|name| !name.is_empty());
    let tls = Tls {
        client_pair: (!key.is_empty())
            .then(|| PairFiles { certificate: certificate.into(), key: key.into() }),
        trusted_ca: (!secure.ca_file.is_empty()).then(|| secure.ca_file.as_str().into()),
        insecure_skip_verify: secure.skips_verification,
        ..Tls::default()
    };
    let defaults_to_tls = tls != Tls::default() || name.is_some() || !secure.is_plaintext;
    let dialer = if tls == Tls::default() {
        Dialer::default()
    } else {
        match Connector::new(&tls) {
            Ok(connector) => Dialer::new(Arc::new(connector)),
            Err(error) => return fail(BAD_ARGS, error),
        }
    };
    let (interval, timeout) = settings.keep_alive;
    Ok(EndpointConnector {
        defaults_to_tls,
        keep_alive: KeepAlive { interval, timeout, when_idle: false },
        ..EndpointConnector::new(dialer.with_server_name(name).with_proxy(settings.proxy.clone()))
    })
}

/// Fetches a page. It is empty if the port serves only gRPC.
pub async fn http_get(stream: &mut Stream, path: &str) -> io::Result<HttpResponse> {
    match http1::get(stream, "localhost", path, MAX_PAGE_BYTES).await {
        Ok(response) => Ok(HttpResponse::read(&response)),
        Err(HttpError::Protocol(_)) => Ok(HttpResponse::default()),
        Err(HttpError::Io(error)) => Err(error),
        Err(error) => Err(io::Error::other(error)),
    }
}

impl From<RpcError> for Exit {
    fn from(failure: RpcError) -> Self {
        Self::Error(FAILED, failure.to_string())
    }
}
