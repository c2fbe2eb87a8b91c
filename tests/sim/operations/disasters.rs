//! The quorum is lost, and a promotion or a forced start begins a new incarnation. The recorded
//! clients check what it has kept: at least all that the chosen members had applied.

use super::members::ensure_voters;
use super::releases::upgrade_all;
use super::sites::{bring_back_standbys, ensure_standbys};
use crate::cluster::{Cluster, Seats, name, names};
use crate::episodes::{Demand, beside};
use crate::faults::{self, break_links};
use crate::operator::Task;
use crate::requests::{revision_at, until_ok, until_ok_at};
use crate::status::{self, Advice};
use crate::{checks, proxies};
use futures::future::join_all;
use rusd::pb::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use rusd_sim::protocol::{Command, Link};
use rusd_testkit::linearizability::lineage::Descent;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::time::sleep;

/// What a restore or a promotion adds to the revision, besides the microseconds since [`EPOCH`].
const BUMP: i64 = 1_000_000_000;
/// The beginning of 2025, in Unix time.
const EPOCH: Duration = Duration::from_secs(1_735_689_600);
/// More than the error of any clock.
const CLOCK_ERROR_MICROS: i64 = 2 * 86_400 * 1_000_000;

/// A member of an earlier incarnation.
#[derive(Clone, Copy)]
pub struct Stranded {
    era: usize,
    /// What it had applied, if it is a standby that a promotion has left out.
    revision: Option<i64>,
}

/// The flag with which a new incarnation of this revision begins above all that clients have seen.
/// Mostly it needs none. If that depends on the clocks, they are right until [`conclude_era`].
pub fn bump_flag(cluster: &Cluster, revision: i64) -> String {
    let clock = (UNIX_EPOCH + EPOCH).elapsed().expect("it is later").as_micros() as i64;
    // A host's clock may be 1 % slow.
    let slowness = cluster.history.elapsed().as_micros() as i64 / 50;
    let margin = revision + BUMP + clock - slowness - cluster.history.newest();
    if margin <= 0 {
        return bump_above_all(cluster, revision);
    }
    if margin < CLOCK_ERROR_MICROS {
        cluster.are_clocks_right.set(true);
        cluster.correct_clocks();
    }
    String::new()
}

/// The same without the clock's help.
pub fn bump_above_all(cluster: &Cluster, revision: i64) -> String {
    format!("--bump-revision={}", cluster.history.newest() - revision + BUMP)
}

/// Keeps the clients and the faults away from these members. Their processes go on.
pub fn strand(cluster: &Cluster, seats: &[usize]) {
    let era = cluster.history.era();
    for &seat in seats {
        let state = &cluster.seats[seat];
        state.is_in_service.set(false);
        state.is_supervised.set(false);
        state.is_in_transition.set(true);
        cluster.admit_clients(seat, false);
        let stranded = Stranded { era, revision: None };
        cluster.memory.stranded.borrow_mut().entry(seat).or_insert(stranded);
    }
}

/// Makes these members the cluster. All others are stranded.
pub fn begin_era(cluster: &Cluster, voters: &[usize], descent: Descent) {
    strand(cluster, &except(cluster.members(), voters));
    for &seat in voters {
        cluster.memory.stranded.borrow_mut().remove(&seat);
        cluster.admit_clients(seat, true);
        cluster.seats[seat].is_in_transition.set(false);
    }
    if !descent.is_bumped {
        // A watch would not notice that revisions are used again.
        proxies::restart(cluster);
    }
    cluster.set_roles(voters, if descent.is_bumped { voters } else { &[] });
    cluster.history.begin_era(cluster, descent);
    drop(cluster.actors.suspend());
}

/// Demands full service from a new incarnation, also once the stranded members reach it.
pub async fn conclude_era(cluster: &Cluster) {
    cluster.set_roles(&cluster.voters(), &[]);
    checks::recovery(cluster).await;
    cluster.are_clocks_right.set(false);
    cluster.history.await_watchers(cluster).await;
    let stranded = cluster.memory.stranded.borrow().clone();
    // A standby that meets the new incarnation could not be promoted later.
    let returning = stranded.iter().filter(|(_, it)| it.revision.is_none()).map(|(seat, _)| *seat);
    let returning = Vec::from_iter(returning);
    if !returning.is_empty() && cluster.chance(0.3) {
        println!("FAULT {} return with their old data", names(&returning));
        returning.iter().for_each(|seat| cluster.restart(*seat));
        strand(cluster, &returning);
    }
    cluster.join_up();
    if let Some(seat) = returning.iter().find(|seat| cluster.seats[**seat].is_running.get()) {
        cluster.pause(8).await;
        status::check_shows(cluster, *seat).await;
        checks::recovery(cluster).await;
    }
    stranded.keys().for_each(|seat| cluster.retire(*seat, Command::Kill));
}

fn except(seats: Vec<usize>, others: &[usize]) -> Vec<usize> {
    seats.into_iter().filter(|seat| !others.contains(seat)).collect()
}

