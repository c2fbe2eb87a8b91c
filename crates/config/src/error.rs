//! Flag parsing and validation errors. Messages match etcd's where it has one.

use super::flags::{self, FlagKind};
use super::suggestions;
use super::urls::UrlError;
use rusd_gocompat::DurationError;
use rusd_gocompat::quote;
use rusd_transport::limits::MAX_REQUEST_BYTES;
use rusd_transport::tls::{Suites, UnknownSuite};

/// An error message with an optional suggestion.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Diagnostic {
    /// The error, in etcd's wording where it has one.
    pub message: String,
    /// The remedy, appended to the message: `write 8589934592`.
    pub advice: Option<String>,
}

impl Diagnostic {
    /// Creates a diagnostic with advice.
    pub fn with(message: impl ToString, advice: impl Into<Option<String>>) -> Self {
        Self { message: message.to_string(), advice: advice.into() }
    }
}

impl From<String> for Diagnostic {
    fn from(message: String) -> Self {
        Self { message, advice: None }
    }
}

impl From<&str> for Diagnostic {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

/// Why parsing didn't produce flags to start a member with.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// `-h` was given: the help is printed, and the exit code is 0.
    #[error("flag: help requested")]
    Help,
    /// `--version` was given: it is printed, and the exit code is 0.
    #[error("version requested")]
    Version,
    /// Go's `flag` would reject this: the message and the usage are printed, and the exit code is
    /// 2.
    #[error("{0}")]
    Usage(Diagnostic),
    /// Invalid configuration. The exit code is 1.
    #[error("{0}")]
    Config(Diagnostic),
    /// Invalid configuration that etcd prints as plain text rather than logs. The exit code is 1.
    #[error("{0}")]
    Bare(Diagnostic),
    /// A flag and its environment variable are both set. The exit code is 1.
    #[error(
        "conflicting environment variable is shadowed by corresponding command-line flag \
         (either unset environment variable or disable flag))"
    )]
    Conflict {
        /// The name of the variable, `ETCD_X`.
        variable: String,
    },
}

