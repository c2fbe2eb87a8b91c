//! Leases under quorum loss, leader changes and leader crashes.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_new_leader_extends_by_an_election_timeout() {
    let fixture = Fixture::new(Arc::new(Cluster::default()));
    fixture.grant(7, 5);
    after(100.1).await;
    fixture.cluster.lead(2);
    after(6.3).await;
    assert!(
        fixture.cluster.alive(7),
        "its first tick is up to half a second away, then come 5 s and 1 s"
    );
    after(1.0).await;
    assert!(!fixture.cluster.alive(7));
    assert_eq!(fixture.cluster.log.lock()[0].0, 2);
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_proposes_nothing() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    after(3.0).await;
    fixture.cluster.depose();
    after(20.0).await;
    assert!(fixture.cluster.alive(7) && fixture.cluster.log.lock().is_empty());
    fixture.cluster.lead(3);
    after(1.0).await;
    assert_eq!(fixture.renew(7).await.expect("leads again"), 5);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_spreads_mass_expiry() {
    let cluster = Arc::new(Cluster::default());
    for id in 1..=30_000 {
        let _ = cluster.grant(id, 5);
    }
    let fixture = Fixture::new(cluster);
    fixture.cluster.lead(1);
    assert!(fixture.leases.by_remaining().is_some_and(|ids| ids.len() == 30_000));
    let clock = fixture.leases.clock.lock();
    let mut ends: Vec<Instant> = clock.leases.values().map(|deadline| deadline.at).collect();
    ends.sort_unstable();
    assert!(ends[0] >= Instant::now() + Duration::from_secs(6));
    assert!(
        ends.windows(15_002).all(|window| window[15_001] - window[0] >= Duration::from_secs(1))
    );
    assert!(ends[29_999] - ends[0] <= Duration::from_secs(2));
}

/// While the leader's disk hangs, the other members and lease time move on.
#[tokio::test(start_paused = true)]
async fn a_leader_that_applies_nothing_renews_what_it_knows() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    fixture.cluster.behind.store(true, Ordering::SeqCst);
    for _ in 0..5 {
        after(2.0).await;
        assert_eq!(fixture.renew(7).await.expect("leads"), 5);
    }
    assert!(fixture.cluster.alive(7));
    let unknown = tokio::time::timeout(Duration::from_secs(3), fixture.renew(8)).await;
    assert!(unknown.is_err(), "its grant may be unapplied");
    fixture.cluster.behind.store(false, Ordering::SeqCst);
    assert_eq!(fixture.renew(8).await.expect("leads"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_lease_expires_despite_repeated_quorum_loss() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    for _ in 0..3 {
        after(2.4).await;
        fixture.cluster.set_quorum(false);
        after(0.6).await;
        fixture.cluster.set_quorum(true);
    }
    assert!(!fixture.cluster.alive(7), "not renewed for 9 s");
}

#[tokio::test(start_paused = true)]
async fn time_without_a_quorum_does_not_count() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    after(2.0).await;
    fixture.cluster.set_quorum(false);
    after(60.0).await;
    assert!(matches!(fixture.renew(7).await, Err(Error::NotLeader)), "it couldn't be renewed");
    // Still applied: it was accepted before the quorum was lost.
    fixture.grant(8, 5);
    after(0.1).await;
    fixture.cluster.set_quorum(true);
    after(2.0).await;
    assert!(fixture.cluster.alive(7) && fixture.cluster.alive(8));
    assert_eq!(fixture.renew(8).await.expect("leads"), 5);
    after(2.0).await;
    assert!(!fixture.cluster.alive(7) && fixture.cluster.alive(8));
}

#[tokio::test(start_paused = true)]
async fn a_stale_term_is_ignored() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.cluster.lead(3);
    fixture.grant(7, 5);
    let mut clock = fixture.leases.clock.lock();
    for late in [
        Term { number: 1, ours: true },
        Term { number: 2, ours: false },
        Term { number: 3, ours: false },
    ] {
        assert!(!clock.enter_term(late));
    }
    assert_eq!((clock.term(), clock.leases.len()), (Some(3), 1));
}

