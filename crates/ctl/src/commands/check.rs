//! Load tests: `check perf` measures write throughput and latency, `check datascale` memory usage.

use super::stop::StopSignal;
use crate::Invocation;
use crate::args::{Arg, text};
use crate::client::{Client, Deadline, RpcError, client, http_get, method, prefix_end};
use crate::exit::{BAD_VALUE, Exit, FAILED, INVALID_INPUT, Outcome, fail};
use crate::pb::{
    CompactionRequest, CompactionResponse, DefragmentRequest, DefragmentResponse,
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
};
use crate::print::{stderr, stderr_line, stdout};
use crate::settings::Settings;
use rusd_gocompat::quote;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// How long the load of `check perf` lasts.
const PERF_DURATION: Duration = Duration::from_secs(60);
/// Timeout of each cleanup step.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The server's resident memory.
const MEMORY_METRIC: &str = "process_resident_memory_bytes";

fn print_line(line: impl AsRef<str>) {
    stdout(format!("{}\n", line.as_ref()).as_bytes());
}

/// Selects the workload named by `--load`.
fn load<T: Copy>(call: &Invocation, loads: [T; 4]) -> Outcome<T> {
    match &call.flags.text("load")[..] {
        "s" | "small" => Ok(loads[0]),
        "m" | "medium" => Ok(loads[1]),
        "l" | "large" => Ok(loads[2]),
        "xl" | "xLarge" => Ok(loads[3]),
        other => fail(BAD_VALUE, format!("unknown load option {other}")),
    }
}

/// A workload of puts from many concurrent clients.
struct Load {
    clients: Vec<Client>,
    prefix: Arg,
    /// Size in bytes of the key suffix and of the value.
    sizes: (usize, usize),
    /// Total number of puts, and the rate limit.
    count: u64,
    per_second: Option<u32>,
    /// No new puts start once this is set.
    is_stopped: Arc<AtomicBool>,
}

#[derive(Default)]
struct LoadResults {
    seconds: Vec<f64>,
    errors: BTreeMap<String, u64>,
}

impl Load {
    async fn new(
        settings: &Settings,
        clients: u32,
        prefix: Arg,
        sizes: (usize, usize),
        advice: &str,
    ) -> Outcome<Self> {
        let mut connected = Vec::new();
        for _ in 0..clients {
            connected.push(client(settings).await?);
        }
        let request = RangeRequest {
            key: prefix.clone(),
            range_end: prefix_end(&prefix),
            limit: 1,
            ..RangeRequest::default()
        };
        if !connected[0].range(request, None).await?.kvs.is_empty() {
            let (quoted, plain) = (quote(&prefix), text(&prefix));
            return fail(
                INVALID_INPUT,
                format!(
                    "prefix {quoted} has keys. Delete with {} first",
                    advice.replace("PREFIX", &plain)
                ),
            );
        }
        Ok(Self {
            clients: connected,
            prefix,
            sizes,
            count: 0,
            per_second: None,
            is_stopped: Arc::default(),
        })
    }

