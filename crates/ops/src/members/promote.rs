//! `rusd promote`: makes the standbys a cluster of their own.
//!
//! It first observes the cluster as `rusd status` does, and chooses the standbys. Each round then
//! reads their states, and takes the step that follows from them. So the command can be repeated at
//! any point, also beside another one. Safety does not depend on it, because the members check each
//! step themselves.

use super::change::{record_switch, set_role};
use super::preflight::{Preflight, has_name};
use super::target::{Target, is_transient};
use super::{ADD_YES, FAILURE_DETECTION_TIMEOUT, YES, member_spec, refusal, say, voters_change};
use crate::prompt::confirm;
use crate::status::{
    Cluster, ConnectionArgs, Inspector, Member, MemberRole, connection_args, consult,
    inspect_cluster, probe_timeout,
};
use futures::future::try_join_all;
use rusd_client::pb::sites::{
    BeginRequest, BeginResponse, DescribeRequest, DescribeResponse, LeaveRequest,
};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Command, DEFAULT_COMMAND, Flag, FlagKind};
use rusd_ctl::client::{Client, NO_RESPONSE, RpcError, method};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_gocompat::{format_duration, shell_quote};
use rusd_health::{Copies, names};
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
        Flag::new(
            "bump-revision",
            FlagKind::Int,
            "1000000000",
            "What is added to the revision. Without this flag, the clock is added too",
        ),
        YES,
        Flag::bool("dry-run", "Only print what each standby has"),
    ],
    ..DEFAULT_COMMAND
};

/// The members accept no more.
const BUMP_MAX: i64 = 1 << 53;
/// The limit of release 0.5.0.
const FORMER_BUMP_MAX: i64 = 1 << 40;
/// Most endpoints belong to the lost site, so the first look at the cluster is short.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time that a standby gets for a login or a description.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// A standby pings its voters before it says whether it could leave them.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// A step includes applying the rest of the log.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long failed rounds are repeated.
const ROUNDS_TIMEOUT: Duration = Duration::from_secs(15);
/// A promotion has two steps. It takes more only if another command undoes them.
const STEPS_MAX: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// What is left to do.
enum Work<'a> {
    /// These standbys become a cluster.
    Promote(Vec<&'a Member>),
    /// The cluster has begun with these members, of which some may lack their votes.
    Finish(Vec<&'a Member>),
}

/// Why nothing is done.
struct Obstacle {
    text: String,
    /// Whether it ends by itself, as a member's start does.
    is_brief: bool,
}

impl From<String> for Obstacle {
    fn from(text: String) -> Self {
        Self { text, is_brief: false }
    }
}

fn is_among(member: &Member, words: &[String]) -> bool {
    words.iter().any(|word| has_name(member, word))
}

/// Checks every precondition that shows from here, and chooses the members.
fn choose<'a>(preflight: &Preflight<'a>, without: &[String]) -> Result<Work<'a>, Obstacle> {
    let cluster = preflight.cluster;
    preflight.check_endpoints()?;
    let copies = Copies::of(cluster);
    let mut standbys = copies.standbys();
    let names_standby = standbys.iter().any(|member| member.is_endpoint);
    let awaiting = cluster.awaiting_votes();
    if let Some(promoted) = cluster.promoted()
        && preflight.may_elect()
        && (!awaiting.is_empty() || !names_standby)
    {
        preflight.check_quorum().map_err(|text| Obstacle { text, is_brief: true })?;
        let due = Vec::from_iter(awaiting.into_iter().filter(|it| !is_among(it, without)));
        check_present(&due, "cannot get its vote")?;
        return Ok(Work::Finish(promoted));
    }
    let diagnosis = || preflight.diagnosis().map(|text| format!(". {text}")).unwrap_or_default();
    if !names_standby {
        let given = cluster.members.iter().chain(&cluster.outsiders).filter(|it| it.is_endpoint);
        let each = Vec::from_iter(given.filter_map(|it| {
            let what =
                it.error.clone().unwrap_or_else(|| format!("it is a {}", it.member_role().name()));
            Some(format!("{} at {}: {what}", it.name, it.endpoint.as_ref()?))
        }));
        let text =
            format!("--endpoints must name a standby that can be promoted ({})", each.join("; "));
        return Err((text + &diagnosis()).into());
    }
    let views = Vec::from_iter(standbys.iter().filter_map(|member| member.view.as_ref()));
    let is_standby = |member: &&Member| {
        member.member_role() == MemberRole::Standby
            || views.iter().any(|view| view.standbys.contains(&member.id))
    };
    let known = Vec::from_iter(cluster.members.iter().filter(is_standby));
    if let Some(unknown) = without.iter().find(|word| known.iter().all(|it| !has_name(it, word))) {
        let all = names(&known).join(", ");
        return Err(format!("--without: there is no standby {unknown:?}; they are {all}").into());
    }
    standbys.retain(|member| !is_among(member, without));
    if standbys.is_empty() {
        return Err(String::from("--without leaves no standby to promote").into());
    }
    if let Some(rival) = cluster.rivals().into_iter().find(|it| !is_among(it, without)) {
        let status = preflight.connection.rusd_at(&[rival], "status").command;
        let text =
            format!("{} runs in another incarnation of this cluster; see `{status}`", rival.name);
        // Another command may be promoting the same standbys, and have got further there.
        let together = rival.view.iter().flat_map(|it| &it.promotion).flat_map(|it| &it.ids);
        let is_brief = together.into_iter().any(|id| standbys.iter().any(|it| it.id == *id));
        return Err(Obstacle { text, is_brief });
    }
    let mut left_out = copies.left_out(&standbys);
    left_out.retain(|member| !is_among(member, without));
    let runs = |member: &&&Member| copies.members().iter().any(|it| it.id == member.id);
    if let Some(unfit) = left_out.iter().find(runs) {
        let text = format!("{} runs, but cannot be promoted with the others", unfit.name);
        // A voter that has missed a switch learns of it from its next ping.
        let is_brief = !unfit.is_reachable() || unfit.member_role() == MemberRole::Standby;
        return Err(Obstacle { text: text + &diagnosis(), is_brief });
    }
    check_present(&[left_out, standbys.clone()].concat(), "may have the newest writes")?;
    standbys.sort_by_key(|member| member_spec(member).id);
    Ok(Work::Promote(standbys))
}

