//! Key history and point-in-time recovery of keys. `rusd history` and `rusd diff` show the history;
//! `rusd undo` restores keys from MVCC history, and `rusd snapshot get --put` from a backup. All of
//! them also work on etcd.
//!
//! ```text
//! old state:     a past revision, or a backup -+-> plan: diff -> show -> write
//! current state: one revision of the cluster --'
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `cli.rs` | the commands, their flags, and key range arguments |
//! | `target.rs` | resolves the target revision, by number or by time |
//! | `recent.rs` | lists recent deletions, if no revision is given |
//! | `key_history.rs`, `diff.rs` | `rusd history` and `rusd diff` |
//! | `value_diff.rs` | line diff of two values |
//! | `pairs.rs` | merge join of two sorted key lists |
//! | `plan.rs`, `spool.rs` | the changes to make, spooled to disk until they are written |
//! | `show.rs` | output of the plan and the result |
//! | `write.rs` | compare-and-swap transactions that skip concurrently modified keys |
//! | `limits.rs` | names the limit that has stopped a restore |
//! | `replay.rs` | history replay, also to resolve a transaction with a lost response |
//! | `archive.rs` | `--backup=URL`: old states from a continuous backup |
//! | `backup.rs` | prints the keys of a backup as `etcdctl get` does |
//! | `kubernetes/` | `--accident`, `--namespace` and `--object`: restores Kubernetes objects |
//! | `past.rs`, `records.rs` | old Kubernetes objects from history, a backup or a snapshot |
//! | `deletion.rs` | finds where an object's deletion began |
//! | `removals.rs`, `accidents.rs` | reads the deletions of objects, and lists them as accidents |

mod accidents;
pub(crate) mod archive;
mod backup;
pub(crate) mod cli;
mod deletion;
mod diff;
mod key_history;
mod kubernetes;
pub(crate) mod limits;
pub(crate) mod pairs;
mod past;
pub(crate) mod plan;
pub(crate) mod progress;
mod recent;
mod records;
mod removals;
mod replay;
pub(crate) mod show;
pub(crate) mod spool;
mod target;
mod txn_size;
mod value_diff;
pub(crate) mod write;

pub use archive::{
    Archive, ArchiveFailure, ArchiveOptions, ArchiveTarget, HistoryStep, OpenArchive,
};
pub use backup::{Backup, BackupKey, BackupQuery, OpenBackup};
pub use cli::ARCHIVE_FLAGS;
pub use records::{OpenRecords, RecordSink, RecordSource, RecordSpan, RecordsLocation};
pub use spool::scratch_directory;

use crate::kv::cluster::Cluster;
use crate::kv::raise::{NEEDS_COMPACTION, Raiser, advise_compaction};
use crate::kv::range::KeyRange;
use crate::status::local::{FindLocal, apply_by_default};
use plan::{Confirmation, Plan, RestoreOptions, Source};
use rusd_ctl::Invocation;
use rusd_ctl::client::quiet_client;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::{NativeCommand, USAGE_ERROR};
use rusd_ctl::print::{Format, stderr_line};
use rusd_ctl::settings::Settings;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// `rusd undo`. Here and below, `find` is called if no endpoints are named.
pub fn undo(open: OpenArchive, records: OpenRecords, find: FindLocal) -> NativeCommand {
    NativeCommand::new(&cli::UNDO, move |call| Box::pin(run_undo(call, open, records, find)))
}

/// `rusd history`.
pub fn history(open: OpenArchive, find: FindLocal) -> NativeCommand {
    NativeCommand::new(&cli::HISTORY, move |call| Box::pin(run_history(call, open, find)))
}

/// `rusd diff`.
pub fn diff(open: OpenArchive, find: FindLocal) -> NativeCommand {
    NativeCommand::new(&cli::DIFF, move |call| Box::pin(run_diff(call, open, find)))
}

/// `rusd snapshot get`. `open` reads the backup, whose format this crate does not know.
pub fn snapshot_get(open: OpenBackup) -> NativeCommand {
    NativeCommand::new(&cli::GET, move |call| Box::pin(get(call, open)))
}

async fn run_history(mut call: Invocation, open: OpenArchive, find: FindLocal) -> Outcome {
    let keys = KeyRange::one(&call.args)?;
    if !call.flags.is_set("backup") {
        apply_by_default(&mut call, find);
    }
    let settings = call.settings().await?;
    if let Some(archive) = archive::open(&call.flags, open)? {
        return key_history::show_archived(&*archive, &keys, &call.flags, format(&settings)?);
    }
    key_history::show(&connect(&settings).await?, &keys, &call.flags).await
}

async fn run_diff(mut call: Invocation, open: OpenArchive, find: FindLocal) -> Outcome {
    let keys = KeyRange::from_prefix(&call.flags, &call.args)?;
    if !call.flags.is_set("backup") {
        apply_by_default(&mut call, find);
    }
    let settings = call.settings().await?;
    if let Some(archive) = archive::open(&call.flags, open)? {
        return diff::show_archived(&*archive, &keys, &call.flags, format(&settings)?);
    }
    diff::show(&connect(&settings).await?, &keys, &call.flags).await
}

