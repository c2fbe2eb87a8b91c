//! `rusd promote`: makes the standbys a cluster of their own.
//!
//! Each round reads the standbys' states, and takes the step that follows from them. So the
//! command can be repeated at any point, also beside another one. Safety does not depend on it,
//! because the members check each step themselves.

use super::change::{is_transient, set_role};
use crate::status::{Inspector, PROBE_TIMEOUT};
use futures::future::{join_all, select_ok, try_join_all};
use rusd_client::pb::sites::{
    BeginRequest, BeginResponse, DescribeRequest, DescribeResponse, LeaveRequest, SiteMember,
};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Command, DEFAULT_COMMAND, Flag, FlagKind};
use rusd_ctl::client::{Client, RpcError, method};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::stdout;
use rusd_gocompat::{escape_unprintable, format_duration, shell_quote};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

pub(super) static PROMOTE: Command = Command {
    usage: "promote",
    about: "Make the standbys a cluster of their own, after the voters' site is lost",
    details: "Writes that no standby has received are lost. The command refuses while a quorum of \
        the voters responds; use `rusd switch` then. If it is interrupted, repeat it.\n\n\
        The former voters are removed, but not stopped. If they return, both sites can serve.",
    examples: "rusd promote --endpoints=https://10.0.0.4:2379",
    flags: &[
        Flag::new("without", FlagKind::List, "", "Names of standbys that are lost too"),
        Flag::new("bump-revision", FlagKind::Int, "1000000000", "What is added to the revision"),
        Flag::bool("yes", "Do not prompt for confirmation"),
        Flag::bool("dry-run", "Only print what each standby has"),
    ],
    ..DEFAULT_COMMAND
};

/// The members accept no more.
const BUMP_MAX: i64 = 1 << 40;
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// For endpoints that are no known standby. Most of them belong to the lost site.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(1);
/// A step includes applying the rest of the log.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const ROUNDS_MAX: u32 = 50;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A member that has responded.
struct Host {
    client: Client,
    state: DescribeResponse,
}

impl Host {
    /// The first of these URLs whose member `fits`.
    async fn find(
        inspector: &Inspector,
        urls: &[String],
        fits: impl Fn(&Self) -> bool,
    ) -> Result<Self, String> {
        let problems = std::cell::RefCell::new(Vec::new());
        let ask = async |url: &String| {
            let asked = async {
                let client = inspector.client(url).await?;
                let state =
                    client.call(method::DESCRIBE_SITES, DescribeRequest::default(), None).await?;
                Ok::<_, RpcError>(Self { client, state })
            };
            let problem = match timeout(DESCRIBE_TIMEOUT, asked).await {
                Ok(Ok(host)) if fits(&host) => return Ok(host),
                Ok(Ok(host)) => format!("this is {}", host.name()),
                Ok(Err(error)) => error.reason(),
                Err(_) => "no response".into(),
            };
            problems.borrow_mut().push(format!("{url}: {problem}"));
            Err(())
        };
        let found =
            select_ok(urls.iter().map(|url| Box::pin(ask(url)))).await.map(|(host, _)| host);
        found.map_err(|()| problems.borrow().join("; "))
    }

    fn record(&self) -> Option<&SiteMember> {
        self.state.members.iter().find(|member| member.id == self.state.member_id)
    }

    fn name(&self) -> &str {
        self.record().map_or("", |member| &member.name)
    }

    /// Whether the two have left their voters together.
    fn has_left_with(&self, member: &SiteMember) -> bool {
        self.state.ballot.as_ref().is_some_and(|ballot| ballot.ids.contains(&member.id))
    }

    /// Whether it is a voter of a promoted site that serves. Only the others' votes may be missing.
    fn is_promoted(&self) -> bool {
        self.state.leader_id != 0
            && self.record().is_some_and(|member| member.is_voter)
            && self.state.members.iter().all(|it| !it.is_voter || self.has_left_with(it))
    }

    fn named(&self, error: RpcError) -> RpcError {
        RpcError { text: format!("{}: {}", self.name(), error.reason()), ..error }
    }

