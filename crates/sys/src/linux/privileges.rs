//! The limits from which this process is exempt.

use crate::proc_files::{field, read};
use std::sync::LazyLock;

const CAP_IPC_LOCK: u32 = 14;
const CAP_SYS_RESOURCE: u32 = 24;

/// Whether it may use the 5% of a disk that ext4 reserves for root. Like etcd, a server running as
/// root continues on a disk that is full for other users. The result is cached.
///
/// The `resuid` mount option and quotas are not checked: if they deny the space, the headroom
/// cannot be replenished, and the store reports a low disk long before a write fails.
pub fn may_use_reserved_blocks() -> bool {
    static ALLOWED: LazyLock<bool> =
        LazyLock::new(|| is_root(&read("/proc/self/status"), &read("/proc/self/uid_map")));
    *ALLOWED
}

/// Whether it may lock more memory than `RLIMIT_MEMLOCK`.
pub fn may_lock_any_amount() -> bool {
    has_capability(&read("/proc/self/status"), CAP_IPC_LOCK)
}

/// Root means user id 0 or `CAP_SYS_RESOURCE` in the initial user namespace, whose `uid_map` is the
/// identity. `status` lists the real, effective, saved and file system user ids.
fn is_root(status: &str, uid_map: &str) -> bool {
    let is_user_0 = field(status, "Uid:").split_whitespace().nth(3) == Some("0");
    uid_map.split_whitespace().eq(["0", "0", "4294967295"])
        && (is_user_0 || has_capability(status, CAP_SYS_RESOURCE))
}

fn has_capability(status: &str, number: u32) -> bool {
    u64::from_str_radix(field(status, "CapEff:"), 16).is_ok_and(|all| all >> number & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_detected_as_the_kernel_does() {
        let status = |user: u32, capabilities: &str| {
            format!(
                "Name:\trusd\nUid:\t7\t7\t7\t{user}\nGid:\t0\t0\t0\t0\nCapEff:\t{capabilities}\n"
            )
        };
        let first = "         0          0 4294967295\n";
        assert!(is_root(&status(0, "0000000000000000"), first));
        assert!(is_root(&status(1000, "0000000001000000"), first));
        assert!(!is_root(&status(1000, "000001fffeffffff"), first));
        assert!(
            !is_root(&status(0, "000001ffffffffff"), "0 100000 65536\n"),
            "root in a user namespace is unprivileged here"
        );
        assert!(!is_root("", "") && !is_root("Uid:\nCapEff:\tx\n", first));
    }
}
