//! Per-member status. The field names are the schema of `-w json` and must not change.

use super::canary::Canary;
use super::continuous::ContinuousBackup;
use super::page::HttpResponse;
use super::view::{LogEnd, View};
use chrono::{DateTime, Utc};
use rusd_role::MemberRole;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

/// Matches the threshold at which a rusd member starts to warn in its log.
pub const CERTIFICATE_WARN_SECS: i64 = 30 * 24 * 60 * 60;

/// What a member is found to be doing. [`MemberRole`] is what the member list assigns to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    Follower,
    Learner,
    /// Added to the cluster, but never started.
    Unstarted,
    /// It runs, but serves no clients yet, or none from here.
    Unready,
    /// It runs, but in another incarnation, or has left its voters to begin one.
    Left,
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
            Self::Unready => "unready",
            Self::Left => "left",
            Self::Down => "down",
        }
    }
}

/// A [`MemberRole`] in a member's status. An endpoint that no list describes counts as a voter.
#[derive(Clone, Copy, Debug)]
pub struct ListedRole(pub MemberRole);

impl Default for ListedRole {
    fn default() -> Self {
        Self(MemberRole::Voter)
    }
}

impl Serialize for ListedRole {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(Some(3))?;
        fields.serialize_entry("member_role", self.0.name())?;
        fields.serialize_entry("is_voter", &self.0.is_listed_as_voter())?;
        fields.serialize_entry("is_standby", &(self.0 == MemberRole::Standby))?;
        fields.end()
    }
}

