//! Reading, writing and syncing, on any kind of descriptor.

use super::host::WORKING_DIRECTORY;
use super::paths::{recorded, resolve};
use super::{to_c, to_int};
use crate::directories::Directories;
use crate::disk::{BLOCK_BYTES, CAPACITY_BYTES};
use crate::scheduler::Wait;
use crate::{SysResult, kernel, threads};
use libc::iovec;
use rusd_sim::protocol::{NEVER, RESOLV_CONF};
use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::slice;

fn is_simulated_socket(fd: c_int) -> bool {
    kernel::try_with(|kernel| kernel.sockets.owns(fd)) == Some(true)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: c_uint) -> c_int {
    let name = unsafe { CStr::from_ptr(path) }.to_bytes();
    // These describe the real machine, which must not influence a run.
    let is_hidden = [&b"/proc/"[..], b"/sys/", b"/etc/"].iter().any(|top| name.starts_with(top));
    if name == b"/etc/resolv.conf" {
        let own = CString::new(format!("../{RESOLV_CONF}")).expect("it has no zero");
        return unsafe { open64(own.as_ptr(), flags, mode) };
    }
    let directory = WORKING_DIRECTORY.to_bytes();
    let is_own = name.starts_with(directory) || directory.starts_with(name);
    if is_hidden && !is_own && kernel::try_with(|_| ()).is_some() {
        return to_int(Err(libc::ENOENT));
    }
    // Not every real file system has direct I/O, and the sync of `O_DSYNC` is simulated.
    let real_flags = flags & !(libc::O_DIRECT | libc::O_SYNC);
    let creates = flags & libc::O_CREAT != 0;
    let opened = recorded(
        |_| {
            creates
                .then(|| Directories::before_create(&unsafe { resolve(libc::AT_FDCWD, path) }))?
        },
        || unsafe { real!(libc::SYS_openat, libc::AT_FDCWD, path, real_flags, mode) },
    );
    to_int(opened.inspect(|fd| {
        kernel::try_with(|kernel| kernel.files.open(*fd as c_int, flags));
    }))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn close(fd: c_int) -> c_int {
    kernel::try_with(|kernel| {
        kernel.files.close(fd);
        kernel.on_sockets(|sockets| sockets.close(fd));
    });
    to_int(unsafe { real!(libc::SYS_close, fd) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fcntl(fd: c_int, command: c_int, argument: usize) -> c_int {
    let result = unsafe { real!(libc::SYS_fcntl, fd, command, argument) };
    if let (libc::F_DUPFD | libc::F_DUPFD_CLOEXEC, Ok(copy)) = (command, result) {
        kernel::try_with(|kernel| {
            kernel.files.duplicate(fd, copy as c_int);
            kernel.sockets.duplicate(fd, copy as c_int);
        });
    }
    to_int(result)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn read(fd: c_int, buffer: *mut c_void, bytes: usize) -> isize {
    if !is_simulated_socket(fd) {
        return to_c(unsafe { real!(libc::SYS_read, fd, buffer, bytes) });
    }
    let buffer = unsafe { slice::from_raw_parts_mut(buffer.cast(), bytes) };
    to_c(kernel::with(|kernel| kernel.on_sockets(|sockets| sockets.read(fd, buffer))))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn recv(fd: c_int, buffer: *mut c_void, bytes: usize, flags: c_int) -> isize {
    assert_eq!(flags, 0, "the flags of recv aren't simulated");
    unsafe { read(fd, buffer, bytes) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, buffer: *const c_void, bytes: usize) -> isize {
    to_c(write_to(fd, unsafe { slice::from_raw_parts(buffer.cast(), bytes) }, None))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, buffer: *const u8, bytes: usize, offset: u64) -> isize {
    to_c(write_to(fd, unsafe { slice::from_raw_parts(buffer, bytes) }, Some(offset)))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(fd: c_int, buffer: *mut u8, bytes: usize, offset: i64) -> isize {
    if kernel::try_with(|kernel| kernel.files.fails_reads()) == Some(true) {
        return to_c(Err(libc::EIO));
    }
    to_c(unsafe { real!(libc::SYS_pread64, fd, buffer, bytes, offset) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn send(fd: c_int, buffer: *const c_void, bytes: usize, _: c_int) -> isize {
    unsafe { write(fd, buffer, bytes) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn writev(fd: c_int, parts: *const iovec, count: c_int) -> isize {
    let mut bytes = Vec::new();
    for part in unsafe { slice::from_raw_parts(parts, count as usize) } {
        bytes.extend_from_slice(unsafe {
            slice::from_raw_parts(part.iov_base.cast(), part.iov_len)
        });
    }
    to_c(write_to(fd, &bytes, None))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sendmsg(fd: c_int, message: *const libc::msghdr, _: c_int) -> isize {
    unsafe { writev(fd, (*message).msg_iov, (*message).msg_iovlen as c_int) }
}

fn write_to(fd: c_int, bytes: &[u8], offset: Option<u64>) -> SysResult {
    if is_simulated_socket(fd) {
        let result = kernel::with(|kernel| kernel.on_sockets(|sockets| sockets.write(fd, bytes)));
        threads::preempt();
        return result;
    }
    let is_log = fd == libc::STDOUT_FILENO || fd == libc::STDERR_FILENO;
    if is_log && kernel::try_with(|kernel| kernel.log(bytes.to_vec())).is_some() {
        return Ok(bytes.len());
    }
    let flags = kernel::try_with(|kernel| kernel.files.flags(fd)).flatten();
    if let Some(flags) = flags {
        threads::preempt();
        let whence = if flags & libc::O_APPEND == 0 { libc::SEEK_CUR } else { libc::SEEK_END };
        let position = || unsafe { real!(libc::SYS_lseek, fd, 0, whence) }.map(|at| at as u64);
        let offset = offset.map_or_else(position, Ok)?;
        kernel::with(|kernel| kernel.files.before_write(fd, offset, bytes.len() as u64))?;
    }
    let written = match offset {
        Some(at) => unsafe { real!(libc::SYS_pwrite64, fd, bytes.as_ptr(), bytes.len(), at) },
        None => unsafe { real!(libc::SYS_write, fd, bytes.as_ptr(), bytes.len()) },
    }?;
    if flags.is_some_and(|flags| flags & libc::O_DSYNC != 0) {
        sync(fd)?;
    }
    Ok(written)
}

fn sync(fd: c_int) -> SysResult {
    let (sequence, duration) = kernel::with(|kernel| kernel.files.begin_sync());
    threads::sleep(duration);
    while kernel::with(|kernel| kernel.files.is_hung()) {
        threads::block(Wait::Disk, NEVER);
    }
    kernel::with(|kernel| kernel.files.end_sync(fd, sequence))
}

#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    to_int(sync(fd))
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    to_int(sync(fd))
}

/// Makes nothing durable, as on a disk with a write cache.
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(_: c_int, _: i64, _: i64, _: c_uint) -> c_int {
    threads::preempt();
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ftruncate64(fd: c_int, bytes: u64) -> c_int {
    kernel::try_with(|kernel| kernel.files.truncate(fd, bytes));
    to_int(unsafe { real!(libc::SYS_ftruncate, fd, bytes) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fallocate(fd: c_int, mode: c_int, offset: u64, bytes: u64) -> c_int {
    let reserved = kernel::with(|kernel| kernel.files.reserve(fd, offset + bytes));
    to_int(reserved.and_then(|()| unsafe { real!(libc::SYS_fallocate, fd, mode, offset, bytes) }))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn statfs(path: *const c_char, stats: *mut libc::statfs) -> c_int {
    to_int(unsafe { real!(libc::SYS_statfs, path, stats) }.inspect(|_| {
        let stats = unsafe { &mut *stats };
        let free_blocks = kernel::with(|kernel| kernel.files.free_bytes()) / BLOCK_BYTES;
        stats.f_type = libc::EXT4_SUPER_MAGIC;
        (stats.f_bsize, stats.f_frsize) = (BLOCK_BYTES as _, BLOCK_BYTES as _);
        stats.f_blocks = CAPACITY_BYTES / BLOCK_BYTES;
        (stats.f_bfree, stats.f_bavail) = (free_blocks, free_blocks);
    }))
}

/// The name that rustix calls.
#[unsafe(no_mangle)]
unsafe extern "C" fn fallocate64(fd: c_int, mode: c_int, offset: u64, bytes: u64) -> c_int {
    unsafe { fallocate(fd, mode, offset, bytes) }
}

/// The name that rustix calls. On a 64-bit system both structs are the same.
#[unsafe(no_mangle)]
unsafe extern "C" fn statfs64(path: *const c_char, stats: *mut libc::statfs64) -> c_int {
    unsafe { statfs(path, stats.cast()) }
}
