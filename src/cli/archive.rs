//! What the commands that read a continuous backup share: their flags, and a progress bar. It also
//! opens a backup for `rusd history`, `diff` and `undo`.

use super::print_stderr;
use super::snapshot::backup_key;
use crate::backup::continuous::catalog::{Catalog, Window};
use crate::backup::continuous::names::{Object, Timeline};
use crate::backup::continuous::recover::{Point, Recovered};
use crate::backup::continuous::target::{Resolved, Target};
use crate::backup::continuous::time::{format_time, parse_time};
use crate::backup::continuous::{Archive, ArchiveError, Traffic};
use crate::config::{Flags, StoreAccess, StoreUrl};
use clap::{Arg, ArgAction, ArgMatches};
use rusd_ctl::undo::{self, ArchiveFailure, ArchiveOptions, ArchiveTarget, Backup, HistoryStep};
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel, sync_channel};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How often progress is shown on a terminal, and in a log.
const PROGRESS_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(200), Duration::from_secs(5));
const BAR_COLUMNS: usize = 30;

/// The flags that give access to a backup, as clap arguments.
pub fn arguments() -> impl Iterator<Item = Arg> {
    undo::archive_flags().map(|flag| {
        let argument = Arg::new(flag.name).long(flag.name).help(flag.help);
        match flag.value_name {
            Some(_) => argument.value_name(if flag.name == "timeline" { "ID" } else { "FILE" }),
            None => argument.action(ArgAction::SetTrue),
        }
    })
}

/// The values of [`arguments`].
pub fn options(url: &str, matches: &ArgMatches) -> ArchiveOptions {
    let text = |name: &str| matches.get_one::<String>(name).cloned().unwrap_or_default();
    ArchiveOptions {
        url: url.into(),
        timeline: text("timeline"),
        key_file: text("backup-key-file"),
        credentials_file: text("backup-credentials-file"),
        plaintext: matches.get_flag("backup-plaintext"),
        instance_role: matches.get_flag("backup-instance-role"),
    }
}

/// Parses a time, with the flag's value in the error.
pub fn time_target(text: &str) -> Result<Target, String> {
    let time = parse_time(text);
    time.map(Target::Time).map_err(|error| format!("invalid time {text:?}: {error}"))
}

/// An open backup.
pub struct Reader {
    pub archive: Archive,
    /// The value of `--timeline`.
    pub timeline: Option<Timeline>,
    traffic: Arc<Traffic>,
}

impl Reader {
    /// Opens a backup. What the options leave open comes from a `member`'s flags, or else from the
    /// variables that a member would read.
    pub fn open(options: &ArchiveOptions, member: Option<&Flags>) -> Result<Self, String> {
        let mut variables = super::environment();
        variables.retain(|(name, _)| name.starts_with("ETCD_RUSD_BACKUP_"));
        let from_variables = Flags::read(&[], &variables).map_err(|error| error.to_string())?;
        let url = StoreUrl::parse(&options.url).map_err(|error| error.to_string())?;
        let mut access = StoreAccess::of_member(url, member.unwrap_or(&from_variables));
        let file = |path: &str| (!path.is_empty()).then(|| path.into());
        access.key_file = file(&options.key_file).or(access.key_file);
        access.credentials_file = file(&options.credentials_file).or(access.credentials_file);
        access.plaintext |= options.plaintext;
        access.instance_role |= options.instance_role;
        let timeline = match &options.timeline[..] {
            "" => None,
            id => {
                Some(Timeline::parse(id).ok_or("--timeline takes an ID from `rusd backup list`")?)
            }
        };
        let traffic = Arc::<Traffic>::default();
        let archive = Archive::open(&access, traffic.clone(), CancellationToken::new());
        Ok(Self { archive: archive.map_err(|error| error.to_string())?, timeline, traffic })
    }

    /// Resolves a target, and warns if it is after the last upload.
    pub fn resolve(&self, target: Target) -> Result<Resolved, ArchiveError> {
        let resolved = self.archive.resolve(self.timeline, target)?;
        if resolved.is_after_end {
            let end = format_time(resolved.window.end().time_ms);
            print_stderr(&format!(
                "Warning: the backup ends at {end}, before {target}. Any writes in between are \
                 missing.\n"
            ));
        }
        if let Some(last) = resolved.uncertain_until {
            let first = resolved.point.revision + 1;
            print_stderr(&format!(
                "Warning: revisions {first} to {last} may also be from before {target}. Their \
                 times are lost, because a member restarted or lagged before it uploaded them. To \
                 include them, give a revision.\n"
            ));
        }
        Ok(resolved)
    }

    /// Recovers a point, with a progress bar.
    pub fn recover(
        &self,
        window: &Window,
        point: Point,
        scratch: &Path,
    ) -> Result<Recovered, ArchiveError> {
        let base = window.base_for(point);
        let objects = [&[*base], &window.segments_for(base, point)[..]].concat();
        self.downloading(&objects, || self.archive.recover(window, base, point, scratch))
    }

