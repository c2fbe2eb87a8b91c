//! gRPC server metrics, with the names of the interceptor that etcd uses. All series exist from
//! startup, at zero.

use super::page::{Counters, Page};
use prost::Message as _;
use rusd_api as pb;
use rusd_storage::measure::{Counter, Histogram};
use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Code;

/// The names of gRPC codes by their number, as in grpc-go's interceptor.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Latency buckets in seconds: the defaults of Prometheus' Go client.
const HANDLING_BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The methods that may change keys.
const WRITES: [&str; 3] =
    ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/DeleteRange", "/etcdserverpb.KV/Txn"];
/// The methods that wait in a queue. A repetition with the same lease keeps its place there.
const WAITS: [&str; 2] = ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"];
/// The RPCs that identify or log their client.
const NEEDS_CALLER: [&str; 2] = ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Auth/Authenticate"];

/// Whether a method changes nothing. Any transaction counts as a write.
pub fn only_reads(path: &str) -> bool {
    matches!(
        path.strip_prefix("/etcdserverpb.").unwrap_or(path),
        "KV/Range"
            | "KV/RangeStream"
            | "Lease/LeaseTimeToLive"
            | "Lease/LeaseLeases"
            | "Cluster/MemberList"
            | "Maintenance/Status"
            | "Auth/AuthStatus"
            | "Auth/UserGet"
            | "Auth/UserList"
            | "Auth/RoleGet"
            | "Auth/RoleList"
            | "/v3electionpb.Election/Leader"
    )
}

/// Whether a client may repeat a call after an unknown outcome.
pub fn is_repeatable(path: &str) -> bool {
    only_reads(path) || WAITS.contains(&path)
}

/// The streaming type of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// One request, one response.
    Unary,
    /// One request, many responses.
    ServerStream,
    /// Many requests, one response.
    ClientStream,
    /// Many requests, many responses.
    BidiStream,
}

