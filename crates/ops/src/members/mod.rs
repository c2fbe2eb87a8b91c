//! Membership changes in one command: `rusd add` and `rusd replace` remove, add, wait and promote.
//! Both also work on etcd. `promote.rs` and `switch.rs` move the votes to a second site.
//!
//! ```text
//! typed: can it be meant? -> status::Cluster -> preflight: is it safe? -> target: whom to ask
//!   -> change: remove, add -> wait: catch up, promote
//! ```
//!
//! | cluster | the new member is added as | and is promoted |
//! |---|---|---|
//! | rusd | pending voter | automatically, once it has caught up |
//! | etcd | learner, so quorum is safe if it never starts | by `wait.rs` |

mod change;
mod preflight;
mod promote;
mod switch;
mod target;
mod typed;
mod wait;

use crate::status::local::{LocalConnection, apply_by_default};
use crate::status::{
    Cluster, ConnectionArgs, Inspector, Member, MemberRole, PROBE_TIMEOUT, connection_args,
    consult, inspect_cluster, probe_timeout,
};
use change::Added;
use preflight::Preflight;
use rusd_ctl::Invocation;
use rusd_ctl::args::{Arg, Command, DEFAULT_COMMAND, Flag, FlagKind, text};
use rusd_ctl::commands::member::{peer_urls, settings};
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::native::{NativeCommand, USAGE_ERROR};
use rusd_ctl::print::{Format, OutputBuffer, stderr_escaped, stdout};
use rusd_gocompat::{escape_unprintable, quote, shell_quote};
use rusd_health::names;
use std::io::IsTerminal;
use std::time::Duration;
use target::Target;
use tokio::time::{Instant, sleep};
use wait::CatchUpWaiter;

const WAIT: Flag = Flag::new(
    "wait",
    FlagKind::Bool,
    "true",
    "Wait until the member has caught up and is a voter. Ctrl-C stops only the wait",
);
const WAIT_TIMEOUT: Flag =
    Flag::new("wait-timeout", FlagKind::Duration, "10m0s", "When that wait fails; 0 for never");
const YES: Flag = Flag::bool("yes", "Do not prompt for confirmation");
/// What a script is told in place of a question.
const ADD_YES: &str = "to go on without the question, add --yes";

static ADD: Command = Command {
    usage: "add NAME --peer-urls=URL",
    about: "Add a member to a running rusd or etcd cluster and promote it once it has caught \
        up",
    details: "Prints the settings to start the new member with, then reports progress. A member \
        that never starts does not count toward the quorum. If the command is interrupted, \
        run it again to resume.",
    examples: "rusd add d --peer-urls=https://10.0.0.4:2380",
    flags: &[
        Flag::new("peer-urls", FlagKind::Text, "", "Peer URLs of the new member"),
        Flag::bool("learner", "Keep it a non-voting learner"),
        Flag::bool(
            "standby",
            "Make it a standby for a second site, which serves reads and never votes",
        ),
        WAIT,
        WAIT_TIMEOUT,
        YES,
    ],
    ..DEFAULT_COMMAND
};

static REPLACE: Command = Command {
    usage: "replace MEMBER",
    about: "Replace a permanently failed member: remove it and add it again with a new ID",
    details: "MEMBER is a name, an ID or a peer URL. The command changes nothing while that \
        member responds, the cluster has no quorum or other members are also down; it \
        prints what to do first.\n\n\
        Then move its data directory aside, and start it with the printed settings; it \
        receives all data from its peers. The command waits for that and reports progress.",
    examples: "rusd replace c",
    flags: &[
        Flag::new(
            "peer-urls",
            FlagKind::Text,
            "",
            "Peer URLs of the replacement (default: unchanged)",
        ),
        Flag::new(
            "also-down",
            FlagKind::Text,
            "",
            "Names of other members that are known to be down",
        ),
        Flag::bool(
            "is-down",
            "Confirm that the member is down. Needed only if no other member can verify it",
        ),
        WAIT,
        WAIT_TIMEOUT,
        YES,
    ],
    ..DEFAULT_COMMAND
};

/// `rusd add`.
pub fn add() -> NativeCommand {
    NativeCommand::new(&ADD, |call| Box::pin(run_add(call)))
}

