//! Chooses the copy from which a cluster continues if its quorum is lost for good.
//!
//! A forced start and a promotion each keep one log, and remove the members that have the others.
//! So the choice compares the ends of the logs. Revisions would mislead: a member applies a write
//! only once it learns of the commit, and the last writes were acknowledged before that.
//!
//! | the newest copy | the way out |
//! |---|---|
//! | is on a standby | promote the standbys |
//! | is on a voter | force that voter |
//! | is unknown, because a running member does not report its log | none yet |

use super::cluster::Cluster;
use super::member::Member;
use super::report::{ConnectionArgs, Step, names};
use super::view::LogEnd;
use rusd_gocompat::shell_quote;
use rusd_role::MemberRole;

/// The members that run and hold a copy of this incarnation's data, in the order of their names.
pub struct Copies<'a> {
    cluster: &'a Cluster,
    all: Vec<&'a Member>,
    /// Whether the ends of the logs are compared. etcd and release 0.5.0 report only their commits.
    is_exact: bool,
}

/// What to do about a lost quorum, if the missing voters cannot return.
pub struct Advice {
    /// Complete sentences.
    pub text: String,
    /// They are to be taken in this order.
    pub next: Vec<Step>,
}

impl<'a> Copies<'a> {
    /// Finds the copies of a cluster.
    pub fn of(cluster: &'a Cluster) -> Self {
        let waiting = cluster.outsiders.iter().filter(|it| it.is_waiting());
        let all = cluster.members.iter().chain(waiting);
        let mut all = Vec::from_iter(all.filter(|it| it.is_running() && !it.is_canary));
        all.sort_by_key(|member| &member.name);
        let is_exact = all.iter().all(|it| it.log_end.is_some() || it.committed_index.is_none());
        Self { cluster, all, is_exact }
    }

    fn position(&self, member: &Member) -> Option<LogEnd> {
        match self.is_exact {
            true => member.log_end,
            false => {
                let index = member.committed_index.or(member.log_end.map(|end| end.index))?;
                Some(LogEnd { term: 0, index })
            }
        }
    }

