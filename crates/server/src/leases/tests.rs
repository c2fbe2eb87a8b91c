//! Tests the lease clock's guarantees, with tokio's paused time and a simulated log.

mod checkpoints;
mod leaders;

use super::*;
use rusd_storage::Rejection;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

const ELECTION: Duration = Duration::from_secs(1);

/// Fake state, leadership and log.
#[derive(Default)]
struct Cluster {
    leases: Mutex<BTreeMap<i64, state::Lease>>,
    /// Number of grants so far.
    grants: AtomicU64,
    term: Mutex<Term>,
    /// No quorum: new proposals are rejected, and earlier ones are applied later.
    no_quorum: AtomicBool,
    /// (term, command) as proposed.
    log: Mutex<Vec<(u64, proposal::Command)>>,
    /// Proposals time out; they are in the log but not applied.
    stuck: AtomicBool,
    lost: Mutex<Vec<proposal::Command>>,
    /// Proposals are rejected with `TooManyRequests`.
    busy: AtomicBool,
    /// What each proposal takes beyond the usual.
    backlog: Mutex<Duration>,
    /// The cluster has a single member.
    alone: AtomicBool,
    /// One member runs an older release.
    old_member: AtomicBool,
    /// Local apply is stalled.
    behind: AtomicBool,
    confirmed: AtomicUsize,
    in_flight: AtomicUsize,
    in_flight_max: AtomicUsize,
}

impl Cluster {
    fn grant(&self, id: i64, ttl_secs: i64) -> ApplyResult {
        let granted = self.grants.fetch_add(1, Ordering::SeqCst) + 1;
        self.leases
            .lock()
            .insert(id, state::Lease { id, ttl_secs, remaining_ttl_secs: 0, granted });
        Ok(Response::LeaseGrant { revision: 1, id, ttl_secs, granted })
    }
    fn lead(&self, term: u64) {
        *self.term.lock() = Term { number: term, ours: true };
    }
    /// Another member becomes the leader.
    fn depose(&self) {
        let mut term = self.term.lock();
        *term = Term { number: term.number + 1, ours: false };
    }
    fn set_quorum(&self, quorum: bool) {
        self.no_quorum.store(!quorum, Ordering::SeqCst);
    }
    fn alive(&self, id: i64) -> bool {
        self.leases.lock().contains_key(&id)
    }
    fn apply(&self, command: &proposal::Command) -> Result<Response, Error> {
        let mut leases = self.leases.lock();
        match command {
            proposal::Command::LeaseRevoke(revoke) => {
                leases.remove(&revoke.id).ok_or(Rejection::LeaseNotFound)?;
            }
            proposal::Command::LeaseExpire(expire) => {
                let meant = |lease: &state::Lease| lease.granted <= expire.granted;
                leases.get(&expire.id).copied().filter(meant).ok_or(Rejection::LeaseNotFound)?;
                leases.remove(&expire.id);
            }
            proposal::Command::LeaseCheckpoint(checkpoint) => {
                for item in &checkpoint.items {
                    let mut lessor = rusd_storage::lessor::Lessor::default();
                    leases.get(&item.id).into_iter().for_each(|lease| lessor.upsert(*lease));
                    leases.extend(
                        lessor
                            .checkpoint(item.id, item.granted, item.remaining_ttl_secs)
                            .map(|lease| (lease.id, lease)),
                    );
                }
            }
            other => panic!("unexpected {other:?}"),
        }
        Ok(Response::Empty { revision: 1 })
    }
}

impl LeaseState for Cluster {
    fn leases(&self) -> Vec<state::Lease> {
        self.leases.lock().values().copied().collect()
    }
    fn lease(&self, id: i64, _: bool) -> Option<(state::Lease, Vec<bytes::Bytes>)> {
        self.leases.lock().get(&id).map(|lease| (*lease, Vec::new()))
    }
    fn applied_index(&self) -> u64 {
        self.grants.load(Ordering::SeqCst)
    }
}