/// `rusd replace`.
pub fn replace() -> NativeCommand {
    NativeCommand::new(&REPLACE, |call| Box::pin(run_replace(call)))
}

/// `rusd promote`. `find_local` is called if no endpoints are given.
pub fn promote(find_local: fn() -> Option<LocalConnection>) -> NativeCommand {
    NativeCommand::new(&promote::PROMOTE, move |mut call| {
        apply_by_default(&mut call, find_local);
        Box::pin(promote::run(call))
    })
}

/// `rusd switch`. `find_local` is called if no endpoints are given.
pub fn switch(find_local: fn() -> Option<LocalConnection>) -> NativeCommand {
    NativeCommand::new(&switch::SWITCH, move |mut call| {
        apply_by_default(&mut call, find_local);
        Box::pin(switch::run(call))
    })
}

/// How long peers may still count a stopped member as connected.
const FAILURE_DETECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay between two polls of the cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

async fn run_add(mut call: Invocation) -> Outcome {
    let name =
        single_arg(&call.args, "expected the new member's name: rusd add NAME --peer-urls=URL")?;
    let urls = call.flags.text("peer-urls");
    typed::check_name(&name).or_else(|why| fail(USAGE_ERROR, why))?;
    if urls.is_empty() {
        let message = format!("missing peer URLs of {name}: --peer-urls=http://HOST:2380");
        return fail(USAGE_ERROR, message);
    }
    let role = match (call.flags.bool("standby"), call.flags.bool("learner")) {
        (true, _) => MemberRole::Standby,
        (false, true) => MemberRole::Learner,
        (false, false) => MemberRole::Voter,
    };
    let wanted = MemberSpec { id: 0, name, peer_urls: typed_urls(&urls)?, role };
    let admin = ClusterAdmin::open(&mut call).await?;
    let mut is_confirmed = call.flags.bool("yes");
    let (cluster, existing) = loop {
        let cluster = admin.inspect().await?;
        let existing = admin.preflight(&cluster).check_add(&wanted).map_err(refusal)?;
        if existing.is_some() {
            break (cluster, existing);
        }
        check_doubts(&call, &wanted.peer_urls, &admin.preflight(&cluster).staying(None))?;
        let before = names(&cluster.listed_voters());
        let gains = role.is_listed_as_voter().then(|| wanted.name.clone());
        stderr_escaped(voters_change(
            &before,
            &Vec::from_iter(before.iter().cloned().chain(gains)),
        ));
        // The command's purpose is one more voter, and scripts rely on it. But beside standbys, a
        // person may have forgotten --standby.
        let has_standbys = cluster.members.iter().any(|it| it.member_role() == MemberRole::Standby);
        let asks = has_standbys && role.is_listed_as_voter() && std::io::stdin().is_terminal();
        if !asks || std::mem::replace(&mut is_confirmed, true) {
            break (cluster, None);
        }
        stderr_escaped("A voter in the standbys' site would make a quorum depend on that site.");
        crate::prompt::confirm(ADD_YES)?;
    };
    let target = Target::of(&admin.inspector, &cluster);
    let id = match existing {
        Some(MemberSpec { id, .. }) => {
            stderr_escaped(format_args!(
                "{} has already been added as member {id:x}.",
                wanted.name
            ));
            id
        }
        None => {
            let added = admin.add(&target, &cluster, &wanted).await?;
            admin.show(&wanted, &added, "Added", admin.preflight(&cluster).is_all_rusd());
            added.id
        }
    };
    admin.wait_if_requested(&call, &target, &wanted, id).await
}

