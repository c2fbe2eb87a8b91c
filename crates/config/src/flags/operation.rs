//! Operational flags: metrics, logging, tracing, corruption checks, backups and the web UI.

use super::FlagKind::{Bool, Dir, Duration, File, Int, OneOf, Switch, Text, Uint, Urls, Word};
use super::Support::Implemented;
use super::{Flag, flag};

/// Flags for metrics and profiles.
pub const MONITORING: &[Flag] = &[
    flag(
        "enable-pprof",
        Bool,
        "false",
        Implemented,
        "Serve CPU profiles to `go tool pprof http://HOST:PORT/debug/pprof/profile`. etcd's \
         other profiles describe the Go runtime and are not available.",
    ),
    flag(
        "metrics",
        Word(&["basic", "extensive"]),
        "basic",
        Implemented,
        "Level of detail of the Prometheus metrics. extensive adds gRPC latency histograms, \
         user names and the largest key prefixes.",
    ),
    flag(
        "listen-metrics-urls",
        Urls,
        "",
        Implemented,
        "Comma-separated extra URLs on which to serve metrics and health checks. Set it if \
         monitoring must not reach the client port.",
    ),
];

/// Flags for logging.
pub const LOGGING: &[Flag] = &[
    flag(
        "logger",
        Word(&["zap"]),
        "zap",
        Implemented,
        "Logging library whose format to follow; zap is the only one that etcd supports.",
    ),
    flag(
        "log-outputs",
        Word(&["default", "stderr", "stdout", "systemd/journal"]),
        "default",
        Implemented,
        "Comma-separated log destinations: stderr (the default), stdout or file paths. \
         systemd/journal can't be combined with others.",
    ),
    flag(
        "log-level",
        Word(&["debug", "info", "warn", "error", "panic", "fatal"]),
        "info",
        Implemented,
        "Minimum level of messages to log. Use debug to troubleshoot and warn for a quiet log.",
    ),
    flag(
        "log-format",
        Word(&["json", "console"]),
        "json",
        Implemented,
        "Format of the log: structured (json) or human-readable (console). If the flag is not \
         set, a terminal gets human-readable lines.",
    ),
    flag(
        "enable-log-rotation",
        Bool,
        "false",
        Implemented,
        "Rotate the log file when it grows large. --log-outputs must name exactly one file.",
    ),
    flag(
        "log-rotation-config-json",
        Text,
        "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \
         \"compress\": false}",
        Implemented,
        "Settings for --enable-log-rotation: rotate at maxsize MiB, and delete old files after \
         maxage days or beyond maxbackups files (0 keeps them). compress gzips old files, and \
         localtime names them by local time.",
    ),
    flag(
        "warning-unary-request-duration",
        Duration,
        "300ms",
        Implemented,
        "Latency above which a request is logged as slow, with its client; 0 means 300ms. Raise \
         it if a slow disk or network floods the log.",
    ),
];

/// Flags for distributed tracing.
pub const TRACING: &[Flag] = &[
    flag(
        "enable-distributed-tracing",
        Bool,
        "false",
        Implemented,
        "Export request spans to an OpenTelemetry collector. Use it to break down the latency \
         of requests that cross several services.",
    ),
    flag(
        "distributed-tracing-address",
        Text,
        "localhost:4317",
        Implemented,
        "Host and port of the collector, which must accept OTLP over gRPC.",
    ),
    flag(
        "distributed-tracing-service-name",
        Text,
        "etcd",
        Implemented,
        "Service name attached to spans. Use the same one on all members.",
    ),
    flag(
        "distributed-tracing-instance-id",
        Text,
        "",
        Implemented,
        "Instance ID attached to spans. Use a different one on each member.",
    ),
    flag(
        "distributed-tracing-sampling-rate",
        Int,
        "0",
        Implemented,
        "Number of requests per million to trace, besides those that the client has sampled. \
         Lower it to reduce the load on the collector.",
    ),
];

