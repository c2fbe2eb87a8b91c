//! Invalid command lines, each with etcd's exit code and error message.

/// A command line and its expected exit. `{peer}`, `{client}` and `{other}` stand for free ports.
pub struct Row {
    pub arguments: &'static [&'static str],
    pub environment: &'static [(&'static str, &'static str)],
    /// The content of `c.yml`; empty if there is no such file.
    pub file: &'static str,
    pub code: i32,
    /// The error in the last log line, or the first line that isn't JSON.
    pub message: &'static str,
}

pub const fn row(arguments: &'static [&'static str], code: i32, message: &'static str) -> Row {
    Row { arguments, environment: &[], file: "", code, message }
}

pub const fn variable(
    arguments: &'static [&'static str],
    environment: &'static [(&'static str, &'static str)],
    message: &'static str,
) -> Row {
    Row { arguments, environment, file: "", code: 1, message }
}

pub const fn file(file: &'static str, message: &'static str) -> Row {
    Row { arguments: &["--config-file=c.yml"], environment: &[], file, code: 1, message }
}

/// A name and free ports. Together with the other arguments of a row this is a complete member.
pub const MEMBER: &str = "--name=x --listen-peer-urls=http://127.0.0.1:{peer} \
     --initial-advertise-peer-urls=http://127.0.0.1:{peer} \
     --listen-client-urls=http://127.0.0.1:{client} \
     --advertise-client-urls=http://127.0.0.1:{client}";

/// Errors of Go's `flag` package: exit code 2, and a hint about the usage.
pub const BAD_VALUES: &[Row] = &[
    row(&["--nope"], 2, "flag provided but not defined: -nope"),
    row(&["--nope=1"], 2, "flag provided but not defined: -nope"),
    row(&["-x"], 2, "flag provided but not defined: -x"),
    row(&["--discovery=http://127.0.0.1:1/x"], 2, "flag provided but not defined: -discovery"),
    row(
        &["--discovery-proxy=http://127.0.0.1:1"],
        2,
        "flag provided but not defined: -discovery-proxy",
    ),
    row(&["--name"], 2, "flag needs an argument: -name"),
    row(&["-=3"], 2, "bad flag syntax: -=3"),
    row(&["---name=x"], 2, "bad flag syntax: ---name=x"),
    row(&["--version", "--nope"], 2, "flag provided but not defined: -nope"),
    row(
        &["--heartbeat-interval=x"],
        2,
        "invalid value \"x\" for flag -heartbeat-interval: parse error",
    ),
    row(
        &["--heartbeat-interval=-1"],
        2,
        "invalid value \"-1\" for flag -heartbeat-interval: parse error",
    ),
    row(
        &["--heartbeat-interval", "1s"],
        2,
        "invalid value \"1s\" for flag -heartbeat-interval: parse error",
    ),
    row(
        &["--election-timeout=99999999999999999999"],
        2,
        "invalid value \"99999999999999999999\" for flag -election-timeout: value out of range",
    ),
    row(&["--snapshot-count=+5"], 2, "invalid value \"+5\" for flag -snapshot-count: parse error"),
    row(
        &["--quota-backend-bytes="],
        2,
        "invalid value \"\" for flag -quota-backend-bytes: parse error",
    ),
    row(&["--pre-vote=maybe"], 2, "invalid boolean value \"maybe\" for -pre-vote: parse error"),
    row(&["--pre-vote="], 2, "invalid boolean value \"\" for -pre-vote: parse error"),
    row(
        &["--force-new-cluster=maybe"],
        2,
        "invalid boolean value \"maybe\" for -force-new-cluster: parse error",
    ),
    row(
        &["--grpc-keepalive-min-time=5"],
        2,
        "invalid value \"5\" for flag -grpc-keepalive-min-time: parse error",
    ),
    row(
        &["--initial-cluster-state", "foo"],
        2,
        "invalid value \"foo\" for flag -initial-cluster-state: invalid value",
    ),
    row(
        &["--initial-cluster-state="],
        2,
        "invalid value \"\" for flag -initial-cluster-state: invalid value",
    ),
    row(
        &["--v2-deprecation=gone,not-yet"],
        2,
        "invalid value \"gone,not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"",
    ),
    row(
        &["--discovery-fallback=x"],
        2,
        "invalid value \"x\" for flag -discovery-fallback: invalid value",
    ),
    row(
        &["--feature-gates=LeaseCheckpoin=true"],
        2,
        "invalid value \"LeaseCheckpoin=true\" for flag -feature-gates: unrecognized feature \
         gate: LeaseCheckpoin",
    ),
    row(
        &["--feature-gates=LeaseCheckpoint"],
        2,
        "invalid value \"LeaseCheckpoint\" for flag -feature-gates: missing bool value for \
         LeaseCheckpoint",
    ),
    row(
        &["--max-concurrent-streams=99999999999"],
        2,
        "invalid value \"99999999999\" for flag -max-concurrent-streams: strconv.ParseUint: \
         parsing \"99999999999\": value out of range",
    ),
    row(
        &["--max-concurrent-streams=x"],
        2,
        "invalid value \"x\" for flag -max-concurrent-streams: strconv.ParseUint: parsing \
         \"x\": invalid syntax",
    ),
    row(
        &["--listen-peer-urls=127.0.0.1:1"],
        2,
        "invalid value \"127.0.0.1:1\" for flag -listen-peer-urls: parse \"127.0.0.1:1\": first \
         path segment in URL cannot contain colon",
    ),
    row(
        &["--listen-peer-urls=ftp://127.0.0.1:1"],
        2,
        "invalid value \"ftp://127.0.0.1:1\" for flag -listen-peer-urls: URL scheme must be \
         http, https, unix, or unixs: ftp://127.0.0.1:1",
    ),
    row(
        &["--listen-client-urls=http://127.0.0.1:1/path"],
        2,
        "invalid value \"http://127.0.0.1:1/path\" for flag -listen-client-urls: URL must not \
         contain a path: http://127.0.0.1:1/path",
    ),
    row(
        &["--listen-metrics-urls=http://127.0.0.1"],
        2,
        "invalid value \"http://127.0.0.1\" for flag -listen-metrics-urls: URL address does not \
         have the form \"host:port\": http://127.0.0.1",
    ),
    row(
        &["--cors=foo"],
        2,
        "invalid value \"foo\" for flag -cors: URL scheme must be http, https, unix, or unixs: foo",
    ),
];