/// Checks that these members respond. Only one that does not run may be left out.
fn check_present(members: &[&Member], consequence: &str) -> Result<(), Obstacle> {
    let why = |member: &Member| {
        let at = member.endpoint.as_ref().map(|url| format!("{url}: ")).unwrap_or_default();
        format!("{at}{}", member.error.as_deref().unwrap_or_default())
    };
    if let Some(starting) = members.iter().find(|it| it.is_running() && !it.is_reachable()) {
        let (name, why) = (&starting.name, why(starting));
        let text =
            format!("{name} runs, but does not serve ({why}). Repeat the command once it does");
        return Err(Obstacle { text, is_brief: true });
    }
    let lost = members.iter().filter(|member| !member.is_running()).map(|member| {
        format!(
            "{} does not respond ({}), and {consequence}. If it is lost too, add --without={}",
            member.name,
            why(member),
            shell_quote(&member.name)
        )
    });
    let lost = Vec::from_iter(lost);
    if lost.is_empty() { Ok(()) } else { Err(lost.join("\n").into()) }
}

/// One of the chosen standbys.
struct Host<'a> {
    member: &'a Member,
    client: Client,
    state: DescribeResponse,
}

impl<'a> Host<'a> {
    async fn connect(inspector: &Inspector, member: &'a Member) -> Result<Self, RpcError> {
        let login = timeout(inspector.request_timeout(), inspector.client(endpoint(member))).await;
        let client = login.unwrap_or_else(|_| Err(RpcError::timed_out(NO_RESPONSE.into())));
        let client = client.map_err(|error| named(member, error))?;
        Ok(Self { member, client, state: DescribeResponse::default() })
    }

    async fn refresh(&mut self) -> Result<(), RpcError> {
        let deadline = Some(Instant::now() + DESCRIBE_TIMEOUT);
        let state = self.client.call(method::DESCRIBE_SITES, DescribeRequest::default(), deadline);
        self.state = state.await.map_err(|error| named(self.member, error))?;
        if self.state.member_id == member_spec(self.member).id {
            return Ok(());
        }
        Err(named(self.member, RpcError::new(Code::FailedPrecondition, "another member responds")))
    }

    /// Whether it is a voter of a promoted site that serves, and that has these standbys.
    fn has_begun(&self, ids: &[u64]) -> bool {
        let DescribeResponse { members, member_id, leader_id, ballot, .. } = &self.state;
        let voters = Vec::from_iter(members.iter().filter(|it| it.is_voter).map(|it| it.id));
        *leader_id != 0
            && voters.contains(member_id)
            && voters.iter().all(|id| ids.contains(id))
            && ballot.as_ref().is_some_and(|ballot| ballot.ids == ids)
    }

