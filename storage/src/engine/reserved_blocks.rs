//! Reserved blocks: whether this process may use the 5% of a disk that ext4 reserves for root. Like
//! etcd, a server running as root continues on a disk that is full for other users.
//!
//! Root means user id 0 or CAP_SYS_RESOURCE in the initial user namespace. The `resuid` mount
//! option and quotas are not checked: if they deny the space, the headroom cannot be replenished,
//! and `headroom` reports a low disk long before a write fails.

use std::sync::LazyLock;

const CAP_SYS_RESOURCE: u32 = 24;

/// Whether this process may use reserved blocks. The result is cached.
pub fn may_use_reserved_blocks() -> bool {
    static ALLOWED: LazyLock<bool> = LazyLock::new(|| {
        let read =
            |name: &str| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        is_root(&read("status"), &read("uid_map"))
    });
    *ALLOWED
}

/// `status` lists the real, effective, saved and file system user ids. The initial namespace's
/// `uid_map` is the identity.
fn is_root(status: &str, uid_map: &str) -> bool {
    let field =
        |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    let is_user_0 = field("Uid:").split_whitespace().nth(3) == Some("0");
    let capabilities = u64::from_str_radix(field("CapEff:").trim(), 16).unwrap_or(0);
    uid_map.split_whitespace().eq(["0", "0", "4294967295"])
        && (is_user_0 || capabilities >> CAP_SYS_RESOURCE & 1 == 1)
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
