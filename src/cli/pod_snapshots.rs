//! `rusd send-snapshot` and `rusd stage-restore`: move snapshots out of and into a pod through
//! `kubectl exec`. The image has no `tar`, which `kubectl cp` needs, and a pod's member can't be
//! stopped for a restore, so `rusd join` restores a staged snapshot at the next start. It also
//! checks the point of a continuous backup from which the chart starts a new cluster.

use super::restore::bump_arg;
use super::restore_point::given_bump;
use super::utl::LocalFiles;
use super::{EXIT_FAILURE, print, print_stderr};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rusd_backup::continuous::Archive;
use rusd_backup::continuous::catalog::Catalog;
use rusd_backup::continuous::target::RestorePoint;
use rusd_backup::high_water::clock_bump;
use rusd_backup::restore::BUMP_STEP;
use rusd_config::Config;
use rusd_ctl::utl::DataFiles;
use rusd_ops::admin::Admin;
use rusd_storage::layout;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// A staged restore consists of this file and the next.
const SNAPSHOT_FILE: &str = "snapshot.db";
/// Holds `--bump-revision`, or nothing. It is written last, so it also marks the snapshot as
/// complete.
const BUMP_FILE: &str = "bump-revision";
/// A forgotten restore must not discard the writes of weeks when the pod is rescheduled.
const STAGED_TTL: Duration = Duration::from_secs(3600);

fn data_dir_arg() -> Arg {
    Arg::new("data-dir")
        .long("data-dir")
        .value_name("DIR")
        .value_parser(value_parser!(PathBuf))
        .default_value("/var/lib/etcd/data")
        .help("The member's data directory")
}

fn data_dir(matches: &ArgMatches) -> &Path {
    matches.get_one::<PathBuf>("data-dir").expect("it has a default")
}

pub fn send_command() -> Command {
    Command::new("send-snapshot")
        .about("Write a snapshot of the member at ETCDCTL_ENDPOINTS to stdout; for pods")
        .hide(true)
        .arg(data_dir_arg())
}

pub fn stage_command() -> Command {
    Command::new("stage-restore")
        .about("Read a snapshot from stdin, which rusd join restores at its next start; for pods")
        .hide(true)
        .arg(data_dir_arg())
        .arg(bump_arg().help("As for rusd restore"))
        .arg(
            Arg::new("cancel")
                .long("cancel")
                .action(ArgAction::SetTrue)
                .help("Delete the staged snapshot"),
        )
}

fn failure(error: &io::Error) -> ExitCode {
    print_stderr(&format!("Error: {error}\n"));
    ExitCode::from(EXIT_FAILURE)
}

pub fn send(matches: &ArgMatches) -> ExitCode {
    // The volume is the only writable place in a pod.
    remove_abandoned_snapshots(data_dir(matches));
    let name = format!("{}{}", layout::OUTGOING_SNAPSHOT, std::process::id());
    let path = data_dir(matches).join(name);
    let opened = Admin::in_pod()
        .save_snapshot(&path)
        .map_err(io::Error::other)
        .and_then(|_| File::open(&path));
    // Unlinked before the transfer, so that an interrupted one leaves nothing behind.
    let _ = fs::remove_file(&path);
    let mut stdout = io::stdout().lock();
    match opened.and_then(|mut file| io::copy(&mut file, &mut stdout)).and_then(|_| stdout.flush())
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => failure(&error),
    }
}

/// Removes what a killed `send-snapshot` has left. Each file is as large as the store.
fn remove_abandoned_snapshots(data_dir: &Path) {
    for entry in fs::read_dir(data_dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let sender =
            name.strip_prefix(layout::OUTGOING_SNAPSHOT).map(|it| it.trim_end_matches(".part"));
        if sender
            .is_some_and(|id| id.parse::<u32>().is_ok() && !Path::new("/proc").join(id).exists())
        {
            // The next run tries again.
            let _ = fs::remove_file(entry.path());
        }
    }
}

pub fn stage(matches: &ArgMatches) -> ExitCode {
    let staged = data_dir(matches).join(layout::STAGED_RESTORE);
    if let Err(error) = discard(&staged) {
        return failure(&error);
    }
    if matches.get_flag("cancel") {
        return print("No restore is staged.\n");
    }
    match receive(&staged, given_bump(matches)) {
        Ok(()) => print(
            "Staged. Do the same in every other pod, then delete all pods within an hour: they \
             restore the snapshot when they start.\n",
        ),
        Err(error) => {
            // A leftover without its last file is never restored.
            let _ = discard(&staged);
            failure(&error)
        }
    }
}

