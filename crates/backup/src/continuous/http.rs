//! The HTTP/1.1 client of `object_store`, over rusd's own dialer and TLS. Every request has a
//! timeout, and every response a size limit.

use super::Traffic;
use super::retry::{Backoff, ServerState, is_transient};
use async_trait::async_trait;
use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST, LOCATION, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderValue, Method, Uri};
use http_body::Body;
use http_body_util::BodyExt;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use parking_lot::Mutex;
use rusd_transport::{Dialer, ForwardProxy};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use url::Url;

/// Timeout for connecting, for a response to begin, and for each part of its body. The last two
/// double each time that they expire, so that a slow store gets its time.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for completing a multipart upload, during which some servers are silent.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const MAX_REDIRECTS: usize = 5;
/// How much of a response is quoted in an error.
const MAX_QUOTED_BYTES: usize = 200;
/// A request body extends the timeout as if it were sent at this rate.
const MIN_BYTES_PER_SEC: usize = 128 << 10;
/// Objects are read in ranges, and lists in pages, which are far smaller.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Older idle connections are not reused: a NAT gateway may have dropped them silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

type Connection = SendRequest<HttpRequestBody>;
type Response = http::Response<Vec<u8>>;

/// Why an attempt got no response.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("{0}")]
    Refused(&'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Sends requests, and keeps their connections for later ones.
#[derive(Clone, Debug)]
pub struct Client {
    /// Has the proxy for `https`.
    dialer: Dialer,
    http_proxy: Option<ForwardProxy>,
    server: Arc<Mutex<ServerState>>,
    /// Whether a cloud's metadata service may be contacted.
    instance_role: bool,
    traffic: Arc<Traffic>,
    /// At most as many as there were concurrent requests.
    idle: Arc<Mutex<Vec<(String, Instant, Connection)>>>,
}

impl Client {
    pub fn new(
        dialer: Dialer,
        variable: impl Fn(&str) -> String,
        instance_role: bool,
        traffic: Arc<Traffic>,
    ) -> Self {
        Self {
            dialer: dialer.with_proxy(ForwardProxy::from_environment(&variable)),
            http_proxy: ForwardProxy::from_variable("HTTP_PROXY", &variable),
            server: Arc::default(),
            instance_role,
            traffic,
            idle: Arc::default(),
        }
    }

    /// Sends a request once, and follows its redirects.
    async fn attempt(
        &self,
        mut request: HttpRequest,
        timeout: Duration,
    ) -> Result<Response, SendError> {
        for _ in 0..=MAX_REDIRECTS {
            let response = self.exchange(request.clone(), timeout).await?;
            let is_redirect = matches!(response.status().as_u16(), 301 | 302 | 307 | 308);
            let Some(location) = response.headers().get(LOCATION).filter(|_| is_redirect) else {
                return Ok(response);
            };
            redirect(&mut request, location)
                .ok_or(SendError::Refused("the server redirects to an invalid or insecure URL"))?;
        }
        Err(SendError::Refused("too many redirects"))
    }

    /// Returns the server to connect to, and addresses the request for it.
    fn route(&self, request: &mut HttpRequest) -> Result<String, SendError> {
        let uri = request.uri().clone();
        let (Some(scheme @ ("http" | "https")), Some(host)) = (uri.scheme_str(), uri.host()) else {
            return Err(SendError::Refused("the endpoint is not an http or https URL"));
        };
        let is_metadata = is_metadata_service(host);
        if is_metadata && !self.instance_role {
            let reason = "the cloud's metadata service is used only for an instance role";
            return Err(SendError::Refused(reason));
        }
        let port = uri.port_u16().unwrap_or(if scheme == "http" { 80 } else { 443 });
        set_host(request).ok_or(SendError::Refused("invalid host"))?;
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static("rusd"));
        if let Some(proxy) = self.http_proxy.as_ref().filter(|_| scheme == "http" && !is_metadata)
            && proxy.applies_to(host.trim_matches(['[', ']']), port)
        {
            let login = proxy.authorization().and_then(|login| HeaderValue::try_from(login).ok());
            request.headers_mut().extend(login.map(|login| (PROXY_AUTHORIZATION, login)));
            return Ok(proxy.url());
        }
        *request.uri_mut() = uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
        Ok(format!("{scheme}://{host}:{port}"))
    }

    async fn exchange(
        &self,
        mut request: HttpRequest,
        timeout: Duration,
    ) -> Result<Response, SendError> {
        let origin = self.route(&mut request)?;
        self.traffic.requests.inc();
        if let Some(connection) = self.reuse(&origin) {
            match self.send(&origin, connection, request.clone(), timeout).await {
                // The server may have closed an idle connection. All requests are safe to repeat.
                Err(error) if error.kind() != io::ErrorKind::TimedOut => {}
                result => return Ok(result?),
            }
        }
        let connection = self.dial(&origin).await?;
        self.server.lock().has_responded = true;
        Ok(self.send(&origin, connection, request, timeout).await?)
    }

    fn reuse(&self, origin: &str) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since, _)| since.elapsed() < IDLE_TIMEOUT);
        let at = idle.iter().rposition(|(known, ..)| known == origin)?;
        Some(idle.remove(at).2)
    }

    async fn dial(&self, origin: &str) -> io::Result<Connection> {
        let dialer = if origin.starts_with("http:") { &Dialer::default() } else { &self.dialer };
        let stream = within(TIMEOUT, dialer.dial(&[origin.into()])).await?;
        let (sender, connection) =
            handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // It ends with the sender.
        tokio::spawn(connection);
        Ok(sender)
    }

    async fn send(
        &self,
        origin: &str,
        mut connection: Connection,
        request: HttpRequest,
        timeout: Duration,
    ) -> io::Result<Response> {
        let sending = (request.body().content_length() / MIN_BYTES_PER_SEC) as u64;
        let response = within(timeout + Duration::from_secs(sending), async {
            connection.ready().await.map_err(io::Error::other)?;
            connection.send_request(request).await.map_err(io::Error::other)
        });
        let (head, mut incoming) = response.await?.into_parts();
        let announced = incoming.size_hint().lower().min(RESPONSE_BYTES_MAX as u64);
        let mut body = Vec::with_capacity(announced as usize);
        while let Some(frame) =
            within(timeout, async { incoming.frame().await.transpose().map_err(io::Error::other) })
                .await?
        {
            body.extend_from_slice(frame.data_ref().map_or(&[], |data: &Bytes| data));
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(io::Error::other("the response is too large"));
            }
        }
        self.idle.lock().push((origin.into(), Instant::now(), connection));
        Ok(Response::from_parts(head, body))
    }
}

