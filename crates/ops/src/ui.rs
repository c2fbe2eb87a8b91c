//! `rusd ui`: a read-only reverse proxy for a member's web UI. It holds the client's certificate
//! and password, so that the browser needs neither.
//!
//! Every path begins with a random token. Unlike a cookie, that is not sent to other ports of this
//! host, and the UI sends no referrer.

use crate::status::{LocalConnection, local};
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rusd_client::http1::HttpError;
use rusd_client::{EndpointConnector, User};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Command, DEFAULT_COMMAND, Flag, FlagKind};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::{NativeCommand, USAGE_ERROR};
use rusd_ctl::print::{stderr_line, stdout};
use rusd_ctl::settings::Settings;
use serde_json::{Value, json};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// The gateway's routes that the UI needs. None of them changes a key or a setting.
const READ_ROUTES: [&str; 15] = [
    "auth/authenticate",
    "auth/role/get",
    "auth/role/list",
    "auth/status",
    "auth/user/get",
    "auth/user/list",
    "kv/range",
    "lease/leases",
    "lease/timetolive",
    "rusd/clients",
    "rusd/limits/list",
    "rusd/overview",
    "rusd/prefixes",
    "rusd/recent",
    "rusd/search",
];
/// Before a path, this asks the member to take the user from the certificate. It needs HTTP/2. A
/// member responds with 404 if the certificate names no user.
const AS_CERTIFICATE: &str = "/rusd.ui.AsCertificate";
const ABOUT: &str = "/ui/about.json";
/// Two of the largest values, in base64.
const MAX_BODY_BYTES: usize = 96 << 20;
/// For a response to begin. The UI gives up after 15 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(13);
/// The errors after which a new login helps.
const LOGIN_ERRORS: [&str; 3] =
    ["user name is empty", "invalid auth token", "revision of auth store is old"];

static UI: Command = Command {
    usage: "ui",
    about: "Serve a member's web UI on this machine, read-only",
    details: "Prints a URL on 127.0.0.1, and serves it until it is interrupted. The browser needs no\n\
              certificate. Whoever has the URL can read what these credentials can read.\n\n\
              Without endpoints it uses the member on this host. With authentication enabled, the UI\n\
              acts as --user, or else as the user that --cert names, or else asks for a password.",
    examples: "rusd ui",
    flags: &[Flag::new("port", FlagKind::Int, "0", "Port to listen on; by default a free one")],
    ..DEFAULT_COMMAND
};

/// `rusd ui`. `find_local` is called if the arguments and the environment name no endpoints.
pub fn command(find_local: fn() -> Option<LocalConnection>) -> NativeCommand {
    NativeCommand::new(&UI, move |mut call| {
        local::apply_by_default(&mut call, find_local);
        Box::pin(serve(call))
    })
}

async fn serve(mut call: Invocation) -> Outcome {
    let (Ok(port), []) = (u16::try_from(call.flags.int("port")), &call.args[..]) else {
        return fail(USAGE_ERROR, "ui takes no arguments, and a --port of at most 65535");
    };
    let settings = call.settings().await?;
    let proxy = Proxy {
        connector: rusd_ctl::client::connector(&settings)?,
        settings,
        path_token: rand::random(),
        endpoint: AtomicUsize::new(0),
        auth_token: Mutex::default(),
    };
    let run = async {
        proxy.about().await?;
        proxy.log_in(None).await?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let url = format!("http://{}/{:032x}/ui\n", listener.local_addr()?, proxy.path_token);
        stdout(url.as_bytes());
        stderr_line(format_args!("The URL gives read access; keep it private. Ctrl-C stops."));
        axum::serve(listener, Router::new().fallback(respond).with_state(Arc::new(proxy))).await
    };
    run.await.or_else(|error| fail(FAILED, format!("cannot serve the web UI: {error}")))
}

struct Proxy {
    settings: Settings,
    connector: EndpointConnector,
    path_token: u128,
    /// Selects the endpoint in use, and advances when that fails.
    endpoint: AtomicUsize,
    auth_token: Mutex<Option<HeaderValue>>,
}

async fn respond(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let parts = head.uri.path().strip_prefix('/').and_then(|rest| rest.split_at_checked(32));
    // As numbers they are compared in constant time.
    let is_own = |token| u128::from_str_radix(token, 16) == Ok(proxy.path_token);
    let Some((_, path)) = parts.filter(|(token, _)| is_own(*token)) else {
        return (StatusCode::FORBIDDEN, "Open the URL that `rusd ui` has printed.\n")
            .into_response();
    };
    if head.headers.get(header::ORIGIN).is_some_and(|origin| {
        origin.as_bytes().strip_prefix(b"http://")
            != head.headers.get(header::HOST).map(HeaderValue::as_bytes)
    }) {
        return (StatusCode::FORBIDDEN, "This origin is not allowed.\n").into_response();
    }
    if !is_read_only(&head.method, path) {
        return (StatusCode::FORBIDDEN, "`rusd ui` is read-only.\n").into_response();
    }
    let forward = async {
        if path == ABOUT {
            return Ok(axum::Json(proxy.about().await?).into_response());
        }
        let body = read(body).await?;
        match head.headers.get(header::AUTHORIZATION) {
            None => proxy.send_as_user(&head.method, path, body).await,
            token => proxy.send(&head.method, path, body, token).await,
        }
    };
    forward
        .await
        .unwrap_or_else(|error| (StatusCode::BAD_GATEWAY, error.to_string()).into_response())
}

fn is_read_only(method: &Method, path: &str) -> bool {
    let is_in = |directory| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        path.strip_prefix(directory).is_some_and(|name: &str| name.bytes().all(is_plain))
    };
    match *method {
        Method::GET => ["/ui", "/metrics", "/rusd/revisions"].contains(&path) || is_in("/ui/"),
        Method::POST => {
            is_in("/ui/api/")
                || path.strip_prefix("/v3/").is_some_and(|it| READ_ROUTES.contains(&it))
        }
        _ => false,
    }
}

