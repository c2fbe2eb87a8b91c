//! Metrics of the state machine: MVCC store, leases, watches, disk and snapshots.

use super::Sources;
use super::page::Page;
use rusd_storage::engine::Engine;
use rusd_storage::measure::{
    Checks, CommandKind, Compactions, HistogramSnapshot, Measures, SnapshotMeasures,
};
use std::time::{Duration, SystemTime};

pub(super) fn read(page: &mut Page, sources: &Sources<'_>) {
    let measures = &sources.server.measures;
    keys(page, sources, measures);
    compactions(page, &measures.compactions);
    checks(page, &measures.checks);
    leases(page, sources, measures);
    applies(page, measures);
    watches(page, sources);
    disk(page, &sources.server.engine);
    snapshots(page, &measures.snapshots);
}

fn keys(page: &mut Page, sources: &Sources<'_>, measures: &Measures) {
    let (store, keys) = (sources.server.state.store(), &measures.keys);
    page.counter("etcd_mvcc_put_total", "Total number of puts seen by this member.", &keys.puts);
    page.counter(
        "etcd_mvcc_range_total",
        "Total number of ranges seen by this member.",
        &keys.ranges,
    );
    page.counter("etcd_mvcc_txn_total", "Total number of txns seen by this member.", &keys.txns);
    page.counter(
        "etcd_mvcc_delete_total",
        "Total number of deletes seen by this member.",
        &keys.deletes,
    );
    page.gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "The total size of put kv pairs seen by this member.",
        keys.put_bytes.get() as f64,
    );
    page.gauge(
        "etcd_debugging_mvcc_current_revision",
        "The current revision of store.",
        store.revision() as f64,
    );
    page.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "The revision of the last compaction in store.",
        store.compact_revision() as f64,
    );
    let mut samples = sources.server.revision_times.ages().into_iter();
    let oldest = samples.find(|(_, revision)| *revision >= store.compact_revision());
    page.gauge(
        "rusd_history_age_seconds",
        "Lower bound on the age of the oldest revision that is not compacted.",
        oldest.map_or(0.0, |(age, _)| age.as_secs() as f64),
    );
    page.gauge("etcd_debugging_mvcc_keys_total", "Total number of keys.", store.key_count() as f64);
    page.counter(
        "rusd_delta_plain_bytes_total",
        "Bytes of the values that the applied log entries held as deltas.",
        &keys.delta_plain_bytes,
    );
    page.counter(
        "rusd_delta_encoded_bytes_total",
        "Bytes of the deltas in the applied log entries.",
        &keys.delta_encoded_bytes,
    );
    page.gauge(
        "rusd_log_has_deltas",
        "Whether the Raft log holds deltas, which a release without storage format 3 cannot read.",
        u8::from(sources.server.state.delta_entries().last().is_some()).into(),
    );
    let reads = store.pin_count() as f64;
    page.gauge(
        "etcd_mvcc_db_open_read_transactions",
        "The number of currently open read transactions",
        reads,
    );
    let sizes = sources.server.state.sizes();
    let (held, live) = (sizes.held as f64, sizes.live as f64);
    page.gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "Total size of the underlying database physically allocated in bytes.",
        held,
    );
    page.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Total size of the underlying database logically in use in bytes.",
        live,
    );
    files(page, &sources.server.engine);
}

/// Writes file sizes that etcd has no metrics for, since its log and database are separate files.
pub(super) fn files(page: &mut Page, engine: &Engine) {
    scrub(page, &engine.measures().scrub);
    page.gauge(
        "rusd_file_size_bytes",
        "Size of the file that holds log and state.",
        engine.usage().file_bytes as f64,
    );
    page.gauge(
        "rusd_log_size_bytes",
        "Bytes of the Raft log in that file.",
        engine.log_bytes() as f64,
    );
    page.gauge(
        "rusd_storage_format",
        "Storage format that a binary must know to open the data directory.",
        engine.format().into(),
    );
    if let Some(space) = engine.space() {
        page.gauge(
            "rusd_disk_size_bytes",
            "Size of the disk that holds the data directory.",
            space.total as f64,
        );
        page.gauge(
            "rusd_disk_free_bytes",
            "Bytes of that disk available to this member.",
            space.free as f64,
        );
        page.gauge(
            "rusd_disk_low_bytes",
            "Free-space threshold below which this member raises the NOSPACE alarm.",
            engine.low_bytes(space) as f64,
        );
    }
}

