//! Samples the CPU, memory and disk usage of the canary and of one etcd follower.

use super::{Verdict, etcd};
use crate::Server;
use bytes::Bytes;
use rusd_health::{HttpResponse, Usage};
use rusd_storage::command::MemberRecord;
use rusd_sys::system;
use rusd_transport::Dialer;
use rusd_transport::tls::Connector;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Samples are this far apart at first, and then twice as far each time.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Like a Prometheus scrape.
const MAX_INTERVAL: Duration = Duration::from_secs(15);
/// While no member can be read. etcd logs each certificate that it refuses.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// The CPU seconds of both processes at one time.
#[derive(Clone, Copy)]
struct CpuSample {
    at: Instant,
    /// etcd's member ID and start time.
    process: (Option<u64>, Option<f64>),
    own: Option<f64>,
    etcd: Option<f64>,
}

pub async fn run(server: &Server, verdict: &Verdict) {
    // Client ports may have another CA than peer ports.
    let mut dialers = vec![server.consensus.links().dialer.clone()];
    let clients = &server.config.security.clients.settings;
    if clients.pair.is_some() {
        dialers.extend(Connector::new(clients).ok().map(Arc::new).map(Dialer::new));
    }
    // Catching up is not the usual load.
    while server.read.linearizable().await.is_err() {
        tokio::time::sleep(MIN_INTERVAL).await;
    }
    let mut first: Option<CpuSample> = None;
    let mut interval = MIN_INTERVAL;
    loop {
        let previous = first.and_then(|first| first.process.0);
        let (member, page) = scrape(server, &mut dialers, previous).await.unzip();
        let page = page.unwrap_or_default();
        let id = member.as_ref().map(|member| member.id);
        let now = CpuSample {
            at: Instant::now(),
            process: (id, page.metric("process_start_time_seconds")),
            own: system().cpu_time().map(|time| time.as_secs_f64()),
            etcd: page.metric("process_cpu_seconds_total"),
        };
        first.take_if(|first| first.process != now.process);
        record(verdict, member, &page, |secs| {
            let first = first?;
            Some((secs(now)? - secs(first)?) / (now.at - first.at).as_secs_f64())
        });
        let max_interval = if id.is_some() { MAX_INTERVAL } else { MAX_RETRY_INTERVAL };
        interval = if first.is_some() { max_interval.min(interval * 2) } else { MIN_INTERVAL };
        first.get_or_insert(now);
        tokio::time::sleep(interval).await;
    }
}

fn record(
    verdict: &Verdict,
    member: Option<MemberRecord>,
    page: &HttpResponse,
    cores: impl Fn(fn(CpuSample) -> Option<f64>) -> Option<f64>,
) {
    let bytes = |name| page.metric(name).map(|bytes| bytes as u64);
    let role =
        if page.metric("etcd_server_is_leader") == Some(1.0) { "leader" } else { "follower" };
    let usage = Usage {
        cpu_cores: cores(|sample| sample.own),
        memory_bytes: system().resident_bytes(),
        ..Usage::default()
    };
    let mut found = verdict.found.lock();
    found.usage = usage;
    found.etcd_member = member.map(|member| format!("{role} {}", member.name));
    found.etcd_usage = Usage {
        cpu_cores: cores(|sample| sample.etcd),
        memory_bytes: bytes("process_resident_memory_bytes"),
        disk_bytes: bytes("etcd_mvcc_db_total_size_in_bytes"),
    };
}

/// Reads the metrics of a follower, preferably the `previous` one, or of a leader that has none.
/// The dialer that works moves to the front.
async fn scrape(
    server: &Server,
    dialers: &mut [Dialer],
    previous: Option<u64>,
) -> Option<(MemberRecord, HttpResponse)> {
    let (mut members, leader) = etcd::voters(server);
    if members.is_empty() {
        members.extend(leader);
    }
    members.sort_by_key(|member| Some(member.id) != previous);
    for member in members {
        for _ in 0..dialers.len() {
            if let Some(page) = metrics(&dialers[0], &member).await {
                return Some((member, page));
            }
            dialers.rotate_left(1);
        }
    }
    None
}

async fn metrics(dialer: &Dialer, member: &MemberRecord) -> Option<HttpResponse> {
    for url in member.client_urls.chunks(1) {
        let body = etcd::get(dialer, url, "/metrics", Bytes::new(), etcd::PAGE_TIMEOUT).await;
        let text = String::from_utf8_lossy(&body.unwrap_or_default()).into_owned();
        let page = HttpResponse { text, date_secs: None };
        // An advertised URL may be localhost, or a load balancer.
        if page.label("etcd_server_id") == Some(&format!("{:x}", member.id)) {
            return Some(page);
        }
    }
    None
}
