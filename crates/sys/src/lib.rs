//! What depends on the operating system.
//!
//! The provided methods of [`System`] are the portable implementation. `linux` and `macos` override
//! those that they do better. What a system lacks is an `Unsupported` error or `None`.
//!
//! Syncing needs nothing here: on macOS, `File::sync_all` and `File::sync_data` are `F_FULLFSYNC`,
//! and sled calls the former. Never call `fsync` directly: there it leaves data in the disk's
//! cache.
//!
//! Every call goes through libc, so that `crates/sim/preload` and the fault tests can replace it.
//! Note that rustix calls the large-file names, such as `fallocate64`.

mod error_text;
pub mod heap;
mod huge_page;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
mod posix;
mod proc_files;
pub mod processes;
#[cfg(test)]
mod tests;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("rusd runs on Linux and macOS only; see docs/platforms.md");

pub use error_text::os_error_text;
pub use huge_page::HugePage;
#[cfg(target_os = "linux")]
use linux::Linux as Native;
#[cfg(target_os = "macos")]
use macos::MacOs as Native;
pub use posix::{
    as_user, become_user, check_writable, effective_user, ignore_unused_signals, ignores_hangup,
    max_open_file_limit, open_file_limit, private_directory, private_file, raise_open_file_limit,
};
use std::collections::HashMap;
use std::ffi::c_int;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// Whether a socket that is bound with `SO_REUSEADDR`, but does not listen, reserves its port: the
/// kernel then assigns the port to nobody, while a listener can still bind it.
pub const CAN_RESERVE_PORTS: bool = cfg!(target_os = "linux");

/// Returns the running system. `RUSD_TEST_PORTABLE=1` selects the portable implementation instead,
/// so that tests can run it on Linux.
pub fn system() -> &'static dyn System {
    static IS_PORTABLE: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("RUSD_TEST_PORTABLE").is_some_and(|value| value == "1"));
    if *IS_PORTABLE { &Portable } else { &Native }
}

struct Portable;

impl System for Portable {}

/// The operations that differ between systems.
pub trait System: Sync {
    /// Reserves blocks for `bytes` past `end`, without changing the file's length.
    fn preallocate(&self, _file: &File, _end: u64, _bytes: u64) -> io::Result<()> {
        Err(unsupported("preallocation"))
    }

