//! `--memory-mlock`: locks the member's memory with `mlockall`, so that it is never swapped out.

use std::io;

/// The number of the capability to lock any amount of memory (CAP_IPC_LOCK).
const IPC_LOCK: u32 = 14;

/// Locks all current and future memory of this process. Pages are locked when they are first used.
///
/// # Errors
/// RLIMIT_MEMLOCK is finite. The member would crash at that limit, so nothing is locked.
pub fn lock() -> io::Result<()> {
    if !raise_limit() && !has_capability() {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the memory that may be locked is limited (ulimit -l)",
        ));
    }
    // SAFETY: the call takes plain numbers.
    #[allow(unsafe_code)]
    let locked =
        unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    if locked == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn raise_limit() -> bool {
    let limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: libc::RLIM_INFINITY };
    // SAFETY: the call gets a valid pointer to an rlimit of ours and keeps nothing.
    #[allow(unsafe_code)]
    let raised = unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &raw const limit) };
    raised == 0
}

fn has_capability() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    effective
        .and_then(|text| u64::from_str_radix(text.trim(), 16).ok())
        .is_some_and(|all| all >> IPC_LOCK & 1 == 1)
}
