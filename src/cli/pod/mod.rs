//! How a pod of a StatefulSet starts, under our chart (`rusd join`) and under Bitnami's. No
//! operator runs `member add` or a restore there, so the pod finds out what is needed.
//!
//! | module | purpose |
//! |---|---|
//! | `observe` | looks at the volume, and asks the other pods |
//! | `decision` | chooses the next step from that, as a pure function |
//! | `notice` | what a waiting pod tells the others |
//! | `membership` | adds or replaces the member |
//!
//! This file repeats the first two, and takes each step.

mod decision;
pub mod membership;
mod notice;
mod observe;

use super::bitnami_variables::Outcome;
use super::{pod_snapshots, print_stderr};
use crate::boot::WaitingPod;
use decision::{Action, Hazard, Volume, Wait, decide};
use notice::Notice;
use observe::Observer;
use rusd_config::Config;
use rusd_ops::admin::Admin;
use rusd_storage::engine::{create_durably, write_durably};
use rusd_storage::layout::{self, Aside, markers};
use std::fs;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A hash is work for etcd.
const HASH_RETRY_DELAY: Duration = Duration::from_secs(10);
/// Minimum time between a member's removal and its rejoin. `keep` removes members whose pods are
/// still running, and they must not rejoin before they are terminated.
const REJOIN_DELAY: Duration = Duration::from_secs(120);

/// What a chart tells its pod.
pub struct Chart {
    pub kind: ChartKind,
    /// The client URLs of all other pods.
    pub others: Vec<String>,
    /// Reaches those pods.
    pub cluster: Admin,
    /// Only one process has this pod's flags, so a member without data has lost it.
    pub may_replace: bool,
    /// The cluster has run, so not even the loss of all volumes leads to a new one.
    pub has_run: bool,
    /// A new pod gets the role of the other pods of its StatefulSet, and the first ones become
    /// standbys.
    pub has_two_sites: bool,
    /// Finds what the pods restore if none has data.
    pub source: Box<dyn Fn() -> Outcome<Option<Source>> + Send>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChartKind {
    /// Ours, or a manifest that calls `rusd join`.
    Own,
    /// Its own image runs a start script, to which a migration may return.
    Bitnami { has_disaster_recovery: bool, has_password: bool },
}

/// What a restore begins from.
#[derive(Clone)]
pub struct Source {
    /// Pods agree on a restore only if this is the same for all.
    pub name: String,
    /// The arguments of `rusd restore`.
    pub arguments: Vec<String>,
}

/// What follows the preparation.
enum Next {
    Member,
    /// A new process, so that the member inherits neither the logger nor the memory of a restore.
    Restart,
}

/// Returns once the member may start. That may take long, so SIGTERM ends the process meanwhile.
/// PID 1 of a container receives it only if it installs a handler.
pub fn prepare(config: Config, flags: Vec<String>, chart: Chart) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let next = runtime.map_err(|error| error.to_string())?.block_on(async {
        let mut stop = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
        let preparing = tokio::task::spawn_blocking(move || {
            run(&config, &flags, &chart).map_err(|error| error.to_string())
        });
        tokio::select! {
            prepared = preparing => prepared.unwrap_or_else(|error| Err(error.to_string())),
            _ = stop.recv() => std::process::exit(0),
        }
    })?;
    match next {
        Next::Member => Ok(()),
        Next::Restart => Err(format!("failed to restart: {}", crate::boot::reexec())),
    }
}