    async fn leave(&self, ids: &[u64], new_incarnation: u64) -> Result<(), RpcError> {
        let old_incarnation = self.state.incarnation;
        let request = LeaveRequest { ids: ids.into(), old_incarnation, new_incarnation };
        let left =
            self.client.call(method::LEAVE_VOTERS, request, Some(Instant::now() + STEP_TIMEOUT));
        left.await.map_err(|error| self.named(error))
    }
}

fn say(text: &str) {
    stdout(format!("{}\n", escape_unprintable(text)).as_bytes());
}

/// Returns the standbys in the order of their IDs, or else one host that is promoted already.
async fn survey(inspector: &Inspector, without: &[String]) -> Outcome<Vec<Host>> {
    let is_second =
        |host: &Host| host.state.ballot.is_some() || host.record().is_some_and(|it| it.is_standby);
    let first = Host::find(inspector, inspector.endpoints(), is_second).await;
    let mut first =
        first.or_else(|why| fail(FAILED, format!("--endpoints must name a standby ({why})")))?;
    while !first.is_promoted() {
        let members = first.state.members.iter().filter(|it| {
            (it.is_standby || first.has_left_with(it))
                && !it.client_urls.is_empty()
                && !without.contains(&it.name)
        });
        let found = join_all(members.map(async |member| {
            let urls = [&member.client_urls, inspector.endpoints()].concat();
            let wanted = (first.state.cluster_id, member.id);
            let is_it = |host: &Host| (host.state.cluster_id, host.state.member_id) == wanted;
            Host::find(inspector, &urls, is_it).await.map_err(|why| {
                format!(
                    "{} does not respond ({why}), and may have the newest writes. If it is lost \
                     too, add --without={}",
                    member.name,
                    shell_quote(&member.name)
                )
            })
        }));

        // The first to respond may have an old member list.
        let knows_more = |host: &Host| {
            host.is_promoted()
                || (host.state.applied_index > first.state.applied_index
                    && host.state.members != first.state.members)
        };
        let unlisted = Host::find(inspector, inspector.endpoints(), |host| {
            is_second(host) && host.state.cluster_id == first.state.cluster_id && knows_more(host)
        });
        let (mut found, unlisted) = tokio::join!(found, timeout(ENDPOINTS_TIMEOUT, unlisted));
        found.extend(unlisted.ok().filter(Result::is_ok));
        let Some(at) = found.iter().position(|host| host.as_ref().is_ok_and(knows_more)) else {
            return found.into_iter().collect::<Result<_, _>>().or_else(|why| fail(FAILED, why));
        };
        first = found.swap_remove(at).or_else(|why| fail(FAILED, why))?;
    }
    Ok(vec![first])
}

fn show(hosts: &[Host], bump: i64) {
    for host in hosts {
        let lag = host.state.lag_millis;
        let time = chrono::DateTime::from_timestamp_millis(
            chrono::Utc::now().timestamp_millis().saturating_sub(lag),
        );
        let age = time.filter(|_| lag >= 0).map_or("of an unknown age".into(), |time| {
            let ago = format_duration(Duration::from_secs(lag.unsigned_abs() / 1000));
            format!("with all writes until {} ({ago} ago)", time.format("%FT%TZ"))
        });
        say(&format!("{} has revision {}, {age}.", host.name(), host.state.revision));
    }
    for voter in hosts[0].state.members.iter().filter(|it| it.is_voter && it.responds) {
        say(&format!(
            "Warning: the voter {} still runs, and may have more. Consider --force-new-cluster there.",
            voter.name
        ));
    }
    say("The new cluster begins with the newest of these. Later writes will be missing.");
    say(&format!("The revision will rise by {bump}, and the history will be compacted."));
    say("All other members will be removed. That cannot be undone.");
}

