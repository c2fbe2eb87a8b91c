//! Resource limit checks: open files and memory.

use super::target::Target;
use super::{Finding, size};
use rusd_config::memory_limit;

/// Each client connection uses a file descriptor, and the member itself needs a few hundred.
const RECOMMENDED_OPEN_FILES: u64 = 4096;
/// Below this a member soon runs out of file descriptors.
const MIN_OPEN_FILES: u64 = 256;
/// An empty member uses 20 MB, and in-flight responses get a share of the rest.
const RECOMMENDED_MEMORY_BYTES: u64 = 256 << 20;

/// Checks the limits of the running member, or of this process if no member is running.
pub fn check(target: &Target) -> Vec<Finding> {
    let running_limit = target.running.as_ref().and_then(|process| process.open_files_max());
    let files = running_limit.unwrap_or_else(rusd_sys::max_open_file_limit);
    let memory = memory_limit::memory_bytes();
    let mut findings = Vec::new();
    if files < RECOMMENDED_OPEN_FILES {
        let text =
            format!("the open file limit is only {files}, and each client connection uses one");
        let next = "`ulimit -Hn 65536` before starting, or LimitNOFILE=65536 in the systemd unit";
        findings.push(if files < MIN_OPEN_FILES {
            Finding::error(text, next)
        } else {
            Finding::warning(text, next)
        });
    }
    if memory < RECOMMENDED_MEMORY_BYTES {
        let text =
            format!("the memory limit is only {}; large responses will be rejected", size(memory));
        findings.push(Finding::warning(
            text,
            format!("give the host or container at least {}", size(RECOMMENDED_MEMORY_BYTES)),
        ));
    }
    if findings.is_empty() {
        findings.push(Finding::ok(format!("{files} open files and {} of memory", size(memory))));
    }
    findings
}
