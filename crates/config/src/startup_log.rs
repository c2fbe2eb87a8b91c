//! Logs the effective configuration in one line at startup, so that an operator can verify the
//! result of flags, variables, file and defaults. Fields are named after the flags; settings
//! without effect are omitted.

use super::{Config, Discovery, Retention, flags, urls};
use crate::names::{Commit, HUMAN_LOG_TARGET, STRUCTURED_LOG_TARGET};
use url::Url;

/// etcd warns about a limit above this. A request is buffered several times and delays those behind
/// it.
const RECOMMENDED_REQUEST_BYTES: usize = 10 << 20;
/// Covers the largest store that was tested, which `docs/production.md` describes.
const TESTED_QUOTA_BYTES: u64 = 32 << 30;

impl Config {
    /// Logs the configuration. `etcd_version` is the etcd version that this member is compatible
    /// with.
    pub fn log_effective(&self, etcd_version: &str) {
        let gates = self
            .gates
            .iter()
            .map(|(name, on)| format!("{name}={on}"))
            .collect::<Vec<_>>()
            .join(",");
        let data_dir =
            std::path::absolute(&self.data_dir).unwrap_or_else(|_| self.data_dir.clone());
        tracing::info!(
            target: HUMAN_LOG_TARGET,
            "starting rusd {}, compatible with etcd {etcd_version}; member {:?}, data in {}",
            env!("CARGO_PKG_VERSION"),
            self.name,
            data_dir.display()
        );
        tracing::info!(
            target: STRUCTURED_LOG_TARGET,
            etcd_version,
            rusd_version = env!("CARGO_PKG_VERSION"),
            git_sha = Commit::current().short(),
            commit_date = Commit::current().dated(),
            name = self.name,
            data_dir = %self.data_dir.display(),
            force_new_cluster = self.force_new_cluster,
            heartbeat_interval = ?self.heartbeat_interval,
            election_timeout = ?self.election_timeout,
            pre_vote = self.pre_vote,
            snapshot_count = self.snapshot_count,
            snapshot_catchup_entries = self.snapshot_catchup_entries,
            listen_peer_urls = list(&self.listen_peer_urls),
            initial_advertise_peer_urls = self.advertise_peer_urls.join(","),
            listen_client_urls = list(&self.listen_client_urls),
            listen_client_http_urls = list(&self.listen_client_http_urls),
            advertise_client_urls = self.advertise_client_urls.join(","),
            listen_metrics_urls = list(&self.listen_metrics_urls),
            initial_cluster = urls::cluster_text(&self.initial_cluster),
            initial_cluster_state = if self.join_existing { "existing" } else { "new" },
            initial_cluster_token = self.initial_cluster_token,
            discovery = discovery(&self.discovery),
            max_request_bytes = self.max_request_bytes,
            max_txn_ops = self.max_txn_ops,
            max_concurrent_streams = self.max_concurrent_streams,
            max_learners = self.max_learners,
            strict_reconfig_check = self.strict_reconfig_check,
            feature_gates = gates,
            corrupt_check_time = ?self.corrupt_check_time,
            compact_hash_check_time = ?self.compact_hash_check_time,
            auto_compaction = compaction(self.auto_compaction),
            // The only level that etcd 3.7 has, whatever --v2-deprecation says.
            v2_deprecation = flags::find("v2-deprecation").map(|flag| flag.default),
            "starting a member"
        );
        if let Some(wal_dir) = &self.wal_dir {
            tracing::info!(wal_dir = %wal_dir.display(), "writes wait for fsync in the write-ahead log directory; a start after a crash \
                 needs its files");
        }
        if self.max_request_bytes > RECOMMENDED_REQUEST_BYTES {
            tracing::warn!(
                max_request_bytes = self.max_request_bytes,
                recommended_request_bytes = RECOMMENDED_REQUEST_BYTES,
                "exceeded recommended request limit"
            );
        }
        if self.quota_bytes > Some(TESTED_QUOTA_BYTES) {
            tracing::warn!(
                quota_backend_bytes = self.quota_bytes,
                tested_quota_bytes = TESTED_QUOTA_BYTES,
                "the quota exceeds the largest tested store"
            );
        }
    }
}

fn list(all: &[Url]) -> String {
    all.iter().map(|url| url.as_str().trim_end_matches('/')).collect::<Vec<_>>().join(",")
}

fn discovery(chosen: &Discovery) -> Option<String> {
    match chosen {
        Discovery::Flags => None,
        Discovery::Domain(domain) => Some(format!("SRV records of {}", domain.name)),
        Discovery::Registry(registry) => {
            Some(format!("token {} at {}", registry.token, registry.endpoints.join(",")))
        }
    }
}

fn compaction(retention: Retention) -> String {
    match retention {
        Retention::Off => "off".into(),
        Retention::Periodic(age) => format!("{age:?}"),
        Retention::Revisions(count) => format!("{count} revisions"),
    }
}
