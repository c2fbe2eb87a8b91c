//! What the commands that read a continuous backup share: their flags, and a progress bar. It also
//! opens a backup for `rusd history`, `diff` and `undo`.

use super::print_stderr;
use clap::{Arg, ArgAction, ArgMatches};
use rusd_backup::continuous::catalog::{Catalog, Window};
use rusd_backup::continuous::history::TimedRecord;
use rusd_backup::continuous::names::{Object, Timeline};
use rusd_backup::continuous::recover::{Point, Recovered};
use rusd_backup::continuous::target::{Resolved, Target};
use rusd_backup::continuous::time::{describe_time, format_time, parse_time};
use rusd_backup::continuous::{Archive, ArchiveError, Traffic};
use rusd_config::{Flags, StoreAccess, StoreUrl};
use rusd_ctl::native::FlagKind;
use rusd_ops::undo::{
    self, ArchiveFailure, ArchiveOptions, ArchiveTarget, Backup, BackupKey, HistoryStep,
};
use rusd_storage::KeyValue;
use rusd_storage::engine::disk_space;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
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
    undo::ARCHIVE_FLAGS.iter().map(|flag| {
        let argument = Arg::new(flag.name).long(flag.name).help(flag.help);
        match flag.kind {
            FlagKind::Bool => argument.action(ArgAction::SetTrue),
            _ => argument.value_name(if flag.name == "timeline" { "ID" } else { "FILE" }),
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

    /// Chooses the directory for temporary files. One that the operator has not chosen may be on a
    /// member's disk, where they must not cause NOSPACE.
    pub fn choose_scratch(&mut self) -> PathBuf {
        let scratch = undo::scratch_directory();
        if scratch != std::env::temp_dir() {
            self.archive.spare_bytes = disk_space(&scratch).map_or(0, |space| 2 * space.low());
        }
        scratch
    }

    /// Resolves a target. It prints how a time was understood, and what is uncertain.
    pub fn resolve(&self, target: Target) -> Result<Resolved, ArchiveError> {
        if let Target::Time(time_ms) = target {
            print_stderr(&format!("The requested time is {}.\n", describe_time(time_ms)));
        }
        let resolved = self.archive.resolve(self.timeline, target)?;
        if let Some(name) = &resolved.lost_base {
            print_stderr(&format!("Warning: object {name} is missing. Using an older base.\n"));
        }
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

    /// Recovers a point from the newest base that is intact, with a progress bar.
    pub fn recover(
        &self,
        window: &Window,
        point: Point,
        scratch: &Path,
    ) -> Result<Recovered, ArchiveError> {
        // Each object is read up to twice.
        self.with_intact_base(window, point, 2, |base| {
            self.archive.recover(window, base, point, scratch)
        })
    }

    /// Runs `work`, which reads from a base to a point in `passes`, with the newest intact base.
    pub fn with_intact_base<T>(
        &self,
        window: &Window,
        point: Point,
        passes: u64,
        mut work: impl FnMut(&Object) -> Result<T, ArchiveError>,
    ) -> Result<T, ArchiveError> {
        let mut base = window.base_for(point);
        loop {
            let links = window.segments_for(base, point);
            let bytes = base.bytes + links.iter().map(|link| link.segment.bytes).sum::<u64>();
            match self.downloading(passes * bytes, || work(base)) {
                Err(error) if let Some(older) = window.fallback(base, &error) => {
                    // If the whole store is down, each base would use up its retries in vain.
                    if !error.is_permanent() && self.archive.timelines().is_err() {
                        return Err(error);
                    }
                    print_stderr(&format!(
                        "Warning: {error}. Using the older base of {}, which gives the same \
                         state.\n",
                        format_time(older.cut.time_ms)
                    ));
                    base = older;
                }
                result => return result,
            }
        }
    }

    /// Runs `work`, which downloads up to about `bytes`, with a progress bar.
    pub fn downloading<T>(&self, bytes: u64, work: impl FnOnce() -> T) -> T {
        let counter = &self.traffic.downloaded_bytes;
        let before = counter.get();
        with_progress("Downloading", bytes, &|| counter.get() - before, work)
    }

    /// The windows of the chosen or the latest timeline. There is at least one.
    pub fn windows(&self) -> Result<Vec<Window>, ArchiveError> {
        let mut catalogs = self.archive.catalogs()?;
        let latest = self.archive.resolve_in(&catalogs, self.timeline, Target::Latest)?;
        if self.timeline.is_none() && catalogs.len() > 1 {
            print_stderr(&format!(
                "Note: this is only timeline {}. For the history before a restore, choose another \
                 with --timeline; `rusd backup list` shows them.\n",
                latest.window.timeline
            ));
        }
        catalogs.retain(|catalog| catalog.timeline == latest.window.timeline);
        Ok(catalogs.iter().flat_map(Catalog::windows).collect())
    }

    fn window_start(&self, window: &Window, key: &[u8]) -> Result<HistoryStep, ArchiveError> {
        let revision = window.start().revision;
        let first = self.archive.key_at_start(window, key, &|error| {
            print_stderr(&format!(
                "Warning: {error}. Using the next base; the key's value at revision {revision} \
                 may be missing.\n"
            ));
        })?;
        Ok(HistoryStep::Window(revision, first.map(backup_key)))
    }

    fn key_history(
        &self,
        key: &[u8],
        limit: usize,
        send: &dyn Fn(HistoryStep),
    ) -> Result<i64, ArchiveFailure> {
        let windows = self.windows()?;
        if limit > 0 {
            for step in self.last_steps(&windows, key, limit)?.into_iter().rev() {
                send(step);
            }
        } else {
            for window in &windows {
                send(self.window_start(window, key)?);
                self.archive.changes_after(window, window.start().revision, &mut |change| {
                    if change.0.kv.key == key {
                        send(change_step(change));
                    }
                    true
                })?;
            }
        }
        Ok(windows.last().map_or(0, |window| window.end().revision))
    }

    /// The steps with the last `count` changes of a key, newest first.
    fn last_steps(
        &self,
        windows: &[Window],
        key: &[u8],
        mut count: usize,
    ) -> Result<Vec<HistoryStep>, ArchiveError> {
        let mut steps = Vec::new();
        for window in windows.iter().rev() {
            let mut changes = self.archive.last_changes(window, key, count)?;
            let before = if changes.len() > count { changes.pop_front() } else { None };
            let is_created = changes.front().is_some_and(|(first, _)| first.kv.version == 1);
            count -= changes.len();
            steps.extend(changes.into_iter().rev().map(change_step));
            if count == 0 && (is_created || before.is_some()) {
                let before = before.map(|(record, _)| backup_key(record.kv));
                steps.push(HistoryStep::Skipped(windows[0].start().revision, before));
                break;
            }
            steps.push(self.window_start(window, key)?);
        }
        Ok(steps)
    }
}

pub fn backup_key(kv: KeyValue) -> BackupKey {
    let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
    BackupKey {
        key: key.into(),
        value: value.into(),
        create_revision,
        mod_revision,
        version,
        lease,
    }
}

fn change_step((record, time_ms): TimedRecord) -> HistoryStep {
    HistoryStep::Change(backup_key(record.kv), time_ms)
}

/// Opens a backup for `rusd-ops`.
pub fn open(options: &ArchiveOptions) -> Result<Box<dyn undo::Archive>, ArchiveFailure> {
    let mut reader = Reader::open(options, None)?;
    let scratch = reader.choose_scratch();
    Ok(Box::new(KeyReader { reader, scratch }))
}

/// The archive blocks, and `rusd-ops` calls from a runtime, so each call takes a thread.
struct KeyReader {
    reader: Reader,
    scratch: PathBuf,
}

impl undo::Archive for KeyReader {
    fn keys(&self, at: &ArchiveTarget, key: &[u8], end: &[u8]) -> Result<Backup, ArchiveFailure> {
        let target = target(at)?;
        let Self { reader, scratch } = self;
        let recover = || {
            let Resolved { window, point, .. } = reader.resolve(target)?;
            reader.recover(&window, point, scratch)
        };
        let found = on_thread(recover)?.keys(key, end, scratch)?;
        let keys = found.keys.map(|kv| Ok(backup_key(kv?)));
        Ok(Backup { revision: found.revision, keys: Box::new(keys) })
    }

    fn history(
        &self,
        key: &[u8],
        limit: usize,
        visit: &mut dyn FnMut(HistoryStep),
    ) -> Result<i64, ArchiveFailure> {
        let (sender, steps) = sync_channel(1);
        std::thread::scope(|scope| {
            let reading = scope.spawn(move || {
                self.reader.key_history(key, limit, &|step| drop(sender.send(step)))
            });
            steps.into_iter().for_each(visit);
            joined(reading)
        })
    }
}

pub fn target(at: &ArchiveTarget) -> Result<Target, ArchiveFailure> {
    Ok(match at {
        ArchiveTarget::Latest => Target::Latest,
        ArchiveTarget::Revision(revision) => Target::Revision(*revision),
        ArchiveTarget::Time(text) => time_target(text)?,
    })
}

/// Runs a call of the archive outside the caller's runtime.
pub fn on_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| joined(scope.spawn(work)))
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
