//! Process metrics, as exported by Prometheus' Go client. Those that the system lacks are omitted.

use super::page::Page;
use rusd_sys::system;

/// Returns this process's CPU time; 0 if unavailable.
pub(super) fn cpu_micros() -> u64 {
    system().cpu_time().map_or(0, |time| time.as_micros() as u64)
}

/// Returns this process's resident memory; 0 if unavailable.
pub(super) fn resident() -> u64 {
    system().resident_bytes().unwrap_or(0)
}

pub(super) fn read(page: &mut Page) {
    let stats = system().process_stats();
    for (name, help, value) in [
        ("os_fd_used", "The number of used file descriptors.", stats.open_files),
        ("process_open_fds", "Number of open file descriptors.", stats.open_files),
        ("os_fd_limit", "The file descriptor limit.", stats.max_open_files),
        ("process_max_fds", "Maximum number of open file descriptors.", stats.max_open_files),
        (
            "process_virtual_memory_max_bytes",
            "Maximum amount of virtual memory available in bytes.",
            stats.max_virtual_bytes,
        ),
        ("process_virtual_memory_bytes", "Virtual memory size in bytes.", stats.virtual_bytes),
        ("go_threads", "Number of threads.", stats.threads),
        (
            "process_resident_memory_bytes",
            "Resident memory size in bytes.",
            system().resident_bytes(),
        ),
    ] {
        if let Some(value) = value {
            page.gauge(name, help, value as f64);
        }
    }
    if let Some(time) = stats.cpu_time {
        page.counters(
            "process_cpu_seconds_total",
            "Total user and system CPU time spent in seconds.",
        )
        .add_float(&[], time.as_micros() as f64 / 1e6);
    }
    if let Some(time) = stats.start_time {
        page.gauge(
            "process_start_time_seconds",
            "Start time of the process since unix epoch in seconds.",
            time.as_secs_f64(),
        );
    }
    if let Some((received, sent)) = stats.network_bytes {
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
