//! OpenTelemetry tracing (`--enable-distributed-tracing`) against a mock collector. Span names and
//! attributes are those that etcd's own test expects.

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use rusd::pb::etcdserverpb as pb;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, find_tool, skipped};
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Forwards each export request to a channel.
struct Collector(mpsc::UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let _ = self.0.send(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// Starts a collector. Returns its address and the receiver of its exports.
async fn collector() -> (String, mpsc::UnboundedReceiver<ExportTraceServiceRequest>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let (sender, receiver) = mpsc::unbounded_channel();
    let server =
        tonic::transport::Server::builder().add_service(TraceServiceServer::new(Collector(sender)));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    (address, receiver)
}

/// `name=value` for each attribute, in their order.
fn format_attributes(attributes: &[KeyValue]) -> String {
    let value =
        |attribute: &KeyValue| match attribute.value.as_ref().and_then(|value| value.value.clone())
        {
            Some(Value::StringValue(text)) => text,
            Some(Value::IntValue(number)) => number.to_string(),
            Some(Value::BoolValue(on)) => on.to_string(),
            other => format!("{other:?}"),
        };
    attributes
        .iter()
        .map(|attribute| format!("{}={}", attribute.key, value(attribute)))
        .collect::<Vec<_>>()
        .join(" ")
}

/// A request with a `traceparent` header, sampled or not.
fn traced<T>(message: T, sampled: &str) -> Request<T> {
    let mut request = Request::new(message);
    let parent = format!("00-{TRACE}-00f067aa0ba902b7-{sampled}");
    request.metadata_mut().insert("traceparent", parent.parse().expect("ASCII"));
    request
}

fn operation(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

async fn send_all_rpcs(client: &Client) {
    let (mut kv, mut lease) = (client.kv.clone(), client.lease.clone());
    let range = pb::RangeRequest { key: "key".into(), count_only: true, ..Default::default() };
    kv.range(traced(range.clone(), "00")).await.expect("a range that isn't traced");
    kv.range(range.clone()).await.expect("one whose client says nothing");
    kv.range(traced(range, "01")).await.expect("a range");
    kv.put(traced(pb::PutRequest { key: "k".into(), ..Default::default() }, "01"))
        .await
        .expect("a put");
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare { key: "cmp_key".into(), target: 2, ..Default::default() }],
        success: vec![
            operation(pb::request_op::Request::RequestPut(pb::PutRequest {
                key: "op_key".into(),
                lease: 1234,
                ..Default::default()
            })),
            operation(pb::request_op::Request::RequestRange(pb::RangeRequest {
                key: "other".into(),
                ..Default::default()
            })),
        ],
        failure: vec![],
    };
    let _ = kv.txn(traced(txn, "01")).await;
    kv.delete_range(traced(
        pb::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() },
        "01",
    ))
    .await
    .expect("it");
    let _ = kv
        .compact(traced(pb::CompactionRequest { revision: 1_000_000, physical: false }, "01"))
        .await;
    lease
        .lease_grant(traced(pb::LeaseGrantRequest { ttl: 1_000_123, id: 77 }, "01"))
        .await
        .expect("a lease");
    lease.lease_revoke(traced(pb::LeaseRevokeRequest { id: 77 }, "01")).await.expect("it ends");
    let renewals = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 2345 });
    let mut answers =
        lease.lease_keep_alive(traced(renewals, "01")).await.expect("a stream").into_inner();
    while let Ok(Some(_)) = answers.message().await {}
    let create = pb::WatchCreateRequest {
        key: "watched".into(),
        start_revision: 1,
        progress_notify: true,
        ..Default::default()
    };
    let create = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    };
    let cancel =
        pb::watch_request::RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 });
    let requests = tokio_stream::iter([create, pb::WatchRequest { request_union: Some(cancel) }]);
    let mut answers =
        client.watch.clone().watch(traced(requests, "01")).await.expect("a stream").into_inner();
    while !answers.message().await.expect("an answer").expect("an answer").canceled {}
}

