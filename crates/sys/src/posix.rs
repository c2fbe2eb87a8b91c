//! Calls that every supported system has.

use super::{ProcessStats, system};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::mm::{MapFlags, MsyncFlags, ProtFlags, mmap, msync, munmap};
use rustix::process::{Resource, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::ffi::c_int;
use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::ptr::null_mut;
use std::time::Duration;

/// Options that open a file for writing. A new one is accessible only to its owner.
pub fn private_file() -> std::fs::OpenOptions {
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).mode(0o600);
    options
}

/// Creates a directory and its missing parents, accessible only to their owner.
pub fn private_directory(path: impl AsRef<Path>) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Signals that rusd does not use, and whose default action would terminate the process.
const UNUSED_SIGNALS: [c_int; 8] = [
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGIO,
];

/// Ignores the signals that a Go binary ignores. Log rotation tools, for example, send SIGUSR1 to
/// every daemon. Must run before a handler is installed for one of them: profiling uses SIGPROF.
///
/// | signal | etcd and rusd |
/// |---|---|
/// | SIGTERM, SIGINT | graceful shutdown |
/// | SIGHUP, SIGQUIT and faults | immediate exit |
/// | those that by default are ignored or stop the process | the default action |
/// | all others | ignored |
pub fn ignore_unused_signals() {
    for signal in UNUSED_SIGNALS.into_iter().chain(system().extra_signals()) {
        // SAFETY: ignoring a signal runs no code. The call fails harmlessly for reserved signals.
        #[allow(unsafe_code)]
        unsafe {
            libc::signal(signal, libc::SIG_IGN);
        }
    }
}

/// Whether SIGHUP is ignored, as under `nohup`.
pub fn ignores_hangup() -> bool {
    // SAFETY: zeros are a valid `sigaction`, and without a new action the call only fills it in.
    #[allow(unsafe_code)]
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

/// How many file descriptors this process may have open.
pub fn open_file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises that limit as far as possible.
pub fn raise_open_file_limit() -> io::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = lower_of(limit.maximum, system().open_file_ceiling());
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// The value to which [`raise_open_file_limit`] raises it.
pub fn max_open_file_limit() -> u64 {
    lower_of(getrlimit(Resource::Nofile).maximum, system().open_file_ceiling()).unwrap_or(u64::MAX)
}

/// `None` is unlimited.
fn lower_of(first: Option<u64>, second: Option<u64>) -> Option<u64> {
    first.into_iter().chain(second).min()
}

/// The user whose permissions this process has.
pub fn effective_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Makes this process, which is root, continue as a user and a group for good. It keeps its other
/// groups, by which Kubernetes grants access to volumes.
#[allow(unsafe_code)]
pub fn become_user((user, group): (u32, u32)) -> io::Result<()> {
    // rustix's calls would change only this thread.
    // SAFETY: the calls take only numbers.
    unsafe { check(libc::setgid(group)).and_then(|()| check(libc::setuid(user))) }?;
    // The change has hidden this process from that user, whose commands look for it in `/proc`.
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable)?;
    Ok(())
}

/// Runs `work` with the permissions of a user and a group, and then returns to being root. No other
/// thread may use a file meanwhile.
#[allow(unsafe_code)]
pub fn as_user<T>((user, group): (u32, u32), work: impl FnOnce() -> T) -> io::Result<T> {
    let own_group = rustix::process::getegid().as_raw();
    // SAFETY: the calls take only numbers.
    let changed = unsafe { check(libc::setegid(group)).and_then(|()| check(libc::seteuid(user))) };
    let result = changed.map(|()| work());
    // SAFETY: the same.
    unsafe { check(libc::seteuid(0)).and_then(|()| check(libc::setegid(own_group))) }.and(result)
}

/// Tests whether this process may create a file in `directory`, without creating one.
pub fn check_writable(directory: &Path) -> io::Result<()> {
    Ok(accessat(CWD, directory, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)?)
}

/// Converts the result of a libc call that rustix does not wrap.
pub fn check(result: c_int) -> io::Result<()> {
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Invalidates the cached copies of a file's pages, through a temporary mapping.
pub fn invalidate_pages(file: &File) -> io::Result<()> {
    let bytes = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    if bytes == 0 {
        return Ok(());
    }
    // SAFETY: the mapping is new, is never accessed, and is unmapped once.
    #[allow(unsafe_code)]
    unsafe {
        let start = mmap(null_mut(), bytes, ProtFlags::READ, MapFlags::SHARED, file, 0)?;
        let invalidated = msync(start, bytes, MsyncFlags::SYNC | MsyncFlags::INVALIDATE);
        munmap(start, bytes)?;
        Ok(invalidated?)
    }
}

/// A write lock on a whole file.
pub const WRITE_LOCK: libc::flock = libc::flock {
    l_type: libc::F_WRLCK as _,
    l_whence: libc::SEEK_SET as _,
    l_start: 0,
    l_len: 0,
    l_pid: 0,
};

/// Whether a write lock would be refused. `query` is `F_GETLK` or `F_OFD_GETLK`. rustix lacks the
/// latter, and does not expect the process ID -1, which both may report.
pub fn has_conflicting_lock(file: &File, query: c_int) -> io::Result<bool> {
    const UNLOCKED: libc::c_short = libc::F_UNLCK as _;
    let mut lock = WRITE_LOCK;
    // SAFETY: `file` keeps the descriptor open, and both queries write only into `lock`.
    #[allow(unsafe_code)]
    let result = unsafe { libc::fcntl(file.as_raw_fd(), query, &raw mut lock) };
    check(result).map(|()| lock.l_type != UNLOCKED)
}

/// `flock` has no query, so this holds a shared lock for an instant.
pub fn has_exclusive_flock(file: &File) -> io::Result<bool> {
    match file.try_lock_shared() {
        Ok(()) => file.unlock().map(|()| false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

pub fn physical_memory() -> Option<u64> {
    // SAFETY: the call takes a plain number.
    #[allow(unsafe_code)]
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).ok()?.checked_mul(rustix::param::page_size() as u64)
}

pub fn cpu_time() -> Option<Duration> {
    clock_gettime(ClockId::ProcessCPUTime).try_into().ok()
}

pub fn process_stats() -> ProcessStats {
    ProcessStats {
        open_files: std::fs::read_dir("/dev/fd").ok().map(|files| files.count() as u64),
        max_open_files: Some(open_file_limit()),
        max_virtual_bytes: Some(getrlimit(Resource::As).current.unwrap_or(u64::MAX)),
        cpu_time: cpu_time(),
        ..ProcessStats::default()
    }
}
