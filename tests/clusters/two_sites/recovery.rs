//! Joins, restores and promotions.

use super::Sites;
use crate::backup::store::{Store, wait_metric};
use crate::restored::restore_with;
use rusd_testkit::eventually;
use rusd_testkit::operator::{QUICK, members, newcomer, retry, start_joining};

#[tokio::test(flavor = "multi_thread")]
async fn members_that_are_added_together_start_in_any_order_beside_a_silent_one() {
    let mut sites = Sites::start(0, &[]).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("it is bound");
    for member in 1..=2 {
        newcomer(&mut sites.cluster, &QUICK);
        let url = sites.cluster.members[member].peer_url();
        sites.run(&[0], &format!("add m{member} --standby --wait=false --peer-urls={url}"));
    }
    sites.run(&[0], &format!("add silent --standby --wait=false --peer-urls=http://{address}"));
    // The second one knows only a standby.
    for (member, peer) in [(2, 0), (1, 2)] {
        start_joining(&mut sites.cluster, member, &[peer]);
        assert!(sites.cluster.wait_ready_or_exit(member).await, "{}", sites.cluster.log(member));
    }
    sites.replicate("joined", [1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_gives_no_standby_a_vote() {
    let mut sites = Sites::start(2, &[]).await;
    let file = sites.cluster.root().join("saved.db");
    sites.run(&[1], &format!("ctl snapshot save {}", file.display()));
    (0..3).for_each(|member| sites.cluster.kill(member));
    let refused = restore_with(&sites.cluster, 1, &[], &file, &[]);
    assert!(refused.stderr.contains("this host is a standby"), "{refused:#?}");
    assert_eq!(restore_with(&sites.cluster, 0, &[], &file, &[]).code, Some(0));
    sites.cluster.start(0);
    sites.put(0, "k", "restored").await;
    assert_eq!(members(&sites.client(0)).await.expect("a list").len(), 1);
}

/// The lost site has uploaded one entry that the standby never got.
#[tokio::test(flavor = "multi_thread")]
async fn a_promotion_begins_a_timeline_of_the_backup() {
    let store = Store::local();
    let flags = store.flags();
    let mut sites = Sites::start(1, &Vec::from_iter(flags.iter().map(String::as_str))).await;
    wait_metric(&sites.cluster, 1, "rusd_backup_upload_age_seconds", |_| true).await;
    sites.set_links(false);
    store.wait_uploaded(1, sites.put(0, "lost", "").await).await;
    sites.cluster.kill(0);
    sites.run(&[1], "promote --yes");
    let revision = sites.put(1, "new", "").await;
    let timeline = store.wait_uploaded(2, revision).await;
    let file = store.path("restored.db");
    let timeline = format!("--timeline={}", timeline["id"].as_str().expect("an id"));
    store.output(&["restore", "URL", &timeline, &format!("--output={}", file.display())]);
    let keys = store.output(&["snapshot", "get", &file.to_string_lossy(), "--prefix="]);
    assert!(keys.contains("new") && !keys.contains("lost"), "{keys}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_promotions_from_one_point_issue_different_revisions() {
    let mut sites = Sites::start(3, &[]).await;
    (0..4).for_each(|member| sites.cluster.kill(member));
    let mut seen = 0;
    for (member, more) in [(1, "m2,m3"), (2, "m1,m3"), (3, "m1,m2 --bump-revision=1000")] {
        sites.cluster.start(member);
        sites.wait_serving(member).await;
        sites.run(&[member], &format!("promote --yes --without={more}"));
        let first = sites.put(member, "k", "new").await;
        assert!(if member == 3 { first == 1003 } else { first > seen + 1 }, "{first} after {seen}");
        seen = sites.put(member, "k", "last").await;
        sites.cluster.kill(member);
    }
}

/// m2 is down while `missed_writes` are made and m0 becomes the only voter. Then m0 is lost, and m2
/// returns.
async fn after_a_missed_switch(missed_writes: usize) -> Sites {
    let mut sites = Sites::start(2, &[]).await;
    for member in [1, 2] {
        sites.set_role(member, false).await;
    }
    sites.replicate("three voters", [1, 2]).await;
    sites.cluster.make_leader(0).await;
    sites.cluster.terminate(2).await;
    for _ in 0..missed_writes {
        sites.put(0, "k", "missed").await;
    }
    for member in [2, 1] {
        sites.set_role(member, true).await;
    }
    sites.replicate("one voter", [1]).await;
    sites.cluster.kill(0);
    sites.cluster.start(2);
    sites
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_slept_through_a_switch_is_promoted_with_its_site() {
    let sites = after_a_missed_switch(0).await;
    let status = retry("its status", || async { sites.cluster.client(2).status().await }).await;
    assert!(status.is_learner);
    assert!(sites.run(&[1, 2], "promote --yes").contains("m2 is a voter"));
    let read = retry("a read", || async { sites.client(2).get("k").await }).await;
    assert_eq!(read.as_deref(), Some(&b"one voter"[..]));
}

/// The peer that has told it of the switch is lost too, and had a much longer log.
#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_voter_forgets_that_it_was_listed_as_a_standby() {
    let mut sites = after_a_missed_switch(50).await;
    let status = || async { sites.cluster.client(2).status().await.ok() };
    eventually("its role", || async { status().await.filter(|it| it.is_learner) }).await;
    sites.cluster.kill(1);
    sites.run(&[2], "promote --yes");
    sites.put(2, "k", "promoted").await;
}

/// The standbys reach the voter only through the connections that it has opened. Those stay open
/// when it hangs, and the first step of the promotion writes to them.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_sends_nothing_does_not_prevent_a_promotion() {
    let mut sites = Sites::start(2, &[]).await;
    sites.relays[0].is_up.send_replace(false);
    sites.replicate("through a tunnel", [1, 2]).await;
    sites.cluster.stop(0);
    sites.run(&[1], "promote --yes");
    for member in [1, 2] {
        sites.put(member, "k", "promoted").await;
        let log = sites.cluster.log(member);
        assert!(!log.contains("history conflict"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_member_never_advises_moving_its_own_data() {
    let sites = Sites::start(1, &[]).await;
    sites.set_links(false);
    sites.run(&[1], "promote --yes");
    sites.set_links(true);
    let log = eventually("the conflict", || async {
        Some(sites.cluster.log(1)).filter(|log| log.contains("history conflict"))
    })
    .await;
    assert!(log.contains("rusd rejoin --standby") && !log.contains("stop this member"), "{log}");
}
