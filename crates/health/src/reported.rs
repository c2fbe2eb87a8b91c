//! Runs the health checks on what the caller has observed. A member does this for its web UI: it
//! has no client's credentials, so it asks its peers instead of their client ports.

use super::cluster::Cluster;
use super::continuous::ContinuousBackup;
use super::member::{Alarm, ListedRole, Member, Role};
use super::page::HttpResponse;
use super::report::{CheckContext, ConnectionArgs, Finding};
use super::view::View;
use rusd_role::MemberRole;

/// A cluster as one of its members sees it.
#[derive(Debug, Default)]
pub struct ClusterReport {
    /// All members.
    pub members: Vec<MemberReport>,
    /// 0 if there is no leader.
    pub leader_id: u64,
    /// Whether a linearizable read has just succeeded.
    pub has_quorum: bool,
    /// The name of each alarm, and its member's ID.
    pub alarms: Vec<(String, u64)>,
    /// Assumed for members that do not report their own.
    pub quota_bytes: Option<u64>,
    /// Whether a downgrade is in progress.
    pub is_downgraded: bool,
}

/// An entry of the member list.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct MemberReport {
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub role: MemberRole,
    /// Only the member that reports has one.
    pub view: Option<View>,
    /// `None` if it does not respond.
    pub state: Option<ReportedState>,
}

/// What a member reports about itself.
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct ReportedState {
    /// Prometheus text.
    pub metrics: String,
    pub rusd_version: String,
    pub db_size_bytes: u64,
    pub db_size_in_use_bytes: u64,
    /// Entries committed at least a second earlier that it has not applied.
    pub behind_entries: Option<u64>,
    /// Lower and upper bound of its clock offset, in seconds.
    pub clock: Option<(f64, f64)>,
}

impl ClusterReport {
    /// Runs all checks. The most urgent findings come first.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut members: Vec<Member> = self.members.iter().map(|one| self.member(one)).collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        let has_quorum = self.has_quorum;
        check(&Cluster { members, has_quorum, is_listed: true, ..Cluster::default() })
    }

    fn member(&self, report: &MemberReport) -> Member {
        let id = format!("{:x}", report.id);
        let mut member = Member {
            name: if report.name.is_empty() { id.clone() } else { report.name.clone() },
            id,
            listed: ListedRole(report.role),
            view: report.view.clone(),
            client_urls: report.client_urls.clone(),
            peer_urls: report.peer_urls.clone(),
            ..Member::default()
        };
        let Some(state) = &report.state else {
            let role = if report.name.is_empty() { Role::Unstarted } else { Role::Down };
            return Member { role, error: Some("no response on its peer URL".into()), ..member };
        };
        member.read_metrics(&HttpResponse { text: state.metrics.clone(), date_secs: None });
        let alarm =
            |(name, id): &(String, u64)| Alarm { name: name.clone(), member_id: format!("{id:x}") };
        Member {
            role: match () {
                () if !report.role.is_listed_as_voter() => Role::Learner,
                () if report.id == self.leader_id => Role::Leader,
                () => Role::Follower,
            },
            endpoint: report.client_urls.first().cloned(),
            has_leader: self.leader_id != 0,
            rusd_version: Some(state.rusd_version.clone()),
            db_size_bytes: Some(state.db_size_bytes),
            db_size_in_use_bytes: Some(state.db_size_in_use_bytes),
            quota_bytes: if state.metrics.is_empty() {
                self.quota_bytes
            } else {
                member.quota_bytes
            },
            behind_entries: state.behind_entries,
            clock: state.clock,
            alarms: self.alarms.iter().map(alarm).collect(),
            is_downgraded: self.is_downgraded,
            ..member
        }
    }
}

/// Runs the checks that need only one member's metrics.
#[must_use]
pub fn check_metrics(name: &str, endpoint: Option<String>, page: &HttpResponse) -> Vec<Finding> {
    let mut member = Member { name: name.into(), endpoint, ..Member::default() };
    member.read_metrics(page);
    member.id = page.label("etcd_server_id").unwrap_or_default().to_owned();
    member.listed = ListedRole(Member::own_role(page, member.role == Role::Learner));
    let cluster = Cluster { members: vec![member], has_quorum: true, ..Cluster::default() };
    // One member's metrics say nothing of the quorum.
    check(&cluster).into_iter().filter(|finding| finding.name != "no_answer").collect()
}

/// States what a member's metrics say about the continuous backup, if it has one.
#[must_use]
pub fn describe_continuous_backup(page: &HttpResponse) -> Option<String> {
    Some(ContinuousBackup::read(page)?.to_string())
}

fn check(cluster: &Cluster) -> Vec<Finding> {
    let now_secs = chrono::Utc::now().timestamp();
    CheckContext { cluster, connection: &ConnectionArgs::default(), now_secs }.findings()
}
