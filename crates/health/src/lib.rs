//! The health checks of `rusd status`, `rusd doctor` and the web UI. They do no I/O: the caller
//! observes a cluster, and gets findings with their remedies.
//!
//! ```text
//! page.rs: metrics -> member.rs, view.rs, cluster.rs: the observed state
//!   -> findings.rs, *_checks.rs, recovery.rs -> report.rs: findings, and the commands to run next
//! ```

mod canary;
mod canary_checks;
mod certificate_checks;
mod cluster;
#[allow(missing_docs)]
mod continuous;
mod continuous_checks;
mod damage_checks;
mod etcd_quota;
mod findings;
#[allow(missing_docs)]
mod member;
mod member_checks;
mod page;
mod peer_checks;
mod recovery;
#[allow(missing_docs)]
mod report;
mod reported;
mod site_checks;
#[allow(missing_docs)]
mod view;

pub use canary::{Canary, CanaryStop, Usage};
pub use certificate_checks::describe_renewal_problem;
pub use cluster::{Cluster, ForeignEndpoint, Quorum, REQUEST_TIMEOUT};
pub use continuous::ContinuousBackup;
pub use continuous_checks::of_cluster as continuous_backup_of;
pub use etcd_quota::EtcdQuota;
pub use member::{Alarm, CERTIFICATE_WARN_SECS, Hash, ListedRole, Member, Role, standby_lag_secs};
pub use member_checks::days;
pub use page::HttpResponse;
pub use recovery::{Advice, Copies};
pub use report::{CheckContext, ConnectionArgs, Finding, Step, names};
pub use reported::{
    ClusterReport, MemberReport, ReportedState, check_metrics, describe_continuous_backup,
};
pub use rusd_role::MemberRole;
pub use view::{LogEnd, Promotion, Switch, View, hex_ids};

/// On `/readyz` of a starting member, these words precede what it waits for.
pub const STARTING: &str = "the member is starting: ";
/// The page on which a member describes itself without a login, even while it starts.
pub const SITES_PATH: &str = "/rusd/sites";