    /// With the incarnation 0, this only checks whether it could leave.
    async fn leave(&self, ids: &[u64], new_incarnation: u64) -> Result<(), RpcError> {
        let old_incarnation = self.state.incarnation;
        let request = LeaveRequest { ids: ids.into(), old_incarnation, new_incarnation };
        let limit = if new_incarnation == 0 { CHECK_TIMEOUT } else { STEP_TIMEOUT };
        let left = self.client.call(method::LEAVE_VOTERS, request, Some(Instant::now() + limit));
        left.await.map_err(|error| named(self.member, error))
    }
}

fn endpoint(member: &Member) -> &str {
    member.endpoint.as_deref().unwrap_or_default()
}

fn named(member: &Member, error: RpcError) -> RpcError {
    let text = format!("{} at {}: {}", member.name, endpoint(member), error.reason());
    RpcError { text, ..error }
}

/// The first voter gives a vote only to a standby that it reaches. Standbys that have left for
/// different incarnations refuse each other's pings, so they prove nothing.
fn check_links(hosts: &[Host<'_>], copies: &Copies<'_>) -> Result<(), RpcError> {
    for (one, other) in hosts.iter().flat_map(|one| hosts.iter().map(move |other| (one, other))) {
        let is_silent = |it: &rusd_client::pb::sites::SiteMember| {
            it.id == other.state.member_id && !it.responds
        };
        if one.state.member_id == other.state.member_id
            || one.state.incarnation != other.state.incarnation
            || !one.state.members.iter().any(is_silent)
        {
            continue;
        }
        let is_ahead = copies.ahead_of(&[one.member]).iter().any(|it| it.id == other.member.id);
        let (kept, left) =
            if is_ahead { (other.member, one.member) } else { (one.member, other.member) };
        let text = format!(
            "{} cannot reach {}. Repair their link. {} has no more than {}, so you can also stop it, \
             and add --without={}",
            one.member.name,
            other.member.name,
            left.name,
            kept.name,
            shell_quote(&left.name)
        );
        return Err(RpcError::new(Code::Aborted, text));
    }
    Ok(())
}

/// A member of release 0.5.0 would refuse a large bump only after all standbys have left.
fn check_bump<'a>(
    mut states: impl Iterator<Item = &'a DescribeResponse>,
    bump: i64,
) -> Result<(), RpcError> {
    if bump > FORMER_BUMP_MAX && states.any(|state| state.log_end.is_none()) {
        let text = format!(
            "a standby runs release 0.5.0, which accepts no --bump-revision above {FORMER_BUMP_MAX}"
        );
        return Err(RpcError::new(Code::InvalidArgument, text));
    }
    Ok(())
}

fn show(preflight: &Preflight<'_>, hosts: &[Host<'_>], bump: i64) {
    for host in hosts {
        let lag = host.state.lag_millis;
        let time = chrono::DateTime::from_timestamp_millis(
            chrono::Utc::now().timestamp_millis().saturating_sub(lag),
        );
        let age = time.filter(|_| lag >= 0).map_or("of an unknown age".into(), |time| {
            let ago = format_duration(Duration::from_secs(lag.unsigned_abs() / 1000));
            format!("with all writes until {} ({ago} ago)", time.format("%FT%TZ"))
        });
        say(&format!("{} has revision {}, {age}.", host.member.name, host.state.revision));
    }
    let (cluster, copies) = (preflight.cluster, Copies::of(preflight.cluster));
    let mut kept = Vec::from_iter(hosts.iter().map(|host| host.member));
    let ahead = copies.ahead_of(&kept);
    for other in copies.members().iter().filter(|it| kept.iter().all(|own| own.id != it.id)) {
        let verdict = match ahead.iter().any(|it| it.id == other.id) {
            true => "Writes that only it has will be missing",
            false => "The standbys have as much",
        };
        let (role, has) = (other.member_role().name(), copies.describe(other));
        say(&format!("Warning: the {role} {} still runs. {has}. {verdict}.", other.name));
    }
    if cluster.has_quorum {
        say("Warning: the voters still serve. Stop them, or both sites will accept writes.");
    } else if !ahead.is_empty() {
        preflight.diagnosis().iter().flat_map(|text| text.lines()).for_each(say);
    }
    kept.sort_by_key(|member| &member.name);
    say(&voters_change(&names(&cluster.listed_voters()), &names(&kept)));
    say("The new cluster begins with the newest standby. Later writes will be missing.");
    say(&format!("The revision will rise by at least {bump}, and the history will be compacted."));
    say("All other members will be removed. That cannot be undone.");
}

