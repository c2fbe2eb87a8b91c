//! Client request metrics: latency, and client versions.

use super::page::Page;
use parking_lot::Mutex;
use rusd_server::requests::RequestMetrics;
use rusd_storage::measure::{CommandKind, Counter};
use std::collections::BTreeMap;

pub(super) fn read(page: &mut Page, requests: &RequestMetrics, clients: &ClientVersions) {
    page.gauge(
        "etcd_server_proposals_pending",
        "The current number of pending proposals to commit.",
        requests.pending.get() as f64,
    );
    page.counter(
        "etcd_server_proposals_failed_total",
        "The total number of failed proposals seen.",
        &requests.failed,
    );
    let mut family = page.histograms(
        "etcd_server_request_duration_seconds",
        "Response latency distribution in seconds for each type.",
    );
    let kinds = CommandKind::ALL.iter().map(|kind| kind.name()).zip(&requests.proposals);
    for (kind, outcomes) in
        kinds.chain([("Range", &requests.range), ("ReadonlyTxn", &requests.read_only_txn)])
    {
        family.add_if_observed(&[("success", "false"), ("type", kind)], &outcomes.failure);
        family.add_if_observed(&[("success", "true"), ("type", kind)], &outcomes.success);
    }
    drop(family);
    let mut family = page
        .histograms("etcd_server_range_duration_seconds", "The latency distributions of txn.Range");
    family.add_if_observed(&[("success", "false")], &requests.reading.failure);
    family.add_if_observed(&[("success", "true")], &requests.reading.success);
    drop(family);
    page.histogram(
        "etcd_disk_backend_defrag_duration_seconds",
        "The latency distribution of backend defragmentation.",
        &requests.defragment,
    );
    page.gauge(
        "etcd_disk_defrag_inflight",
        "Whether or not defrag is active on the member. 1 means active, 0 means not.",
        f64::from(u8::from(requests.defragmenting.get() > 0)),
    );
    clients.read(page);
}

/// Versions that current clients send. A client that sends none counts as "unknown".
const KNOWN_VERSIONS: [&str; 6] = ["3.3", "3.4", "3.5", "3.6", "3.7", "unknown"];
/// Number of further versions with their own series. Clients may send any string, so cardinality
/// must be bounded.
const MAX_OTHER_VERSIONS: usize = 32;
/// A longer version gets no series of its own.
const MAX_VERSION_BYTES: usize = 32;
/// The label for all remaining versions.
const OVERFLOW_LABEL: &str = "other";

/// Request counts by reported client version.
#[derive(Debug, Default)]
pub struct ClientVersions {
    known: [Counts; KNOWN_VERSIONS.len()],
    others: Mutex<BTreeMap<String, Counts>>,
}

#[derive(Debug, Default)]
struct Counts {
    unary: Counter,
    stream: Counter,
}

impl Counts {
    fn of(&self, unary: bool) -> &Counter {
        if unary { &self.unary } else { &self.stream }
    }
}

impl ClientVersions {
    /// Counts an admitted request. `version` is empty if the client sent none.
    pub fn count(&self, version: &str, unary: bool) {
        let version = if version.is_empty() { "unknown" } else { version };
        if let Some(at) = KNOWN_VERSIONS.iter().position(|known| *known == version) {
            return self.known[at].of(unary).inc();
        }
        let mut others = self.others.lock();
        if let Some(counts) = others.get(version) {
            return counts.of(unary).inc();
        }
        let has_own_series =
            others.len() < MAX_OTHER_VERSIONS && version.len() <= MAX_VERSION_BYTES;
        others
            .entry(if has_own_series { version } else { OVERFLOW_LABEL }.to_string())
            .or_default()
            .of(unary)
            .inc();
    }

    fn read(&self, page: &mut Page) {
        let mut family = page.counters(
            "etcd_server_client_requests_total",
            "The total number of client requests per client version.",
        );
        let others = self.others.lock();
        let known = KNOWN_VERSIONS.into_iter().zip(&self.known);
        for (version, counts) in
            known.chain(others.iter().map(|(version, counts)| (version.as_str(), counts)))
        {
            for (kind, counter) in [("stream", &counts.stream), ("unary", &counts.unary)] {
                if counter.get() > 0 {
                    family.add(&[("client_api_version", version), ("type", kind)], counter.get());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_label_cardinality_is_bounded() {
        let clients = ClientVersions::default();
        for number in 0..1000 {
            clients.count(&format!("9.{number}"), true);
        }
        clients.count(&"x".repeat(10_000), false);
        let others = clients.others.lock();
        assert_eq!(others.len(), MAX_OTHER_VERSIONS + 1);
        assert_eq!(others[OVERFLOW_LABEL].unary.get(), 1000 - MAX_OTHER_VERSIONS as u64);
        assert_eq!(others[OVERFLOW_LABEL].stream.get(), 1);
    }
}
