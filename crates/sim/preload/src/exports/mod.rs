//! The functions that replace libc's. Variadic ones are defined with their most arguments, which
//! Linux's calling conventions pass in the same registers.

pub mod host;
mod io;
mod names;
mod net;
mod paths;
mod process;

use crate::SysResult;

/// Converts a result to C's convention: -1, with the error in `errno`.
fn to_c(result: SysResult) -> isize {
    result.map_or_else(
        |errno| {
            // SAFETY: the location belongs to this thread.
            unsafe { *libc::__errno_location() = errno };
            -1
        },
        |value| value as isize,
    )
}

fn to_int(result: SysResult) -> std::ffi::c_int {
    to_c(result) as std::ffi::c_int
}
