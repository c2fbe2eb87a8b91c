//! File sink with size-based log rotation (`--enable-log-rotation`), compatible with lumberjack,
//! which etcd uses: `x.log` is renamed to `x-2026-11-04T18-30-00.000.log`, optionally compressed
//! with the suffix `.gz`, and removed when it exceeds the age or count limit.
//!
//! A line that can't be written, on a full disk for example, is dropped, and the member keeps
//! running.

use chrono::{Days, Local, NaiveDateTime, TimeDelta, Utc};
use flate2::Compression;
use flate2::write::GzEncoder;
use rusd_config::Rotation;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};

/// Timestamp format in the names of rotated files.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const COMPRESSED_SUFFIX: &str = ".gz";
/// Mode of a new file, unless it inherits that of the file it replaces.
const MODE: u32 = 0o600;

/// A log file that is written line by line.
pub struct LogFile {
    path: PathBuf,
    /// With rotation, the file is opened on the first write.
    file: Option<File>,
    bytes: u64,
    rotation: Option<Rotation>,
    /// Wakes the thread that compresses and removes rotated files.
    cleaner: Option<SyncSender<()>>,
    /// The last line was only partly written.
    torn: bool,
    /// Whether the last line was lost.
    failing: bool,
}

impl LogFile {
    /// Opens a file without rotation.
    pub fn open(path: &str) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Self { file: Some(file), ..Self::closed(path) })
    }

    /// Writes to a standard stream of the process, which is called `name`. If the stream is closed,
    /// every write fails.
    pub(crate) fn stream(name: &str, stream: impl AsFd) -> Self {
        let file = stream.as_fd().try_clone_to_owned().ok().map(File::from);
        Self { file, ..Self::closed(name) }
    }

    /// Creates a rotating log. The file and its directories are created on the first write.
    pub fn rotated(path: &str, rotation: Rotation) -> Self {
        let mut log = Self { rotation: Some(rotation), ..Self::closed(path) };
        if rotation.compress || rotation.days_max > 0 || rotation.files_max > 0 {
            let (cleaner, requests) = sync_channel(1);
            let older = RotatedFiles::of(&log.path, rotation);
            let work = move || requests.iter().for_each(|()| older.clean());
            log.cleaner = std::thread::Builder::new()
                .name("log files".into())
                .spawn(work)
                .ok()
                .map(|_| cleaner);
        }
        log
    }

    fn closed(path: &str) -> Self {
        Self {
            path: path.into(),
            file: None,
            bytes: 0,
            rotation: None,
            cleaner: None,
            torn: false,
            failing: false,
        }
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes a line. Returns an error only for the first of consecutive failures.
    pub fn write(&mut self, line: &[u8]) -> Option<io::Error> {
        let written = self.rotate_if_needed(line.len() as u64).and_then(|()| self.append(line));
        let was_failing = std::mem::replace(&mut self.failing, written.is_err());
        written.err().filter(|_| !was_failing)
    }

    /// Whether the last write has failed.
    pub fn is_failing(&self) -> bool {
        self.failing
    }

    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let mut file = self.file.as_ref().ok_or(ErrorKind::NotFound)?;
        if self.torn {
            file.write_all(b"\n")?;
            self.torn = false;
        }
        let mut rest = line;
        while !rest.is_empty() {
            match file.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    rest = &rest[written..];
                    self.bytes += written as u64;
                    self.torn = !rest.is_empty();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Opens or rotates the file, if the next line requires it.
    fn rotate_if_needed(&mut self, more: u64) -> io::Result<()> {
        let Some(rotation) = self.rotation else { return Ok(()) };
        self.follow_path();
        if self.file.is_none() {
            let Ok(file) = OpenOptions::new().append(true).open(&self.path) else {
                return self.rotate(rotation);
            };
            let metadata = file.metadata()?;
            (self.file, self.bytes) = (Some(file), metadata.len());
            if !metadata.is_file() {
                // Terminals and pipes are never rotated.
                self.rotation = None;
                return Ok(());
            }
            self.clean();
        }
        let full = self.bytes > 0 && self.bytes + more > rotation.bytes_max;
        match if full { self.rotate(rotation) } else { Ok(()) } {
            // If rotation fails, keep writing to the current file.
            Err(_) if self.file.is_some() => Ok(()),
            replaced => replaced,
        }
    }

    /// Closes the file if the path no longer names it. logrotate renames a log, compresses it and
    /// deletes it, so that further lines would be lost without an error. It may also empty the file
    /// in place, so the size is read again.
    fn follow_path(&mut self) {
        let Some(Ok(open)) = self.file.as_ref().map(File::metadata) else { return };
        let named = fs::metadata(&self.path);
        if named.is_ok_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino())) {
            self.bytes = open.len();
        } else {
            self.file = None;
            self.torn = false;
        }
    }

    /// Renames the current file, if any, and opens a new one with the same mode and owner.
    fn rotate(&mut self, rotation: Rotation) -> io::Result<()> {
        let old = fs::metadata(&self.path);
        match &old {
            Ok(old) if !old.is_file() => return Err(ErrorKind::IsADirectory.into()),
            Ok(_) => fs::rename(&self.path, RotatedFiles::of(&self.path, rotation).next_name())?,
            Err(_) => fs::create_dir_all(directory(&self.path))?,
        }
        let mode = old.as_ref().map_or(MODE, |old| old.mode() & 0o7777);
        let file = OpenOptions::new().create(true).append(true).mode(mode).open(&self.path)?;
        if let Ok(old) = old {
            // Only root can chown; other users already own the file.
            let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
        }
        (self.file, self.bytes, self.torn) = (Some(file), 0, false);
        self.clean();
        Ok(())
    }

    fn clean(&self) {
        if let Some(cleaner) = &self.cleaner {
            // A pending request covers this file, too.
            let _ = cleaner.try_send(());
        }
    }
}