fn lose(cluster: &Cluster, seats: &[usize]) {
    println!("FAULT {} are lost", names(seats));
    let stop = cluster.pick(&[Command::PowerCut, Command::PowerCut, Command::Kill]);
    seats.iter().for_each(|seat| cluster.retire(*seat, stop));
}

/// The highest revision that these members have applied. A member applies an entry before it is
/// durable, so this waits until no fault can take it away.
pub async fn durable_revision(cluster: &Cluster, seats: &[usize]) -> i64 {
    let revisions = join_all(seats.iter().map(|seat| revision_at(*seat))).await;
    let slow_syncs = seats.iter().filter_map(|seat| cluster.seats[*seat].slow_sync_end.get());
    let rest = slow_syncs.max().map(|end| end.saturating_duration_since(Instant::now()));
    sleep(rest.unwrap_or_default() + Duration::from_secs(1) + cluster.world.longest_sync() * 10)
        .await;
    revisions.into_iter().max().expect("there is a member")
}

/// Lets these members miss the next writes. With few of them, the two histories that follow are so
/// alike that they are hard to tell apart.
async fn leave_behind(cluster: &Cluster, seats: &[usize]) {
    let others = except(cluster.members(), seats);
    let has_quorum = 2 * except(cluster.voters(), seats).len() > cluster.voters().len();
    if !has_quorum || cluster.chance(if cluster.backup.is_some() { 0.3 } else { 0.85 }) {
        cluster.sever(seats, &others);
        return sleep(cluster.world.election_timeout * cluster.between(0..4)).await;
    }
    let _quiet = (cluster.actors.suspend(), cluster.history.hold_clients().await);
    // The last leases of the clients end.
    sleep(Duration::from_secs(5)).await;
    cluster.sever(seats, &others);
    let writer = cluster.pick(&except(cluster.voters(), seats));
    for number in 0..cluster.between(1..3) {
        let key = format!("other/last/{}/{number}", cluster.memory.number.get());
        until_ok_at(writer, async |client| client.put(key.clone(), "").await).await;
    }
    // A continuous backup uploads them.
    sleep(Duration::from_secs(3)).await;
}

/// Faults come first, and leave their traces in the members. Returns a lease that all members have.
async fn prepare(cluster: &Cluster) -> i64 {
    if cluster.memory.first_fault.get().is_some() {
        beside(cluster, Demand::Progress, cluster.pause(2)).await;
    }
    let grant = LeaseGrantRequest { id: 0, ttl: 100_000 };
    let lease = until_ok(cluster, async |mut client| client.lease.lease_grant(grant).await).await;
    checks::recovery(cluster).await;
    cluster.reused_leases.verify(cluster).await;
    lease.get_ref().id
}

async fn check_lease(cluster: &Cluster, id: i64) {
    let question = LeaseTimeToLiveRequest { id, keys: false };
    let left =
        until_ok(cluster, async |mut client| client.lease.lease_time_to_live(question).await);
    if left.await.get_ref().ttl <= 0 {
        cluster.violation("a lease that all members had has not survived");
    }
}

pub async fn promote(cluster: &Cluster) {
    upgrade_all(cluster).await;
    let left_out = cluster
        .memory
        .stranded
        .borrow()
        .iter()
        .find_map(|(seat, stranded)| Some((*seat, *stranded, stranded.revision?)));
    if let Some((seat, stranded, revision)) = left_out.filter(|_| super::stays_quiet(cluster, 0.8))
    {
        return promote_left_out(cluster, seat, stranded, revision).await;
    }
    ensure_standbys(cluster).await;
    let lease = prepare(cluster).await;
    let (voters, mut standbys) = (cluster.voters(), cluster.standbys());
    if standbys.len() > 1 && cluster.chance(0.4) {
        let seat = standbys.swap_remove(cluster.between(0..standbys.len()));
        let revision = Some(durable_revision(cluster, &[seat]).await);
        lose(cluster, &[seat]);
        strand(cluster, &[seat]);
        cluster.memory.stranded.borrow_mut().entry(seat).and_modify(|it| it.revision = revision);
    }
    if standbys.len() > 1 && cluster.chance(0.5) {
        // The promotion must begin with the standby that has most.
        cluster.sever(&[cluster.pick(&standbys)], &voters);
        until_ok(cluster, async |client| client.put("other/alive", "yes").await).await;
        cluster.pause(2).await;
    }
    if cluster.chance(0.2) {
        println!("FAULT the standbys cannot dial the voters");
        let dials = |from, to| standbys.contains(&from) && voters.contains(&to);
        break_links(cluster, dials, |link| Link { is_filtered: true, ..link });
        sleep(cluster.world.detection_time()).await;
    }
    let is_split = cluster.chance(0.3);
    if is_split || cluster.chance(0.6) {
        leave_behind(cluster, &standbys).await;
    }
    if !is_split {
        lose(cluster, &voters);
    }
    faults::heal(cluster);
    promote_standbys(cluster, &standbys, cluster.history.era(), None).await;
    check_lease(cluster, lease).await;
    if cluster.chance(0.4) {
        bring_back_standbys(cluster).await;
    }
}

