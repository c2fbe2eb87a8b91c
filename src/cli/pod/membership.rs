//! Adds the member of a pod without data, or replaces the one that has lost it.
//!
//! A mistyped `--data-dir` also looks like lost data, so a member is replaced only if nothing
//! listens at its URLs and the chart allows it.

use super::{Chart, say};
use rusd_client::pb::Member;
use rusd_config::Config;
use rusd_identity::remote;
use rusd_ops::admin::{Admin, AdminError};
use rusd_transport::Dialer;
use rusd_transport::tls::{Connector, Settings};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// How long to retry a membership change, which the cluster rejects right after another one. After
/// that the orchestrator restarts this process.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
pub const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Timeout for a TCP connection.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The member that has this pod's peer URLs.
pub(super) fn own_entry<'m>(config: &Config, members: &'m [Member]) -> Option<&'m Member> {
    let urls = BTreeSet::from_iter(&config.advertise_peer_urls);
    members.iter().find(|member| BTreeSet::from_iter(&member.peer_ur_ls) == urls)
}

/// All members may advertise the URL of a Service.
fn is_unshared(config: &Config, members: &[Member], url: &String) -> bool {
    let own = own_entry(config, members).map(|it| it.id);
    members.iter().all(|it| Some(it.id) == own || !it.client_ur_ls.contains(url))
}

/// Fails if this pod could not start as a new member, and yet would count as one.
fn check_place(config: &Config, members: &[Member]) -> Result<(), String> {
    let name = &config.name;
    if !config.initial_cluster.is_empty()
        && config.initial_cluster.iter().all(|(other, _)| other != name)
    {
        return Err(format!(
            "--initial-cluster doesn't name {name}, so it was not added. Use `helm upgrade` to \
             change the number of members"
        ));
    }
    let client_urls =
        config.advertise_client_urls.iter().filter(|url| is_unshared(config, members, url));
    let mut urls = config.advertise_peer_urls.iter().chain(client_urls);
    match urls.find(|url| probe(url) == Reachability::Listening) {
        Some(url) => Err(format!(
            "{name} is already running: {url} accepts connections. Check --data-dir; nothing \
             was changed"
        )),
        None => Ok(()),
    }
}

/// Why a member without data does not start outside a chart.
pub(super) fn refusal(config: &Config, members: &[Member]) -> String {
    let id = own_entry(config, members).expect("the cluster lists it").id;
    check_place(config, members).err().unwrap_or_else(|| {
        format!(
            "{} is member {id:x} of the cluster, but {} is empty. Check --data-dir and that its \
             disk is mounted. If the data is lost, remove the member first (etcdctl member remove \
             {id:x})",
            config.name,
            config.data_dir.display()
        )
    })
}

pub(super) fn add(config: &Config, chart: &Chart, members: &[Member]) -> Result<(), String> {
    check_place(config, members)?;
    add_as(config, chart, members, false)
}

pub(super) fn replace(config: &Config, chart: &Chart, members: &[Member]) -> Result<(), String> {
    assert!(chart.may_replace, "only a chart can tell lost data from a wrong --data-dir");
    check_place(config, members)?;
    let (cluster, former) = (&chart.cluster, own_entry(config, members).expect("it is listed"));
    let id = format!("{:x}", former.id);
    let mut urls = former.client_ur_ls.iter().filter(|url| is_unshared(config, members, url));
    if let Some(url) = urls.find(|url| cluster.is_healthy(url)) {
        return Err(format!(
            "member {id} is healthy at {url}, so it was not replaced. Check --data-dir"
        ));
    }
    say(&format!("{} has lost its data; replacing member {id}", config.name));
    wait_for_a_peer(config, members, false)?;
    let was_standby = former.is_learner
        && cluster.listing().map_err(|error| error.to_string())?.standbys.contains(&former.id);
    remove(cluster, former.id).map_err(|error| format!("failed to remove member {id}: {error}"))?;
    add_as(config, chart, members, was_standby)
}

fn add_as(
    config: &Config,
    chart: &Chart,
    members: &[Member],
    was_standby: bool,
) -> Result<(), String> {
    let (name, cluster) = (&config.name, &chart.cluster);
    wait_for_a_peer(config, members, false)?;
    let has_votes =
        members.iter().any(|it| !it.is_learner && stateful_set(pod(it)) == stateful_set(name));
    let add = || match if chart.has_two_sites { !has_votes } else { was_standby } {
        true => cluster.add_standby(name, &config.advertise_peer_urls.join(",")),
        false => cluster.member_add(&config.advertise_peer_urls),
    };
    retry_until(cluster, add, |members| own_entry(config, members).is_some())
        .map_err(|error| format!("failed to add {name}: {error}"))?;
    finish_joining(config, chart, members)
}

pub(super) fn finish_joining(
    config: &Config,
    chart: &Chart,
    members: &[Member],
) -> Result<(), String> {
    wait_for_a_peer(config, members, true)?;
    if !chart.has_two_sites {
        return Ok(());
    }
    let urls = &config.advertise_peer_urls;
    crate::cli::standby::prepare_successor(&chart.cluster, &config.data_dir, urls)
        .map_err(|error| error.to_string())
}

/// Returns the name of a member's pod. An unstarted member has no name yet, but still counts as a
/// voter.
pub fn pod(member: &Member) -> &str {
    if !member.name.is_empty() {
        return &member.name;
    }
    let host = member.peer_ur_ls.iter().min().map_or("", |url| host_and_port(url));
    host.split(['.', ':']).next().unwrap_or_default()
}

/// The name of a pod without its ordinal.
pub fn stateful_set(pod: &str) -> &str {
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
                say(&format!(
                    "{} waits for a peer to accept it, which needs its name in DNS \
                     ({})",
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
pub(super) fn peer_dialer(config: &Config) -> Option<Dialer> {
    let settings = Settings { check_addresses: false, ..config.security.peers.settings.clone() };
    let connector =
        Connector::new(&settings).ok().filter(|_| config.security.peers.generated.is_none())?;
    Some(Dialer::new(Arc::new(connector)).from_address(config.peer_local_address))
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
pub fn retry_until(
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
pub(super) enum Reachability {
    Listening,
    Unreachable,
    /// The host name has no address, or DNS is unavailable.
    Unresolved,
}

pub(super) fn probe(url: &str) -> Reachability {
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

pub fn host_and_port(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, host)| host).trim_end_matches('/')
}