async fn run_replace(mut call: Invocation) -> Outcome {
    let arg = single_arg(
        &call.args,
        "expected the name or ID of the member to replace: rusd replace NAME",
    )?;
    let given = Some(call.flags.text("peer-urls")).filter(|urls| !urls.is_empty());
    let given = given.map(|urls| typed_urls(&urls)).transpose()?;
    let down = call.flags.text("also-down");
    let down = Vec::from_iter(
        down.split(',').map(str::trim).filter(|it| !it.is_empty()).map(String::from),
    );
    let admin = ClusterAdmin::open(&mut call).await?;
    let (cluster, former) = admin.confirm_dead(&arg, &down, call.flags.bool("is-down")).await?;
    let preflight = admin.preflight(&cluster);
    if let Some(urls) = &given {
        let staying = preflight.staying(Some(former.id));
        typed::check_unused(urls, &staying).map_err(refusal)?;
        check_doubts(&call, urls, &staying)?;
    }
    let peer_urls = given.unwrap_or_else(|| former.peer_urls.clone());
    let wanted = MemberSpec { peer_urls, ..former.clone() };
    let voters = names(&cluster.listed_voters());
    stderr_escaped(voters_change(&voters, &voters));
    let target = Target::of(&admin.inspector, &cluster);
    change::remove(&target, former.id).await?;
    // The cluster is now a member short, so print how to finish if this command is interrupted.
    let add_command = admin.add_command(&wanted, call.flags.bool("yes"));
    stderr_escaped(format_args!(
        "Removed {} (member {:x} at {}); adding it again. If this is interrupted, run: \
         `{add_command}`",
        former.name,
        former.id,
        former.peer_urls.join(",")
    ));
    let added = admin.add(&target, &cluster, &wanted).await.or_else(|why| {
        let name = &wanted.name;
        fail(
            FAILED,
            format!(
                "{name} was removed but not added again: {why}. Fix that, then run: `{add_command}`"
            ),
        )
    })?;
    admin.show(
        &wanted,
        &added,
        &format!("Removed {:x} and added", former.id),
        preflight.is_all_rusd(),
    );
    admin.wait_if_requested(&call, &target, &wanted, added.id).await
}

/// `rusd add --wait=false`, without its instructions for the operator.
pub(crate) async fn add_quietly(
    mut call: Invocation,
    name: &str,
    urls: &str,
    role: MemberRole,
) -> Outcome {
    let wanted = MemberSpec { id: 0, name: name.into(), peer_urls: typed_urls(urls)?, role };
    let admin = ClusterAdmin::open(&mut call).await?;
    let cluster = admin.inspect().await?;
    if admin.preflight(&cluster).check_add(&wanted).map_err(refusal)?.is_none() {
        admin.add(&Target::of(&admin.inspector, &cluster), &cluster, &wanted).await?;
    }
    Ok(())
}

/// `rusd replace --wait=false`, without its instructions for the operator.
pub(crate) async fn replace_quietly(mut call: Invocation, name: &str, urls: &str) -> Outcome {
    let peer_urls = typed_urls(urls)?;
    let admin = ClusterAdmin::open(&mut call).await?;
    let (cluster, former) = admin.confirm_dead(name, &[], false).await?;
    typed::check_unused(&peer_urls, &admin.preflight(&cluster).staying(Some(former.id)))
        .map_err(refusal)?;
    let target = Target::of(&admin.inspector, &cluster);
    change::remove(&target, former.id).await?;
    let added = admin.add(&target, &cluster, &MemberSpec { peer_urls, ..former }).await;
    added
        .map(drop)
        .or_else(|why| fail(FAILED, format!("it was removed but not added again: {why}")))
}

/// The cluster's part of `rusd rejoin --standby`: lists a stopped member as a new standby. Returns
/// the endpoints that took the change, and the names of the voters.
pub(crate) async fn rejoin_quietly(
    mut call: Invocation,
    (cluster_id, id): (u64, u64),
    name: &str,
    peer_urls: &[String],
) -> Outcome<(Vec<String>, Vec<String>)> {
    let role = MemberRole::Standby;
    let wanted = MemberSpec { id, name: name.into(), peer_urls: peer_urls.into(), role };
    let admin = ClusterAdmin::open(&mut call).await?;
    let cluster = admin.inspect().await?;
    let (removes, adds) =
        admin.preflight(&cluster).check_rejoin(&wanted, cluster_id).map_err(refusal)?;
    let target = Target::of(&admin.inspector, &cluster);
    if removes {
        change::remove(&target, id).await?;
    }
    if adds {
        admin.add(&target, &cluster, &wanted).await?;
    }
    Ok((target.endpoints().into(), names(&cluster.listed_voters())))
}

