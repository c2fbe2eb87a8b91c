//! Prometheus metrics, with etcd's names.
//!
//! Counters are incremented where the events occur; `rusd_storage::measure` has the primitives.
//! State that the member holds anyway (sizes, Raft indexes) is read at scrape time. The modules
//! below then write each metric, with its name and help, to a `Page`.

mod canary;
mod client_stats;
mod continuous;
mod health;
mod limits;
mod member;
mod network;
mod page;
mod prefixes;
mod process;
pub mod recent;
mod requests;
mod rpcs;
mod runtime;
mod state;
mod stubs;

pub use rpcs::{CallKind, InFlightRpc, Method, is_repeatable, only_reads};
pub use rusd_sys::heap::AllocatorStats;

use health::Health;
use page::Page;
use parking_lot::Mutex;
use recent::RecentSamples;
use requests::ClientVersions;
use rusd_server::Server;
use rusd_server::audit::AuditLog;
use rusd_server::leases::Leases;
use rusd_storage::measure::{Counter, Inflight};
use rusd_watch::Hub;
use rusd_watch::client_stats::ClientStats;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::runtime::Handle;

/// All metrics of this process.
#[derive(Debug)]
pub struct Metrics {
    methods: HashMap<String, Arc<Method>>,
    /// Bytes of gRPC messages from clients.
    pub received_bytes: Counter,
    /// Bytes of gRPC messages to clients.
    pub sent_bytes: Counter,
    /// Streams that failed on an undecodable client message, by etcd's API name.
    stream_failures: Mutex<BTreeMap<&'static str, u64>>,
    /// Outcomes of health checks.
    pub health: Health,
    /// Requests by client version.
    pub clients: ClientVersions,
    /// Per-client statistics.
    pub callers: Arc<ClientStats>,
    /// Samples of the last hour.
    pub recent: RecentSamples,
    scrapes: Scrapes,
    runtimes: Vec<Handle>,
}

/// Counts the scrapes themselves.
#[derive(Debug, Default)]
struct Scrapes {
    in_flight: Inflight,
    done: Counter,
}

impl Scrapes {
    fn read(&self, page: &mut Page) {
        page.gauge(
            "promhttp_metric_handler_requests_in_flight",
            "Current number of scrapes being served.",
            self.in_flight.get() as f64,
        );
        let mut codes = page.counters(
            "promhttp_metric_handler_requests_total",
            "Total number of scrapes by HTTP status code.",
        );
        // No scrape fails here.
        for (code, count) in [("200", self.done.get()), ("500", 0), ("503", 0)] {
            codes.add(&[("code", code)], count);
        }
    }
}

/// The sources that a scrape reads.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    /// The member.
    pub server: &'a Server,
    /// The watch dispatcher.
    pub hub: &'a Hub,
    /// The lease timers.
    pub leases: &'a Leases,
}

impl Metrics {
    /// Creates all counters at zero. `extensive` adds RPC latency histograms. The tasks of
    /// `runtimes` are counted.
    pub fn new(extensive: bool, runtimes: Vec<Handle>) -> Self {
        Self {
            methods: rpcs::methods(extensive),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            stream_failures: Mutex::default(),
            health: Health::default(),
            clients: ClientVersions::default(),
            callers: Arc::default(),
            recent: RecentSamples::default(),
            scrapes: Scrapes::default(),
            runtimes,
        }
    }

    /// The counters of the method at `path` ("/package.Service/Method").
    pub fn method(&self, path: &str) -> Option<&Arc<Method>> {
        self.methods.get(path)
    }

    /// Whether any method belongs to this service.
    pub fn has_service(&self, service: &str) -> bool {
        self.methods.keys().any(|path| {
            path.strip_prefix('/')
                .and_then(|path| path.rsplit_once('/'))
                .is_some_and(|(known, _)| known == service)
        })
    }

    /// Counts a stream that failed on an undecodable client message. `api` is etcd's name for the
    /// stream's API.
    pub fn count_stream_failure(&self, api: &'static str) {
        *self.stream_failures.lock().entry(api).or_default() += 1;
    }

    /// Returns the text of a scrape.
    pub fn render(&self, sources: Sources<'_>) -> Vec<u8> {
        self.render_with(sources, None)
    }

