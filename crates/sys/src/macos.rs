//! macOS.

// rustix wraps few of these calls.
#![allow(unsafe_code)]

use super::posix::{self, check};
use super::{Mount, ProcessStats, System};
use std::ffi::{OsString, c_char, c_int};
use std::fs::File;
use std::io;
use std::mem::zeroed;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::ptr::null_mut;
use std::time::Duration;

/// The TCP option for how many seconds the other end may keep its window closed.
const PERSIST_TIMEOUT: c_int = 0x40;
/// The TCP option for how many seconds data is retransmitted.
const TCP_RXT_CONNDROPTIME: c_int = 0x80;

pub struct MacOs;

impl System for MacOs {
    /// Not rustix's `fallocate`, which sets the length here.
    fn preallocate(&self, file: &File, end: u64, bytes: u64) -> io::Result<()> {
        // Each call adds to the blocks that the file has, so ask only for the missing ones.
        let missing = (end + bytes).saturating_sub(file.metadata()?.blocks() * 512);
        if missing == 0 {
            return Ok(());
        }
        let mut request = libc::fstore_t {
            // All or nothing, and kept when the file is closed.
            fst_flags: libc::F_ALLOCATEALL | libc::F_ALLOCATEPERSIST,
            fst_posmode: libc::F_PEOFPOSMODE,
            fst_offset: 0,
            fst_length: missing.cast_signed(),
            fst_bytesalloc: 0,
        };
        // SAFETY: `file` keeps the descriptor open, and the call writes only into `request`.
        check(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_PREALLOCATE, &raw mut request) })
    }

    fn open_direct(&self, path: &Path) -> io::Result<File> {
        let file = File::options().write(true).open(path)?;
        rustix::fs::fcntl_nocache(&file, true)?;
        Ok(file)
    }

    /// etcd uses `flock` here, which this kernel's `F_GETLK` reports too.
    fn is_locked(&self, file: &File) -> io::Result<bool> {
        posix::has_conflicting_lock(file, libc::F_GETLK)
    }

    /// Comparing paths would not do: `/Users` is on the data volume, but lies below the read-only
    /// root and is no mount point.
    fn mount_of(&self, path: &Path) -> Option<Mount> {
        let stats = path.ancestors().find_map(|path| rustix::fs::statfs(path).ok())?;
        Some(Mount {
            point: until_nul(&stats.f_mntonname).into(),
            kind: until_nul(&stats.f_fstypename).to_string_lossy().into_owned(),
            is_read_only: stats.f_flags & libc::MNT_RDONLY.cast_unsigned() != 0,
        })
    }

    fn set_stall_timeout(&self, socket: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
        // The kernel converts it to milliseconds, in 32 bits.
        let seconds = timeout.as_millis().min(c_int::MAX as u128 / 2).div_ceil(1000) as c_int;
        for option in [TCP_RXT_CONNDROPTIME, PERSIST_TIMEOUT] {
            // SAFETY: the descriptor is open, and the pointer and size are those of `seconds`.
            check(unsafe {
                libc::setsockopt(
                    socket.as_raw_fd(),
                    libc::IPPROTO_TCP,
                    option,
                    (&raw const seconds).cast(),
                    size_of::<c_int>() as libc::socklen_t,
                )
            })?;
        }
        Ok(())
    }

    fn open_file_ceiling(&self) -> Option<u64> {
        let name = c"kern.maxfilesperproc";
        let mut files: c_int = 0;
        let mut bytes = size_of::<c_int>();
        // SAFETY: the name is a C string, and the call writes at most `bytes` bytes.
        let result = unsafe {
            libc::sysctlbyname(
                name.as_ptr(),
                (&raw mut files).cast(),
                &raw mut bytes,
                null_mut(),
                0,
            )
        };
        check(result).ok()?;
        files.try_into().ok()
    }

    fn resident_bytes(&self) -> Option<u64> {
        Some(task_info()?.ptinfo.pti_resident_size)
    }

    fn disk_io_bytes(&self) -> Option<u64> {
        // SAFETY: the struct holds only integers.
        let mut usage: libc::rusage_info_v2 = unsafe { zeroed() };
        // SAFETY: despite its declared type, the pointer is to the struct of the requested version.
        let result =
            unsafe { libc::proc_pid_rusage(pid(), libc::RUSAGE_INFO_V2, (&raw mut usage).cast()) };
        (result == 0).then_some(usage.ri_diskio_bytesread + usage.ri_diskio_byteswritten)
    }

    fn process_stats(&self) -> ProcessStats {
        let Some(task) = task_info() else { return posix::process_stats() };
        let start_time = Duration::from_secs(task.pbsd.pbi_start_tvsec)
            + Duration::from_micros(task.pbsd.pbi_start_tvusec);
        ProcessStats {
            virtual_bytes: Some(task.ptinfo.pti_virtual_size),
            threads: task.ptinfo.pti_threadnum.try_into().ok(),
            start_time: Some(start_time),
            ..posix::process_stats()
        }
    }
}

fn task_info() -> Option<libc::proc_taskallinfo> {
    // SAFETY: the struct holds only integers.
    let mut info: libc::proc_taskallinfo = unsafe { zeroed() };
    let bytes = size_of_val(&info) as c_int;
    // SAFETY: the call writes at most `bytes` bytes.
    let written = unsafe {
        libc::proc_pidinfo(pid(), libc::PROC_PIDTASKALLINFO, 0, (&raw mut info).cast(), bytes)
    };
    (written == bytes).then_some(info)
}

fn pid() -> c_int {
    std::process::id().cast_signed()
}

fn until_nul(text: &[c_char]) -> OsString {
    let bytes = text.iter().map(|byte| byte.cast_unsigned());
    OsString::from_vec(bytes.take_while(|byte| *byte != 0).collect())
}
