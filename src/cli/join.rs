//! `rusd join` and `rusd keep`: automatic membership changes for a Kubernetes StatefulSet, where no
//! operator runs `member add`. They are hidden from `--help` and documented with the Helm chart in
//! `packaging/chart`.
//!
//! | command | has data | the cluster | action |
//! |---|---|---|---|
//! | `join FLAGS` | yes | isn't queried | starts as without `join` |
//! | | and a staged snapshot | | restores it first (`pod_snapshots.rs`) |
//! | | of a removed member | | moves it aside, continues without data |
//! | | no | appears never to have run | bootstraps once all initial members are up, empty |
//! | | no, with a restore point | appears never to have run | restores that instead |
//! | | no | is unreachable, or was only this member | waits, and logs why |
//! | | no | doesn't list these peer URLs | adds this member and starts it |
//! | | no | lists it as started (volume lost) | removes it, adds it again, starts it |
//! | `keep NAME...` | | | removes all other members, or fails |
//!
//! A mistyped `--data-dir` also looks like lost data, so a member is replaced only if nothing
//! listens at its URLs and the chart allows it.
//!
//! The `ETCDCTL_*` variables locate the cluster, as they do for the built-in `etcdctl`.
//! `RUSD_JOIN_ENDPOINTS` overrides the endpoints, since a pod's `etcdctl` uses only its own member.

use super::{EXIT_FAILURE, member, pod_snapshots, print};
use clap::{Arg, ArgAction, ArgMatches, Command};
use rusd_client::pb::Member;
use rusd_config::{Config, Flags};
use rusd_identity as identity;
use rusd_identity::bootstrap::member_dir;
use rusd_identity::remote;
use rusd_ops::admin::{Admin, AdminError};
use rusd_storage::LogPosition;
use rusd_storage::command::ApplyResult;
use rusd_storage::markers;
use rusd_storage::{engine, raft};
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, Settings};
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

/// How long to retry a membership change, which the cluster rejects right after another one. After
/// that the orchestrator restarts this process.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A store that is only inspected needs no value cache.
const MEMORY_BYTES: u64 = 64 << 20;
/// How long a cluster may accept connections without responding. A member without data that gave up
/// sooner would bootstrap a second cluster and be rejected.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a TCP connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum time between a member's removal and its rejoin. `keep` removes members whose pods are
/// still running, and they must not rejoin before they are terminated.
const REJOIN_DELAY: Duration = Duration::from_secs(120);

/// Set to `true` by the chart, which guarantees that only one process has these flags: a member
/// without data has lost it and may be replaced.
pub const REPLACES_VARIABLE: &str = "RUSD_JOIN_REPLACES";
/// Set to `true` by the chart once the cluster has run. After that, not even losing all volumes
/// bootstraps a new one.
pub const BOOTSTRAPPED_VARIABLE: &str = "RUSD_FOUNDED";
/// The client URLs of all members. The chart sets it.
pub const ENDPOINTS_VARIABLE: &str = "RUSD_JOIN_ENDPOINTS";
/// Set to `true` by the chart if the cluster has a second site. A new pod then gets the role of the
/// other pods of its StatefulSet, and the first ones become standbys.
const TWO_SITES_VARIABLE: &str = "RUSD_JOIN_TWO_SITES";
/// For how many seconds `keep` lets members be unready before it removes them.
const DRAIN_VARIABLE: &str = "RUSD_KEEP_DRAIN_SECONDS";
/// The URL of a continuous backup and a `--to-point` in it, from which a new cluster starts.
const RESTORE_URL_VARIABLE: &str = "RUSD_JOIN_RESTORE_URL";
const RESTORE_POINT_VARIABLE: &str = "RUSD_JOIN_RESTORE_POINT";
/// Subdirectory of the data directory to which a removed member's data is moved.
const REMOVED_DIR: &str = "member.removed";