/// The expected spans: name and attributes.
const CHILD_SPANS: [(&str, &str); 10] = [
    ("compact", "is_physical=false rev=1000000"),
    ("delete_range", "range_begin=a range_end=b"),
    ("lease_grant", "id=77 ttl=1000123"),
    ("lease_renew", "id=2345"),
    ("lease_revoke", "id=77"),
    ("put", "key=k"),
    ("range", "range_begin=key range_end= rev=0 limit=0 count_only=true keys_only=false"),
    (
        "txn",
        "compare_first_key=cmp_key success_first_key=op_key success_first_type=put \
         success_first_lease=1234 compare_len=1 success_len=2 failure_len=0 read_only=false",
    ),
    (
        "watch",
        "key=watched range_end= start_rev=1 progress_notify=true prev_kv=false fragment=false",
    ),
    ("etcdserverpb.KV/Compact", "OUT_OF_RANGE"),
];

/// Receives spans until all expected ones have arrived. Returns them by name.
async fn spans(
    received: &mut mpsc::UnboundedReceiver<ExportTraceServiceRequest>,
) -> BTreeMap<String, Vec<Span>> {
    let mut spans: BTreeMap<String, Vec<Span>> = BTreeMap::new();
    while !CHILD_SPANS.iter().all(|(name, _)| spans.contains_key(*name)) {
        let missing = || {
            CHILD_SPANS.iter().filter(|(name, _)| !spans.contains_key(*name)).collect::<Vec<_>>()
        };
        let batch = tokio::time::timeout(TEST_TIMEOUT, received.recv())
            .await
            .unwrap_or_else(|_| panic!("spans never received: {:?}", missing()));
        for resource in batch.expect("the collector runs").resource_spans {
            let mut attributes = resource.resource.expect("it has one").attributes;
            attributes.sort_by(|a, b| a.key.cmp(&b.key));
            assert_eq!(format_attributes(&attributes), "service.instance.id=one service.name=shop");
            for span in resource.scope_spans.into_iter().flat_map(|scope| scope.spans) {
                spans.entry(span.name.clone()).or_default().push(span);
            }
        }
    }
    spans
}

#[tokio::test]
async fn traced_rpcs_reach_the_collector_with_child_spans() {
    let mut programs = vec![rusd_testkit::rusd()];
    match find_tool("etcd") {
        Some(etcd) => programs.push(etcd),
        None => skipped("the same spans from etcd itself", "tools/bin/etcd is missing"),
    }
    for program in programs {
        let (address, mut received) = collector().await;
        let address = format!("--distributed-tracing-address={address}");
        let flags = [
            "--enable-distributed-tracing",
            &address,
            "--distributed-tracing-service-name=shop",
            "--distributed-tracing-instance-id=one",
        ];
        let mut cluster = Cluster::prepare(1, &flags);
        cluster.members[0].binary.clone_from(&program);
        cluster.members[0].environment = vec![("OTEL_BSP_SCHEDULE_DELAY".into(), "100".into())];
        cluster.start(0);
        cluster.wait_ready(0).await;
        send_all_rpcs(&Client::long_timeout(&cluster.members[0].client_url())).await;
        let spans = spans(&mut received).await;
        for (name, expected) in CHILD_SPANS {
            let [span] = &spans[name][..] else {
                panic!("{name} is there {} times", spans[name].len())
            };
            let text = format_attributes(&span.attributes);
            assert_eq!(hex(&span.trace_id), TRACE, "{name}");
            if name.contains('/') {
                assert!(
                    text.starts_with(&format!(
                        "rpc.method={name} rpc.system.name=grpc server.address=127.0.0.1 \
                         server.port="
                    )),
                    "{text}"
                );
                assert!(text.ends_with(&format!(" rpc.response.status_code={expected}")), "{text}");
                assert_eq!(
                    (span.kind, hex(&span.parent_span_id).as_str()),
                    (2, "00f067aa0ba902b7")
                );
                assert_eq!(
                    spans["compact"][0].parent_span_id, span.span_id,
                    "a step belongs to its call"
                );
            } else {
                assert_eq!(text, expected, "{name} of {}", program.display());
            }
        }
        assert!(cluster.terminate(0).await.code().is_none_or(|code| code == 0));
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The collector may be down at startup and at shutdown.
#[tokio::test]
async fn without_a_collector_the_member_serves() {
    let flags = [
        "--enable-distributed-tracing",
        "--distributed-tracing-address=127.0.0.1:1",
        "--distributed-tracing-sampling-rate=1000000",
    ];
    let mut cluster = Cluster::running(1, &flags).await;
    Client::long_timeout(&cluster.members[0].client_url()).put("k", "v").await.expect("a put");
    cluster.members[0]
        .process()
        .wait_line("span export failed; dropping spans until the collector is reachable")
        .await;
    assert!(cluster.terminate(0).await.success());
}