/// Flags that etcd once called experimental.
pub const FEATURES: &[Flag] = &[
    flag(
        "corrupt-check-time",
        Duration,
        "0s",
        Implemented,
        "Interval at which the leader checks for corruption by comparing the data of all \
         members. With 0 it checks rarely and incrementally.",
    ),
    flag(
        "compact-hash-check-time",
        Duration,
        "1m0s",
        Implemented,
        "Interval at which the leader compares the members' compaction hashes. It must not be 0.",
    ),
    flag(
        "compaction-batch-limit",
        Int,
        "1000",
        Implemented,
        "Number of revisions per compaction batch; 0 means 1000 and a negative value means no \
         limit. Lower it if compaction raises request latency.",
    ),
    flag(
        "peer-skip-client-san-verification",
        Bool,
        "false",
        Implemented,
        "Accept a peer's client certificate even if its subject alternative names (SANs) don't \
         match the peer's host.",
    ),
    flag(
        "watch-progress-notify-interval",
        Duration,
        "10m",
        Implemented,
        "Interval at which an idle watch that requested progress notifications is sent the \
         current revision.",
    ),
    flag(
        "warning-apply-duration",
        Duration,
        "100ms",
        Implemented,
        "Latency above which an apply or a read is logged and counted as slow. Raise it if a \
         slow disk floods the log.",
    ),
    flag(
        "bootstrap-defrag-threshold-megabytes",
        Uint,
        "0",
        Implemented,
        "Defragment the store at startup if that frees at least this many MiB; 0 disables it. \
         Set it after large deletions.",
    ),
    flag(
        "max-learners",
        Int,
        "1",
        Implemented,
        "Maximum number of learners (non-voting members). Raise it to add several members at once.",
    ),
    flag(
        "compaction-sleep-interval",
        Duration,
        "10ms",
        Implemented,
        "Delay between two compaction batches; 0 means 10ms. Raise it if compaction raises \
         request latency.",
    ),
    flag(
        "downgrade-check-time",
        Duration,
        "5s",
        Implemented,
        "Interval at which the leader checks whether a downgrade is complete, and ends it if \
         so; 0 disables the check.",
    ),
    flag(
        "snapshot-catchup-entries",
        Uint,
        "5000",
        Implemented,
        "Number of Raft log entries kept after a purge; raise it if lagging followers often need a \
         full snapshot. If unset, purges also pause for up to five minutes while a member is \
         unreachable.",
    ),
];

/// Flags that may lose data.
pub const UNSAFE: &[Flag] = &[
    flag(
        "force-new-cluster",
        Bool,
        "false",
        Implemented,
        "Restart as a single-member cluster with this member's data, removing all other \
         members. Use it for one start only, after permanent quorum loss.",
    ),
    flag(
        "unsafe-no-fsync",
        Bool,
        "false",
        Implemented,
        "Acknowledge writes without fsync, so a host crash or power loss can lose them. For \
         tests only.",
    ),
];

