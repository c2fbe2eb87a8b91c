//! `etcdutl`: offline maintenance of snapshots and data directories. Arguments, flags, formats,
//! exit codes and messages match etcdutl 3.7.
//!
//! This crate does not know the file formats, so the caller implements [`DataFiles`].

mod show;

use crate::args::{Command, DEFAULT_COMMAND, Flag, FlagKind, text};
use crate::commands::about;
use crate::exit::{BAD_ARGS, BAD_VALUE, Exit, FAILED, Outcome, fail};
use crate::print::{Format, stderr_line};
use crate::{EtcdQuota, Invocation, start};
use std::ffi::OsString;
use std::marker::PhantomData;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The operations on snapshots and data directories. Errors are messages for the user.
pub trait DataFiles: 'static {
    /// Restores a member's data dir from a snapshot.
    ///
    /// # Errors
    /// The file or the flags are invalid.
    fn restore(options: &Restore) -> Result<(), String>;

    /// Scans a whole snapshot.
    ///
    /// # Errors
    /// It is unreadable or corrupt.
    fn status(file: &Path) -> Result<Status, String>;

    /// Hashes a database's key history up to a revision; 0 is the latest.
    ///
    /// # Errors
    /// It is unreadable or lacks that revision.
    fn hash(file: &Path, revision: i64, lock_timeout: LockTimeout) -> Result<Hash, String>;

    /// Defragments a store to release unused disk space.
    ///
    /// # Errors
    /// There is no store, or it is in use.
    fn defragment(data_dir: &Path, lock_timeout: LockTimeout) -> Result<(), String>;

    /// Migrates a store to the schema of another minor version of etcd. `forced` skips the
    /// compatibility checks.
    ///
    /// # Errors
    /// That version cannot read the data.
    fn migrate(
        data_dir: &Path,
        target: (i64, i64),
        forced: bool,
        lock_timeout: LockTimeout,
    ) -> Result<(), String>;
}

/// How long to wait for a file lock; `None` waits forever.
pub type LockTimeout = Option<Duration>;

/// The flags of `snapshot restore`. Lists are unparsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The snapshot.
    pub file: PathBuf,
    /// The data directory to create.
    pub data_dir: PathBuf,
    /// A separate WAL directory, if any.
    pub wal_dir: Option<PathBuf>,
    /// The name of the member.
    pub name: String,
    /// All members, `NAME=URL,...`.
    pub cluster: String,
    /// The initial cluster token.
    pub token: String,
    /// This member's advertised peer URLs.
    pub peer_urls: String,
    /// Whether the file may lack its checksum.
    pub skip_hash_check: bool,
    /// Amount to add to the revision; 0 for none.
    pub bump: u64,
}

/// The summary of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Hash of the whole content.
    pub hash: u32,
    /// The latest revision.
    pub revision: i64,
    /// Number of keys at that revision.
    pub total_key: u64,
    /// Bytes.
    pub total_size: u64,
    /// The storage version. Empty before 3.6.
    pub version: String,
}

/// A hash of the key history.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Hash {
    /// The hash.
    pub hash: u32,
    /// The highest revision that is hashed.
    pub hash_revision: i64,
    /// The compaction revision from which it is hashed.
    pub compact_revision: i64,
}

/// The binary name.
pub const NAME: &str = "etcdutl";
/// The versions of older data dirs cannot be detected.
const MIN_MIGRATE_VERSION: (i64, i64) = (3, 5);

/// Entry point of etcdutl. `arguments` exclude the binary name.
pub fn main<F: DataFiles>(
    arguments: impl Iterator<Item = OsString>,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> ExitCode {
    start(Tree::<F>::PROGRAM, arguments, environment)
}

/// The commands and flags of etcdutl.
pub fn declaration<F: DataFiles>() -> &'static Command {
    Tree::<F>::PROGRAM
}

/// The part of etcdctl 3.5 that has since moved to etcdutl.
pub(crate) fn in_old_etcdctl<F: DataFiles>() -> &'static Command {
    Tree::<F>::OLD_ETCDCTL
}

/// The command tree, generic over the file operations.
struct Tree<F>(PhantomData<F>);

const fn string(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag::new(name, FlagKind::Text, default, help)
}

