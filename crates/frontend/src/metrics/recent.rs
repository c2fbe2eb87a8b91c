//! Time series of the last hour for the web UI (`/ui`): a small ring buffer with one sample per 10
//! s. Samples are deltas of the existing counters and histograms, so they add no cost to requests.

use super::Metrics;
use super::process;
use parking_lot::Mutex;
use rusd_api::inspect::Sample;
use rusd_server::Server;
use rusd_storage::measure::{CommandKind, Histogram, HistogramSnapshot, Outcomes};
use rusd_watch::Hub;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval_at};

/// The time that one sample covers.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// One hour of samples.
const MAX_SAMPLES: usize = 360;
/// The first minute is also sampled at this interval, so that a new member's charts are not empty.
pub(crate) const STARTUP_INTERVAL: Duration = Duration::from_secs(1);
const STARTUP_SAMPLES: usize = 60;

/// The read-only KV methods.
const READS: [&str; 2] = ["/etcdserverpb.KV/Range", "/etcdserverpb.KV/RangeStream"];
/// The client proposals that write keys.
const WRITES: [CommandKind; 3] = [CommandKind::Put, CommandKind::DeleteRange, CommandKind::Txn];

/// A member's samples.
#[derive(Debug, Default)]
pub struct RecentSamples {
    hour: Series,
    startup: Series,
}

impl RecentSamples {
    /// Returns the samples of the last hour, newest last.
    pub fn samples(&self) -> Vec<Sample> {
        self.hour.samples()
    }

    pub(crate) fn startup_samples(&self) -> Vec<Sample> {
        self.startup.samples()
    }
}

/// Samples, newest last, each with its end time.
#[derive(Debug, Default)]
struct Series(Mutex<VecDeque<(Instant, Sample)>>);

impl Series {
    fn samples(&self) -> Vec<Sample> {
        let ago = |at: &Instant| u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.0.lock().iter().map(|(at, sample)| Sample { ago_millis: ago(at), ..*sample }).collect()
    }

    fn add(&self, at: Instant, sample: Sample) {
        let mut samples = self.0.lock();
        if samples.len() == MAX_SAMPLES {
            samples.pop_front();
        }
        samples.push_back((at, sample));
    }
}

/// Takes samples for as long as it is polled.
pub async fn run_sampler(metrics: &Metrics, server: &Server, hub: &Hub) {
    let RecentSamples { hour, startup } = &metrics.recent;
    tokio::join!(
        sample(metrics, server, hub, hour, SAMPLE_INTERVAL, usize::MAX),
        sample(metrics, server, hub, startup, STARTUP_INTERVAL, STARTUP_SAMPLES),
    );
}

async fn sample(
    metrics: &Metrics,
    server: &Server,
    hub: &Hub,
    series: &Series,
    interval: Duration,
    count: usize,
) {
    let mut before = Totals::now(metrics, server);
    let mut ticks = interval_at(tokio::time::Instant::now() + interval, interval);
    // Don't catch up after a suspend: there is no data for the gap.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..count {
        ticks.tick().await;
        let now = Totals::now(metrics, server);
        let sizes = server.state.sizes();
        let state = Sample {
            db_size: sizes.held,
            db_in_use: sizes.live,
            keys: server.state.store().key_count() as u64,
            watchers: hub.counts().watchers as u64,
            resident_bytes: process::resident(),
            had_leader: server.consensus.status().leader != 0,
            ..Sample::default()
        };
        series.add(Instant::now(), now.since(&before, state));
        before = now;
    }
}

/// Cumulative counts since startup.
struct Totals {
    reads: u64,
    writes: u64,
    failed: u64,
    read_times: HistogramSnapshot,
    write_times: HistogramSnapshot,
    sync_times: HistogramSnapshot,
    cpu_micros: u64,
}