pub fn join_command() -> Command {
    Command::new("join")
        .about("Join the cluster if necessary, then start the member; for StatefulSet pods")
        .after_help(
            "If the data directory is empty and the cluster is running, this member is added to \
             it. A member that has run before is replaced, but only with \
             RUSD_JOIN_REPLACES=true, which the Helm chart sets. The cluster is reached through \
             ETCDCTL_ENDPOINTS and the other ETCDCTL_* variables.",
        )
        .hide(true)
        .disable_help_flag(true)
        .arg(
            Arg::new("flags")
                .value_name("FLAGS")
                .num_args(0..)
                .trailing_var_arg(true)
                .allow_hyphen_values(true)
                .help("Member flags."),
        )
}

pub fn keep_command() -> Command {
    Command::new("keep")
        .about("Remove all members except the named ones, before a scale-down deletes their pods")
        .after_help(
            "Fails unless all other members have been removed. Removes nothing if none of the \
             names belongs to a member. The cluster is reached through ETCDCTL_ENDPOINTS and the \
             other ETCDCTL_* variables.",
        )
        .hide(true)
        .arg(
            Arg::new("if-deployed")
                .long("if-deployed")
                .action(ArgAction::SetTrue)
                .help("Do nothing if no variable names the endpoints, as before a first install."),
        )
        .arg(
            Arg::new("names")
                .value_name("NAME")
                .num_args(1..)
                .required(true)
                .help("Members to keep."),
        )
}

fn arguments(matches: &ArgMatches, name: &str) -> Vec<String> {
    matches.get_many::<String>(name).into_iter().flatten().cloned().collect()
}

pub fn join(matches: &ArgMatches) -> ExitCode {
    let flags = arguments(matches, "flags");
    let environment: Vec<(String, String)> = std::env::vars_os()
        .map(|(name, value)| {
            (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
        })
        .collect();
    // Invalid flags are reported by `member::run`.
    if let Some(config) =
        Flags::read(&flags, &environment).ok().and_then(|flags| Config::new(&flags).ok())
        && let Err(message) = prepare_unless_stopped(config, flags.clone())
    {
        super::print_stderr(&format!("rusd join: {message}\n"));
        return ExitCode::from(EXIT_FAILURE);
    }
    member::run(&flags, &environment, true)
}

pub fn keep(matches: &ArgMatches) -> ExitCode {
    if matches.get_flag("if-deployed") && endpoints().is_none() {
        return print("the cluster is not deployed yet, so there is no member to remove\n");
    }
    let names: BTreeSet<String> = arguments(matches, "names").into_iter().collect();
    match keep_only(&names) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            super::print_stderr(&format!("rusd keep: {message}\n"));
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// The caller terminates pods on success, so none of them may still be a voter.
fn keep_only(names: &BTreeSet<String>) -> Result<(), String> {
    let members = members_with_retry(names)?;
    let leaving_members = leaving(&members, names)?;
    let seconds = std::env::var(DRAIN_VARIABLE).map_or(Ok(0), |seconds| seconds.parse());
    let seconds = seconds.map_err(|error| format!("invalid {DRAIN_VARIABLE}: {error}"))?;
    // A removed member stops at once, so it must have left the Service by then.
    let drain = |member: &Member| {
        let url = member.client_ur_ls.first().filter(|_| seconds > 0);
        url.is_some_and(|url| cluster().with("ETCDCTL_ENDPOINTS", url).request_drain().is_ok())
    };
    if leaving_members.iter().filter(|member| drain(member)).count() > 0 {
        std::thread::sleep(Duration::from_secs(seconds));
    }
    for (done, member) in leaving_members.iter().enumerate() {
        retry_until(
            &cluster(),
            || {
                // A request to drain expires, and a removal may take many attempts.
                for waiting in &leaving_members[done..] {
                    drain(waiting);
                }
                cluster().member_remove(member.id)
            },
            |members| members.iter().all(|other| other.id != member.id),
        )
        .map_err(|message| format!("failed to remove {}: {message}", pod(member)))?;
        print(&format!("removed {}\n", pod(member)));
    }
    let members = members_with_retry(names)?;
    let left: Vec<&str> = leaving(&members, names)?.into_iter().map(pod).collect();
    if left.is_empty() {
        Ok(())
    } else {
        Err(format!("{} rejoined in the meantime", left.join(", ")))
    }
}

/// Returns the name of a member's pod. An unstarted member has no name yet, but still counts as a
/// voter.
fn pod(member: &Member) -> &str {
    if !member.name.is_empty() {
        return &member.name;
    }
    let host = member.peer_ur_ls.iter().min().map_or("", |url| host_and_port(url));
    host.split(['.', ':']).next().unwrap_or_default()
}

/// Returns the members to remove, highest ordinal first, the order in which a StatefulSet
/// terminates pods.
///
/// # Errors
/// No member would remain, so the names belong to another cluster.
fn leaving<'m>(members: &'m [Member], names: &BTreeSet<String>) -> Result<Vec<&'m Member>, String> {
    let (staying, mut leaving): (Vec<&Member>, Vec<&Member>) =
        members.iter().partition(|member| names.contains(pod(member)));
    if staying.is_empty() {
        return Err(
            "no member has one of these names, so nothing was removed; check the names and \
             ETCDCTL_ENDPOINTS"
                .into(),
        );
    }
    leaving.sort_by(|one, other| (pod(other).len(), pod(other)).cmp(&(pod(one).len(), pod(one))));
    Ok(leaving)
}

