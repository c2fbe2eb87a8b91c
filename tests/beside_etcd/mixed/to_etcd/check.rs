//! `--check` of a running member succeeds only if it has seen everything.

use super::directory::use_wal_dir;
use super::{expect, to_etcd};
use crate::mixed::harness::Etcd;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{QUICK, add_with_retry, newcomer, start_joining};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make check ONLY=mixed"]
async fn an_incomplete_check_fails() {
    let mut cluster = Cluster::prepare(1, &[&QUICK[..], &["--max-learners=2"]].concat());
    use_wal_dir(&mut cluster);
    cluster.start_all();
    cluster.wait_all().await;
    let learner = newcomer(&mut cluster, &QUICK);
    add_with_retry(&cluster, 0, learner, true).await;
    start_joining(&mut cluster, learner, &[0]);
    cluster.wait_all().await;
    let other = Cluster::running(1, &QUICK).await;
    let check = |flags: &[&str]| to_etcd(&cluster, 0, Etcd::V3_7, &[&["--check"], flags].concat());
    let [voter, learner, foreign] = [&cluster.members[0], &cluster.members[1], &other.members[0]]
        .map(|member| format!("--endpoints={}", member.client_url()));
    expect(&check(&[]), 0, "Nothing stands in the way");
    // A learner has a leader, but serves no member list.
    expect(&check(&[&learner]), 1, "the member list could not be checked");
    expect(&check(&[&foreign]), 1, "does not list this member");
    expect(&check(&[&voter, "--data-dir="]), 1, "no member's flags and directories were checked");
    expect(&check(&["--wal-dir="]), 1, "ran with --wal-dir=");
    expect(&check(&["--version=3.5"]), 1, "rejects --max-learners");
}
