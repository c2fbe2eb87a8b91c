//! Configuration: turns flags, `ETCD_*` variables or a configuration file into one validated
//! [`Config`].
//!
//! ```text
//! arguments, environment, file -> parse (driven by the table in flags)
//!   -> Flags (validated values) -> Config::new (etcd's cross-flag rules)
//! ```
//!
//! Lower layers never see raw flag strings.

mod addresses;
pub mod arguments;
mod audit;
mod backups;
mod discovery;
mod doubts;
mod error;
pub mod file;
pub mod flag_values;
pub mod flags;
mod keep_alive;
pub mod memory_limit;
pub mod names;
mod parse;
pub mod retention;
mod rotation;
#[cfg(test)]
pub(crate) mod rules;
mod security;
mod spans;
mod startup_log;
mod storage;
mod store_url;
pub mod suggestions;
pub mod text;
mod threads;
mod timing;
mod ui;
pub mod urls;
pub mod value;
mod yaml;

pub use audit::AuditConfig;
pub use backups::{BackupConfig, ContinuousConfig, DROP_IN_BACKUPS};
pub use discovery::{Discovery, Domain, Registry};
pub use error::{ConfigError, Diagnostic, ParseError};
pub use flag_values::{Flags, Notice};
pub use keep_alive::KeepAlive;
pub use retention::Retention;
pub use rotation::{Rotation, RotationError};
pub use security::{AutoTls, Security, SideTls, pair};
pub use spans::TracingConfig;
pub use storage::RepairMode;
pub use store_url::{StoreAccess, StoreUrl, StoreUrlError};
pub use ui::{UiAccess, UiConfig};

use addresses::Addresses;
use rusd_storage::engine::{Compression, StorageFormat};
use rusd_transport::limits::MAX_REQUEST_BYTES;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use url::Url;
use urls::Address;

