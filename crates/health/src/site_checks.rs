//! Health checks of a second site and of other incarnations: a promotion or a switch that is
//! unfinished, members that must rejoin, and a split brain.

use super::cluster::Cluster;
use super::member::Member;
use super::recovery::{Copies, promotion};
use super::report::{CheckContext, Finding, Step, names};
use super::view::{LogEnd, Switch};
use rusd_gocompat::shell_quote;
use rusd_role::MemberRole;

impl Cluster {
    /// The newest record of a switch that any member has.
    pub fn last_switch(&self) -> Option<&Switch> {
        let views = self.members.iter().filter_map(|member| member.view.as_ref());
        views.filter_map(|view| view.switch.as_ref()).max_by_key(|switch| switch.index)
    }

    /// The last switch, if it has changed some of its roles but not all.
    pub fn unfinished_switch(&self) -> Option<&Switch> {
        let switch = self.last_switch()?;
        let is_done = |member: &Member| {
            let gains = switch.to.contains(&member.id);
            (gains != switch.from.contains(&member.id))
                .then_some(member.member_role().is_listed_as_voter() == gains)
        };
        let steps = Vec::from_iter(self.members.iter().filter_map(is_done));
        (steps.contains(&true) && steps.contains(&false)).then_some(switch)
    }

    /// The members with which a promotion has begun this incarnation, if no others vote yet.
    pub fn promoted(&self) -> Option<Vec<&Member>> {
        let views = self.members.iter().filter_map(|member| member.view.as_ref());
        let ids = &views.filter(|it| !it.is_waiting).find_map(|it| it.promotion.as_ref())?.ids;
        let (promoted, others): (Vec<_>, Vec<_>) =
            self.members.iter().partition(|member| ids.contains(&member.id));
        others.iter().all(|it| !it.member_role().is_listed_as_voter()).then_some(promoted)
    }

    /// The promoted standbys that have not got their votes. A later switch has the last word.
    pub fn awaiting_votes(&self) -> Vec<&Member> {
        let mut promoted =
            self.promoted().filter(|_| self.last_switch().is_none()).unwrap_or_default();
        promoted.retain(|member| member.member_role() == MemberRole::Standby);
        promoted
    }

    /// The members of incarnations that may have continued from this one, or beside it.
    pub fn rivals(&self) -> Vec<&Member> {
        let own = Vec::from_iter(self.members.iter().filter(|it| it.is_running()));
        let is_rival = |it: &&Member| !it.is_waiting() && (it.has_leader || !was_left_by(it, &own));
        self.outsiders.iter().filter(is_rival).collect()
    }
}

/// Whether `successors` have begun their incarnation from that of `member`, and removed it. It
/// still lists one of them, and they do not list it.
fn was_left_by(member: &Member, successors: &[&Member]) -> bool {
    let lists = |one: &Member, other: &Member| {
        let view = one.view.as_ref().filter(|view| !view.members.is_empty() && !view.is_waiting);
        view.map(|view| view.members.contains(&other.id))
    };
    let mut theirs = successors.iter().filter_map(|it| lists(it, member)).peekable();
    theirs.peek().is_some()
        && theirs.all(|is_listed| !is_listed)
        && successors.iter().any(|it| member.view.iter().any(|view| view.members.contains(&it.id)))
}

/// For example: "a, b have revision 7".
fn side(members: &[&Member]) -> String {
    let verb = if members.len() == 1 { "has" } else { "have" };
    match members.iter().filter_map(|member| member.revision).max() {
        Some(revision) => format!("{} {verb} revision {revision}", names(members).join(", ")),
        None => format!("{} {verb} an unknown revision", names(members).join(", ")),
    }
}

