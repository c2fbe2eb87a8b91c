//! Hides two things that differ between runs and would reach the network: the processor's own
//! entropy, and the name of the run's directory.

use super::to_int;
use crate::original;
use std::ffi::{CStr, c_char, c_int, c_uint, c_void};

/// The working directory, by a name that is the same in every run.
pub const WORKING_DIRECTORY: &CStr = c"/proc/self/cwd";

/// Keeps aws-lc from using the instructions RDRAND, RDSEED and RNDR. Without the second mask for
/// x86, it would also give up all newer instructions, which make a handshake much faster.
pub fn hide_hardware_entropy() {
    for (name, mask) in
        [(c"OPENSSL_ia32cap", c"~0x4000000000000000:~0x40000"), (c"OPENSSL_armcap", c"~0x20000")]
    {
        // SAFETY: both are C strings, and the process has only one thread so far.
        unsafe { libc::setenv(name.as_ptr(), mask.as_ptr(), 1) };
    }
}

/// aws-lc seeds itself from the jitter of the processor's cycle counter. Only in a virtual machine
/// with a generation counter does it use `getrandom` instead, so every host has one, which stays 0.
unsafe fn redirect(path: *const c_char) -> *const c_char {
    if unsafe { CStr::from_ptr(path) } == c"/dev/sysgenid" { c"/dev/zero".as_ptr() } else { path }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn stat(path: *const c_char, stats: *mut libc::stat) -> c_int {
    unsafe { libc::fstatat(libc::AT_FDCWD, redirect(path), stats, 0) }
}

/// Only C code calls it. Rust's files use `open64`.
#[unsafe(no_mangle)]
unsafe extern "C" fn open(path: *const c_char, flags: c_int, mut rest: ...) -> c_int {
    let has_mode = flags & libc::O_CREAT != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE;
    let mode: c_uint = if has_mode { unsafe { rest.next_arg() } } else { 0 };
    to_int(unsafe { real!(libc::SYS_openat, libc::AT_FDCWD, redirect(path), flags, mode) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getcwd(buffer: *mut c_char, bytes: usize) -> *mut c_char {
    let fits = !buffer.is_null() && bytes > WORKING_DIRECTORY.count_bytes();
    assert!(fits, "getcwd with a buffer of {bytes} bytes isn't simulated");
    unsafe { libc::strcpy(buffer, WORKING_DIRECTORY.as_ptr()) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn realpath(path: *const c_char, buffer: *mut c_char) -> *mut c_char {
    type Realpath = unsafe extern "C" fn(*const c_char, *mut c_char) -> *mut c_char;
    let mut directory: [c_char; libc::PATH_MAX as usize] = [0; libc::PATH_MAX as usize];
    let mut resolved = directory;
    unsafe {
        let resolve = std::mem::transmute::<*mut c_void, Realpath>(original(c"realpath"));
        if resolve(c".".as_ptr(), directory.as_mut_ptr()).is_null()
            || resolve(path, resolved.as_mut_ptr()).is_null()
        {
            return std::ptr::null_mut();
        }
        let resolved = CStr::from_ptr(resolved.as_ptr()).to_bytes_with_nul();
        let name = match resolved.strip_prefix(CStr::from_ptr(directory.as_ptr()).to_bytes()) {
            Some(rest @ [b'/' | 0, ..]) => [WORKING_DIRECTORY.to_bytes(), rest].concat(),
            _ => resolved.to_vec(),
        };
        if buffer.is_null() {
            libc::strdup(name.as_ptr().cast())
        } else {
            libc::strcpy(buffer, name.as_ptr().cast())
        }
    }
}
