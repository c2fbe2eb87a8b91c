//! `rusd to-etcd`: real etcd continues where rusd has stopped.

mod clusters;
mod directory;
mod tail;

use super::harness::Etcd;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, rusd};
use std::process::Command;

/// The command for a member's directories.
fn command(cluster: &Cluster, member: usize, etcd: Etcd, flags: &[&str]) -> Command {
    let member = &cluster.members[member];
    let mut command = Command::new(rusd());
    command.args(["to-etcd", "--version", etcd.version(), "--data-dir"]).arg(&member.data_dir);
    command.args(member.flags.iter().filter(|flag| flag.starts_with("--wal-dir="))).args(flags);
    command.arg("--command-timeout=20s").envs(member.environment.iter().cloned());
    command
}

pub fn to_etcd(cluster: &Cluster, member: usize, etcd: Etcd, flags: &[&str]) -> RunOutput {
    run(command(cluster, member, etcd, flags), TEST_TIMEOUT)
}

#[track_caller]
pub fn expect(output: &RunOutput, code: i32, text: &str) {
    let is_said = output.stdout.contains(text) || output.stderr.contains(text);
    assert!(output.code == Some(code) && is_said, "expected {code} and {text:?}: {output:?}");
}

/// Starts etcd with its corruption checks, and without rusd's flags.
fn start_etcd(cluster: &mut Cluster, member: usize, etcd: Etcd) {
    let it = &mut cluster.members[member];
    let flags = it.flags.clone();
    it.binary = etcd.binary();
    it.flags.retain(|flag| !flag.starts_with("--rusd-"));
    it.flags.push(etcd.flag("corrupt-check-time=1s"));
    it.flags.push(match etcd {
        Etcd::V3_5 => etcd.flag("initial-corrupt-check"),
        _ => "--feature-gates=InitialCorruptCheck=true".into(),
    });
    cluster.start(member);
    cluster.members[member].binary = rusd();
    cluster.members[member].flags = flags;
}

/// Converts a member that is down, and starts etcd.
fn switch(cluster: &mut Cluster, member: usize, etcd: Etcd) {
    expect(&to_etcd(cluster, member, etcd, &[]), 0, "Converted member");
    start_etcd(cluster, member, etcd);
}

fn client(cluster: &Cluster, member: usize) -> Client {
    Client::long_timeout(&cluster.members[member].client_url())
}
