//! What the UI shows about this member, and neither its metrics nor an RPC have.

use super::Worker;
use crate::metrics::Metrics;
use crate::metrics::recent::STARTUP_INTERVAL;
use rusd_backup::backup_dir::BackupDir;
use rusd_server::Server;
use serde_json::{Value, json};
use std::time::Duration;

/// The backup directory counts as unreadable after this time.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Scheduled backups that are listed, the newest first.
const MAX_BACKUP_FILES: usize = 100;

/// The samples of the first minute, shaped like a `RecentResponse`.
pub fn startup(metrics: &Metrics) -> Value {
    let samples = metrics.recent.startup_samples().into_iter().map(|sample| {
        json!({
            "ago_millis": sample.ago_millis,
            "reads": sample.reads,
            "writes": sample.writes,
            "failed": sample.failed,
            "read_micros_p50": sample.read_micros_p50,
            "read_micros_p99": sample.read_micros_p99,
            "write_micros_p50": sample.write_micros_p50,
            "write_micros_p99": sample.write_micros_p99,
            "sync_micros_p99": sample.sync_micros_p99,
            "db_size": sample.db_size,
            "db_in_use": sample.db_in_use,
            "keys": sample.keys,
            "watchers": sample.watchers,
            "cpu_micros": sample.cpu_micros,
            "resident_bytes": sample.resident_bytes,
            "had_leader": sample.had_leader,
        })
    });
    json!({"step_millis": STARTUP_INTERVAL.as_millis() as u64, "samples": samples.collect::<Value>()})
}

/// The destinations of both kinds of backup; null for one that is off.
pub(super) async fn backups(server: &Server, lister: &Worker) -> Value {
    let continuous = server.config.backups.continuous.as_ref().map(|config| {
        json!({
            "url": config.access.url.to_string(),
            "endpoint": config.access.url.endpoint,
            "is_encrypted": config.access.key_file.is_some(),
            "retention_secs": config.retention.as_secs(),
        })
    });
    let scheduled = scheduled(server, lister).await;
    json!({"continuous": continuous, "scheduled": scheduled})
}

async fn scheduled(server: &Server, lister: &Worker) -> Option<Value> {
    let config = &server.config.backups;
    let directory = config.directory.as_ref()?;
    let backup_dir = BackupDir {
        directory: directory.clone(),
        data_dir: server.config.data_dir.clone(),
        cluster_id: server.identity.cluster_id,
        member_id: server.identity.member_id,
        common: config.only_leader,
        keep: config.keep,
    };
    let mut scheduled = json!({
        "directory": directory.to_string_lossy(),
        "interval_secs": config.interval.as_secs(),
        "keep": config.keep,
    });
    match tokio::time::timeout(LIST_TIMEOUT, lister.run(move || Ok(backup_dir.all()))).await {
        Ok(Ok(Ok(files))) => {
            let files = files.iter().rev().take(MAX_BACKUP_FILES).map(|file| {
                json!({
                    "name": file.path.file_name().map(|name| name.to_string_lossy()),
                    "time_millis": file.time.timestamp_millis(),
                    "revision": file.revision,
                    "bytes": file.bytes,
                })
            });
            scheduled["files"] = files.collect();
        }
        Ok(Ok(Err(error))) => scheduled["error"] = error.to_string().into(),
        _ => scheduled["error"] = "the directory does not respond".into(),
    }
    Some(scheduled)
}