impl Leadership for Cluster {
    fn term(&self) -> Term {
        *self.term.lock()
    }
    fn has_quorum(&self, term: u64) -> bool {
        self.term() == Term { number: term, ours: true } && !self.no_quorum.load(Ordering::SeqCst)
    }
    fn single_member_term(&self) -> Option<u64> {
        self.leader_term().filter(|_| self.alone.load(Ordering::SeqCst))
    }
    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.confirmed.fetch_add(1, Ordering::SeqCst);
        Box::pin(async { self.leader_term().map(|_| ()).ok_or(Error::NotLeader) })
    }
    fn catch_up(&self, apply_timeout: Option<Duration>) -> BoxFuture<'_, Result<(), Error>> {
        if !self.behind.load(Ordering::SeqCst) {
            return self.confirm();
        }
        Box::pin(async move {
            tokio::time::sleep(apply_timeout.unwrap_or(Duration::MAX)).await;
            Err(Error::TimeoutApplied)
        })
    }
    fn all_support_grant_index(&self) -> bool {
        !self.old_member.load(Ordering::SeqCst)
    }
    fn submit_in_term(
        &self,
        command: proposal::Command,
        term: u64,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            self.log.lock().push((term, command.clone()));
            if self.leader_term() != Some(term) {
                return Err(Error::NotLeader);
            }
            if self.busy.load(Ordering::SeqCst) {
                return Err(Error::TooManyRequests);
            }
            let now = self.in_flight.fetch_add(1, Ordering::SeqCst) + 1;
            self.in_flight_max.fetch_max(now, Ordering::SeqCst);
            let backlog = *self.backlog.lock();
            tokio::time::sleep(Duration::from_millis(10) + backlog).await;
            self.in_flight.fetch_sub(1, Ordering::SeqCst);
            while self.no_quorum.load(Ordering::SeqCst) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            if self.stuck.load(Ordering::SeqCst) {
                self.lost.lock().push(command);
                return Err(Error::Timeout);
            }
            self.apply(&command)
        })
    }
}

struct Fixture {
    cluster: Arc<Cluster>,
    leases: Arc<Leases>,
    cancel: CancellationToken,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

impl Fixture {
    fn new(cluster: Arc<Cluster>) -> Self {
        Self::with_election_timeout(cluster, ELECTION)
    }
    fn with_election_timeout(cluster: Arc<Cluster>, timeout: Duration) -> Self {
        let leases = Leases::new(cluster.clone(), cluster.clone(), timeout, Duration::from_secs(7));
        let cancel = CancellationToken::new();
        tokio::spawn(leases.clone().run(cancel.clone()));
        Self { cluster, leases, cancel }
    }
    fn leading() -> Self {
        let cluster = Arc::new(Cluster::default());
        cluster.lead(1);
        Self::new(cluster)
    }
    fn grant(&self, id: i64, ttl_secs: i64) {
        self.leases.observe(&self.cluster.grant(id, ttl_secs));
    }
    async fn renew(&self, id: i64) -> Result<i64, Error> {
        Ok(self.renew_all(vec![id]).await?[0])
    }
    async fn renew_all(&self, ids: Vec<i64>) -> Result<Vec<i64>, Error> {
        Ok(self
            .leases
            .renew(ids, RenewWait::All)
            .await?
            .into_iter()
            .map(|ttl| ttl.expect("every lease has a result"))
            .collect())
    }
    async fn left(&self, id: i64) -> i64 {
        self.leases.time_to_live(id, false).await.expect("leads").expect("exists").ttl_secs
    }
}

async fn after(seconds: f64) {
    tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn a_lease_expires_at_its_deadline_and_not_before() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    after(4.9).await;
    assert!(fixture.cluster.alive(7));
    after(0.8).await;
    assert!(!fixture.cluster.alive(7));
    assert_eq!(fixture.renew(7).await.expect("leads"), 0);
    assert_eq!(fixture.leases.time_to_live(7, false).await.expect("leads"), None);
}

#[tokio::test(start_paused = true)]
async fn the_first_grant_of_a_term_is_not_extended() {
    let fixture = Fixture::new(Arc::new(Cluster::default()));
    after(0.1).await;
    fixture.cluster.lead(1);
    fixture.grant(7, 2);
    after(2.6).await;
    assert!(!fixture.cluster.alive(7), "two seconds and a tick are over");
}

#[tokio::test(start_paused = true)]
async fn leases_are_listed_by_deadline() {
    let fixture = Fixture::leading();
    after(0.1).await;
    for (id, ttl_secs) in [(1, 30), (2, 10), (3, 20)] {
        fixture.grant(id, ttl_secs);
    }
    // Revoked by a client: the clock is not notified.
    fixture.cluster.leases.lock().remove(&3);
    assert_eq!(fixture.leases.by_remaining(), Some(vec![2, 1]));
}

#[tokio::test(start_paused = true)]
async fn keep_alives_never_touch_the_log() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    for _ in 0..200 {
        after(3.0).await;
        assert_eq!(fixture.renew(7).await.expect("leads"), 5);
    }
    assert!(fixture.cluster.log.lock().is_empty());
    after(1.5).await;
    let asked = fixture.leases.time_to_live(7, false).await.expect("leads").expect("exists");
    assert_eq!((asked.ttl_secs, asked.granted_ttl_secs), (3, 5));
    assert!(fixture.leases.clock.lock().expiries.len() < 100, "stale heap entries are dropped");
}

