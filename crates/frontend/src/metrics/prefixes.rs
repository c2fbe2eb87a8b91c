//! Per-prefix metrics for the largest key prefixes. `/metrics` needs no authentication, so they are
//! exported only with `--metrics=extensive`, and never with authentication enabled.

use super::page::Page;
use rusd_server::{Server, prefix_stats};
use rusd_storage::mvcc::KeyTotals;
use rusd_watch::client_stats::{MAX_LISTED, OTHER};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Selects a family's value from a prefix's statistics.
type Selector = fn(&KeyTotals) -> u64;

pub(super) fn read(page: &mut Page, server: &Server) {
    if !server.config.extensive_metrics || server.state.is_auth_enabled() {
        return;
    }
    let mut parts = prefix_stats::sizes(server);
    parts.sort_by_key(|part| Reverse(part.sum.history));
    // A key and the prefix of the same name are summed.
    let mut by_prefix: BTreeMap<String, KeyTotals> = BTreeMap::new();
    for (rank, part) in parts.into_iter().enumerate() {
        let name =
            if rank < MAX_LISTED { part.name.escape_ascii().to_string() } else { OTHER.to_owned() };
        *by_prefix.entry(name).or_default() += part.sum;
    }
    let families: [(&str, &str, Selector); 3] = [
        ("rusd_prefix_keys", "Number of keys with this prefix, for the largest prefixes.", |sum| {
            sum.keys as u64
        }),
        ("rusd_prefix_size_bytes", "Bytes of the live keys and values with this prefix.", |sum| {
            sum.bytes
        }),
        (
            "rusd_prefix_history_size_bytes",
            "Bytes of all uncompacted revisions with this prefix.",
            |sum| sum.history,
        ),
    ];
    for (name, help, select) in families {
        let mut family = page.gauges(name, help);
        by_prefix
            .iter()
            .for_each(|(prefix, sum)| family.add(&[("prefix", prefix)], select(sum) as f64));
    }
}