/// Reports that another incarnation exists, which may have writes that this one lacks.
pub fn history_conflict(context: &CheckContext<'_>) -> Vec<Finding> {
    let (cluster, connection) = (context.cluster, context.connection);
    let own = Vec::from_iter(cluster.members.iter().filter(|member| member.is_running()));
    let rivals = cluster.rivals();
    if !rivals.is_empty() && stale_members(cluster, &rivals).is_empty() {
        let text = format!(
            "History conflict: {} in another incarnation of this cluster, and {} in this one. \
             Each side may have writes that the other lacks, so only you can choose. Stop the side \
             that you do not want, and keep its data dirs. See \
             docs/disaster-recovery.md#split-brain.",
            side(&rivals),
            side(&own)
        );
        let next = vec![connection.rusd_at(&rivals, "status")];
        return vec![Finding { name: "history_conflict", members: names(&own), text, next }];
    }
    let members = Vec::from_iter(context.reachable().filter(|it| it.history_conflicts > Some(0)));
    // Other findings say what to do with the outsiders that have responded.
    let Some(first) = members.first().filter(|_| cluster.outsiders.is_empty()) else {
        return Vec::new();
    };
    let text = format!(
        "History conflict: peers of {} hold another history of this cluster, so clients may see \
         different data. The log names them. Here, {}. Compare that with their revision before you \
         stop the side that you do not want, and keep its data dirs.",
        names(&members).join(", "),
        side(&own)
    );
    let next = vec![context.log_of(first)];
    vec![Finding { name: "history_conflict", members: names(&members), text, next }]
}

/// The members of a cluster without a quorum that `rivals` have left behind, if those serve.
fn stale_members<'a>(cluster: &'a Cluster, rivals: &[&Member]) -> Vec<&'a Member> {
    if cluster.has_quorum || !rivals.iter().any(|it| it.has_leader) {
        return Vec::new();
    }
    Copies::of(cluster).members().iter().copied().filter(|it| was_left_by(it, rivals)).collect()
}

/// Reports the members that run outside the incarnation that serves, and can never return to it.
pub fn rejoins(context: &CheckContext<'_>) -> Vec<Finding> {
    let cluster = context.cluster;
    let (stale, serving) = if cluster.has_quorum {
        let own = Vec::from_iter(context.reachable());
        // A standby that waits for a cluster which has begun elsewhere belongs to that one.
        let rivals = cluster.rivals();
        let is_stale = |member: &&Member| {
            rivals.iter().all(|rival| rival.incarnation() != member.incarnation())
        };
        (Vec::from_iter(cluster.outsiders.iter().filter(is_stale)), own)
    } else {
        let mut rivals = cluster.rivals();
        let stale = stale_members(cluster, &rivals);
        rivals.retain(|rival| rival.has_leader);
        (stale, rivals)
    };
    let views = serving.iter().filter_map(|member| member.view.as_ref());
    let kept: Option<LogEnd> = views.filter_map(|it| Some(it.promotion.as_ref()?.log_end)).max();
    let finding = |member: &Member| {
        let is_listed =
            serving.iter().flat_map(|it| &it.view).any(|it| it.members.contains(&member.id));
        let cause = match is_listed {
            true => "it has left its voters for a promotion, but they serve again",
            false => "the cluster has continued without it",
        };
        let data = match (member.log_end, kept) {
            _ if is_listed => "It has no write that the cluster lacks",
            (Some(own), Some(kept)) if own <= kept => "It has no write that the cluster lacks",
            _ => "It may have writes that the cluster lacks, so keep its old data",
        };
        let text = format!(
            "Member {} must rejoin: {cause}. {}, and {}. {data}. DIR is its data dir.",
            member.name,
            side(&[member]),
            side(&serving)
        );
        let rejoin = context.connection.rejoin(&serving);
        let on = Some(member.name.clone());
        let start = Step { on: on.clone(), command: "systemctl start rusd".into() };
        let next = vec![Step::stop(member), Step { on, ..rejoin }, start];
        Finding { name: "must_rejoin", members: names(&[member]), text, next }
    };
    stale.into_iter().map(finding).collect()
}