#[tokio::test(start_paused = true)]
async fn a_single_member_renews_without_waiting() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    assert_eq!(fixture.leases.try_renew_now(7), None, "there may be a newer leader");
    fixture.cluster.alone.store(true, Ordering::SeqCst);
    for _ in 0..10 {
        after(3.0).await;
        assert_eq!(fixture.leases.try_renew_now(7), Some(5));
    }
    assert_eq!(fixture.leases.try_renew_now(8), Some(0), "no such lease");
    assert_eq!(fixture.cluster.confirmed.load(Ordering::SeqCst), 0);
    fixture.grant(9, 1000);
    fixture.cluster.leases.lock().get_mut(&9).expect("granted").remaining_ttl_secs = 700;
    fixture.cluster.lead(2);
    assert_eq!(fixture.leases.try_renew_now(9), None, "the clock isn't set for this term");
    after(1.0).await;
    assert_eq!(fixture.leases.try_renew_now(9), None, "it has a checkpoint");
    fixture.cluster.stuck.store(true, Ordering::SeqCst);
    after(8.0).await;
    assert_eq!(fixture.leases.try_renew_now(7), None, "it has expired");
}

#[tokio::test(start_paused = true)]
async fn a_follower_neither_expires_nor_renews() {
    let fixture = Fixture::new(Arc::new(Cluster::default()));
    fixture.grant(7, 2);
    after(100.0).await;
    assert!(fixture.cluster.alive(7));
    assert!(matches!(fixture.renew(7).await, Err(Error::NotLeader)));
    assert_eq!(fixture.leases.by_remaining(), None);
}

#[tokio::test(start_paused = true)]
async fn an_expired_lease_blocks_keep_alives_and_its_revoke_is_retried() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    fixture.cluster.stuck.store(true, Ordering::SeqCst);
    after(5.6).await;
    assert!(fixture.cluster.alive(7));
    assert!(matches!(fixture.renew(7).await, Err(Error::Timeout)), "never renewed once expired");
    fixture.cluster.stuck.store(false, Ordering::SeqCst);
    let renewed = fixture.renew(7).await.expect("leads");
    assert_eq!(renewed, 0);
    assert!(!fixture.cluster.alive(7));
    let log = fixture.cluster.log.lock();
    assert!(
        log.iter()
            .filter(|(_, command)| matches!(command, proposal::Command::LeaseExpire(_)))
            .count()
            <= 4
    );
}

