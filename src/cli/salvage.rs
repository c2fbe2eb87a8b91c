//! `rusd salvage`: a snapshot from the damaged data dirs of a cluster.

use super::{EXIT_FAILURE, log_at, print, print_stderr};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rusd_backup::salvage::{SalvageReport, write_snapshot};
use rusd_gocompat::escape_unprintable;
use rusd_storage::raft::salvage::Losses;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// A snapshot was written, but it lacks something.
const EXIT_INCOMPLETE: u8 = 3;

pub fn command() -> Command {
    Command::new("salvage")
        .about("Write a snapshot from what is intact in the damaged data directories of a cluster")
        .after_help(
            "Name the directories of all members, which must be stopped. They are only read. The \
             exit code is 0 if nothing is lost, 3 if the snapshot is incomplete, and 1 if none was \
             written.",
        )
        .arg(
            Arg::new("directories")
                .value_name("DIR")
                .num_args(1..=64)
                .action(ArgAction::Set)
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("Data directories, or copies of them"),
        )
        .arg(
            Arg::new("output")
                .long("output")
                .short('o')
                .value_name("FILE")
                .default_value("salvaged.db")
                .value_parser(value_parser!(PathBuf))
                .help("Snapshot file to create; its directory also holds a temporary store"),
        )
        .arg(
            Arg::new("keep-uncertain")
                .long("keep-uncertain")
                .action(ArgAction::SetTrue)
                .help("Keep the last known value of keys that a lost write may have changed"),
        )
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    log_at("error");
    let directories: Vec<PathBuf> =
        matches.get_many("directories").into_iter().flatten().cloned().collect();
    let output: &PathBuf = matches.get_one("output").expect("it has a default");
    let keeps_uncertain = matches.get_flag("keep-uncertain");
    match write_snapshot(&directories, output, keeps_uncertain) {
        Ok(report) => {
            let printed = print(&describe(&report, output, keeps_uncertain));
            if report.losses == Losses::default() { printed } else { EXIT_INCOMPLETE.into() }
        }
        Err(error) => {
            print_stderr(&format!("Error: {error}\n"));
            EXIT_FAILURE.into()
        }
    }
}

fn describe(report: &SalvageReport, output: &Path, keeps_uncertain: bool) -> String {
    let SalvageReport { revision, status, damage, losses } = report;
    let mut lines: Vec<String> = damage.iter().map(|note| format!("damage: {note}")).collect();
    for range in &losses.revisions {
        lines.push(match range.end - 1 {
            last if last > revision.cast_unsigned() => {
                format!("lost revisions: any from {} on", range.start)
            }
            last => format!("lost revisions: {} to {last}", range.start),
        });
    }
    lines.extend(losses.keys.iter().map(|key| format!("lost key: {}", key.escape_ascii())));
    for (key, revision) in &losses.uncertain_keys {
        lines.push(format!(
            "uncertain key: {} (last known revision {revision})",
            key.escape_ascii()
        ));
    }
    lines.push(format!(
        "Wrote {}: revision {revision}, {} keys.",
        output.display(),
        status.total_key
    ));
    let has_uncertain = !losses.uncertain_keys.is_empty();
    let remarks = [
        (*losses == Losses::default(), "Nothing is lost."),
        (!losses.revisions.is_empty(), "Keys that were created in the lost revisions are missing."),
        (has_uncertain && keeps_uncertain, "The uncertain keys may have outdated values."),
        (
            has_uncertain && !keeps_uncertain,
            "The uncertain keys are left out; --keep-uncertain keeps their last known values.",
        ),
        (losses.newest_writes, "Later writes may be lost, so any key may have an outdated value."),
        (
            losses.other_state,
            "Leases, users, roles and members may lack changes. Check that authentication is as it \
             was.",
        ),
    ];
    lines.extend(remarks.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.into()));
    lines.iter().map(|line| escape_unprintable(line) + "\n").collect()
}
