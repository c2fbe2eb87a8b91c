//! States of a migration that the manual's steps alone don't reach.

use super::{
    client, expect, stand_by, start_etcd, switch, take_over, to_etcd, wait_all_while_writing,
    wait_for,
};
use crate::mixed::harness::Etcd;
use rusd::pb::etcdserverpb::{AuthenticateRequest, RangeRequest};
use rusd_etcdfiles::wal::write::{FIRST_SEGMENT, Writer};
use rusd_etcdfiles::wal::{Entry, HardState, Log, Snapshot};
use rusd_storage::cluster::IMPORTS_BEGIN;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{QUICK, ctl, grow, retry, wait_equal};
use std::fs::{self, File};
use std::path::Path;

for_each_version!(long:
    stale_members_do_not_win_the_election,
    a_member_that_missed_the_leader_of_rusd_follows,
    votes_cast_as_rusd_are_kept,
    an_interrupted_takeover_is_ended,
    a_conversion_of_an_earlier_release_is_corrected,
);

async fn etcd_cluster(etcd: Etcd, count: usize) -> Cluster {
    let mut cluster = Cluster::prepare(count, &[&QUICK[..], &["--bcrypt-cost=4"]].concat());
    for member in 0..count {
        start_etcd(&mut cluster, member, etcd);
    }
    cluster.wait_all().await;
    cluster.make_leader(count - 1).await;
    put(&cluster, 0, "early").await;
    cluster
}

async fn put(cluster: &Cluster, member: usize, value: &str) {
    let client = cluster.client(member);
    retry("a write", || client.put("k", value)).await;
}

async fn assert_value(cluster: &Cluster, members: &[usize], value: &str) {
    for member in members {
        let client = cluster.client(*member);
        assert_eq!(retry("a read", || client.get("k")).await, Some(value.into()), "m{member}");
    }
    wait_equal(cluster, members).await;
}

/// Only one member of the new quorum has the last write.
async fn stale_members_do_not_win_the_election(etcd: Etcd) {
    let mut cluster = etcd_cluster(etcd, 5).await;
    take_over(&mut cluster, &[0, 1]).await;
    put(&cluster, 4, "late").await;
    for member in [4, 3, 1, 0] {
        cluster.kill(member);
    }
    fs::remove_dir_all(cluster.members[0].data_dir.join("member.etcd")).expect("it was kept");
    for member in [0, 1] {
        switch(&mut cluster, member, etcd);
    }
    assert_value(&cluster, &[0, 1, 2], "late").await;
}

/// Another member has joined meanwhile, and a client has a token of rusd.
async fn a_member_that_missed_the_leader_of_rusd_follows(etcd: Etcd) {
    let mut cluster = etcd_cluster(etcd, 3).await;
    let others = [stand_by(&cluster, 1).await, stand_by(&cluster, 2).await];
    take_over(&mut cluster, &[0]).await;
    cluster.kill(0);
    for (member, process) in (1..).zip(others) {
        cluster.members[member].process = Some(process);
    }
    cluster.wait_all().await;
    let mut all = vec![0, 1, 2];
    // The cluster keeps its version while a member is down, and no rusd can join one of 3.5.
    if etcd != Etcd::V3_5 {
        let joined = grow(&mut cluster, 1, &QUICK, &all).await;
        all.insert(1, joined);
    }
    put(&cluster, all[1], "late").await;
    expect(&ctl(&cluster, &[1], &["user", "add", "root:secret"]), 0, "created");
    expect(&ctl(&cluster, &[1], &["auth", "enable"]), 0, "Enabled");
    let login = AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let login = client(&cluster, 1).auth.authenticate(login).await.expect("a token");
    for member in all.iter().copied() {
        cluster.kill(member);
        switch(&mut cluster, member, etcd);
    }
    wait_all_while_writing(&cluster, 1).await;
    for member in 0..all.len() {
        // Only this response makes a client log in again. A timeout would not.
        let mut read = tonic::Request::new(RangeRequest { key: "k".into(), ..Default::default() });
        read.metadata_mut().insert("token", login.get_ref().token.parse().expect("ASCII"));
        let refusal = cluster.client(member).kv.range(read).await.expect_err("an old token");
        assert_eq!(refusal.code(), tonic::Code::Unauthenticated);
    }
    expect(&ctl(&cluster, &[1], &["--user=root:secret", "auth", "disable"]), 0, "Disabled");
    assert_value(&cluster, &all, "late").await;
}