impl HttpConnector for Client {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Client {
    /// Errors have a kind that `object_store` does not retry again.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut backoff = Backoff::begin();
        let mut timeout = first_timeout(&request);
        loop {
            let reason = match self.attempt(request.clone(), timeout).await {
                Ok(response) if is_transient(response.status(), response.body()) => {
                    let start = &response.body()[..response.body().len().min(MAX_QUOTED_BYTES)];
                    format!("{} {}", response.status(), start.escape_ascii())
                }
                // The crate would retry it, as it does every server error.
                Ok(response) if response.status().is_server_error() => {
                    let refused = SendError::Refused("501 Not Implemented");
                    return Err(HttpError::new(HttpErrorKind::Unknown, refused));
                }
                Ok(response) => return Ok(response.map(Into::into)),
                Err(SendError::Io(error)) => {
                    if error.kind() == io::ErrorKind::TimedOut {
                        timeout = COMPLETION_TIMEOUT.min(timeout * 2);
                    }
                    error.to_string()
                }
                Err(refused) => return Err(HttpError::new(HttpErrorKind::Unknown, refused)),
            };
            let delay = backoff.after(reason, &mut self.server.lock());
            let delay = delay.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            tokio::time::sleep(delay).await;
        }
    }
}

fn first_timeout(request: &HttpRequest) -> Duration {
    let query = request.uri().query().unwrap_or_default();
    let is_completion = request.method() == Method::POST && query.contains("uploadId=")
        || query.contains("comp=blocklist");
    if is_completion { COMPLETION_TIMEOUT } else { TIMEOUT }
}

fn set_host(request: &mut HttpRequest) -> Option<()> {
    let host = HeaderValue::from_str(request.uri().authority()?.as_str()).ok()?;
    request.headers_mut().entry(HOST).or_insert(host);
    Some(())
}

