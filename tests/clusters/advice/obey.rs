//! Executes the remedy in a log message verbatim.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::ctl;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use std::fs;
use std::process::Command;

/// Returns the commands that a message has in parentheses.
fn commands(message: &str) -> Vec<&str> {
    let bracketed = message.split('(').skip(1).filter_map(|rest| rest.split(')').next());
    let mut found: Vec<&str> = bracketed
        .filter(|text| text.starts_with("rusd ") || text.starts_with("etcdctl "))
        .collect();
    let mut seen = std::collections::BTreeSet::new();
    found.retain(|command| seen.insert(*command));
    found
}

/// Runs an advised command, and the follow-up command if its error names one.
async fn execute(cluster: &Cluster, member: usize, others: &[usize], command: &str) {
    let (name, url) = (&cluster.members[member].name, cluster.members[member].peer_url());
    let args = |command: &str| -> Vec<String> {
        command.split(' ').map(|word| word.replace("NAME", name).replace("URL", &url)).collect()
    };
    let all = args(command);
    if all[0] == "etcdctl" {
        let args: Vec<&str> = all[1..].iter().map(String::as_str).collect();
        return eventually(command, || async {
            (ctl(cluster, others, &args).code == Some(0)).then_some(())
        })
        .await;
    }
    let endpoints: Vec<String> =
        others.iter().map(|other| cluster.members[*other].client_url()).collect();
    let type_in = |args: &[String]| {
        let mut command = Command::new(rusd());
        command.args(&args[1..]).arg("--wait=false");
        run(command, TEST_TIMEOUT)
    };
    let first = type_in(&[all, vec![format!("--endpoints={}", endpoints.join(","))]].concat());
    if first.code != Some(0) {
        // After `--force-new-cluster` the member is already removed, and only needs adding.
        let next = first.stderr.split('`').nth(1).unwrap_or_else(|| panic!("{command}: {first:?}"));
        let second = type_in(&args(next));
        assert_eq!(second.code, Some(0), "{command}, then {next}: {second:?}");
    }
}

/// Follows a remedy: runs its commands against the other members, then starts the member with an
/// empty data dir and its original flags.
pub async fn obey(cluster: &mut Cluster, member: usize, others: &[usize], message: &str) {
    assert!(message.contains("with an empty data dir"), "{message}");
    assert!(message.contains("aside"), "{message}");
    let (now, later): (Vec<&str>, Vec<&str>) =
        commands(message).into_iter().partition(|command| command.starts_with("rusd "));
    assert!(!now.is_empty(), "{message}");
    for command in now {
        execute(cluster, member, others, command).await;
    }
    let _ = fs::remove_dir_all(&cluster.members[member].data_dir);
    cluster.start(member);
    cluster.wait_ready(member).await;
    for command in later {
        execute(cluster, member, others, command).await;
    }
}