/// The endpoints of the voters in the one incarnation that the operator's endpoints belong to.
pub(crate) async fn serving_endpoints(mut call: Invocation) -> Outcome<Vec<String>> {
    let admin = ClusterAdmin::open(&mut call).await?;
    let cluster = admin.inspect().await?;
    admin.preflight(&cluster).check_quorum().map_err(refusal)?;
    Ok(Target::of(&admin.inspector, &cluster).endpoints().into())
}

/// A precondition does not hold, and nothing was changed.
fn refusal(why: String) -> Exit {
    Exit::Error(FAILED, why)
}

fn say(text: &str) {
    stdout(format!("{}\n", escape_unprintable(text)).as_bytes());
}

/// Shows the voters before and after a command.
fn voters_change(before: &[String], after: &[String]) -> String {
    let list = |names: &[String]| if names.is_empty() { "none".into() } else { names.join(", ") };
    format!("Voters now: {}. Voters afterwards: {}.", list(before), list(after))
}

fn typed_urls(urls: &str) -> Outcome<Vec<String>> {
    let urls = peer_urls(urls)?;
    typed::check_urls(&urls).map_err(refusal)?;
    Ok(urls)
}

fn check_doubts(call: &Invocation, urls: &[String], members: &[&Member]) -> Outcome {
    match typed::doubt(urls, members).filter(|_| !call.flags.bool("yes")) {
        Some(doubt) => fail(FAILED, format!("{doubt}. If you mean that URL, add --yes")),
        None => Ok(()),
    }
}

/// Quotes a variable's value as etcdctl does, unless a shell would expand something in it.
fn quote_setting(value: &str) -> String {
    let quoted = quote(value);
    if quoted.contains(['$', '`', '!', '\\']) { shell_quote(value) } else { quoted }
}

/// Returns the single positional argument.
fn single_arg(args: &[Arg], message: &str) -> Outcome<String> {
    match args {
        [arg] if !arg.is_empty() => Ok(text(arg)),
        [_, second, ..] => {
            fail(USAGE_ERROR, format!("unexpected argument {:?}; {message}", text(second)))
        }
        _ => fail(USAGE_ERROR, message),
    }
}

/// A member's identity and configuration, current or desired.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MemberSpec {
    id: u64,
    name: String,
    peer_urls: Vec<String>,
    role: MemberRole,
}

/// What a command needs to inspect and reconfigure a cluster.
struct ClusterAdmin {
    inspector: Inspector,
    /// Connection flags for suggested commands.
    connection: ConnectionArgs,
}

impl ClusterAdmin {
    async fn open(call: &mut Invocation) -> Outcome<Self> {
        let connection = connection_args(call);
        let settings = call.settings().await?;
        if settings.printer.format != Format::Simple {
            return settings.printer.format.unsupported();
        }
        // A shorter timeout would take a slow member for a dead one.
        let limit = probe_timeout(call, PROBE_TIMEOUT).max(PROBE_TIMEOUT);
        Ok(Self { inspector: Inspector::new(settings, limit)?, connection })
    }

    fn preflight<'a>(&'a self, cluster: &'a Cluster) -> Preflight<'a> {
        Preflight { cluster, connection: &self.connection }
    }