async fn votes_cast_as_rusd_are_kept(etcd: Etcd) {
    let mut cluster = etcd_cluster(etcd, 3).await;
    cluster.members[0].flags.push("--pre-vote=false".into());
    take_over(&mut cluster, &[0]).await;
    put(&cluster, 2, "late").await;
    let data_dir = cluster.members[0].data_dir.clone();
    let before = Log::open(&data_dir.join("member.etcd/wal")).expect("a WAL");
    // A member without a quorum shows its term only on disk.
    for attempt in 0.. {
        wait_for(cluster.members[0].process(), "waiting for a quorum").await;
        cluster.kill(0);
        let store = rusd_storage::raft::inspect(&data_dir.join("member"), None, 1 << 20);
        if store.expect("a store").term_and_vote().0 > before.state().term {
            break;
        }
        assert!(attempt < 10, "it never campaigns");
        cluster.start(0);
    }
    expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "Converted");
    let after = Log::open(&data_dir.join("member/wal")).expect("a WAL");
    assert!(after.state().term > before.state().term);
    assert_eq!(after.state().vote, before.owner().member);
    assert_eq!(after.indexes().end, before.indexes().end);
    start_etcd(&mut cluster, 0, etcd);
    assert_value(&cluster, &[0, 1, 2], "late").await;
}

async fn an_interrupted_takeover_is_ended(etcd: Etcd) {
    let mut cluster = etcd_cluster(etcd, 3).await;
    let [member, staged, original, aside] = ["member", "member.new", "member.etcd", "aside"]
        .map(|name| cluster.members[0].data_dir.join(name));
    let waiting = stand_by(&cluster, 0).await;
    for flags in [&[][..], &["--check"]] {
        expect(&to_etcd(&cluster, 0, etcd, flags), 1, "is in use");
    }
    drop(waiting);
    expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "holds etcd's data already");
    assert!(!staged.exists());
    for state in ["before the renames", "between them", "a placeholder", "an empty etcd"] {
        take_over(&mut cluster, &[0]).await;
        cluster.kill(0);
        put(&cluster, 2, state).await;
        fs::rename(&member, &staged).expect("renamed");
        match state {
            "before the renames" => fs::rename(&original, &member).expect("renamed"),
            "a placeholder" => fs::write(&member, "").expect("written"),
            "an empty etcd" => {
                start_etcd(&mut cluster, 0, etcd);
                let is_created = || member.join("snap/db").exists();
                eventually("a database", || async { is_created().then_some(()) }).await;
                cluster.kill(0);
                for flags in [&[][..], &["--check"]] {
                    expect(&to_etcd(&cluster, 0, etcd, flags), 1, "move the second aside");
                }
                fs::rename(&member, &aside).expect("renamed");
            }
            _ => {}
        }
        expect(&to_etcd(&cluster, 0, etcd, &["--check"]), 0, "Nothing stands in the way");
        expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "etcd");
        assert!(!staged.exists(), "{state}");
        start_etcd(&mut cluster, 0, etcd);
        assert_value(&cluster, &[0, 1, 2], state).await;
    }
}

/// Gives a converted member the WAL and the receipt that earlier releases wrote.
fn add_offset(member: &Path) {
    let log = Log::open(&member.join("wal")).expect("a WAL");
    let index = log.snapshot().index + IMPORTS_BEGIN;
    let snapshot = Snapshot { index, ..log.snapshot().clone() };
    let file = File::create(member.join("shifted")).expect("a file");
    let mut writer = Writer::new(file, log.owner(), &snapshot).expect("written");
    for entry in log.entries(0).map(|entry| entry.expect("an entry")) {
        writer.entry(&Entry { index: entry.index + IMPORTS_BEGIN, ..entry }).expect("written");
    }
    writer.finish(HardState { commit: index, ..log.state() }).expect("written");
    fs::rename(member.join("shifted"), member.join("wal").join(FIRST_SEGMENT)).expect("renamed");
    let path = member.join("FROM-RUSD");
    let mut receipt: serde_json::Map<_, _> =
        serde_json::from_slice(&fs::read(&path).expect("a receipt")).expect("JSON");
    receipt.remove("is_numbering_chosen");
    receipt["last"][1] = (log.indexes().end - 1 + IMPORTS_BEGIN).into();
    fs::write(path, serde_json::to_vec(&receipt).expect("JSON")).expect("written");
}

async fn a_conversion_of_an_earlier_release_is_corrected(etcd: Etcd) {
    let mut cluster = etcd_cluster(etcd, 3).await;
    take_over(&mut cluster, &[0]).await;
    put(&cluster, 2, "late").await;
    cluster.kill(2);
    cluster.kill(0);
    expect(&to_etcd(&cluster, 0, etcd, &[]), 0, "Converted");
    let [member, kept, aside] =
        ["member", "member.rusd", "aside"].map(|name| cluster.members[0].data_dir.join(name));
    add_offset(&member);
    expect(&to_etcd(&cluster, 0, etcd, &["--check"]), 1, "can overwrite the writes");
    fs::rename(&kept, &aside).expect("renamed");
    expect(&to_etcd(&cluster, 0, etcd, &[]), 1, "cannot be corrected");
    fs::rename(&aside, &kept).expect("renamed");
    switch(&mut cluster, 0, etcd);
    assert_value(&cluster, &[0, 1], "late").await;
}