fn now(rotation: Rotation) -> NaiveDateTime {
    if rotation.local_time { Local::now().naive_local() } else { Utc::now().naive_utc() }
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The rotated files of a log.
struct RotatedFiles {
    directory: PathBuf,
    /// The log's name up to its last dot, and the rest.
    stem: String,
    extension: String,
    rotation: Rotation,
}

/// One rotated file.
struct RotatedFile {
    time: NaiveDateTime,
    path: PathBuf,
    compressed: bool,
}

impl RotatedFiles {
    fn of(log: &Path, rotation: Rotation) -> Self {
        let name = log.file_name().unwrap_or_default().to_string_lossy();
        let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        Self {
            directory: directory(log).into(),
            stem: stem.into(),
            extension: extension.into(),
            rotation,
        }
    }

    fn name(&self, time: NaiveDateTime) -> PathBuf {
        self.directory.join(format!("{}-{}{}", self.stem, time.format(TIME_FORMAT), self.extension))
    }

    /// Returns an unused name.
    fn next_name(&self) -> PathBuf {
        let mut time = now(self.rotation);
        while self.name(time).exists() {
            time += TimeDelta::milliseconds(1);
        }
        self.name(time)
    }

    fn clean(&self) {
        if let Err(error) = self.try_clean() {
            tracing::warn!(directory = %self.directory.display(), %error, "failed to remove or compress rotated log files");
        }
    }

    fn try_clean(&self) -> io::Result<()> {
        let Rotation { days_max, files_max, compress, .. } = self.rotation;
        let oldest = now(self.rotation)
            .checked_sub_days(Days::new(days_max.into()))
            .filter(|_| days_max > 0);
        let (mut count, mut last) = (0, None);
        for file in self.files()? {
            // A file whose compression was interrupted exists twice, and counts once.
            count += usize::from(last.replace(file.time) != Some(file.time));
            if (files_max > 0 && count > files_max)
                || oldest.is_some_and(|oldest| file.time < oldest)
            {
                fs::remove_file(&file.path)?;
            } else if compress && !file.compressed {
                compress_file(&file.path)?;
            }
        }
        Ok(())
    }

    /// Returns all rotated files, newest first.
    fn files(&self) -> io::Result<Vec<RotatedFile>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            if let Some((time, compressed)) =
                path.file_name().and_then(|name| self.read(name.to_str()?))
            {
                files.push(RotatedFile { time, path, compressed });
            }
        }
        files.sort_by_key(|file| std::cmp::Reverse(file.time));
        Ok(files)
    }

    /// Parses the name of a rotated file. Other files are never touched.
    fn read(&self, name: &str) -> Option<(NaiveDateTime, bool)> {
        let (plain, compressed) =
            name.strip_suffix(COMPRESSED_SUFFIX).map_or((name, false), |plain| (plain, true));
        let time =
            plain.strip_prefix(&self.stem)?.strip_prefix('-')?.strip_suffix(&self.extension)?;
        Some((NaiveDateTime::parse_from_str(time, TIME_FORMAT).ok()?, compressed))
    }
}

