//! `rusd snapshot restore`, `status`, `check` and `get`. Flags, messages and exit codes match
//! `etcdutl` where it has the same command, and `etcdctl get`.

use super::archive::backup_key;
use super::records::warn_of_unapplied_entries;
use super::{log_without_flags, native, print, print_stderr};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rusd_backup::inspect::{InspectError, Inspected, inspect};
use rusd_backup::keys;
use rusd_backup::restore::Restore;
use rusd_backup::status::{Prefix, Status};
use rusd_config::urls;
use rusd_ctl::EtcdQuota;
use rusd_gocompat::format_size;
use rusd_ops::undo::{Backup, BackupQuery, snapshot_get};
use std::error::Error;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const FAILED: u8 = 1;
/// Prefixes beyond this many are summed into one row, except in JSON.
const PREFIXES_MAX: usize = 20;
/// Exit code of etcd's tools for invalid arguments.
const BAD_ARGUMENTS: u8 = 128;

pub fn command() -> Command {
    Command::new("snapshot")
        .about("Restore, verify or inspect a snapshot file")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(restore())
        .subcommand(status())
        .subcommand(check())
        .subcommand(native::describe("rusd snapshot", snapshot_get(open).declaration))
}

fn file() -> Arg {
    // More than one is rejected with etcdutl's message.
    Arg::new("file").value_name("FILE").num_args(0..).value_parser(value_parser!(PathBuf))
}

fn restore() -> Command {
    let text =
        |name: &'static str, value: &'static str, default: &'static str, help: &'static str| {
            let argument = Arg::new(name).long(name).value_name(value).help(help);
            if default.is_empty() { argument } else { argument.default_value(default) }
        };
    Command::new("restore")
        .about(
            "Create the data directory for a member of a new cluster from a snapshot of rusd or \
             etcd 3.4 to 3.7",
        )
        .after_help(
            "Restore each member from the same file with the same --initial-cluster, then start \
             all of them with the same flags.\nTwo clusters that run at the same time need \
             different tokens if they have the same URLs.",
        )
        .arg(file())
        .arg(text("data-dir", "DIR", "", "Data directory to create [default: NAME.etcd]"))
        .arg(text("name", "NAME", "default", "Name of this member"))
        .arg(text(
            "initial-cluster",
            "NAME=URL,...",
            "default=http://localhost:2380",
            "Names and peer URLs of all members of the new cluster",
        ))
        .arg(text(
            "initial-cluster-token",
            "TOKEN",
            "etcd-cluster",
            "Token that distinguishes this cluster from others with the same URLs",
        ))
        .arg(text(
            "initial-advertise-peer-urls",
            "URL,...",
            "http://localhost:2380",
            "URLs at which peers reach this member",
        ))
        .arg(flag(
            "skip-hash-check",
            "Accept a database without a SHA-256 checksum, such as one copied from a data \
             directory",
        ))
        .arg(
            text(
                "bump-revision",
                "N",
                "0",
                "Amount to add to the revision, so that no client sees a revision twice",
            )
            .value_parser(value_parser!(i64).range(0..)),
        )
        .arg(flag(
            "mark-compacted",
            "Compact everything below the new revision; required with --bump-revision",
        ))
        .arg(
            text("wal-dir", "DIR", "", "Has no effect: a restored member has no log yet")
                .hide(true),
        )
        .arg(
            text("initial-memory-map-size", "BYTES", "", "Has no effect: rusd does not use mmap")
                .hide(true),
        )
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).help(help).action(ArgAction::SetTrue)
}

fn status() -> Command {
    Command::new("status")
        .about(
            "Print the revision, hash and size of a snapshot or of a stopped member's data \
             directory",
        )
        .arg(file())
        .arg(
            Arg::new("write-out")
                .long("write-out")
                .short('w')
                .value_parser(["simple", "fields", "json", "table"])
                .default_value("simple")
                .value_name("FORMAT")
                .help("Output format"),
        )
        .arg(
            Arg::new("prefixes")
                .long("prefixes")
                .value_name("DEPTH")
                .value_parser(value_parser!(u8).range(1..))
                .help(
                    "Show key count and size, with and without history, per prefix of DEPTH \
                     path segments, largest first",
                ),
        )
}

