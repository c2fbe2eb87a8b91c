//! `rusd join` and `rusd keep`: automatic membership changes for a Kubernetes StatefulSet, where no
//! operator runs `member add`. They are hidden from `--help` and documented with the Helm chart in
//! `packaging/chart`.
//!
//! `join` prepares a pod as `pod/` describes, and then starts its member. `keep` removes all
//! members but the named ones, or fails.
//!
//! The `ETCDCTL_*` variables locate the cluster, as they do for the built-in `etcdctl`.
//! `RUSD_JOIN_ENDPOINTS` overrides the endpoints, since a pod's `etcdctl` uses only its own member.

use super::pod::membership::{
    RETRY_DELAY, RETRY_TIMEOUT, host_and_port, pod, retry_until, stateful_set,
};
use super::pod::{Chart, ChartKind, Source};
use super::{EXIT_FAILURE, member, pod_snapshots, print};
use clap::{Arg, ArgAction, ArgMatches, Command};
use rusd_client::pb::Member;
use rusd_config::{Config, Flags};
use rusd_ops::admin::Admin;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Set to `true` by the chart, which guarantees that only one process has these flags: a member
/// without data has lost it and may be replaced.
const REPLACES_VARIABLE: &str = "RUSD_JOIN_REPLACES";
/// Set to `true` by the chart once the cluster has run. After that, not even losing all volumes
/// bootstraps a new one.
const BOOTSTRAPPED_VARIABLE: &str = "RUSD_FOUNDED";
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
    let environment = super::environment();
    // Invalid flags are reported by `member::run`.
    if let Some(config) =
        Flags::read(&flags, &environment).ok().and_then(|flags| Config::new(&flags).ok())
        && let Err(message) = super::pod::prepare(config.clone(), flags.clone(), chart(config))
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
    match keep_only(&cluster(), &names) {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            super::print_stderr(&format!("rusd keep: {message}\n"));
            ExitCode::from(EXIT_FAILURE)
        }
    }
}

/// The caller terminates pods on success, so none of them may still be a voter.
pub fn keep_only(cluster: &Admin, names: &BTreeSet<String>) -> Result<(), String> {
    let members = members_with_retry(cluster, names)?;
    let leaving_members = leaving(&members, names)?;
    let seconds = std::env::var(DRAIN_VARIABLE).map_or(Ok(0), |seconds| seconds.parse());
    let seconds = seconds.map_err(|error| format!("invalid {DRAIN_VARIABLE}: {error}"))?;
    // A removed member stops at once, so it must have left the Service by then.
    let drain = |member: &Member| {
        let url = member.client_ur_ls.first().filter(|_| seconds > 0);
        url.is_some_and(|url| {
            cluster.clone().with("ETCDCTL_ENDPOINTS", url).request_drain().is_ok()
        })
    };
    if leaving_members.iter().filter(|member| drain(member)).count() > 0 {
        std::thread::sleep(Duration::from_secs(seconds));
    }
    for (done, member) in leaving_members.iter().enumerate() {
        retry_until(
            cluster,
            || {
                // A request to drain expires, and a removal may take many attempts.
                for waiting in &leaving_members[done..] {
                    drain(waiting);
                }
                cluster.member_remove(member.id)
            },
            |members| members.iter().all(|other| other.id != member.id),
        )
        .map_err(|message| format!("failed to remove {}: {message}", pod(member)))?;
        // A lost message must not leave the other members in the cluster.
        let _ = print(&format!("removed {}\n", pod(member)));
    }
    let members = members_with_retry(cluster, names)?;
    let left: Vec<&str> = leaving(&members, names)?.into_iter().map(pod).collect();
    if left.is_empty() {
        Ok(())
    } else {
        Err(format!("{} rejoined in the meantime", left.join(", ")))
    }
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

fn chart(config: Config) -> Chart {
    let own = Vec::from_iter(config.advertise_client_urls.iter().map(|url| host_and_port(url)));
    let all = endpoints().unwrap_or_else(|| "127.0.0.1:2379".into());
    let others = all.split(',').filter(|url| !own.contains(&host_and_port(url)));
    let others = others.map(String::from).collect();
    let has_run = is_true(BOOTSTRAPPED_VARIABLE);
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let (url, point) = (variable(RESTORE_URL_VARIABLE), variable(RESTORE_POINT_VARIABLE));
    Chart {
        kind: ChartKind::Own,
        others,
        cluster: cluster(),
        may_replace: is_true(REPLACES_VARIABLE),
        has_run,
        has_two_sites: is_true(TWO_SITES_VARIABLE),
        source: Box::new(move || {
            if has_run || point.is_empty() {
                return Ok(None);
            }
            pod_snapshots::check_point(&config, &point)?;
            let arguments = ["--to-point", &point, &url].map(String::from).into();
            Ok(Some(Source { name: point.clone(), arguments }))
        }),
    }
}

fn endpoints() -> Option<String> {
    [ENDPOINTS_VARIABLE, "ETCDCTL_ENDPOINTS"].iter().find_map(|name| std::env::var(name).ok())
}

fn is_true(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| value == "true")
}

/// Requests the member list until the cluster responds or the timeout expires. If there are two
/// sites, it omits the one that `names` are not from.
fn members_with_retry(cluster: &Admin, names: &BTreeSet<String>) -> Result<Vec<Member>, String> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match cluster.listing() {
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
}