/// Old-term revokes that are in the log are applied before the new leader's first entry, and so
/// before any renewal. Queued ones are dropped with the old term.
#[tokio::test(start_paused = true)]
async fn a_new_term_forgets_what_an_old_one_decided() {
    let fixture = Fixture::leading();
    after(0.1).await;
    let count = REVOKES_IN_FLIGHT as i64 + 24;
    (0..count).for_each(|id| fixture.grant(id + 1, 2));
    fixture.cluster.stuck.store(true, Ordering::SeqCst);
    after(2.405).await;
    fixture.cluster.depose();
    after(0.3).await;
    let before = std::mem::take(&mut *fixture.cluster.lost.lock());
    let revokes = before
        .iter()
        .filter(|command| matches!(command, proposal::Command::LeaseExpire(_)))
        .count();
    assert_eq!(revokes, REVOKES_IN_FLIGHT, "the others waited");
    before.iter().for_each(|revoke| drop(fixture.cluster.apply(revoke)));
    fixture.cluster.stuck.store(false, Ordering::SeqCst);
    fixture.cluster.lead(3);
    for id in 1..=count {
        let ttl_secs = fixture.renew(id).await.expect("leads");
        assert_eq!(ttl_secs > 0, fixture.cluster.alive(id), "lease {id}");
    }
    after(1.9).await;
    assert_eq!(fixture.cluster.leases.lock().len(), 24);
    after(0.7).await;
    assert_eq!(fixture.cluster.leases.lock().len(), 0);
}

/// A member that restarts repeatedly, or frequent leader changes.
#[tokio::test(start_paused = true)]
async fn an_idle_lease_expires_despite_repeated_leader_changes() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 8);
    for term in 2..7 {
        after(3.0).await;
        fixture.leases.checkpoint_all().await;
        fixture.cluster.lead(term);
    }
    assert!(!fixture.cluster.alive(7), "15 seconds are over");
}

/// A crashing leader writes no final checkpoint, so periodic ones must cover it.
#[tokio::test(start_paused = true)]
async fn a_crash_barely_extends_an_idle_lease() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 60);
    after(55.0).await;
    fixture.cluster.lead(2);
    after(1.0).await;
    let left = fixture.left(7).await;
    assert!(
        (5..=5 + 12 + 2).contains(&left),
        "{left} s left of 5: one interval more, and what rounding adds"
    );
}

/// A keep-alive arrives while a checkpoint is in flight or in the log. The renewal must also hold
/// under the next leader.
#[tokio::test(start_paused = true)]
async fn no_acknowledged_keep_alive_is_undone_by_a_checkpoint() {
    for millis in 0..30 {
        let fixture = Fixture::leading();
        after(0.1).await;
        (0..10).for_each(|id| fixture.grant(id + 1, 10));
        after(5.0).await;
        let renewed = async {
            after(f64::from(millis) / 1000.0).await;
            fixture.renew_all((1..=10).collect()).await.expect("leads")
        };
        let (ttls, ()) = futures::join!(renewed, fixture.leases.checkpoint_all());
        assert_eq!(ttls, [10; 10]);
        fixture.cluster.lead(2);
        after(9.9).await;
        assert_eq!(
            fixture.cluster.leases.lock().len(),
            10,
            "renewed {millis} ms after the leader began to leave"
        );
    }
}

/// Each leader crashes before the lease has been idle long enough for a regular checkpoint.
#[tokio::test(start_paused = true)]
async fn an_idle_lease_expires_despite_repeated_leader_crashes() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 30);
    for term in 2..20 {
        after(10.0).await;
        fixture.cluster.lead(term);
    }
    assert!(!fixture.cluster.alive(7), "three minutes are over");
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_does_not_apply_to_a_reused_id() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 100);
    while fixture.cluster.log.lock().is_empty() {
        after(0.001).await;
    }
    // The entry is in flight.
    fixture.grant(7, 100);
    after(1.0).await;
    assert_eq!(fixture.cluster.leases.lock()[&7].remaining_ttl_secs, 0);
}
