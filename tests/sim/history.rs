//! The recorded clients, across all incarnations of the cluster. The checks of what they record are
//! in `tests/support/src/linearizability`.
//!
//! Only one incarnation, or *era*, has clients at any time. A firewall keeps them from the members
//! that an earlier one has left behind.

use crate::cluster::{Cluster, client_url};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, revision_at};
use crate::world::Feature;
use crate::{proxies, security};
use rusd_testkit::linearizability::clients::{Route, Shared, kv};
use rusd_testkit::linearizability::history::{Call, render};
use rusd_testkit::linearizability::lineage::{Descent, Era};
use rusd_testkit::linearizability::recording::{Recording, Verdict};
use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};

/// The file in which a failed run leaves what the clients have observed.
pub const HISTORY_FILE: &str = "history.txt";
/// One fault in the product often causes hundreds of violations.
const PRINTED_VIOLATIONS_MAX: usize = 10;

#[derive(Default)]
pub struct History {
    recording: RefCell<Option<Recording>>,
    /// Each call of a client holds it for reading.
    calls: Arc<RwLock<()>>,
    era: Cell<usize>,
    /// The highest revision that a client has seen in an earlier era.
    newest: Cell<i64>,
}

impl History {
    /// The endpoints are each seat's gRPC port, each seat's JSON gateway, and the two proxies.
    pub fn begin(&self, cluster: &Cluster, seed: u64) {
        let json = Route::Json(security::anonymous_dialer());
        let of_seats = |route: Route| (0..cluster.seats.len()).map(move |it| (it, route.clone()));
        let routes = of_seats(Route::Direct)
            .chain(of_seats(json))
            .chain([(proxies::PROXY, Route::Proxy), (proxies::GATEWAY, Route::Gateway)]);
        let routes = routes.map(|(seat, route)| (client_url(seat), route)).collect();
        let shared = Shared::with_routes(routes, self.calls.clone());
        if cluster.world.has(Feature::Users) {
            shared.login.get_or_init(|| security::APP);
        }
        self.recording.replace(Some(Recording::begin(shared.into(), cluster.world.load, seed)));
        self.update_endpoints(cluster);
        self.vary_load(cluster);
    }

    fn shared(&self) -> Option<Arc<Shared>> {
        self.recording.borrow().as_ref().map(|recording| recording.shared().clone())
    }

    /// Has the clients list the members of both sites, and the world's other routes.
    pub fn update_endpoints(&self, cluster: &Cluster) {
        let Some(shared) = self.shared() else { return };
        let (count, mut listed) = (cluster.seats.len(), cluster.members());
        let others = [
            (Feature::Json, count + listed[0]),
            (Feature::Json, count + listed[listed.len() - 1]),
            (Feature::Proxy, 2 * count),
            (Feature::Proxy, 2 * count),
            (Feature::Gateway, 2 * count + 1),
        ];
        listed.extend(others.iter().filter(|it| cluster.world.has(it.0)).map(|it| it.1));
        *shared.listed.lock().expect("no panic") = listed;
        let standbys = cluster.standbys().into_iter().flat_map(|seat| [seat, count + seat]);
        *shared.standbys.lock().expect("no panic") = standbys.collect();
    }

    /// Load costs real time, so it is mostly light.
    pub fn vary_load(&self, cluster: &Cluster) {
        let timeout_millis = cluster.world.election_timeout.as_millis().max(500) as usize;
        let pause_millis = timeout_millis / cluster.pick(&[1, 1, 1, 2, 2, 4, 4, 25]);
        self.shared().inspect(|shared| shared.pause_millis.store(pause_millis, Ordering::Relaxed));
    }

    /// Waits for the calls in flight. The clients make no other until the guard is dropped.
    pub async fn hold_clients(&self) -> OwnedRwLockWriteGuard<()> {
        self.calls.clone().write_owned().await
    }

    /// The number of the present incarnation, from 0 on.
    pub fn era(&self) -> usize {
        self.era.get()
    }

    /// How long the clients have run.
    pub fn elapsed(&self) -> Duration {
        Duration::from_micros(self.shared().map_or(0, |shared| shared.now()))
    }

