//! Creating, renaming and removing. Each change is recorded, so that a power cut can lose it.

use super::to_int;
use crate::directories::{Change, Directories};
use crate::{SysResult, kernel};
use libc::AT_FDCWD;
use std::ffi::{CStr, OsStr, c_char, c_int, c_uint};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// The path that a call names, relative to the directory `at`.
pub(super) unsafe fn resolve(at: c_int, path: *const c_char) -> PathBuf {
    let path = OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes());
    let directory = (at != AT_FDCWD).then(|| std::fs::read_link(format!("/proc/self/fd/{at}")));
    directory.and_then(Result::ok).unwrap_or_default().join(path)
}

/// Makes a real call, and records the change that `prepare` has described if it succeeds.
pub(super) fn recorded(
    prepare: impl FnOnce(&mut Directories) -> Option<Change>,
    call: impl FnOnce() -> SysResult,
) -> SysResult {
    let change = kernel::try_with(|kernel| prepare(&mut kernel.files.directories)).flatten();
    let result = call();
    // A change that is dropped removes a file, which only the kernel may do unrecorded.
    kernel::try_with(|kernel| match change {
        Some(change) if result.is_ok() => kernel.files.directories.record(change),
        change => drop(change),
    });
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn mkdir(path: *const c_char, mode: c_uint) -> c_int {
    let prepare = |_: &mut _| Directories::before_create(&unsafe { resolve(AT_FDCWD, path) });
    to_int(recorded(prepare, || unsafe { real!(libc::SYS_mkdirat, AT_FDCWD, path, mode) }))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn renameat(
    from_at: c_int,
    from: *const c_char,
    to_at: c_int,
    to: *const c_char,
) -> c_int {
    let prepare = |directories: &mut Directories| unsafe {
        Some(directories.before_rename(&resolve(from_at, from), &resolve(to_at, to)))
    };
    to_int(recorded(prepare, || unsafe { real!(libc::SYS_renameat2, from_at, from, to_at, to, 0) }))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    unsafe { renameat(AT_FDCWD, from, AT_FDCWD, to) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn unlinkat(at: c_int, path: *const c_char, flags: c_int) -> c_int {
    let prepare = |directories: &mut Directories| {
        Some(directories.before_remove(&unsafe { resolve(at, path) }))
    };
    to_int(recorded(prepare, || unsafe { real!(libc::SYS_unlinkat, at, path, flags) }))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    unsafe { unlinkat(AT_FDCWD, path, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rmdir(path: *const c_char) -> c_int {
    unsafe { unlinkat(AT_FDCWD, path, libc::AT_REMOVEDIR) }
}