/// Flags that etcd doesn't have.
pub const RUSD_ONLY: &[Flag] = &[
    flag(
        "rusd-memory-budget",
        Uint,
        "0",
        Implemented,
        "Memory for caching values, such as 512MiB, with the rest read from disk; 0 means a \
         quarter of the process's memory limit. Lower it if other processes need the memory.",
    ),
    flag(
        "rusd-threads",
        Uint,
        "0",
        Implemented,
        "Threads that serve clients, from 2 to 1024; 0 means one for each core that the CPU limit \
         and GOMAXPROCS allow, up to 16. Raise it if reads keep all of them busy.",
    ),
    flag(
        "rusd-compression",
        Switch(&["lz4", "none"]),
        "",
        Implemented,
        "Convert the data directory online: lz4 (or the flag alone) from storage format 1 to the \
         compressed format 2, none to format 1. If unset, a new directory is compressed and an \
         existing one keeps its format.",
    ),
    flag(
        "rusd-leader-priority",
        Uint,
        "0",
        Implemented,
        "A healthy voter gets the leadership from one with a lower priority, once it has been \
         stable for ten election timeouts. Any voter may still win an election.",
    ),
    flag(
        "rusd-repair",
        OneOf(&["on", "off", "rejoin"]),
        "on",
        Implemented,
        "Replace damaged state by a healthy peer's, and take a diverged member out of service. \
         With rejoin, a member whose log or vote is damaged also moves its data aside and rejoins \
         under a new ID.",
    ),
    flag(
        "rusd-storage-format",
        Uint,
        "0",
        Implemented,
        "Convert the data directory online to storage format 3, which takes the least disk space \
         and CPU, or to 2 or 1, which earlier releases can open. With 0, a new directory has \
         format 3 and an existing one keeps its format.",
    ),
    flag(
        "rusd-backup-dir",
        Dir,
        "",
        Implemented,
        "Directory for periodic snapshot backups, each verified after it is written. Put it on \
         a different disk than the data.",
    ),
    flag("rusd-backup-interval", Duration, "1h", Implemented, "Interval between backups."),
    flag(
        "rusd-backup-keep",
        Uint,
        "24",
        Implemented,
        "Number of backups to keep; older ones are deleted. 0 keeps all.",
    ),
    flag(
        "rusd-backup-by",
        OneOf(&["leader", "all"]),
        "leader",
        Implemented,
        "Members that write backups: only the leader, or all of them. In both cases, set the \
         backup flags on every member.",
    ),
    flag(
        "rusd-backup-to",
        Text,
        "",
        Implemented,
        "URL for continuous backup, from which any second can be restored: s3://, gs://, az:// \
         or file://. Set it on every member, with --rusd-backup-key-file.",
    ),
    flag(
        "rusd-backup-key-file",
        File,
        "",
        Implemented,
        "File with the keys of the continuous backup, one a line, from `rusd backup key`. The \
         first encrypts and all decrypt; changes need no restart.",
    ),
    flag(
        "rusd-backup-plaintext",
        Bool,
        "false",
        Implemented,
        "Upload the continuous backup without encryption, including all secrets in the store. \
         With a key file, only accept objects that were uploaded that way.",
    ),
    flag(
        "rusd-backup-credentials-file",
        File,
        "",
        Implemented,
        "File with the object store's credentials: NAME=VALUE lines, an AWS credentials file or \
         a Google service account key. Without it they come from the environment.",
    ),
    flag(
        "rusd-backup-instance-role",
        Bool,
        "false",
        Implemented,
        "Let continuous backup use the cloud identity of the machine or pod, which may contact \
         the cloud's metadata service.",
    ),
    flag(
        "rusd-backup-retention",
        Duration,
        "168h",
        Implemented,
        "How far back the continuous backup can be restored, such as 7d; 0 keeps everything. \
         A base is deleted only after a newer one is verified.",
    ),
    flag(
        "rusd-backup-base-interval",
        Duration,
        "24h",
        Implemented,
        "Interval between full snapshots in the continuous backup. More frequent ones make a \
         restore faster and take more space.",
    ),
    flag(
        "rusd-backup-verify-interval",
        Duration,
        "24h",
        Implemented,
        "Interval between test restores of the continuous backup, which a follower compares \
         with its own state.",
    ),
    flag(
        "rusd-backup-hold-bytes",
        Uint,
        "268435456",
        Implemented,
        "Amount of writes, such as 256MiB, that compaction keeps while the object store is \
         unreachable. Beyond that the continuous backup gets a gap.",
    ),
    flag(
        "rusd-backup-local-bytes",
        Uint,
        "0",
        Implemented,
        "Makes the file:// directory of --rusd-backup-to this member's own, and limits it to this \
         size, such as 2GiB: the oldest changes give way. 0 means that all members share it.",
    ),
    flag(
        "rusd-canary",
        Bool,
        "false",
        Implemented,
        "Try rusd beside etcd 3.5 to 3.7: join as a learner, serve reads and watches, and compare \
         hashes. Run `etcdctl member add --learner` first.",
    ),
    flag(
        "rusd-take-over",
        Bool,
        "false",
        Implemented,
        "Migrate live: start next to the etcd that is running on this data directory and take \
         over when it stops. Has no effect if no etcd is running.",
    ),
    flag(
        "rusd-take-over-user",
        Text,
        "",
        Implemented,
        "NAME:PASSWORD of a user with the root role, for --rusd-take-over from an etcd with \
         authentication enabled. Prefer the variable, which the process list does not show.",
    ),
    flag(
        "rusd-drop-in",
        Bool,
        "false",
        Implemented,
        "Suit scripts and probes that were written for etcd: keep a file member/snap/db and a few \
         snapshots, keep old data inside member, and report ready during a rolling migration.",
    ),
    flag(
        "rusd-audit-log",
        File,
        "",
        Implemented,
        "Append a JSON line to this file, or to stdout or stderr, for each administrative request, \
         login, denial and snapshot. It names the user, certificate and address, and never a value \
         or a secret.",
    ),
    flag(
        "rusd-audit-writes",
        Text,
        "",
        Implemented,
        "Comma-separated key prefixes whose writes the audit log records too; * for all keys.",
    ),
    flag(
        "rusd-audit-reads",
        Text,
        "",
        Implemented,
        "Comma-separated key prefixes whose reads and watches the audit log records too; * for \
         all keys.",
    ),
    flag(
        "rusd-audit-rotation",
        Text,
        "{\"maxsize\": 100, \"maxbackups\": 10}",
        Implemented,
        "Rotation of the audit log, with the fields of --log-rotation-config-json.",
    ),
    flag(
        "rusd-ui",
        OneOf(&["auto", "on", "off"]),
        "auto",
        Implemented,
        "Serve the web UI, which shows members and keys, at /ui on the client port. With auto, \
         remote browsers get it only if the port uses TLS or authentication is enabled.",
    ),
    flag(
        "rusd-ui-edit",
        Bool,
        "false",
        Implemented,
        "Show controls to put and delete keys in the web UI. Permissions depend on users and \
         roles, not on this flag.",
    ),
];

/// Flags for the configuration file and the version.
pub const OTHER: &[Flag] = &[
    flag(
        "config-file",
        File,
        "",
        Implemented,
        "Read all settings from this YAML or JSON file, ignoring other flags and ETCD_* variables.",
    ),
    flag(
        "version",
        Bool,
        "false",
        Implemented,
        "Print the version of rusd and the etcd version that it is compatible with.",
    ),
];
