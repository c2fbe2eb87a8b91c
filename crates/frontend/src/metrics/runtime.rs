//! Go runtime metrics, which dashboards expect. The names are Go's; the help describes what they
//! hold here: Tokio's tasks and threads, and jemalloc's statistics. Garbage collector metrics are
//! zero.

use super::page::Page;
use rusd_config::memory_limit;
use rusd_sys::heap::AllocatorStats;
use tokio::runtime::{Handle, RuntimeMetrics};

pub(super) fn read(page: &mut Page, runtimes: &[Handle]) {
    let sum = |count: fn(&RuntimeMetrics) -> usize| {
        runtimes.iter().map(|runtime| count(&runtime.metrics())).sum::<usize>() as f64
    };
    page.gauge(
        "go_goroutines",
        "Number of asynchronous tasks that currently exist.",
        sum(RuntimeMetrics::num_alive_tasks),
    );
    page.gauge(
        "go_sched_gomaxprocs_threads",
        "Number of threads that run asynchronous tasks.",
        sum(RuntimeMetrics::num_workers),
    );
    page.gauge(
        "go_gc_gomemlimit_bytes",
        "Number of bytes of memory that this process may use.",
        memory_limit::memory_bytes() as f64,
    );
    page.gauges("go_info", "Go version: none, since rusd is not written in Go.")
        .add(&[("version", "none")], 1.0);
    let help = "Which Go version server is running with. 1 for 'server_go_version' label with current \
         version.";
    page.gauges("etcd_server_go_version", help).add(&[("server_go_version", "none")], 1.0);
    if let Some(memory) = AllocatorStats::now() {
        memory_in_use(page, memory);
    }
    go_only(page);
}

fn memory_in_use(page: &mut Page, memory: AllocatorStats) {
    let idle = memory.reserved.saturating_sub(memory.active);
    let released = memory.reserved.saturating_sub(memory.resident);
    let objects = memory.allocations.saturating_sub(memory.deallocations);
    for (name, help, value) in [
        (
            "go_memstats_alloc_bytes",
            "Number of bytes allocated and currently in use.",
            memory.allocated,
        ),
        (
            "go_memstats_heap_alloc_bytes",
            "Number of bytes allocated and currently in use, same as go_memstats_alloc_bytes.",
            memory.allocated,
        ),
        (
            "go_memstats_heap_inuse_bytes",
            "Number of bytes in pages that hold allocations.",
            memory.active,
        ),
        ("go_memstats_heap_idle_bytes", "Number of bytes of idle address space.", idle),
        (
            "go_memstats_heap_released_bytes",
            "Number of bytes of address space that is not resident.",
            released,
        ),
        (
            "go_memstats_heap_sys_bytes",
            "Number of bytes of address space, in use or idle.",
            memory.reserved,
        ),
        ("go_memstats_heap_objects", "Number of live allocations.", objects),
        ("go_memstats_other_sys_bytes", "Number of bytes of allocator metadata.", memory.metadata),
        (
            "go_memstats_sys_bytes",
            "Number of bytes of address space, including allocator metadata.",
            memory.reserved + memory.metadata,
        ),
    ] {
        page.gauge(name, help, value as f64);
    }
    for (name, help, value) in [
        (
            "go_memstats_alloc_bytes_total",
            "Total number of bytes allocated until now, even if released already.",
            memory.allocated_total,
        ),
        ("go_memstats_mallocs_total", "Total number of allocations.", memory.allocations),
        ("go_memstats_frees_total", "Total number of deallocations.", memory.deallocations),
    ] {
        page.count(name, help, value);
    }
}

/// Writes zeros for the metrics that only Go has.
fn go_only(page: &mut Page) {
    page.empty_summary(
        "go_gc_duration_seconds",
        "Garbage collection pauses: none, since rusd has no garbage collector.",
    );
    for name in [
        "go_gc_gogc_percent",
        "go_memstats_buck_hash_sys_bytes",
        "go_memstats_gc_sys_bytes",
        "go_memstats_last_gc_time_seconds",
        "go_memstats_mcache_inuse_bytes",
        "go_memstats_mcache_sys_bytes",
        "go_memstats_mspan_inuse_bytes",
        "go_memstats_mspan_sys_bytes",
        "go_memstats_next_gc_bytes",
        "go_memstats_stack_inuse_bytes",
        "go_memstats_stack_sys_bytes",
    ] {
        page.gauge(name, "Specific to Go; always 0.", 0.0);
    }
}
