//! Measures `fdatasync` latency. Every write waits for one on a quorum of members, and a leader
//! with a slow disk loses leadership.
//!
//! Like the write-ahead log, the test file is repeatedly extended by a few KiB and synced. Each
//! sync is followed by an equally long sleep, so a running member loses at most half of the disk's
//! time. The file never exceeds [`MAX_FILE_BYTES`].

use super::data_dir::directories;
use super::target::Target;
use super::{Finding, millis, mounts, shell_quote};
use rusd_config::Config;
use rusd_storage::engine::disk_space;
use rusd_storage::layout;
use rusd_sys::system;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Duration of the measurement.
const MEASUREMENT_DURATION: Duration = Duration::from_secs(3);
/// Size of a small write in the write-ahead log.
const WRITE_BYTES: usize = 4 << 10;
/// At this size the file is replaced by an empty one.
const MAX_FILE_BYTES: usize = 1 << 20;
/// Minimum delay between two syncs.
const MIN_SYNC_DELAY: Duration = Duration::from_millis(5);
/// The p99 latency that etcd's authors recommend.
const RECOMMENDED_P99: Duration = Duration::from_millis(10);
/// Used only on file systems that need a named file.
const SCRATCH_FILE_NAME: &str = ".rusd-doctor";
/// File systems that sync an `O_TMPFILE` like any other file. btrfs, for example, skips its log
/// sync for a file that would be unreachable after a crash.
const TMPFILE_FILE_SYSTEMS: [&str; 5] = ["ext2", "ext3", "ext4", "xfs", "tmpfs"];

/// Scratch files not yet deleted. A signal may stop this process while a sync hangs.
static NAMED_FILES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Deletes the scratch files of unfinished measurements.
pub fn clean_up() {
    for path in NAMED_FILES.lock().unwrap_or_else(std::sync::PoisonError::into_inner).drain(..) {
        // Best effort: the process is about to exit.
        let _ = fs::remove_file(path);
    }
}

/// Sync latencies in ascending order.
struct Latencies(Vec<Duration>);

impl Latencies {
    /// Returns a percentile by the nearest-rank method.
    fn percentile(&self, percent: usize) -> Duration {
        let at = (self.0.len() * percent).div_ceil(100).max(1) - 1;
        self.0.get(at).copied().unwrap_or_default()
    }
}

/// Measures each of the member's disks.
pub fn check(target: &Target) -> Vec<Finding> {
    let (config, is_single_member) = (&target.config, target.peers().is_empty());
    let paths: Vec<_> = directories(target)
        .into_iter()
        .map(|(flag, directory)| (flag, mounts::nearest_existing(directory)))
        .collect();
    let mut measured = Vec::new();
    let each: Vec<_> = paths
        .iter()
        .filter(|(_, path)| {
            let device = fs::metadata(path).map(|metadata| metadata.dev()).ok();
            let is_new = !measured.contains(&device);
            measured.push(device);
            is_new
        })
        .collect();
    std::thread::scope(|scope| {
        let measuring: Vec<_> = each
            .iter()
            .map(|(flag, path)| {
                scope.spawn(move || check_one(flag, path, config, is_single_member))
            })
            .collect();
        measuring.into_iter().filter_map(|measuring| measuring.join().ok()).collect()
    })
}

fn check_one(flag: &str, path: &Path, config: &Config, is_single_member: bool) -> Finding {
    let shown = shell_quote(path.display());
    if let Some(space) = disk_space(path).filter(|space| space.free < 16 * MAX_FILE_BYTES as u64) {
        let text = format!(
            "fsync latency not measured: the disk of {shown} has only {} free",
            super::size(space.free)
        );
        return Finding::warning(text, format!("`df -h {shown}`, then free up space on that disk"));
    }
    match measure(path, MEASUREMENT_DURATION) {
        Ok(latencies) => evaluate(flag, path, &latencies, config, is_single_member),
        Err(error) => {
            let text = format!("failed to write and fsync a file in {shown}: {error}");
            Finding::error(
                text,
                format!(
                    "`df -h {shown}; df -i {shown}; dmesg | tail` show whether the disk is full or \
                 failing"
                ),
            )
        }
    }
}

/// A file for one measurement.
struct ScratchFile {
    file: File,
    name: Option<PathBuf>,
}

impl ScratchFile {
    fn new(directory: &Path) -> io::Result<Self> {
        if system()
            .mount_of(directory)
            .is_some_and(|mount| TMPFILE_FILE_SYSTEMS.contains(&mount.kind.as_str()))
            && let Ok(file) = system().create_unnamed(directory)
        {
            return Ok(Self { file, name: None });
        }
        // Keep a named file out of the data directory, unless that is the root of its file system.
        let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
        let above = directory.join("..");
        let outside = (directory.join(layout::MEMBER).exists()
            && device(&above) == device(directory))
        .then(|| Self::named(&above).ok())
        .flatten();
        outside.map_or_else(|| Self::named(directory), Ok)
    }

    fn named(directory: &Path) -> io::Result<Self> {
        let path = directory.join(SCRATCH_FILE_NAME);
        // A killed process may have left it behind.
        let _ = fs::remove_file(&path);
        let file = rusd_sys::private_file().create_new(true).open(&path)?;
        NAMED_FILES.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(path.clone());
        Ok(Self { file, name: Some(path) })
    }
}