/// The promoted site is lost too, and a standby that it has left out returns.
async fn promote_left_out(cluster: &Cluster, seat: usize, stranded: Stranded, revision: i64) {
    cluster.reused_leases.verify(cluster).await;
    lose(cluster, &cluster.members());
    println!("{} was left out, and is promoted now", name(seat));
    cluster.seats[seat].is_former.set(false);
    cluster.restart(seat);
    promote_standbys(cluster, &[seat], stranded.era, Some(revision)).await;
}

/// `revision` is what the new cluster must have, if that is more than the standbys show.
async fn promote_standbys(
    cluster: &Cluster,
    standbys: &[usize],
    parent: usize,
    revision: Option<i64>,
) {
    let revision = match revision {
        Some(revision) => revision,
        None => durable_revision(cluster, standbys).await,
    };
    let flags = bump_flag(cluster, revision);
    begin_era(cluster, standbys, Descent { parent, kept: revision..=i64::MAX, is_bumped: true });
    let lost = except((0..cluster.seats.len()).collect(), standbys);
    let consents = lost.iter().map(|seat| format!("--without={} ", name(*seat)));
    // A standby that was down may not know the others.
    let endpoints = if cluster.chance(0.5) { standbys } else { &standbys[..1] };
    let promotion = async {
        let task = Task::new(cluster, &format!("promote --yes {flags}"), endpoints);
        task.consenting_to(&String::from_iter(consents)).complete().await;
    };
    beside(cluster, Demand::Nothing, promotion).await;
    conclude_era(cluster).await;
}

pub async fn force(cluster: &Cluster) {
    ensure_voters(cluster, 2).await;
    let lease = prepare(cluster).await;
    let survivor = cluster.victim().await;
    if cluster.chance(0.5) {
        leave_behind(cluster, &[survivor]).await;
    }
    lose(cluster, &except(cluster.voters(), &[survivor]));
    cluster.join_up();
    force_voter(cluster, survivor, durable_revision(cluster, &[survivor]).await).await;
    check_lease(cluster, lease).await;
}

async fn force_voter(cluster: &Cluster, survivor: usize, revision: i64) {
    cluster.voters().iter().for_each(|seat| cluster.retire(*seat, Command::Kill));
    let parent = cluster.history.era();
    begin_era(
        cluster,
        &[survivor],
        Descent { parent, kept: revision..=i64::MAX, is_bumped: false },
    );
    println!("{} is forced into a new cluster", name(survivor));
    let flags = &cluster.seats[survivor].bootstrap_flags;
    flags.borrow_mut().push("--force-new-cluster".into());
    cluster.restart(survivor);
    let serves = until_ok_at(survivor, async |client| client.put("other/alive", "yes").await);
    beside(cluster, Demand::Nothing, serves).await;
    // The flag is ignored if the last start had it too.
    flags.borrow_mut().pop();
    cluster.stop(survivor, Command::Kill);
    cluster.restart(survivor);
    conclude_era(cluster).await;
}

/// The operator knows only that the lost members will not return. Whatever `rusd status` advises
/// must keep all that any reachable member has.
pub async fn follow_advice(cluster: &Cluster) {
    upgrade_all(cluster).await;
    ensure_voters(cluster, if cluster.standbys().is_empty() { 2 } else { 1 }).await;
    let lease = prepare(cluster).await;
    let (mut voters, standbys) = (cluster.voters(), cluster.standbys());
    let fewest = usize::from(standbys.is_empty());
    let mut lost = Vec::new();
    for _ in cluster.between(fewest..=voters.len() / 2)..voters.len() {
        lost.push(voters.swap_remove(cluster.between(0..voters.len())));
    }
    let reachable = Vec::from_iter(Seats::from_iter([voters.clone(), standbys.clone()].concat()));
    let stale = [&voters[..], &standbys, &cluster.some_of(&reachable, 0.5)];
    let stale = cluster.pick(&stale);
    if !stale.is_empty() {
        leave_behind(cluster, stale).await;
    }
    lose(cluster, &lost);
    cluster.join_up();
    sleep(cluster.world.detection_time()).await;
    let revision = durable_revision(cluster, &reachable).await;
    match status::advice(cluster, &voters).await {
        Some(Advice::Promote) if !standbys.is_empty() => {
            promote_standbys(cluster, &standbys, cluster.history.era(), Some(revision)).await;
        }
        Some(Advice::Force(seat)) if voters.contains(&seat) => {
            force_voter(cluster, seat, revision).await;
        }
        advice => return cluster.violation(format!("without a quorum, status advises {advice:?}")),
    }
    println!("the advice has led to a new cluster");
    check_lease(cluster, lease).await;
}
