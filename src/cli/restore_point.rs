//! The part of `rusd restore` that takes a backup URL: it chooses the point, shows it, and recovers
//! it.

use super::archive::{self, Reader};
use super::{escape_lines, print, print_stderr};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use rusd_backup::continuous::ArchiveError;
use rusd_backup::continuous::names::Cut;
use rusd_backup::continuous::recover::Recovered;
use rusd_backup::continuous::target::{Resolved, RestorePoint, Target};
use rusd_backup::continuous::time::{format_time, now_ms};
use rusd_backup::restore::BUMP_STEP;
use rusd_config::{Config, Flags, urls};
use rusd_ctl::EtcdQuota;
use rusd_gocompat::quote;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How many of the changes after the point are shown.
const NEXT_CHANGES: usize = 5;
/// A cluster that runs uploads at least once a minute.
const RUNNING_MS: i64 = 90_000;
/// A key is cut to this length there.
const KEY_BYTES_MAX: usize = 200;
/// A start revision that is this much above a round one asks the cluster to add the clock.
const CLOCK_MARK: i64 = 1;
/// How long another member may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The flags that only a URL can have.
pub fn arguments() -> Vec<Arg> {
    let flag =
        |name: &'static str, value: &'static str| Arg::new(name).long(name).value_name(value);
    let point = |word: &str| RestorePoint::parse(word).ok_or("not a point that rusd has printed");
    let own = [
        flag("to-time", "TIME").value_parser(archive::time_target).help(
            "Restore the state at this time: 2026-03-31T14:05:00Z, \"2026-03-31 14:05\" (local \
             time) or \"10m ago\". The default is the latest state",
        ),
        flag("to-revision", "N")
            .value_parser(value_parser!(i64).range(1..))
            .help("Restore the last state at this revision"),
        flag("to-point", "POINT")
            .value_parser(point)
            .conflicts_with_all(["timeline", "bump-revision"])
            .help("Restore exactly what the first host has restored; it prints the point"),
        flag("output", "FILE")
            .value_parser(value_parser!(PathBuf))
            .help("Write a snapshot file in etcd's format, and restore no member"),
        Arg::new("dry-run")
            .long("dry-run")
            .action(ArgAction::SetTrue)
            .conflicts_with("output")
            .help("Only print the point, and the changes that came next"),
    ];
    let all = own.into_iter().chain(archive::arguments());
    all.map(|argument| argument.help_heading("Options for a URL")).collect()
}

/// Adds [`arguments`] to the command.
pub fn with_arguments(command: Command) -> Command {
    let targets = ArgGroup::new("target").args(["to-time", "to-revision", "to-point"]);
    command.args(arguments()).group(targets)
}

/// A chosen point.
pub struct Chosen {
    reader: Reader,
    resolved: Resolved,
    /// The point, with the revision that the cluster will start at.
    pub word: RestorePoint,
    /// The settings of the member to restore.
    member: Option<Config>,
    has_other_members: bool,
}

/// A cluster has already started from a point.
#[derive(Debug, thiserror::Error)]
#[error(
    "this point starts at revision {start}, but a cluster had reached {} by {}. Unless this host \
     is to join that cluster while it runs, choose the point again on one host, without \
     --to-point, or revisions will repeat",
    highest.revision, format_time(highest.time_ms)
)]
struct UsedPoint {
    start: i64,
    highest: Cut,
}

/// Whether the cluster that has uploaded this may still run.
fn is_running(newest: Cut) -> bool {
    newest.time_ms > now_ms() - RUNNING_MS
}

fn is_listening(peer_urls: &[String]) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let probe = async {
        while !rusd_transport::port_is_open(peer_urls, CONNECT_TIMEOUT).await {
            // An attempt that has only waited for DNS shows nothing.
            if rusd_transport::slow_lookup(peer_urls).is_none() {
                return false;
            }
        }
        true
    };
    runtime.is_ok_and(|runtime| runtime.block_on(probe))
}

