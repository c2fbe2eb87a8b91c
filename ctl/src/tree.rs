//! The etcdctl command tree. Command and flag names, types and defaults are those of etcdctl 3.7;
//! the help texts are our own.

mod users;

use crate::commands::{about, access, check, cluster, elect, endpoint, keys, lease, lock, member, mirror, snapshot, txn, watch};
use crate::line::{ACCESS, BLANK, CLUSTER, CONCURRENCY, Command, Flag, FlagKind, KEYS, UTILITY};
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
    about: "Reads, writes and looks after etcd from the command line.",
    shared: GLOBAL,
    below: &[
        GET,
        PUT,
        DEL,
        Command {
            usage: "txn [options]",
            about: "Do several operations at once, or others if a condition doesn't hold",
            details: TXN,
            group: KEYS,
            flags: &[Flag::bool("interactive", "Say what is expected next").short('i')],
            run: Some(|call| Box::pin(txn::txn(call, &OPERATIONS))),
            ..BLANK
        },
        Command {
            usage: "compaction [options] <revision>",
            about: "Give up what keys were before a revision",
            details: "Gives up what keys were before a revision. \"now\" stands for the newest one.\n",
            group: KEYS,
            flags: &[Flag::bool("physical", "Wait until it is gone from the disk, too")],
            run: Some(|call| Box::pin(keys::compaction(call))),
            ..BLANK
        },
        Command {
            usage: "alarm <subcommand>",
            about: "List alarms, or end them",
            group: CLUSTER,
            below: &[
                Command { usage: "disarm", about: "End all alarms", run: Some(|call| Box::pin(cluster::disarm(call))), ..BLANK },
                Command { usage: "list", about: "List all alarms", run: Some(|call| Box::pin(cluster::alarms(call))), ..BLANK },
            ],
            ..BLANK
        },
        Command {
            usage: "defrag",
            about: "Give space that members don't use back to their disks",
            group: CLUSTER,
            shared: &[ALL_MEMBERS],
            run: Some(|call| Box::pin(endpoint::defrag(call))),
            ..BLANK
        },
        Command {
            usage: "endpoint <subcommand>",
            about: "Look at members one by one",
            group: CLUSTER,
            shared: &[ALL_MEMBERS],
            below: &[
                Command {
                    usage: "health",
                    about: "Say whether each endpoint can read what the cluster agrees on",
                    run: Some(|call| Box::pin(endpoint::health(call))),
                    ..BLANK
                },
                Command {
                    usage: "status",
                    about: "Print versions, sizes, leader and log positions of each endpoint",
                    details: "Prints a line for each endpoint: endpoint, id, version, storage version, size of the database, how much of it is \
                              in use, the share that isn't, quota, whether it leads, whether it is a learner, Raft's term, last index and \
                              applied index, errors, the version of a downgrade and whether there is one.\n",
                    run: Some(|call| Box::pin(endpoint::status(call))),
                    ..BLANK
                },
                Command {
                    usage: "hashkv",
                    about: "Print a hash over the history of keys of each endpoint",
                    shared: &[int("rev", "Leave out what came after this revision (default: nothing)")],
                    run: Some(|call| Box::pin(endpoint::hash_kv(call))),
                    ..BLANK
                },
            ],
            ..BLANK
        },
        Command {
            usage: "move-leader <transferee-member-id>",
            about: "Make another member the leader",
            details: "Makes another member the leader. Its name stands for its ID, too. The present leader must be among the endpoints.\n",
            group: CLUSTER,
            run: Some(|call| Box::pin(cluster::move_leader(call))),
            ..BLANK
        },
        Command {
            usage: "watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
            about: "Print changes of keys as they happen, or run a command for each",
            group: KEYS,
            flags: &[
                Flag::bool("interactive", "Read watches from stdin, one a line").short('i'),
                Flag::bool("prefix", "Watch all keys with this prefix"),
                int("rev", "Begin at this revision"),
                Flag::bool("prev-kv", "Print what a key was before it changed"),
                Flag::bool("progress-notify", "Print from time to time how far the watch is"),
            ],
            run: Some(|call| Box::pin(watch::watch(call))),
            ..BLANK
        },
        Command { usage: "version", about: "Print the version", group: UTILITY, run: Some(|call| Box::pin(about::version(call))), ..BLANK },
        LEASE,
        MEMBER,
        Command {
            usage: "snapshot <subcommand>",
            about: "Save the whole state of a member",
            examples: SNAPSHOT,
            group: CLUSTER,
            below: &[Command {
                usage: "save <filename>",
                about: "Write the state of the endpoint to a file",
                examples: SNAPSHOT,
                run: Some(|call| Box::pin(snapshot::save(call))),
                ..BLANK
            }],
            ..BLANK
        },
        Command {
            usage: "make-mirror [options] <destination>",
            about: "Copy keys to another cluster, and go on with their changes",
            group: UTILITY,
            flags: MIRROR,
            run: Some(|call| Box::pin(mirror::mirror(call))),
            ..BLANK
        },
        Command {
            usage: "lock <lockname> [exec-command arg1 arg2 ...]",
            about: "Take a lock, and hold it as long as a command runs",
            group: CONCURRENCY,
            flags: &[Flag::new("ttl", FlagKind::Int, "10", "Seconds after which the lock of somebody who has vanished is free")],
            run: Some(|call| Box::pin(lock::lock(call))),
            ..BLANK
        },
        Command {
            usage: "elect <election-name> [proposal]",
            about: "Stand for election, or see who is elected",
            group: CONCURRENCY,
            flags: &[Flag::bool("listen", "Only print who leads").short('l')],
            run: Some(|call| Box::pin(elect::elect(call))),
            ..BLANK
        },
        Command {
            usage: "auth <enable or disable>",
            about: "Turn authentication on or off",
            group: ACCESS,
            below: &[
                Command { usage: "enable", about: "Let only users in", run: Some(|call| Box::pin(access::enable(call))), ..BLANK },
                Command { usage: "disable", about: "Let everybody in", run: Some(|call| Box::pin(access::disable(call))), ..BLANK },
                Command { usage: "status", about: "Say whether it is on", run: Some(|call| Box::pin(access::status(call))), ..BLANK },
            ],
            ..BLANK
        },
        USER,
        ROLE,
        Command {
            usage: "check <subcommand>",
            about: "Try how a cluster bears a load",
            group: UTILITY,
            below: &[
                Command {
                    usage: "perf [options]",
                    about: "Write for a minute, and judge speed and evenness",
                    flags: &[LOAD, Flag::new("prefix", FlagKind::Text, "/etcdctl-check-perf/", PREFIX), COMPACT, DEFRAG],
                    run: Some(|call| Box::pin(check::perf(call))),
                    ..BLANK
                },
                Command {
                    usage: "datascale [options]",
                    about: "Write many keys, and say how much memory the first endpoint needs for them",
                    flags: &[LOAD, Flag::new("prefix", FlagKind::Text, "/etcdctl-check-datascale/", PREFIX), COMPACT, DEFRAG],
                    run: Some(|call| Box::pin(check::datascale(call))),
                    ..BLANK
                },
            ],
            ..BLANK
        },
        Command {
            usage: "completion [bash|zsh|fish|powershell]",
            about: "Print a script with which a shell completes commands and flags",
            details: COMPLETION,
            group: UTILITY,
            run: Some(|call| Box::pin(about::completion(call))),
            ..BLANK
        },
        DOWNGRADE,
        Command {
            usage: "options",
            about: "List the flags of all commands",
            group: UTILITY,
            run: Some(|call| Box::pin(about::options(call))),
            ..BLANK
        },
        Command {
            usage: "help [command]",
            about: "Explain a command",
            details: "Explains a command. Its name may have several words, as `etcdctl help endpoint health`.",
            group: UTILITY,
            run: Some(|call| Box::pin(about::help(call))),
            ..BLANK
        },
    ],
    ..BLANK
};

