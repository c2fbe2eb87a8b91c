//! Stub metrics for etcd components that rusd lacks: the v2 store, in which etcd still keeps its
//! members, and the cache of the gRPC proxy. They are always zero, and exist so that queries
//! for them succeed.

use super::page::Page;

pub(super) fn read(page: &mut Page) {
    for (name, help) in [
        ("etcd_debugging_store_expires_total", "Total number of expired keys."),
        (
            "etcd_debugging_store_watch_requests_total",
            "Total number of incoming watch requests (new or reestablished).",
        ),
    ] {
        page.count(name, help, 0);
    }
    for (name, help) in [
        ("etcd_debugging_store_watchers", "Count of currently active watchers."),
        ("etcd_grpc_proxy_cache_hits_total", "Total number of cache hits"),
        ("etcd_grpc_proxy_cache_keys_total", "Total number of keys/ranges cached"),
        ("etcd_grpc_proxy_cache_misses_total", "Total number of cache misses"),
    ] {
        page.gauge(name, help, 0.0);
    }
    page.counters(
        "etcd_debugging_store_reads_total",
        "Total number of reads action by (get/getRecursive), local to this member.",
    )
    .add(&[("action", "getRecursive")], 0);
    let mut writes = page.counters(
        "etcd_debugging_store_writes_total",
        "Total number of writes (e.g. set/compareAndDelete) seen by this member.",
    );
    writes.add(&[("action", "create")], 0);
    writes.add(&[("action", "set")], 0);
}
