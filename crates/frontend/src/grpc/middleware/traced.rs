//! Distributed tracing: one OpenTelemetry span per RPC, from its headers to the end of its
//! response.

use super::services::CallFuture;
use bytes::Bytes;
use http::Request;
use http_body::{Body, Frame, SizeHint};
use opentelemetry::KeyValue;
use opentelemetry::trace::{Span as _, Status as Outcome};
use rusd_logging::spans::{Span, Spans};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::{Code, Status};

/// The span of an RPC in flight. If it is dropped early, the RPC is recorded as cancelled.
pub struct RpcSpan(Option<Span>);

impl RpcSpan {
    /// Starts the span and makes it the parent of the service's spans. Returns `None` if the RPC is
    /// not traced. `local` is the address that the client connected to.
    pub fn begin<B>(
        spans: &Spans,
        request: &mut Request<B>,
        local: Option<SocketAddr>,
    ) -> Option<Self> {
        let name = request.uri().path().trim_start_matches('/');
        let mut span = spans.begin(name, request.headers())?;
        span.set_attributes([
            KeyValue::new("rpc.method", name.to_owned()),
            KeyValue::new("rpc.system.name", "grpc"),
        ]);
        if let Some(local) = local {
            span.set_attributes([
                KeyValue::new("server.address", local.ip().to_string()),
                KeyValue::new("server.port", i64::from(local.port())),
            ]);
        }
        request.extensions_mut().insert(spans.parent_handle(&span));
        Some(Self(Some(span)))
    }

    /// Ends the span.
    pub fn end(mut self, status: &Status) {
        let Some(mut span) = self.0.take() else { return };
        span.set_attribute(KeyValue::new("rpc.response.status_code", name_of(status.code())));
        // Other codes are the client's fault.
        let failed = [
            Code::Unknown,
            Code::DeadlineExceeded,
            Code::Unimplemented,
            Code::Internal,
            Code::Unavailable,
            Code::DataLoss,
        ]
        .contains(&status.code());
        if failed {
            span.set_status(Outcome::error(status.message().to_owned()));
        }
    }

    /// Keeps the span open until the response ends.
    pub fn instrument(self, call: CallFuture) -> CallFuture {
        Box::pin(async move {
            let response = call.await?;
            if let Some(status) = Status::from_header_map(response.headers()) {
                self.end(&status);
                return Ok(response);
            }
            Ok(response.map(|body| tonic::body::Body::new(TracedBody { body, traced: Some(self) })))
        })
    }
}

impl Drop for RpcSpan {
    fn drop(&mut self) {
        if let Some(span) = &mut self.0 {
            span.set_attribute(KeyValue::new("rpc.response.status_code", name_of(Code::Cancelled)));
        }
    }
}

/// Formats a code as OpenTelemetry does: `INVALID_ARGUMENT`.
fn name_of(code: Code) -> String {
    let mut name = String::new();
    for character in format!("{code:?}").chars() {
        if character.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(character.to_ascii_uppercase());
    }
    name
}

/// A response body that ends a span when it finishes.
struct TracedBody {
    body: tonic::body::Body,
    traced: Option<RpcSpan>,
}

impl Body for TracedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let status = match &frame {
            Some(Ok(frame)) => frame.trailers_ref().and_then(Status::from_header_map),
            Some(Err(status)) => Some(status.clone()),
            None => Some(Status::ok("")),
        };
        if let Some(status) = status
            && let Some(traced) = self.traced.take()
        {
            traced.end(&status);
        }
        Poll::Ready(frame)
    }
    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_use_opentelemetry_names() {
        let names = [Code::Ok, Code::Cancelled, Code::InvalidArgument, Code::DataLoss].map(name_of);
        assert_eq!(names, ["OK", "CANCELLED", "INVALID_ARGUMENT", "DATA_LOSS"]);
    }
}
