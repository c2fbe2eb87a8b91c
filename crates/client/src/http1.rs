//! HTTP GET, for the pages of a member's client, peer and metrics ports.

use bytes::Bytes;
use futures::future::{BoxFuture, Either, select};
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rusd_transport::{DialError, Stream};
use std::error::Error;
use std::io;

/// With many histograms, a member's metrics take a few hundred KiB.
pub const MAX_PAGE_BYTES: usize = 16 << 20;

/// Why a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The socket or TLS failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The host or the path is invalid.
    #[error(transparent)]
    Request(#[from] http::Error),
    /// The server closed the connection, or does not speak HTTP/1.
    #[error("{0}")]
    Protocol(String),
    /// The body exceeds the caller's limit.
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
}

/// Sends a request and reads its response, of any status and without a timeout. After a success
/// the stream can carry another request.
pub fn get<'a>(
    stream: &'a mut Stream,
    host: &'a str,
    path: &'a str,
    max_bytes: usize,
) -> BoxFuture<'a, Result<Response<Bytes>, HttpError>> {
    get_with_body(stream, host, path, Bytes::new(), max_bytes)
}

/// Like [`get`], for the pages of etcd that read their arguments from the body.
pub fn get_with_body<'a>(
    stream: &'a mut Stream,
    host: &'a str,
    path: &'a str,
    body: Bytes,
    max_bytes: usize,
) -> BoxFuture<'a, Result<Response<Bytes>, HttpError>> {
    Box::pin(async move {
        let request = Request::get(path).header(header::HOST, host).body(Full::new(body))?;
        let (mut sender, connection) = handshake(TokioIo::new(stream)).await?;
        let response = Box::pin(exchange(&mut sender, request, max_bytes));
        match select(response, Box::pin(connection)).await {
            Either::Left((response, _)) => response,
            // The response may have arrived just before the connection ended.
            Either::Right((ended, response)) => {
                response.await.map_err(|error| ended.err().map_or(error, HttpError::from))
            }
        }
    })
}

async fn exchange(
    sender: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
    max_bytes: usize,
) -> Result<Response<Bytes>, HttpError> {
    let (head, mut frames) = sender.send_request(request).await?.into_parts();
    let mut body = Vec::new();
    while let Some(frame) = frames.frame().await {
        body.extend_from_slice(&frame?.into_data().unwrap_or_default());
        if body.len() > max_bytes {
            return Err(HttpError::TooLarge(max_bytes));
        }
    }
    Ok(Response::from_parts(head, body.into()))
}

/// Keeps the root cause. hyper's own message is generic.
impl From<hyper::Error> for HttpError {
    fn from(error: hyper::Error) -> Self {
        let mut root: &(dyn Error + 'static) = &error;
        while let Some(source) = root.source() {
            root = source;
        }
        let Some(root) = root.downcast_ref::<io::Error>() else {
            return Self::Protocol(root.to_string());
        };
        Self::Io(match DialError::of(root) {
            Some(cause) => io::Error::new(root.kind(), cause.clone()),
            None => io::Error::new(root.kind(), root.to_string()),
        })
    }
}
