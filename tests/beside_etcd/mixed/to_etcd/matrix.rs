//! Each procedure of docs/migration.md is given up after each of its steps, under writes, with
//! kubeadm's TLS flags.
//!
//! One cluster makes all attempts, each one step longer than the last. So it also goes on from
//! each step, and meets the leftovers of earlier attempts. The seed chooses the order of the hosts
//! in both directions, and between SIGTERM and SIGKILL.

use super::events::Events;
use super::{TOOK_OVER, expect, stand_by, start_etcd, to_etcd, wait_for};
use crate::mixed::harness::{Etcd, secure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::wait_equal;
use rusd_testkit::process::Process;
use rusd_testkit::seed;
use std::ops::RangeInclusive;

macro_rules! matrix {
    ($($name:ident: $procedure:ident, $count:literal;)+) => {$(
        for_each_version!(long: $name);

        async fn $name(etcd: Etcd) {
            give_up(etcd, $count, $procedure, 1..=usize::MAX).await;
        }
    )+};
}

// For one member, kubeadm's procedure is the one with downtime.
matrix! {
    one_live: live, 1;
    three_live: live, 3;
    five_live: live, 5;
    one_with_downtime: with_downtime, 1;
    three_with_downtime: with_downtime, 3;
    five_with_downtime: with_downtime, 5;
    three_with_kubeadm: with_kubeadm, 3;
    five_with_kubeadm: with_kubeadm, 5;
}

/// Just before and just after rusd has a quorum.
#[tokio::test(flavor = "multi_thread")]
async fn three_live_around_the_switch() {
    give_up(Etcd::V3_7, 3, live, 2..=3).await;
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Starts rusd beside each etcd.
    StandBy,
    /// Stops an etcd that has a rusd beside it.
    TakeOver(usize),
    /// Restarts each rusd, as the installation of the package does.
    Install,
    StopAll,
    /// Starts rusd in the place of etcd.
    Replace(usize),
    /// Converts all members that rusd can spare, and undoes that.
    ConvertAndUndo,
}

fn live(hosts: &[usize]) -> Vec<Step> {
    let each = hosts.iter().copied().map(Step::TakeOver);
    [Step::StandBy].into_iter().chain(each).chain([Step::Install]).collect()
}

fn with_downtime(hosts: &[usize]) -> Vec<Step> {
    [Step::StopAll].into_iter().chain(hosts.iter().copied().map(Step::Replace)).collect()
}

fn with_kubeadm(hosts: &[usize]) -> Vec<Step> {
    hosts.iter().copied().map(Step::Replace).chain([Step::ConvertAndUndo]).collect()
}

/// Makes an attempt for each of these numbers of steps.
async fn give_up(
    etcd: Etcd,
    count: usize,
    procedure: fn(&[usize]) -> Vec<Step>,
    lengths: RangeInclusive<usize>,
) {
    let mut hosts = Hosts::start(etcd, count).await;
    for length in lengths {
        let steps = procedure(&hosts.shuffled());
        let Some(steps) = steps.get(..length) else { break };
        println!("{steps:?}");
        for step in steps {
            hosts.take(*step).await;
            hosts.wait_for_writes().await;
        }
        hosts.go_back().await;
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Runs {
    Etcd,
    Rusd,
    Nothing,
}

struct Hosts {
    etcd: Etcd,
    events: Events,
    standing_by: Vec<Option<Process>>,
    runs: Vec<Runs>,
    rng: StdRng,
    cluster: Cluster,
}

impl Hosts {
    async fn start(etcd: Etcd, count: usize) -> Self {
        let mut cluster = Cluster::prepare(count, &["--snapshot-count=100"]);
        secure(&mut cluster);
        let wal_dir = format!("--wal-dir={}", cluster.root().join("wal").display());
        cluster.members[0].flags.push(wal_dir);
        for host in 0..count {
            start_etcd(&mut cluster, host, etcd);
        }
        cluster.wait_all().await;
        let events = Events::start(&cluster).await;
        events.wait(&[0]).await;
        let standing_by = (0..count).map(|_| None).collect();
        let rng = StdRng::seed_from_u64(seed());
        Self { etcd, events, standing_by, runs: vec![Runs::Etcd; count], rng, cluster }
    }

    fn shuffled(&mut self) -> Vec<usize> {
        let mut hosts = Vec::from_iter(0..self.runs.len());
        hosts.shuffle(&mut self.rng);
        hosts
    }

    /// Returns the hosts that run this, if they are a quorum.
    fn quorum(&self, program: Runs) -> Option<Vec<usize>> {
        let hosts = Vec::from_iter((0..self.runs.len()).filter(|it| self.runs[*it] == program));
        (hosts.len() > self.runs.len() / 2).then_some(hosts)
    }

    async fn wait_for_writes(&self) {
        if let Some(hosts) = self.quorum(Runs::Etcd) {
            self.events.wait(&hosts).await;
        }
        for host in self.quorum(Runs::Rusd).unwrap_or_default() {
            self.events.wait(&[host]).await;
        }
    }

    async fn stop(&mut self, host: usize) {
        // Without a quorum, etcd waits for several timeouts before it exits.
        let is_slow = self.runs[host] == Runs::Etcd && self.quorum(Runs::Etcd).is_none();
        if self.rng.random() && self.runs[host] != Runs::Nothing && !is_slow {
            self.cluster.terminate(host).await;
        }
        self.cluster.kill(host);
        self.runs[host] = Runs::Nothing;
    }

    async fn start_rusd(&mut self, host: usize) {
        self.stop(host).await;
        self.cluster.start(host);
        self.runs[host] = Runs::Rusd;
        if self.quorum(Runs::Rusd).is_some() {
            self.cluster.wait_ready(host).await;
        } else {
            wait_for(self.cluster.members[host].process(), "voters run rusd").await;
        }
    }

    async fn take(&mut self, step: Step) {
        let hosts = self.shuffled();
        match step {
            Step::StandBy => {
                let all = (0..hosts.len()).map(|host| stand_by(&self.cluster, host));
                self.standing_by =
                    futures::future::join_all(all).await.into_iter().map(Some).collect();
            }
            Step::TakeOver(host) => {
                self.stop(host).await;
                self.cluster.members[host].process = self.standing_by[host].take();
                self.runs[host] = Runs::Rusd;
                wait_for(self.cluster.members[host].process(), TOOK_OVER).await;
            }
            Step::Install => {
                for host in hosts {
                    self.start_rusd(host).await;
                }
            }
            Step::StopAll => {
                for host in hosts {
                    self.stop(host).await;
                }
            }
            Step::Replace(host) => self.start_rusd(host).await,
            Step::ConvertAndUndo => {
                let spare = &hosts[..hosts.len() / 2];
                for host in spare {
                    self.convert(*host).await;
                }
                for host in spare {
                    self.stop(*host).await;
                    expect(&to_etcd(&self.cluster, *host, self.etcd, &["--undo"]), 0, "again");
                    self.start_rusd(*host).await;
                }
            }
        }
    }

    /// The same for each host, whatever it runs.
    async fn convert(&mut self, host: usize) {
        println!("  back on m{host}");
        self.standing_by[host] = None;
        if self.runs[host] != Runs::Etcd {
            self.stop(host).await;
        }
        expect(&to_etcd(&self.cluster, host, self.etcd, &[]), 0, "etcd");
        if self.runs[host] != Runs::Etcd {
            start_etcd(&mut self.cluster, host, self.etcd);
            self.runs[host] = Runs::Etcd;
        }
        self.wait_for_writes().await;
    }

    async fn go_back(&mut self) {
        let hosts = self.shuffled();
        for host in &hosts {
            self.convert(*host).await;
        }
        self.cluster.wait_all().await;
        self.events.verify(&self.cluster).await;
        wait_equal(&self.cluster, &hosts).await;
    }
}