/// Why the flags are invalid in combination.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum ConfigError {
    #[error("{0}")]
    Bind(String),
    #[error("--advertise-client-urls is required when --listen-client-urls is set explicitly")]
    AdvertiseClientUnset,
    #[error(
        "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {0}"
    )]
    SameForHttp(String),
    #[error(
        "--initial-advertise-peer-urls {0:?} must be \"host:port\" (unexpected empty host ({1}))"
    )]
    EmptyPeerHost(String, String),
    #[error(
        "--advertise-client-urls {0:?} must be in the format \"host:port\", \
         \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host ({1}))"
    )]
    EmptyClientHost(String, String),
    #[error("--rusd-storage-format must be 1, 2 or 3, not {0}")]
    UnknownStorageFormat(u64),
    #[error(
        "--rusd-compression contradicts --rusd-storage-format={0}: only format 1 is uncompressed. \
         Remove --rusd-compression"
    )]
    CompressionConflict(u64),
    #[error("listen tcp: address {0}: invalid port")]
    ImpossiblePort(String),
    #[error("error setting up initial cluster: {0}")]
    Cluster(#[from] UrlError),
    #[error(
        "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
         \"discovery-endpoints\" or \"discovery-srv\""
    )]
    SeveralClusters,
    #[error("both --discovery-token and --discovery-endpoints must be set")]
    HalfRegistry,
    #[error("--discovery-endpoints must not contain empty endpoints")]
    EmptyEndpoint,
    #[error("--{0} must be >0 (set to 0ms)")]
    ZeroTime(&'static str),
    #[error(
        "--election-timeout[{0}ms] should be at least as 5 times as --heartbeat-interval[{1}ms]"
    )]
    ElectionTooShort(u64, u64),
    #[error("--election-timeout[{0}ms] is too long, and should be set less than 50000ms")]
    ElectionTooLong(u64),
    /// Not returned any more: a larger limit is capped.
    #[error("--max-request-bytes[{0}] is too large, and should be {max} at most: larger requests \
         can't be replicated", max = MAX_REQUEST_BYTES)]
    RequestTooLarge(u64),
    #[error("--compact-hash-check-time must be >0 (set to {0})")]
    CompactHashCheckTime(String),
    #[error("undefined auto-compaction-mode")]
    NoCompactionMode,
    #[error("unknown auto-compaction-mode {0:?}")]
    CompactionMode(String),
    #[error("error parsing CompactionRetention: {0}")]
    CompactionRetention(#[from] DurationError),
    #[error(
        "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
         LeaseCheckpoint"
    )]
    PersistWithoutCheckpoint,
    #[error("--rusd-canary cannot be combined with --{0}")]
    NotForCanary(&'static str),
    #[error("unexpected TLS version {0:?} (must be one of: TLS1.2, TLS1.3)")]
    TlsVersion(String),
    #[error("min version ({0}) is greater than max version ({1})")]
    TlsVersions(String, String),
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    SuitesWithoutTls12,
    #[error(transparent)]
    Suite(#[from] UnknownSuite),
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]")]
    HalfPair { key: String, certificate: String },
    #[error("AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})", list(.0), list(.1))]
    AllowedTwice(Vec<String>, Vec<String>),
    #[error(
        "TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS \
         scheme"
    )]
    NoPairForClients(String),
    #[error(
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    )]
    NoPairForMetrics,
    #[error("cannot listen on TLS for {0}: KeyFile and CertFile are not presented")]
    NoPairForPeers(String),
    #[error("v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"")]
    Fallback,
    #[error("distributed tracing configurition is not valid: (tracing sampling rate must be {0})")]
    SamplingRate(&'static str),
    #[error("membership: too many learner members in cluster")]
    MaxLearners,
    // The URL is not shown, because it may hold a password.
    #[error(
        "--rusd-backup-dir must be a directory, not a URL; for object storage, use \
         --rusd-backup-to"
    )]
    BackupUrl,
    #[error("--rusd-backup-to: {0}")]
    BackupTo(#[from] super::store_url::StoreUrlError),
    #[error(
        "--rusd-backup-to needs --rusd-backup-key-file, because backups hold every secret in the \
         store. `rusd backup key` prints a new key. To upload without encryption, set \
         --rusd-backup-plaintext"
    )]
    BackupKey,
    #[error("--{0} has no effect without --rusd-backup-to")]
    BackupToMissing(&'static str),
    #[error("--rusd-backup-local-bytes needs a file:// URL in --rusd-backup-to")]
    BackupNotLocal,
    #[error("--{0} has no effect without --rusd-audit-log")]
    AuditLogMissing(&'static str),
    #[error("--rusd-audit-rotation: {0}")]
    AuditRotation(Diagnostic),
}

impl ConfigError {
    /// Returns a remedy for errors whose message has none.
    pub fn advice(&self) -> Option<String> {
        let word = |flag: &str, text: &str| match flags::kind(flag) {
            Some(FlagKind::Word(words)) => Some(suggestions::word(text, words)),
            _ => None,
        };
        match self {
            Self::Bind(_) => {
                Some("write an IP address of this host, or 0.0.0.0 for all interfaces".into())
            }
            Self::AdvertiseClientUnset => {
                Some("set it to the URLs at which clients reach this member".into())
            }
            Self::ImpossiblePort(_) => Some("the highest port is 65535".into()),
            Self::Cluster(error) => error
                .text()
                .and_then(|text| suggestions::address("initial-cluster", text))
                .map(|url| format!("write {url}")),
            Self::ElectionTooShort(_, heartbeat) => {
                let election = heartbeat.saturating_mul(10);
                (election <= super::MAX_ELECTION_TIMEOUT_MS)
                    .then(|| format!("write --election-timeout={election}"))
            }
            Self::NoCompactionMode => word("auto-compaction-mode", ""),
            Self::CompactionMode(text) => word("auto-compaction-mode", text),
            Self::CompactionRetention(error) => Some(suggestions::period(error.text())),
            Self::TlsVersion(text) => word("tls-min-version", text),
            Self::Suite(unknown) => suggestions::nearest(&unknown.0, Suites::known())
                .map(|name| format!("did you mean {name}?")),
            _ => None,
        }
    }

    /// Whether etcd detects this error only during startup, in which case it reports it
    /// differently.
    pub fn is_startup_error(&self) -> bool {
        let found_late = matches!(
            self,
            Self::Cluster(_)
                | Self::ImpossiblePort(_)
                | Self::CompactionRetention(_)
                | Self::SameForHttp(_)
                | Self::MaxLearners
        );
        found_late || self.is_tls_error()
    }

    fn is_tls_error(&self) -> bool {
        matches!(
            self,
            Self::Suite(_)
                | Self::HalfPair { .. }
                | Self::AllowedTwice(..)
                | Self::NoPairForClients(_)
                | Self::NoPairForMetrics
                | Self::NoPairForPeers(_)
        )
    }
}

/// Formats a list of strings like Go's `%q`.
fn list(texts: &[String]) -> String {
    let quoted: Vec<String> = texts.iter().map(quote).collect();
    format!("[{}]", quoted.join(" "))
}
