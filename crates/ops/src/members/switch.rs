//! `rusd switch`: moves the votes to other members, by one membership change at a time.
//!
//! The command names the result and not the direction, so after an interruption the member list
//! shows what is left to do. No member knows its site: the command takes the voters for one, and
//! the standbys for the other. Halfway that is wrong, so it first tells the members both sets.

use super::preflight::has_name;
use super::target::Target;
use super::{ADD_YES, ClusterAdmin, YES, change, member_spec, refusal, say, voters_change};
use crate::status::{Cluster, Inspector, Member, MemberRole, Role, consult};
use futures::future::try_join_all;
use rusd_client::pb::sites::{DescribeRequest, DescribeResponse};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Command, DEFAULT_COMMAND, Flag, text};
use rusd_ctl::client::method;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_gocompat::shell_quote;
use rusd_health::names;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

pub(super) static SWITCH: Command = Command {
    usage: "switch MEMBER...",
    about: "Make the named members the voters, and all other voters standbys",
    details: "To swap two healthy sites, name the members of the one that is to vote. This loses no \
        write, changes no revision and keeps every lease. If it is interrupted, repeat it. To go \
        back, name the former voters. It asks if the number of voters changes, or if they would be \
        in both sites.",
    examples: "rusd switch d e f",
    flags: &[
        Flag::bool("allow-fewer-voters", "Do not ask about the number of voters"),
        YES,
        Flag::bool("dry-run", "Only print the changes"),
    ],
    ..DEFAULT_COMMAND
};

/// A healthy standby measures its lag four times a second.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a switch does.
#[derive(Debug)]
struct Plan<'a> {
    /// The voters afterwards.
    voters: Vec<&'a Member>,
    /// The members whose roles change, in order.
    steps: Vec<&'a Member>,
    /// The IDs of the voters that it leads away from.
    from: Vec<String>,
    /// Why the number of voters may not be meant.
    count_question: Option<String>,
    /// Why their sites may not be meant.
    site_question: Option<String>,
}

fn votes(member: &Member) -> bool {
    member.member_role().is_listed_as_voter()
}

fn ids(members: &[&Member]) -> BTreeSet<String> {
    members.iter().map(|member| member.id.clone()).collect()
}

/// Finds the members that the words name.
fn resolve<'a>(members: &'a [Member], words: &[String]) -> Result<Vec<&'a Member>, String> {
    let mut named: Vec<&Member> = Vec::new();
    for word in words {
        let member = match Vec::from_iter(members.iter().filter(|it| has_name(it, word)))[..] {
            [] => {
                let all = names(&Vec::from_iter(members)).join(", ");
                return Err(format!("there is no member {word:?}; the members are {all}"));
            }
            [member] => member,
            _ => return Err(format!("several members have the name {word:?}; give the ID")),
        };
        match member.member_role() {
            MemberRole::Voter | MemberRole::PendingVoter | MemberRole::Standby => {}
            role @ (MemberRole::Learner | MemberRole::Canary) => {
                return Err(format!("{word} is a {}, and no standby", role.name()));
            }
        }
        if named.iter().any(|it| it.id == member.id) {
            return Err(format!("{word} is named twice"));
        }
        named.push(member);
    }
    named.sort_by_key(|member| &member.name);
    Ok(named)
}

/// Checks that these members can be the voters. Then every step keeps the quorum, because it adds
/// one of them, or removes a voter that is no healthier than those that remain.
fn check_health(voters: &[&Member], leader: Option<&Member>) -> Result<(), String> {
    for member in voters {
        let Member { name, quota_bytes, .. } = member;
        if !member.is_reachable() || !member.has_leader || member.damage.is_some() {
            let lack = if member.has_leader { "its data is damaged" } else { "it has no leader" };
            let at = member.endpoint.as_ref().map(|url| format!("{url}: ")).unwrap_or_default();
            let why = member.error.as_deref().unwrap_or(lack);
            return Err(format!("{name} is not healthy ({at}{why}); see `rusd status`"));
        }
        if member.disk_free_bytes < member.disk_low_bytes
            || quota_bytes.is_some_and(|quota| member.db_size_in_use_bytes > Some(quota))
        {
            return Err(format!("{name} has no room for writes; see `rusd status`"));
        }
    }
    for member in voters {
        let (name, mut peers) = (&member.name, voters.iter().copied().chain(leader));
        if let Some(peer) = peers.find(|peer| are_cut_off(member, peer)) {
            return Err(format!(
                "{name} and {} cannot reach each other; see `rusd status`",
                peer.name
            ));
        }
    }
    Ok(())
}

fn are_cut_off(one: &Member, other: &Member) -> bool {
    one.unreachable_peers.contains(&other.id) || other.unreachable_peers.contains(&one.id)
}