/// Prepares a member, which may take long. PID 1 of a container receives SIGTERM only if it
/// installs a handler.
fn prepare_unless_stopped(config: Config, flags: Vec<String>) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| error.to_string())?;
    runtime.block_on(prepared_or_stopped(config, flags))
}

async fn prepared_or_stopped(config: Config, flags: Vec<String>) -> Result<(), String> {
    let mut stop = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    let preparing = tokio::task::spawn_blocking(move || prepare(&config, &flags));
    tokio::select! {
        prepared = preparing => prepared.unwrap_or_else(|error| Err(error.to_string())),
        _ = stop.recv() => std::process::exit(0),
    }
}

fn prepare(config: &Config, flags: &[String]) -> Result<(), String> {
    if config.canary {
        return Err("--rusd-canary cannot be combined with `rusd join`, which adds a voter".into());
    }
    pod_snapshots::restore_staged(&config.data_dir, flags)
        .map_err(|error| format!("failed to delete the staged snapshot: {error}"))?;
    rusd_server::repair::finish_replacement(config).map_err(|error| error.to_string())?;
    set_aside_removed(config)?;
    if has_data(config) { Ok(()) } else { ensure_membership(config, flags) }
}

fn endpoints() -> Option<String> {
    [ENDPOINTS_VARIABLE, "ETCDCTL_ENDPOINTS"].iter().find_map(|name| std::env::var(name).ok())
}

fn is_true(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| value == "true")
}

/// Moves a removed member's data aside, as is needed when a StatefulSet is scaled back up.
fn set_aside_removed(config: &Config) -> Result<(), String> {
    let member = member_dir(config);
    // Without the chart, the member reports its removal and exits.
    let Some(mark) =
        fs::metadata(member.join(markers::REMOVED)).ok().filter(|_| is_true(REPLACES_VARIABLE))
    else {
        return Ok(());
    };
    let age = mark.modified().ok().and_then(|at| at.elapsed().ok()).unwrap_or(REJOIN_DELAY);
    let rest = REJOIN_DELAY.saturating_sub(age);
    if !rest.is_zero() {
        super::print_stderr(&format!(
            "rusd join: {} was just removed; it will rejoin if its pod still exists in {} s\n",
            config.name,
            rest.as_secs()
        ));
        std::thread::sleep(rest);
    }
    move_aside(config)
}

/// Keeps the data of a member that its cluster has removed.
pub fn move_aside(config: &Config) -> Result<(), String> {
    let member = member_dir(config);
    let aside = config.data_dir.join(REMOVED_DIR);
    let cleared = match fs::remove_dir_all(&aside) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => fs::rename(&member, &aside),
    };
    cleared.map_err(|error| {
        format!("failed to move the removed member's data to {}: {error}", aside.display())
    })?;
    super::print_stderr(&format!(
        "rusd join: {} was removed; moved its data to {} and rejoining as a new member\n",
        config.name,
        aside.display()
    ));
    Ok(())
}

