//! Health check metrics: outcomes of `/health`, `/livez` and `/readyz`.

use super::page::Page;
use parking_lot::Mutex;
use rusd_storage::measure::Counter;
use std::collections::BTreeMap;

/// Counts the outcomes of the health endpoints.
#[derive(Debug, Default)]
pub struct Health {
    failures: Counter,
    successes: Counter,
    /// By check and endpoint name; added on first use.
    checks: Mutex<BTreeMap<(&'static str, &'static str), CheckStats>>,
}

/// The outcomes of one check.
#[derive(Debug, Default)]
struct CheckStats {
    successes: u64,
    errors: u64,
    passed_last: bool,
}

impl Health {
    /// Counts a response of `/health`.
    pub fn count_health(&self, healthy: bool) {
        if healthy { &self.successes } else { &self.failures }.inc();
    }

    /// Counts one check of an endpoint, `livez` or `readyz`.
    pub fn count_check(&self, page: &'static str, check: &'static str, passed: bool) {
        let mut checks = self.checks.lock();
        let count_check = checks.entry((check, page)).or_default();
        *(if passed { &mut count_check.successes } else { &mut count_check.errors }) += 1;
        count_check.passed_last = passed;
    }

    pub(super) fn read(&self, page: &mut Page) {
        page.counter(
            "etcd_server_health_failures",
            "The total number of failed health checks",
            &self.failures,
        );
        page.counter(
            "etcd_server_health_success",
            "The total number of successful health checks",
            &self.successes,
        );
        let checks = self.checks.lock();
        let mut family =
            page.gauges("etcd_server_healthcheck", "The result of each kind of healthcheck.");
        for ((check, path), count_check) in checks.iter() {
            family.add(
                &[("name", check), ("type", path)],
                f64::from(u8::from(count_check.passed_last)),
            );
        }
        drop(family);
        let mut family = page.counters(
            "etcd_server_healthchecks_total",
            "The total number of each kind of healthcheck.",
        );
        for ((check, path), count_check) in checks.iter() {
            for (status, count) in
                [("error", count_check.errors), ("success", count_check.successes)]
            {
                if count > 0 {
                    family.add(&[("name", check), ("status", status), ("type", path)], count);
                }
            }
        }
    }
}
