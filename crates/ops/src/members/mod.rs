//! Membership changes in one command: `rusd add` and `rusd replace` remove, add, wait and promote.
//! Both also work on etcd. `promote.rs` and `switch.rs` move the votes to a second site.
//!
//! ```text
//! status::Cluster -> preflight: is it safe? -> change: remove, add -> wait: catch up, promote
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
mod wait;

use crate::status::local::{LocalConnection, apply_by_default};
use crate::status::{
    Cluster, ConnectionArgs, Inspector, Member, PROBE_TIMEOUT, connection_args, inspect_cluster,
};
use change::Added;
use preflight::Preflight;
use rusd_ctl::Invocation;
use rusd_ctl::args::{Arg, Command, DEFAULT_COMMAND, Flag, FlagKind, text};
use rusd_ctl::client::{Client, quiet_client};
use rusd_ctl::commands::member::{peer_urls, settings};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::{NativeCommand, USAGE_ERROR};
use rusd_ctl::print::{Format, OutputBuffer, stderr_escaped};
use rusd_gocompat::{escape_unprintable, quote, shell_quote};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wait::CatchUpWaiter;

const WAIT: Flag = Flag::new(
    "wait",
    FlagKind::Bool,
    "true",
    "Wait until the member has caught up and is a voter. Ctrl-C stops only the wait",
);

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
    examples: "rusd replace c --endpoints=http://10.0.0.1:2379",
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
    if urls.is_empty() {
        return fail(
            USAGE_ERROR,
            format!("missing peer URLs of {name}: --peer-urls=http://HOST:2380"),
        );
    }
    let is_standby = call.flags.bool("standby");
    let (urls, is_learner) = (peer_urls(&urls)?, call.flags.bool("learner") || is_standby);
    let admin = ClusterAdmin::open(&mut call).await?;
    let cluster = admin.inspect().await?;
    let preflight = Preflight { cluster: &cluster, connection: &admin.connection };
    let wanted = MemberSpec { id: 0, name, peer_urls: urls, is_learner, is_standby };
    let waits = call.flags.bool("wait");
    if let Some(existing) = preflight.check_add(&wanted).or_else(|why| fail(FAILED, why))? {
        if existing.is_standby && !is_standby {
            return fail(
                FAILED,
                format!("{} is a standby; `rusd switch` makes it a voter", wanted.name),
            );
        }
        stderr_escaped(format_args!(
            "{} has already been added as member {:x}.",
            wanted.name, existing.id
        ));
        return admin.wait_if_requested(&wanted, existing.id, waits).await;
    }
    let added = admin.add(&cluster, &wanted).await?;
    admin.show(&wanted, &added, "Added", preflight.is_all_rusd());
    admin.wait_if_requested(&wanted, added.id, waits).await
}

async fn run_replace(mut call: Invocation) -> Outcome {
    let arg = single_arg(
        &call.args,
        "expected the name or ID of the member to replace: rusd replace NAME",
    )?;
    let flags = &call.flags;
    let given = Some(flags.text("peer-urls"))
        .filter(|urls| !urls.is_empty())
        .map(|urls| peer_urls(&urls))
        .transpose()?;
    let down: Vec<String> =
        flags.text("also-down").split(',').map(|name| name.trim().to_owned()).collect();
    let (is_down, waits) = (flags.bool("is-down"), flags.bool("wait"));
    let admin = ClusterAdmin::open(&mut call).await?;
    let (cluster, former) = admin.confirm_dead(&arg, &down, is_down).await?;
    let preflight = Preflight { cluster: &cluster, connection: &admin.connection };
    let wanted = MemberSpec {
        peer_urls: given.unwrap_or_else(|| former.peer_urls.clone()),
        ..former.clone()
    };
    preflight
        .check_urls_unused(&wanted.peer_urls, Some(&former))
        .or_else(|why| fail(FAILED, why))?;
    change::remove(&admin.client, former.id).await?;
    // The cluster is now a member short, so print how to finish if this command is interrupted.
    let learner = if wanted.is_standby {
        " --standby"
    } else if wanted.is_learner {
        " --learner"
    } else {
        ""
    };
    let add_command = admin
        .connection
        .rusd(&format!(
            "add {} --peer-urls={}{learner}",
            shell_quote(&wanted.name),
            shell_quote(wanted.peer_urls.join(","))
        ))
        .command;
    stderr_escaped(format_args!(
        "Removed {} (member {:x} at {}); adding it again. If this is interrupted, run: \
         `{add_command}`",
        former.name,
        former.id,
        former.peer_urls.join(",")
    ));
    let added = match admin.add(&cluster, &wanted).await {
        Ok(added) => added,
        Err(exit) => {
            stderr_escaped(format_args!(
                "{} was removed but not added again. Fix the error below, then run: \
                 `{add_command}`",
                wanted.name
            ));
            return Err(exit);
        }
    };
    admin.show(
        &wanted,
        &added,
        &format!("Removed {:x} and added", former.id),
        preflight.is_all_rusd(),
    );
    admin.wait_if_requested(&wanted, added.id, waits).await
}

