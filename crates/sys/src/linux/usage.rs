//! The resources that this process uses, from `/proc`.

use crate::ProcessStats;
use crate::proc_files::{field, parse, read, soft_limit};
use procfs_core::process::{Io, Limits, Stat};
use std::sync::LazyLock;
use std::time::Duration;

/// The unit of process times in `/proc` (`USER_HZ`), regardless of the kernel's tick rate.
const TICK_MILLIS: u64 = 10;

/// Since the Unix epoch. Cached, because the file is slow to read on large machines.
static BOOT_TIME: LazyLock<Option<Duration>> =
    LazyLock::new(|| field(&read("/proc/stat"), "btime ").parse().ok().map(Duration::from_secs));

pub fn process_stats() -> ProcessStats {
    let mut stats = ProcessStats::default();
    if let Some(limits) = parse::<Limits>("/proc/self/limits") {
        stats.max_open_files = Some(soft_limit(&limits.max_open_files));
        stats.max_virtual_bytes = Some(soft_limit(&limits.max_address_space));
    }
    stats.open_files = std::fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64);
    if let Some(stat) = parse::<Stat>("/proc/self/stat") {
        stats.cpu_time = Some(ticks(stat.utime + stat.stime));
        stats.virtual_bytes = Some(stat.vsize);
        stats.threads = stat.num_threads.try_into().ok();
        stats.start_time = BOOT_TIME.map(|boot| boot + ticks(stat.starttime));
    }
    let traffic = read("/proc/self/net/netstat");
    stats.network_bytes = octets(&traffic, "InOctets").zip(octets(&traffic, "OutOctets"));
    stats
}

pub fn cpu_time() -> Option<Duration> {
    parse::<Stat>("/proc/self/stat").map(|stat| ticks(stat.utime + stat.stime))
}

pub fn disk_io_bytes() -> Option<u64> {
    parse::<Io>("/proc/self/io").map(|io| io.read_bytes + io.write_bytes)
}

pub fn resident_bytes(status: &str) -> Option<u64> {
    field(status, "VmRSS:").strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

fn ticks(count: u64) -> Duration {
    Duration::from_millis(count.saturating_mul(TICK_MILLIS))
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
    fn memory_and_traffic_are_parsed() {
        assert_eq!(resident_bytes("VmPeak:\t 9 kB\nVmRSS:\t   20 kB\n"), Some(20480));
        let netstat =
            "TcpExt: A B\nTcpExt: 1 2\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 70 80\n";
        assert_eq!(
            (octets(netstat, "InOctets"), octets(netstat, "OutOctets"), octets(netstat, "X")),
            (Some(70), Some(80), None)
        );
    }
}