    /// The highest revision that a recorded client has seen in any era.
    pub fn newest(&self) -> i64 {
        let present = self.shared().map_or(0, |shared| shared.newest.load(Ordering::Relaxed));
        present.max(self.newest.get())
    }

    /// Allows that these revisions change no key of the log, until `end` is called for them.
    pub fn allow_gap(&self, revisions: RangeInclusive<i64>) -> impl FnOnce(i64) + use<> {
        let shared = self.shared().expect("the clients run");
        let mut gaps = shared.gaps.lock().expect("no panic");
        let (place, start) = (gaps.len(), *revisions.start());
        gaps.push(revisions);
        drop(gaps);
        move |end| shared.gaps.lock().expect("no panic")[place] = start..=end
    }

    /// Compacts all that a member has now.
    pub async fn compact(&self, seat: usize) {
        self.compact_at(seat, revision_at(seat).await).await;
    }

    /// Compacts once the watchers have recorded the revision, also while the clients are held. The
    /// recording must know of each compaction.
    pub async fn compact_at(&self, seat: usize, revision: i64) {
        let shared = self.shared().expect("the clients run");
        while shared.compactable.load(Ordering::Relaxed) < revision {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let mut client = kv(&client_url(seat), REQUEST_TIMEOUT);
        let call = Call::Compact { revision, physical: true };
        println!("compaction: {:?}", shared.record(usize::MAX, seat, &mut client, call).await);
    }

    /// Whether a recorded client has asked for a compaction that removes this revision.
    pub fn may_have_compacted(&self, lost: i64) -> bool {
        let operations = self.shared().expect("the clients run").history();
        operations
            .iter()
            .any(|it| matches!(it.call, Call::Compact { revision, .. } if revision > lost))
    }

    /// Ends the present era, which must be unable to commit for the clients. New clients try the
    /// members from now on, so the roles must be those of the new era.
    pub fn begin_era(&self, cluster: &Cluster, descent: Descent) {
        println!("ERA {} begins with {descent:?}", self.era() + 1);
        self.newest.set(self.newest());
        let (verdict, next) = self.recording.take().expect("the clients run").succeed(descent);
        report(cluster, &verdict);
        self.recording.replace(Some(next));
        self.era.update(|era| era + 1);
        self.update_endpoints(cluster);
        self.vary_load(cluster);
    }

    /// Demands that the watchers of the last era find their way into this one.
    pub async fn await_watchers(&self, cluster: &Cluster) {
        let started = Instant::now();
        while !self.recording.borrow().as_ref().is_some_and(Recording::has_base) {
            if started.elapsed() > cluster.world.progress_timeout() {
                cluster.violation("a watcher of a lost history is not told to list again");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Stops the clients, and checks the last era. Returns all eras.
    pub async fn verify(&self, cluster: &Cluster) -> Vec<Era> {
        let voters = cluster.voters().into_iter().map(|seat| (seat, client_url(seat))).collect();
        let verdict = self.recording.take().expect("the clients run").verify(&voters).await;
        report(cluster, &verdict);
        let Verdict { operations, log, mut eras, .. } = verdict;
        eras.push(Era { operations, log });
        eras
    }
}

fn report(cluster: &Cluster, verdict: &Verdict) {
    let Verdict { operations, log, moments, leases: (leases, _), violations, undecided, .. } =
        verdict;
    let writes = operations.iter().filter(|operation| operation.answer.changed()).count();
    println!(
        "checked {} operations, {writes} acknowledged writes, {} revisions and {leases} leases; \
         {undecided} groups undecided by search",
        operations.len(),
        log.revisions.len(),
    );
    for violation in violations.iter().take(PRINTED_VIOLATIONS_MAX) {
        cluster.violation(violation.chars().take(600).collect::<String>());
    }
    if !violations.is_empty() {
        let mut text = render(operations, log);
        for (number, moments) in moments.iter().enumerate() {
            for (time, moment) in moments {
                writeln!(text, "{time:>10} watcher {number} {moment:?}").expect("it is a string");
            }
        }
        std::fs::write(HISTORY_FILE, text).expect("the real disk works");
    }
}
