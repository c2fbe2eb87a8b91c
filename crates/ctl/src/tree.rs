//! The etcdctl command tree. Command and flag names, types and defaults are those of etcdctl 3.7;
//! the help texts are our own.

mod users;

use crate::args::{
    ACCESS, CLUSTER, CONCURRENCY, Command, DEFAULT_COMMAND, Flag, FlagKind, KEYS, UTILITY,
};
use crate::commands::{
    about, auth, check, cluster, elect, endpoint, keys, lease, lock, member, mirror, snapshot, txn,
    watch,
};
use users::{ROLE, USER};

const fn string(name: &'static str, help: &'static str) -> Flag {
    Flag::new(name, FlagKind::Text, "", help)
}

const fn int(name: &'static str, help: &'static str) -> Flag {
    Flag::new(name, FlagKind::Int, "0", help)
}

/// The root command. Its flags may appear anywhere on the command line.
pub static PROGRAM: Command = Command {
    usage: "etcdctl",
    about: "Command line client for etcd and rusd.",
    persistent_flags: GLOBAL,
    subcommands: &[
        GET,
        PUT,
        DEL,
        Command {
            usage: "txn [options]",
            about: "Run a transaction read from stdin",
            details: TXN,
            group: KEYS,
            flags: &[
                Flag::bool("interactive", "Prompt for each part of the transaction").short('i')
            ],
            run: Some(|call| Box::pin(txn::txn(call, &OPERATIONS))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "compaction [options] <revision>",
            about: "Compact the key history up to a revision",
            details: "Discards the key history before a revision. \"now\" means the current revision.\n",
            group: KEYS,
            flags: &[Flag::bool("physical", "Wait until the old revisions are removed from disk")],
            run: Some(|call| Box::pin(keys::compaction(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "alarm <subcommand>",
            about: "List or disarm alarms",
            group: CLUSTER,
            subcommands: &[
                Command {
                    usage: "disarm",
                    about: "Disarm all alarms",
                    run: Some(|call| Box::pin(cluster::disarm(call))),
                    ..DEFAULT_COMMAND
                },
                Command {
                    usage: "list",
                    about: "List all alarms",
                    run: Some(|call| Box::pin(cluster::alarms(call))),
                    ..DEFAULT_COMMAND
                },
            ],
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "defrag",
            about: "Defragment members to release unused disk space",
            group: CLUSTER,
            persistent_flags: &[ALL_MEMBERS],
            run: Some(|call| Box::pin(endpoint::defrag(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "endpoint <subcommand>",
            about: "Query individual endpoints",
            group: CLUSTER,
            persistent_flags: &[ALL_MEMBERS],
            subcommands: &[
                Command {
                    usage: "health",
                    about: "Check the health of each endpoint with a linearizable read",
                    run: Some(|call| Box::pin(endpoint::health(call))),
                    ..DEFAULT_COMMAND
                },
                Command {
                    usage: "status",
                    about: "Print the version, database size, leader and Raft indexes of each \
                         endpoint",
                    details: "Prints a line for each endpoint: endpoint, ID, version, storage \
                         version, database size, size in use, percentage not in use, quota, is \
                         leader, is learner, Raft term, Raft index, applied index, errors, \
                         downgrade target version, downgrade enabled.\n",
                    run: Some(|call| Box::pin(endpoint::status(call))),
                    ..DEFAULT_COMMAND
                },
                Command {
                    usage: "hashkv",
                    about: "Print the KV history hash of each endpoint",
                    persistent_flags: &[int(
                        "rev",
                        "Highest revision to hash (default: the latest)",
                    )],
                    run: Some(|call| Box::pin(endpoint::hash_kv(call))),
                    ..DEFAULT_COMMAND
                },
            ],
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "move-leader <transferee-member-id>",
            about: "Transfer leadership to another member",
            details: "Transfers leadership to the member with this ID or name. The current leader \
                 must be among the endpoints.\n",
            group: CLUSTER,
            run: Some(|call| Box::pin(cluster::move_leader(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
            about: "Watch keys and print each event, or run a command for it",
            group: KEYS,
            flags: &[
                Flag::bool("interactive", "Read watch requests from stdin, one per line")
                    .short('i'),
                Flag::bool("prefix", "Watch all keys with this prefix"),
                int("rev", "Revision to start watching from"),
                Flag::bool("prev-kv", "Print the previous key-value pair of each event"),
                Flag::bool("progress-notify", "Request periodic progress notifications"),
            ],
            run: Some(|call| Box::pin(watch::watch(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "version",
            about: "Print the version",
            group: UTILITY,
            run: Some(|call| Box::pin(about::version(call))),
            ..DEFAULT_COMMAND
        },
        LEASE,
        MEMBER,
        Command {
            usage: "snapshot <subcommand>",
            about: "Save snapshots of a member",
            examples: SNAPSHOT,
            group: CLUSTER,
            subcommands: &[Command {
                usage: "save <filename>",
                about: "Save a snapshot of the endpoint to a file",
                examples: SNAPSHOT,
                run: Some(|call| Box::pin(snapshot::save(call))),
                ..DEFAULT_COMMAND
            }],
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "make-mirror [options] <destination>",
            about: "Mirror keys continuously to another cluster",
            group: UTILITY,
            flags: MIRROR,
            run: Some(|call| Box::pin(mirror::mirror(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "lock <lockname> [exec-command arg1 arg2 ...]",
            about: "Acquire a named lock, optionally while a command runs",
            group: CONCURRENCY,
            flags: &[Flag::new(
                "ttl",
                FlagKind::Int,
                "10",
                "Session TTL in seconds: the lock is released this long after its holder dies",
            )],
            run: Some(|call| Box::pin(lock::lock(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "elect <election-name> [proposal]",
            about: "Campaign in a leader election, or observe it",
            group: CONCURRENCY,
            flags: &[Flag::bool("listen", "Only observe the election").short('l')],
            run: Some(|call| Box::pin(elect::elect(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "auth <enable or disable>",
            about: "Enable or disable authentication",
            group: ACCESS,
            subcommands: &[
                Command {
                    usage: "enable",
                    about: "Enable authentication",
                    run: Some(|call| Box::pin(auth::enable(call))),
                    ..DEFAULT_COMMAND
                },
                Command {
                    usage: "disable",
                    about: "Disable authentication",
                    run: Some(|call| Box::pin(auth::disable(call))),
                    ..DEFAULT_COMMAND
                },
                Command {
                    usage: "status",
                    about: "Print whether authentication is enabled",
                    run: Some(|call| Box::pin(auth::status(call))),
                    ..DEFAULT_COMMAND
                },
            ],
            ..DEFAULT_COMMAND
        },
        USER,
        ROLE,
        Command {
            usage: "check <subcommand>",
            about: "Run load tests against a cluster",
            group: UTILITY,
            subcommands: &[
                Command {
                    usage: "perf [options]",
                    about: "Write for 60 s and check throughput and latency",
                    flags: &[
                        LOAD,
                        Flag::new("prefix", FlagKind::Text, "/etcdctl-check-perf/", PREFIX),
                        COMPACT,
                        DEFRAG,
                    ],
                    run: Some(|call| Box::pin(check::perf(call))),
                    ..DEFAULT_COMMAND
                },
                Command {
                    usage: "datascale [options]",
                    about: "Write many keys and report the memory usage of the first endpoint",
                    flags: &[
                        LOAD,
                        Flag::new("prefix", FlagKind::Text, "/etcdctl-check-datascale/", PREFIX),
                        COMPACT,
                        DEFRAG,
                    ],
                    run: Some(|call| Box::pin(check::datascale(call))),
                    ..DEFAULT_COMMAND
                },
            ],
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "completion [bash|zsh|fish|powershell]",
            about: "Generate a shell completion script",
            details: COMPLETION,
            group: UTILITY,
            run: Some(|call| Box::pin(about::completion(call))),
            ..DEFAULT_COMMAND
        },
        DOWNGRADE,
        Command {
            usage: "options",
            about: "List the global flags",
            group: UTILITY,
            run: Some(|call| Box::pin(about::options(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "help [command]",
            about: "Show help for a command",
            details: "Shows help for a command or subcommand, as in `etcdctl help endpoint health`.",
            group: UTILITY,
            run: Some(|call| Box::pin(about::help(call))),
            ..DEFAULT_COMMAND
        },
    ],
    ..DEFAULT_COMMAND
};

/// The commands allowed as operations of a txn.
static OPERATIONS: Command = Command { subcommands: &[PUT, GET, DEL], ..DEFAULT_COMMAND };

const ALL_MEMBERS: Flag = Flag::bool("cluster", "Use all endpoints from the cluster's member list");
const CONSISTENCY: Flag = Flag::new(
    "consistency",
    FlagKind::Text,
    "l",
    "Read consistency: linearizable (l), or serializable (s), which may be stale",
);

/// The global flags: connection, credentials and output format.
pub const GLOBAL: &[Flag] = &[
    Flag::new("endpoints", FlagKind::List, "127.0.0.1:2379", "Comma-separated client endpoints"),
    Flag::bool("debug", "Print the effective flags and environment variables"),
    Flag::new(
        "write-out",
        FlagKind::Text,
        "simple",
        "Output format (fields, json, protobuf, simple, table)",
    )
    .short('w'),
    Flag::bool("hex", "Print byte strings in hex"),
    Flag::new(
        "dial-timeout",
        FlagKind::Duration,
        "2s",
        "Timeout for connecting and authenticating",
    ),
    Flag::new(
        "command-timeout",
        FlagKind::Duration,
        "5s",
        "Timeout for short-running commands, excluding the dial timeout",
    ),
    Flag::new(
        "keepalive-time",
        FlagKind::Duration,
        "2s",
        "Idle time before a keepalive ping is sent",
    ),
    Flag::new("keepalive-timeout", FlagKind::Duration, "6s", "Timeout for a keepalive ping"),
    int("max-request-bytes", "Maximum request size in bytes (0: 2 MiB)"),
    int("max-recv-bytes", "Maximum response size in bytes (0: 2 GiB)"),
    Flag::new(
        "insecure-transport",
        FlagKind::Bool,
        "true",
        "Disable TLS unless the endpoints or certificate flags require it",
    ),
    Flag::new(
        "insecure-discovery",
        FlagKind::Bool,
        "true",
        "Accept plaintext endpoints from SRV records",
    ),
    Flag::bool(
        "insecure-skip-tls-verify",
        "Skip server certificate verification (allows man-in-the-middle attacks)",
    ),
    string("cert", "TLS client certificate file"),
    string("key", "TLS client key file"),
    string("cacert", "CA bundle for verifying server certificates"),
    string("auth-jwt-token", "JWT for authentication, instead of --user and --password"),
    string("user", "username[:password] for authentication (prompts if the password is omitted)"),
    string("password", "Password for authentication"),
    string("discovery-srv", "Domain to query for SRV records of the endpoints").short('d'),
    string("discovery-srv-name", "Service name suffix for SRV discovery"),
];

const GET: Command = Command {
    usage: "get [options] <key> [range_end]",
    about: "Get a key or a range of keys",
    group: KEYS,
    flags: &[
        CONSISTENCY,
        string("order", "Sort order: ASCEND (default) or DESCEND"),
        string("sort-by", "Sort target: CREATE, KEY, MODIFY, VALUE, or VERSION"),
        int("limit", "Maximum number of results"),
        Flag::bool("prefix", "Get all keys with this prefix"),
        Flag::bool("from-key", "Get all keys greater than or equal to this key"),
        int("rev", "Revision to read at"),
        Flag::bool("keys-only", "Get only the keys"),
        Flag::bool("count-only", "Get only the count"),
        Flag::bool("print-value-only", "Print only the values in the \"simple\" format"),
        int("min-create-rev", "Minimum create revision"),
        int("max-create-rev", "Maximum create revision"),
        int("min-mod-rev", "Minimum modification revision"),
        int("max-mod-rev", "Maximum modification revision"),
        Flag::bool("stream", "Stream the response in chunks"),
        Flag::bool("decode", "Print Kubernetes objects as YAML"),
        Flag::bool("show-secrets", "With --decode, show the contents of Secrets"),
        Flag::bool("show-managed-fields", "With --decode, show managedFields"),
    ],
    run: Some(|call| Box::pin(keys::get(call))),
    ..DEFAULT_COMMAND
};

const PUT: Command = Command {
    usage: "put [options] <key> <value> (<value> can also be given from stdin)",
    about: "Set a key to a value",
    details: "Sets a key to a value. If the value is omitted, it is read from stdin:\n\n  cat file | \
         etcdctl put <key>\n\nPut -- before a value that begins with '-', or it is parsed as a \
         flag:\n\n  etcdctl put <key> -- <value>\n",
    group: KEYS,
    flags: &[
        Flag::new("lease", FlagKind::Text, "0", "ID (in hex) of the lease to attach the key to"),
        Flag::bool("prev-kv", "Print the previous key-value pair"),
        Flag::bool("ignore-value", "Keep the key's current value"),
        Flag::bool("ignore-lease", "Keep the key's current lease"),
    ],
    run: Some(|call| Box::pin(keys::put(call))),
    ..DEFAULT_COMMAND
};

const DEL: Command = Command {
    usage: "del [options] <key> [range_end]",
    about: "Delete a key or a range of keys",
    group: KEYS,
    flags: &[
        Flag::bool("prefix", "Delete all keys with this prefix"),
        Flag::bool("prev-kv", "Print the deleted key-value pairs"),
        Flag::bool("from-key", "Delete all keys greater than or equal to this key"),
        Flag::bool("range", "Delete a range without the warning delay"),
    ],
    run: Some(|call| Box::pin(keys::del(call))),
    ..DEFAULT_COMMAND
};

const LEASE: Command = Command {
    usage: "lease <subcommand>",
    about: "Grant, renew and revoke leases",
    group: KEYS,
    subcommands: &[
        Command {
            usage: "grant <ttl>",
            about: "Grant a lease with a TTL in seconds",
            run: Some(|call| Box::pin(lease::grant(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "revoke <leaseID>",
            about: "Revoke a lease and delete its keys",
            run: Some(|call| Box::pin(lease::revoke(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "timetolive <leaseID> [options]",
            about: "Print the remaining TTL of a lease",
            flags: &[Flag::bool("keys", "Also print the attached keys")],
            run: Some(|call| Box::pin(lease::time_to_live(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "list",
            about: "List all leases",
            run: Some(|call| Box::pin(lease::list(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "keep-alive [options] <leaseID>",
            about: "Keep a lease alive",
            flags: &[Flag::bool("once", "Renew the lease once and exit")],
            run: Some(|call| Box::pin(lease::keep(call))),
            ..DEFAULT_COMMAND
        },
    ],
    ..DEFAULT_COMMAND
};

const MEMBER: Command = Command {
    usage: "member <subcommand>",
    about: "Manage cluster membership",
    details: "Lists, adds, removes and updates members. A member's name or one of its peer URLs may \
         be given instead of its ID.\n",
    group: CLUSTER,
    subcommands: &[
        Command {
            usage: "add <memberName> [options]",
            about: "Add a member",
            flags: &[
                string("peer-urls", "Comma-separated peer URLs of the new member"),
                Flag::bool("learner", "Add it as a non-voting learner"),
            ],
            run: Some(|call| Box::pin(member::add(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "remove <memberID>",
            about: "Remove a member permanently",
            run: Some(|call| Box::pin(member::remove(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "update <memberID> [options]",
            about: "Update a member's peer URLs",
            flags: &[string("peer-urls", "Comma-separated new peer URLs")],
            run: Some(|call| Box::pin(member::update(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "list",
            about: "List all members",
            details: "Prints a line for each member: ID, status, name, peer URLs, client URLs, is \
                 learner.\n",
            flags: &[CONSISTENCY],
            run: Some(|call| Box::pin(member::list(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "promote <memberID>",
            about: "Promote a learner to voter",
            run: Some(|call| Box::pin(member::promote(call))),
            ..DEFAULT_COMMAND
        },
    ],
    ..DEFAULT_COMMAND
};

const DOWNGRADE: Command = Command {
    usage: "downgrade <TARGET_VERSION>",
    about: "Downgrade the cluster version",
    group: CLUSTER,
    subcommands: &[
        Command {
            usage: "validate <TARGET_VERSION>",
            about: "Check whether the cluster can be downgraded to a version",
            run: Some(|call| Box::pin(cluster::validate_downgrade(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "enable <TARGET_VERSION>",
            about: "Start a downgrade",
            run: Some(|call| Box::pin(cluster::enable_downgrade(call))),
            ..DEFAULT_COMMAND
        },
        Command {
            usage: "cancel",
            about: "Cancel the downgrade in progress",
            run: Some(|call| Box::pin(cluster::cancel_downgrade(call))),
            ..DEFAULT_COMMAND
        },
    ],
    ..DEFAULT_COMMAND
};

const MIRROR: &[Flag] = &[
    string("prefix", "Mirror only keys with this prefix"),
    int("rev", "Revision to start mirroring from"),
    Flag::new("max-txn-ops", FlagKind::Uint, "128", "Maximum number of operations per transaction"),
    string("dest-prefix", "Prefix that replaces --prefix at the destination"),
    Flag::bool("no-dest-prefix", "Strip the prefix at the destination"),
    string("dest-cert", "TLS client certificate file for the destination"),
    string("dest-key", "TLS client key file for the destination"),
    string("dest-cacert", "CA bundle for verifying the destination's certificates"),
    Flag::new("dest-insecure-transport", FlagKind::Bool, "true", "Disable TLS for the destination"),
    string("dest-user", "username[:password] for the destination"),
    string("dest-password", "Password for the destination"),
];

const LOAD: Flag = Flag::new(
    "load",
    FlagKind::Text,
    "s",
    "Workload size: s(small), m(medium), l(large), xl(xLarge)",
);
const COMPACT: Flag = Flag::bool("auto-compact", "Compact after the test");
const DEFRAG: Flag = Flag::bool("auto-defrag", "Defragment after the test");
const PREFIX: &str = "Prefix of the test keys";

const TXN: &str = r#"Reads three groups of lines from stdin, each of which ends with an empty line:

  1. comparisons: value, version, create, mod or lease of a key, with =, !=, < or >
  2. operations to run if all comparisons succeed: get, put, del
  3. operations to run otherwise

For example:

  mod("key1") > "0"

  put key1 "it was there"

  put key1 "it is new"
"#;

const SNAPSHOT: &str = "  # Save a snapshot of the local member
  etcdctl snapshot save backup.db
  # Save a snapshot of a remote member, with authentication and TLS
  etcdctl --endpoints=https://10.0.0.1:2379 --cacert=ca.crt --user=root:secret snapshot save backup.db";

const COMPLETION: &str = r#"To load completions in the current shell:

  source <(etcdctl completion bash)

To load them in every new shell:

  etcdctl completion bash > /etc/bash_completion.d/etcdctl
  etcdctl completion zsh > "${fpath[1]}/_etcdctl"
  etcdctl completion fish > ~/.config/fish/completions/etcdctl.fish
"#;