/// Has all standbys leave their voters, or, if they have, begins the new cluster.
async fn step(hosts: &[Host], ids: &[u64], bump_revision: i64) -> Result<(), RpcError> {
    // The first standby decides between two commands, because each asks it before the others.
    let chosen = hosts[0].state.ballot.as_ref().filter(|ballot| {
        let has_passed = |host: &Host| {
            host.state.former_incarnations.contains(&ballot.incarnation)
                || (host.state.incarnation == ballot.incarnation && !host.state.is_waiting)
        };
        ballot.ids == ids && !hosts.iter().any(has_passed)
    });
    let incarnation = chosen.map_or_else(|| rand::random_range(1..=u64::MAX), |it| it.incarnation);
    if hosts.iter().any(|host| host.state.incarnation != incarnation) {
        for host in hosts {
            host.leave(ids, incarnation).await?;
        }
        return Ok(());
    }
    let ballots = hosts.iter().filter_map(|host| host.state.ballot.clone()).collect();
    let request = BeginRequest { ballots, bump_revision };
    for host in hosts {
        let begun = host.client.call(
            method::BEGIN_CLUSTER,
            request.clone(),
            Some(Instant::now() + STEP_TIMEOUT),
        );
        let BeginResponse { last_revision } = begun.await.map_err(|error| host.named(error))?;
        if last_revision > 0 {
            say(&format!(
                "{} accepts writes. The last revision from the old site is {last_revision}.",
                host.name()
            ));
            return Ok(());
        }
    }
    Err(RpcError::new(Code::Aborted, "the first voter has not elected itself yet"))
}

/// Gives the other standbys their votes.
async fn finish(voter: &Host, without: &[String], is_dry_run: bool, mut asks: bool) -> Outcome {
    for member in voter.state.members.iter().filter(|it| voter.has_left_with(it)) {
        let is_due = member.is_standby && !is_dry_run && !without.contains(&member.name);
        if is_due && std::mem::take(&mut asks) {
            say("This site is promoted already. Its remaining standbys will become voters.");
            crate::undo::show::confirm()?;
        }
        if is_due {
            set_role(&voter.client, member.id, false).await?;
        }
        let role = if is_due || member.is_voter { "voter" } else { "standby" };
        say(&format!("{} is a {role} of the new cluster.", member.name));
    }
    say("Keep the old site stopped. Bring each of its members back with `rusd rejoin --standby`.");
    Ok(())
}

pub(super) async fn run(mut call: Invocation) -> Outcome {
    let (without, bump) = (call.flags.list("without"), call.flags.int("bump-revision"));
    if !call.args.is_empty() {
        return fail(
            USAGE_ERROR,
            "promote takes no arguments; for a learner, use `etcdctl member promote`",
        );
    }
    if !(1..=BUMP_MAX).contains(&bump) {
        return fail(USAGE_ERROR, format!("--bump-revision must be from 1 to {BUMP_MAX}"));
    }
    let inspector = Inspector::new(call.settings().await?, PROBE_TIMEOUT)?;
    let is_dry_run = call.flags.bool("dry-run");
    let (mut is_confirmed, mut problem) = (false, String::from("another command interferes"));
    for _ in 0..ROUNDS_MAX {
        let hosts = survey(&inspector, &without).await?;
        match &hosts[..] {
            [] => return fail(FAILED, "no standby is left to promote"),
            [voter] if voter.is_promoted() => {
                return finish(
                    voter,
                    &without,
                    is_dry_run,
                    !is_confirmed && !call.flags.bool("yes"),
                )
                .await;
            }
            _ => {}
        }
        let ids = Vec::from_iter(hosts.iter().map(|host| host.state.member_id));
        // None leaves unless all can, because a standby that has left cannot return.
        let mut result = try_join_all(hosts.iter().map(|host| host.leave(&ids, 0))).await.map(drop);
        if result.is_ok() && !std::mem::replace(&mut is_confirmed, true) {
            show(&hosts, bump);
            if is_dry_run {
                return Ok(());
            }
            if !call.flags.bool("yes") {
                crate::undo::show::confirm()?;
                continue;
            }
        }
        if result.is_ok() {
            result = step(&hosts, &ids, bump).await;
        }
        match result {
            Ok(()) => {}
            Err(error) if error.code == Code::Aborted || is_transient(&error) => {
                problem = error.text;
                sleep(RETRY_DELAY).await;
            }
            Err(error) => return fail(FAILED, error.text),
        }
    }
    fail(FAILED, format!("{problem}. Repeat the command to continue"))
}
