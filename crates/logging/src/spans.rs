//! Distributed tracing with OpenTelemetry (`--enable-distributed-tracing`). Spans show how long a
//! request spent in this member and are exported to an OTLP collector. Names and attributes match
//! etcd's, so existing dashboards and queries keep working.
//!
//! ```text
//! client's span (traceparent) -> RPC span, Spans::begin (gRPC middleware)
//!   -> child spans, ParentSpan::begin (grpc/steps) -> collector
//! ```
//!
//! Sampling is parent-based: a client's decision is honored, and other requests are sampled at the
//! configured rate.

use http::{HeaderMap, Uri};
use hyper_util::rt::TokioIo;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanKind, TraceContextExt, Tracer, TracerProvider,
};
use opentelemetry::{Context, KeyValue, Value};
use opentelemetry_otlp::{ExporterBuildError, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::EnvResourceDetector;
pub use opentelemetry_sdk::trace::Span;
use opentelemetry_sdk::trace::{
    BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider, SpanData, SpanExporter,
};
use rusd_config::TracingConfig;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// The instrumentation scope of etcd's spans.
const SCOPE: &str = "go.etcd.io/etcd";
/// The standard variables for the timeout of an export, in milliseconds. The first one wins.
const TIMEOUT_VARIABLES: [&str; 2] =
    ["OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "OTEL_EXPORTER_OTLP_TIMEOUT"];
/// How long shutdown waits to flush the last spans.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Keys in attributes are truncated to this length. Two thousand spans may be queued for the
/// collector, and a key may be as large as a request.
const MAX_KEY_BYTES: usize = 1 << 10;

/// A lazy channel to the collector. The exporter's own would resolve names with the C library.
fn channel(address: &str) -> Result<Channel, ExporterBuildError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| {
        ExporterBuildError::InvalidConfiguration(format!("invalid endpoint '{address}': {error}"))
    })?;
    let millis = |name: &&str| std::env::var(name).ok()?.parse().ok();
    let timeout = TIMEOUT_VARIABLES.iter().find_map(millis).map(Duration::from_millis);
    let endpoint = endpoint.timeout(timeout.unwrap_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT));
    Ok(endpoint.connect_with_connector_lazy(tower::service_fn(|uri: Uri| async move {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let stream = rusd_transport::connect_tcp(host, uri.port_u16().unwrap_or(80)).await?;
        stream.set_nodelay(true)?;
        Ok::<_, std::io::Error>(TokioIo::new(stream))
    })))
}

/// Creates spans and exports them in the background.
#[derive(Debug)]
pub struct Spans {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

impl Spans {
    /// Must be called on the runtime that will export the spans. Doesn't wait for the collector,
    /// which may come and go.
    ///
    /// # Errors
    /// The collector's address is invalid.
    pub fn new(config: &TracingConfig) -> Result<Self, ExporterBuildError> {
        let exporter = opentelemetry_otlp::SpanExporter::builder()
            .with_tonic()
            .with_channel(channel(&config.address)?)
            .build()?;
        let collector = LoggingExporter {
            exporter,
            address: config.address.clone(),
            failing: AtomicBool::new(false),
        };
        let id = Some(&config.instance_id).filter(|id| !id.is_empty());
        let resource = Resource::builder_empty()
            .with_detector(Box::new(EnvResourceDetector::new()))
            .with_service_name(config.service_name.clone())
            .with_attributes(id.map(|id| KeyValue::new("service.instance.id", id.clone())));
        let provider = SdkTracerProvider::builder()
            .with_span_processor(BatchSpanProcessor::builder(collector).build())
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(
                config.sampling_ratio,
            ))))
            .build();
        Ok(Self { tracer: provider.tracer(SCOPE), provider })
    }

    /// Starts the span of an RPC with these headers. `None` if the RPC isn't sampled.
    pub fn begin(&self, name: &str, headers: &HeaderMap) -> Option<Span> {
        let client =
            TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
        let span = SpanBuilder::from_name(name.to_owned()).with_kind(SpanKind::Server);
        Some(self.tracer.build_with_context(span, &client)).filter(Span::is_recording)
    }

    /// Returns a handle for creating children of `span`.
    pub fn parent_handle(&self, span: &Span) -> ParentSpan {
        ParentSpan {
            tracer: self.tracer.clone(),
            parent: Context::new().with_remote_span_context(span.span_context().clone()),
        }
    }

    /// Flushes the remaining spans and stops exporting. Blocks the thread for at most 2 s.
    pub fn close(&self) {
        if let Err(error) = self.provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT) {
            tracing::warn!(%error, "failed to flush spans at shutdown; the last ones may be lost");
        }
    }
}

/// An RPC's span, as the parent of its steps.
#[derive(Clone, Debug)]
pub struct ParentSpan {
    tracer: SdkTracer,
    parent: Context,
}

impl ParentSpan {
    /// Starts a child span, which ends when it is dropped.
    pub fn begin(&self, name: &'static str, attributes: Vec<KeyValue>) -> Span {
        self.tracer.build_with_context(
            SpanBuilder::from_name(name).with_attributes(attributes),
            &self.parent,
        )
    }
}

/// Converts a key to an attribute value.
pub fn text(key: &[u8]) -> Value {
    String::from_utf8_lossy(&key[..key.len().min(MAX_KEY_BYTES)]).into_owned().into()
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }
    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// Wraps the OTLP exporter to log when exports start failing and when they recover.
#[derive(Debug)]
struct LoggingExporter {
    exporter: opentelemetry_otlp::SpanExporter,
    address: String,
    failing: AtomicBool,
}

impl SpanExporter for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        let sent = self.exporter.export(batch).await;
        let was_failing = self.failing.swap(sent.is_err(), Ordering::Relaxed);
        match &sent {
            Err(error) if !was_failing => {
                tracing::warn!(address = self.address, spans, %error, "span export failed; dropping spans until the collector is reachable");
            }
            Ok(()) if was_failing => {
                tracing::info!(address = self.address, "span export recovered")
            }
            _ => {}
        }
        sent
    }
    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }
    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }
    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traced(sampled: f64, traceparent: Option<&'static str>) -> Option<Span> {
        let (address, service_name, instance_id) =
            ("127.0.0.1:1".into(), "etcd".into(), String::new());
        let spans = Spans::new(&TracingConfig {
            address,
            service_name,
            instance_id,
            sampling_ratio: sampled,
        })
        .expect("an address");
        let headers = traceparent.map(|parent| {
            ("traceparent".parse().expect("a name"), parent.as_bytes().try_into().expect("a value"))
        });
        let span = spans.begin("a call", &headers.into_iter().collect());
        if let Some(span) = &span {
            let step = spans.parent_handle(span).begin("a step", Vec::new());
            assert_eq!(step.span_context().trace_id(), span.span_context().trace_id());
        }
        span
    }

    #[tokio::test]
    async fn the_clients_decision_overrides_the_sampling_rate() {
        const SAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        const NOT_SAMPLED: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";
        let span = traced(0.0, Some(SAMPLED)).expect("the client wants it");
        assert_eq!(span.span_context().trace_id().to_string(), &SAMPLED[3..35]);
        for (sampled, traceparent, expected) in [
            (1.0, Some(NOT_SAMPLED), false),
            (1.0, None, true),
            (0.0, None, false),
            (1.0, Some("garbage"), true),
            (0.0, Some("00-é-x-1"), false),
        ] {
            assert_eq!(
                traced(sampled, traceparent).is_some(),
                expected,
                "{sampled} {traceparent:?}"
            );
        }
    }
}