impl<F: DataFiles> Tree<F> {
    const PROGRAM: &'static Command = &Command {
        usage: NAME,
        about: "Offline maintenance of rusd and etcd snapshots and data directories.",
        persistent_flags: &[
            Flag::new(
                "timeout",
                FlagKind::Duration,
                "10s",
                "Time to wait for a file lock, 0 to wait forever",
            ),
            Flag::new(
                "write-out",
                FlagKind::Text,
                "simple",
                "Output format (fields, json, protobuf, simple, table)",
            )
            .short('w'),
        ],
        subcommands: &[
            Command {
                usage: "defrag",
                about: "Defragment a data dir to release unused disk space",
                flags: &[string("data-dir", "", "Data dir of a stopped member (required)")],
                run: Some(|call| Box::pin(defragment::<F>(call))),
                ..DEFAULT_COMMAND
            },
            Self::SNAPSHOT,
            Command {
                usage: "hashkv <filename>",
                about: "Print the KV history hash of a file",
                flags: &[Flag::new(
                    "rev",
                    FlagKind::Int,
                    "0",
                    "Highest revision to hash (default: the latest)",
                )],
                run: Some(|call| Box::pin(hash::<F>(call))),
                ..DEFAULT_COMMAND
            },
            Command {
                usage: "version",
                about: "Print the version",
                run: Some(|call| Box::pin(about::version(call))),
                ..DEFAULT_COMMAND
            },
            Command {
                usage: "completion [bash|zsh|fish|powershell]",
                about: "Generate a shell completion script",
                run: Some(|call| Box::pin(about::completion(call))),
                ..DEFAULT_COMMAND
            },
            Command {
                usage: "migrate",
                about: "Migrate an etcd data dir to the schema of another version",
                flags: &[
                    string("data-dir", "", "Data dir of a stopped etcd"),
                    string("target-version", "", "Target etcd version, such as 3.6 (at least 3.5)"),
                    Flag::bool(
                        "force",
                        "Change the storage version even if the target may not support the data",
                    ),
                ],
                run: Some(|call| Box::pin(migrate::<F>(call))),
                ..DEFAULT_COMMAND
            },
            Command {
                usage: "help [command]",
                about: "Show help for a command",
                run: Some(|call| Box::pin(about::help(call))),
                ..DEFAULT_COMMAND
            },
        ],
        ..DEFAULT_COMMAND
    };

    const OLD_ETCDCTL: &'static Command = &Command {
        usage: "etcdctl",
        persistent_flags: crate::tree::GLOBAL,
        subcommands: &[Self::SNAPSHOT],
        ..DEFAULT_COMMAND
    };

    const SNAPSHOT: Command = Command {
        usage: "snapshot <subcommand>",
        about: "Restore or inspect a snapshot",
        subcommands: &[Self::RESTORE, Self::STATUS],
        ..DEFAULT_COMMAND
    };

    const RESTORE: Command = Command {
        usage: "restore <filename> --data-dir {output dir} [options]",
        about: "Restore a snapshot to the data dir of a member of a new cluster",
        details: "Restores a rusd or etcd snapshot to the data dir of a member of a new cluster.\n\
             The result is for rusd. To run etcd, use that etcd's own etcdutl.\n",
        flags: &[
            string("data-dir", "", "Output data dir (default: NAME.etcd)"),
            string("wal-dir", "", "Ignored: the log is stored in the data dir"),
            string(
                "initial-cluster",
                "default=http://localhost:2380",
                "Initial members of the new cluster, as NAME=URL,...",
            ),
            string(
                "initial-cluster-token",
                "etcd-cluster",
                "Token that distinguishes this cluster from others with the same URLs",
            ),
            string(
                "initial-advertise-peer-urls",
                "http://localhost:2380",
                "Peer URLs of this member",
            ),
            string("name", "default", "Name of this member"),
            Flag::bool(
                "skip-hash-check",
                "Skip the integrity check, as needed for a database copied from a data dir",
            ),
            Flag::new(
                "initial-memory-map-size",
                FlagKind::Uint,
                "10737418240",
                "Ignored: nothing is memory-mapped",
            ),
            Flag::new(
                "bump-revision",
                FlagKind::Uint,
                "0",
                "Amount to add to the revision, so that clients never see one reused",
            ),
            Flag::bool(
                "mark-compacted",
                "Mark all revisions below the new one as compacted (required with --bump-revision)",
            ),
        ],
        run: Some(|call| Box::pin(restore::<F>(call))),
        ..DEFAULT_COMMAND
    };

    const STATUS: Command = Command {
        usage: "status <filename>",
        about: "Print the hash, revision, key count, size and version of a snapshot",
        run: Some(|call| Box::pin(status::<F>(call))),
        ..DEFAULT_COMMAND
    };
}

fn path(call: &Invocation, index: usize) -> PathBuf {
    OsString::from_vec(call.args[index].clone()).into()
}

fn path_of(call: &Invocation, flag: &str) -> PathBuf {
    OsString::from_vec(call.flags.bytes(flag)).into()
}

fn failed<T>(outcome: Result<T, String>) -> Outcome<T> {
    outcome.or_else(|message| fail(FAILED, message))
}

fn lock_timeout(call: &Invocation) -> LockTimeout {
    Some(call.flags.duration("timeout")).filter(|time| !time.is_zero())
}