/// The commands allowed as operations of a txn.
static OPERATIONS: Command = Command { below: &[PUT, GET, DEL], ..BLANK };

const ALL_MEMBERS: Flag = Flag::bool("cluster", "Look at all members, and not only at the endpoints");
const CONSISTENCY: Flag = Flag::new("consistency", FlagKind::Text, "l", "Linearizable (l), or serializable (s), which may be old");

/// The global flags: connection, credentials and output format.
pub const GLOBAL: &[Flag] = &[
    Flag::new("endpoints", FlagKind::List, "127.0.0.1:2379", "Servers, with commas between them"),
    Flag::bool("debug", "Print what the variables and flags amount to"),
    Flag::new("write-out", FlagKind::Text, "simple", "Format of the output (fields, json, protobuf, simple, table)").short('w'),
    Flag::bool("hex", "Print bytes as hexadecimal digits"),
    Flag::new("dial-timeout", FlagKind::Duration, "2s", "How long logging in may take"),
    Flag::new("command-timeout", FlagKind::Duration, "5s", "How long a short command may take after that"),
    Flag::new("keepalive-time", FlagKind::Duration, "2s", "After so much silence a server is asked whether it is there"),
    Flag::new("keepalive-timeout", FlagKind::Duration, "6s", "How long it may take to say so"),
    int("max-request-bytes", "Size of a request at most (0: 2 MiB)"),
    int("max-recv-bytes", "Size of an answer at most (0: 2 GiB)"),
    Flag::new("insecure-transport", FlagKind::Bool, "true", "Speak without TLS where neither endpoints nor certificates ask for it"),
    Flag::new("insecure-discovery", FlagKind::Bool, "true", "Accept servers without TLS that DNS names"),
    Flag::bool("insecure-skip-tls-verify", "Accept every certificate. Anybody can then pretend to be the server"),
    string("cert", "File with the client's certificate"),
    string("key", "File with the certificate's key"),
    string("cacert", "File with the certificates of those who vouch for servers"),
    string("auth-jwt-token", "JWT to log in with, in place of --user and --password"),
    string("user", "username[:password] to log in with. A password that isn't there is asked for"),
    string("password", "Password to log in with"),
    string("discovery-srv", "Domain whose SRV records name the servers").short('d'),
    string("discovery-srv-name", "Which of the domain's clusters is meant"),
];

