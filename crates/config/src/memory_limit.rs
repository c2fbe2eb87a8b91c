//! The process's memory limit: the cgroup limit of its container or systemd unit, or else the
//! host's RAM.

/// Assumed if the system reports nothing.
const FALLBACK_BYTES: u64 = 2 << 30;

/// Returns the memory limit in bytes: the smallest cgroup limit, or the host's RAM.
/// `RUSD_TEST_MEMORY=BYTES` overrides both, so that tests can simulate a small host.
pub fn memory_bytes() -> u64 {
    let configured = std::env::var("RUSD_TEST_MEMORY").ok().and_then(|bytes| bytes.parse().ok());
    configured.or_else(|| rusd_sys::system().memory_limit()).unwrap_or(FALLBACK_BYTES)
}
