//! What the system grants the process: open files and memory.

use super::patient::Patient;
use super::{Finding, size};
use crate::allowance;

/// Each client takes a file, and a member needs some hundreds itself.
const FILES_ADVISED: u64 = 4096;
/// Below this a member serves nobody for long.
const FILES_MIN: u64 = 256;
/// An empty member takes 20 MB, and answers under way take a share of the rest.
const MEMORY_ADVISED: u64 = 256 << 20;

/// Looks at the limits of the running member or, if there is none, at those that this process has.
pub fn check(patient: &Patient) -> Vec<Finding> {
    let of_running = patient.runs.as_ref().and_then(|process| process.open_files_max());
    let files = of_running.or_else(open_files_max).unwrap_or(FILES_ADVISED);
    let memory = allowance::memory_bytes();
    let mut findings = Vec::new();
    if files < FILES_ADVISED {
        let text = format!("the open file limit is only {files}, and each client connection uses one");
        let next = "`ulimit -Hn 65536` before starting, or LimitNOFILE=65536 in the systemd unit";
        findings.push(if files < FILES_MIN { Finding::wrong(text, next) } else { Finding::look(text, next) });
    }
    if memory < MEMORY_ADVISED {
        let text = format!("the memory limit is only {}; large responses will be rejected", size(memory));
        findings.push(Finding::look(text, format!("give the host or container at least {}", size(MEMORY_ADVISED))));
    }
    if findings.is_empty() {
        findings.push(Finding::ok(format!("{files} open files and {} of memory", size(memory))));
    }
    findings
}

/// The limit up to which a member raises its own.
fn open_files_max() -> Option<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call gets a valid pointer to an rlimit of ours and keeps nothing.
    #[allow(unsafe_code)]
    let is_told = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } == 0;
    is_told.then_some(limit.rlim_max)
}