impl CheckContext<'_> {
    /// A removed member exits, and is then only an endpoint that does not respond. It may as well
    /// be retired, so this is a note and no finding.
    pub fn note_on_former_members(&self) -> Option<String> {
        let cluster = self.cluster;
        let has_continued = cluster.promoted().is_some() || cluster.listed_voters().len() == 1;
        let is_due = has_continued && cluster.has_quorum && !cluster.silent_endpoints.is_empty();
        let serving = Vec::from_iter(self.reachable());
        is_due.then(|| {
            format!(
                "No member responds at {}. If the cluster has continued without a member there, \
                 stop it, run this on its host, and start it: {}",
                cluster.silent_endpoints.join(", "),
                self.connection.rejoin(&serving).command
            )
        })
    }
}

/// Reports a promotion that was interrupted, before or after it began the new cluster.
pub fn unfinished_promotion(context: &CheckContext<'_>) -> Vec<Finding> {
    let (cluster, name) = (context.cluster, "promotion_unfinished");
    if !cluster.has_quorum {
        let copies = Copies::of(cluster);
        let waiting = Vec::from_iter(copies.members().iter().copied().filter(|it| it.is_waiting()));
        if waiting.is_empty() || !cluster.rivals().is_empty() {
            return Vec::new();
        }
        let text = format!(
            "Unfinished promotion: the voters were left by {}, but no new cluster serves. Finish \
             the recovery, unless the voters can serve again.",
            names(&waiting).join(", ")
        );
        // Beside a quorum of voters that only lacks a leader, there is nothing to advise yet.
        let quorum = cluster.quorum();
        let next = match quorum.running < quorum.needed {
            true => copies.advice(context.connection).next,
            false => Vec::new(),
        };
        return vec![Finding { name, members: names(&waiting), text, next }];
    }
    let awaiting = cluster.awaiting_votes();
    if awaiting.is_empty() {
        return Vec::new();
    }
    let mut text = format!(
        "Unfinished promotion: the new cluster has given no vote to {} yet.",
        names(&awaiting).join(", ")
    );
    let lost = Vec::from_iter(awaiting.iter().copied().filter(|it| !it.is_running()));
    if !lost.is_empty() {
        text += &format!(" If {} can start again, start it first.", names(&lost).join(", "));
    }
    let mut serving = cluster.promoted().unwrap_or_default();
    serving.retain(|member| member.is_reachable());
    let next = vec![promotion(cluster, context.connection, "promote --yes", &serving, &lost)];
    vec![Finding { name, members: names(&awaiting), text, next }]
}

/// Reports a switch that was interrupted. Its voters are in both sites.
pub fn unfinished_switch(context: &CheckContext<'_>) -> Vec<Finding> {
    let cluster = context.cluster;
    let Some(switch) = cluster.unfinished_switch().filter(|_| cluster.has_quorum) else {
        return Vec::new();
    };
    let listed = |ids: &[String]| {
        Vec::from_iter(cluster.members.iter().filter(|member| ids.contains(&member.id)))
    };
    let (from, to) = (listed(&switch.from), listed(&switch.to));
    let is_ready = |members: &[&Member], ids: &[String]| {
        members.len() == ids.len() && members.iter().all(|it| it.is_reachable() && it.has_leader)
    };
    let (goal, end) = match (is_ready(&to, &switch.to), is_ready(&from, &switch.from)) {
        (false, true) => (&from, "Not all of those are healthy, so go back, or start them"),
        _ => (&to, "Finish it, or name other voters"),
    };
    let voters = cluster.listed_voters();
    let text = format!(
        "Unfinished switch: the voters are {}, so a quorum may need both sites. They were to \
         become {}. {end}.",
        names(&voters).join(", "),
        names(&to).join(", ")
    );
    let words = Vec::from_iter(goal.iter().map(|it| shell_quote(cluster.argument(it))));
    let command = format!("switch {} --yes", words.join(" "));
    let next = vec![context.connection.rusd(&command)];
    vec![Finding { name: "switch_unfinished", members: names(&voters), text, next }]
}