fn format(call: &Invocation) -> Outcome<Format> {
    Format::named(&call.flags.text("write-out"))
        .map_or_else(|| fail(BAD_VALUE, "unsupported output format"), Ok)
}

/// Fails if a required flag is missing.
fn require(call: &Invocation, flags: &[&str]) -> Outcome {
    let missing: Vec<String> = flags
        .iter()
        .filter(|name| !call.flags.is_set(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Exit::Usage(format!("required flag(s) {} not set", missing.join(", "))))
    }
}

/// Fails with etcdutl's message if the file does not exist.
fn must_exist(path: &Path) -> Outcome {
    match std::fs::metadata(path) {
        Ok(_) => Ok(()),
        // In rusd's member directory `snap` is a file, and this path stands for the member's data.
        Err(_) if path.ends_with("snap/db") && path.parent().is_some_and(Path::is_file) => Ok(()),
        Err(error) => {
            let why = rusd_sys::os_error_text(&error);
            fail(FAILED, format!("stat {}: {why}", path.display()))
        }
    }
}

async fn restore<F: DataFiles>(call: Invocation) -> Outcome {
    if call.args.len() != 1 {
        return fail(BAD_ARGS, "snapshot restore requires exactly one argument");
    }
    let flags = &call.flags;
    let bump = flags.uint("bump-revision");
    if (bump > 0) != flags.bool("mark-compacted") {
        return fail(BAD_ARGS, "--mark-compacted required if --revision-bump > 0");
    }
    let name = flags.text("name");
    let data_dir = path_of(&call, "data-dir");
    failed(F::restore(&Restore {
        file: path(&call, 0),
        data_dir: if data_dir.as_os_str().is_empty() {
            format!("{name}.etcd").into()
        } else {
            data_dir
        },
        wal_dir: Some(path_of(&call, "wal-dir")).filter(|path| !path.as_os_str().is_empty()),
        name,
        cluster: flags.text("initial-cluster"),
        token: flags.text("initial-cluster-token"),
        peer_urls: flags.text("initial-advertise-peer-urls"),
        skip_hash_check: flags.bool("skip-hash-check"),
        bump,
    }))
}

async fn status<F: DataFiles>(call: Invocation) -> Outcome {
    if call.args.len() != 1 {
        return fail(BAD_ARGS, "snapshot status requires exactly one argument");
    }
    let file = path(&call, 0);
    must_exist(&file)?;
    let format = format(&call)?;
    let status = failed(F::status(&file))?;
    show::status(format, &status)?;
    // Scripts also parse JSON from a terminal, where stderr is mixed in.
    if format != Format::Json {
        stderr_line(EtcdQuota::for_snapshot(status.total_size));
    }
    Ok(())
}

async fn hash<F: DataFiles>(call: Invocation) -> Outcome {
    if call.args.len() != 1 {
        return Err(Exit::Usage(format!("accepts 1 arg(s), received {}", call.args.len())));
    }
    let format = format(&call)?;
    let file = path(&call, 0);
    must_exist(&file)?;
    show::hash(format, &failed(F::hash(&file, call.flags.int("rev"), lock_timeout(&call)))?)
}

async fn defragment<F: DataFiles>(call: Invocation) -> Outcome {
    require(&call, &["data-dir"])?;
    let data_dir = path_of(&call, "data-dir");
    let done = F::defragment(&data_dir, lock_timeout(&call));
    failed(done.map_err(|error| {
        format!("Failed to defragment etcd data[{}] ({error})", data_dir.display())
    }))
}

async fn migrate<F: DataFiles>(call: Invocation) -> Outcome {
    require(&call, &["data-dir", "target-version"])?;
    let raw_version = call.flags.bytes("target-version");
    let version = text(&raw_version);
    let Some((major, minor)) = version.split_once('.').filter(|(_, minor)| !minor.contains('.'))
    else {
        let quoted = rusd_gocompat::quote(&raw_version);
        return fail(
            BAD_ARGS,
            format!("wrong target version format, expected \"X.Y\", got {quoted}"),
        );
    };
    let number = |digits| {
        let parsed = rusd_gocompat::parse_int(digits, 10).map_err(|error| error.to_string());
        parsed
            .or_else(|message| fail(BAD_ARGS, format!("failed to parse target version: {message}")))
    };
    let target = (number(major)?, number(minor)?);
    if target < MIN_MIGRATE_VERSION {
        return fail(
            BAD_ARGS,
            format!("target version \"{}.{}\" not supported. Minimal \"3.5\"", target.0, target.1),
        );
    }
    failed(F::migrate(
        &path_of(&call, "data-dir"),
        target,
        call.flags.bool("force"),
        lock_timeout(&call),
    ))
}
