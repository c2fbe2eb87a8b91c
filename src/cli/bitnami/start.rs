//! What a pod does before `rusd join`. Silence of the other pods only ever makes it wait.
//!
//! | its volume | the other pods | action |
//! |---|---|---|
//! | etcd's data, or none | run etcd, and do not list it | reports ready, and waits for rusd |
//! | no data | run etcd, and list it | waits for rusd |
//! | no data, but there is a snapshot | all say that they have no data | restores the snapshot |
//! | | do not, and have no quorum | waits |
//!
//! The first row is the migration under chart 10. There, the hook of each stopping etcd pod removes
//! its member. The last pod is then converted alone, and the others join it.

use super::{Outcome, Variables, say, snapshots};
use crate::boot::WaitingPod;
use crate::cli::{join, pod_snapshots};
use rusd_config::Config;
use rusd_identity::remote::RemoteCluster;
use rusd_migration::takeover::TakeOver;
use rusd_ops::admin::Admin;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A hash is work for etcd.
const HASH_RETRY_DELAY: Duration = Duration::from_secs(10);

pub fn run(variables: &Variables, flags: &[String]) -> Outcome {
    variables.check_support()?;
    let config = &super::config(variables, flags)?;
    let endpoints = super::endpoints(config);
    let mut has_run = config.join_existing;
    // A prepared successor counts as data.
    rusd_server::repair::finish_replacement(config)?;
    let (holds_etcd, is_empty) = (TakeOver::new(config).holds_etcd(), !join::has_data(config));
    if holds_etcd || is_empty {
        let mut others = endpoints.clone();
        others.retain(|url| !config.advertise_client_urls.contains(url));
        let (probes, cluster) = (WaitingPod::open(config)?, variables.admin(&others)?);
        let mut pod = Pod { config, probes, cluster, others, reason: String::new() };
        has_run |= pod.wait_for_rusd(holds_etcd)?;
        if is_empty && snapshots::choose(variables)?.is_some() {
            pod.restore_or_find_cluster(variables, flags)?;
            has_run = true;
        }
    }
    snapshots::record_start(variables);
    let switches = [join::REPLACES_VARIABLE, join::BOOTSTRAPPED_VARIABLE];
    let words = [&["join".to_owned()], flags].concat();
    super::continue_as(&words, variables, &endpoints, &switches[..=usize::from(has_run)])
}

struct Pod<'a> {
    config: &'a Config,
    probes: WaitingPod,
    cluster: Admin,
    /// The client URLs of the other pods.
    others: Vec<String>,
    /// What was last logged.
    reason: String,
}

/// A member that only waits for its conversion or its bootstrap lists no client URLs.
fn has_served(view: &RemoteCluster) -> bool {
    view.members.iter().any(|member| !member.client_urls.is_empty())
}

impl Pod<'_> {
    fn report(&mut self, is_ready: bool, reason: &str) {
        self.probes.report(is_ready, reason);
        if std::mem::replace(&mut self.reason, reason.into()) != reason {
            say(reason);
        }
    }

    fn views(&self) -> Vec<RemoteCluster> {
        let others = self.config.initial_cluster.iter().filter(|it| it.0 != self.config.name);
        self.probes.ask_peers(&Vec::from_iter(others.flat_map(|(_, urls)| urls.clone())))
    }

    fn is_own(&self, peer_urls: &[String]) -> bool {
        peer_urls.iter().any(|url| self.config.advertise_peer_urls.contains(url))
    }

    /// Returns whether it has waited. Data of a removed etcd member is then moved aside.
    fn wait_for_rusd(&mut self, holds_etcd: bool) -> Outcome<bool> {
        let (mut waits, mut is_ready) = (false, false);
        loop {
            let mut views = self.views();
            views.retain(has_served);
            let is_listed = |view: &RemoteCluster| {
                view.members
                    .iter()
                    .any(|it| it.name == self.config.name || self.is_own(&it.peer_urls))
            };
            let without_me = views.iter().find(|view| !is_listed(view));
            let has_etcd = views.iter().any(|view| view.protocol.is_none());
            waits |= if holds_etcd { without_me.is_some() } else { has_etcd };
            if !waits {
                return Ok(false);
            }
            if views.iter().any(|view| view.protocol.is_some()) {
                // Unlike those views, this list is current.
                if let Ok(members) = self.cluster.members() {
                    let is_member = members.iter().any(|it| it.name == self.config.name);
                    if holds_etcd && !is_member {
                        join::move_aside(self.config)?;
                    }
                    return Ok(true);
                }
            } else if let Some(view) = without_me.filter(|_| !is_ready) {
                if let Err(error) = self.probes.compare_etcds(view) {
                    self.report(false, &format!("the rollout must not go on: {error}"));
                    sleep(HASH_RETRY_DELAY);
                    continue;
                }
                is_ready = true;
                let reason = "etcd's cluster does not list this pod, so the rollout may go on. The \
                    pod joins once that cluster runs rusd, and leaves its volume alone until then";
                self.report(true, reason);
            } else if !is_ready {
                let reason = "this pod has no member's data, and cannot join a cluster that runs \
                    etcd. Undo the rollout, and repair the member first";
                self.report(false, reason);
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// The pods read each other's `/readyz`. One that has seen all others without data says so,
    /// and stays until the others have noticed. The texts name the file, so all restore the same.
    fn restore_or_find_cluster(&mut self, variables: &Variables, flags: &[String]) -> Outcome {
        loop {
            let path = snapshots::choose(variables)?.ok_or("the snapshot has disappeared")?;
            let waiting = format!(
                "this pod has no data. It joins once the others have a quorum, or restores {} once \
                 all say that they have no data either",
                path.display()
            );
            let agreed = format!("no pod has data, so {} is restored", path.display());
            self.report(false, &waiting);
            let texts = self.texts_of_others();
            if texts.iter().all(|it| it.contains(&waiting))
                || texts.iter().any(|it| it.contains(&agreed))
            {
                self.report(false, &agreed);
                self.restore(&path, flags)?;
                while self.texts_of_others().iter().any(|it| it.contains(&waiting)) {
                    sleep(POLL_INTERVAL);
                }
                return Ok(());
            }
            if self.views().iter().any(has_served) && self.cluster.members().is_ok() {
                return Ok(());
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn texts_of_others(&self) -> Vec<String> {
        self.others.iter().map(|url| self.cluster.readiness(url).unwrap_or_default().1).collect()
    }

    fn restore(&self, path: &Path, flags: &[String]) -> Outcome {
        if self.others.len() + 1 != self.config.initial_cluster.len() {
            return Err(
                "the client URLs of the other pods are unknown, so nothing is restored".into()
            );
        }
        // `rusd restore` would give a new directory to the volume's owner, which only root may do.
        rusd_sys::private_directory(&self.config.data_dir)?;
        let path = path.to_string_lossy();
        let mut arguments = vec!["restore", "--other-members", &path];
        arguments.extend(flags.iter().map(String::as_str));
        say(&pod_snapshots::rusd(&arguments)?);
        Ok(())
    }
}