/// Compresses a file, and removes the original once that has succeeded.
fn compress_file(path: &Path) -> io::Result<()> {
    let mut compressed_path = path.as_os_str().to_owned();
    compressed_path.push(COMPRESSED_SUFFIX);
    let written = (|| {
        let mut plain = File::open(path)?;
        let metadata = plain.metadata()?;
        let mode = metadata.mode() & 0o7777;
        let target = OpenOptions::new()
            .create(true)
            .write(true)
            .truncate(true)
            .mode(mode)
            .open(&compressed_path)?;
        let _ = fchown(&target, Some(metadata.uid()), Some(metadata.gid()));
        let mut encoder = GzEncoder::new(target, Compression::default());
        io::copy(&mut plain, &mut encoder)?;
        encoder.finish().map(drop)
    })();
    match written {
        Ok(()) => fs::remove_file(path),
        Err(error) => {
            let _ = fs::remove_file(&compressed_path);
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    const ROTATION: Rotation =
        Rotation { bytes_max: 1000, days_max: 0, files_max: 0, local_time: false, compress: false };

    #[test]
    fn lines_follow_the_path_when_another_program_rotates_the_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("log");
        let mut log = LogFile::rotated(path.to_str().expect("UTF-8"), ROTATION);
        let rotations: [&dyn Fn() -> io::Result<()>; 4] = [
            &|| fs::rename(&path, directory.path().join("1")).and_then(|()| fs::write(&path, "")),
            &|| fs::rename(&path, directory.path().join("2")),
            &|| fs::remove_file(&path),
            &|| fs::write(&path, ""),
        ];
        let line = "x".repeat(600) + "\n";
        assert!(log.write(line.as_bytes()).is_none());
        for rotate in rotations {
            rotate().expect("it rotates");
            assert!(log.write(line.as_bytes()).is_none());
            assert_eq!(fs::read_to_string(&path).expect("it is there"), line);
        }
        assert_eq!(names(directory.path()), ["1", "2", "log"]);
    }

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).expect("it is there");
        let mut names: Vec<String> = entries
            .map(|entry| entry.expect("an entry").file_name().into_string().expect("UTF-8"))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_file_is_rotated_with_a_timestamp() {
        let place = tempfile::tempdir().expect("a directory");
        let path = place.path().join("deep/down/x.log");
        let mut log = LogFile::rotated(path.to_str().expect("UTF-8"), ROTATION);
        let line = [b'x'; 400];
        for _ in 0..3 {
            assert!(log.write(&line).is_none());
        }
        let names = names(path.parent().expect("it has one"));
        assert_eq!((names.len(), names[1].as_str()), (2, "x.log"));
        let older = RotatedFiles::of(&path, ROTATION);
        assert!(older.read(&names[0]).is_some(), "{names:?}");
        assert_eq!(fs::metadata(&path).expect("it is there").len(), 400);
        assert_eq!(fs::metadata(&path).expect("it is there").mode() & 0o777, 0o600);
        for other in
            ["x.log", "x-1.log", "y-2026-11-04T18-30-00.000.log", "x-2026-11-04T18-30-00.000.txt"]
        {
            assert!(older.read(other).is_none(), "{other}");
        }
        // A restart appends to the existing file, and an oversized line gets a file of its own.
        let mut next = LogFile::rotated(path.to_str().expect("UTF-8"), ROTATION);
        assert!(next.write(&line).is_none() && next.write(&[b'y'; 2000]).is_none());
        assert_eq!(fs::metadata(&path).expect("it is there").len(), 2000);
        let total: u64 = older
            .files()
            .expect("it reads")
            .iter()
            .map(|file| fs::metadata(&file.path).expect("it is there").len())
            .sum();
        assert_eq!(total, 1600);
    }

    #[test]
    fn older_files_are_compressed_and_removed() {
        let place = tempfile::tempdir().expect("a directory");
        let log = place.path().join("x.log");
        let older = RotatedFiles::of(
            &log,
            Rotation { days_max: 10, files_max: 3, compress: true, ..ROTATION },
        );
        let day =
            |days: u64| older.name(now(ROTATION).checked_sub_days(Days::new(days)).expect("a day"));
        for days in [1, 2, 3, 4, 20] {
            fs::write(day(days), format!("{days}")).expect("it writes");
        }
        let kept = day(1);
        fs::write(&log, "now").expect("it writes");
        fs::write(place.path().join("x-other.log"), "not ours").expect("it writes");
        older.clean();
        let all = names(place.path());
        assert_eq!(all.iter().filter(|name| name.ends_with(".log.gz")).count(), 3, "{all:?}");
        assert_eq!(all.len(), 5, "{all:?}");
        let newest = older.files().expect("it reads").remove(0).path;
        let mut text = String::new();
        flate2::read::GzDecoder::new(File::open(newest).expect("it opens"))
            .read_to_string(&mut text)
            .expect("it is whole");
        assert_eq!((text.as_str(), kept.exists()), ("1", false));
        let young = RotatedFiles::of(&log, Rotation { days_max: 2, ..ROTATION });
        young.clean();
        assert_eq!(
            young.files().expect("it reads").len(),
            1,
            "those of two days and more are gone"
        );
    }

    /// Every write to `/dev/full` fails.
    #[test]
    fn a_full_disk_is_reported_once() {
        let mut log = LogFile::open("/dev/full").expect("it opens");
        assert_eq!(log.write(b"a\n").map(|error| error.kind()), Some(ErrorKind::StorageFull));
        assert!(log.write(b"b\n").is_none() && log.failing);
    }
}