const DEFAULT_NAME: &str = "default";
/// The peer URL of a member without URL flags.
pub const DEFAULT_PEER_URL: &str = "http://localhost:2380";
const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";
/// etcd's maxElectionMs.
const MAX_ELECTION_TIMEOUT_MS: u64 = 50_000;
/// etcd's snapshot count when the flag is 0.
const DEFAULT_SNAPSHOT_COUNT: u64 = 10_000;
/// Entries that etcd keeps after a snapshot when the flag is 0.
const DEFAULT_CATCHUP_ENTRIES: u64 = 5_000;
/// etcd's token TTL when the flag is 0.
const DEFAULT_TOKEN_TTL_SECS: u64 = 300;
/// etcd's compaction batch size, and the delay between batches, when the flags are 0.
const DEFAULT_COMPACTION_BATCH: usize = 1000;
const DEFAULT_COMPACTION_SLEEP: Duration = Duration::from_millis(10);
/// etcd's threshold for logging slow requests when the flag is 0.
const DEFAULT_SLOW_REQUEST_THRESHOLD: Duration = Duration::from_millis(300);
/// etcd's minimum for `--raft-read-timeout` and `--raft-write-timeout`.
const MIN_PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// etcd's quota when the flag is 0.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// The validated configuration of a member. Defaults match etcd's.
#[derive(Clone, Debug)]
pub struct Config {
    /// `--name`.
    pub name: String,
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// `--listen-peer-urls`.
    pub listen_peer_urls: Vec<Url>,
    /// `--listen-client-urls`.
    pub listen_client_urls: Vec<Url>,
    /// `--initial-advertise-peer-urls`, as etcd prints them (no trailing slash).
    pub advertise_peer_urls: Vec<String>,
    /// `--advertise-client-urls`.
    pub advertise_client_urls: Vec<String>,
    /// `--listen-client-http-urls`. If there are any, HTTP is served there, and the client URLs
    /// serve gRPC only.
    pub listen_client_http_urls: Vec<Url>,
    /// `--listen-metrics-urls`.
    pub listen_metrics_urls: Vec<Url>,
    /// `--metrics=extensive`.
    pub extensive_metrics: bool,
    /// `--enable-pprof`.
    pub enable_pprof: bool,
    /// `--enable-grpc-gateway`.
    pub gateway: bool,
    /// `--cors`; `*` stands for all origins. Empty if the flag is not given.
    pub cors: Vec<String>,
    /// `--host-whitelist`; `*` stands for all hosts.
    pub host_whitelist: Vec<String>,
    /// TLS for clients and for peers.
    pub security: Security,
    /// Source address of outgoing peer connections, with the feature gate `SetMemberLocalAddr`.
    pub peer_local_address: Option<IpAddr>,
    /// `--socket-reuse-port`.
    pub socket_reuse_port: bool,
    /// `--initial-cluster`: each name with its sorted peer URLs. Empty with SRV discovery, and only
    /// this member with a discovery service.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// Why `--initial-cluster` is invalid. This matters only at the first start.
    pub initial_cluster_error: Option<Diagnostic>,
    /// `--initial-cluster-token`, or `--discovery-token`.
    pub initial_cluster_token: String,
    /// How the members of a new cluster find each other.
    pub discovery: Discovery,
    /// `--initial-cluster-state=existing`.
    pub join_existing: bool,
    /// `--force-new-cluster`.
    pub force_new_cluster: bool,
    /// Whether `rusd join` started this member, which means that an orchestrator starts all initial
    /// members.
    pub is_orchestrated: bool,
    /// With this, a new cluster enables authentication before it serves clients.
    pub root_login: Option<Login>,
    /// Whether the process belongs to another program.
    pub is_embedded: bool,
    /// `--corrupt-check-time`; zero lets the member choose the pace.
    pub corrupt_check_time: Duration,
    /// `--compact-hash-check-time`; never zero.
    pub compact_hash_check_time: Duration,
    /// The feature gate `CompactHashCheck`. The checks always run; the gate only logs each one.
    pub compact_hash_check: bool,
    /// Feature gates, by name.
    pub gates: Vec<(&'static str, bool)>,
    /// The feature gate `InitialCorruptCheck`.
    pub initial_corrupt_check: bool,
    /// The feature gate `StopGRPCServiceOnDefrag`.
    pub stop_grpc_on_defrag: bool,
    /// `--heartbeat-interval`.
    pub heartbeat_interval: Duration,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--pre-vote`.
    pub pre_vote: bool,
    /// `--initial-election-tick-advance`: whether the first election may start before an election
    /// timeout has passed.
    pub early_election: bool,
    /// The longer of `--raft-read-timeout` and `--raft-write-timeout`; at least 5 s.
    pub peer_timeout: Duration,
    /// `--snapshot-count`.
    pub snapshot_count: u64,
    /// Effective `--snapshot-catchup-entries`; a flag of 0 gives 5,000.
    pub snapshot_catchup_entries: u64,
    /// `--max-request-bytes`, capped at what members can replicate.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`.
    pub max_txn_ops: usize,
    /// `--max-concurrent-streams`.
    pub max_concurrent_streams: u32,
    /// The effective `--grpc-keepalive-*` values.
    pub keep_alive: KeepAlive,
    /// Distributed tracing settings; `None` if tracing is disabled.
    pub tracing: Option<TracingConfig>,
    /// `--max-learners`.
    pub max_learners: usize,
    /// `--rusd-leader-priority`.
    pub leader_priority: u64,
    /// `--strict-reconfig-check`.
    pub strict_reconfig_check: bool,
    /// Effective `--quota-backend-bytes`; a flag of 0 gives 2 GiB. `None` means no quota.
    pub quota_bytes: Option<u64>,
    /// Effective `--watch-progress-notify-interval`, at least 100 ms; a flag of 0 gives 10 minutes.
    pub watch_progress_notify_interval: Duration,
    /// Effective `--compaction-batch-limit`; a flag of 0 gives 1000, a negative one no limit.
    pub compaction_batch_limit: usize,
    /// `--warning-apply-duration`.
    pub warning_apply_duration: Duration,
    /// Effective `--warning-unary-request-duration`; a flag of 0 gives 300 ms. A negative flag
    /// gives zero, which logs all requests.
    pub warning_unary_request_duration: Duration,
    /// `--bootstrap-defrag-threshold-megabytes`.
    pub defrag_threshold_megabytes: u64,
    /// `--downgrade-check-time`; zero means that downgrades don't finish automatically.
    pub downgrade_check_time: Duration,
    /// Effective `--compaction-sleep-interval`; a flag of 0 gives 10 ms.
    pub compaction_sleep_interval: Duration,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: Retention,
    /// `--wal-dir`: directory of the write-ahead log. A migration also reads etcd's WAL from there.
    pub wal_dir: Option<PathBuf>,
    /// `--memory-mlock`.
    pub lock_memory: bool,
    /// `--unsafe-no-fsync`.
    pub unsafe_no_fsync: bool,
    /// `--auth-token`.
    pub auth_token: String,
    /// Effective `--auth-token-ttl`; a flag of 0 gives 300 s.
    pub auth_token_ttl: Duration,
    /// `--bcrypt-cost`.
    pub bcrypt_cost: u64,
    /// Scheduled backups.
    pub backups: BackupConfig,
    /// `--rusd-backup-local-bytes`; `None` if the members share their continuous backup.
    pub local_backup_bytes: Option<u64>,
    /// `--rusd-canary`: whether this member is a learner of an etcd cluster.
    pub canary: bool,
    /// `--rusd-take-over`: whether to wait for an etcd running on the data directory to exit.
    pub take_over: bool,
    /// `--rusd-drop-in`: whether to suit scripts and probes that were written for etcd.
    pub drop_in: bool,
    /// `--rusd-take-over-user`: name and password.
    pub take_over_user: Option<Login>,
    /// The memory for which queues and caches are sized; by default the limit of the process.
    pub memory_limit_bytes: u64,
    /// `--rusd-memory-budget`: how many bytes of values may stay in memory.
    pub memory_budget_bytes: u64,
    /// `--rusd-threads`: how many threads serve clients.
    pub client_threads: usize,
    /// `--rusd-compression`, if it was given.
    pub compression: Option<Compression>,
    /// `--rusd-storage-format`, if it was given.
    pub storage_format: Option<StorageFormat>,
    /// `--rusd-repair`; see [`Self::repair_mode`].
    pub repair: RepairMode,
    /// Whether to retain extra log for a member that is briefly unreachable. An explicit
    /// `--snapshot-catchup-entries` turns that off.
    pub retains_log_for_absent: bool,
    /// Web UI settings.
    pub ui: UiConfig,
    /// The audit log; `None` if it is off.
    pub audit: Option<AuditConfig>,
}

/// A user name and password. `Debug` omits the password.
#[derive(Clone)]
pub struct Login {
    /// User name.
    pub name: String,
    /// Plaintext password.
    pub password: String,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Config {
    /// Validates the flags in combination. Error messages match etcd's where it has one.
    pub fn new(flags: &Flags) -> Result<Self, ConfigError> {
        Self::with_memory_limit(flags, memory_limit::memory_bytes())
    }

    /// Like [`Config::new`], for a member that may use only a part of the process's memory.
    pub fn with_memory_limit(flags: &Flags, memory_limit_bytes: u64) -> Result<Self, ConfigError> {
        let addresses = Addresses::new(flags)?;
        let discovery = Discovery::new(flags)?;
        check_raft_timing(flags)?;
        Addresses::check_given(flags)?;
        check_rest(flags)?;
        let name = flags.text("name").to_owned();
        let data_dir = if flags.text("data-dir").is_empty() {
            format!("{name}.etcd")
        } else {
            flags.text("data-dir").to_owned()
        };
        let size = |name: &str| usize::try_from(flags.uint(name)).unwrap_or(usize::MAX);
        let count = |name: &str| usize::try_from(flags.int(name)).unwrap_or(0);
        let tracing = TracingConfig::new(flags)?;
        let initial_members = initial_cluster(flags, &discovery, &name, &addresses.advertise_peer);
        let security = Security::new(flags, &addresses, Path::new(&data_dir))?;
        addresses.check_ports()?;
        Ok(Self {
            security,
            data_dir: PathBuf::from(&data_dir),
            listen_peer_urls: only_urls(&addresses.listen_peer),
            listen_client_urls: only_urls(&addresses.listen_client),
            advertise_peer_urls: urls::texts(&addresses.advertise_peer),
            advertise_client_urls: urls::texts(&addresses.advertise_client),
            listen_client_http_urls: only_urls(&addresses.listen_http),
            listen_metrics_urls: only_urls(&addresses.listen_metrics),
            extensive_metrics: flags.text("metrics") == "extensive",
            enable_pprof: flags.boolean("enable-pprof"),
            gateway: flags.boolean("enable-grpc-gateway"),
            cors: match flags.text("cors") {
                _ if !flags.is_set("cors") => Vec::new(),
                "*" => vec!["*".into()],
                origins => urls::texts(&urls::parse_list(origins)?),
            },
            host_whitelist: flags.text("host-whitelist").split(',').map(String::from).collect(),
            peer_local_address: addresses
                .peer_address()
                .filter(|_| flags.gate("SetMemberLocalAddr")),
            socket_reuse_port: flags.boolean("socket-reuse-port"),
            initial_cluster_error: initial_members.as_ref().err().map(|error| {
                let comma = name.contains(',').then(|| "remove the comma from --name".into());
                Diagnostic::with(error, comma.or_else(|| error.advice()))
            }),
            initial_cluster: initial_members.unwrap_or_default(),
            initial_cluster_token: match &discovery {
                Discovery::Registry(registry) => registry.token.clone(),
                _ => flags.text("initial-cluster-token").into(),
            },
            discovery,
            join_existing: flags.text("initial-cluster-state") == "existing",
            is_orchestrated: false,
            root_login: None,
            is_embedded: false,
            repair: storage::repair(flags),
            force_new_cluster: flags.boolean("force-new-cluster"),
            corrupt_check_time: flags.duration("corrupt-check-time"),
            compact_hash_check_time: flags.duration("compact-hash-check-time"),
            compact_hash_check: flags.gate("CompactHashCheck"),
            gates: flags::GATES.iter().map(|(name, _)| (*name, flags.gate(name))).collect(),
            initial_corrupt_check: flags.gate("InitialCorruptCheck"),
            stop_grpc_on_defrag: flags.gate("StopGRPCServiceOnDefrag"),
            heartbeat_interval: Duration::from_millis(flags.uint("heartbeat-interval")),
            election_timeout: Duration::from_millis(flags.uint("election-timeout")),
            pre_vote: flags.boolean("pre-vote"),
            early_election: flags.boolean("initial-election-tick-advance"),
            peer_timeout: flags
                .duration("raft-read-timeout")
                .max(flags.duration("raft-write-timeout"))
                .max(MIN_PEER_TIMEOUT),
            snapshot_count: or_default(flags.uint("snapshot-count"), DEFAULT_SNAPSHOT_COUNT),
            snapshot_catchup_entries: or_default(
                flags.uint("snapshot-catchup-entries"),
                DEFAULT_CATCHUP_ENTRIES,
            ),
            max_request_bytes: size("max-request-bytes").min(MAX_REQUEST_BYTES),
            max_txn_ops: size("max-txn-ops"),
            max_concurrent_streams: or_default(
                u32::try_from(flags.uint("max-concurrent-streams")).unwrap_or(u32::MAX),
                u32::MAX,
            ),
            keep_alive: KeepAlive::new(flags),
            tracing,
            max_learners: count("max-learners"),
            leader_priority: flags.uint("rusd-leader-priority"),
            strict_reconfig_check: flags.boolean("strict-reconfig-check"),
            quota_bytes: quota(flags.int("quota-backend-bytes")),
            watch_progress_notify_interval: progress_interval(
                flags.duration("watch-progress-notify-interval"),
            ),
            compaction_batch_limit: match flags.int("compaction-batch-limit") {
                0 => DEFAULT_COMPACTION_BATCH,
                keys => usize::try_from(keys).unwrap_or(usize::MAX),
            },
            warning_apply_duration: flags.duration("warning-apply-duration"),
            warning_unary_request_duration: match rusd_gocompat::parse_duration(
                flags.text("warning-unary-request-duration"),
            ) {
                Ok(0) => DEFAULT_SLOW_REQUEST_THRESHOLD,
                _ => flags.duration("warning-unary-request-duration"),
            },
            defrag_threshold_megabytes: flags.uint("bootstrap-defrag-threshold-megabytes"),
            downgrade_check_time: flags.duration("downgrade-check-time"),
            compaction_sleep_interval: or_default(
                flags.duration("compaction-sleep-interval"),
                DEFAULT_COMPACTION_SLEEP,
            ),
            auto_compaction: auto_compaction(flags)?,
            wal_dir: Some(flags.text("wal-dir")).filter(|text| !text.is_empty()).map(PathBuf::from),
            lock_memory: flags.boolean("memory-mlock"),
            unsafe_no_fsync: flags.boolean("unsafe-no-fsync"),
            auth_token: flags.text("auth-token").into(),
            auth_token_ttl: Duration::from_secs(or_default(
                flags.uint("auth-token-ttl"),
                DEFAULT_TOKEN_TTL_SECS,
            )),
            bcrypt_cost: flags.uint("bcrypt-cost"),
            backups: BackupConfig::new(flags, Path::new(&data_dir))?,
            local_backup_bytes: Some(flags.uint("rusd-backup-local-bytes")).filter(|it| *it > 0),
            canary: canary(flags)?,
            take_over: flags.boolean("rusd-take-over"),
            drop_in: flags.boolean("rusd-drop-in"),
            take_over_user: flags
                .text("rusd-take-over-user")
                .split_once(':')
                .map(|(name, password)| Login { name: name.into(), password: password.into() }),
            memory_limit_bytes,
            memory_budget_bytes: match flags.uint("rusd-memory-budget") {
                0 => memory_limit_bytes / 4,
                bytes => bytes,
            },
            client_threads: threads::client_threads(size("rusd-threads")),
            compression: storage::compression(flags),
            storage_format: storage::format(flags)?,
            retains_log_for_absent: !flags.is_set("snapshot-catchup-entries"),
            ui: UiConfig::new(flags),
            audit: AuditConfig::new(flags)?,
            name,
        })
    }

    /// Minimum lease TTL by etcd's rule: 1.5 election timeouts, rounded up to whole seconds.
    pub fn lease_ttl_min_secs(&self) -> i64 {
        let election = self.election_timeout.as_millis() as i64;
        (3 * election).div_euclid(2).saturating_add(999) / 1000
    }

    /// Whether scheduled backups go where `--rusd-drop-in` puts them, on the store's volume.
    pub fn has_implicit_backups(&self) -> bool {
        self.drop_in && self.backups.directory == Some(self.data_dir.join(DROP_IN_BACKUPS))
    }
}

fn only_urls(addresses: &[Address]) -> Vec<Url> {
    addresses.iter().map(Address::to_bind).collect()
}

/// Returns the members of the initial cluster. `--name X` alone means a cluster of X at its
/// advertised URLs.
fn initial_cluster(
    flags: &Flags,
    discovery: &Discovery,
    name: &str,
    advertised: &[Address],
) -> Result<urls::Cluster, ConfigError> {
    if matches!(discovery, Discovery::Registry(_)) {
        return Ok(vec![(name.into(), urls::texts(advertised))]);
    }
    let text = discovery::initial_cluster_flag(flags);
    let default = flags::find("initial-cluster").map_or("", |flag| flag.default);
    if name != DEFAULT_NAME && text == default {
        let name = if name.is_empty() { DEFAULT_NAME } else { name };
        let pairs: Vec<String> =
            advertised.iter().map(|address| format!("{name}={}", address.text)).collect();
        // As in etcd, the URLs are joined and parsed again, which rejects a name that contains a
        // comma.
        return Ok(urls::parse_cluster(&pairs.join(","))?);
    }
    Ok(urls::parse_cluster(text)?)
}

fn check_raft_timing(flags: &Flags) -> Result<(), ConfigError> {
    let (heartbeat, election) = (flags.uint("heartbeat-interval"), flags.uint("election-timeout"));
    match (heartbeat, election) {
        (0, _) => Err(ConfigError::ZeroTime("heartbeat-interval")),
        (_, 0) => Err(ConfigError::ZeroTime("election-timeout")),
        _ if heartbeat.saturating_mul(5) > election => {
            Err(ConfigError::ElectionTooShort(election, heartbeat))
        }
        _ if election > MAX_ELECTION_TIMEOUT_MS => Err(ConfigError::ElectionTooLong(election)),
        _ => Ok(()),
    }
}

fn check_rest(flags: &Flags) -> Result<(), ConfigError> {
    let mode = flags.text("auto-compaction-mode");
    match mode {
        "periodic" | "revision" => {}
        "" => return Err(ConfigError::NoCompactionMode),
        other => return Err(ConfigError::CompactionMode(other.into())),
    }
    if flags.gate("LeaseCheckpointPersist") && !flags.gate("LeaseCheckpoint") {
        return Err(ConfigError::PersistWithoutCheckpoint);
    }
    if flags.duration("compact-hash-check-time").is_zero() {
        let nanos = rusd_gocompat::parse_duration(flags.text("compact-hash-check-time"))?;
        return Err(ConfigError::CompactHashCheckTime(rusd_gocompat::format_nanos(nanos)));
    }
    if flags.text("discovery-fallback") == "proxy" {
        return Err(ConfigError::Fallback);
    }
    if flags.int("max-learners") < 0 { Err(ConfigError::MaxLearners) } else { Ok(()) }
}

/// Returns `--rusd-canary`. A canary replaces no member, and its data is on trial, so it makes no
/// backups.
fn canary(flags: &Flags) -> Result<bool, ConfigError> {
    if !flags.boolean("rusd-canary") {
        return Ok(false);
    }
    let switch = ["force-new-cluster", "rusd-take-over"].into_iter().find(|it| flags.boolean(it));
    let backup =
        ["rusd-backup-to", "rusd-backup-dir"].into_iter().find(|it| !flags.text(it).is_empty());
    switch.or(backup).map_or(Ok(true), |flag| Err(ConfigError::NotForCanary(flag)))
}

fn auto_compaction(flags: &Flags) -> Result<Retention, ConfigError> {
    Ok(retention::parse(
        flags.text("auto-compaction-mode") == "revision",
        flags.text("auto-compaction-retention"),
    )?)
}

/// 0 means etcd's default.
fn or_default<T: Default + PartialEq>(flag: T, default: T) -> T {
    if flag == T::default() { default } else { flag }
}

/// Returns the quota. 0 means etcd's 2 GiB, and a negative number means no quota.
fn quota(flag: i64) -> Option<u64> {
    match u64::try_from(flag) {
        Ok(0) => Some(DEFAULT_QUOTA_BYTES),
        Ok(bytes) => Some(bytes),
        Err(_) => None,
    }
}

/// Returns the effective interval. 0, the default of etcd's library, means 10 minutes. Below 100 ms
/// a stream would do nothing else.
fn progress_interval(flag: Duration) -> Duration {
    if flag.is_zero() { Duration::from_secs(600) } else { flag.max(Duration::from_millis(100)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn config(arguments: &[&str]) -> Result<Config, ConfigError> {
        let arguments: Vec<String> = arguments.iter().map(|text| (*text).to_owned()).collect();
        Config::new(&Flags::read(&arguments, &[]).expect("they parse"))
    }

    pub(super) fn error_message(arguments: &[&str]) -> String {
        config(arguments).expect_err("refused").to_string()
    }

    #[test]
    fn defaults_match_etcd() {
        let config = config(&[]).expect("the defaults");
        assert_eq!(
            (config.name.as_str(), config.data_dir.as_os_str()),
            ("default", "default.etcd".as_ref())
        );
        assert_eq!(
            config.initial_cluster,
            [("default".to_owned(), vec![DEFAULT_PEER_URL.to_owned()])]
        );
        assert_eq!(config.advertise_client_urls, [DEFAULT_CLIENT_URL]);
        assert_eq!(
            (config.max_request_bytes, config.max_txn_ops, config.max_concurrent_streams),
            (1_572_864, 128, u32::MAX)
        );
        assert_eq!(
            (config.snapshot_count, config.snapshot_catchup_entries, config.quota_bytes),
            (10_000, 5_000, Some(2 << 30))
        );
        assert_eq!(config.request_timeout(), Duration::from_secs(7));
    }

    #[test]
    fn a_name_alone_makes_a_cluster_of_one() {
        let config = config(&["--name", "x", "--initial-advertise-peer-urls=http://127.0.0.1:1"])
            .expect("a config");
        assert_eq!(
            config.initial_cluster,
            [("x".to_owned(), vec!["http://127.0.0.1:1".to_owned()])]
        );
        assert_eq!(config.data_dir.as_os_str(), "x.etcd");
    }

    #[test]
    fn inconsistent_flags_are_rejected_with_etcds_messages() {
        assert_eq!(
            error_message(&["--listen-client-urls=http://127.0.0.1:1"]),
            "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        );
        assert_eq!(
            error_message(&["--listen-peer-urls=http://foo:1"]),
            "expected IP in URL for binding (http://foo:1)"
        );
        assert_eq!(
            error_message(&["--heartbeat-interval=300"]),
            "--election-timeout[1000ms] should be at least as 5 times as \
             --heartbeat-interval[300ms]"
        );
        assert_eq!(
            error_message(&["--election-timeout=50001"]),
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms"
        );
        let initial_members = |argument| {
            config(&[argument])
                .expect("a restart doesn't need it")
                .initial_cluster_error
                .expect("refused")
                .message
        };
        assert_eq!(
            initial_members("--name=a,b"),
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: "
        );
        assert_eq!(
            error_message(&["--auto-compaction-mode=x"]),
            "unknown auto-compaction-mode \"x\""
        );
        assert!(initial_members("--initial-cluster=a").contains("URL scheme must be http"));
        let error = config(&["--auto-compaction-retention=1d"]).expect_err("refused");
        assert!(error.is_startup_error());
        assert_eq!(
            error.to_string(),
            "error parsing CompactionRetention: time: unknown unit \"d\" in duration \"1d\""
        );
    }

    /// The table in docs/compatibility.md lists everything that rusd rejects although etcd accepts
    /// it. The tests in `rules` show that there is nothing else.
    #[test]
    fn deliberate_rejections_are_documented() {
        let page = std::fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/compatibility.md"
        ))
        .expect("it is there");
        let table = page
            .split("| refused |")
            .nth(1)
            .and_then(|rest| rest.split("\n\n").next())
            .expect("it has the table");
        let flags: Vec<&str> =
            table.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
        assert!(!flags.is_empty());
        // That flag is rejected only once the data directory has been read.
        for flag in flags.into_iter().filter(|flag| *flag != "--force-new-cluster") {
            assert!(config(&[flag]).is_err(), "{flag}");
        }
    }

    #[test]
    fn the_progress_interval_is_never_zero() {
        for (text, millis) in
            [("0s", 600_000), ("-1s", 600_000), ("1ms", 100), ("5s", 5000), ("10m", 600_000)]
        {
            let config = config(&["--watch-progress-notify-interval", text]).expect("a config");
            assert_eq!(
                config.watch_progress_notify_interval,
                Duration::from_millis(millis),
                "{text}"
            );
        }
    }
}
