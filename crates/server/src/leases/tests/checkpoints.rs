//! A checkpoint never makes a lease expire before its TTL.

use super::*;

#[tokio::test(start_paused = true)]
async fn each_lease_is_cleared_of_its_own_checkpoint() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 1000);
    after(10.0).await;
    fixture.grant(8, 1000);
    let remaining = |id| fixture.cluster.leases.lock()[&id].remaining_ttl_secs;
    while fixture.cluster.log.lock().len() < 2 {
        after(0.001).await;
    }
    assert!(remaining(7) > 0 && remaining(8) == 0, "the second checkpoint is in flight");
    assert_eq!(fixture.renew_all(vec![7, 8]).await.expect("leads"), [1000, 1000]);
    assert_eq!((remaining(7), remaining(8)), (0, 0), "the next leader must find no checkpoints");
    fixture.cluster.lead(2);
    let asked = fixture.leases.time_to_live(8, false).await.expect("leads").expect("exists");
    assert!(asked.ttl_secs >= 1000, "{asked:?}");
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_with_an_unknown_outcome_is_cleared() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 1000);
    fixture.cluster.stuck.store(true, Ordering::SeqCst);
    after(301.0).await;
    assert!(fixture.renew(7).await.is_err(), "the possible checkpoint is not cleared yet");
    fixture.cluster.stuck.store(false, Ordering::SeqCst);
    let lost = std::mem::take(&mut *fixture.cluster.lost.lock());
    lost.iter().for_each(|late| drop(fixture.cluster.apply(late)));
    assert_eq!(fixture.renew(7).await.expect("leads"), 1000);
    assert_eq!(fixture.cluster.leases.lock()[&7].remaining_ttl_secs, 0);
}

/// The old leader loses its term right after the checkpoint, so it cannot clear it.
#[tokio::test(start_paused = true)]
async fn a_final_checkpoint_does_not_shorten_a_later_grant_of_the_id() {
    for imported in [false, true] {
        let cluster = Arc::new(Cluster::default());
        let _ = cluster.grant(7, 5);
        if imported {
            cluster.leases.lock().get_mut(&7).expect("granted").granted = 0;
        }
        cluster.lead(1);
        let fixture = Fixture::new(cluster);
        after(0.1).await;
        assert_eq!(fixture.renew(7).await.expect("leads"), 5);
        after(0.3).await;
        futures::join!(fixture.leases.checkpoint_all(), async {
            after(0.005).await;
            assert_eq!(
                fixture.cluster.in_flight.load(Ordering::SeqCst),
                1,
                "the checkpoint is in flight"
            );
            fixture.grant(7, 600);
            fixture.cluster.lead(2);
        });
        after(599.0).await;
        assert!(fixture.cluster.alive(7), "imported: {imported}");
        after(4.0).await;
        assert!(!fixture.cluster.alive(7));
    }
}

/// Members on older releases would store it with the next lease of that id.
#[tokio::test(start_paused = true)]
async fn a_revoked_lease_gets_no_checkpoint() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    after(1.0).await;
    fixture.cluster.leases.lock().remove(&7);
    fixture.leases.checkpoint_all().await;
    assert_eq!(*fixture.cluster.log.lock(), []);
}

#[tokio::test(start_paused = true)]
async fn a_lease_lives_its_ttl_whatever_the_election_timeouts_of_its_leaders() {
    let timeouts = [100, 1000, 8000, 50_000].map(Duration::from_millis);
    for (before, then) in
        timeouts.into_iter().flat_map(|before| timeouts.map(|then| (before, then)))
    {
        let cluster = Arc::new(Cluster::default());
        cluster.lead(1);
        let first = Fixture::with_election_timeout(cluster.clone(), before);
        first.grant(7, 20);
        after(3.0).await;
        first.leases.checkpoint_all().await;
        drop(first);
        assert!(cluster.leases.lock()[&7].remaining_ttl_secs > 0);
        cluster.lead(2);
        let _second = Fixture::with_election_timeout(cluster.clone(), then);
        after(16.95).await;
        assert!(cluster.alive(7), "from {before:?} to {then:?}");
        after(then.as_secs_f64() + 2.0).await;
        assert!(!cluster.alive(7), "from {before:?} to {then:?}");
    }
}

/// The keep-alive comes in time, while the checkpoint is in flight or after it is applied.
#[tokio::test(start_paused = true)]
async fn a_lease_does_not_expire_while_its_keep_alive_waits_for_a_slow_log() {
    for checkpoint_secs in [0, 3] {
        let fixture = Fixture::leading();
        *fixture.cluster.backlog.lock() = Duration::from_secs(checkpoint_secs);
        fixture.grant(7, 5);
        after(4.2).await;
        *fixture.cluster.backlog.lock() = Duration::from_secs(3);
        assert_eq!(fixture.renew(7).await.ok(), Some(5), "a checkpoint of {checkpoint_secs} s");
    }
}
