//! What a pod does before `rusd join`. Silence of the other pods only ever makes it wait.
//!
//! | its volume | the other pods | action |
//! |---|---|---|
//! | etcd's data | run etcd, and do not list it | reports ready, and waits for rusd |
//! | no data | run etcd | stops the rollout, and waits for rusd |
//! | no data, but there is a snapshot | all say that they have no data | restores the snapshot |
//! | | do not, and have no quorum | waits |
//!
//! The first row is the migration under chart 10. There, the hook of each stopping etcd pod removes
//! its member. The last pod is then converted alone, and the others join it.

use super::{Outcome, Variables, say, snapshots};
use crate::boot::WaitingPod;
use crate::cli::join::{self, has_served};
use rusd_config::Config;
use rusd_identity::remote::RemoteCluster;
use rusd_migration::takeover::TakeOver;
use rusd_ops::admin::Admin;
use rusd_storage::engine::{create_durably, write_durably};
use rusd_storage::markers::AGREED_SNAPSHOT;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A hash is work for etcd.
const HASH_RETRY_DELAY: Duration = Duration::from_secs(10);
/// In `/readyz`, until the pod has joined or agreed to a restore.
const NO_DATA: &str = "this pod has no data";

pub fn run(variables: &Variables, flags: &[String]) -> Outcome {
    variables.check_support()?;
    let config = &super::config(variables, flags)?;
    let endpoints = super::endpoints(config);
    let mut has_run = config.join_existing;
    // A prepared successor counts as data.
    rusd_server::repair::finish_replacement(config)?;
    let agreed = std::fs::read_to_string(config.data_dir.join(AGREED_SNAPSHOT)).ok();
    let staged = config.data_dir.join("member.new");
    if agreed.is_some() && staged.exists() {
        // An interrupted restore has left it.
        std::fs::remove_dir_all(staged)?;
    }
    let (holds_etcd, is_empty) = (TakeOver::new(config).holds_etcd(), !join::has_data(config));
    snapshots::record_start(variables, holds_etcd);
    if holds_etcd || is_empty || agreed.is_some() {
        let mut others = endpoints.clone();
        others.retain(|url| !config.advertise_client_urls.contains(url));
        let (probes, cluster) = (WaitingPod::open(config)?, variables.admin(&others)?);
        let mut pod = Pod { config, probes, cluster, others, reason: String::new() };
        if is_empty {
            pod.probes.report(false, NO_DATA);
        }
        if holds_etcd || is_empty {
            has_run |= pod.wait_for_rusd(holds_etcd)?;
        } else if let Some(path) = &agreed {
            pod.announce_restore(path);
        }
        if is_empty && snapshots::choose(variables)?.is_some() {
            pod.restore_or_find_cluster(variables, flags, agreed.as_deref())?;
            has_run = true;
        } else if is_empty && let Some(directory) = snapshots::overlooked(variables) {
            say(&format!(
                "{} has snapshots, so no empty cluster is started. Set ETCD_SNAPSHOTS_DIR in \
                 extraEnvVars to the snapshotsDir of this release",
                directory.display()
            ));
            has_run = true;
        }
    }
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

/// What a pod without data reports before and after it has agreed to restore a file. The texts name
/// that file, so all pods restore the same.
fn restore_texts(path: &str) -> [String; 2] {
    [
        format!(
            "{NO_DATA}. It joins once the others have a quorum, or restores {path} once all say \
             that they have no data either"
        ),
        format!("no pod has data, so {path} is restored"),
    ]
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
            // The list of a member that lagged may have omitted this one.
            let is_member = holds_etcd && has_etcd && without_me.is_none();
            if !waits || is_member {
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
            } else if let Some(view) = without_me.filter(|_| holds_etcd && !is_ready) {
                if let Err(error) = self.probes.compare_etcds(view) {
                    self.report(false, &format!("the rollout must not go on: {error}"));
                    sleep(HASH_RETRY_DELAY);
                    continue;
                }
                is_ready = true;
                let reason = "etcd's cluster does not list this pod, so the rollout may go on. The \
                    pod joins once that cluster runs rusd, and leaves its volume alone until then";
                self.report(true, reason);
            } else if !holds_etcd {
                self.report(false, &format!(
                    "{NO_DATA}, and cannot join a cluster that runs etcd. Undo the rollout. Each \
                     pod needs a member on a persistent volume first"));
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// The pods read each other's `/readyz`. One that has seen all others without data says so,
    /// and the others follow it. `resumed` is what this pod had agreed to before a restart.
    fn restore_or_find_cluster(
        &mut self,
        variables: &Variables,
        flags: &[String],
        resumed: Option<&str>,
    ) -> Outcome {
        loop {
            let path = snapshots::choose(variables)?.ok_or("the snapshot has disappeared")?;
            let path = &path.to_string_lossy()[..];
            let [waiting, agreed] = restore_texts(path);
            self.report(false, &waiting);
            let texts = self.texts_of_others();
            if self.views().iter().any(has_served) {
                if self.cluster.members().is_ok() {
                    return Ok(());
                }
            } else if resumed == Some(path)
                || texts.iter().all(|it| it.contains(&waiting))
                || texts.iter().any(|it| it.contains(&agreed))
            {
                return self.restore(path, flags);
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn texts_of_others(&self) -> Vec<String> {
        self.others.iter().map(|url| self.cluster.readiness(url).unwrap_or_default().1).collect()
    }

    fn restore(&mut self, path: &str, flags: &[String]) -> Outcome {
        if self.others.len() + 1 != self.config.initial_cluster.len() {
            return Err(
                "the client URLs of the other pods are unknown, so nothing is restored".into()
            );
        }
        // `rusd restore` would give a new directory to the volume's owner, which only root may do.
        create_durably(&self.config.data_dir)?;
        write_durably(&self.config.data_dir.join(AGREED_SNAPSHOT), path)?;
        self.report(false, &restore_texts(path)[1]);
        let words = ["restore", "--other-members", path].map(String::from);
        if crate::cli::run(&[&words, flags].concat()) != ExitCode::SUCCESS {
            return Err(format!("failed to restore {path}").into());
        }
        self.announce_restore(path);
        Ok(())
    }

    /// Returns once a quorum has agreed, and no pod is about to. Those that are silent join later.
    fn announce_restore(&mut self, path: &str) {
        let [waiting, agreed] = restore_texts(path);
        self.report(false, &agreed);
        loop {
            let texts = self.texts_of_others();
            let others = texts.iter().filter(|it| !it.is_empty() && !it.contains(NO_DATA)).count();
            let is_settled =
                2 * others >= texts.len() && !texts.iter().any(|it| it.contains(&waiting));
            if is_settled || self.views().iter().any(has_served) {
                return;
            }
            sleep(POLL_INTERVAL);
        }
    }
}