/// Errors that etcd reports as `failed to verify flags`.
pub const CONTRADICTIONS: &[Row] = &[
    row(
        &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
        1,
        "min version (TLS1.3) is greater than max version (TLS1.2)",
    ),
    row(
        &["--tls-min-version=TLS1.3", "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"],
        1,
        "cipher suites cannot be configured when only TLS1.3 is enabled",
    ),
    row(&["extra"], 1, "\"extra\" is not a valid flag"),
    row(&["--name", "x", "extra"], 1, "\"extra\" is not a valid flag"),
    row(&["--strict-reconfig-check", "false"], 1, "\"false\" is not a valid flag"),
    row(&["--version", "extra"], 1, "\"extra\" is not a valid flag"),
    row(&["-"], 1, "\"-\" is not a valid flag"),
    row(&["nonsense"], 1, "\"nonsense\" is not a valid flag"),
    row(&["--listen-peer-urls=http://foo:1"], 1, "expected IP in URL for binding (http://foo:1)"),
    row(&["--listen-client-urls=http://foo:1"], 1, "expected IP in URL for binding (http://foo:1)"),
    row(
        &["--listen-metrics-urls=http://foo:1"],
        1,
        "expected IP in URL for binding (http://foo:1)",
    ),
    row(&["--listen-client-urls=http://:1"], 1, "expected IP in URL for binding (http://:1)"),
    row(
        &["--initial-advertise-peer-urls=http://:1"],
        1,
        "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty \
         host (http://:1))",
    ),
    row(
        &["--advertise-client-urls=http://:1"],
        1,
        "--advertise-client-urls \"http://:1\" must be in the format \"host:port\", \
         \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host \
         (http://:1))",
    ),
    row(
        &["--listen-client-urls=http://127.0.0.1:1"],
        1,
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
    ),
    row(&["--heartbeat-interval=0"], 1, "--heartbeat-interval must be >0 (set to 0ms)"),
    row(&["--election-timeout=0"], 1, "--election-timeout must be >0 (set to 0ms)"),
    row(
        &["--election-timeout=60000"],
        1,
        "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
    ),
    row(
        &["--election-timeout=100"],
        1,
        "--election-timeout[100ms] should be at least as 5 times as --heartbeat-interval[100ms]",
    ),
    row(&["--compact-hash-check-time=0"], 1, "--compact-hash-check-time must be >0 (set to 0s)"),
    row(&["--auto-compaction-mode=foo"], 1, "unknown auto-compaction-mode \"foo\""),
    row(&["--auto-compaction-mode="], 1, "undefined auto-compaction-mode"),
    row(&["--log-format=foo"], 1, "unknown log format: foo, supported values json, console"),
    row(&["--logger=foo"], 1, "unknown logger option \"foo\""),
    row(&["--logger=capnslog"], 1, "--logger=capnslog is removed in v3.5"),
    row(
        &["--log-outputs=default,stderr"],
        1,
        "multi logoutput for \"default\" is not supported yet",
    ),
    row(
        &["--log-outputs=stderr,systemd/journal"],
        1,
        "running with systemd/journal but other '--log-outputs' values ([\"stderr\" \
         \"systemd/journal\"]) are configured with 'default'; override 'default' value with \
         something else",
    ),
    row(
        &["--log-outputs=/nope/x"],
        1,
        "open sink \"/nope/x\": open /nope/x: no such file or directory",
    ),
    row(&["--log-outputs=s3://x"], 1, "open sink \"s3://x\": no sink found for scheme \"s3\""),
    row(&["--log-outputs="], 1, "open sink \"\": open : no such file or directory"),
    row(
        &["--enable-log-rotation", "--log-outputs=stderr"],
        1,
        "--log-outputs requires a single file path when --log-rotate-config-json is defined",
    ),
    row(
        &["--enable-log-rotation", "--log-outputs=a.log,b.log"],
        1,
        "--log-outputs requires a single file path when --log-rotate-config-json is defined",
    ),
    row(
        &[
            "--enable-log-rotation",
            "--log-outputs=a.log",
            "--log-rotation-config-json={\"maxsize\": true}",
        ],
        1,
        "invalid log rotation config: json: cannot unmarshal bool into Go struct field \
         logRotationConfig.Logger.maxsize of type int",
    ),
    row(
        &[
            "--enable-log-rotation",
            "--log-outputs=a.log",
            "--log-rotation-config-json={\"maxsize\": true",
        ],
        1,
        "improperly formatted log rotation config: unexpected end of JSON input",
    ),
    row(
        &["--feature-gates=LeaseCheckpointPersist=true"],
        1,
        "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
         LeaseCheckpoint",
    ),
    row(
        &["--discovery-token=x"],
        1,
        "both --discovery-token and --discovery-endpoints must be set",
    ),
    row(
        &["--discovery-endpoints="],
        1,
        "both --discovery-token and --discovery-endpoints must be set",
    ),
    row(
        &["--discovery-token=x", "--discovery-endpoints=a,,b"],
        1,
        "--discovery-endpoints must not contain empty endpoints",
    ),
    row(
        &["--discovery-srv=a", "--initial-cluster=default=http://localhost:2380"],
        1,
        "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
         \"discovery-endpoints\" or \"discovery-srv\"",
    ),
    row(
        &["--discovery-fallback=proxy"],
        1,
        "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
    ),
    row(
        &["--tls-min-version=TLS1.1"],
        1,
        "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)",
    ),
    row(
        &["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=2000000"],
        1,
        "distributed tracing configurition is not valid: (tracing sampling rate must be less \
         than 1000000)",
    ),
    row(
        &["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=-1"],
        1,
        "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
    ),
    row(&["--config-file=nope.yml"], 1, "open nope.yml: no such file or directory"),
    variable(
        &[],
        &[("ETCD_HEARTBEAT_INTERVAL", "zz")],
        "invalid value \"zz\" for ETCD_HEARTBEAT_INTERVAL: parse error",
    ),
    variable(
        &[],
        &[("ETCD_PRE_VOTE", "maybe")],
        "invalid value \"maybe\" for ETCD_PRE_VOTE: parse error",
    ),
    variable(
        &[],
        &[("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:1")],
        "--advertise-client-urls is required when --listen-client-urls is set explicitly",
    ),
    variable(&["extra"], &[("ETCD_NAME", "y")], "\"extra\" is not a valid flag"),
    file(
        "heartbeat-interval: soon",
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal string into Go \
         struct field configYAML.Config.heartbeat-interval of type uint",
    ),
    file(
        "name: 5",
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal number into Go \
         struct field configYAML.Config.name of type string",
    ),
    file(
        "just text",
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal string into Go \
         value of type embed.configYAML",
    ),
    file(
        "discovery-config:\n  client:\n    endpoints: x",
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal string into Go \
         struct field ConfigSpec.Config.discovery-config.client.endpoints of type []string",
    ),
    file(
        "socket-options: {reuse-port: 5}",
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal number into Go \
         struct field SocketOpts.Config.socket-options.reuse-port of type bool",
    ),
    file(
        "discovery-config:\n  token: x",
        "both --discovery-token and --discovery-endpoints must be set",
    ),
    file("initial-cluster-state: foo", "unexpected clusterState \"foo\""),
    file("feature-gates: LeaseCheckpoin=true", "unrecognized feature gate: LeaseCheckpoin"),
    file("Auto-Compaction-Mode: foo\r\n---\r\nname: [", "unknown auto-compaction-mode \"foo\""),
    file(
        "name: a\n  data-dir: b",
        "error converting YAML to JSON: yaml: line 2: mapping values are not allowed in this \
         context",
    ),
    file("auto-compaction-mode: foo", "unknown auto-compaction-mode \"foo\""),
    file("auto-compaction-mode: foo\nlog-outputs: [a.log]", "unknown auto-compaction-mode \"foo\""),
    file("logger: ''", "unknown logger option \"\""),
];

