//! The verdict of a canary. Figures that it cannot read are omitted.

use super::page::Page;
use rusd_health::{Canary, Usage};
use rusd_server::{Server, verdict};

pub(super) fn read(page: &mut Page, server: &Server) {
    let Some(canary) = verdict::report(server) else { return };
    let help = "Revisions applied from etcd's log.";
    page.count("rusd_canary_applied_revisions_total", help, canary.applied_revisions);
    let help = "Hash comparisons with etcd that matched.";
    page.count("rusd_canary_hash_matches_total", help, canary.hash_matches);
    if let Some(revision) = canary.matched_revision {
        let help = "The highest revision whose hash matched.";
        page.gauge("rusd_canary_matched_revision", help, revision as f64);
    }
    for (name, help, is_set) in [
        ("rusd_canary_stopped", "Whether it has stopped serving.", canary.stop.is_some()),
        ("rusd_canary_promoted", "Whether it was made a voter.", canary.is_promoted),
        ("rusd_canary_unverified", "Whether a hash comparison is overdue.", canary.is_unverified),
    ] {
        page.gauge(name, help, f64::from(u8::from(is_set)));
    }
    if let Some(stop) = canary.stop {
        let cause = if stop.is_mismatch { "mismatch" } else { "unknown_entry" };
        page.gauges("rusd_canary_stopped_revision", "The revision at which it stopped serving.")
            .add(&[("cause", cause)], stop.revision as f64);
    }
    if let Some(member) = &canary.etcd_member {
        page.gauges("rusd_canary_etcd_member", "The etcd member whose usage is reported.")
            .add(&[("member", member)], 1.0);
    }
    both(page, &canary, "rusd_canary_cpu_cores", "Average CPU usage.", |usage| usage.cpu_cores);
    both(page, &canary, "rusd_canary_memory_bytes", "Resident memory.", |usage| {
        usage.memory_bytes.map(|bytes| bytes as f64)
    });
    both(page, &canary, "rusd_canary_disk_bytes", "Size of the database files.", |usage| {
        usage.disk_bytes.map(|bytes| bytes as f64)
    });
    let help = "etcd members that differ from both the canary and another etcd.";
    let mut diverged = page.gauges("rusd_canary_etcd_diverged", help);
    for id in &canary.diverged_members {
        diverged.add(&[("member_id", id)], 1.0);
    }
}

fn both(page: &mut Page, canary: &Canary, name: &str, help: &str, read: fn(Usage) -> Option<f64>) {
    let mut family = page.gauges(name, help);
    for (program, usage) in [("rusd", canary.usage), ("etcd", canary.etcd_usage)] {
        if let Some(value) = read(usage) {
            family.add(&[("program", program)], value);
        }
    }
}