/// The sites take turns, so the number of voters stays near its size. The leader comes last, so the
/// leadership moves only once.
fn plan<'a>(cluster: &'a Cluster, words: &[String]) -> Result<Plan<'a>, String> {
    let (voters, before) = (resolve(&cluster.members, words)?, cluster.listed_voters());
    let wanted = ids(&voters);
    let leader = cluster.members.iter().find(|member| member.role == Role::Leader);
    let mut gaining = Vec::from_iter(voters.iter().copied().filter(|it| !votes(it)).rev());
    let mut losing =
        Vec::from_iter(before.iter().copied().filter(|it| !wanted.contains(&it.id)).rev());
    // They are taken from the end. A voter that is down only adds to the quorum, so it goes first.
    losing.sort_by_key(|it| {
        let is_down = !it.has_leader || leader.is_some_and(|leader| are_cut_off(it, leader));
        (it.role != Role::Leader, is_down)
    });
    let next = || if gaining.len() >= losing.len() { gaining.pop() } else { losing.pop() };
    let steps = Vec::from_iter(std::iter::from_fn(next));
    let from = Vec::from_iter(ids(&before));
    let mut plan = Plan { voters, steps, from, count_question: None, site_question: None };
    if plan.steps.is_empty() {
        return Ok(plan);
    }
    check_health(&plan.voters, leader)?;
    let unfinished = cluster.unfinished_switch();
    let first_site = unfinished.map_or(&plan.from, |switch| &switch.from).clone();
    // The operator has chosen both ends of an unfinished switch already.
    for (from, to) in unfinished.iter().flat_map(|it| [(&it.from, &it.to), (&it.to, &it.from)]) {
        if BTreeSet::from_iter(to.iter().cloned()) == wanted {
            return Ok(Plan { from: from.clone(), ..plan });
        }
    }
    let (now, then) = (before.len(), plan.voters.len());
    let tolerated = |voters: usize| voters.saturating_sub(1) / 2;
    plan.count_question = (now != then).then(|| {
        format!(
            "The number of voters changes from {now} to {then}. The cluster tolerates the failure \
             of {} of them, and would then tolerate {}.",
            tolerated(now),
            tolerated(then)
        )
    });
    let (first, second): (Vec<_>, Vec<_>) =
        plan.voters.iter().copied().partition(|member| first_site.contains(&member.id));
    plan.site_question = (!first.is_empty() && !second.is_empty()).then(|| {
        format!(
            "The voters would be in both sites: {} in one, and {} in the other. The loss of one \
             site may then stop all writes.",
            names(&first).join(", "),
            names(&second).join(", ")
        )
    });
    Ok(plan)
}

