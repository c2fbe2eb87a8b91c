//! `rusd status`: a health check of a whole cluster, of rusd or etcd members, with a remedy for
//! each problem.
//!
//! ```text
//! cluster.rs: endpoints -> members -> inspector.rs: probes each, concurrently
//!   -> views.rs: the incarnation of the endpoints
//!   -> member.rs: per-member status; foreign.rs: endpoints of other clusters
//!   -> peers.rs: what the members know of each other; limits.rs: prefixes at their limits
//!   -> rusd-health: health checks
//!   -> show.rs: text, or JSON
//! ```
//!
//! Accepts etcdctl's flags and environment variables. Exits with 0 if healthy, 1 if something needs
//! attention, and another code on a usage or authentication error.

mod cluster;
mod copies;
mod foreign;
mod inspector;
mod limits;
mod listing;
pub(crate) mod local;
mod member;
mod peers;
mod show;
#[cfg(test)]
mod tests;
mod views;

pub(crate) use cluster::{inspect_cluster, why_unlisted};
pub(crate) use inspector::Inspector;
pub use listing::Listing;
pub(crate) use listing::own_urls;
pub use local::{LocalBackup, LocalConnection};
pub(crate) use peers::consult;
use rusd_ctl::Invocation;
use rusd_ctl::args::{Command, CommandPath, DEFAULT_COMMAND, text};
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::native::{NativeCommand, PROGRAM, USAGE_ERROR};
use rusd_ctl::print::{Format, json, stdout};
use rusd_gocompat::shell_quote;
use rusd_health::CheckContext;
pub(crate) use rusd_health::{Cluster, ConnectionArgs, Member, MemberRole, Role};
pub use rusd_health::{Finding, Step, check_metrics, describe_continuous_backup};
use serde::Serialize;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

/// Per-member timeout, unless `--command-timeout` is set.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Connection flags that can be repeated in suggested commands without leaking a secret.
pub const CONNECTION_FLAGS: [&str; 6] =
    ["cacert", "cert", "key", "insecure-skip-tls-verify", "insecure-transport", "user"];
/// A command for particular members must leave these out.
const ENDPOINT_FLAGS: [&str; 3] = ["endpoints", "discovery-srv", "discovery-srv-name"];

static STATUS: Command = Command {
    usage: "status",
    about: "Check the health of all members of a cluster",
    details: DETAILS,
    examples: "rusd status\n\
               rusd status -w json | jq '.findings[].text'",
    ..DEFAULT_COMMAND
};

/// `rusd status`. `find_local` is called if the arguments and the environment name no endpoints.
pub fn command(find_local: fn() -> Option<LocalConnection>) -> NativeCommand {
    NativeCommand::new(&STATUS, move |mut call| {
        local::apply_by_default(&mut call, find_local);
        Box::pin(status(call))
    })
}

/// Why a cluster could not be inspected.
#[derive(Debug)]
pub struct CheckError(pub String);

/// Inspects the cluster of a member on this host, and runs all checks. Only the variables for
/// signing in are used.
///
/// # Errors
/// A certificate is unusable, or authentication fails.
pub async fn check(
    member: &LocalConnection,
    environment: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<Finding>, CheckError> {
    let environment = environment
        .filter(|(name, _)| name == "ETCDCTL_USER" || name == "ETCDCTL_PASSWORD")
        .map(|(name, value)| (name.into_vec(), value.into_vec()))
        .collect();
    let flags = path().flags();
    let mut call =
        Invocation { path: path(), flags, args: Vec::new(), raw_args: Vec::new(), environment };
    // Never prompt for a password.
    if !call.variable("ETCDCTL_USER").contains(&b':')
        && call.variable("ETCDCTL_PASSWORD").is_empty()
    {
        call.environment.clear();
    }
    member.apply(&mut call);
    let connection = connection_args(&call);
    let inspect = async { observe(&Inspector::new(call.settings().await?, PROBE_TIMEOUT)?).await };
    let cluster = inspect.await.map_err(|exit| CheckError(exit.to_string()))?;
    let now_secs = chrono::Utc::now().timestamp();
    Ok(CheckContext { cluster: &cluster, connection: &connection, now_secs }.findings())
}

async fn observe(inspector: &Inspector) -> Outcome<Cluster> {
    let mut cluster = inspect_cluster(inspector).await?;
    peers::consult(inspector, &mut cluster).await;
    let (reached, copies) =
        tokio::join!(limits::reached(inspector, &cluster), copies::unfinished(inspector, &cluster));
    cluster.notes.extend(reached.into_iter().chain(copies.into_iter().flatten()));
    Ok(cluster)
}

fn path() -> CommandPath {
    CommandPath(vec![&PROGRAM, &STATUS])
}

/// The output of `-w json`.
#[derive(Serialize)]
struct StatusReport<'a> {
    is_well: bool,
    has_majority: bool,
    members: &'a [Member],
    findings: &'a [Finding],
    notes: &'a [String],
}