    /// Inspects the cluster, waiting for an election if the leader has just died.
    async fn inspect(&self) -> Outcome<Cluster> {
        let began = Instant::now();
        loop {
            let mut cluster = inspect_cluster(&self.inspector).await?;
            if cluster.has_quorum {
                return Ok(cluster);
            }
            consult(&self.inspector, &mut cluster).await;
            if !self.preflight(&cluster).may_elect() || began.elapsed() > FAILURE_DETECTION_TIMEOUT
            {
                return Ok(cluster);
            }
            stderr_escaped("waiting for a leader");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the member to replace, once its peers have also lost their connections to it.
    async fn confirm_dead(
        &self,
        arg: &str,
        down: &[String],
        is_down: bool,
    ) -> Outcome<(Cluster, MemberSpec)> {
        let began = Instant::now();
        loop {
            let cluster = self.inspect().await?;
            let preflight = self.preflight(&cluster);
            let former = preflight.check_replace(arg, down).map_err(refusal)?;
            match preflight.connected_with(&former, is_down).map_err(refusal)? {
                peers if peers.is_empty() => return Ok((cluster, former)),
                peers if began.elapsed() > FAILURE_DETECTION_TIMEOUT => {
                    let message = format!(
                        "{} is still running: unreachable from here, but connected to {}. Stop \
                         it before replacing it",
                        former.name,
                        peers.join(" and ")
                    );
                    return fail(FAILED, message);
                }
                peers => stderr_escaped(format_args!(
                    "{} is unreachable; waiting for {} to detect it too",
                    former.name,
                    peers.join(" and ")
                )),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn add(
        &self,
        target: &Target<'_>,
        cluster: &Cluster,
        wanted: &MemberSpec,
    ) -> Outcome<Added> {
        let before: Vec<u64> =
            cluster.members.iter().map(|member| member_spec(member).id).collect();
        let begins_as_learner =
            wanted.role.is_listed_as_voter() && !self.preflight(cluster).is_all_rusd();
        let role = if begins_as_learner { MemberRole::Learner } else { wanted.role };
        change::add(target, &MemberSpec { role, ..wanted.clone() }, &before).await
    }

    /// The `rusd add` that adds this member, or goes on waiting for it.
    fn add_command(&self, wanted: &MemberSpec, is_confirmed: bool) -> String {
        let role = match wanted.role {
            MemberRole::Voter | MemberRole::PendingVoter => "",
            MemberRole::Learner | MemberRole::Canary => " --learner",
            MemberRole::Standby => " --standby",
        };
        let (name, urls) = (shell_quote(&wanted.name), shell_quote(wanted.peer_urls.join(",")));
        let yes = if is_confirmed { " --yes" } else { "" };
        self.connection.rusd(&format!("add {name} --peer-urls={urls}{role}{yes}")).command
    }

    /// Prints what was done, and what the operator must do on the member's host.
    fn show(&self, wanted: &MemberSpec, added: &Added, done: &str, is_all_rusd: bool) {
        let MemberSpec { name, peer_urls, role, .. } = wanted;
        let kind = match role {
            MemberRole::Standby => "as a standby",
            MemberRole::Learner | MemberRole::Canary => "as a learner",
            MemberRole::Voter | MemberRole::PendingVoter => match is_all_rusd {
                true => "as a voter once it has caught up",
                false => "as a learner until it has caught up",
            },
        };
        let mut text = OutputBuffer::default();
        let shown = escape_unprintable(name);
        text.line(format!("{done} {shown} as member {:x}, {kind}.\n", added.id));
        text.line(format!("On the host of {shown}, move any old data dir aside and start it"));
        text.line("with these settings:\n");
        settings(name, &peer_urls.join(","), added.id, &added.members, quote_setting)
            .iter()
            .for_each(|line| text.line(format!("    {line}")));
        text.line("");
        text.print();
    }

    /// Waits until the member has caught up and has its role, unless `--wait=false`.
    async fn wait_if_requested(
        &self,
        call: &Invocation,
        target: &Target<'_>,
        wanted: &MemberSpec,
        id: u64,
    ) -> Outcome {
        let role = match wanted.role {
            MemberRole::PendingVoter => MemberRole::Voter,
            role => role,
        };
        let waiter =
            CatchUpWaiter { inspector: &self.inspector, target, name: &wanted.name, id, role };
        if call.flags.bool("wait") {
            let resume = self.add_command(wanted, false);
            return waiter.wait(call.flags.duration("wait-timeout"), &resume).await;
        }
        if role.has_vote() && waiter.is_learner_now().await {
            let promote = self.connection.ctl(&format!("member promote {id:x}")).command;
            stderr_escaped(format_args!(
                "When {} has caught up, promote it: `{promote}`",
                wanted.name
            ));
        }
        Ok(())
    }
}

/// Extracts the identity and configuration from a member's status.
fn member_spec(member: &Member) -> MemberSpec {
    MemberSpec {
        id: u64::from_str_radix(&member.id, 16).unwrap_or_default(),
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        role: member.member_role(),
    }
}