/// Whether the data directory holds anything that a member could resume from.
pub fn has_data(config: &Config) -> bool {
    // An unreadable directory may hold data.
    let holds_anything = |directory: &Path| match fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != ErrorKind::NotFound,
    };
    let (member, successor) = (member_dir(config), config.data_dir.join("member.new"));
    if !holds_anything(&member) {
        return holds_anything(&successor);
    }
    let mark = config.data_dir.join(markers::FOUNDING);
    // With --wal-dir part of the store is elsewhere, and only the member opens both parts.
    if !mark.exists() || config.wal_dir.is_some() {
        return true;
    }
    if has_no_raft_state(&member) {
        return false;
    }
    // Skip this check on later starts. If the removal fails, it just runs again.
    let _ = fs::remove_file(&mark);
    true
}

/// Whether an initial member has never voted or applied an entry, so that its data can be ignored.
fn has_no_raft_state(member: &Path) -> bool {
    struct NoopSink;
    impl raft::ResultSink for NoopSink {
        fn applied(&self, _: u64, _: u64, _: LogPosition, _: ApplyResult) {}
        fn advanced(&self, _: LogPosition) {}
    }
    match identity::load(member) {
        Ok(Some(stored)) if !stored.joins => {}
        Ok(None) => return true,
        _ => return false,
    }
    // Opening rewrites the commit index, which the member needs afterwards.
    let engine = engine::Options { newest_commit: true, ..engine::Options::default() };
    let options = raft::Options { memory_bytes: MEMORY_BYTES, engine, ..raft::Options::default() };
    // If the store doesn't open, the member reports why.
    let Ok(opened) = raft::open(member, options, Arc::new(NoopSink)) else { return false };
    let is_untouched = !opened.has_vote && opened.state.applied().is_none();
    opened.engine.close().is_ok() && is_untouched
}

/// Adds or replaces this member, which has no data, if the cluster is running.
fn ensure_membership(config: &Config, flags: &[String]) -> Result<(), String> {
    let name = &config.name;
    let Some(members) = find_cluster(config) else {
        return bootstrap(config, flags);
    };
    let urls = BTreeSet::from_iter(&config.advertise_peer_urls);
    let is_own = |member: &Member| BTreeSet::from_iter(&member.peer_ur_ls) == urls;
    let former = members.iter().find(|member| is_own(member));
    // Already added, but never started.
    if former.is_some_and(|former| former.client_ur_ls.is_empty()) {
        return finish_joining(config, &members);
    }
    // It would fail to start, yet count as a member.
    if !config.initial_cluster.is_empty()
        && config.initial_cluster.iter().all(|(other, _)| other != name)
    {
        return Err(format!(
            "--initial-cluster doesn't name {name}, so it was not added. Use `helm upgrade` to \
             change the number of members"
        ));
    }
    // All members may advertise the URL of a Service.
    let is_unshared =
        |url: &&String| members.iter().all(|it| is_own(it) || !it.client_ur_ls.contains(url));
    if let Some(url) = config
        .advertise_peer_urls
        .iter()
        .chain(config.advertise_client_urls.iter().filter(is_unshared))
        .find(|url| probe(url) == Reachability::Listening)
    {
        return Err(format!(
            "{name} is already running: {url} accepts connections. Check --data-dir; nothing \
             was changed"
        ));
    }
    let mut was_standby = false;
    if let Some(former) = former {
        let id = format!("{:x}", former.id);
        if !is_true(REPLACES_VARIABLE) {
            return Err(format!(
                "{name} is member {id} of the cluster, but {} is empty. Check --data-dir and \
                 that its disk is mounted. If the data is lost, remove the member first (etcdctl \
                 member remove {id})",
                config.data_dir.display()
            ));
        }
        if let Some(url) =
            former.client_ur_ls.iter().filter(is_unshared).find(|url| cluster().is_healthy(url))
        {
            return Err(format!(
                "member {id} is healthy at {url}, so it was not replaced. Check --data-dir"
            ));
        }
        super::print_stderr(&format!(
            "rusd join: {name} has lost its data; replacing member {id}\n"
        ));
        wait_for_a_peer(config, &members, false)?;
        if former.is_learner {
            let listing = cluster().listing().map_err(|error| error.to_string())?;
            was_standby = listing.standbys.contains(&former.id);
        }
        remove(&cluster(), former.id)
            .map_err(|error| format!("failed to remove member {id}: {error}"))?;
    }
    wait_for_a_peer(config, &members, false)?;
    let has_votes =
        members.iter().any(|it| !it.is_learner && stateful_set(pod(it)) == stateful_set(name));
    let add = || match if is_true(TWO_SITES_VARIABLE) { !has_votes } else { was_standby } {
        true => cluster().add_standby(name, &config.advertise_peer_urls.join(",")),
        false => cluster().member_add(&config.advertise_peer_urls),
    };
    retry_until(&cluster(), add, |members| members.iter().any(is_own))
        .map_err(|error| format!("failed to add {name}: {error}"))?;
    finish_joining(config, &members)
}