/// Has all standbys leave their voters, or, if they have, begins the new cluster.
async fn step(hosts: &[Host<'_>], ids: &[u64], request: &Request) -> Result<(), RpcError> {
    // The first standby decides between two commands, because each asks it before the others.
    let chosen = hosts[0].state.ballot.as_ref().filter(|ballot| {
        let has_passed = |host: &Host<'_>| {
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
    let request =
        BeginRequest { ballots, bump_revision: request.bump, adds_clock: request.adds_clock };
    for host in hosts {
        let begun = host.client.call(
            method::BEGIN_CLUSTER,
            request.clone(),
            Some(Instant::now() + STEP_TIMEOUT),
        );
        let BeginResponse { last_revision } =
            begun.await.map_err(|error| named(host.member, error))?;
        if last_revision > 0 {
            say(&format!(
                "{} accepts writes. The last revision from the old site is {last_revision}.",
                host.member.name
            ));
            return Ok(());
        }
    }
    Err(RpcError::new(Code::Aborted, "the first voter has not elected itself yet"))
}

/// The flags of one run.
struct Request {
    without: Vec<String>,
    bump: i64,
    adds_clock: bool,
    is_dry_run: bool,
    is_confirmed: bool,
}

/// Takes both steps of the promotion. Returns the endpoints of the new cluster with its voter
/// first, or `None` for a dry run.
async fn promote(
    inspector: &Inspector,
    preflight: &Preflight<'_>,
    standbys: &[&Member],
    request: &Request,
) -> Outcome<Option<Vec<String>>> {
    let ids = Vec::from_iter(standbys.iter().map(|member| member_spec(member).id));
    let (mut hosts, mut is_shown, mut began) = (Vec::new(), false, Instant::now());
    let (mut steps, mut problem) = (0, String::from("another command interferes"));
    while began.elapsed() < ROUNDS_TIMEOUT {
        let checked = async {
            if hosts.is_empty() {
                hosts =
                    try_join_all(standbys.iter().map(|it| Host::connect(inspector, it))).await?;
            }
            try_join_all(hosts.iter_mut().map(Host::refresh)).await?;
            if hosts.iter().any(|host| host.has_begun(&ids)) {
                return Ok(true);
            }
            check_bump(hosts.iter().map(|host| &host.state), request.bump)?;
            // None leaves unless all can, because a standby that has left cannot return.
            try_join_all(hosts.iter().map(|host| host.leave(&ids, 0))).await?;
            check_links(&hosts, &Copies::of(preflight.cluster)).map(|()| false)
        };
        let result = match checked.await {
            Ok(true) if request.is_dry_run || !(is_shown || request.is_confirmed) => {
                return fail(
                    FAILED,
                    "another command has just begun the new cluster; repeat this one",
                );
            }
            Ok(true) => {
                hosts.sort_by_key(|host| !host.has_begun(&ids));
                return Ok(Some(hosts.iter().map(|host| endpoint(host.member).into()).collect()));
            }
            Ok(false) if !std::mem::replace(&mut is_shown, true) => {
                show(preflight, &hosts, request.bump);
                if request.is_dry_run {
                    return Ok(None);
                }
                if !request.is_confirmed {
                    confirm(ADD_YES)?;
                }
                began = Instant::now();
                continue;
            }
            Ok(false) => step(&hosts, &ids, request).await,
            Err(error) => Err(error),
        };
        match result {
            // The time of a step does not count, because the next round must see what it has done.
            Ok(()) if steps < STEPS_MAX => (steps, began) = (steps + 1, Instant::now()),
            Ok(()) => break,
            Err(error) if error.code == Code::Aborted || is_transient(&error) => {
                problem = error.text;
                sleep(RETRY_DELAY).await;
            }
            Err(error) => return fail(FAILED, error.text),
        }
    }
    fail(FAILED, format!("{problem}. Repeat the command to continue"))
}

/// Gives their votes to those of `voters` that are `awaiting` them.
async fn finish(
    inspector: &Inspector,
    connection: &ConnectionArgs,
    target: &Target<'_>,
    voters: &[&Member],
    awaiting: &[&Member],
) -> Outcome {
    for member in voters {
        if awaiting.iter().any(|it| it.id == member.id) {
            let voted = set_role(target, member_spec(member).id, &member.name, false).await;
            voted.or_else(|why| fail(FAILED, format!("{why}. Repeat the command to continue")))?;
        }
        say(&format!("{} is a voter of the new cluster.", member.name));
    }
    // From here on, a standby among the promoted members is meant to be one.
    if !awaiting.is_empty() {
        let ids = Vec::from_iter(voters.iter().map(|member| member_spec(member).id));
        record_switch(inspector, target.endpoints(), &ids, &ids).await;
    }
    let serving = Vec::from_iter(voters.iter().copied().filter(|member| member.is_reachable()));
    say("Keep the old site stopped. To bring one of its members back, run this on its host:");
    say(&format!("    {}", connection.rejoin(&serving)));
    Ok(())
}

/// Observes the cluster until nothing is in the way, or until waiting cannot help.
async fn observe(
    settings: &rusd_ctl::settings::Settings,
    connection: &ConnectionArgs,
    without: &[String],
    patience: Duration,
) -> Outcome<Cluster> {
    let began = Instant::now();
    let mut limit = FIRST_PROBE_TIMEOUT;
    loop {
        let inspector = Inspector::new(settings.clone(), limit)?;
        // Unlike `rusd status`, this command has one exit code for all failures.
        let mut cluster = inspect_cluster(&inspector).await.or_else(|why| fail(FAILED, why))?;
        consult(&inspector, &mut cluster).await;
        let Err(obstacle) = choose(&Preflight { cluster: &cluster, connection }, without) else {
            return Ok(cluster);
        };
        let may_wait = obstacle.is_brief && began.elapsed() < FAILURE_DETECTION_TIMEOUT;
        if std::mem::replace(&mut limit, patience) == patience && !may_wait {
            return Err(refusal(obstacle.text));
        }
        sleep(RETRY_DELAY).await;
    }
}

pub(super) async fn run(mut call: Invocation) -> Outcome {
    let request = Request {
        without: call.flags.list("without").iter().map(|name| name.trim().into()).collect(),
        bump: call.flags.int("bump-revision"),
        adds_clock: !call.flags.is_set("bump-revision"),
        is_dry_run: call.flags.bool("dry-run"),
        is_confirmed: call.flags.bool("yes"),
    };
    if !call.args.is_empty() {
        return fail(
            USAGE_ERROR,
            "promote takes no arguments; for a learner, use `etcdctl member promote`",
        );
    }
    if !(1..=BUMP_MAX).contains(&request.bump) {
        return fail(USAGE_ERROR, format!("--bump-revision must be from 1 to {BUMP_MAX}"));
    }
    let (connection, settings) = (&connection_args(&call), call.settings().await?);
    let patience = probe_timeout(&call, DESCRIBE_TIMEOUT).max(DESCRIBE_TIMEOUT);
    let cluster = &observe(&settings, connection, &request.without, patience).await?;
    let (inspector, preflight) =
        (&Inspector::new(settings, patience)?, Preflight { cluster, connection });
    match choose(&preflight, &request.without).map_err(|obstacle| refusal(obstacle.text))? {
        Work::Promote(mut standbys) => {
            let Some(endpoints) = promote(inspector, &preflight, &standbys, &request).await? else {
                return Ok(());
            };
            standbys.sort_by_key(|member| &member.name);
            finish(inspector, connection, &Target::at(inspector, endpoints), &standbys, &standbys)
                .await
        }
        Work::Finish(mut voters) => {
            let awaiting = cluster.awaiting_votes();
            let due = Vec::from_iter(
                awaiting.iter().copied().filter(|it| !is_among(it, &request.without)),
            );
            voters.retain(|it| {
                it.member_role().is_listed_as_voter() || due.iter().any(|due| due.id == it.id)
            });
            say("This site is promoted already.");
            say(&voters_change(&names(&cluster.listed_voters()), &names(&voters)));
            if request.is_dry_run {
                return Ok(());
            }
            if !awaiting.is_empty() && !request.is_confirmed {
                confirm(ADD_YES)?;
            }
            finish(inspector, connection, &Target::of(inspector, cluster), &voters, &awaiting).await
        }
    }
}

#[test]
fn a_bump_must_suit_the_oldest_standby() {
    let former = DescribeResponse::default();
    let current = DescribeResponse { log_end: Some(Default::default()), ..former.clone() };
    assert!(check_bump([&current].into_iter(), BUMP_MAX).is_ok());
    assert!(check_bump([&current, &former].into_iter(), FORMER_BUMP_MAX).is_ok());
    assert!(check_bump([&current, &former].into_iter(), FORMER_BUMP_MAX + 1).is_err());
}
