//! `rusd to-etcd`: real etcd continues where rusd has stopped.

mod check;
mod clusters;
mod directory;
mod events;
mod halfway;
mod layout;
mod matrix;
mod tail;

use super::harness::Etcd;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::{Cluster, READY};
use rusd_testkit::process::{Process, RunOutput, run, tail};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::path::Path;
use std::process::Command;

const TOOK_OVER: &str = "took over the data";

/// The command for a member's directories.
fn command(cluster: &Cluster, member: usize, etcd: Etcd, flags: &[&str]) -> Command {
    command_of(&rusd(), cluster, member, etcd, flags)
}

fn command_of(
    program: &Path,
    cluster: &Cluster,
    member: usize,
    etcd: Etcd,
    flags: &[&str],
) -> Command {
    let member = &cluster.members[member];
    let mut command = Command::new(program);
    command.args(["to-etcd", "--version", etcd.version(), "--data-dir"]).arg(&member.data_dir);
    command.args(member.flags.iter().filter(|flag| flag.starts_with("--wal-dir=")));
    command.arg("--command-timeout=20s").args(flags).envs(member.environment.iter().cloned());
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

/// Starts rusd beside a member's etcd, and waits until that may be stopped.
async fn stand_by(cluster: &Cluster, member: usize) -> Process {
    let mut command = cluster.command(member);
    command.arg("--rusd-take-over");
    let mut process = Process::spawn(command, &cluster.root().join(format!("rusd-{member}.log")));
    wait_for(&mut process, "stop it now").await;
    process
}

/// Migrates these members live. Their etcds are killed.
async fn take_over(cluster: &mut Cluster, members: &[usize]) {
    let waiting = futures::future::join_all(members.iter().map(|it| stand_by(cluster, *it))).await;
    for (member, process) in members.iter().zip(waiting) {
        wait_for(cluster.members[*member].process.insert(process), TOOK_OVER).await;
    }
}

async fn wait_for(process: &mut Process, text: &str) {
    eventually(text, || {
        assert!(process.exit_status().is_none(), "no {text:?}:\n{}", tail(&process.log()));
        std::future::ready(process.log().contains(text).then_some(()))
    })
    .await;
}

/// Waits until all members are ready. After a snapshot from far ahead, etcd needs another entry for
/// that, even one that is rejected.
async fn wait_all_while_writing(cluster: &Cluster, through: usize) {
    let client = cluster.client(through);
    let running = || (0..cluster.len()).filter(|it| cluster.members[*it].process.is_some());
    eventually("ready members", || async {
        let _ = client.put("filler", "").await;
        running().all(|member| cluster.log(member).contains(READY)).then_some(())
    })
    .await;
}