fn receive(staged: &Path, bump: Option<i64>) -> io::Result<()> {
    rusd_sys::private_directory(staged)?;
    let path = staged.join(SNAPSHOT_FILE);
    let mut file = rusd_sys::private_file().truncate(true).open(&path)?;
    if io::copy(&mut io::stdin().lock(), &mut file)? == 0 {
        return Err(io::Error::other("no snapshot on stdin; kubectl exec needs -i"));
    }
    file.sync_all()?;
    rusd(&["snapshot", "check", &path.to_string_lossy()])?;
    check_bump(&path, bump)?;
    fs::write(staged.join(BUMP_FILE), bump.map(|bump| bump.to_string()).unwrap_or_default())
}

/// Refuses a restore that would reuse revisions. At the next start only the pods with data would
/// refuse it, and the others would restore. A pod whose member doesn't respond can't tell.
fn check_bump(snapshot: &Path, bump: Option<i64>) -> io::Result<()> {
    let bump = bump.unwrap_or_else(|| BUMP_STEP + clock_bump());
    let start = LocalFiles::status(snapshot).map(|status| status.revision.saturating_add(bump));
    match (start, Admin::in_pod().revision()) {
        (Ok(start), Ok(seen)) if bump > 0 && start <= seen => Err(io::Error::other(format!(
            "the restored cluster would start at revision {start}, but this member has already \
             reached revision {seen}. Stage it in every pod with a larger --bump-revision"
        ))),
        _ => Ok(()),
    }
}

fn discard(staged: &Path) -> io::Result<()> {
    match fs::remove_dir_all(staged) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Restores a staged snapshot, if any, for the member with these flags. If that is refused, the
/// member starts with its old data: nothing can be staged in a pod that keeps exiting.
///
/// # Errors
/// The staged files can't be deleted, so that a later start would restore them again.
pub fn restore_staged(data_dir: &Path, flags: &[String]) -> io::Result<()> {
    let staged = data_dir.join(layout::STAGED_RESTORE);
    let Ok(bump) = fs::read_to_string(staged.join(BUMP_FILE)) else { return Ok(()) };
    let age = fs::metadata(staged.join(BUMP_FILE))?.modified()?.elapsed().unwrap_or_default();
    let file = staged.join(SNAPSHOT_FILE).to_string_lossy().into_owned();
    // All pods read one member list, so it may differ from the snapshot's.
    let mut arguments = vec!["restore", "--other-members"];
    if !bump.is_empty() {
        arguments.extend(["--bump-revision", &bump]);
    }
    arguments.push(&file);
    arguments.extend(flags.iter().map(String::as_str));
    let result = if age > STAGED_TTL {
        Err(io::Error::other("it was staged more than an hour ago"))
    } else {
        rusd(&arguments)
    };
    print_stderr(&match result {
        Ok(output) => format!("rusd join: {output}\n"),
        Err(reason) => format!("rusd join: the staged snapshot was not restored: {reason}\n"),
    });
    discard(&staged)?;
    rusd_storage::engine::sync_directory(data_dir)
}

/// Checks a `--to-point` of a backup, for a member without data that found no cluster.
///
/// The setting may be left over, and the other members only unreachable. A cluster that has started
/// from the point has uploaded its start revision, so its own backup shows that the point is used.
///
/// # Errors
/// The point has been used, or the backup cannot be listed.
pub fn check_point(config: &Config, point: &str) -> Result<(), String> {
    let start = RestorePoint::parse(point)
        .ok_or(format!("{point:?} is not a point that `rusd restore URL --dry-run` has printed"))?
        .start;
    let own = config.backups.continuous.as_ref().ok_or("a restore point needs --rusd-backup-to")?;
    let catalogs = Archive::open(&own.access, Default::default(), Default::default())
        .and_then(|archive| archive.catalogs())
        .map_err(|error| {
            format!("failed to list the backup, so {point} is not restored: {error}")
        })?;
    if catalogs.iter().flat_map(Catalog::objects).any(|object| object.cut.revision >= start) {
        return Err(format!(
            "{point} is not restored, because a cluster has already reached its start revision. \
             {} joins when the other members are back. If they are lost too, choose a new point \
             with `rusd restore URL --dry-run`",
            config.name
        ));
    }
    Ok(())
}

/// Runs an offline command, and returns its output for the log. It gets its own process, so that
/// the member that starts afterwards inherits neither its logger nor its memory.
fn rusd(arguments: &[&str]) -> io::Result<String> {
    let output = std::env::current_exe()
        .and_then(|binary| std::process::Command::new(binary).args(arguments).output())
        .map_err(|error| io::Error::other(format!("failed to run rusd: {error}")))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    // `snapshot check` reports damage on stdout.
    let report = if output.stderr.is_empty() { &output.stdout } else { &output.stderr };
    Err(io::Error::other(text(report)))
}