fn finish_joining(config: &Config, members: &[Member]) -> Result<(), String> {
    wait_for_a_peer(config, members, true)?;
    if !is_true(TWO_SITES_VARIABLE) {
        return Ok(());
    }
    super::standby::prepare_successor(&cluster(), &config.data_dir, &config.advertise_peer_urls)
        .map_err(|error| error.to_string())
}

/// The name of a pod without its ordinal.
fn stateful_set(pod: &str) -> &str {
    pod.rsplit_once('-').map_or(pod, |(set, _)| set)
}

/// Waits until a peer responds, and if this member `is_added`, lists it. Without that response it
/// would start as the founder of another cluster. Peers reject a pod until DNS has its name.
fn wait_for_a_peer(config: &Config, members: &[Member], is_added: bool) -> Result<(), String> {
    let own = &config.advertise_peer_urls;
    let urls = members.iter().flat_map(|member| member.peer_ur_ls.clone());
    let urls = Vec::from_iter(urls.filter(|url| !own.contains(url)));
    let Some(dialer) = peer_dialer(config) else { return Ok(()) };
    let is_reserved = |member: &remote::RemoteMember| {
        member.client_urls.is_empty() && member.peer_urls.iter().any(|url| own.contains(url))
    };
    let accepts = |peer: &remote::RemoteCluster| {
        peer.protocol.is_some() && (!is_added || peer.members.iter().any(is_reserved))
    };
    let mut deadline = Instant::now() + RETRY_TIMEOUT;
    let mut is_reported = false;
    while Instant::now() < deadline {
        let responses =
            Handle::current().block_on(remote::until(&dialer, &urls, CONNECT_TIMEOUT, accepts));
        if responses.is_empty() {
            deadline = Instant::now() + RETRY_TIMEOUT;
            if !std::mem::replace(&mut is_reported, true) {
                super::print_stderr(&format!(
                    "rusd join: {} waits for a peer to accept it, which needs its name in DNS \
                     ({})\n",
                    config.name,
                    urls.join(",")
                ));
            }
        } else if responses.iter().all(|peer| peer.protocol.is_none()) {
            return Err("the cluster runs etcd, which rusd cannot join".into());
        } else if !is_added || responses.iter().any(|peer| peer.members.iter().any(is_reserved)) {
            return Ok(());
        }
        std::thread::sleep(RETRY_DELAY);
    }
    Err(format!("{} was added, but its peers do not list it", config.name))
}

/// `None` for certificates that the member generates when it starts, or reports as unusable.
fn peer_dialer(config: &Config) -> Option<Dialer> {
    let settings = Settings { check_addresses: false, ..config.security.peers.settings.clone() };
    let connector =
        Connector::new(&settings).ok().filter(|_| config.security.peers.generated.is_none())?;
    Some(Dialer::new(Arc::new(connector)).from_address(config.peer_local_address))
}

/// A member that only waits for its conversion or its bootstrap lists no client URLs.
pub fn has_served(view: &remote::RemoteCluster) -> bool {
    view.members.iter().any(|member| !member.client_urls.is_empty())
}