/// Waits until a standby has every write from before `since`. That proves its link to a quorum.
async fn check_caught_up(inspector: &Inspector, member: &Member, since: Instant) -> Outcome {
    let endpoint = member.endpoint.as_deref().unwrap_or_default();
    let caught_up = async {
        let client = inspector.client(endpoint).await?;
        loop {
            let own: DescribeResponse =
                client.call(method::DESCRIBE_SITES, DescribeRequest::default(), None).await?;
            if u128::try_from(own.lag_millis).is_ok_and(|lag| lag <= since.elapsed().as_millis()) {
                return Ok::<_, rusd_ctl::client::RpcError>(());
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let why = match timeout(CATCH_UP_TIMEOUT, caught_up).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error.reason(),
        Err(_) => "it has not caught up".into(),
    };
    fail(FAILED, format!("{} cannot vote yet ({endpoint}: {why}); see `rusd status`", member.name))
}

pub(super) async fn run(mut call: Invocation) -> Outcome {
    let words = Vec::from_iter(call.args.iter().map(|word| text(word))).join(",");
    let words = Vec::from_iter(words.split(',').filter(|name| !name.is_empty()).map(String::from));
    if words.is_empty() {
        return fail(USAGE_ERROR, "name the members that will vote: rusd switch d e f");
    }
    let admin = ClusterAdmin::open(&mut call).await?;
    // A person may take long to answer, so the checks are repeated after a question.
    let mut confirmed = None;
    loop {
        let mut cluster = admin.inspect().await?;
        admin.preflight(&cluster).check_quorum().map_err(refusal)?;
        consult(&admin.inspector, &mut cluster).await;
        let plan = plan(&cluster, &words).map_err(refusal)?;
        let (since, gaining) = (Instant::now(), plan.steps.iter().filter(|it| !votes(it)));
        try_join_all(gaining.map(|member| check_caught_up(&admin.inspector, member, since)))
            .await?;
        let change = voters_change(&names(&cluster.listed_voters()), &names(&plan.voters));
        match confirmed.replace(change.clone()) {
            Some(shown) if shown == change => return execute(&admin, &cluster, &plan).await,
            Some(_) => {
                return fail(FAILED, "the voters have changed meanwhile; repeat the command");
            }
            None => say(&change),
        }
        plan.count_question.iter().chain(&plan.site_question).for_each(|question| say(question));
        if call.flags.bool("dry-run") {
            plan.steps.iter().for_each(|member| say_step(member, "would become"));
            return Ok(());
        }
        let asks_count = plan.count_question.is_some() && !call.flags.bool("allow-fewer-voters");
        if call.flags.bool("yes") || !(asks_count || plan.site_question.is_some()) {
            return execute(&admin, &cluster, &plan).await;
        }
        let is_fewer = plan.voters.len() < plan.from.len() && plan.site_question.is_none();
        crate::prompt::confirm(
            &[ADD_YES, if is_fewer { " or --allow-fewer-voters" } else { "" }].concat(),
        )?;
    }
}

fn say_step(member: &Member, verb: &str) {
    let role = if votes(member) { MemberRole::Standby } else { MemberRole::Voter };
    say(&format!("{} {verb} a {}.", member.name, role.name()));
}

async fn execute(admin: &ClusterAdmin, cluster: &Cluster, plan: &Plan<'_>) -> Outcome {
    let number = |id: &String| u64::from_str_radix(id, 16).unwrap_or_default();
    let from = Vec::from_iter(plan.from.iter().map(number));
    let to = Vec::from_iter(ids(&plan.voters).iter().map(number));
    let involved = plan.voters.iter().copied().chain(cluster.listed_voters());
    let serving = involved.filter(|it| it.is_reachable() && it.has_leader);
    let endpoints = BTreeSet::from_iter(serving.filter_map(|it| it.endpoint.clone()));
    change::record_switch(&admin.inspector, &Vec::from_iter(endpoints), &from, &to).await;
    if plan.steps.is_empty() {
        say("These members are the voters already.");
        return Ok(());
    }
    let words = Vec::from_iter(plan.voters.iter().map(|it| shell_quote(cluster.argument(it))));
    let repeat = admin.connection.rusd(&format!("switch {} --yes", words.join(" "))).command;
    // The future voters are healthy, and can make each change as standbys too.
    let endpoints = plan.voters.iter().filter_map(|it| it.endpoint.clone()).collect();
    let target = Target::at(&admin.inspector, endpoints);
    for member in &plan.steps {
        let changed =
            change::set_role(&target, member_spec(member).id, &member.name, votes(member));
        changed
            .await
            .or_else(|why| fail(FAILED, format!("{why}. Fix that, then run: `{repeat}`")))?;
        say_step(member, "is now");
    }
    // Another command may have undone a step.
    let listed = target.ask(async |client, deadline| client.members(true, deadline).await).await;
    match listed.map(|list| {
        BTreeSet::from_iter(list.members.iter().filter(|it| !it.is_learner).map(|it| it.id))
    }) {
        Ok(voters) if voters != BTreeSet::from_iter(to) => fail(
            FAILED,
            format!("another command has changed the voters meanwhile. To insist: `{repeat}`"),
        ),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_health::{ListedRole, Switch, View};

    /// `a` leads, and `c` is down.
    fn cluster(voters: &str) -> Cluster {
        let members = ["a", "b", "c", "d", "e", "f"].map(|name| Member {
            name: name.into(),
            id: format!("{name}1"),
            role: match name {
                "a" => Role::Leader,
                "c" => Role::Down,
                _ => Role::Follower,
            },
            listed: ListedRole(MemberRole::from_flags(false, false, !voters.contains(name))),
            has_leader: name != "c",
            ..Member::default()
        });
        Cluster { members: members.into(), ..Cluster::default() }
    }

    fn planned<'a>(cluster: &'a Cluster, wanted: &str) -> Result<Plan<'a>, String> {
        plan(cluster, &Vec::from_iter(wanted.chars().map(String::from)))
    }

    #[test]
    fn the_sites_take_turns_and_the_leader_is_last() {
        let order = |cluster: &Cluster, wanted| {
            planned(cluster, wanted).ok().map(|plan| names(&plan.steps).concat())
        };
        let mut three = cluster("abc");
        assert_eq!(order(&three, "def").as_deref(), Some("dcebfa"));
        assert_eq!(order(&cluster("abde"), "def").as_deref(), Some("bfa"));
        assert_eq!(order(&three, "d").as_deref(), Some("cbda"));
        assert_eq!(["ddd", "cde", "dex"].map(|wanted| order(&three, wanted)), [None, None, None]);
        three.members[4].unreachable_peers.push("f1".into());
        assert_eq!(order(&three, "def"), None, "e and f are cut off from each other");
    }

    #[test]
    fn it_asks_about_the_number_and_the_sites_but_not_again_after_an_interruption() {
        let asks = |cluster: &Cluster, wanted| {
            let plan = planned(cluster, wanted).expect("a plan");
            (plan.count_question.is_some(), plan.site_question.is_some())
        };
        let three = cluster("abc");
        assert_eq!(asks(&three, "def"), (false, false));
        assert_eq!(asks(&three, "de"), (true, false));
        assert_eq!(asks(&three, "abd"), (false, true));
        assert_eq!(asks(&three, "abdef"), (true, true));
        let mut halfway = cluster("abd");
        assert_eq!(asks(&halfway, "def"), (false, true));
        let switch = Some(Switch::new(1, vec![0xa1, 0xb1, 0xc1], vec![0xd1, 0xe1, 0xf1]));
        halfway.members[0].view = Some(View { switch, ..View::default() });
        assert_eq!(asks(&halfway, "def"), (false, false));
        assert_eq!(asks(&halfway, "ade"), (false, true));
    }
}
