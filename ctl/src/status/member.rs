//! Per-member status. The field names are the schema of `-w json` and must not change.

use super::continuous::ContinuousBackup;
use super::inspector::{ProbeResult, Unreachable};
use crate::client::{HttpResponse, NOT_FOR_LEARNERS};
use crate::pb::{self, HashKvResponse, StatusResponse};
use chrono::{DateTime, Utc};
use serde::{Serialize, Serializer};

/// Matches the threshold at which a rusd member starts to warn in its log.
pub const CERTIFICATE_WARN_SECS: i64 = 30 * 24 * 60 * 60;
/// Member ID of an endpoint that is not in a member list.
const UNKNOWN_ID: &str = "0";

/// A member's responses to the second probe.
#[derive(Clone, Debug, Default)]
pub struct Recheck {
    pub status: Option<StatusResponse>,
    pub hash: Option<HashKvResponse>,
    /// The highest commit index seen in the first probe.
    pub committed: u64,
}

/// A member's role in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    Follower,
    Learner,
    /// Added to the cluster, but never started.
    Unstarted,
    /// Unreachable.
    #[default]
    Down,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Unstarted => "unstarted",
            Self::Down => "down",
        }
    }
}

/// A member's status. Unreported values are `null`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Member {
    pub name: String,
    /// In hex, as commands accept it.
    pub id: String,
    pub role: Role,
    pub is_voter: bool,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// The URL that was probed.
    pub endpoint: Option<String>,
    /// Why it is unreachable.
    pub error: Option<String>,
    /// `rusd` or `etcd`.
    pub program: Option<&'static str>,
    /// Its etcd version, or the version it is compatible with.
    pub version: Option<String>,
    pub rusd_version: Option<String>,
    pub revision: Option<i64>,
    pub raft_term: Option<u64>,
    pub raft_applied_index: Option<u64>,
    /// Entries committed a second ago that it has not applied yet.
    pub behind_entries: Option<u64>,
    pub db_size_bytes: Option<u64>,
    pub db_size_in_use_bytes: Option<u64>,
    pub quota_bytes: Option<u64>,
    pub disk_size_bytes: Option<u64>,
    pub disk_free_bytes: Option<u64>,
    /// Free space below which it rejects writes.
    pub disk_low_bytes: Option<u64>,
    /// Expiry of the certificate presented to clients.
    #[serde(serialize_with = "as_time")]
    pub certificate_ends: Option<i64>,
    /// Expiry of the certificate presented to peers.
    #[serde(serialize_with = "as_time")]
    pub peer_certificate_ends: Option<i64>,
    /// The earliest expiry of a CA that it depends on.
    #[serde(serialize_with = "as_time")]
    pub ca_certificate_ends: Option<i64>,
    /// The earliest expiry of a certificate that its clients use.
    #[serde(serialize_with = "as_time")]
    pub client_certificate_ends: Option<i64>,
    /// The clients whose certificates are due for renewal, if the user may know them.
    #[serde(skip)]
    pub expiring_clients: Vec<String>,
    /// Its clock offset from this machine's.
    pub clock_offset_secs: Option<i64>,
    /// KV hash from the last compaction up to a revision that all members have.
    pub hash: Option<Hash>,
    pub alarms: Vec<Alarm>,
    /// Whether its scheduled backups fail; `None` if it has none.
    pub is_backup_failing: Option<bool>,
    /// Its view of the continuous backup; `None` if it has none.
    pub continuous_backup: Option<ContinuousBackup>,
    /// Other errors that it reports.
    pub complaints: Vec<String>,
    #[serde(skip)]
    pub clock: Option<(f64, f64)>,
    /// Whether revision and applied index were the same in both probes.
    #[serde(skip)]
    pub is_still: bool,
    #[serde(skip)]
    pub has_leader: bool,
    /// Hex IDs of the peers it is connected to.
    #[serde(skip)]
    pub connected: Vec<String>,
    #[serde(skip)]
    pub is_downgraded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Hash {
    pub hash: u32,
    pub revision: i64,
    pub compact_revision: i64,
}

/// An alarm listed by a member; it may concern another member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Alarm {
    pub name: String,
    /// ID of the affected member; empty if unknown.
    pub member_id: String,
}