async fn run_undo(
    mut call: Invocation,
    open: OpenArchive,
    records: OpenRecords,
    find: FindLocal,
) -> Outcome {
    if kubernetes::is_requested(&call)? {
        return kubernetes::run(call, records, find).await;
    }
    let keys = KeyRange::read(&call.flags, &call.args)?;
    let options = RestoreOptions::read(&call.flags)?;
    apply_by_default(&mut call, find);
    let settings = call.settings().await?;
    if let Some(archive) = archive::open(&call.flags, open)? {
        let Some(at) = archive::target(&call.flags, &["to-revision", "to-time", "before"])? else {
            return fail(USAGE_ERROR, "--backup needs --to-time, --to-revision or --before");
        };
        let found = archive::keys(&*archive, &at, &keys)?;
        let resume_hint = format!("Run it again with --to-revision={} to resume", found.revision);
        return put_back(&settings, &keys, found, options, &resume_hint).await;
    }
    let cluster = connect(&settings).await?;
    let undoing = async {
        let Some(target) =
            target::find("to-revision", &call.flags, &cluster, &keys, options.confirmation).await?
        else {
            return recent::show(&cluster, &keys).await;
        };
        let plan = Plan::make(&cluster, &keys, Source::Revision(target), options).await?;
        let resume_hint = format!("Run `rusd undo` with --to-revision={target} to resume");
        let source = format!("revision {target}");
        confirm_and_apply(&cluster, &keys, plan, (target, &source), &resume_hint).await
    };
    limits::explain(&cluster, &keys, undoing.await).await
}

async fn get(mut call: Invocation, open: OpenBackup) -> Outcome {
    let Some((file, rest)) = call.args.split_first() else {
        return fail(USAGE_ERROR, "snapshot get needs a file");
    };
    let keys = KeyRange::read(&call.flags, rest)?;
    if call.flags.bool("put")
        && let Some(flag) =
            ["limit", "keys-only", "print-value-only", "decode", "show-managed-fields"]
                .into_iter()
                .find(|flag| call.flags.is_set(flag))
    {
        return fail(
            USAGE_ERROR,
            format!("--{flag} only affects printing and conflicts with --put"),
        );
    }
    if call.flags.is_set("lines") && !call.flags.bool("put") {
        return fail(USAGE_ERROR, "--lines needs --put");
    }
    let query = BackupQuery {
        path: OsString::from_vec(file.clone()).into(),
        key: keys.key.clone(),
        range_end: keys.end.clone(),
        revision: call.flags.int("rev").max(0),
    };
    let options = RestoreOptions::read(&call.flags)?;
    let settings = call.settings().await?;
    let found = open(&query).or_else(|error| fail(FAILED, error))?;
    if !call.flags.bool("put") {
        return backup::print(found, &call.flags, settings.printer);
    }
    put_back(&settings, &keys, found, options, "Run the same command again to resume").await
}

/// Writes the keys of a backup to the cluster.
async fn put_back(
    settings: &Settings,
    keys: &KeyRange,
    found: Backup,
    options: RestoreOptions,
    resume_hint: &str,
) -> Outcome {
    let cluster = connect(settings).await?;
    let source = format!("revision {} of the backup", found.revision);
    let restoring = async {
        let plan = Plan::make(&cluster, keys, Source::Backup(found.keys), options).await?;
        confirm_and_apply(&cluster, keys, plan, (found.revision, &source), resume_hint).await
    };
    limits::explain(&cluster, keys, restoring.await).await
}

fn format(settings: &Settings) -> Outcome<Format> {
    match settings.printer.format {
        format @ (Format::Simple | Format::Json) => Ok(format),
        other => other.unsupported(),
    }
}

async fn connect(settings: &Settings) -> Outcome<Cluster> {
    format(settings)?;
    Ok(Cluster::new(quiet_client(settings).await?, settings))
}

/// Prints a plan, and applies it once confirmed. `source` names the old state, which is at
/// `revision`. `resume_hint` is printed if writing fails partway.
async fn confirm_and_apply(
    cluster: &Cluster,
    keys: &KeyRange,
    mut plan: Plan,
    (revision, source): (i64, &str),
    resume_hint: &str,
) -> Outcome {
    let format = cluster.settings.printer.format;
    show::plan(&plan, keys, source, format);
    let raiser = Raiser(cluster);
    let is_foreign = match plan.newest.as_ref().filter(|_| !plan.is_empty()) {
        Some(newest) => raiser.is_foreign(revision, newest).await?,
        None => false,
    };
    if is_foreign {
        stderr_line(
            "The backup is of another history. So the cluster's revision will be raised first, and \
             the history of these keys will be compacted.",
        );
        if !raiser.compact_range(keys, 0).await? {
            stderr_line(NEEDS_COMPACTION);
        }
    }
    match plan.options.confirmation {
        _ if plan.is_empty() => return Ok(()),
        Confirmation::DryRun => return Ok(()),
        Confirmation::Yes => {}
        Confirmation::Prompt => show::confirm()?,
    }
    let allows_lower = plan.options.allows_lower_revisions;
    let mut to_compact = None;
    if is_foreign {
        // After a lost response, the writer reads the history from the plan's revision on.
        plan.now = raiser.raise_above_backup(plan.now, revision, allows_lower).await?;
        to_compact = (!raiser.compact_range(keys, plan.now).await?).then_some(plan.now);
    }
    let done = write::all(cluster, plan, format, resume_hint).await?;
    show::done(done, format);
    to_compact.map(advise_compaction).into_iter().for_each(stderr_line);
    Ok(())
}