async fn read(body: Body) -> io::Result<Bytes> {
    timeout(RESPONSE_TIMEOUT, to_bytes(body, MAX_BODY_BYTES)).await?.map_err(io::Error::other)
}

impl Proxy {
    /// The UI's settings, without editing.
    async fn about(&self) -> io::Result<Value> {
        let response = self.send(&Method::GET, ABOUT, Bytes::new(), None).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Err(io::Error::other(
                "the endpoint has none: it is an etcd, has --rusd-ui=off, or serves only gRPC",
            ));
        }
        let body = read(response.into_body()).await?;
        let Ok(Value::Object(mut about)) = serde_json::from_slice(&body) else {
            return Err(io::Error::other(String::from_utf8_lossy(body.trim_ascii())));
        };
        about.insert("edit".into(), false.into());
        Ok(about.into())
    }

    /// Replaces a token, unless another request has done that already.
    async fn log_in(&self, rejected: Option<HeaderValue>) -> io::Result<Option<HeaderValue>> {
        let mut token = self.auth_token.lock().await;
        match &self.settings.user {
            User::Password(name, password) if *token == rejected => {
                let login = json!({"name": name, "password": password}).to_string().into();
                let response =
                    self.send(&Method::POST, "/v3/auth/authenticate", login, None).await?;
                let reply: Value = serde_json::from_slice(&read(response.into_body()).await?)?;
                if let Some(error) = reply["message"].as_str()
                    && !error.ends_with("authentication is not enabled")
                {
                    return Err(io::Error::other(error));
                }
                *token = reply["token"].as_str().and_then(|token| token.parse().ok());
            }
            User::Token(given) => *token = given.parse().ok(),
            _ => {}
        }
        Ok(token.clone())
    }

    /// Sends a request as the user of the flags. If that cannot log in, the UI asks for another.
    async fn send_as_user(&self, method: &Method, path: &str, body: Bytes) -> io::Result<Response> {
        let has_only_certificate = matches!(self.settings.user, User::Anonymous)
            && !self.settings.secure.certificate.is_empty();
        if has_only_certificate
            && method == Method::POST
            && let Ok(response) =
                self.send(method, &format!("{AS_CERTIFICATE}{path}"), body.clone(), None).await
            && response.status() != StatusCode::NOT_FOUND
        {
            return Ok(response);
        }
        let token = self.auth_token.lock().await.clone();
        let response = self.send(method, path, body.clone(), token.as_ref()).await?;
        if !response.status().is_client_error() {
            return Ok(response);
        }
        let (head, error) = response.into_parts();
        let error = read(error).await?;
        if LOGIN_ERRORS.iter().any(|text| String::from_utf8_lossy(&error).contains(text))
            && let Ok(Some(token)) = self.log_in(token).await
        {
            return self.send(method, path, body, Some(&token)).await;
        }
        Ok(Response::from_parts(head, error.into()))
    }

    /// Sends a request to the first endpoint that responds.
    async fn send(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
        token: Option<&HeaderValue>,
    ) -> io::Result<Response> {
        let endpoints = &self.settings.endpoints;
        let first = self.endpoint.load(Ordering::Relaxed);
        let mut failure = io::Error::other("no endpoints");
        for turn in first..first + endpoints.len() {
            let endpoint = &endpoints[turn % endpoints.len()];
            let url = self.connector.url(endpoint);
            let host = url.split_once("://").filter(|(scheme, _)| scheme.starts_with("http"));
            let host = host.map_or("localhost", |(_, host)| host);
            let target = match path.starts_with(AS_CERTIFICATE) {
                true => Request::builder().uri(format!("https://{host}{path}")),
                false => Request::builder().uri(path).header(header::HOST, host),
            };
            let mut request = target
                .method(method)
                // The gateway admits a certificate with a name only for the UI.
                .header("sec-fetch-site", "same-origin")
                .body(Body::from(body.clone()))
                .map_err(io::Error::other)?;
            request.headers_mut().extend(token.map(|it| (header::AUTHORIZATION, it.clone())));
            match self.exchange(endpoint, request).await {
                Ok(response) => return Ok(response),
                Err(error) => failure = io::Error::other(format!("{url}: {error}")),
            }
            self.endpoint.fetch_max(turn + 1, Ordering::Relaxed);
        }
        Err(failure)
    }

    async fn exchange(&self, endpoint: &str, request: Request) -> Result<Response, HttpError> {
        let limit = Some(self.settings.dial_timeout).filter(|limit| !limit.is_zero());
        let limit = limit.unwrap_or(RESPONSE_TIMEOUT);
        // Each connection ends with the response's body.
        let response = if request.uri().path().starts_with(AS_CERTIFICATE) {
            let dial = timeout(limit, self.connector.dial_http2(endpoint));
            let stream = TokioIo::new(dial.await.map_err(io::Error::from)??);
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
            tokio::spawn(connection);
            timeout(RESPONSE_TIMEOUT, sender.send_request(request)).await
        } else {
            let dial = timeout(limit, self.connector.dial_http(endpoint));
            let stream = TokioIo::new(dial.await.map_err(io::Error::from)??);
            let (mut sender, connection) = http1::handshake(stream).await?;
            tokio::spawn(connection);
            timeout(RESPONSE_TIMEOUT, sender.send_request(request)).await
        };
        let mut response = response.map_err(io::Error::from)??;
        response.headers_mut().remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
        response.headers_mut().remove(header::TRANSFER_ENCODING);
        Ok(response.map(Body::new))
    }
}