fn run(config: &Config, flags: &[String], chart: &Chart) -> Outcome<Next> {
    if config.canary {
        return Err("--rusd-canary cannot be combined with `rusd join`, which adds a voter".into());
    }
    pod_snapshots::restore_staged(&config.data_dir, flags)
        .map_err(|error| format!("failed to delete the staged snapshot: {error}"))?;
    // A prepared successor counts as data.
    rusd_server::repair::finish_replacement(config)?;
    if config.data_dir.join(markers::AGREED_SNAPSHOT).exists() {
        // An interrupted restore has left it.
        layout::remove_tree(&config.data_dir.join(layout::STAGED))?;
    }
    let observer = Observer::new(config, chart);
    let mut pod =
        Pod { config, chart, observer, probes: None, said: String::new(), is_compared: false };
    loop {
        if pod.probes.is_none() && pod.observer.needs_probes() {
            pod.probes = Some(WaitingPod::open(config)?);
            if pod.observer.volume() == Volume::Empty {
                pod.show(false, &Notice::NoData("looks for its cluster").text());
            }
        }
        let seen = pod.observer.observe(pod.probes.as_ref())?;
        let action = decide(&seen);
        if !matches!(action, Action::Wait(_) | Action::Restore | Action::MoveAside) {
            // The next steps check that nothing listens at this pod's URLs.
            pod.probes = None;
        }
        let members = pod.observer.members();
        match action {
            Action::Wait(reason) => {
                pod.wait(reason);
                continue;
            }
            Action::MoveAside => {
                pod.move_aside()?;
                continue;
            }
            Action::Restore => return pod.restore(flags).map(|()| Next::Restart),
            Action::Start => {}
            Action::OfferToFound => pod.mark_founding(),
            Action::FinishJoining => membership::finish_joining(config, chart, members)?,
            Action::Add => membership::add(config, chart, members)?,
            Action::Replace => membership::replace(config, chart, members)?,
            Action::RefuseToReplace => return Err(membership::refusal(config, members).into()),
        }
        return Ok(Next::Member);
    }
}

fn say(text: &str) {
    print_stderr(&format!("rusd join: {text}\n"));
}

fn advice(hazard: Hazard) -> &'static str {
    match hazard {
        Hazard::DisasterRecovery => {
            "with disasterRecovery, an undo at a later pod would make the chart's start script \
             replace the data by its last snapshot. Nothing is changed, so undo the rollout now. \
             Then set disasterRecovery.enabled=false in an upgrade of its own, and migrate"
        }
        Hazard::OpenEtcd => {
            "ETCD_ROOT_PASSWORD is set, but etcd runs without authentication. rusd would enable \
             it, and so lock out every client that has no password. Nothing is changed, so undo \
             the rollout now. Then run `etcdctl auth enable`, or set auth.rbac.create=false, and \
             migrate"
        }
        Hazard::UnknownAuthentication => {
            "etcd has not yet confirmed a login with ETCD_ROOT_PASSWORD. If this lasts, check that \
             password and the other pods"
        }
    }
}

struct Pod<'a> {
    config: &'a Config,
    chart: &'a Chart,
    observer: Observer<'a>,
    /// Open while other pods or a rollout depend on what this one waits for.
    probes: Option<WaitingPod>,
    /// What was last logged.
    said: String,
    /// Whether the hashes of etcd's members were found equal.
    is_compared: bool,
}