    /// Waits until the file's dirty pages are written, which need not make them durable. An error
    /// counts as a failed sync: the kernel does not report it again.
    fn write_back(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    /// Lets the disk begin with a file's dirty pages, without waiting. A later sync reports errors.
    fn start_write_back(&self, _file: &File) {}

    /// Opens a file for writes that bypass the page cache. They must be whole, aligned sectors.
    fn open_direct(&self, _path: &Path) -> io::Result<File> {
        Err(unsupported("direct I/O"))
    }

    /// Asks for huge pages in a mapping that has not been written yet.
    fn prefer_huge_pages(&self, _memory: &memmap2::MmapMut) {}

    /// Opens a file for reads that bypass the page cache. They must be whole, aligned sectors.
    fn open_uncached(&self, _path: &Path) -> io::Result<File> {
        Err(unsupported("direct I/O"))
    }

    /// Creates a file that has no name, for writing.
    fn create_unnamed(&self, _directory: &Path) -> io::Result<File> {
        Err(unsupported("a file without a name"))
    }

    /// Exchanges the names of two directories atomically.
    fn exchange(&self, _one: &Path, _other: &Path) -> io::Result<()> {
        Err(unsupported("an atomic exchange"))
    }

    /// Drops the cached pages of a synced file, which must be open for reading.
    fn drop_page_cache(&self, file: &File) -> io::Result<()> {
        posix::invalidate_pages(file)
    }

    /// Asks for the blocks of an empty file to be overwritten in place. Only btrfs agrees.
    fn disable_copy_on_write(&self, _file: &File) -> bool {
        false
    }

    /// The byte ranges below `length` that are known to be written, but have no location on disk.
    fn unmapped_ranges(&self, _file: &File, _length: u64) -> Vec<Range<u64>> {
        Vec::new()
    }

    /// Whether another process holds the kind of lock that etcd takes on this system.
    fn is_locked(&self, file: &File) -> io::Result<bool> {
        Ok(posix::has_conflicting_lock(file, libc::F_GETLK)? || posix::has_exclusive_flock(file)?)
    }

    /// The space on the file system that contains `path`.
    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        // Not `statvfs`, whose block counts have 32 bits on macOS.
        let stats = rustix::fs::statfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_bsize as u64);
        Ok(DiskSpace { total: bytes(stats.f_blocks), free: bytes(stats.f_bavail) })
    }

    /// The mount that contains an absolute path without symbolic links.
    fn mount_of(&self, _path: &Path) -> Option<Mount> {
        None
    }

    /// Makes the kernel close a TCP connection whose other end accepts no data for `timeout`.
    fn set_stall_timeout(&self, _socket: BorrowedFd<'_>, _timeout: Duration) -> io::Result<()> {
        Err(unsupported("a timeout for stalled connections"))
    }

    /// The address of a Unix socket that has no file.
    fn abstract_address(&self, _name: &[u8]) -> io::Result<SocketAddr> {
        Err(unsupported("an abstract socket address"))
    }

    /// The name of this host.
    fn host_name(&self) -> io::Result<String> {
        Ok(rustix::system::uname().nodename().to_string_lossy().into_owned())
    }

    /// The bytes of memory that this process may use.
    fn memory_limit(&self) -> Option<u64> {
        posix::physical_memory()
    }

    /// Keeps all current and future memory of this process from being swapped out.
    fn lock_memory(&self) -> io::Result<()> {
        Err(unsupported("locking all memory"))
    }

    /// A bound on the open files of a process that may lie below its hard limit.
    fn open_file_ceiling(&self) -> Option<u64> {
        None
    }

    /// The signals beyond the common ones that end a process by default, and that Go ignores.
    fn extra_signals(&self) -> Vec<c_int> {
        Vec::new()
    }

    /// A path that starts this program again.
    fn executable(&self) -> io::Result<PathBuf> {
        std::env::current_exe()
    }

    /// Whether [`processes`] can see other processes.
    fn can_inspect_processes(&self) -> bool {
        false
    }

    /// The user and system CPU time of this process.
    fn cpu_time(&self) -> Option<Duration> {
        posix::cpu_time()
    }

    /// The resident memory of this process.
    fn resident_bytes(&self) -> Option<u64> {
        None
    }

    /// What this process has read from and written to disks.
    fn disk_io_bytes(&self) -> Option<u64> {
        None
    }

    /// The resources that this process uses, and their limits.
    fn process_stats(&self) -> ProcessStats {
        posix::process_stats()
    }

    /// Samples the call stacks of this process for `duration`, or until the channel is closed. It
    /// handles SIGPROF, so only one call may run at a time.
    fn profile(&self, _duration: Duration, _cancelled: &Receiver<()>) -> io::Result<Samples> {
        Err(unsupported("CPU profiling"))
    }

    /// The name of a thread in [`Samples`], unless it has exited.
    fn thread_name(&self, _thread: i32) -> Option<String> {
        None
    }
}

fn unsupported(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, format!("{what} is not supported on this system"))
}

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    /// The capacity.
    pub total: u64,
    /// The space available to this process.
    pub free: u64,
}

/// A mounted file system.
#[derive(Clone, Debug)]
pub struct Mount {
    /// Where it is mounted.
    pub point: PathBuf,
    /// Its type, such as `ext4`.
    pub kind: String,
    /// Whether it rejects writes.
    pub is_read_only: bool,
}

/// Decodes the octal escapes of mountinfo and fstab, such as `\040` for a space.
pub fn unescape_mount_point(text: &str) -> PathBuf {
    [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")]
        .iter()
        .fold(text.to_owned(), |text, (code, character)| text.replace(code, character))
        .into()
}

/// What the system reports about this process. A limit of `u64::MAX` means unlimited.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessStats {
    /// Open file descriptors.
    pub open_files: Option<u64>,
    /// Their soft limit.
    pub max_open_files: Option<u64>,
    /// The size of the address space.
    pub virtual_bytes: Option<u64>,
    /// Its soft limit.
    pub max_virtual_bytes: Option<u64>,
    /// User and system time.
    pub cpu_time: Option<Duration>,
    /// Running threads.
    pub threads: Option<u64>,
    /// When it started, since the Unix epoch.
    pub start_time: Option<Duration>,
    /// The bytes that its whole network namespace has received, and sent.
    pub network_bytes: Option<(u64, u64)>,
}

/// The result of a CPU profile.
pub struct Samples {
    /// Sample counts by thread id and call stack, innermost address first.
    pub counts: HashMap<(i32, Vec<u64>), i64>,
    /// How long the profile ran.
    pub elapsed: Duration,
}

/// CPU time between two samples.
pub const SAMPLE_PERIOD: Duration = Duration::from_millis(10);
