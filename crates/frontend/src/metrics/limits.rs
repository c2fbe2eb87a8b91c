//! Metrics of operator-set limits: utilization and rejections.
//!
//! `/metrics` needs no authentication. So keys and users are labelled by the rules of `prefixes.rs`
//! and `client_stats.rs`, and with authentication enabled the utilization of key limits is hidden.
//! Unlabelled limits are aggregated by kind. Cardinality is bounded by
//! `rusd_storage::limits::LIMITS_MAX`.

use super::page::Page;
use rusd_server::Server;
use rusd_storage::command::limit::Kind;
use rusd_watch::client_stats::{ClientStats, LimitExceeded, kind_name};
use std::collections::BTreeMap;

pub(super) fn read(page: &mut Page, server: &Server, callers: &ClientStats) {
    let label_users = server.config.extensive_metrics;
    let auth_enabled = server.state.is_auth_enabled();
    let label_keys = label_users && !auth_enabled;
    let name = |limit: &LimitExceeded| match limit.kind {
        Kind::Size | Kind::Writes if !label_keys => String::new(),
        Kind::User if !label_users => String::new(),
        _ => limit.name.escape_ascii().to_string(),
    };
    let mut refused: BTreeMap<(&str, String), u64> = BTreeMap::new();
    for (limit, count) in callers.refusals.all() {
        *refused.entry((kind_name(limit.kind), name(&limit))).or_default() += count;
    }
    let mut family = page.counters(
        "rusd_limit_refusals_total",
        "Number of requests rejected because a limit was exceeded.",
    );
    refused
        .iter()
        .for_each(|((kind, name), count)| family.add(&[("kind", kind), ("name", name)], *count));
    drop(family);
    let mut shares: BTreeMap<(&str, String), f64> = BTreeMap::new();
    let hidden = |kind| auth_enabled && matches!(kind, Kind::Size | Kind::Writes);
    for used in server.limits.used().iter().filter(|used| !hidden(used.limit.kind)) {
        let share = shares.entry((kind_name(used.limit.kind), name(&used.limit))).or_default();
        *share = share.max(used.used as f64 / used.max.max(1) as f64);
    }
    let help =
        "Utilization of a limit, where 1 is fully used; for unnamed limits, the maximum per kind.";
    let mut family = page.gauges("rusd_limit_used_ratio", help);
    shares
        .iter()
        .for_each(|((kind, name), share)| family.add(&[("kind", kind), ("name", name)], *share));
}