impl Drop for ScratchFile {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            // If this fails, the next measurement deletes it.
            let _ = fs::remove_file(name);
            NAMED_FILES
                .lock()
                .unwrap_or_else(std::sync::PoisonError::into_inner)
                .retain(|path| path != name);
        }
    }
}

fn measure(directory: &Path, time: Duration) -> io::Result<Latencies> {
    let mut scratch = ScratchFile::new(directory)?;
    let (block, started) = ([0x5a; WRITE_BYTES], Instant::now());
    let (mut latencies, mut written) = (Vec::new(), 0);
    while started.elapsed() < time {
        if written + WRITE_BYTES > MAX_FILE_BYTES {
            // Overwriting allocated blocks would sync faster than a member's writes do.
            drop(scratch);
            scratch = ScratchFile::new(directory)?;
            written = 0;
        }
        scratch.file.write_all(&block)?;
        written += WRITE_BYTES;
        let before = Instant::now();
        scratch.file.sync_data()?;
        let took = before.elapsed();
        latencies.push(took);
        std::thread::sleep(took.max(MIN_SYNC_DELAY).min(time));
    }
    // The first sync also persists the file's creation.
    if latencies.len() > 1 {
        latencies.remove(0);
    }
    latencies.sort_unstable();
    Ok(Latencies(latencies))
}

/// Compares the latencies with the heartbeat interval and the election timeout.
fn evaluate(
    flag: &str,
    path: &Path,
    latencies: &Latencies,
    config: &Config,
    is_single_member: bool,
) -> Finding {
    let (p50, p99, worst) =
        (latencies.percentile(50), latencies.percentile(99), latencies.percentile(100));
    let (heartbeat, election) = (config.heartbeat_interval, config.election_timeout);
    let measured = format!(
        "fdatasync latency in {} is {} (p50), {} (p99)",
        path.display(),
        millis(p50),
        millis(p99)
    );
    let (wanted_heartbeat, wanted_election) = suggested_timing(p99);
    let faster = format!("put --{flag} on a dedicated SSD");
    let slower = format!(
        "{faster}; until then --heartbeat-interval={wanted_heartbeat} \
             --election-timeout={wanted_election} on all members"
    );
    let finding = if p99 <= RECOMMENDED_P99 {
        Finding::ok(format!("{measured}: fast enough for a leader"))
    } else if is_single_member || (p99 <= heartbeat && worst < election / 2) {
        Finding::warning(
            format!("{measured}: every write waits for it, and etcd recommends at most 10 ms"),
            faster,
        )
    } else if worst < election / 2 {
        Finding::warning(
            format!(
                "{measured}: above the heartbeat interval ({}), so a leader on this disk would \
                 be slow",
                millis(heartbeat)
            ),
            slower,
        )
    } else {
        let text = format!(
            "{measured}, {} (max): with --election-timeout={} a leader on this disk would \
                 lose leadership",
            millis(worst),
            election.as_millis()
        );
        Finding::error(text, slower)
    };
    let value = |time: Duration| time.as_secs_f64() * 1000.0;
    finding
        .with("p50_ms", value(p50))
        .with("p99_ms", value(p99))
        .with("max_ms", value(worst))
        .with("syncs", latencies.0.len())
}

/// Suggests a heartbeat interval and an election timeout, in ms, that tolerate this latency: one
/// sync and ten times that, as etcd's authors recommend.
fn suggested_timing(sync: Duration) -> (u64, u64) {
    let heartbeat = u64::try_from(sync.as_millis())
        .unwrap_or(u64::MAX)
        .saturating_add(1)
        .next_multiple_of(50)
        .clamp(100, 4900);
    (heartbeat, heartbeat * 10)
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;
    use rusd_config::Flags;

    fn evaluated(millis: &[u64], is_single_member: bool) -> Finding {
        let config = Config::new(&Flags::read(&[], &[]).expect("no flags")).expect("the defaults");
        let latencies =
            Latencies(millis.iter().map(|millis| Duration::from_millis(*millis)).collect());
        evaluate("data-dir", Path::new("/d"), &latencies, &config, is_single_member)
    }

    #[test]
    fn a_slow_disk_risks_leadership() {
        let judged = |millis: &[u64]| evaluated(millis, false);
        assert_eq!(judged(&[1, 2, 9]).level, Level::Ok);
        assert_eq!(judged(&[1, 2, 60]).next.as_deref(), Some("put --data-dir on a dedicated SSD"));
        let slow = judged(&[100, 120, 230]);
        assert_eq!(slow.level, Level::Warning);
        assert!(
            slow.next.as_ref().is_some_and(
                |next| next.contains("--heartbeat-interval=250 --election-timeout=2500")
            ),
            "{slow:?}"
        );
        assert_eq!(judged(&[100, 120, 900]).level, Level::Error);
        assert_eq!(judged(&[100, 120, 900]).values["p99_ms"], 900.0);
    }

    #[test]
    fn a_single_member_cannot_lose_leadership() {
        assert_eq!(evaluated(&[900], true).level, Level::Warning);
    }

    #[test]
    fn a_measurement_leaves_nothing() {
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::write(directory.path().join(SCRATCH_FILE_NAME), "left by one that was killed")
            .expect("it writes");
        drop(ScratchFile::named(directory.path()).expect("it takes that name"));
        let latencies = measure(directory.path(), Duration::from_millis(1)).expect("it measures");
        assert!(!latencies.0.is_empty());
        assert_eq!(fs::read_dir(directory.path()).expect("it lists").count(), 0);
        assert!(measure(&directory.path().join("none"), Duration::ZERO).is_err());
    }
}