impl Member {
    /// The version of its binary, which is what an upgrade changes.
    pub fn own_version(&self) -> Option<&str> {
        self.rusd_version.as_deref().or(self.version.as_deref())
    }

    pub fn new(
        listed: &pb::Member,
        seen: &Result<ProbeResult, Unreachable>,
        recheck: Recheck,
    ) -> Self {
        let mut member = Self {
            name: listed.name.clone(),
            id: format!("{:x}", listed.id),
            is_voter: !listed.is_learner,
            peer_urls: listed.peer_ur_ls.clone(),
            client_urls: listed.client_ur_ls.clone(),
            ..Self::default()
        };
        match seen {
            Ok(seen) => member.read(seen, recheck),
            Err(unreachable) => {
                let is_unstarted = listed.name.is_empty() && listed.client_ur_ls.is_empty();
                member.role = if is_unstarted { Role::Unstarted } else { Role::Down };
                member.error = Some(if is_unstarted {
                    "added but never started".into()
                } else {
                    unreachable.why.clone()
                });
                member.certificate_ends = unreachable.certificate_ends;
                member.endpoint =
                    Some(unreachable.endpoint.clone()).filter(|endpoint| !endpoint.is_empty());
            }
        }
        if member.name.is_empty() {
            let unnamed =
                member.endpoint.iter().chain(&member.client_urls).chain(&member.peer_urls).next();
            member.name = unnamed.cloned().unwrap_or_else(|| member.id.clone());
        }
        member
    }

    pub fn is_reachable(&self) -> bool {
        !matches!(self.role, Role::Down | Role::Unstarted)
    }

    fn read(&mut self, seen: &ProbeResult, recheck: Recheck) {
        match seen.id().map(|id| format!("{id:x}")) {
            Some(id) if self.id == UNKNOWN_ID => self.id = id,
            Some(id) if self.id != id => {
                self.complaints.push(format!("its client URL points to another member, {id}"))
            }
            _ => {}
        }
        self.endpoint = Some(seen.endpoint.clone());
        self.read_metrics(&seen.page);
        self.certificate_ends = seen.certificate_ends.or(self.certificate_ends);
        self.clock = seen.clock;
        // `Date` has whole seconds, so report 0 if that is within the bounds.
        self.clock_offset_secs =
            seen.clock.map(|(least, most)| 0f64.max(least).min(most).round() as i64);
        match &seen.status {
            Ok(status) => self.read_status(status, recheck),
            // A learner issues no tokens, and no other endpoint was given.
            Err(why) if why.is(NOT_FOR_LEARNERS) => {}
            // Authentication needs a leader.
            Err(why) if why.is_unanswered() && !self.has_leader => {}
            Err(why) => self.complaints.push(why.reason()),
        }
    }

    pub fn read_metrics(&mut self, page: &HttpResponse) {
        let size =
            |name: &str| page.metric(name).filter(|value| *value >= 0.0).map(|value| value as u64);
        let is = |name: &str| page.metric(name) == Some(1.0);
        let is_rusd = page.text.lines().any(|line| line.starts_with("rusd_"));
        self.program = (!page.text.is_empty()).then_some(if is_rusd { "rusd" } else { "etcd" });
        self.role = match () {
            () if is("etcd_server_is_learner") => Role::Learner,
            () if is("etcd_server_is_leader") => Role::Leader,
            () => Role::Follower,
        };
        self.is_voter &= self.role != Role::Learner;
        self.has_leader = is("etcd_server_has_leader");
        self.connected =
            page.labels("etcd_network_active_peers", "Remote").map(str::to_owned).collect();
        self.version = page.label("etcd_server_version").map(str::to_owned);
        self.rusd_version = page.label("rusd_server_version").map(str::to_owned);
        self.revision =
            page.metric("etcd_debugging_mvcc_current_revision").map(|revision| revision as i64);
        self.db_size_bytes = size("etcd_mvcc_db_total_size_in_bytes");
        self.db_size_in_use_bytes = size("etcd_mvcc_db_total_size_in_use_in_bytes");
        self.quota_bytes = size("etcd_server_quota_backend_bytes").filter(|bytes| *bytes > 0);
        self.disk_size_bytes = size("rusd_disk_size_bytes");
        self.disk_free_bytes = size("rusd_disk_free_bytes");
        self.disk_low_bytes = size("rusd_disk_low_bytes");
        self.is_backup_failing = size("rusd_backup_failing").map(|failing| failing > 0);
        self.continuous_backup = ContinuousBackup::read(page);
        let expiry =
            |name: &str| Some(Utc::now().timestamp().saturating_add(page.metric(name)? as i64));
        self.certificate_ends = expiry("rusd_certificate_expiry_seconds{side=\"client\"}");
        self.peer_certificate_ends = expiry("rusd_certificate_expiry_seconds{side=\"peer\"}");
        self.ca_certificate_ends = expiry("rusd_ca_certificate_expiry_seconds");
        self.client_certificate_ends = expiry("rusd_client_certificate_expiry_seconds");
    }