    /// Runs `work`, which downloads these objects, with a progress bar.
    pub fn downloading<T>(&self, objects: &[Object], work: impl FnOnce() -> T) -> T {
        let (counter, total) = (&self.traffic.downloaded_bytes, objects.iter().map(|at| at.bytes));
        let before = counter.get();
        with_progress("Downloading", total.sum(), &|| counter.get() - before, work)
    }

    fn key_history(&self, key: &[u8], send: &dyn Fn(HistoryStep)) -> Result<i64, ArchiveFailure> {
        let latest = self.resolve(Target::Latest)?;
        let mut catalogs = self.archive.catalogs()?;
        if self.timeline.is_none() && catalogs.len() > 1 {
            print_stderr(&format!(
                "Note: this is only timeline {}. For the history before a restore, choose another \
                 with --timeline; `rusd backup list` shows them.\n",
                latest.window.timeline
            ));
        }
        catalogs.retain(|catalog| catalog.timeline == latest.window.timeline);
        let (scratch, mut newest) = (std::env::temp_dir(), 0);
        for window in catalogs.iter().flat_map(Catalog::windows) {
            let start = window.start();
            let point = Point { revision: start.revision, index: start.position.index };
            let first =
                self.recover(&window, point, &scratch)?.keys(key, b"", &scratch)?.keys.next();
            send(HistoryStep::Window(start.revision, first.transpose()?.map(backup_key)));
            self.archive.changes_after(&window, start.revision, &mut |(record, time_ms)| {
                if record.kv.key == key {
                    send(HistoryStep::Change(backup_key(record.kv), time_ms));
                }
                true
            })?;
            newest = window.end().revision;
        }
        Ok(newest)
    }
}

/// Opens a backup for `rusd-ctl`.
pub fn open(options: &ArchiveOptions) -> Result<Box<dyn undo::Archive>, ArchiveFailure> {
    Ok(Box::new(Reader::open(options, None)?))
}

/// The archive blocks, and `rusd-ctl` calls from a runtime, so each call takes a thread.
impl undo::Archive for Reader {
    fn keys(&self, at: &ArchiveTarget, key: &[u8], end: &[u8]) -> Result<Backup, ArchiveFailure> {
        let target = match at {
            ArchiveTarget::Latest => Target::Latest,
            ArchiveTarget::Revision(revision) => Target::Revision(*revision),
            ArchiveTarget::Time(text) => time_target(text)?,
        };
        let scratch = std::env::temp_dir();
        let recover = || {
            let Resolved { window, point, .. } = self.resolve(target)?;
            self.recover(&window, point, &scratch)
        };
        let found =
            std::thread::scope(|scope| joined(scope.spawn(recover)))?.keys(key, end, &scratch)?;
        let keys = found.keys.map(|kv| Ok(backup_key(kv?)));
        Ok(Backup { revision: found.revision, keys: Box::new(keys) })
    }

    fn history(
        &self,
        key: &[u8],
        visit: &mut dyn FnMut(HistoryStep),
    ) -> Result<i64, ArchiveFailure> {
        let (sender, steps) = sync_channel(1);
        std::thread::scope(|scope| {
            let reading =
                scope.spawn(move || self.key_history(key, &|step| drop(sender.send(step))));
            steps.into_iter().for_each(visit);
            joined(reading)
        })
    }
}

fn joined<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs `work`, and meanwhile shows how many of `total` bytes are `done`: as a bar on a terminal,
/// and otherwise as a line every few seconds.
pub fn with_progress<T>(
    label: &str,
    total: u64,
    done: &(dyn Fn() -> u64 + Sync),
    work: impl FnOnce() -> T,
) -> T {
    let is_terminal = std::io::stderr().is_terminal();
    let interval = if is_terminal { PROGRESS_INTERVALS.0 } else { PROGRESS_INTERVALS.1 };
    let (finished, is_finished) = channel::<()>();
    let show = move || {
        let mut clear = "";
        while is_finished.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            let share = done().min(total) as f64 / total.max(1) as f64;
            let bar = "#".repeat((share * BAR_COLUMNS as f64) as usize);
            let (percent, mebibytes) = (share * 100.0, total.div_ceil(1 << 20));
            let line = format!("{label} [{bar:BAR_COLUMNS$}] {percent:3.0}% of {mebibytes} MiB");
            clear = if is_terminal { "\r\x1b[K" } else { "" };
            let _ =
                write!(std::io::stderr(), "{clear}{line}{}", if is_terminal { "" } else { "\n" });
        }
        let _ = write!(std::io::stderr(), "{clear}");
    };
    std::thread::scope(|scope| {
        scope.spawn(show);
        let _finished = finished;
        work()
    })
}