/// Whether some initial members respond, and all of those wait for their first start. A wrong
/// guess is harmless, because a bootstrap needs all initial members to be empty.
fn are_peers_new(config: &Config) -> bool {
    let Some(dialer) = peer_dialer(config) else { return false };
    let others = config.initial_cluster.iter().filter(|it| it.0 != config.name);
    let urls = Vec::from_iter(others.flat_map(|(_, urls)| urls.clone()));
    let views = Handle::current().block_on(remote::all(&dialer, &urls, CONNECT_TIMEOUT));
    !views.is_empty() && views.iter().all(|view| view.protocol.is_some() && !has_served(view))
}

/// Prepares an initial member: empty, or with a point of a continuous backup. If that can't be
/// restored, the member must not start empty.
fn bootstrap(config: &Config, flags: &[String]) -> Result<(), String> {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let point = variable(RESTORE_POINT_VARIABLE);
    if point.is_empty() {
        mark_bootstrapping(&config.data_dir);
        return Ok(());
    }
    pod_snapshots::restore_point(config, flags, &variable(RESTORE_URL_VARIABLE), &point)
}

/// Records that this member found no cluster. The marker is only used under the chart.
fn mark_bootstrapping(data_dir: &Path) {
    if is_true(REPLACES_VARIABLE) {
        // If the directory isn't writable, the member reports that.
        let _ = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(data_dir)
            .and_then(|()| fs::write(data_dir.join(markers::FOUNDING), b""));
    }
}

/// Returns the members of the running cluster, or `None` if there appears to be none and this
/// member may bootstrap it. A pod may start before its network and DNS are ready, which makes peers
/// only seem absent.
fn find_cluster(config: &Config) -> Option<Vec<Member>> {
    let own: Vec<&str> =
        config.advertise_client_urls.iter().map(|url| host_and_port(url)).collect();
    let endpoints = endpoints().unwrap_or_else(|| "127.0.0.1:2379".into());
    let others: Vec<&str> =
        endpoints.split(',').filter(|url| !own.contains(&host_and_port(url))).collect();
    let has_run = is_true(BOOTSTRAPPED_VARIABLE) || config.data_dir.join(REMOVED_DIR).exists();
    if others.is_empty() && !has_run {
        return None;
    }
    let mut busy_since: Option<Instant> = None;
    let mut last_missing = "";
    loop {
        let reached: Vec<Reachability> = others.iter().map(|url| probe(url)).collect();
        let missing = if others.is_empty() {
            // The pod must keep running, or no snapshot could be staged in it.
            "a restore: it is the only member, and this cluster has run before. Use `rusd \
             stage-restore`, or install the chart again"
        } else if reached.contains(&Reachability::Listening) {
            // A restore cannot be taken back, so it does not rely on a guess.
            if !has_run
                && std::env::var_os(RESTORE_POINT_VARIABLE).is_none()
                && are_peers_new(config)
            {
                return None;
            }
            if let Ok(members) = cluster().members() {
                return Some(members);
            }
            if !has_run && busy_since.get_or_insert_with(Instant::now).elapsed() > BUSY_TIMEOUT {
                return None;
            }
            "a quorum: some members accept connections, but the cluster doesn't respond"
        } else if reached.iter().all(|reached| *reached == Reachability::Unresolved) {
            "the network: no other member's host name resolves"
        } else if has_run {
            "the other members: none accepts connections, and this cluster has run before, so a \
             new one is not bootstrapped"
        } else {
            return None;
        };
        if last_missing != missing {
            super::print_stderr(&format!(
                "rusd join: {} has no data, and waits for {missing} ({endpoints})\n",
                config.name
            ));
            last_missing = missing;
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

/// Removes a member, with retries.
pub fn remove(cluster: &Admin, id: u64) -> Result<(), AdminError> {
    retry_until(
        cluster,
        || cluster.member_remove(id),
        |members| members.iter().all(|it| it.id != id),
    )
}

/// Retries a membership change until the member list shows it. A failed request may still have
/// taken effect.
fn retry_until(
    cluster: &Admin,
    change: impl Fn() -> Result<(), AdminError>,
    is_done: impl Fn(&[Member]) -> bool,
) -> Result<(), AdminError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let result = change();
        if result.is_ok() || cluster.members().is_ok_and(|members| is_done(&members)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return result;
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

/// Result of connecting to a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reachability {
    Listening,
    Unreachable,
    /// The host name has no address, or DNS is unavailable.
    Unresolved,
}

fn probe(url: &str) -> Reachability {
    let Some((host, _)) = host_and_port(url).rsplit_once(':') else {
        return Reachability::Unresolved;
    };
    Handle::current().block_on(async {
        // The timeout is for connecting. A lookup ends by itself, and its result is reused.
        if rusd_transport::dns::addresses(host.trim_matches(['[', ']'])).await.is_err() {
            Reachability::Unresolved
        } else if rusd_transport::port_is_open(&[url.to_owned()], CONNECT_TIMEOUT).await {
            Reachability::Listening
        } else {
            Reachability::Unreachable
        }
    })
}

fn host_and_port(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, host)| host).trim_end_matches('/')
}

/// Requests the member list until the cluster responds or the timeout expires. If there are two
/// sites, it omits the one that `names` are not from.
fn members_with_retry(names: &BTreeSet<String>) -> Result<Vec<Member>, String> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match cluster().listing() {
            Err(message) if Instant::now() > deadline => {
                return Err(format!(
                    "failed to list the members, so none can be removed safely: {message}. To \
                     start pods that a quorum needs, use `helm upgrade --no-hooks`"
                ));
            }
            Err(_) => std::thread::sleep(RETRY_DELAY),
            Ok(mut listing) => {
                if !listing.standbys.is_empty() || is_true(TWO_SITES_VARIABLE) {
                    listing.members.retain(|it| {
                        names.iter().any(|name| stateful_set(name) == stateful_set(pod(it)))
                    });
                }
                return Ok(listing.members);
            }
        }
    }
}

