//! Metrics of the keys that take most space, by how they begin. Whoever reaches the page may read
//! it, also without a password. So it tells of them only with `--metrics=extensive`, and never
//! while there are users.

use super::page::Page;
use crate::callers::{LISTED_MAX, OTHER};
use crate::server::{Server, census};
use rusd_storage::mvcc::Sum;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// What a family tells of a part.
type Figure = fn(&Sum) -> u64;

pub(super) fn read(page: &mut Page, server: &Server) {
    if !server.config.extensive_metrics || server.state.is_auth_enabled() {
        return;
    }
    let mut parts = census::sizes(server);
    parts.sort_by_key(|part| Reverse(part.sum.history));
    // A key and those that begin with its name count together.
    let mut told: BTreeMap<String, Sum> = BTreeMap::new();
    for (place, part) in parts.into_iter().enumerate() {
        let name = if place < LISTED_MAX { part.name.escape_ascii().to_string() } else { OTHER.to_owned() };
        *told.entry(name).or_default() += part.sum;
    }
    let families: [(&str, &str, Figure); 3] = [
        ("rusd_prefix_keys", "Number of keys that begin so, of those that take most space.", |sum| sum.keys as u64),
        ("rusd_prefix_size_bytes", "Bytes of these keys and their values.", |sum| sum.bytes),
        ("rusd_prefix_history_size_bytes", "Bytes of all their changes that compactions have left.", |sum| sum.history),
    ];
    for (name, help, figure) in families {
        let mut family = page.gauges(name, help);
        told.iter().for_each(|(prefix, sum)| family.add(&[("prefix", prefix)], figure(sum) as f64));
    }
}