    /// The standbys that a promotion can take. One whose data is unverified is taken only alone,
    /// and only if it has more than the others.
    pub fn standbys(&self) -> Vec<&'a Member> {
        let standbys = self.all.iter().copied().filter(|it| can_be_promoted(it));
        let newest = standbys.clone().max_by_key(|it| (self.position(it), it.damage.is_none()));
        match newest {
            Some(unverified) if unverified.damage.is_some() => vec![unverified],
            _ => standbys.filter(|it| it.damage.is_none()).collect(),
        }
    }

    /// The other members that these standbys expect in their promotion. One with an outdated list
    /// may take a voter for a standby, and refuses while that voter runs.
    pub fn left_out(&self, standbys: &[&Member]) -> Vec<&'a Member> {
        let is_expected = |member: &&Member| {
            let is_listed = standbys.iter().filter_map(|it| it.view.as_ref()).any(|view| {
                let mut together = view.promotion.iter().filter(|_| view.is_waiting);
                (member.is_running() && view.standbys.contains(&member.id))
                    || together.any(|it| it.ids.contains(&member.id))
            });
            (is_listed || member.member_role() == MemberRole::Standby)
                && !member.client_urls.is_empty()
                && standbys.iter().all(|it| it.id != member.id)
        };
        self.cluster.members.iter().filter(is_expected).collect()
    }

    /// The copies that are newer than all of `kept`, or that cannot be compared with them.
    pub fn ahead_of(&self, kept: &[&Member]) -> Vec<&'a Member> {
        let newest = kept.iter().filter_map(|it| self.position(it)).max();
        let others = self.all.iter().copied().filter(|it| kept.iter().all(|own| own.id != it.id));
        others.filter(|it| self.position(it).is_none() || self.position(it) > newest).collect()
    }

    /// All copies.
    pub fn members(&self) -> &[&'a Member] {
        &self.all
    }

    /// For example: "c has revision 12 and a log that ends at index 15 of term 2".
    pub fn describe(&self, member: &Member) -> String {
        let revision = member.revision.map(|it| format!("revision {it} and ")).unwrap_or_default();
        let has = match self.position(member) {
            None => return format!("{} does not report its log", member.name),
            Some(LogEnd { index: 0, .. }) => "no data".into(),
            Some(LogEnd { term, index }) if self.is_exact => {
                format!("{revision}a log that ends at index {index} of term {term}")
            }
            Some(LogEnd { index, .. }) => format!("{revision}commit index {index}"),
        };
        format!("{} has {has}", member.name)
    }

    /// Compares the copies, and says how the cluster continues from the newest one.
    pub fn advice(&self, connection: &ConnectionArgs) -> Advice {
        let each = Vec::from_iter(self.all.iter().map(|it| self.describe(it)));
        let compared = match each.len() {
            0 | 1 => String::new(),
            _ => format!("Of the copies, {}. ", each.join("; ")),
        };
        let Advice { text, next } = self.way_out(connection);
        Advice { text: compared + &text, next }
    }

    fn way_out(&self, connection: &ConnectionArgs) -> Advice {
        const IF_LOST: &str = "Only if the missing voters are permanently lost";
        let unknown =
            Vec::from_iter(self.all.iter().copied().filter(|it| self.position(it).is_none()));
        if self.all.len() > 1 && !unknown.is_empty() {
            let text = format!(
                "Use neither --force-new-cluster nor `rusd promote` until you know what {} has. \
                 Repeat this command, or stop that member and run `rusd snapshot check` on its \
                 data dir.",
                names(&unknown).join(", ")
            );
            return Advice { text, next: Vec::new() };
        }
        let standbys = self.standbys();
        let voters = self.all.iter().copied().filter(|it| can_be_forced(it));
        // A promotion needs no restart, so it wins a tie. But if only commits are compared, a voter
        // is more likely to have entries beyond them.
        let candidates =
            standbys.iter().map(|it| (*it, true)).chain(voters.rev().map(|it| (it, false)));
        let Some((newest, promotes)) = candidates.max_by_key(|(member, promotes)| {
            (self.position(member), member.damage.is_none(), *promotes == self.is_exact)
        }) else {
            let text = format!(
                "No member that responds can continue the cluster. {IF_LOST}, restore a backup."
            );
            return Advice { text, next: self.saving(&[], connection) };
        };
        let kept = if promotes { standbys } else { vec![newest] };
        let mut next = self.saving(&kept, connection);
        let left_out = if promotes { self.left_out(&kept) } else { Vec::new() };
        next.extend(self.in_the_way(&kept, &left_out).into_iter().map(Step::stop));
        let mut text = if promotes {
            next.push(promotion(self.cluster, connection, "promote", &kept, &left_out));
            format!("{IF_LOST}, make the standbys a cluster of their own.")
        } else {
            let command = format!("{} FLAGS --force-new-cluster", newest.program.unwrap_or("rusd"));
            next.push(Step { on: Some(newest.name.clone()), command });
            format!(
                "{IF_LOST}, restart {} once with its usual flags and --force-new-cluster.",
                newest.name
            )
        };
        let ahead = self.ahead_of(&kept);
        if !ahead.is_empty() {
            text += &format!(
                " {} has more, but cannot continue the cluster, so keep its data.",
                names(&ahead).join(", ")
            );
        }
        let is_absent = |member: &&Member| {
            member.member_role() == MemberRole::Standby
                && !member.client_urls.is_empty()
                && self.all.iter().all(|it| it.id != member.id)
        };
        let absent = Vec::from_iter(self.cluster.members.iter().filter(is_absent));
        if !absent.is_empty() {
            text += &format!(
                " The standby {} may have more, so start it first if you can.",
                names(&absent).join(", ")
            );
        }
        Advice { text, next }
    }

    /// Saves the copies that have more than `kept`, such as a learner's.
    fn saving(&self, kept: &[&Member], connection: &ConnectionArgs) -> Vec<Step> {
        let ahead = self.ahead_of(kept).into_iter();
        let serving = ahead.filter(|it| it.is_reachable() && it.damage.is_none());
        serving.map(|it| connection.ctl_at(&[it], &format!("snapshot save {}.db", it.id))).collect()
    }

    /// The members beside which `kept` would refuse: a standby that is left out, or a quorum.
    fn in_the_way(&self, kept: &[&Member], left_out: &[&Member]) -> Vec<&'a Member> {
        let quorum = self.cluster.quorum();
        let is_in_the_way = |member: &&Member| {
            kept.iter().all(|it| it.id != member.id)
                && (left_out.iter().any(|it| it.id == member.id)
                    || (quorum.running >= quorum.needed && self.cluster.votes(member)))
        };
        self.all.iter().copied().filter(is_in_the_way).collect()
    }
}

/// The `rusd promote` that reaches `standbys` and goes on without the others.
pub(crate) fn promotion(
    cluster: &Cluster,
    connection: &ConnectionArgs,
    command: &str,
    standbys: &[&Member],
    left_out: &[&Member],
) -> Step {
    let without =
        left_out.iter().map(|it| format!(" --without={}", shell_quote(cluster.argument(it))));
    connection.rusd_at(standbys, &format!("{command}{}", String::from_iter(without)))
}

/// Whether its state is intact, or only waits for a confirmation that no peer can give any more.
fn is_usable(member: &Member) -> bool {
    matches!(member.damage.as_deref(), None | Some("verifying"))
}

/// Whether it has a vote by its own log, which decides a forced start.
fn has_own_vote(member: &Member) -> Option<bool> {
    Some(member.view.as_ref()?.voters.as_ref()?.contains(&member.id))
}

fn can_be_forced(member: &Member) -> bool {
    let is_voter = match member.member_role() {
        MemberRole::Voter => !member.is_waiting(),
        MemberRole::PendingVoter | MemberRole::Learner | MemberRole::Standby => false,
        MemberRole::Canary => return false,
    };
    has_own_vote(member).unwrap_or(is_voter)
        && is_usable(member)
        && member.log_end != Some(LogEnd::default())
}

fn can_be_promoted(member: &Member) -> bool {
    let is_standby = match &member.view {
        Some(view) if !view.members.is_empty() => view.standbys.contains(&member.id),
        _ => member.member_role() == MemberRole::Standby,
    };
    // One that has no client URL has never joined.
    is_standby
        && !member.client_urls.is_empty()
        && has_own_vote(member) != Some(true)
        && is_usable(member)
}