const GET: Command = Command {
    usage: "get [options] <key> [range_end]",
    about: "Print a key, or several",
    group: KEYS,
    flags: &[
        CONSISTENCY,
        string("order", "ASCEND or DESCEND (ASCEND by default)"),
        string("sort-by", "CREATE, KEY, MODIFY, VALUE, or VERSION"),
        int("limit", "Print only so many"),
        Flag::bool("prefix", "Print all keys with this prefix"),
        Flag::bool("from-key", "Print this key and all after it"),
        int("rev", "Print what there was at this revision"),
        Flag::bool("keys-only", "Print no values"),
        Flag::bool("count-only", "Print only how many there are"),
        Flag::bool("print-value-only", "Print no keys in the format \"simple\""),
        int("min-create-rev", "Leave out keys that were created before"),
        int("max-create-rev", "Leave out keys that were created later"),
        int("min-mod-rev", "Leave out keys that were changed last before"),
        int("max-mod-rev", "Leave out keys that were changed later"),
        Flag::bool("stream", "Let the server send them in pieces"),
    ],
    run: Some(|call| Box::pin(keys::get(call))),
    ..BLANK
};

const PUT: Command = Command {
    usage: "put [options] <key> <value> (<value> can also be given from stdin)",
    about: "Set a key to a value",
    details: "Sets a key to a value. Without a value it is read from stdin:\n\n  cat file | etcdctl put <key>\n\nA value that begins with '-' \
              needs a mark before it, or it is taken for a flag:\n\n  etcdctl put <key> -- <value>\n",
    group: KEYS,
    flags: &[
        Flag::new("lease", FlagKind::Text, "0", "Lease (in hexadecimal digits) with which the key ends"),
        Flag::bool("prev-kv", "Print what the key was before"),
        Flag::bool("ignore-value", "Keep the value that the key has"),
        Flag::bool("ignore-lease", "Keep the lease that the key has"),
    ],
    run: Some(|call| Box::pin(keys::put(call))),
    ..BLANK
};

const DEL: Command = Command {
    usage: "del [options] <key> [range_end]",
    about: "Delete a key, or those from one up to another",
    group: KEYS,
    flags: &[
        Flag::bool("prefix", "Delete all keys with this prefix"),
        Flag::bool("prev-kv", "Print what is deleted"),
        Flag::bool("from-key", "Delete this key and all after it"),
        Flag::bool("range", "Delete a range at once, without time for second thoughts"),
    ],
    run: Some(|call| Box::pin(keys::del(call))),
    ..BLANK
};

const LEASE: Command = Command {
    usage: "lease <subcommand>",
    about: "Make, keep and end leases, which keys can depend on",
    group: KEYS,
    below: &[
        Command { usage: "grant <ttl>", about: "Make a lease for some seconds", run: Some(|call| Box::pin(lease::grant(call))), ..BLANK },
        Command { usage: "revoke <leaseID>", about: "End a lease and its keys", run: Some(|call| Box::pin(lease::revoke(call))), ..BLANK },
        Command {
            usage: "timetolive <leaseID> [options]",
            about: "Say how long a lease still lives",
            flags: &[Flag::bool("keys", "Print its keys, too")],
            run: Some(|call| Box::pin(lease::time_to_live(call))),
            ..BLANK
        },
        Command { usage: "list", about: "List all leases", run: Some(|call| Box::pin(lease::list(call))), ..BLANK },
        Command {
            usage: "keep-alive [options] <leaseID>",
            about: "Keep a lease from ending",
            flags: &[Flag::bool("once", "Renew it once, and end")],
            run: Some(|call| Box::pin(lease::keep(call))),
            ..BLANK
        },
    ],
    ..BLANK
};