    pub(crate) fn render_with(&self, sources: Sources<'_>, audit: Option<&AuditLog>) -> Vec<u8> {
        self.write(|page| {
            let help = "Audit records that were lost because their disk was too slow or full.";
            let dropped = audit.map_or(0, |log| log.file().dropped());
            page.count("rusd_audit_dropped_records_total", help, dropped);
            member::read(page, sources.server);
            canary::read(page, sources.server);
            state::read(page, &sources);
            network::read(page, sources.server);
            requests::read(page, &sources.server.requests, &self.clients);
            client_stats::read(page, &sources, &self.callers);
            prefixes::read(page, sources.server);
            limits::read(page, sources.server, &self.callers);
            Self::coalescing(page, 0, 0);
        })
    }

    /// Returns the text of a scrape for a proxy, which is not a member.
    pub fn render_proxy(&self) -> Vec<u8> {
        self.render_coalescing_proxy(0, 0)
    }

    /// Like [`Self::render_proxy`], with the watches and events that coalescing saves the members.
    pub fn render_coalescing_proxy(&self, watchers: usize, events: u64) -> Vec<u8> {
        self.write(|page| {
            process::read(page);
            Self::coalescing(page, watchers, events);
        })
    }

    fn coalescing(page: &mut Page, watchers: usize, events: u64) {
        let help = "Total number of current watchers coalescing";
        page.gauge("etcd_grpc_proxy_watchers_coalescing_total", help, watchers as f64);
        let help = "Total number of events coalescing";
        page.count("etcd_grpc_proxy_events_coalescing_total", help, events);
    }

    fn write(&self, rest: impl FnOnce(&mut Page)) -> Vec<u8> {
        let _in_flight = self.scrapes.in_flight.begin();
        let mut page = Page::default();
        rest(&mut page);
        rpcs::read(&mut page, &self.methods);
        self.traffic(&mut page);
        self.health.read(&mut page);
        runtime::read(&mut page, &self.runtimes);
        stubs::read(&mut page);
        self.scrapes.read(&mut page);
        let text = page.into_text();
        self.scrapes.done.inc();
        text
    }

    fn traffic(&self, page: &mut Page) {
        let (received, sent) = (
            "etcd_network_client_grpc_received_bytes_total",
            "etcd_network_client_grpc_sent_bytes_total",
        );
        page.counter(
            received,
            "The total number of bytes received from grpc clients.",
            &self.received_bytes,
        );
        page.counter(sent, "The total number of bytes sent to grpc clients.", &self.sent_bytes);
        let help = "The total number of stream failures from the local server.";
        let mut family = page.counters("etcd_network_server_stream_failures_total", help);
        for (api, count) in self.stream_failures.lock().iter() {
            family.add(&[("API", api), ("Type", "receive")], *count);
        }
    }
}

/// Returns the few KiB of a scrape that the health checks read.
pub fn render_for_checks(server: &Server) -> String {
    let mut page = Page::default();
    member::read(&mut page, server);
    canary::read(&mut page, server);
    state::files(&mut page, &server.engine);
    page.gauge("etcd_debugging_mvcc_current_revision", "", server.state.store().revision() as f64);
    let text = page.into_text();
    let text = String::from_utf8_lossy(&text);
    text.split_inclusive('\n').filter(|line| !line.starts_with('#')).collect()
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new(false, Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_methods_are_there_from_the_start() {
        let metrics = Metrics::default();
        assert_eq!(
            metrics.methods.len(),
            6 + 1 + 5 + 5 + 8 + 17 + 2 + 5 + 3 + 5 + 3 + 1 + 1 + 2 + 6
        );
        assert_eq!(
            metrics.method("/etcdserverpb.Watch/Watch").expect("it is etcd's").kind,
            CallKind::BidiStream
        );
        let put = metrics.method("/etcdserverpb.KV/Put").expect("it is etcd's");
        put.refused(tonic::Code::Cancelled);
        let text = String::from_utf8(metrics.render_proxy()).expect("text");
        let want = r#"grpc_server_handled_total{grpc_code="Canceled",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#;
        assert!(text.contains(want), "{text}");
        assert!(text.contains(
            r#"grpc_server_started_total{grpc_method="Snapshot",grpc_service="etcdserverpb.Maintenance",grpc_type="server_stream"} 0"#
        ));
    }
}
