//! The verdict of a canary: a rusd that follows an etcd cluster as a learner. The field names are
//! the schema of `-w json` and must not change.

use super::page::HttpResponse;
use rusd_gocompat::iec_bytes;
use serde::Serialize;

/// What a canary has found since its start.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Canary {
    /// Revisions that it applied from etcd's log, as opposed to those of snapshots.
    pub applied_revisions: u64,
    /// Hash comparisons that matched.
    pub hash_matches: u64,
    /// The highest revision among them.
    pub matched_revision: Option<i64>,
    /// Set once it has stopped serving.
    pub stop: Option<CanaryStop>,
    /// Whether it was made a voter.
    pub is_promoted: bool,
    /// Whether a comparison is overdue.
    pub is_unverified: bool,
    /// Hex IDs of the etcd members that differ from both the canary and another etcd.
    pub diverged_members: Vec<String>,
    /// What the canary uses.
    pub usage: Usage,
    /// The role and name of the member that `etcd_usage` describes.
    pub etcd_member: Option<String>,
    /// What that member uses.
    pub etcd_usage: Usage,
}

/// Where and why a canary stopped serving.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CanaryStop {
    /// The revision whose hash differs, or the last one before an unknown entry.
    pub revision: i64,
    /// Whether the cause is a hash, rather than an entry.
    pub is_mismatch: bool,
}

/// The resources that a member uses. `None` if they cannot be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Usage {
    /// The average, over the same time for both members.
    pub cpu_cores: Option<f64>,
    /// Resident memory.
    pub memory_bytes: Option<u64>,
    /// The size of the database files.
    pub disk_bytes: Option<u64>,
}

impl Canary {
    /// Reads a member's metrics; `None` if it is no canary.
    pub fn read(page: &HttpResponse) -> Option<Self> {
        let metric = |name: &str| page.metric(&format!("rusd_canary_{name}"));
        let stop = |cause: &str| {
            let revision = metric(&format!("stopped_revision{{cause=\"{cause}\"}}"))? as i64;
            Some(CanaryStop { revision, is_mismatch: cause == "mismatch" })
        };
        let usage = |program: &str| {
            let figure = |name: &str| metric(&format!("{name}{{program=\"{program}\"}}"));
            Usage {
                cpu_cores: figure("cpu_cores"),
                memory_bytes: figure("memory_bytes").map(|bytes| bytes as u64),
                disk_bytes: figure("disk_bytes").map(|bytes| bytes as u64),
            }
        };
        let diverged = page.labels("rusd_canary_etcd_diverged", "member_id");
        Some(Self {
            applied_revisions: metric("applied_revisions_total")? as u64,
            hash_matches: metric("hash_matches_total")? as u64,
            matched_revision: metric("matched_revision").map(|revision| revision as i64),
            stop: stop("mismatch").or_else(|| stop("unknown_entry")),
            is_promoted: metric("promoted") == Some(1.0),
            is_unverified: metric("unverified") == Some(1.0),
            diverged_members: diverged.map(str::to_owned).collect(),
            usage: usage("rusd"),
            etcd_member: page.label("rusd_canary_etcd_member").map(str::to_owned),
            etcd_usage: usage("etcd"),
        })
    }

    /// The verdict in one line.
    pub fn summary(&self) -> String {
        let stop = self.stop.map(|stop| format!("stopped at revision {}; ", stop.revision));
        let last = self.matched_revision.map(|revision| format!(" (last at revision {revision})"));
        let count = |count, noun| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        format!(
            "{}{} applied, {} matched{} since its start",
            stop.unwrap_or_default(),
            count(self.applied_revisions, "revision"),
            count(self.hash_matches, "hash comparison"),
            last.unwrap_or_default()
        )
    }

    /// The heading of etcd's figures.
    pub fn etcd_heading(&self) -> String {
        format!("etcd {}", self.etcd_member.as_deref().unwrap_or("follower"))
    }

    /// Rows of a resource's name, the canary's figure and etcd's.
    pub fn figures(&self) -> [[String; 3]; 3] {
        let row = |name: &str, figure: fn(Usage) -> Option<String>| {
            let cell = |usage| figure(usage).unwrap_or_else(|| "unknown".to_owned());
            [name.to_owned(), cell(self.usage), cell(self.etcd_usage)]
        };
        [
            row("CPU", |usage| usage.cpu_cores.map(|cores| format!("{:.1}%", cores * 100.0))),
            row("Memory", |usage| usage.memory_bytes.map(iec_bytes)),
            row("Disk", |usage| usage.disk_bytes.map(iec_bytes)),
        ]
    }

    /// How to read the figures.
    pub fn note(&self) -> String {
        let unread = " The canary has not read /metrics at an etcd follower's client URL.";
        format!(
            "Their client load differs: the canary applies every write, but etcd also serves your \
             clients. Disk is the size of the database files, without reserved space; only rusd's \
             include the Raft log.{}",
            if self.etcd_member.is_none() { unread } else { "" }
        )
    }
}