const MEMBER: Command = Command {
    usage: "member <subcommand>",
    about: "List, add, remove and change members",
    details: "Lists, adds, removes and changes members. The name of a member or one of its peer URLs stands for its ID, too.\n",
    group: CLUSTER,
    below: &[
        Command {
            usage: "add <memberName> [options]",
            about: "Let a new member join",
            flags: &[
                string("peer-urls", "Where the others reach it, with commas between URLs"),
                Flag::bool("learner", "Let it join without a vote"),
            ],
            run: Some(|call| Box::pin(member::add(call))),
            ..BLANK
        },
        Command {
            usage: "remove <memberID>",
            about: "Remove a member for good",
            run: Some(|call| Box::pin(member::remove(call))),
            ..BLANK
        },
        Command {
            usage: "update <memberID> [options]",
            about: "Change where the others reach a member",
            flags: &[string("peer-urls", "Its new URLs, with commas between them")],
            run: Some(|call| Box::pin(member::update(call))),
            ..BLANK
        },
        Command {
            usage: "list",
            about: "List all members",
            details: "Prints a line for each member: id, whether it has ever started, name, URLs for members, URLs for clients, whether it is a \
                      learner.\n",
            flags: &[CONSISTENCY],
            run: Some(|call| Box::pin(member::list(call))),
            ..BLANK
        },
        Command { usage: "promote <memberID>", about: "Give a learner a vote", run: Some(|call| Box::pin(member::promote(call))), ..BLANK },
    ],
    ..BLANK
};

const DOWNGRADE: Command = Command {
    usage: "downgrade <TARGET_VERSION>",
    about: "Prepare a cluster for an older version",
    group: CLUSTER,
    below: &[
        Command {
            usage: "validate <TARGET_VERSION>",
            about: "Say whether the cluster could go back to a version",
            run: Some(|call| Box::pin(cluster::validate_downgrade(call))),
            ..BLANK
        },
        Command {
            usage: "enable <TARGET_VERSION>",
            about: "Begin to go back",
            run: Some(|call| Box::pin(cluster::enable_downgrade(call))),
            ..BLANK
        },
        Command {
            usage: "cancel",
            about: "Stay with the version after all",
            run: Some(|call| Box::pin(cluster::cancel_downgrade(call))),
            ..BLANK
        },
    ],
    ..BLANK
};

const MIRROR: &[Flag] = &[
    string("prefix", "Copy only keys with this prefix"),
    int("rev", "Copy only what has changed from this revision on"),
    Flag::new("max-txn-ops", FlagKind::Uint, "128", "How many changes one transaction may hold"),
    string("dest-prefix", "What stands in place of the prefix there"),
    Flag::bool("no-dest-prefix", "Leave the prefix out there"),
    string("dest-cert", "File with the client's certificate for the destination"),
    string("dest-key", "File with that certificate's key"),
    string("dest-cacert", "File with the certificates of those who vouch for the destination"),
    Flag::new("dest-insecure-transport", FlagKind::Bool, "true", "Speak without TLS with the destination"),
    string("dest-user", "username[:password] for the destination"),
    string("dest-password", "Password for the destination"),
];

const LOAD: Flag = Flag::new("load", FlagKind::Text, "s", "How much is written: s(small), m(medium), l(large), xl(xLarge)");
const COMPACT: Flag = Flag::bool("auto-compact", "Compact when it is over");
const DEFRAG: Flag = Flag::bool("auto-defrag", "Defragment when it is over");
const PREFIX: &str = "What the keys that are written begin with";

const TXN: &str = r#"Reads three groups of lines from stdin, each of which ends with an empty line:

  1. comparisons: value, version, create, mod or lease of a key, with =, !=, < or >
  2. operations that are done if all comparisons hold: get, put, del
  3. operations that are done otherwise

For example:

  mod("key1") > "0"

  put key1 "it was there"

  put key1 "it is new"
"#;

const SNAPSHOT: &str = "  # Save what the local member has
  etcdctl snapshot save backup.db
  # Save what a member elsewhere has, as a user, over TLS
  etcdctl --endpoints=https://10.0.0.1:2379 --cacert=ca.crt --user=root:secret snapshot save backup.db";

const COMPLETION: &str = r#"To complete in this shell only:

  source <(etcdctl completion bash)

To complete in every new one:

  etcdctl completion bash > /etc/bash_completion.d/etcdctl
  etcdctl completion zsh > "${fpath[1]}/_etcdctl"
  etcdctl completion fish > ~/.config/fish/completions/etcdctl.fish
"#;
