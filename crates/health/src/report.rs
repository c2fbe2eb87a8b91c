//! Input and output of the health checks: the observed cluster, findings, and suggested commands.

use super::cluster::Cluster;
use super::member::Member;
use rusd_gocompat::{escape_unprintable, shell_quote};
use rusd_role::MemberRole;
use serde::Serialize;
use std::collections::BTreeSet;

/// A problem that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Stable identifier for scripts.
    pub name: &'static str,
    /// Names of the affected members.
    pub members: Vec<String>,
    /// The fault, in the first sentence, and its consequences.
    pub text: String,
    /// Commands to run next.
    pub next: Vec<Step>,
}

impl Finding {
    /// The text, and a line for each step.
    #[must_use]
    pub fn with_steps(&self) -> String {
        self.next
            .iter()
            .fold(escape_unprintable(&self.text), |text, step| format!("{text}\n    {step}"))
    }

    /// Whether writes, data or backups are affected already.
    #[must_use]
    pub fn is_critical(&self) -> bool {
        const CRITICAL: &[&str] = &[
            "history_conflict",
            "canary_promoted",
            "canary_stopped",
            "etcd_diverged",
            "clusters_differ",
            "no_majority",
            "no_leader",
            "must_rejoin",
            "promotion_unfinished",
            "writes_stalled",
            "histories_differ",
            "revisions_differ",
            "backup",
            "continuous_backup",
        ];
        self.name.starts_with("alarm") || CRITICAL.contains(&self.name)
    }
}

/// A suggested command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    /// The member on whose host to run it; `None` for this host.
    pub on: Option<String>,
    /// A shell command.
    pub command: String,
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.on {
            Some(on) => {
                write!(f, "on {}: {}", escape_unprintable(on), escape_unprintable(&self.command))
            }
            None => f.write_str(&escape_unprintable(&self.command)),
        }
    }
}

impl Step {
    pub(crate) fn stop(member: &Member) -> Self {
        let command = format!("systemctl stop {}", member.program.unwrap_or("rusd"));
        Self { on: Some(member.name.clone()), command }
    }
}

/// The connection flags of this invocation, repeated in suggested commands.
#[derive(Clone, Debug, Default)]
pub struct ConnectionArgs {
    /// The flags that name or discover the endpoints, or nothing.
    pub endpoints: String,
    /// The other connection flags, without secrets.
    pub others: String,
    /// Whether the endpoints come from the environment.
    pub has_variable: bool,
}

impl ConnectionArgs {
    /// An etcdctl command for the whole cluster.
    pub fn ctl(&self, args: &str) -> Step {
        Step { on: None, command: format!("rusd ctl{}{} {args}", self.endpoints, self.others) }
    }

    /// One of rusd's own commands, which accept the same flags.
    pub fn rusd(&self, args: &str) -> Step {
        Step { on: None, command: format!("rusd {args}{}{}", self.endpoints, self.others) }
    }

    /// One of rusd's own commands, for these members only. Its flag overrides the environment.
    pub fn rusd_at(&self, members: &[&Member], args: &str) -> Step {
        let urls = endpoints_of(members);
        Step { on: None, command: format!("rusd {args} --endpoints={urls}{}", self.others) }
    }

    /// The command that makes a stopped member a standby of the cluster that has these members.
    pub fn rejoin(&self, serving: &[&Member]) -> Step {
        self.rusd_at(serving, "rejoin --standby --data-dir=DIR")
    }

    /// An etcdctl command for these members only, at the URLs where they responded.
    pub fn ctl_at(&self, members: &[&Member], args: &str) -> Step {
        let urls = endpoints_of(members);
        // etcdctl rejects a flag that is also set in the environment.
        let command = match self.has_variable {
            true => format!("ETCDCTL_ENDPOINTS={urls} rusd ctl{} {args}", self.others),
            false => format!("rusd ctl --endpoints={urls}{} {args}", self.others),
        };
        Step { on: None, command }
    }
}

fn endpoints_of(members: &[&Member]) -> String {
    let urls = members.iter().filter_map(|member| member.endpoint.as_deref());
    shell_quote(Vec::from_iter(urls).join(","))
}

/// The input of the health checks.
pub struct CheckContext<'a> {
    pub cluster: &'a Cluster,
    pub connection: &'a ConnectionArgs,
    pub now_secs: i64,
}

impl CheckContext<'_> {
    pub fn reachable(&self) -> impl Iterator<Item = &Member> {
        self.cluster.members.iter().filter(|member| member.is_reachable())
    }

    /// The reachable members except canaries, whose data and versions don't affect the cluster.
    pub(crate) fn regular(&self) -> impl Iterator<Item = &Member> {
        self.reachable().filter(|member| !member.is_canary)
    }

    /// An etcdctl command for the whole cluster. It avoids the members that refuse changes, and
    /// those of other incarnations.
    pub(crate) fn ctl(&self, args: &str) -> Step {
        let refuses = |member: &Member| match member.member_role() {
            MemberRole::Voter | MemberRole::PendingVoter => member.canary.is_some(),
            // etcdctl passes over a learner, and the endpoints rarely name only that.
            MemberRole::Learner => false,
            MemberRole::Standby => true,
            MemberRole::Canary => member.canary.is_some(),
        };
        let accepting = Vec::from_iter(self.regular().filter(|member| !refuses(member)));
        let is_mixed = self.reachable().any(refuses) || !self.cluster.outsiders.is_empty();
        if is_mixed && !accepting.is_empty() {
            return self.connection.ctl_at(&accepting, args);
        }
        self.connection.ctl(args)
    }

    /// The command that shows the tail of a member's log under systemd.
    pub fn log_of(&self, member: &Member) -> Step {
        let of_peers = |one: &Member| if one.is_canary { Some("etcd") } else { one.program };
        let programs: BTreeSet<&str> = self.reachable().filter_map(of_peers).collect();
        let program = member.program.or_else(|| programs.first().copied()).unwrap_or("rusd");
        Step { on: Some(member.name.clone()), command: format!("journalctl -u {program} -n 20") }
    }
}

pub fn names(members: &[&Member]) -> Vec<String> {
    members.iter().map(|member| member.name.clone()).collect()
}