    /// The Status RPC overrides the metrics, which may be a few seconds stale.
    fn read_status(&mut self, status: &StatusResponse, recheck: Recheck) {
        let latest = recheck.status.as_ref().unwrap_or(status);
        let of = |status: &StatusResponse| {
            (status.header.map_or(0, |header| header.revision), status.raft_applied_index)
        };
        let size = |size: i64| u64::try_from(size).ok().filter(|size| *size > 0);
        let member = latest.header.map_or(0, |header| header.member_id);
        self.is_still = recheck.status.is_some() && of(latest) == of(status);
        self.role = match () {
            () if latest.is_learner => Role::Learner,
            () if latest.leader == member && member != 0 => Role::Leader,
            () => Role::Follower,
        };
        self.is_voter = !latest.is_learner;
        self.has_leader = latest.leader != 0;
        self.version = Some(latest.version.clone());
        self.revision = Some(of(latest).0);
        self.raft_term = Some(latest.raft_term);
        self.raft_applied_index = Some(latest.raft_applied_index);
        self.behind_entries = Some(recheck.committed.saturating_sub(latest.raft_applied_index));
        self.db_size_bytes = size(latest.db_size).or(self.db_size_bytes);
        self.db_size_in_use_bytes = size(latest.db_size_in_use).or(self.db_size_in_use_bytes);
        self.quota_bytes = size(latest.db_size_quota).or(self.quota_bytes);
        self.is_downgraded = latest.downgrade_info.as_ref().is_some_and(|info| info.enabled);
        let hash = recheck.hash;
        self.hash = hash.map(|found| Hash {
            hash: found.hash,
            revision: found.hash_revision,
            compact_revision: found.compact_revision,
        });
        for error in &latest.errors {
            match alarm(error) {
                Some(alarm) => self.alarms.push(alarm),
                // Reported by a cluster-wide check.
                None if error.contains("no leader") => {}
                None => self.complaints.push(error.clone()),
            }
        }
    }
}

/// Parses an alarm from a status error, `memberID:123 alarm:NOSPACE`. Whitespace varies between
/// etcd builds.
fn alarm(text: &str) -> Option<Alarm> {
    let field = |name: &str| text.split_whitespace().find_map(|word| word.strip_prefix(name));
    let member_id = match field("memberID:") {
        Some(id) => format!("{:x}", id.parse::<u64>().ok()?),
        None => String::new(),
    };
    Some(Alarm { name: field("alarm:")?.to_owned(), member_id })
}

fn as_time<S: Serializer>(secs: &Option<i64>, serializer: S) -> Result<S::Ok, S::Error> {
    secs.and_then(rfc3339).serialize(serializer)
}

/// Formats a Unix time as RFC 3339.
fn rfc3339(secs: i64) -> Option<String> {
    Some(DateTime::<Utc>::from_timestamp(secs, 0)?.format("%Y-%m-%dT%H:%M:%SZ").to_string())
}

#[test]
fn alarms_are_read_from_errors() {
    let found = |text| alarm(text).map(|alarm| (alarm.name, alarm.member_id));
    assert_eq!(found("memberID:255 alarm:NOSPACE"), Some(("NOSPACE".into(), "ff".into())));
    assert_eq!(found("memberID:255  alarm:CORRUPT "), Some(("CORRUPT".into(), "ff".into())));
    assert_eq!(found("alarm:CORRUPT"), Some(("CORRUPT".into(), String::new())));
    assert_eq!((found("memberID:x alarm:NOSPACE"), found("etcdserver: no leader")), (None, None));
    assert_eq!(rfc3339(0).as_deref(), Some("1970-01-01T00:00:00Z"));
}