/// `rusd add --wait=false`, without its instructions for the operator.
pub(crate) async fn add_quietly(
    mut call: Invocation,
    name: &str,
    urls: &str,
    is_standby: bool,
) -> Outcome {
    let wanted = MemberSpec {
        id: 0,
        name: name.into(),
        peer_urls: peer_urls(urls)?,
        is_learner: is_standby,
        is_standby,
    };
    let admin = ClusterAdmin::open(&mut call).await?;
    let cluster = admin.inspect().await?;
    let preflight = Preflight { cluster: &cluster, connection: &admin.connection };
    if preflight.check_add(&wanted).or_else(|why| fail(FAILED, why))?.is_none() {
        admin.add(&cluster, &wanted).await?;
    }
    Ok(())
}

/// `rusd replace --wait=false`, without its instructions for the operator.
pub(crate) async fn replace_quietly(mut call: Invocation, name: &str, urls: &str) -> Outcome {
    let peer_urls = peer_urls(urls)?;
    let admin = ClusterAdmin::open(&mut call).await?;
    let (cluster, former) = admin.confirm_dead(name, &[], false).await?;
    let preflight = Preflight { cluster: &cluster, connection: &admin.connection };
    preflight.check_urls_unused(&peer_urls, Some(&former)).or_else(|why| fail(FAILED, why))?;
    change::remove(&admin.client, former.id).await?;
    let added = admin.add(&cluster, &MemberSpec { peer_urls, ..former }).await;
    added
        .map(drop)
        .or_else(|why| fail(FAILED, format!("it was removed but not added again: {why}")))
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MemberSpec {
    id: u64,
    name: String,
    peer_urls: Vec<String>,
    is_learner: bool,
    /// A standby is a learner too.
    is_standby: bool,
}

/// The connections used to inspect and reconfigure a cluster.
struct ClusterAdmin {
    inspector: Inspector,
    client: Client,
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
        let client = quiet_client(&settings).await?;
        Ok(Self { inspector: Inspector::new(settings, PROBE_TIMEOUT)?, client, connection })
    }

    /// Inspects the cluster, waiting for an election if the leader has just died.
    async fn inspect(&self) -> Outcome<Cluster> {
        let began = Instant::now();
        loop {
            let cluster = inspect_cluster(&self.inspector).await?;
            let may_elect =
                Preflight { cluster: &cluster, connection: &self.connection }.may_elect();
            if cluster.has_quorum || !may_elect || began.elapsed() > FAILURE_DETECTION_TIMEOUT {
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
            let preflight = Preflight { cluster: &cluster, connection: &self.connection };
            let former = preflight.check_replace(arg, down).or_else(|why| fail(FAILED, why))?;
            match preflight.connected_with(&former, is_down).or_else(|why| fail(FAILED, why))? {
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

    async fn add(&self, cluster: &Cluster, wanted: &MemberSpec) -> Outcome<Added> {
        let auto_promotes = Preflight { cluster, connection: &self.connection }.is_all_rusd();
        let before: Vec<u64> =
            cluster.members.iter().map(|member| member_spec(member).id).collect();
        let is_learner = wanted.is_learner || !auto_promotes;
        change::add(&self.client, &MemberSpec { is_learner, ..wanted.clone() }, &before).await
    }

    /// Prints what was done, and what the operator must do on the member's host.
    fn show(&self, wanted: &MemberSpec, added: &Added, done: &str, is_all_rusd: bool) {
        let MemberSpec { name, peer_urls, is_learner, .. } = wanted;
        let kind = match (is_learner, is_all_rusd) {
            _ if wanted.is_standby => "as a standby",
            (true, _) => "as a learner",
            (false, true) => "as a voter once it has caught up",
            (false, false) => "as a learner until it has caught up",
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
    async fn wait_if_requested(&self, wanted: &MemberSpec, id: u64, waits: bool) -> Outcome {
        let waiter = CatchUpWaiter {
            inspector: &self.inspector,
            client: &self.client,
            name: &wanted.name,
            id,
            is_learner: wanted.is_learner,
            is_standby: wanted.is_standby,
        };
        if waits {
            return waiter.wait().await;
        }
        if !wanted.is_learner && waiter.is_learner_now().await {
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
        is_learner: !member.is_voter,
        is_standby: member.is_standby,
    }
}
