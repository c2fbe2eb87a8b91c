//! Cluster health checks, each with the commands to run next. The checks are pure functions of the
//! observed state and send no requests. `rusd status`, `rusd doctor` and the web UI all run them.
//!
//! | file | contents |
//! |---|---|
//! | `report.rs` | the checks' input (`CheckContext`) and output (`Finding`) |
//! | `findings.rs` | the order of the checks, and the cluster-wide ones |
//! | `member_checks.rs` | per-member checks: space, alarms |
//! | `peer_checks.rs` | what the members know of each other |
//! | `site_checks.rs` | promotions, switches and other incarnations |
//! | `recovery.rs` | the copy from which a cluster without a quorum continues |
//! | `certificate_checks.rs`, `continuous_checks.rs` | certificates; the continuous backup |
//! | `canary_checks.rs` | canaries in an etcd cluster |

use super::cluster::Quorum;
use super::member::{Member, Role};
use super::recovery::Copies;
use super::report::{CheckContext, Finding, Step, names};
use super::{member_checks, peer_checks, site_checks};
use rusd_role::MemberRole;
use std::collections::{BTreeMap, BTreeSet};

/// Smaller clock skew is harmless.
const MAX_CLOCK_SKEW_SECS: f64 = 1.0;

impl CheckContext<'_> {
    /// Runs all checks. The most urgent findings come first.
    pub fn findings(&self) -> Vec<Finding> {
        [
            self.foreign(),
            site_checks::history_conflict(self),
            self.quorum_loss(),
            site_checks::unfinished_promotion(self),
            site_checks::rejoins(self),
            site_checks::unfinished_switch(self),
            member_checks::stalls(self),
            member_checks::overloads(self),
            self.down(),
            peer_checks::unready(self),
            peer_checks::links(self),
            peer_checks::ports(self),
            member_checks::alarms(self),
            super::damage_checks::findings(self),
            self.inconsistencies(),
            super::canary_checks::findings(self),
            self.lagging(),
            member_checks::standbys(self),
            member_checks::space(self),
            member_checks::scrubs(self),
            super::certificate_checks::findings(self),
            member_checks::backups(self),
            super::continuous_checks::findings(self),
            member_checks::complaints(self),
            self.unstarted(),
            self.versions(),
            self.clocks(),
            self.learners(),
            self.voters(),
            member_checks::fragmented(self),
        ]
        .concat()
    }

    fn foreign(&self) -> Vec<Finding> {
        let foreign = &self.cluster.foreign;
        if foreign.is_empty() {
            return Vec::new();
        }
        let at = |revision: Option<i64>| revision.map(|it| format!(", at revision {it}"));
        let each = foreign.iter().map(|one| {
            format!("{} {}{}", one.endpoint, one.why, at(one.revision).unwrap_or_default())
        });
        let own = self.reachable().filter_map(|member| member.revision).max();
        let mut text = format!(
            "The endpoints belong to different clusters, which share no data: {}. The table shows \
             one cluster{}.",
            Vec::from_iter(each).join("; "),
            at(own).unwrap_or_default()
        );
        if self.cluster.outsiders.is_empty() {
            text += " A member ignores --initial-cluster after its first start. If you do not need \
                     its data, join it to this cluster: add it, move its data dir aside and \
                     restart it.";
        }
        let members = foreign.iter().map(|one| one.endpoint.clone()).collect();
        let next = vec![self.connection.ctl("endpoint status -w table")];
        vec![Finding { name: "clusters_differ", members, text, next }]
    }

    /// Says why the cluster has no quorum, and what to do. There is at most one finding.
    pub fn quorum_loss(&self) -> Vec<Finding> {
        let Quorum { voters, running: up, needed } = self.cluster.quorum();
        let lost: Vec<&Member> =
            self.cluster.members.iter().filter(|member| !member.is_running()).collect();
        let finding = |name, text, of: &[&Member]| {
            let next = of.iter().map(|member| self.log_of(member)).collect();
            vec![Finding { name, members: names(of), text, next }]
        };
        // Starting members have findings of their own, which say what they wait for.
        let are_starting =
            self.reachable().next().is_none() && lost.len() < self.cluster.members.len();
        if are_starting && (!self.cluster.is_listed || up >= needed) {
            return Vec::new();
        }
        if !self.cluster.is_listed && up == 0 && lost.is_empty() {
            let text =
                "Only learners responded, without a member list. Add a voter to --endpoints.";
            return finding("no_answer", text.into(), &[]);
        }
        if !self.cluster.is_listed && up == 0 {
            return vec![self.all_unreachable(&lost)];
        }
        match () {
            () if self.cluster.has_quorum => Vec::new(),
            () if up < needed && self.reachable().any(|member| member.is_canary) => {
                let text = format!(
                    "No quorum is reachable from here: {up} of {voters} voters, {needed} needed. \
                     The canary's host may be cut off: check on the hosts of the etcd members."
                );
                vec![Finding { name: "no_majority", members: names(&lost), text, next: Vec::new() }]
            }
            () if up >= needed
                && let Some(stall) = peer_checks::waits_for_all_voters(self) =>
            {
                vec![stall]
            }
            () if up < needed => vec![self.no_majority(&lost)],
            () if self.reachable().any(|member| member.has_leader) => {
                let text = "Linearizable read timed out, although there is a leader. Check \
                     for slow disks or a slow peer network."
                    .into();
                finding("no_agreement", text, &self.reachable().collect::<Vec<_>>())
            }
            () => {
                let all: Vec<&Member> = self.reachable().collect();
                let text =
                    "No leader, although members are reachable. They may be unable to reach \
                     each other's peer URLs, or an election is in progress."
                        .into();
                finding("no_leader", text, &all)
            }
        }
    }

    fn no_majority(&self, lost: &[&Member]) -> Finding {
        let Quorum { voters, running: up, needed } = self.cluster.quorum();
        let more = match needed - up {
            1 => "one more is".to_owned(),
            missing => format!("{missing} more are"),
        };
        let rivals = self.cluster.rivals();
        let (advice, next) = if rivals.is_empty() {
            let advice = Copies::of(self.cluster).advice(self.connection);
            (advice.text, advice.next)
        } else {
            let text = format!(
                "Another incarnation of this cluster runs on {}, and may have newer writes. Look \
                 at that one before you recover this one.",
                names(&rivals).join(", ")
            );
            (text, vec![self.connection.rusd_at(&rivals, "status")])
        };
        let text = format!(
            "Quorum lost: {up} of {voters} voters reachable, {needed} needed. Writes are \
             unavailable until {more} back. {advice}"
        );
        Finding { name: "no_majority", members: names(lost), text, next }
    }

    /// No endpoint responds: either no member is running there, or the flags are wrong.
    fn all_unreachable(&self, lost: &[&Member]) -> Finding {
        let reasons: BTreeSet<&str> =
            lost.iter().filter_map(|member| member.error.as_deref()).collect();
        let reasons = reasons.into_iter().collect::<Vec<_>>().join("; ");
        let (advice, next) = match () {
            () if reasons.contains("unknown authority") => {
                ("Pass the CA certificate with --cacert=FILE.", None)
            }
            () if reasons.contains("expired") => (
                "Renew the certificates where the CA is, and install them on members and clients.",
                Some(Step { on: None, command: "rusd certs DIR --renew".into() }),
            ),
            () if reasons.contains("remote error: tls") => {
                ("A trusted client certificate is required: --cert=FILE --key=FILE.", None)
            }
            () if reasons.contains("uses TLS") => ("Pass that URL with --endpoints.", None),
            () if reasons.contains("connected, but no response") => (
                "A member is running there, probably waiting for quorum; its log names the \
                 missing peers.",
                Some(Step { on: None, command: "journalctl -u rusd -n 20".into() }),
            ),
            () => (
                "If the members run elsewhere, pass --endpoints=URL,URL. If one should be \
                 running here, check its log.",
                Some(Step { on: None, command: "journalctl -u rusd -n 20".into() }),
            ),
        };
        let text = format!("No endpoint reachable: {reasons}. {advice}");
        Finding { name: "no_answer", members: names(lost), text, next: next.into_iter().collect() }
    }

    fn down(&self) -> Vec<Finding> {
        let Quorum { voters, running: up, needed } = self.cluster.quorum();
        if !self.cluster.is_listed && up == 0 {
            return Vec::new();
        }
        let is_at_risk =
            self.cluster.has_quorum && self.cluster.is_listed && up == needed && up < voters;
        let down = self.cluster.members.iter().filter(|member| member.role == Role::Down);
        let finding = |member: &Member| {
            let at = member
                .endpoint
                .as_ref()
                .filter(|endpoint| **endpoint != member.name)
                .map(|endpoint| format!(" at {endpoint}"))
                .unwrap_or_default();
            let why = member.error.as_deref().unwrap_or_default();
            let risk = if is_at_risk && self.cluster.votes(member) {
                " One more voter failure loses quorum."
            } else {
                ""
            };
            Finding {
                name: "member_down",
                members: vec![member.name.clone()],
                text: format!("Member {} is unreachable{at}: {why}.{risk}", member.name),
                next: vec![self.log_of(member)],
            }
        };
        down.map(finding).collect()
    }

    /// Members that have applied the same log must have the same revision and KV hash.
    fn inconsistencies(&self) -> Vec<Finding> {
        let mut hashes: BTreeMap<(i64, i64), BTreeMap<u32, Vec<&Member>>> = BTreeMap::new();
        let mut revisions: BTreeMap<u64, BTreeMap<i64, Vec<&Member>>> = BTreeMap::new();
        // A member that knows of its difference has a finding of its own.
        for member in self.regular().filter(|it| it.damage.as_deref() != Some("diverged")) {
            if let Some(hash) = member.hash {
                hashes
                    .entry((hash.revision, hash.compact_revision))
                    .or_default()
                    .entry(hash.hash)
                    .or_default()
                    .push(member);
            }
            if let (true, Some(applied), Some(revision)) =
                (member.is_still, member.raft_applied_index, member.revision)
            {
                revisions.entry(applied).or_default().entry(revision).or_default().push(member);
            }
        }
        let next = || vec![self.connection.rusd("compare")];
        let groups = |groups: Vec<&Vec<&Member>>| {
            groups.iter().map(|group| names(group).join(", ")).collect::<Vec<_>>().join(" | ")
        };
        let mut found = Vec::new();
        for ((revision, _), by_hash) in hashes.iter().filter(|(_, by_hash)| by_hash.len() > 1) {
            let text = format!(
                "Data inconsistency: KV hashes differ at revision {revision}: {}. Stop writes, \
                 keep the data dirs, and compare the keys before you replace a member.",
                groups(by_hash.values().collect())
            );
            found.push(Finding {
                name: "histories_differ",
                members: names(&by_hash.values().flatten().copied().collect::<Vec<_>>()),
                text,
                next: next(),
            });
        }
        for (applied, by_revision) in
            revisions.iter().filter(|(_, by_revision)| by_revision.len() > 1)
        {
            let text = format!(
                "Data inconsistency: revisions differ at applied index {applied}: {}. Keep the \
                 data dirs, and compare the keys before you replace a member.",
                groups(by_revision.values().collect())
            );
            found.push(Finding {
                name: "revisions_differ",
                members: names(&by_revision.values().flatten().copied().collect::<Vec<_>>()),
                text,
                next: next(),
            });
        }
        found
    }

    fn lagging(&self) -> Vec<Finding> {
        let awaited = self.reachable().filter(|member| member.member_role().may_be_awaited());
        let lagging = awaited.filter_map(|member| {
            Some((member, member.behind_entries.filter(|behind| *behind > 0)?))
        });
        let finding = |(member, behind): (&Member, u64)| Finding {
            name: "member_lags",
            members: vec![member.name.clone()],
            text: format!(
                "Member {} is lagging: {behind} entries behind after 1 s. Check its disk and \
                 network latency.",
                member.name
            ),
            next: vec![self.log_of(member)],
        };
        lagging.map(finding).collect()
    }

    fn unstarted(&self) -> Vec<Finding> {
        let unstarted = self.cluster.members.iter().filter(|member| member.role == Role::Unstarted);
        let finding = |member: &Member| Finding {
            name: "member_unstarted",
            members: vec![member.name.clone()],
            text: format!(
                "Unstarted member: {} was added but has never started. Start it there with \
                 --initial-cluster-state=existing, or remove it.",
                member.peer_urls.join(", ")
            ),
            next: vec![self.ctl(&format!("member remove {}", member.id))],
        };
        unstarted.map(finding).collect()
    }

    fn versions(&self) -> Vec<Finding> {
        let mut versions: BTreeMap<&str, Vec<&Member>> = BTreeMap::new();
        for member in self.regular() {
            versions.entry(member.own_version().unwrap_or_default()).or_default().push(member);
        }
        versions.remove("");
        if versions.len() < 2 {
            return Vec::new();
        }
        let each: Vec<String> = versions
            .iter()
            .map(|(version, members)| format!("{version} on {}", names(members).join(", ")))
            .collect();
        let is_downgraded = self.reachable().any(|member| member.is_downgraded);
        let end = if is_downgraded {
            "A downgrade is in progress; finish or cancel it."
        } else {
            "Upgrade the older members."
        };
        let text = format!("Version skew: {}. {end}", each.join("; "));
        let next =
            if is_downgraded { "downgrade cancel" } else { "endpoint status --cluster -w table" };
        vec![Finding {
            name: "versions_differ",
            members: names(&self.regular().collect::<Vec<_>>()),
            text,
            next: vec![self.ctl(next)],
        }]
    }

    /// Detects clock skew, with the median clock as the reference.
    fn clocks(&self) -> Vec<Finding> {
        let mut clocks: Vec<(&Member, (f64, f64))> =
            self.reachable().filter_map(|member| Some((member, member.clock?))).collect();
        clocks.sort_by(|(_, one), (_, other)| one.0.total_cmp(&other.0));
        // With two clocks there is no median. Report the one that is ahead, since it expires leases
        // and certificates early.
        let Some((right, (least, most))) = clocks.get(clocks.len().saturating_sub(1) / 2).copied()
        else {
            return Vec::new();
        };
        let is_skewed = |clock: (f64, f64)| {
            clock.0 - most > MAX_CLOCK_SKEW_SECS || least - clock.1 > MAX_CLOCK_SKEW_SECS
        };
        let finding = |(member, clock): &(&Member, (f64, f64))| {
            let off = (f64::midpoint(clock.0, clock.1) - f64::midpoint(least, most)).round();
            let side = if off > 0.0 { "ahead of" } else { "behind" };
            Finding {
                name: "clocks_differ",
                members: vec![member.name.clone()],
                text: format!(
                    "Clock skew: {} is {} s {side} {}. This affects the validity of \
                     certificates and signed tokens, and log timestamps.",
                    member.name,
                    off.abs(),
                    right.name
                ),
                next: vec![Step { on: Some(member.name.clone()), command: "timedatectl".into() }],
            }
        };
        clocks.iter().filter(|(_, clock)| is_skewed(*clock)).map(finding).collect()
    }

    fn learners(&self) -> Vec<Finding> {
        let ready = self.regular().filter(|member| {
            member.member_role() == MemberRole::Learner && member.behind_entries == Some(0)
        });
        let finding = |member: &Member| Finding {
            name: "learner_ready",
            members: vec![member.name.clone()],
            text: format!("Learner {} has caught up. Promote it.", member.name),
            next: vec![self.ctl(&format!("member promote {}", member.id))],
        };
        ready.filter(|_| self.cluster.has_quorum).map(finding).collect()
    }

    fn voters(&self) -> Vec<Finding> {
        let listed = self.cluster.listed_voters();
        let has_canary = listed.iter().any(|member| member.is_reachable() && member.is_canary);
        let is_changing =
            self.cluster.unfinished_switch().is_some() || !self.cluster.awaiting_votes().is_empty();
        let voters = listed.len();
        if voters % 2 == 1 || voters == 0 || has_canary || is_changing || !self.cluster.is_listed {
            return Vec::new();
        }
        let tolerance = match voters {
            2 => "Even number of voters: with 2, any failure loses quorum.".to_owned(),
            _ => format!(
                "Even number of voters: {voters} tolerate the loss of {}, the same as {}.",
                voters / 2 - 1,
                voters - 1
            ),
        };
        let mut text = format!("{tolerance} Add or remove a member.");
        // Members of release 0.5.0 keep no record of a switch.
        if self.cluster.members.iter().any(|it| it.member_role() == MemberRole::Standby) {
            text += " If `rusd switch` was interrupted, repeat it instead.";
        }
        // `rusd add` is for clusters of rusd.
        let next = if self.reachable().any(|member| member.is_canary) {
            vec![self.ctl("member list")]
        } else {
            vec![self.connection.rusd("add NAME --peer-urls=URL")]
        };
        vec![Finding { name: "even_voters", members: Vec::new(), text, next }]
    }
}
