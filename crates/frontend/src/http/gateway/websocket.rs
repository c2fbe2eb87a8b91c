//! The gateway over WebSocket, compatible with grpc-websocket-proxy: each incoming message is a
//! request, and each response is sent as a text message. Browsers cannot set headers on a
//! WebSocket, so the token comes as a subprotocol (`Bearer, TOKEN`) or a cookie.

use super::{Gateway, routes};
use crate::http::plain_text;
use crate::http::serve::ConnInfo;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use futures::{Sink, SinkExt, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use http_body_util::BodyExt;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use rusd_transport::RemotePeer;
use sha1::{Digest, Sha1};
use std::convert::Infallible;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::sync::CancellationToken;

/// The GUID of the WebSocket handshake, which is hashed with the client's key.
const MAGIC: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// Length of `Sec-WebSocket-Key` after decoding.
const KEY_BYTES: usize = 16;
/// Read buffer size. It is small, because many sockets are open and each receives little.
const READ_BUFFER_BYTES: usize = 4 << 10;

/// Whether a request asks for a WebSocket upgrade.
pub fn is_upgrade(headers: &HeaderMap) -> bool {
    has_token(headers, &header::CONNECTION, "upgrade")
        && has_token(headers, &header::UPGRADE, "websocket")
}

/// Whether a comma-separated header contains this token.
fn has_token(headers: &HeaderMap, name: &HeaderName, wanted: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(|listed| listed.trim().eq_ignore_ascii_case(wanted))
}

/// Accepts the upgrade. The connection switches protocols after this response.
pub fn upgrade_response(gateway: &Gateway, conn: &ConnInfo, mut request: Request) -> Response {
    let accepted = match accept(&request) {
        Ok(accepted) => accepted,
        Err(status) => {
            let reason = format!("{}\n", status.canonical_reason().unwrap_or_default());
            return ([(header::SEC_WEBSOCKET_VERSION, "13")], plain_text(status, reason))
                .into_response();
        }
    };
    let has_bearer = text(request.headers(), &header::SEC_WEBSOCKET_PROTOCOL)
        .is_some_and(|protocol| protocol.starts_with("Bearer"));
    let (upgrade, asked) = (hyper::upgrade::on(&mut request), inner_request(&request));
    let (gateway, remote) = (gateway.clone(), conn.remote.clone());
    conn.continue_with(async move {
        match upgrade.await {
            Ok(connection) => relay(&gateway, &remote, connection, asked).await,
            Err(error) => tracing::debug!(%error, "WebSocket upgrade failed"),
        }
    });
    let upgraded = [
        (header::CONNECTION, "Upgrade"),
        (header::UPGRADE, "websocket"),
        (header::SEC_WEBSOCKET_ACCEPT, accepted.as_str()),
    ];
    let mut response = (StatusCode::SWITCHING_PROTOCOLS, upgraded).into_response();
    if has_bearer {
        response
            .headers_mut()
            .insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    response
}

/// Validates the handshake and returns the `Sec-WebSocket-Accept` value.
fn accept(request: &Request) -> Result<String, StatusCode> {
    if request.method() != Method::GET {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let key = text(request.headers(), &header::SEC_WEBSOCKET_KEY).unwrap_or_default();
    let is_key = STANDARD.decode(key).is_ok_and(|key| key.len() == KEY_BYTES);
    match is_key && has_token(request.headers(), &header::SEC_WEBSOCKET_VERSION, "13") {
        true => Ok(STANDARD.encode(Sha1::digest(format!("{key}{MAGIC}")))),
        false => Err(StatusCode::BAD_REQUEST),
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Builds the equivalent plain HTTP request, without a body yet. Only the token is copied from the
/// headers.
fn inner_request(request: &Request) -> Request {
    let mut inner_request = Request::new(Body::empty());
    (*inner_request.method_mut(), *inner_request.uri_mut()) = (Method::POST, request.uri().clone());
    if let Some(token) =
        token(request.headers()).and_then(|token| HeaderValue::try_from(token).ok())
    {
        inner_request.headers_mut().insert(header::AUTHORIZATION, token);
    }
    inner_request
}

fn token(headers: &HeaderMap) -> Option<String> {
    let cookies = headers
        .get_all(header::COOKIE)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(';'));
    let cookie = cookies.filter_map(|cookie| cookie.trim().strip_prefix("token=")).next();
    if let Some(cookie) = cookie {
        return Some(format!("Bearer {}", cookie.trim_matches('"')));
    }
    let protocol =
        text(headers, &header::SEC_WEBSOCKET_PROTOCOL).filter(|protocol| !protocol.is_empty())?;
    Some(
        protocol
            .split_once("Bearer,")
            .map_or_else(String::new, |(_, token)| format!("Bearer {}", token.trim_matches(' '))),
    )
}

/// Relays messages between the socket and the RPC until either side ends.
async fn relay(
    gateway: &Gateway,
    remote: &RemotePeer,
    connection: Upgraded,
    mut inner_request: Request,
) {
    let bytes_max = Some(super::request::text_bytes_max(gateway.middleware.request_bytes_max()));
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_message_size(bytes_max)
        .max_frame_size(bytes_max);
    let socket =
        WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config))
            .await;
    let (mut sink, mut incoming) = socket.split();
    let (sender, receiver) = mpsc::channel::<Bytes>(1);
    // A method with a single request must not wait for more.
    let takes_one =
        routes::find(inner_request.uri().path()).is_some_and(|method| !method.is_client_streaming);
    *inner_request.body_mut() =
        Body::from_stream(ReceiverStream::new(receiver).map(Ok::<_, Infallible>));
    let receive = async {
        let mut sender = Some(sender);
        // Keep reading even if the RPC wants no more, because only a read detects a disconnect.
        while let Some(Ok(message)) = incoming.next().await {
            if !message.is_text() && !message.is_binary() {
                continue;
            }
            if let Some(open) = &sender {
                let is_open = open.send(message.into_data()).await.is_ok();
                sender = sender.filter(|_| is_open && !takes_one);
            }
        }
    };
    let respond = async {
        // If the client disconnects, `receive` ends and this future is dropped.
        let response_body =
            gateway.call(remote, &CancellationToken::new(), inner_request).await.into_body();
        if let Err(error) = send(response_body, &mut sink).await {
            tracing::debug!(%error, "WebSocket connection failed");
        }
    };
    tokio::select! {
        () = receive => {}
        () = respond => {}
    }
}

/// Sends each line as a text message, one frame per chunk, and then closes the socket. A truncated
/// response gets no close frame.
async fn send(
    mut response_body: Body,
    sink: &mut (impl Sink<Message, Error = Error> + Unpin),
) -> Result<(), Error> {
    let mut is_mid_line = false;
    while let Some(frame) = response_body.frame().await {
        let mut data = frame
            .map_err(|error| Error::Io(std::io::Error::other(error)))?
            .into_data()
            .unwrap_or_default();
        while !data.is_empty() {
            let end = data.iter().position(|byte| *byte == b'\n');
            let chunk = data.split_to(end.unwrap_or(data.len()));
            data.advance(usize::from(end.is_some()));
            sink.send(text_frame(chunk, !is_mid_line, end.is_some())).await?;
            is_mid_line = end.is_none();
        }
    }
    if is_mid_line {
        // Only streaming responses end with a newline.
        sink.send(text_frame(Bytes::new(), false, true)).await?;
    }
    sink.close().await
}

fn text_frame(chunk: Bytes, is_first: bool, is_last: bool) -> Message {
    let kind = if is_first { Data::Text } else { Data::Continue };
    Message::Frame(Frame::message(chunk, OpCode::Data(kind), is_last))
}