/// A member's status. Unreported values are `null`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Member {
    pub name: String,
    /// In hex, as commands accept it.
    pub id: String,
    pub role: Role,
    #[serde(flatten)]
    pub listed: ListedRole,
    /// A standby has every write that is older than this.
    pub standby_lag_secs: Option<f64>,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    /// The URL that was probed.
    pub endpoint: Option<String>,
    /// Whether the operator has named one of its URLs.
    #[serde(skip)]
    pub is_endpoint: bool,
    /// Whether it accepts connections, although it is unreachable.
    #[serde(skip)]
    pub is_port_open: bool,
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
    pub log_end: Option<LogEnd>,
    #[serde(skip)]
    pub committed_index: Option<u64>,
    #[serde(skip)]
    pub view: Option<View>,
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
    /// The side and the problem of TLS files that were replaced since its start.
    #[serde(skip)]
    pub renewal_problems: Vec<(String, String)>,
    /// Its clock offset from this machine's.
    pub clock_offset_secs: Option<i64>,
    /// KV hash from the last compaction up to a revision that all members have.
    pub hash: Option<Hash>,
    pub alarms: Vec<Alarm>,
    /// Whether its scheduled backups fail; `None` if it has none.
    pub is_backup_failing: Option<bool>,
    /// How many of its peers hold another history of the cluster.
    pub history_conflicts: Option<u64>,
    /// Whether a write through it would not commit, although it has a leader.
    pub are_writes_stalled: Option<bool>,
    /// Whether it refuses writes that would not finish in time.
    pub is_overloaded: Option<bool>,
    /// Hex IDs of the members that do not respond to its pings.
    pub unreachable_peers: Vec<String>,
    /// Hex IDs of the members that respond, although it cannot connect to their peer ports.
    pub unreachable_peer_ports: Vec<String>,
    /// Whether it knows that no leader can be elected without all voters.
    #[serde(skip)]
    pub needs_all_voters: bool,
    /// How far back its history reaches, at least.
    pub history_age_secs: Option<u64>,
    /// When its scrub last completed a pass.
    #[serde(serialize_with = "as_time")]
    pub last_scrub: Option<i64>,
    /// Whether the latest pass has left a file damaged or unread; `None` without a scrub.
    pub is_scrub_failing: Option<bool>,
    /// The condition of its state, if that is damaged.
    pub damage: Option<String>,
    /// How much of a peer's state it has fetched.
    pub repair_percent: Option<u64>,
    /// How often it was repaired in the last 24 hours.
    pub recent_repairs: Option<u64>,
    /// Its view of the continuous backup; `None` if it has none.
    pub continuous_backup: Option<ContinuousBackup>,
    /// Its verdict, if it is a canary.
    pub canary: Option<Canary>,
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
    /// Also set for a canary whose verdict was not read, and for one that etcd has made a voter.
    #[serde(skip)]
    pub is_canary: bool,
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

    pub fn member_role(&self) -> MemberRole {
        self.listed.0
    }

    /// Notes that it is a canary, which no member list says.
    pub fn become_canary(&mut self) {
        self.is_canary = true;
        if self.listed.0 == MemberRole::Learner {
            self.listed.0 = MemberRole::Canary;
        }
    }

    /// The incarnation whose peers it accepts, if that is known.
    pub fn incarnation(&self) -> Option<u64> {
        self.view.as_ref().map(|view| view.incarnation).filter(|id| *id != 0)
    }

    /// Whether it has left its voters, and has nothing of the promoted cluster yet.
    pub fn is_waiting(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.is_waiting)
    }

    pub fn is_reachable(&self) -> bool {
        match self.role {
            Role::Leader | Role::Follower | Role::Learner => true,
            Role::Unstarted | Role::Unready | Role::Left | Role::Down => false,
        }
    }

    /// Whether it runs in this incarnation, even if it serves no clients.
    pub fn is_running(&self) -> bool {
        self.is_reachable() || self.role == Role::Unready
    }

    /// Reads what it knows of the other members.
    pub fn read_peers(&mut self, page: &HttpResponse) {
        let ids = |name, label| page.labels(name, label).map(str::to_owned).collect();
        self.connected = ids("etcd_network_active_peers", "Remote");
        self.unreachable_peers = ids("rusd_peer_unreachable", "peer");
        self.unreachable_peer_ports = ids("rusd_peer_port_unreachable", "peer");
        self.needs_all_voters = page.metric("rusd_election_needs_all_voters") == Some(1.0);
    }

    /// The role that a member claims, for want of a member list.
    pub fn own_role(page: &HttpResponse, is_learner: bool) -> MemberRole {
        match Canary::read(page) {
            Some(canary) if canary.is_promoted => MemberRole::Voter,
            Some(_) => MemberRole::Canary,
            None => MemberRole::from_flags(is_learner, false, page.metric(STANDBY_LAG).is_some()),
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
        self.canary = Canary::read(page);
        if self.canary.is_some() {
            self.become_canary();
        }
        self.has_leader = is("etcd_server_has_leader");
        self.read_peers(page);
        let end = size("rusd_log_last_term").zip(size("rusd_log_last_index"));
        self.log_end = end.map(|(term, index)| LogEnd { term, index });
        self.committed_index = size("etcd_server_proposals_committed_total");
        self.standby_lag_secs = standby_lag_secs(page);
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
        self.history_conflicts = size("rusd_history_conflicts");
        self.are_writes_stalled = size("rusd_writes_stalled").map(|stalled| stalled > 0);
        self.is_overloaded = size("rusd_overloaded").map(|overloaded| overloaded > 0);
        self.history_age_secs = size("rusd_history_age_seconds");
        self.last_scrub =
            page.metric("rusd_scrub_last_pass").map(|at| at as i64).filter(|at| *at > 0);
        self.is_scrub_failing = size("rusd_scrub_failing").map(|failing| failing > 0);
        self.damage = page.labels("rusd_damaged", "condition").next().map(String::from);
        let progress = page.metric("rusd_repair_progress_ratio").filter(|_| self.damage.is_some());
        self.repair_percent = progress.map(|ratio| (ratio * 100.0) as u64);
        self.recent_repairs = size("rusd_recent_repairs");
        self.is_backup_failing = size("rusd_backup_failing").map(|failing| failing > 0);
        self.continuous_backup = ContinuousBackup::read(page);
        let labels = |name| page.labels("rusd_certificate_problem", name).map(str::to_owned);
        self.renewal_problems = labels("side").zip(labels("problem")).collect();
        let expiry =
            |name: &str| Some(Utc::now().timestamp().saturating_add(page.metric(name)? as i64));
        self.certificate_ends = expiry("rusd_certificate_expiry_seconds{side=\"client\"}");
        self.peer_certificate_ends = expiry("rusd_certificate_expiry_seconds{side=\"peer\"}");
        self.ca_certificate_ends = expiry("rusd_ca_certificate_expiry_seconds");
        self.client_certificate_ends = expiry("rusd_client_certificate_expiry_seconds");
    }
}

const STANDBY_LAG: &str = "rusd_standby_lag_seconds";

/// The lag on a standby's metrics page, if the standby knows it.
pub fn standby_lag_secs(page: &HttpResponse) -> Option<f64> {
    page.metric(STANDBY_LAG).filter(|secs| secs.is_finite())
}

fn as_time<S: Serializer>(secs: &Option<i64>, serializer: S) -> Result<S::Ok, S::Error> {
    secs.and_then(rfc3339).serialize(serializer)
}

/// Formats a Unix time as RFC 3339.
fn rfc3339(secs: i64) -> Option<String> {
    Some(DateTime::<Utc>::from_timestamp(secs, 0)?.format("%Y-%m-%dT%H:%M:%SZ").to_string())
}

#[test]
fn times_are_in_rfc_3339() {
    assert_eq!(rfc3339(0).as_deref(), Some("1970-01-01T00:00:00Z"));
}