impl CallKind {
    fn name(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::ClientStream => "client_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

/// Counters of one gRPC method, found once per request by its path.
#[derive(Debug)]
pub struct Method {
    /// `/package.Service/Method`.
    pub path: String,
    /// Its streaming type.
    pub kind: CallKind,
    /// Whether it may change keys. Such requests count as the client's writes.
    pub writes: bool,
    /// Whether it changes nothing.
    pub(crate) only_reads: bool,
    /// Whether a client may repeat it after an unknown outcome.
    pub is_repeatable: bool,
    /// Whether the service needs the client of the connection.
    pub needs_caller: bool,
    /// RPCs started.
    pub started: Counter,
    /// RPCs completed, by status code.
    handled: [Counter; CODES.len()],
    /// Messages from clients.
    pub received: Counter,
    /// Messages to clients. For a unary method an error counts as one.
    sent: Counter,
    /// RPC latency; only with `--metrics=extensive`.
    took: Option<Histogram>,
}

impl Method {
    /// Returns its labels, in order.
    fn labels(&self) -> [(&'static str, &str); 3] {
        let (service, name) =
            self.path[1..].split_once('/').expect("a path has a service and a method");
        [("grpc_method", name), ("grpc_service", service), ("grpc_type", self.kind.name())]
    }

    /// Counts an RPC that was rejected immediately.
    pub fn refused(&self, code: Code) {
        if self.kind == CallKind::Unary {
            self.received.inc();
            self.sent.inc();
        }
        self.handled(code, Duration::ZERO);
    }

    /// Counts messages of a streaming response.
    pub fn count_sent(&self, messages: u64) {
        if self.kind != CallKind::Unary {
            self.sent.add(messages);
        }
    }

    /// Returns the number of completed RPCs, and of failed ones. A cancellation is not a failure.
    pub(super) fn completed_counts(&self) -> (u64, u64) {
        let of = |code: Code| self.handled[code as usize].get();
        let all: u64 = self.handled.iter().map(Counter::get).sum();
        (all, all.saturating_sub(of(Code::Ok) + of(Code::Cancelled)))
    }

    fn ended(&self, code: Code, took: Duration) {
        match self.kind {
            CallKind::Unary => self.sent.inc(),
            // etcd counts the end of the client's stream as a message.
            CallKind::ClientStream | CallKind::BidiStream => self.received.inc(),
            CallKind::ServerStream => {}
        }
        self.handled(code, took);
    }

    fn handled(&self, code: Code, took: Duration) {
        self.handled[code as usize].inc();
        if let Some(histogram) = &self.took {
            histogram.took(took);
        }
    }
}

/// An RPC in progress. The owner must report its outcome with `ended`.
#[derive(Debug)]
pub struct InFlightRpc {
    method: Arc<Method>,
    handling: Option<HandlingTimer>,
    /// The client's deadline.
    deadline: Option<Instant>,
}

/// The client's timer started slightly before ours, so it cancels slightly before our deadline.
const DEADLINE_SLACK: Duration = Duration::from_millis(20);

/// Measures an RPC's handling time. For a stream that is its whole lifetime. For a unary RPC it
/// excludes the time spent sending the response, which a slow client determines.
#[derive(Debug)]
struct HandlingTimer {
    before: Duration,
    since: Option<Instant>,
}

impl HandlingTimer {
    fn total(&self) -> Duration {
        self.before + self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl InFlightRpc {
    /// Starts tracking an RPC.
    pub fn new(method: Arc<Method>, deadline: Option<Instant>) -> Self {
        let handling = method
            .took
            .is_some()
            .then(|| HandlingTimer { before: Duration::ZERO, since: Some(Instant::now()) });
        Self { method, handling, deadline }
    }

    /// Returns the status code for an RPC that its client abandoned: timed out or cancelled.
    pub fn cancellation_code(&self) -> Code {
        let is_late = self.deadline.is_some_and(|deadline| {
            deadline.saturating_duration_since(Instant::now()) < DEADLINE_SLACK
        });
        if is_late { Code::DeadlineExceeded } else { Code::Cancelled }
    }

    /// Counts the RPC as completed.
    pub fn ended(&self, code: Code) {
        self.method
            .ended(code, self.handling.as_ref().map_or(Duration::ZERO, HandlingTimer::total));
    }

    /// Called when the connection has taken a chunk of the response.
    pub fn pause_timer(&mut self) {
        if let Some(handling) =
            self.handling.as_mut().filter(|_| self.method.kind == CallKind::Unary)
        {
            *handling = HandlingTimer { before: handling.total(), since: None };
        }
    }

    /// Called when the connection polls for the next chunk.
    pub fn resume_timer(&mut self) {
        if let Some(handling) = &mut self.handling {
            handling.since.get_or_insert_with(Instant::now);
        }
    }
}

impl Deref for InFlightRpc {
    type Target = Method;

    fn deref(&self) -> &Method {
        &self.method
    }
}

/// Makes the counters for every method of every service.
pub(super) fn methods(extensive: bool) -> HashMap<String, Arc<Method>> {
    let set =
        prost_types::FileDescriptorSet::decode(pb::DESCRIPTORS).expect("the descriptors are valid");
    let mut methods = HashMap::new();
    for file in set.file {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let counters = Method {
                    path: path.clone(),
                    kind: match (method.client_streaming(), method.server_streaming()) {
                        (false, false) => CallKind::Unary,
                        (false, true) => CallKind::ServerStream,
                        (true, false) => CallKind::ClientStream,
                        (true, true) => CallKind::BidiStream,
                    },
                    writes: WRITES.contains(&&path[..]),
                    only_reads: only_reads(&path),
                    is_repeatable: is_repeatable(&path),
                    needs_caller: NEEDS_CALLER.contains(&&path[..]),
                    started: Counter::default(),
                    handled: Default::default(),
                    received: Counter::default(),
                    sent: Counter::default(),
                    took: extensive.then(|| Histogram::seconds_within(&HANDLING_BUCKETS)),
                };
                methods.insert(path, Arc::new(counters));
            }
        }
    }
    methods
}

pub(super) fn read(page: &mut Page, methods: &HashMap<String, Arc<Method>>) {
    let write = |mut family: Counters<'_>, counter: fn(&Method) -> &Counter| {
        methods.values().for_each(|method| family.add(&method.labels(), counter(method).get()));
    };
    write(
        page.counters("grpc_server_started_total", "Total number of RPCs started on the server."),
        |method| &method.started,
    );
    let help = "Total number of RPC stream messages received on the server.";
    write(page.counters("grpc_server_msg_received_total", help), |method| &method.received);
    let help = "Total number of gRPC stream messages sent by the server.";
    write(page.counters("grpc_server_msg_sent_total", help), |method| &method.sent);
    let help = "Total number of RPCs completed on the server, regardless of success or failure.";
    let mut family = page.counters("grpc_server_handled_total", help);
    for method in methods.values() {
        let [name, service, kind] = method.labels();
        for (code, count) in CODES.into_iter().zip(&method.handled) {
            family.add(&[("grpc_code", code), name, service, kind], count.get());
        }
    }
    drop(family);
    let help = "Histogram of response latency (seconds) of gRPC that had been application-level \
         handled by the server.";
    let mut family = page.histograms("grpc_server_handling_seconds", help);
    for method in methods.values() {
        if let Some(took) = &method.took {
            family.add(&method.labels(), &took.observed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    #[test]
    fn cancellation_at_the_deadline_is_deadline_exceeded() {
        let metrics = Metrics::new(false, Vec::new());
        let method = metrics.method("/etcdserverpb.KV/Range").expect("it is etcd's");
        let cancellation_code =
            |deadline| InFlightRpc::new(method.clone(), deadline).cancellation_code();
        assert_eq!(cancellation_code(None), Code::Cancelled);
        assert_eq!(
            cancellation_code(Some(Instant::now() + Duration::from_secs(60))),
            Code::Cancelled
        );
        assert_eq!(cancellation_code(Some(Instant::now())), Code::DeadlineExceeded);
    }

    #[test]
    fn a_slow_client_counts_for_streams_only() {
        let metrics = Metrics::new(true, Vec::new());
        for (path, counts) in
            [("/etcdserverpb.KV/Range", false), ("/etcdserverpb.Watch/Watch", true)]
        {
            let mut call =
                InFlightRpc::new(metrics.method(path).expect("it is etcd's").clone(), None);
            call.resume_timer();
            assert!(
                call.handling.as_ref().is_some_and(|handling| handling.since.is_some()),
                "{path}"
            );
            call.pause_timer();
            assert_eq!(
                call.handling.as_ref().is_some_and(|handling| handling.since.is_some()),
                counts,
                "{path}"
            );
            call.ended(Code::Ok);
            assert_eq!(call.took.as_ref().map(|took| took.observed().count), Some(1), "{path}");
        }
    }
}
