//! The HTTP/1.1 client of `object_store`, over rusd's own dialer and TLS. Every request has a
//! timeout, and every response a size limit.

use super::Traffic;
use async_trait::async_trait;
use bytes::Bytes;
use http::header::{HOST, USER_AGENT};
use http::{HeaderValue, Uri};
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
use rusd_transport::Dialer;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Timeout for connecting, for a response to begin, and for each part of its body.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A request body extends the timeout as if it were sent at this rate.
const MIN_BYTES_PER_SEC: usize = 128 << 10;
/// Objects are read in ranges, and lists in pages, which are far smaller.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Older idle connections are not reused: a NAT gateway may have dropped them silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

type Connection = SendRequest<HttpRequestBody>;

/// Sends requests, and keeps their connections for later ones.
#[derive(Clone, Debug)]
pub struct Client {
    dialer: Dialer,
    /// Whether a cloud's metadata service may be contacted.
    instance_role: bool,
    traffic: Arc<Traffic>,
    /// At most as many as there were concurrent requests.
    idle: Arc<Mutex<Vec<(String, Instant, Connection)>>>,
}

impl Client {
    pub fn new(dialer: Dialer, instance_role: bool, traffic: Arc<Traffic>) -> Self {
        Self { dialer, instance_role, traffic, idle: Arc::default() }
    }

    fn reuse(&self, origin: &str) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since, _)| since.elapsed() < IDLE_TIMEOUT);
        let at = idle.iter().rposition(|(known, ..)| known == origin)?;
        Some(idle.remove(at).2)
    }

    async fn dial(&self, origin: &str) -> io::Result<Connection> {
        let stream = within(TIMEOUT, self.dialer.dial(&[origin.into()])).await?;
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
    ) -> io::Result<HttpResponse> {
        let sending = (request.body().content_length() / MIN_BYTES_PER_SEC) as u64;
        let response = within(TIMEOUT + Duration::from_secs(sending), async {
            connection.ready().await.map_err(io::Error::other)?;
            connection.send_request(request).await.map_err(io::Error::other)
        });
        let (head, mut incoming) = response.await?.into_parts();
        let announced = incoming.size_hint().lower().min(RESPONSE_BYTES_MAX as u64);
        let mut body = Vec::with_capacity(announced as usize);
        while let Some(frame) =
            within(TIMEOUT, async { incoming.frame().await.transpose().map_err(io::Error::other) })
                .await?
        {
            body.extend_from_slice(frame.data_ref().map_or(&[], |data: &Bytes| data));
            if body.len() > RESPONSE_BYTES_MAX {
                return Err(io::Error::other("the response is too large"));
            }
        }
        self.idle.lock().push((origin.into(), Instant::now(), connection));
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

impl HttpConnector for Client {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let refused = |why: &str| HttpError::new(HttpErrorKind::Unknown, io::Error::other(why));
        let uri = request.uri().clone();
        let (Some(scheme), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err(refused("the endpoint is not an http or https URL"));
        };
        if !self.instance_role && is_metadata_service(authority.host()) {
            return Err(refused("the cloud's metadata service is used only for an instance role"));
        }
        let port = authority.port_u16().unwrap_or(if scheme == "http" { 80 } else { 443 });
        let origin = format!("{scheme}://{}:{port}", authority.host());
        let host =
            HeaderValue::from_str(authority.as_str()).map_err(|_| refused("invalid host"))?;
        request.headers_mut().entry(HOST).or_insert(host);
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static("rusd"));
        *request.uri_mut() = uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
        self.traffic.requests.inc();
        // The server may have closed an idle connection. All requests are safe to repeat.
        if let Some(connection) = self.reuse(&origin)
            && let Ok(response) = self.send(&origin, connection, request.clone()).await
        {
            return Ok(response);
        }
        let connection = self.dial(&origin).await;
        let connection =
            connection.map_err(|error| HttpError::new(HttpErrorKind::Connect, error))?;
        let response = self.send(&origin, connection, request).await;
        response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))
    }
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

#[test]
fn metadata_services_are_recognized_by_name() {
    for host in ["169.254.169.254", "169.254.170.2", "[fd00:ec2::254]", "Metadata.Google.Internal."]
    {
        assert!(is_metadata_service(host), "{host}");
    }
    for host in ["127.0.0.1", "[::1]", "s3.eu-west-1.amazonaws.com", "10.0.0.9"] {
        assert!(!is_metadata_service(host), "{host}");
    }
}