fn check() -> Command {
    Command::new("check")
        .about(
            "Verify the integrity of a snapshot or of a stopped member's data directory by \
             reading all of it",
        )
        .after_help(
            "Accepts files of both rusd and etcd. Nothing is modified, so a read-only mount \
             works. The exit code is 0 if the data is intact, otherwise 1.",
        )
        .arg(file())
}

/// Opens a backup for `rusd-ops`, which doesn't know the file formats.
fn open(wanted: &BackupQuery) -> Result<Backup, Box<dyn Error + Send + Sync>> {
    let BackupQuery { path, key, range_end, revision } = wanted;
    let found = keys::find(path, key, range_end, *revision)?;
    warn_of_unapplied_entries(found.to_apply);
    Ok(Backup {
        revision: found.revision,
        keys: Box::new(found.keys.map(|kv| Ok(backup_key(kv?)))),
    })
}

/// Runs `rusd snapshot get`, unless its help is due.
pub fn run_get() -> Option<ExitCode> {
    log_without_flags();
    native::run(snapshot_get(open), 2)
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    log_without_flags();
    let (name, matches) = matches.subcommand().expect("clap requires one");
    let files: Vec<&PathBuf> = matches.get_many("file").into_iter().flatten().collect();
    let [file] = files[..] else {
        return fail(BAD_ARGUMENTS, &format!("snapshot {name} requires exactly one argument"));
    };
    match name {
        "restore" => run_restore(file, matches),
        "check" => run_check(file).unwrap_or_else(|error| fail(FAILED, &error.to_string())),
        _ => run_status(file, matches).unwrap_or_else(|error| fail(FAILED, &error.to_string())),
    }
}

fn fail(code: u8, sentence: &str) -> ExitCode {
    print_stderr(&format!("Error: {sentence}\n"));
    ExitCode::from(code)
}

fn run_restore(file: &Path, matches: &ArgMatches) -> ExitCode {
    let text = |name: &str| matches.get_one::<String>(name).cloned().unwrap_or_default();
    let bump = matches.get_one::<i64>("bump-revision").copied().filter(|by| *by > 0);
    if bump.is_some() != matches.get_flag("mark-compacted") {
        return fail(BAD_ARGUMENTS, "--mark-compacted required if --revision-bump > 0");
    }
    let urls = urls::parse_list(&text("initial-advertise-peer-urls")).and_then(|peers| {
        Ok((urls::texts(&peers), urls::parse_cluster(&text("initial-cluster"))?))
    });
    let (peer_urls, cluster) = match urls {
        Ok(urls) => urls,
        Err(error) => return fail(FAILED, &error.to_string()),
    };
    let name = text("name");
    let data_dir = Some(text("data-dir"))
        .filter(|dir| !dir.is_empty())
        .unwrap_or_else(|| format!("{name}.etcd"))
        .into();
    let restore = Restore {
        snapshot: file.to_owned(),
        name,
        data_dir,
        peer_urls,
        cluster,
        token: text("initial-cluster-token"),
        skip_hash_check: matches.get_flag("skip-hash-check"),
        bump,
        replaced: rusd_backup::high_water::HighWater::default(),
    };
    tracing::info!(path = %restore.snapshot.display(), data_dir = %restore.data_dir.display(), "restoring snapshot");
    match restore.run_with_note(super::database_note().as_deref()) {
        Ok(revision) => {
            tracing::info!(path = %restore.snapshot.display(), data_dir = %restore.data_dir.display(), revision, "restored snapshot");
            ExitCode::SUCCESS
        }
        Err(error) => fail(FAILED, &error.to_string()),
    }
}

fn run_check(path: &Path) -> Result<ExitCode, InspectError> {
    let Inspected { status, to_apply } = inspect(path, None, true)?;
    warn_of_unapplied_entries(to_apply);
    let Status { revision, total_key, total_size, .. } = status;
    Ok(print(&format!(
        "{} is intact: revision {revision}, {total_key} keys, {}\n",
        path.display(),
        format_size(total_size)
    )))
}