#[tokio::test(start_paused = true)]
async fn mass_expiry_is_paced() {
    let fixture = Fixture::leading();
    after(0.1).await;
    for id in 1..=50_000 {
        fixture.grant(id, 5);
    }
    after(6.0).await;
    let left = fixture.cluster.leases.lock().len();
    assert!((28_000..50_000).contains(&left), "{left} left after a second");
    after(5.0).await;
    assert!(fixture.cluster.leases.lock().is_empty());
    assert!(fixture.cluster.in_flight_max.load(Ordering::SeqCst) <= REVOKES_IN_FLIGHT);
}

#[tokio::test(start_paused = true)]
async fn checkpoints_bound_what_leader_changes_add() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 1000);
    after(301.0).await;
    let remaining = |fixture: &Fixture| fixture.cluster.leases.lock()[&7].remaining_ttl_secs;
    assert_eq!(remaining(&fixture), 699, "a leader adds a second");
    // The next leader resumes from the checkpoint.
    fixture.cluster.lead(2);
    after(1.0).await;
    let asked = fixture.leases.time_to_live(7, false).await.expect("leads").expect("exists");
    assert!((699..=701).contains(&asked.ttl_secs), "{asked:?}");
    // A keep-alive clears the checkpoint before it is acknowledged.
    let before = fixture.cluster.log.lock().len();
    assert_eq!(fixture.renew(7).await.expect("leads"), 1000);
    assert_eq!((remaining(&fixture), fixture.cluster.log.lock().len()), (0, before + 1));
    assert_eq!(fixture.renew(7).await.expect("leads"), 1000);
    assert_eq!(fixture.cluster.log.lock().len(), before + 1, "only the first one");
}

#[tokio::test(start_paused = true)]
async fn unannounced_grants_and_foreign_revokes_are_noticed() {
    let fixture = Fixture::leading();
    after(0.1).await;
    let _ = fixture.cluster.grant(7, 5);
    fixture.grant(8, 500);
    after(11.0).await;
    assert!(!fixture.cluster.alive(7));
    fixture.cluster.leases.lock().remove(&8);
    after(6.0).await;
    assert!(fixture.leases.clock.lock().leases.is_empty());
}

#[tokio::test(start_paused = true)]
async fn batch_results_are_in_request_order() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(1, 10);
    fixture.grant(2, 20);
    assert_eq!(fixture.renew_all(vec![2, 9, 1, 2]).await.expect("leads"), [20, 0, 10, 20]);
    assert_eq!(fixture.cluster.confirmed.load(Ordering::SeqCst), 1);
    assert_eq!(fixture.leases.by_remaining(), Some(vec![1, 2]));
}

