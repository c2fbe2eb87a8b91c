//! Process metrics from `/proc`, as exported by Prometheus' Go client. Unavailable ones are
//! omitted.

use super::page::Page;
use std::sync::OnceLock;

/// `USER_HZ`: the unit of process times in `/proc`, regardless of the kernel's tick rate.
const TICKS_PER_SEC: f64 = 100.0;

/// Returns this process's CPU time; 0 if unavailable.
pub(super) fn cpu_micros() -> u64 {
    Usage::of(&read_or_empty("/proc/self/stat")).map_or(0, |usage| (usage.cpu_secs * 1e6) as u64)
}

/// Returns this process's resident memory; 0 if unavailable.
pub(super) fn resident() -> u64 {
    resident_bytes(&read_or_empty("/proc/self/status")).map_or(0, |bytes| bytes as u64)
}

fn read_or_empty(name: &str) -> String {
    std::fs::read_to_string(name).unwrap_or_default()
}

pub(super) fn read(page: &mut Page) {
    let limits = read_or_empty("/proc/self/limits");
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        let open = open.count() as f64;
        page.gauge("os_fd_used", "The number of used file descriptors.", open);
        page.gauge("process_open_fds", "Number of open file descriptors.", open);
    }
    if let Some(limit) = limit(&limits, "Max open files") {
        page.gauge("os_fd_limit", "The file descriptor limit.", limit);
        page.gauge("process_max_fds", "Maximum number of open file descriptors.", limit);
    }
    if let Some(limit) = limit(&limits, "Max address space") {
        page.gauge(
            "process_virtual_memory_max_bytes",
            "Maximum amount of virtual memory available in bytes.",
            limit,
        );
    }
    if let Some(usage) = Usage::of(&read_or_empty("/proc/self/stat")) {
        page.counters(
            "process_cpu_seconds_total",
            "Total user and system CPU time spent in seconds.",
        )
        .add_float(&[], usage.cpu_secs);
        page.gauge(
            "process_virtual_memory_bytes",
            "Virtual memory size in bytes.",
            usage.virtual_bytes,
        );
        page.gauge("go_threads", "Number of threads.", usage.threads);
        if let Some(boot) = boot_time() {
            page.gauge(
                "process_start_time_seconds",
                "Start time of the process since unix epoch in seconds.",
                boot + usage.start_secs,
            );
        }
    }
    if let Some(bytes) = resident_bytes(&read_or_empty("/proc/self/status")) {
        page.gauge("process_resident_memory_bytes", "Resident memory size in bytes.", bytes);
    }
    let traffic = read_or_empty("/proc/self/net/netstat");
    if let (Some(received), Some(sent)) =
        (octets(&traffic, "InOctets"), octets(&traffic, "OutOctets"))
    {
        page.count(
            "process_network_receive_bytes_total",
            "Number of bytes received by the process over the network.",
            received,
        );
        page.count(
            "process_network_transmit_bytes_total",
            "Number of bytes sent by the process over the network.",
            sent,
        );
    }
}

/// Fields of `/proc/self/stat`.
#[derive(Debug, PartialEq)]
struct Usage {
    cpu_secs: f64,
    threads: f64,
    /// Start time, in seconds since boot.
    start_secs: f64,
    virtual_bytes: f64,
}

impl Usage {
    /// The command name is in parentheses, and may itself contain spaces and parentheses. The
    /// fields after it are numbered from 3.
    fn of(stat: &str) -> Option<Self> {
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
        Some(Self {
            cpu_secs: (field(14)? + field(15)?) / TICKS_PER_SEC,
            threads: field(20)?,
            start_secs: field(22)? / TICKS_PER_SEC,
            virtual_bytes: field(23)?,
        })
    }
}

/// Returns the boot time in Unix time. Cached, because the file is slow to read on large machines.
fn boot_time() -> Option<f64> {
    static TIME: OnceLock<Option<f64>> = OnceLock::new();
    *TIME.get_or_init(|| {
        let stat = std::fs::read_to_string("/proc/stat").ok()?;
        stat.lines().find_map(|line| line.strip_prefix("btime ")?.parse().ok())
    })
}

fn resident_bytes(status: &str) -> Option<f64> {
    let kib =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.trim().strip_suffix(" kB")?;
    Some(kib.parse::<f64>().ok()? * 1024.0)
}

/// Returns the soft limit; `u64::MAX` if unlimited.
fn limit(limits: &str, name: &str) -> Option<f64> {
    let soft =
        limits.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?;
    if soft == "unlimited" { Some(u64::MAX as f64) } else { soft.parse().ok() }
}

/// Returns a counter of the whole network namespace, as the Go client does. The file has a line of
/// names followed by a line of values.
fn octets(netstat: &str, name: &str) -> Option<u64> {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let at = lines.next()?.split(' ').position(|known| known == name)?;
    lines.next()?.split(' ').nth(at)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_linux_writes() {
        let limits = "Limit  Soft Limit  Hard Limit  Units\nMax open files  1024  4096  files\nMax \
             address space  unlimited  unlimited  bytes\n";
        assert_eq!(limit(limits, "Max open files"), Some(1024.0));
        assert_eq!(limit(limits, "Max address space"), Some(u64::MAX as f64));
        assert_eq!(limit(limits, "Max nothing"), None);
        let stat = "7 (a b) c) S 1 7 7 0 -1 4194560 9 0 0 0 150 50 0 0 20 0 12 0 300 4096 5 \
             18446744073709551615 1";
        assert_eq!(
            Usage::of(stat),
            Some(Usage { cpu_secs: 2.0, threads: 12.0, start_secs: 3.0, virtual_bytes: 4096.0 })
        );
        assert_eq!(Usage::of("7 (rusd) S 1"), None);
        assert_eq!(resident_bytes("VmPeak:\t 9 kB\nVmRSS:\t   20 kB\n"), Some(20480.0));
        let netstat =
            "TcpExt: A B\nTcpExt: 1 2\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 70 80\n";
        assert_eq!(
            (octets(netstat, "InOctets"), octets(netstat, "OutOctets"), octets(netstat, "X")),
            (Some(70), Some(80), None)
        );
    }
}