/// The whole cluster, not only this pod's member.
fn cluster() -> Admin {
    match endpoints() {
        Some(urls) => Admin::in_pod().with("ETCDCTL_ENDPOINTS", &urls),
        None => Admin::in_pod(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_pods_leave_first_and_other_clusters_are_left_alone() {
        let member = |id: u64, name: &str| Member {
            id,
            name: name.into(),
            peer_ur_ls: [format!("https://etcd-{id}.peers:2380")].into(),
            ..Member::default()
        };
        // The last member was added but never started. It still counts as a voter.
        let members: Vec<Member> =
            (0..12).map(|id| member(id, &format!("etcd-{id}"))).chain([member(12, "")]).collect();
        let leaving = |kept: &[String]| {
            let kept: BTreeSet<String> = kept.iter().cloned().collect();
            leaving(&members, &kept)
                .map(|leaving| leaving.iter().map(|member| member.id).collect::<Vec<_>>())
        };
        let names = |count: u64| (0..count).map(|id| format!("etcd-{id}")).collect::<Vec<_>>();
        assert_eq!(leaving(&names(9)), Ok(vec![12, 11, 10, 9]));
        assert_eq!(leaving(&names(13)), Ok(Vec::new()));
        assert!(leaving(&["another-0".to_owned(), "another-1".to_owned()]).is_err());
    }

    #[test]
    fn any_file_in_the_member_directory_counts_as_data() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = Config::new(
            &Flags::read(&[format!("--data-dir={}", directory.path().display())], &[])
                .expect("it parses"),
        );
        let config = config.expect("a config");
        assert!(!has_data(&config));
        fs::create_dir(directory.path().join("member")).expect("it makes");
        assert!(!has_data(&config), "an empty directory");
        // A member that took over from etcd starts in this directory.
        fs::create_dir_all(directory.path().join("member.new/x")).expect("it makes");
        assert!(has_data(&config));
        fs::remove_dir_all(directory.path().join("member.new")).expect("it goes");
        fs::write(directory.path().join("member/x"), b"").expect("it writes");
        assert!(has_data(&config));
    }
}
