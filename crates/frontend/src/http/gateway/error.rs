//! Maps gRPC errors to HTTP statuses and JSON error bodies.

use super::json::escape;
use super::json_response;
use axum::response::Response;
use http::{HeaderValue, StatusCode, header};
use tonic::{Code, Status};

/// Builds the error response of a unary RPC.
pub fn unary_error(status: &Status) -> Response {
    let mut response = json_response(http_status(status.code()), text(status, false).into());
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_bytes(status.message().as_bytes())
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, message);
    }
    response
}

/// Builds the error response of a streaming RPC: a single error line.
pub fn stream_error(status: &Status) -> Response {
    json_response(http_status(status.code()), last_line(status).into())
}

/// Builds the final error line of a stream that has already started.
pub fn last_line(status: &Status) -> Vec<u8> {
    [b"{\"error\":", &text(status, true)[..], b"}\n"].concat()
}

/// Encodes an error as JSON, without details, because etcd's errors have none.
fn text(status: &Status, is_stream: bool) -> Vec<u8> {
    let mut text = format!("{{\"code\":{}", i32::from(status.code())).into_bytes();
    if !status.message().is_empty() {
        text.extend_from_slice(b",\"message\":\"");
        escape(status.message(), is_stream, &mut text);
        text.push(b'"');
    }
    text.push(b'}');
    text
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // "Client closed request", as some proxies call it.
        Code::Cancelled => StatusCode::from_u16(499).expect("three digits"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