/// Many leases expire just before quorum is lost: some revokes are in the log by then, others are
/// queued.
#[tokio::test(start_paused = true)]
async fn no_acknowledged_keep_alive_is_followed_by_early_expiry() {
    for silence in [0.1, 0.4, 0.6, 1.3] {
        let fixture = Fixture::leading();
        after(0.1).await;
        (0..100).for_each(|id| fixture.grant(id + 1, 2));
        after(2.405).await;
        fixture.cluster.set_quorum(false);
        after(silence).await;
        fixture.cluster.set_quorum(true);
        let (mut acknowledged, mut asked) = (0, futures::stream::FuturesUnordered::new());
        for id in 1..=100 {
            let (fixture, begun) = (&fixture, Instant::now());
            asked.push(async move { (id, begun, fixture.renew(id).await.expect("leads")) });
        }
        while let Some((id, begun, ttl_secs)) = futures::StreamExt::next(&mut asked).await {
            if ttl_secs > 0 {
                acknowledged += 1;
                tokio::time::sleep_until(begun + Duration::from_millis(1990)).await;
                assert!(
                    fixture.cluster.alive(id),
                    "a TTL of {ttl_secs} s was acknowledged after {silence} s without a quorum"
                );
            }
        }
        assert_eq!(acknowledged, 0, "all had expired");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_revoke_is_proposed_again_soon() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 5);
    fixture.cluster.busy.store(true, Ordering::SeqCst);
    after(6.0).await;
    assert!(fixture.cluster.alive(7));
    let (renewed, ()) = futures::join!(fixture.renew(7), async {
        after(0.1).await;
        fixture.cluster.busy.store(false, Ordering::SeqCst);
    });
    assert_eq!(renewed.expect("leads"), 0, "it had expired");
    assert!(!fixture.cluster.alive(7));
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_reuses_an_expired_id_survives() {
    let fixture = Fixture::leading();
    after(0.1).await;
    (0..200).for_each(|id| fixture.grant(id + 1, 2));
    after(2.405).await;
    // A client revokes the leases and reuses their ids while the clock's own revokes are still
    // queued.
    for id in 1..=200 {
        if fixture.cluster.leases.lock().remove(&id).is_some() {
            fixture.grant(id, 60);
        }
    }
    let granted = fixture.cluster.leases.lock().len();
    after(30.0).await;
    // Sixteen revokes were in flight; they are applied after the grants.
    assert_eq!(fixture.cluster.leases.lock().len(), granted);
}

/// Followers forward keep-alives in batches. While one lease waits for its revoke, the other's
/// renewal must not go stale.
#[tokio::test(start_paused = true)]
async fn a_delayed_batch_is_renewed_again() {
    let fixture = Fixture::leading();
    after(0.1).await;
    fixture.grant(7, 2);
    after(1.8).await;
    fixture.grant(8, 2);
    fixture.cluster.stuck.store(true, Ordering::SeqCst);
    after(0.7).await;
    let (ttls, ()) = futures::join!(fixture.renew_all(vec![7, 8]), async {
        after(5.0).await;
        fixture.cluster.stuck.store(false, Ordering::SeqCst);
    });
    assert_eq!(ttls.expect("leads"), [0, 2]);
    let asked = fixture.leases.time_to_live(8, false).await.expect("leads").expect("exists");
    assert!(asked.ttl_secs >= 1, "the TTL counts from the response: {asked:?}");
}

/// No head-of-line blocking: neither within one batch, nor for a healthy lease while thousands
/// expire.
#[tokio::test(start_paused = true)]
async fn expired_leases_do_not_block_the_others() {
    let fixture = Fixture::leading();
    after(0.1).await;
    (0..3000).for_each(|id| fixture.grant(id + 10, 2));
    fixture.grant(7, 60);
    after(2.3).await;
    let late: Vec<i64> = (0..3000).map(|id| id + 10).collect();
    let soon = fixture
        .leases
        .renew([vec![7], late.clone()].concat(), RenewWait::Soon)
        .await
        .expect("leads");
    assert_eq!((soon[0], soon[1], soon[3000]), (Some(60), None, None));
    let begun = Instant::now();
    assert_eq!(
        fixture.leases.renew(vec![7, 10], RenewWait::First).await.expect("leads"),
        [Some(60), None]
    );
    assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
    let first = fixture.leases.renew(vec![10, 7], RenewWait::First).await.expect("leads");
    assert_eq!(first, [Some(0), Some(60)]);
    assert!(fixture.renew_all(late).await.expect("leads").iter().all(|ttl| *ttl == 0));
}

/// While a member runs an older release, a revoke applies to whichever lease has the id.
#[tokio::test(start_paused = true)]
async fn a_revoke_carries_its_grant_only_if_all_members_support_it() {
    for old in [false, true] {
        let fixture = Fixture::leading();
        fixture.cluster.old_member.store(old, Ordering::SeqCst);
        after(0.1).await;
        fixture.grant(7, 2);
        after(3.0).await;
        let log = fixture.cluster.log.lock();
        let revoked = log.iter().find_map(|(_, command)| match command {
            proposal::Command::LeaseRevoke(_) => Some(0),
            proposal::Command::LeaseExpire(expire) => Some(expire.granted),
            _ => None,
        });
        assert_eq!(revoked, Some(if old { 0 } else { 1 }));
    }
}