    /// Runs until all puts are done or the deadline passes. Each client has one put in flight at a
    /// time.
    async fn run(&self, deadline: Deadline) -> LoadResults {
        let (next, start, mut tasks) =
            (Arc::new(AtomicU64::new(0)), Instant::now(), JoinSet::new());
        for client in &self.clients {
            let (client, next, prefix, (key_size, value_size)) =
                (client.clone(), next.clone(), self.prefix.clone(), self.sizes);
            let (count, per_second, is_stopped) =
                (self.count, self.per_second, self.is_stopped.clone());
            tasks.spawn(async move {
                let mut outcomes = LoadResults::default();
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    if index >= count {
                        return outcomes;
                    }
                    if let Some(per_second) = per_second {
                        sleep_until(
                            start
                                + Duration::from_secs(1)
                                    .mul_f64(index as f64 / f64::from(per_second)),
                        )
                        .await;
                    }
                    if is_stopped.load(Ordering::Relaxed)
                        || deadline.is_some_and(|deadline| Instant::now() >= deadline)
                    {
                        return outcomes;
                    }
                    let mut key = prefix.clone();
                    key.extend(rand::random::<u64>().to_be_bytes());
                    key.resize(prefix.len() + key_size, 0);
                    let put =
                        PutRequest { key, value: vec![0; value_size], ..PutRequest::default() };
                    let began = Instant::now();
                    match client.call::<_, PutResponse>(method::PUT, put, None).await {
                        Ok(_) => outcomes.seconds.push(began.elapsed().as_secs_f64()),
                        Err(failure) => {
                            *outcomes.errors.entry(failure.to_string()).or_default() += 1
                        }
                    }
                }
            });
        }
        let mut all = LoadResults::default();
        let total = deadline.map_or(self.count, |_| PERF_DURATION.as_secs());
        let mut tick = tokio::time::interval(Duration::from_secs(1));
        loop {
            tokio::select! {
                ended = tasks.join_next() => match ended {
                    Some(ended) => {
                        let one = ended.unwrap_or_default();
                        all.seconds.extend(one.seconds);
                        one.errors.into_iter().for_each(|(error, times)| *all.errors.entry(error).or_default() += times);
                    }
                    None => break,
                },
                _ = tick.tick() => {
                    let done = if deadline.is_some() { start.elapsed().as_secs() } else { next.load(Ordering::Relaxed).min(total) };
                    if std::io::stderr().is_terminal() {
                        stderr(format_args!("\r {done} / {total} "));
                    }
                }
            }
        }
        if std::io::stderr().is_terminal() {
            stderr_line(format_args!("\r {total} / {total} "));
        }
        all
    }

    async fn delete(&self) -> Result<i64, RpcError> {
        let request = DeleteRangeRequest {
            key: self.prefix.clone(),
            range_end: prefix_end(&self.prefix),
            prev_kv: false,
        };
        let deleted: DeleteRangeResponse =
            self.clients[0].delete(request, Some(Instant::now() + CLEANUP_TIMEOUT)).await?;
        Ok(deleted.header.map_or(0, |header| header.revision))
    }

    /// Compacts and defragments, if the flags request it.
    async fn compact_and_defrag(
        &self,
        call: &Invocation,
        settings: &Settings,
        revision: Option<i64>,
    ) -> Outcome {
        let deadline = || Some(Instant::now() + CLEANUP_TIMEOUT);
        if let Some(revision) = revision.filter(|_| call.flags.bool("auto-compact")) {
            print_line(format!("Compacting with revision {revision}"));
            let _: CompactionResponse = self.clients[0]
                .call(method::COMPACT, CompactionRequest { revision, physical: true }, deadline())
                .await?;
            print_line(format!("Compacted with revision {revision}"));
        }
        if call.flags.bool("auto-defrag") {
            for endpoint in &settings.endpoints {
                let quoted = quote(endpoint.as_bytes());
                print_line(format!("Defragmenting {quoted}"));
                let member = crate::client::client_of(
                    settings,
                    std::slice::from_ref(endpoint),
                    crate::log::CLIENT,
                )
                .await?;
                let _: DefragmentResponse =
                    member.call(method::DEFRAGMENT, DefragmentRequest {}, deadline()).await?;
                print_line(format!("Defragmented {quoted}"));
            }
        }
        Ok(())
    }
}

impl LoadResults {
    fn print_errors(&self) -> bool {
        if !self.errors.is_empty() {
            print_line("FAIL: too many errors");
        }
        self.errors
            .iter()
            .for_each(|(error, times)| print_line(format!("FAIL: ERROR({error}) -> {times}")));
        self.errors.is_empty()
    }
}