/// Errors that etcd reports as `discovery failed`, because they are only found when
/// the member starts.
pub const FAILED_STARTS: &[Row] = &[
    row(&[MEMBER, "--cipher-suites=x"], 1, "unexpected TLS cipher suite \"x\""),
    row(
        &[MEMBER, "--listen-client-urls=https://127.0.0.1:{client}"],
        1,
        "TLS key/cert (--cert-file, --key-file) must be provided for client url \
         https://127.0.0.1:{client} with HTTPS scheme",
    ),
    row(
        &[MEMBER, "--listen-metrics-urls=https://127.0.0.1:{other}"],
        1,
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
    ),
    row(
        &[MEMBER, "--listen-peer-urls=https://127.0.0.1:{peer}"],
        1,
        "cannot listen on TLS for 127.0.0.1:{peer}: KeyFile and CertFile are not presented",
    ),
    row(
        &[
            MEMBER,
            "--listen-peer-urls=https://127.0.0.1:{peer}",
            "--peer-cert-file=nowhere",
            "--peer-key-file=nowhere",
        ],
        1,
        "open nowhere: no such file or directory",
    ),
    row(
        &[MEMBER, "--listen-client-urls=http://127.0.0.1:99999"],
        1,
        "listen tcp: address 99999: invalid port",
    ),
    row(
        &[MEMBER, "--listen-metrics-urls=http://127.0.0.1:65536"],
        1,
        "listen tcp: address 65536: invalid port",
    ),
    row(
        &[MEMBER, "--initial-cluster=y=http://127.0.0.1:{peer}"],
        1,
        "couldn't find local name \"x\" in the initial cluster configuration",
    ),
    row(
        &[MEMBER, "--discovery-srv-name=y"],
        1,
        "couldn't find local name \"x\" in the initial cluster configuration",
    ),
    row(
        &[MEMBER, "--initial-cluster="],
        1,
        "couldn't find local name \"x\" in the initial cluster configuration",
    ),
    row(
        &[MEMBER, "--initial-cluster=x=http://127.0.0.1:{peer},x=http://127.0.0.1:{other}"],
        1,
        "--initial-cluster has x=http://127.0.0.1:{other} but missing from \
         --initial-advertise-peer-urls=http://127.0.0.1:{peer} \
         (len([\"http://127.0.0.1:{peer}\"]) != len([\"http://127.0.0.1:{peer}\" \
         \"http://127.0.0.1:{other}\"]))",
    ),
    row(
        &[MEMBER, "--initial-cluster=x=http://127.0.0.1:{peer},y=http://127.0.0.1:{peer}"],
        1,
        "initial cluster x=http://127.0.0.1:{peer},y=http://127.0.0.1:{peer} has duplicate url",
    ),
    row(
        &[MEMBER, "--initial-cluster=x=http://127.0.0.1:{other}"],
        1,
        "--initial-cluster has x=http://127.0.0.1:{other} but missing from \
         --initial-advertise-peer-urls=http://127.0.0.1:{peer} (resolved urls: \
         \"http://127.0.0.1:{peer}\" != \"http://127.0.0.1:{other}\")",
    ),
    row(
        &[
            MEMBER,
            "--initial-advertise-peer-urls=http://127.0.0.1:{peer},http://127.0.0.1:{other}",
            "--initial-cluster=x=http://127.0.0.1:{peer}",
        ],
        1,
        "--initial-advertise-peer-urls has http://127.0.0.1:{other} but missing from \
         --initial-cluster=x=http://127.0.0.1:{peer},x=http://127.0.0.1:{other}",
    ),
    row(
        &[MEMBER, "--initial-cluster=x"],
        1,
        "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ",
    ),
    row(
        &[MEMBER, "--initial-cluster=x=ftp://127.0.0.1:1"],
        1,
        "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: \
         ftp://127.0.0.1:1",
    ),
    row(
        &[MEMBER, "--initial-cluster=x=http://127.0.0.1"],
        1,
        "error setting up initial cluster: URL address does not have the form \"host:port\": \
         http://127.0.0.1",
    ),
    row(
        &[MEMBER, "--name=a,b"],
        1,
        "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ",
    ),
    row(
        &[MEMBER, "--name=default"],
        1,
        "--initial-cluster has default=http://localhost:2380 but missing from \
         --initial-advertise-peer-urls=http://127.0.0.1:{peer} (resolved urls: \
         \"http://127.0.0.1:{peer}\" != \"http://localhost:2380\")",
    ),
    row(
        &[
            MEMBER,
            "--initial-cluster=x=http://127.0.0.1:{peer},y=http://127.0.0.1:{other}",
            "--initial-cluster-state=existing",
        ],
        1,
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs",
    ),
    row(
        &[MEMBER, "--initial-cluster-state=existing"],
        1,
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs",
    ),
    row(
        &[MEMBER, "--auto-compaction-retention=soon"],
        1,
        "error parsing CompactionRetention: time: invalid duration \"soon\"",
    ),
    row(
        &[MEMBER, "--auto-compaction-retention=-1"],
        1,
        "error parsing CompactionRetention: time: missing unit in duration \"-1\"",
    ),
    row(
        &[MEMBER, "--auto-compaction-retention=1d"],
        1,
        "error parsing CompactionRetention: time: unknown unit \"d\" in duration \"1d\"",
    ),
    row(
        &[MEMBER, "--listen-client-http-urls=http://127.0.0.1:{client}"],
        1,
        "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url \
         http://127.0.0.1:{client}",
    ),
    row(
        &[MEMBER, "--listen-metrics-urls=http://127.0.0.1:{client}"],
        1,
        "listen tcp 127.0.0.1:{client}: bind: address already in use",
    ),
    row(
        &[MEMBER, "--data-dir=/proc/nope/x"],
        1,
        "cannot access data directory: mkdir /proc/nope: no such file or directory",
    ),
    row(&[MEMBER, "--max-learners=-1"], 1, "membership: too many learner members in cluster"),
];