fn compactions(page: &mut Page, compactions: &Compactions) {
    page.counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Total number of db keys compacted.",
        &compactions.keys,
    );
    page.gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "The unix time of the last db compaction. Resets to 0 on start.",
        unix_time_ago(compactions.since_last()),
    );
    page.histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Bucketed histogram of db compaction total duration.",
        &compactions.total,
    );
    page.histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Bucketed histogram of db compaction pause duration.",
        &compactions.step,
    );
    page.histogram(
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "Bucketed histogram of index compaction pause duration.",
        &compactions.index_step,
    );
    page.histogram(
        "etcd_mvcc_hash_duration_seconds",
        "The latency distribution of storage hash operation.",
        &compactions.hash,
    );
    page.histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "The latency distribution of storage hash by revision operation.",
        &compactions.hash_revision,
    );
}

/// Writes the self-check metrics. etcd lacks these, because it doesn't verify its index.
fn checks(page: &mut Page, checks: &Checks) {
    page.counter(
        "rusd_self_check_keys_total",
        "Number of index keys verified by the self-check.",
        &checks.keys,
    );
    page.counter(
        "rusd_self_check_records_total",
        "Number of on-disk records verified against the index.",
        &checks.records,
    );
    page.counter(
        "rusd_self_check_passes_total",
        "Number of completed self-check passes.",
        &checks.passes,
    );
    page.gauge(
        "rusd_self_check_last_pass",
        "The unix time of the last completed self-check pass. Resets to 0 on start.",
        unix_time_ago(checks.since_last()),
    );
    page.counter(
        "rusd_self_check_failures_total",
        "Number of inconsistencies found by the self-check. After one, this member stops serving.",
        &checks.failures,
    );
}

fn scrub(page: &mut Page, scrub: &rusd_storage::measure::Scrub) {
    page.counter("rusd_scrub_read_bytes_total", "Bytes that the scrub has read.", &scrub.bytes);
    page.counter(
        "rusd_scrub_rewritten_files_total",
        "Damaged or deleted files that the scrub has written again.",
        &scrub.rewrites,
    );
    let is_failing = scrub.is_failing.load(std::sync::atomic::Ordering::Relaxed);
    page.gauge(
        "rusd_scrub_failing",
        "1 if the latest pass of the scrub has left a file damaged or unread.",
        u8::from(is_failing).into(),
    );
    page.gauge(
        "rusd_scrub_last_pass",
        "The unix time of the last complete pass of the scrub. Resets to 0 on start.",
        unix_time_ago(scrub.since_last()),
    );
}

/// Converts an elapsed time to a Unix timestamp; 0 for `None`.
fn unix_time_ago(since: Option<Duration>) -> f64 {
    let time = since.and_then(|since| SystemTime::now().checked_sub(since));
    time.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok())
        .map_or(0.0, |since| since.as_secs_f64().round())
}

fn leases(page: &mut Page, sources: &Sources<'_>, measures: &Measures) {
    let leases = &measures.leases;
    page.counter(
        "etcd_debugging_lease_granted_total",
        "The total number of granted leases.",
        &leases.granted,
    );
    page.counter(
        "etcd_debugging_lease_revoked_total",
        "The total number of revoked leases.",
        &leases.revoked,
    );
    page.counter(
        "etcd_debugging_lease_renewed_total",
        "The number of renewed leases seen by the leader.",
        &sources.leases.renewed,
    );
    page.histogram(
        "etcd_debugging_lease_ttl_total",
        "Bucketed histogram of lease TTLs.",
        &leases.ttl,
    );
    page.counter(
        "etcd_debugging_server_lease_expired_total",
        "The total number of expired leases.",
        &sources.leases.expired,
    );
}

fn applies(page: &mut Page, measures: &Measures) {
    page.counter(
        "etcd_server_slow_apply_total",
        "The total number of slow apply requests (likely overloaded from slow disk).",
        &measures.slow,
    );
    let mut family = page.histograms(
        "etcd_server_apply_duration_seconds",
        "The latency distributions of v2 apply called by backend.",
    );
    for (kind, applies) in CommandKind::ALL.iter().zip(&measures.applies) {
        for (success, histogram) in [("true", &applies.success), ("false", &applies.failure)] {
            family.add_if_observed(
                &[("op", kind.name()), ("success", success), ("version", "v3")],
                histogram,
            );
        }
    }
}