/// Points a request at `location`. Another server gets no credentials, except for an S3 signature
/// and its session token, which are valid only for this very request and its `Host`.
fn redirect(request: &mut HttpRequest, location: &HeaderValue) -> Option<()> {
    let from = Url::parse(&request.uri().to_string()).ok()?;
    let to = from.join(location.to_str().ok()?).ok()?;
    if from.scheme() == "https" && to.scheme() != "https" || is_metadata_service(to.host_str()?) {
        return None;
    }
    let login = request.headers().get(AUTHORIZATION);
    let is_signed = login.is_some_and(|login| login.as_bytes().starts_with(b"AWS4-"));
    if is_signed && from.path() == to.path() && from.query() == to.query() {
        set_host(request)?;
    } else if request.method() == Method::POST && from.origin() != to.origin() {
        // The body of a token request is a secret.
        return None;
    } else if is_signed || from.origin() != to.origin() {
        for name in ["authorization", "host", "x-amz-security-token", "x-amz-date"] {
            request.headers_mut().remove(name);
        }
    }
    *request.uri_mut() = to.as_str().parse().ok()?;
    Some(())
}

async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| Err(io::ErrorKind::TimedOut.into());
    tokio::time::timeout(timeout, work).await.unwrap_or_else(late)
}

/// Whether a host is where clouds hand out the machine's credentials.
fn is_metadata_service(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.segments()[..2] == [0xfd00, 0xec2],
        Err(_) => host.trim_end_matches('.').eq_ignore_ascii_case("metadata.google.internal"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &str, url: &str, login: &str) -> HttpRequest {
        let builder = http::Request::builder().method(method).uri(url);
        builder.header(AUTHORIZATION, login).body(HttpRequestBody::empty()).expect("valid")
    }

    #[test]
    fn only_plain_requests_to_a_store_are_routed_to_the_http_proxy() {
        let variable = |name: &str| match name {
            "HTTP_PROXY" => "127.0.0.1:3128".into(),
            "no_proxy" => "near.test".into(),
            _ => String::new(),
        };
        let client = Client::new(Dialer::default(), variable, true, Arc::default());
        for (url, server, target) in [
            ("http://far.test/a", "http://127.0.0.1:3128", "http://far.test/a"),
            ("https://far.test/a", "https://far.test:443", "/a"),
            ("http://near.test/a", "http://near.test:80", "/a"),
        ] {
            let mut request = request("GET", url, "");
            assert_eq!(client.route(&mut request).expect("a route"), server);
            assert_eq!(request.uri(), target);
        }
    }

    #[test]
    fn a_redirect_leaks_no_credentials() {
        for (login, location, keeps_login) in [
            ("Bearer x", "/b", Some(true)),
            ("Bearer x", "https://two.test/a", Some(false)),
            ("AWS4-HMAC-SHA256 x", "https://two.test/a", Some(true)),
            ("AWS4-HMAC-SHA256 x", "https://two.test/a?signature=y", Some(false)),
            ("AWS4-HMAC-SHA256 x", "http://one.test/a", None),
        ] {
            let mut request = request("GET", "https://one.test/a", login);
            let followed = redirect(&mut request, &HeaderValue::from_static(location));
            let has_login = request.headers().contains_key(AUTHORIZATION);
            assert_eq!(followed.map(|()| has_login), keeps_login, "{login} {location}");
        }
    }

    #[test]
    fn completing_an_upload_gets_minutes() {
        for (method, url, timeout) in [
            ("POST", "/a?uploadId=1", COMPLETION_TIMEOUT),
            ("PUT", "/a?comp=blocklist", COMPLETION_TIMEOUT),
            ("PUT", "/a?partNumber=1&uploadId=1", TIMEOUT),
        ] {
            assert_eq!(first_timeout(&request(method, url, "")), timeout, "{url}");
        }
    }

    #[test]
    fn metadata_services_are_recognized_by_name() {
        for host in
            ["169.254.169.254", "169.254.170.2", "[fd00:ec2::254]", "Metadata.Google.Internal."]
        {
            assert!(is_metadata_service(host), "{host}");
        }
        for host in ["127.0.0.1", "[::1]", "s3.eu-west-1.amazonaws.com", "10.0.0.9"] {
            assert!(!is_metadata_service(host), "{host}");
        }
    }
}