async fn status(mut call: Invocation) -> Outcome {
    if let Some(word) = call.args.first() {
        return fail(
            USAGE_ERROR,
            format!(
                "status takes no arguments; to choose an endpoint, use --endpoints={}",
                text(word)
            ),
        );
    }
    let connection = connection_args(&call);
    let settings = call.settings().await?;
    let format = settings.printer.format;
    if !matches!(format, Format::Simple | Format::Table | Format::Json) {
        return fail(USAGE_ERROR, "unsupported output format: status prints text, or -w json");
    }
    let probe_timeout = probe_timeout(&call, PROBE_TIMEOUT);
    let mut cluster = observe(&Inspector::new(settings, probe_timeout)?).await?;
    let now_secs = chrono::Utc::now().timestamp();
    let context = CheckContext { cluster: &cluster, connection: &connection, now_secs };
    let (findings, note) = (context.findings(), context.note_on_former_members());
    cluster.notes.extend(note);
    if format == Format::Json {
        let report = StatusReport {
            is_well: findings.is_empty(),
            has_majority: cluster.has_quorum,
            members: &cluster.members,
            findings: &findings,
            notes: &cluster.notes,
        };
        stdout(&[&json::text(&report)[..], b"\n"].concat());
    } else {
        show::show(&cluster, &findings, now_secs, show::width()).print();
    }
    if findings.is_empty() { Ok(()) } else { Err(Exit::Reported(FAILED)) }
}

/// How long a member may take to respond.
pub(crate) fn probe_timeout(call: &Invocation, default: Duration) -> Duration {
    let flags = &call.flags;
    if flags.is_set("command-timeout") { flags.duration("command-timeout") } else { default }
}

/// Captures the connection flags, so that suggested commands reach the same cluster. Environment
/// variables carry over by themselves.
pub(crate) fn connection_args(call: &Invocation) -> ConnectionArgs {
    let flags = &call.flags;
    let value = |name: &str| match name {
        "endpoints" => flags.list(name).join(","),
        // Strip the password from `user:password`.
        "user" => flags.text(name).split(':').next().unwrap_or_default().to_owned(),
        _ => flags.shown(name),
    };
    let repeated = |names: &[&str]| {
        let set = names.iter().filter(|name| flags.is_set(name));
        set.map(|name| format!(" --{name}={}", shell_quote(value(name)))).collect()
    };
    ConnectionArgs {
        endpoints: repeated(&ENDPOINT_FLAGS),
        others: repeated(&CONNECTION_FLAGS),
        has_variable: !call.variable("ETCDCTL_ENDPOINTS").is_empty(),
    }
}

const DETAILS: &str = r"Lists the members, probes each at its client URLs, and prints a line for each:
name, role, version, apply lag in entries, database size and quota usage, free
disk space, time to the earliest certificate expiry, and alarms. Problems
follow, with the commands to run next. etcd members report neither free disk
space nor their peer certificate. A canary adds its verdict.

Without endpoints it uses the URLs and certificates of the member that runs on
this host. That needs root, or the member's user.

Exits with 0 if the cluster is healthy, and 1 if something needs attention.

-w json prints an object. Unreported values are null:
  is_well, has_majority
  members[]
    name, id, is_voter, peer_urls, client_urls, endpoint, error, version
    role              leader, follower, learner, unstarted, down, unready for
                      a member that runs but gives clients no response, or
                      left for one that runs in another incarnation
    member_role       voter, pending voter, learner, standby or canary
    program           rusd or etcd; rusd_version is null for an etcd
    revision, raft_term, raft_applied_index, behind_entries
    log_end           term, index
    db_size_bytes, db_size_in_use_bytes, quota_bytes
    disk_size_bytes, disk_free_bytes, disk_low_bytes
    certificate_ends, peer_certificate_ends, clock_offset_secs
    ca_certificate_ends, client_certificate_ends
    hash              hash, revision, compact_revision
    alarms[]          name, member_id
    history_conflicts how many peers hold another history of the cluster
    unreachable_peers[] IDs of the members that do not respond to its pings
    unreachable_peer_ports[] IDs of those that do, but that it cannot dial
    is_overloaded, are_writes_stalled
    is_standby, standby_lag_secs
    last_scrub, is_scrub_failing, history_age_secs
    damage            null, repairing, verifying, blocked, only_copy, unrepaired,
                      diverged
    repair_percent    how much of a peer's state it has fetched
    recent_repairs    in the last 24 hours
    is_backup_failing null without scheduled backups
    continuous_backup null without one; oldest_restorable_revision,
                      oldest_restorable_age_secs, newest_restorable_revision,
                      upload_age_secs (its age), verification_age_secs,
                      is_broken, is_upload_failing, is_verification_failing,
                      is_hold_exceeded, is_verification_blocked,
                      is_verification_overdue, is_retention_failing
    canary            null for other members; applied_revisions, hash_matches,
                      matched_revision, stop (revision, is_mismatch),
                      is_promoted, is_unverified, diverged_members[],
                      etcd_member, usage and etcd_usage (cpu_cores,
                      memory_bytes, disk_bytes)
    complaints[]
  findings[]
    name, members[], text
    next[]            on, command
  notes[]             skipped checks, prefixes at their limits, and unfinished copies

Names of findings: no_answer, no_majority, no_agreement, no_leader,
member_down, alarm_nospace, alarm_corrupt, alarm, histories_differ,
revisions_differ, member_lags, quota, disk, certificate, ca_certificate,
client_certificate, complaint, damaged, repeated_damage,
member_unstarted, versions_differ, clocks_differ, learner_ready, even_voters,
store_loose, clusters_differ, backup, continuous_backup,
continuous_backup_unverified, continuous_backup_retention,
continuous_backup_unset, canary_stopped, canary_promoted, canary_unverified,
etcd_diverged, history_conflict, link_down, member_unready, overloaded,
waits_for_all_voters, diverged, peer_port_unreachable, standby_lags,
promotion_unfinished, switch_unfinished, must_rejoin.
";