/// A member's log may end with entries that aren't committed yet.
fn run_status(file: &Path, matches: &ArgMatches) -> Result<ExitCode, Box<dyn Error>> {
    let depth = matches.get_one::<u8>("prefixes").map(|depth| usize::from(*depth));
    let Inspected { status, to_apply } = inspect(file, depth, false)?;
    warn_of_unapplied_entries(to_apply);
    let format = matches.get_one::<String>("write-out").map_or("simple", String::as_str);
    if format != "json" {
        print_stderr(&format!("{}\n", EtcdQuota::for_snapshot(status.total_size)));
    }
    Ok(print(&match format {
        "json" => format!("{}\n", serde_json::to_string(&status)?),
        "fields" => format!(
            "\"Hash\" : {}\n\"Revision\" : {}\n\"Keys\" : {}\n\"Size\" : {}\n\"Version\" : {}\n{}",
            status.hash,
            status.revision,
            status.total_key,
            status.total_size,
            status.version,
            lines(status.prefixes.as_deref())
        ),
        "table" => table(&status),
        _ => format!("{}\n{}", cells(&status).join(", "), lines(status.prefixes.as_deref())),
    }))
}

fn cells(status: &Status) -> [String; 5] {
    let Status { hash, revision, total_key, total_size, version, .. } = status;
    [
        format!("{hash:x}"),
        revision.to_string(),
        total_key.to_string(),
        format_size(*total_size),
        version.clone(),
    ]
}

fn lines(prefixes: Option<&[Prefix]>) -> String {
    prefix_cells(prefixes.unwrap_or_default()).iter().fold(String::new(), |mut lines, cells| {
        // Writing to a String can't fail.
        let _ = writeln!(lines, "{}", cells.join(", "));
        lines
    })
}

/// One row per prefix: key count, size, revision count and size with history. A final row sums the
/// prefixes that don't fit.
fn prefix_cells(prefixes: &[Prefix]) -> Vec<[String; 5]> {
    let (first, others) = prefixes.split_at(prefixes.len().min(PREFIXES_MAX));
    let sum = |of: fn(&Prefix) -> u64| others.iter().map(of).sum();
    let others = (!others.is_empty()).then(|| Prefix {
        prefix: format!("({} others)", others.len()),
        keys: sum(|one| one.keys),
        bytes: sum(|one| one.bytes),
        revisions: sum(|one| one.revisions),
        history: sum(|one| one.history),
    });
    let cells = |one: &Prefix| {
        [
            one.prefix.clone(),
            one.keys.to_string(),
            format_size(one.bytes),
            one.revisions.to_string(),
            format_size(one.history),
        ]
    };
    first.iter().chain(&others).map(cells).collect()
}

fn table(status: &Status) -> String {
    let mut table =
        rows(["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"], &[cells(status)]);
    if let Some(prefixes) = &status.prefixes {
        table +=
            &rows(["PREFIX", "KEYS", "SIZE", "REVISIONS", "WITH HISTORY"], &prefix_cells(prefixes));
    }
    table
}

fn rows<const N: usize>(head: [&str; N], cells: &[[String; N]]) -> String {
    let widths: [usize; N] = std::array::from_fn(|at| {
        cells.iter().map(|row| row[at].chars().count()).fold(head[at].len(), usize::max)
    });
    let line = |left: &str, between: &str, right: &str| {
        format!("{left}{}{right}\n", widths.map(|width| "─".repeat(width + 2)).join(between))
    };
    let row = |row: [&str; N]| {
        let cells: Vec<String> =
            std::iter::zip(row, widths).map(|(cell, width)| format!(" {cell:>width$} ")).collect();
        format!("│{}│\n", cells.join("│"))
    };
    let mut table = line("┌", "┬", "┐") + &row(head) + &line("├", "┼", "┤");
    cells.iter().for_each(|cells| table += &row(std::array::from_fn(|at| cells[at].as_str())));
    table + &line("└", "┴", "┘")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_prefixes_end_with_a_sum() {
        let prefix = |number: u64| Prefix {
            prefix: format!("/{number}/"),
            keys: 1,
            bytes: 10,
            revisions: 3,
            history: 30,
        };
        let of = |count: u64| prefix_cells(&(0..count).map(prefix).collect::<Vec<_>>());
        assert_eq!((of(0).len(), of(20).len(), of(23).len()), (0, 20, 21));
        assert_eq!(of(23)[20], ["(3 others)", "3", "30 B", "9", "90 B"]);
    }
}
