//! Linux.

mod cgroups;
mod extents;
mod mounts;
mod privileges;
mod profiler;
mod usage;

use crate::{DiskSpace, Mount, ProcessStats, Samples, System, posix, proc_files};
use rustix::fs::{Advice, FallocateFlags, IFlags, ioctl_getflags, ioctl_setflags};
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, Rlimit, setrlimit};
use socket2::SockRef;
use std::ffi::c_int;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::Receiver;
use std::time::Duration;

pub struct Linux;

impl System for Linux {
    fn preallocate(&self, file: &File, end: u64, bytes: u64) -> io::Result<()> {
        Ok(rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, end, bytes)?)
    }

    #[allow(unsafe_code)]
    fn write_back(&self, file: &File) -> io::Result<()> {
        let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE
            | libc::SYNC_FILE_RANGE_WRITE
            | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        // SAFETY: the descriptor is open, and the call takes no pointer.
        if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0 {
            return Ok(());
        }
        match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::ENOSYS) => file.sync_data(),
            error => Err(error),
        }
    }

    #[allow(unsafe_code)]
    fn start_write_back(&self, file: &File) {
        // SAFETY: the descriptor is open, and the call takes no pointer.
        unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    }

    fn open_direct(&self, path: &Path) -> io::Result<File> {
        File::options().write(true).custom_flags(libc::O_DIRECT).open(path)
    }

    fn prefer_huge_pages(&self, memory: &memmap2::MmapMut) {
        // A kernel without transparent huge pages refuses, and gives ordinary ones.
        let _ = memory.advise(memmap2::Advice::HugePage);
    }

    fn open_uncached(&self, path: &Path) -> io::Result<File> {
        File::options().read(true).custom_flags(libc::O_DIRECT).open(path)
    }

    fn create_unnamed(&self, directory: &Path) -> io::Result<File> {
        File::options().write(true).mode(0o600).custom_flags(libc::O_TMPFILE).open(directory)
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
    }

    fn drop_page_cache(&self, file: &File) -> io::Result<()> {
        Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
    }

    fn disable_copy_on_write(&self, file: &File) -> bool {
        ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW)).is_ok()
    }

    fn unmapped_ranges(&self, file: &File, length: u64) -> Vec<Range<u64>> {
        extents::unmapped(file, length)
    }

    /// etcd takes an open file description lock here.
    fn is_locked(&self, file: &File) -> io::Result<bool> {
        posix::has_conflicting_lock(file, libc::F_OFD_GETLK)
    }

    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        let stats = rustix::fs::statfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stats.f_frsize as u64);
        // On other file systems root cannot use the difference between the two counts.
        let uses_reserve = stats.f_type as u64 == libc::EXT4_SUPER_MAGIC as u64
            && privileges::may_use_reserved_blocks();
        let free = if uses_reserve { stats.f_bfree } else { stats.f_bavail };
        Ok(DiskSpace { total: bytes(stats.f_blocks), free: bytes(free) })
    }

    fn mount_of(&self, path: &Path) -> Option<Mount> {
        mounts::find(&proc_files::read("/proc/self/mountinfo"), path)
    }

    fn set_stall_timeout(&self, socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
        SockRef::from(&socket).set_tcp_user_timeout(Some(timeout))
    }

    fn abstract_address(&self, name: &[u8]) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(name)
    }

    fn host_name(&self) -> io::Result<String> {
        Ok(fs::read_to_string("/proc/sys/kernel/hostname")?.trim().to_owned())
    }

    fn memory_limit(&self) -> Option<u64> {
        cgroups::memory_limit(Path::new("/"))
    }

    /// Pages are locked when they are first used. The process would crash at a finite limit, so
    /// with one nothing is locked.
    fn lock_memory(&self) -> io::Result<()> {
        let unlimited = Rlimit { current: None, maximum: None };
        if setrlimit(Resource::Memlock, unlimited).is_err() && !privileges::may_lock_any_amount() {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the memory that may be locked is limited (ulimit -l)",
            ));
        }
        Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?)
    }

    fn extra_signals(&self) -> Vec<c_int> {
        std::iter::once(libc::SIGPWR).chain(libc::SIGRTMIN()..=libc::SIGRTMAX()).collect()
    }

    /// This works even after the file was replaced or removed.
    fn executable(&self) -> io::Result<PathBuf> {
        Ok("/proc/self/exe".into())
    }

    fn can_inspect_processes(&self) -> bool {
        true
    }

    fn cpu_time(&self) -> Option<Duration> {
        usage::cpu_time()
    }

    fn resident_bytes(&self) -> Option<u64> {
        usage::resident_bytes(&proc_files::read("/proc/self/status"))
    }

    fn disk_io_bytes(&self) -> Option<u64> {
        usage::disk_io_bytes()
    }

    fn process_stats(&self) -> ProcessStats {
        usage::process_stats()
    }

    fn profile(&self, duration: Duration, cancelled: &Receiver<()>) -> io::Result<Samples> {
        profiler::collect(duration, cancelled)
    }

    fn thread_name(&self, thread: i32) -> Option<String> {
        let name = fs::read_to_string(format!("/proc/self/task/{thread}/comm")).ok()?;
        Some(name.trim_end().to_owned())
    }
}