fn watches(page: &mut Page, sources: &Sources<'_>) {
    let counts = sources.hub.counts();
    page.gauge(
        "etcd_debugging_mvcc_watch_stream_total",
        "Total number of watch streams.",
        counts.streams as f64,
    );
    page.gauge(
        "etcd_debugging_mvcc_watcher_total",
        "Total number of watchers.",
        counts.watchers as f64,
    );
    page.gauge(
        "etcd_debugging_mvcc_slow_watcher_total",
        "Total number of unsynced slow watchers.",
        counts.lagging as f64,
    );
    page.gauge(
        "etcd_debugging_mvcc_pending_events_total",
        "Total number of pending events to be sent.",
        counts.pending_events as f64,
    );
    page.counter(
        "etcd_debugging_mvcc_events_total",
        "Total number of events sent by this member.",
        &sources.hub.sent,
    );
    let (help, delays) = (
        "Latency from the publication of an event until its watch stream takes it.",
        &sources.hub.delays,
    );
    let mut family = page.histograms("rusd_watch_delay_seconds", help);
    family.add(&[("watch", "kept_up")], &delays.kept_up.observed());
    family.add(&[("watch", "caught_up")], &delays.caught_up.observed());
    drop(family);
    let times = &sources.hub.send_times;
    for (name, help, histogram) in [
        (
            "watch_stream_duration_seconds",
            "The total duration in seconds of running through the send loop watch stream \
             response all events.",
            &times.deliveries,
        ),
        (
            "watch_stream_duration_per_event_seconds",
            "The average duration in seconds of running through the send loop watch stream \
             response, per event.",
            &times.events,
        ),
        (
            "control_stream_duration_seconds",
            "The total duration in seconds of running through the send loop control stream \
             response.",
            &times.create_responses,
        ),
        (
            "progress_duration_seconds",
            "The total duration in seconds of running through the progress loop control stream \
             response.",
            &times.ticks,
        ),
    ] {
        page.histogram(&format!("etcd_debugging_server_watch_send_loop_{name}"), help, histogram);
    }
}

/// Writes disk latencies. One fdatasync covers both log and state, so it is reported as etcd's WAL
/// fsync and as the end of its backend commit.
fn disk(page: &mut Page, engine: &Engine) {
    let metrics = engine.metrics();
    page.histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "The latency distributions of fsync called by WAL.",
        &metrics.syncs,
    );
    page.histogram(
        "etcd_disk_wal_write_duration_seconds",
        "The latency distributions of write called by WAL.",
        &metrics.log_writes,
    );
    page.gauge(
        "etcd_disk_wal_write_bytes_total",
        "Total number of bytes written in WAL.",
        metrics.log_bytes.get() as f64,
    );
    page.histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "The latency distributions of commit called by backend.",
        &metrics.commits,
    );
    page.histogram(
        "etcd_disk_backend_defrag_blocking_duration_seconds",
        "The latency distribution of the time for which backend defragmentation blocks writes.",
        &metrics.moves,
    );
    let (commits, inserts, syncs) =
        (metrics.commits.observed(), metrics.inserts.observed(), metrics.syncs.observed());
    // Commits never rebalance pages, so that phase is reported as zero.
    let no_time = commits.buckets.iter().map(|(bound, _)| (*bound, commits.count)).collect();
    let rebalances = HistogramSnapshot { buckets: no_time, count: commits.count, sum: 0.0 };
    for (part, observed) in [("rebalance", rebalances), ("spill", inserts), ("write", syncs)] {
        let name = format!("etcd_debugging_disk_backend_commit_{part}_duration_seconds");
        let help = format!("The latency distributions of commit.{part} called by bboltdb backend.");
        page.histograms(&name, &help).add(&[], &observed);
    }
}

fn snapshots(page: &mut Page, snapshots: &SnapshotMeasures) {
    for (name, help, histogram) in [
        (
            "etcd_debugging_snap_save_marshalling_duration_seconds",
            "The marshalling cost distributions of save called by snapshot.",
            &snapshots.framed,
        ),
        (
            "etcd_debugging_snap_save_total_duration_seconds",
            "The total latency distributions of save called by snapshot.",
            &snapshots.made,
        ),
        (
            "etcd_snap_fsync_duration_seconds",
            "The latency distributions of fsync called by snap.",
            &snapshots.synced,
        ),
        (
            "etcd_disk_backend_snapshot_duration_seconds",
            "The latency distribution of backend snapshots.",
            &snapshots.sent,
        ),
        (
            "etcd_snap_db_fsync_duration_seconds",
            "The latency distributions of fsyncing .snap.db file",
            &snapshots.received_synced,
        ),
        (
            "etcd_snap_db_save_total_duration_seconds",
            "The total latency distributions of v3 snapshot save",
            &snapshots.received,
        ),
    ] {
        page.histogram(name, help, histogram);
    }
}