impl Totals {
    fn now(metrics: &Metrics, server: &Server) -> Self {
        let (mut reads, mut writes, mut failed) = (0, 0, 0);
        for method in metrics
            .methods
            .values()
            .filter(|method| method.writes || READS.contains(&&method.path[..]))
        {
            let (ended, refused) = method.completed_counts();
            *(if method.writes { &mut writes } else { &mut reads }) += ended;
            failed += refused;
        }
        let requests = &server.requests;
        let proposals = WRITES.map(|kind| &requests.proposals[kind as usize]);
        Self {
            reads,
            writes,
            failed,
            read_times: merge(&[&requests.range]),
            write_times: merge(&proposals),
            sync_times: server.engine.metrics().syncs.observed(),
            cpu_micros: process::cpu_micros(),
        }
    }

    /// Fills a sample with the deltas since `before`.
    fn since(&self, before: &Self, state: Sample) -> Sample {
        let (reads, writes) =
            (self.reads.saturating_sub(before.reads), self.writes.saturating_sub(before.writes));
        // The member also reads and writes internally. Report no latency if no client did.
        let read = |fraction| {
            if reads == 0 { 0 } else { quantile(&before.read_times, &self.read_times, fraction) }
        };
        let write = |fraction| {
            if writes == 0 { 0 } else { quantile(&before.write_times, &self.write_times, fraction) }
        };
        Sample {
            reads,
            writes,
            failed: self.failed.saturating_sub(before.failed),
            read_micros_p50: read(0.5),
            read_micros_p99: read(0.99),
            write_micros_p50: write(0.5),
            write_micros_p99: write(0.99),
            sync_micros_p99: quantile(&before.sync_times, &self.sync_times, 0.99),
            cpu_micros: self.cpu_micros.saturating_sub(before.cpu_micros),
            ..state
        }
    }
}

/// Adds up histograms with the same bounds.
fn merge(all: &[&Outcomes]) -> HistogramSnapshot {
    let observed = all
        .iter()
        .flat_map(|outcomes| [&outcomes.success, &outcomes.failure])
        .map(Histogram::observed);
    let sum = observed.reduce(|mut sum, more| {
        sum.buckets.iter_mut().zip(&more.buckets).for_each(|((_, sum), (_, more))| *sum += more);
        sum.count += more.count;
        sum
    });
    sum.unwrap_or_default()
}

/// Returns a quantile, in microseconds, of the observations between two readings. Interpolates
/// linearly within a bucket, like Prometheus' `histogram_quantile`.
fn quantile(before: &HistogramSnapshot, now: &HistogramSnapshot, fraction: f64) -> u64 {
    let wanted = now.count.saturating_sub(before.count) as f64 * fraction;
    let (mut lower, mut below) = (0.0, 0.0);
    if wanted == 0.0 {
        return 0;
    }
    for (position, (bound, count)) in now.buckets.iter().enumerate() {
        let upto = count.saturating_sub(before.buckets.get(position).map_or(0, |(_, count)| *count))
            as f64;
        if upto >= wanted {
            lower += (bound - lower) * (wanted - below) / (upto - below);
            break;
        }
        (lower, below) = (*bound, upto);
    }
    (lower * 1e6).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_cover_only_the_interval() {
        let outcomes = Outcomes::seconds(0.001, 4);
        outcomes.success.took(Duration::from_secs(1));
        let before = merge(&[&outcomes]);
        assert_eq!(quantile(&before, &before, 0.99), 0);
        for millis in [2, 2, 2, 4] {
            outcomes.success.took(Duration::from_millis(millis));
        }
        let now = merge(&[&outcomes]);
        // The first three are in the bucket from 1 to 2 ms.
        assert_eq!(quantile(&before, &now, 0.75), 2000);
        assert_eq!(quantile(&before, &now, 0.375), 1500);
        assert_eq!(quantile(&before, &now, 1.0), 4000);
        outcomes.failure.took(Duration::from_secs(1));
        assert_eq!(
            quantile(&now, &merge(&[&outcomes]), 0.5),
            8000,
            "beyond the last bound nothing is known"
        );
    }

    #[test]
    fn the_oldest_samples_are_evicted() {
        let (recent, now) = (Series::default(), Instant::now());
        (0..1000).for_each(|reads| recent.add(now, Sample { reads, ..Sample::default() }));
        let reads: Vec<u64> = recent.samples().iter().map(|sample| sample.reads).collect();
        assert_eq!(reads, (1000 - MAX_SAMPLES as u64..1000).collect::<Vec<_>>());
    }
}