/// `--bump-revision`, if the operator has given it.
pub(super) fn given_bump(matches: &ArgMatches) -> Option<i64> {
    let is_given = matches.value_source("bump-revision") != Some(ValueSource::DefaultValue);
    matches.get_one("bump-revision").copied().filter(|_| is_given)
}

impl Chosen {
    /// Chooses the point and prints it. `member` has the flags of the member to restore.
    pub fn new(
        url: &str,
        matches: &ArgMatches,
        member: Option<&Flags>,
    ) -> Result<Self, Box<dyn Error>> {
        let mut reader = Reader::open(&archive::options(url, matches), member)?;
        let given = matches.get_one::<RestorePoint>("to-point").copied();
        reader.timeline = given.map(|word| word.timeline).or(reader.timeline);
        let revision = matches.get_one::<i64>("to-revision").copied().map(Target::Revision);
        let target = given.map(|word| Target::Point(word.point)).or(revision);
        let target = target.or(matches.get_one::<Target>("to-time").copied());
        let resolved = reader.resolve(target.unwrap_or(Target::Latest))?;
        let bump = matches.get_one::<i64>("bump-revision").copied().unwrap_or(0);
        let start = match given {
            Some(word) => word.start,
            None if bump == 0 => resolved.point.revision,
            // Rounded, so that hosts agree even if the old cluster is still uploading.
            None => {
                let round =
                    (resolved.highest.revision / bump).saturating_add(2).saturating_mul(bump);
                round.saturating_add(if given_bump(matches).is_none() { CLOCK_MARK } else { 0 })
            }
        };
        let word =
            RestorePoint { timeline: resolved.window.timeline, point: resolved.point, start };
        let mut member = member.and_then(|flags| Config::new(flags).ok());
        let listed = matches.get_one::<urls::Cluster>("members");
        if let (Some(config), Some(listed)) = (&mut member, listed) {
            config.initial_cluster.clone_from(listed);
        }
        let has_other_members = listed.is_some() || matches.get_flag("other-members");
        let chosen = Self { reader, resolved, word, member, has_other_members };
        if let Some(used) = chosen.used() {
            if used.highest.revision > start && !is_running(used.highest) {
                // A wrong clock or a failing upload makes a running cluster look stopped.
                let now = format_time(now_ms());
                return Err(format!(
                    "{used}. That cluster seems to have stopped, because this host's time is {now}. \
                     If it runs, correct the clocks, or use `rusd replace`"
                )
                .into());
            }
            print_stderr(&format!("Warning: {used}.\n"));
        }
        // The result is the data directory, so a lost message does not stop the restore.
        let _ = print(&escape_lines(&chosen.describe()));
        let end = chosen.resolved.window.end();
        if given.is_none() && is_running(end) {
            print_stderr(&format!(
                "Note: this timeline was written as late as {}. If its cluster still runs, and this \
                 host is to be part of it, use the --to-point that the other hosts used, or `rusd \
                 replace`.\n",
                format_time(end.time_ms)
            ));
        }
        Ok(chosen)
    }

    /// Whether the cluster adds the clock to the start revision. All hosts must agree on that, so
    /// it depends only on the word that they share.
    pub fn adds_clock(&self) -> bool {
        self.word.start % BUMP_STEP == CLOCK_MARK
    }