impl Pod<'_> {
    fn show(&self, is_ready: bool, text: &str) {
        if let Some(probes) = &self.probes {
            probes.report(is_ready, text);
        }
    }

    fn report(&mut self, is_ready: bool, text: &str) {
        self.show(is_ready, text);
        if std::mem::replace(&mut self.said, text.into()) != text {
            say(text);
        }
    }

    fn wait(&mut self, reason: Wait) {
        let source = self.observer.source_name().unwrap_or_default().to_owned();
        let waits_for = |missing: &str| {
            Notice::NoData(&format!("waits for {missing} ({})", self.chart.others.join(","))).text()
        };
        let text = match reason {
            Wait::Conversion => return self.wait_for_conversion(),
            Wait::Undo(hazard) => format!("the rollout must not go on: {}", advice(hazard)),
            Wait::Rusd => Notice::NoData(
                "cannot join a cluster that runs etcd. Undo the rollout. Each pod needs a member on \
                 a persistent volume first",
            )
            .text(),
            Wait::Agreement => Notice::WouldRestore(&source).text(),
            Wait::Followers => Notice::Restores(&source).text(),
            Wait::Quorum => waits_for(
                "a quorum: some members accept connections, but the cluster doesn't respond",
            ),
            Wait::Network => waits_for("the network: no other member's host name resolves"),
            Wait::Members => waits_for(
                "the other members: none has a member running, and this cluster has run before, so \
                 a new one is not bootstrapped",
            ),
            // The pod must keep running, or no snapshot could be staged in it.
            Wait::StagedRestore => Notice::NoData(
                "waits for a restore: it is the only member, and this cluster has run before. Use \
                 `rusd stage-restore`, or install the chart again",
            )
            .text(),
        };
        self.report(false, &text);
        sleep(POLL_INTERVAL);
    }

    /// This pod imports nothing, so it checks only that etcd's members agree.
    fn wait_for_conversion(&mut self) {
        if !self.is_compared
            && let (Some(probes), Some(view)) = (&self.probes, self.observer.etcd_without_me())
        {
            if let Err(error) = probes.compare_etcds(view) {
                self.report(false, &format!("the rollout must not go on: {error}"));
                return sleep(HASH_RETRY_DELAY);
            }
            self.is_compared = true;
            let text = "etcd's cluster does not list this pod, so the rollout may go on. The pod \
                joins once that cluster runs rusd, and leaves its volume alone until then";
            self.report(true, text);
        }
        sleep(POLL_INTERVAL);
    }

    /// Keeps the data of a member that its cluster has removed.
    fn move_aside(&mut self) -> Outcome {
        let (name, data_dir) = (&self.config.name, &self.config.data_dir);
        if let Ok(mark) = fs::metadata(data_dir.join(layout::MEMBER).join(markers::REMOVED)) {
            let age = mark.modified().ok().and_then(|at| at.elapsed().ok());
            let rest = REJOIN_DELAY.saturating_sub(age.unwrap_or(REJOIN_DELAY));
            if !rest.is_zero() {
                let seconds = rest.as_secs();
                say(&format!(
                    "{name} was just removed; it will rejoin if its pod still exists in {seconds} s"
                ));
                sleep(rest);
            }
        }
        let aside = layout::move_aside(data_dir, Aside::Removed)
            .map_err(|error| format!("failed to move the removed member's data aside: {error}"))?;
        say(&format!(
            "{name} was removed; moved its data to {} and rejoining as a new member",
            aside.display()
        ));
        self.observer = Observer::new(self.config, self.chart);
        self.probes = None;
        Ok(())
    }

    fn restore(&mut self, flags: &[String]) -> Outcome {
        let data_dir = &self.config.data_dir;
        if self.chart.others.len() + 1 != self.config.initial_cluster.len() {
            return Err(
                "the client URLs of the other pods are unknown, so nothing is restored".into()
            );
        }
        // The others may have taken long, and a cluster may have used the source meanwhile.
        let source = (self.chart.source)()?;
        let source = source.filter(|it| Some(&it.name[..]) == self.observer.source_name());
        let Source { name, arguments } = source.ok_or("what was to be restored has changed")?;
        // `rusd restore` would give a new directory to the volume's owner, which only root may do.
        create_durably(data_dir)?;
        write_durably(&data_dir.join(markers::AGREED_SNAPSHOT), &name)?;
        self.report(false, &Notice::Restores(&name).text());
        say(&format!("restoring {name}"));
        // All pods read one member list, so it may differ from the snapshot's.
        let command = ["restore", "--other-members"].map(String::from);
        if super::run(&[&command, &arguments[..], flags].concat()) != ExitCode::SUCCESS {
            return Err(format!("failed to restore {name}").into());
        }
        Ok(())
    }

    /// Records that this member found no cluster. The marker is only used under a chart.
    fn mark_founding(&self) {
        let data_dir = &self.config.data_dir;
        if self.chart.may_replace {
            // If the directory isn't writable, the member reports that.
            let _ = rusd_sys::private_directory(data_dir)
                .and_then(|()| fs::write(data_dir.join(markers::FOUNDING), b""));
        }
    }
}