pub async fn perf(mut call: Invocation) -> Outcome {
    let (per_second, clients) = load(&call, [(150, 50), (1000, 200), (8000, 500), (15000, 1000)])?;
    let settings = call.settings().await?;
    let load = Load::new(
        &settings,
        clients,
        call.flags.bytes("prefix"),
        (256, 1024),
        "'etcdctl del --prefix PREFIX'",
    )
    .await?;
    let load = Load { count: u64::MAX, per_second: Some(per_second), ..load };
    let mut stop = StopSignal::listen();
    let start = Instant::now();
    let mut running = std::pin::pin!(load.run(Some(start + PERF_DURATION)));
    let outcomes = tokio::select! {
        outcomes = &mut running => outcomes,
        () = stop.received() => {
            // Wait for puts in flight: one applied after the delete would leave its key behind.
            load.is_stopped.store(true, Ordering::Relaxed);
            stop.clean_up(async { Outcome::Ok(running.await) }).await?
        }
    };
    let took = start.elapsed().as_secs_f64();
    let revision = match load.delete().await {
        Ok(revision) => Some(revision),
        Err(failure) => {
            print_line(format!("FAIL: Cleanup failed during key deletion: ERROR({failure})"));
            None
        }
    };
    load.compact_and_defrag(&call, &settings, revision).await?;
    let count = outcomes.seconds.len() as f64;
    let throughput = count / took;
    let slowest = outcomes.seconds.iter().copied().fold(0.0, f64::max);
    let average = outcomes.seconds.iter().sum::<f64>() / count.max(1.0);
    let deviation =
        (outcomes.seconds.iter().map(|seconds| (seconds - average).powi(2)).sum::<f64>()
            / count.max(1.0))
        .sqrt();
    let shown = throughput as u64 + 1;
    let mut is_good = outcomes.print_errors();
    let mut report = |good: bool, yes: String, no: String| {
        is_good &= good;
        print_line(if good { yes } else { no });
    };
    report(
        throughput / f64::from(per_second) > 0.9,
        format!("PASS: Throughput is {shown} writes/s"),
        format!("FAIL: Throughput too low: {shown} writes/s"),
    );
    report(
        slowest <= 0.5,
        format!("PASS: Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    );
    report(
        deviation <= 0.1,
        format!("PASS: Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    );
    print_line(if is_good { "PASS" } else { "FAIL" });
    if is_good { Ok(()) } else { Err(Exit::Reported(FAILED)) }
}

pub async fn datascale(mut call: Invocation) -> Outcome {
    let (count, clients) =
        load(&call, [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)])?;
    let settings = call.settings().await?;
    let load = Load::new(
        &settings,
        clients,
        call.flags.bytes("prefix"),
        (512, 512),
        "etcdctl del --prefix PREFIX",
    )
    .await?;
    let load = Load { count, ..load };
    let before = memory(&load.clients[0], "before").await?;
    print_line(format!(
        "Start data scale check for work load [{count} key-value pairs, 1024 bytes per \
         key-value, {clients} concurrent clients]."
    ));
    let outcomes = load.run(None).await;
    let after = memory(&load.clients[0], "after").await?;
    let revision = load.delete().await?;
    load.compact_and_defrag(&call, &settings, Some(revision)).await?;
    if !outcomes.print_errors() {
        return Err(Exit::Reported(FAILED));
    }
    print_line(format!(
        "PASS: Approximate system memory used : {:.2} MB.",
        (after - before) / f64::from(1 << 20)
    ));
    Ok(())
}

/// Reads the resident memory of the first endpoint.
async fn memory(client: &Client, when: &str) -> Outcome<f64> {
    match metric(client).await {
        Ok(bytes) if bytes > 0.0 => return Ok(bytes),
        Ok(_) => print_line(format!("could not find: {MEMORY_METRIC}")),
        Err(error) => print_line(format!("fetch error: {error}")),
    }
    print_line(format!("FAIL: Could not read {MEMORY_METRIC} {when} the put operations."));
    Err(Exit::Reported(FAILED))
}

async fn metric(client: &Client) -> std::io::Result<f64> {
    let page = http_get(&mut client.dial_http().await?, "/metrics").await?;
    Ok(page.metric(MEMORY_METRIC).unwrap_or_default())
}