    fn describe(&self) -> String {
        let Resolved { window, point, .. } = &self.resolved;
        let mut next = Vec::new();
        let read =
            self.reader.archive.changes_after(window, point.revision, &mut |(record, time)| {
                let (revision, key) = (record.revision.main, &record.kv.key);
                let time =
                    time.map(|time| format!(" by {}", format_time(time))).unwrap_or_default();
                let action = if record.tombstone { "delete" } else { "put" };
                let key = quote(&key[..key.len().min(KEY_BYTES_MAX)]);
                next.push(format!("  revision {revision}{time}: {action} {key}\n"));
                next.len() < NEXT_CHANGES
            });
        let next = match read {
            // A fault after the point does not affect the restore.
            Err(error) => format!("The changes that came next can't be read: {error}.\n"),
            Ok(()) if next.is_empty() => {
                format!("No key changed after it, up to {}.\n", format_time(window.end().time_ms))
            }
            Ok(()) => {
                format!("The changes that came next, which are not restored:\n{}", next.concat())
            }
        };
        format!("Chose revision {} of timeline {}.\n{next}", point.revision, window.timeline)
    }

    /// A cluster that has uploaded only the start revision may have acknowledged later ones.
    fn used(&self) -> Option<UsedPoint> {
        let RestorePoint { point, start, .. } = self.word;
        let highest = self.resolved.highest;
        (start > point.revision && highest.revision >= start)
            .then_some(UsedPoint { start, highest })
    }

    /// Whether another member runs. A recent upload does not show that: all members may have been
    /// stopped since, for another restore.
    fn has_running_peer(&self, state: &Recovered) -> bool {
        let Some(config) = &self.member else { return false };
        let given = config.initial_cluster.iter().map(|(name, urls)| (name, urls));
        let voters = state.image.members.iter().filter(|member| member.role().has_vote());
        let saved = voters.map(|member| (&member.name, &member.peer_urls));
        given
            .chain(saved.filter(|_| !self.has_other_members))
            .any(|(name, urls)| *name != config.name && is_listening(urls))
    }

    /// Downloads the point for a member, with temporary files in `scratch`.
    pub fn recover(&self, scratch: &Path) -> Result<Recovered, Box<dyn Error>> {
        let mut state = self.download(scratch)?;
        if self.used().is_some() && !self.has_running_peer(&state) {
            return Err("this point has been used, and no other member is running".into());
        }
        // The bump compacts all history, which would count toward the quota until it is collected.
        if self.word.start > self.word.point.revision {
            state.compact(scratch)?;
        }
        Ok(state)
    }

    fn download(&self, scratch: &Path) -> Result<Recovered, ArchiveError> {
        self.reader.recover(&self.resolved.window, self.resolved.point, scratch)
    }

    /// Writes the point as a snapshot file, which appears only if it is complete.
    pub fn write_snapshot(&self, path: &Path) -> Result<String, Box<dyn Error>> {
        let failed = |error: &dyn Error| format!("write {}: {error}", path.display());
        if path.exists() {
            return Err(format!("{} exists already", path.display()).into());
        }
        let absolute = std::path::absolute(path)?;
        let directory = absolute.parent().unwrap_or(&absolute);
        let recovered = self.download(directory)?;
        let file = tempfile::NamedTempFile::new_in(directory).map_err(|error| failed(&error))?;
        recovered.write_snapshot(file.as_file()).map_err(|error| failed(&error))?;
        file.as_file().sync_all().map_err(|error| failed(&error))?;
        let bytes = file.as_file().metadata().map_err(|error| failed(&error))?.len();
        file.persist_noclobber(path).map_err(|error| failed(&error))?;
        rusd_storage::engine::sync_directory(directory).map_err(|error| failed(&error))?;
        let RestorePoint { point, start, .. } = self.word;
        let start =
            self.used().map_or(start, |used| used.highest.revision.saturating_add(BUMP_STEP));
        let advice = match start - point.revision {
            0 => String::new(),
            distance => {
                // Files of different points must start at different revisions, by which their
                // members tell each other apart.
                let bump = distance.unsigned_abs().next_multiple_of(BUMP_STEP.unsigned_abs());
                format!(" Restore it with --bump-revision={bump}, so that no revision repeats.")
            }
        };
        let quota = EtcdQuota::for_snapshot(bytes);
        Ok(format!("Wrote {}, without limits.{advice}\n{quota}\n", path.display()))
    }
}
