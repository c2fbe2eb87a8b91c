//! `rusd switch`: moves the votes to other members, by one membership change at a time.
//!
//! The command names the result and not the direction. So it needs no state of its own: after an
//! interruption, the member list shows what is left to do.

use super::{ClusterAdmin, change, member_spec};
use crate::status::{Member, Role};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Command, DEFAULT_COMMAND, Flag, text};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::stdout;
use rusd_gocompat::escape_unprintable;

pub(super) static SWITCH: Command = Command {
    usage: "switch MEMBER...",
    about: "Make the named members the voters, and all other voters standbys",
    details: "This swaps the roles of two healthy sites. It loses no write, changes no revision and \
        keeps every lease. If it is interrupted, repeat it. To go back, name the former voters.",
    examples: "rusd switch d e f",
    flags: &[
        Flag::bool("allow-fewer-voters", "Go on although fewer failures will be tolerated"),
        Flag::bool("dry-run", "Only print the changes"),
    ],
    ..DEFAULT_COMMAND
};

/// The members whose roles change, in order. The sites take turns, so the number of voters stays
/// near its size. The leader comes last, so the leadership moves only once.
fn plan<'a>(
    members: &'a [Member],
    names: &[String],
    allows_fewer: bool,
) -> Result<Vec<&'a Member>, String> {
    let has_name = |member: &Member, name: &String| member.name == *name || member.id == *name;
    for name in names {
        match Vec::from_iter(members.iter().filter(|member| has_name(member, name)))[..] {
            [] => return Err(format!("there is no member {name:?}")),
            [member] if !member.is_voter && !member.is_standby => {
                return Err(format!("{name} is a learner, and no standby"));
            }
            [member] if !member.is_reachable() || !member.has_leader || member.damage.is_some() => {
                return Err(format!("{name} is not healthy; see `rusd status`"));
            }
            [member]
                if member.disk_free_bytes < member.disk_low_bytes
                    || member
                        .quota_bytes
                        .is_some_and(|quota| member.db_size_in_use_bytes > Some(quota)) =>
            {
                return Err(format!("{name} has no room for writes; see `rusd status`"));
            }
            [_] => {}
            _ => return Err(format!("several members have the name {name:?}; give the ID")),
        }
    }
    let is_named = |member: &&Member| names.iter().any(|name| has_name(member, name));
    let tolerated = |voters: usize| voters.saturating_sub(1) / 2;
    let now = tolerated(members.iter().filter(|member| member.is_voter).count());
    let then = tolerated(members.iter().filter(is_named).count());
    if then < now && !allows_fewer {
        return Err(format!(
            "the cluster tolerates the failure of {now} of its voters, and would then tolerate \
             {then}. Name more members, or add --allow-fewer-voters"
        ));
    }
    let mut gaining =
        Vec::from_iter(members.iter().filter(|it| !it.is_voter && is_named(it)).rev());
    let mut losing = Vec::from_iter(members.iter().filter(|it| it.is_voter && !is_named(it)).rev());
    // They are taken from the end. A voter that is down only adds to the quorum, so it goes first.
    losing.sort_by_key(|member| (member.role != Role::Leader, !member.is_reachable()));
    let next = || if gaining.len() >= losing.len() { gaining.pop() } else { losing.pop() };
    Ok(std::iter::from_fn(next).collect())
}

pub(super) async fn run(mut call: Invocation) -> Outcome {
    let words = Vec::from_iter(call.args.iter().map(|word| text(word))).join(",");
    let names = Vec::from_iter(words.split(',').filter(|name| !name.is_empty()).map(String::from));
    if names.is_empty() {
        return fail(USAGE_ERROR, "name the members that will vote: rusd switch d e f");
    }
    let admin = ClusterAdmin::open(&mut call).await?;
    let cluster = admin.inspect().await?;
    let preflight = super::Preflight { cluster: &cluster, connection: &admin.connection };
    let steps = preflight
        .check_quorum()
        .and_then(|()| plan(&cluster.members, &names, call.flags.bool("allow-fewer-voters")));
    let steps = steps.or_else(|why| fail(FAILED, why))?;
    if steps.is_empty() {
        stdout(b"These members are the voters already.\n");
    }
    for member in steps {
        let mut verb = "would become";
        if !call.flags.bool("dry-run") {
            change::set_role(&admin.client, member_spec(member).id, member.is_voter).await?;
            verb = "is now";
        }
        let role = if member.is_voter { "standby" } else { "voter" };
        stdout(format!("{} {verb} a {role}.\n", escape_unprintable(&member.name)).as_bytes());
    }
    Ok(())
}

#[test]
fn the_sites_take_turns_and_the_leader_is_last() {
    let order = |voters: &str, wanted: &str, allows_fewer| {
        let members = ["a", "b", "c", "d", "e", "f"].map(|name| Member {
            name: name.into(),
            role: match name {
                "a" => Role::Leader,
                "c" => Role::Down,
                _ => Role::Follower,
            },
            is_voter: voters.contains(name),
            is_standby: !voters.contains(name),
            has_leader: true,
            ..Member::default()
        });
        let steps = plan(&members, &Vec::from_iter(wanted.chars().map(String::from)), allows_fewer);
        steps.ok().map(|steps| String::from_iter(steps.iter().map(|it| &it.name[..])))
    };
    assert_eq!(order("abc", "def", false).as_deref(), Some("dcebfa"));
    assert_eq!(order("abde", "def", false).as_deref(), Some("bfa"));
    assert_eq!(order("abc", "d", true).as_deref(), Some("cbda"));
    assert_eq!(["ddd", "cde", "dex"].map(|wanted| order("abc", wanted, false)), [None, None, None]);
}
