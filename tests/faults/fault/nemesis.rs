//! The nemesis (fault injector, as in Jepsen): draws faults from a seed, overlaps them, heals them
//! all, and measures recovery time.

use crate::fault::kinds::{Fault, Kind};
use crate::fault::membership;
use crate::fault::world::World;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_testkit::TEST_TIMEOUT;
use rusd_testkit::linearizability::clients::Shared;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A healed cluster must acknowledge a write within this time. It is generous, because the machine
/// may be busy.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(45);

/// Statistics on the injected faults and the cluster's recovery.
#[derive(Clone, Debug, Default)]
pub struct FaultStats {
    /// How often each fault was injected.
    pub faults: BTreeMap<&'static str, u32>,
    /// The longest recovery, and the faults before it. A recovery lasts from the end of the last
    /// fault until the first write that began after it is acknowledged.
    pub slowest_recovery: (Duration, String),
    /// Violations other than wrong responses, which are checked elsewhere.
    pub violations: Vec<String>,
}

impl FaultStats {
    /// Number of faults.
    pub fn count(&self) -> u32 {
        self.faults.values().sum()
    }

    /// Adds another tally.
    pub fn add(&mut self, other: Self) {
        for (name, count) in other.faults {
            *self.faults.entry(name).or_default() += count;
        }
        self.slowest_recovery = self.slowest_recovery.clone().max(other.slowest_recovery);
        self.violations.extend(other.violations);
    }
}

/// Injects faults until the run ends.
pub async fn run(world: &mut World, shared: &Arc<Shared>, kinds: &[Kind]) -> FaultStats {
    let mut random = StdRng::seed_from_u64(world.spec.seed ^ 0x0f);
    let mut tally = FaultStats::default();
    while !shared.stopped() {
        // The cluster gets time to work between two faults. This pause is part of the schedule, not
        // a wait for a condition.
        pause(&mut random, 200..1500).await;
        let count = if random.random_bool(0.3) { 2 } else { 1 };
        let mut drawn: Vec<Kind> =
            (0..count).map(|_| kinds[random.random_range(0..kinds.len())]).collect();
        if let Some(alone) = drawn.iter().copied().find(|kind| kind.alone()) {
            drawn = vec![alone];
        }
        if !round(world, shared, &drawn, 200..2200, &mut random, &mut tally).await {
            break;
        }
    }
    tally.violations.extend(membership::settle(world).await);
    tally
}

/// Injects each kind of fault once, in sequence. Each lasts long enough for a leader change.
pub async fn each(world: &mut World, shared: &Arc<Shared>, kinds: &[Kind]) -> FaultStats {
    let mut random = StdRng::seed_from_u64(world.spec.seed);
    let mut tally = FaultStats::default();
    for kind in kinds {
        let (before, deadline) = (tally.count(), Instant::now() + TEST_TIMEOUT);
        while tally.count() == before {
            assert!(Instant::now() < deadline, "{kind:?} isn't possible");
            if !round(world, shared, &[*kind], 800..1200, &mut random, &mut tally).await {
                return tally;
            }
        }
    }
    tally.violations.extend(membership::settle(world).await);
    tally
}

/// Injects faults, lets each last for a while, heals them all, and waits until a write is
/// acknowledged. Returns whether one was.
async fn round(
    world: &mut World,
    shared: &Shared,
    kinds: &[Kind],
    milliseconds: Range<u64>,
    random: &mut StdRng,
    tally: &mut FaultStats,
) -> bool {
    let mut active = Vec::new();
    for kind in kinds {
        if let Some(fault) = Fault::begin(*kind, world, random).await {
            *tally.faults.entry(fault.name()).or_default() += 1;
            active.push(fault);
        }
        pause(random, milliseconds.clone()).await;
    }
    let names: Vec<&str> = active.iter().map(Fault::name).collect();
    for fault in active {
        fault.end(world);
    }
    revive(world, &mut tally.violations, &names).await;
    let healed = shared.now();
    let Some(time) = recovery(shared, healed).await else {
        tally.violations.push(format!(
            "no write was acknowledged within {RECOVERY_TIMEOUT:?} after {names:?} had been healed"
        ));
        return false;
    };
    let what = if names.is_empty() { format!("{kinds:?} in vain") } else { names.join(" + ") };
    tally.slowest_recovery = tally.slowest_recovery.clone().max((time, what));
    true
}

async fn pause(random: &mut StdRng, milliseconds: Range<u64>) {
    tokio::time::sleep(Duration::from_millis(random.random_range(milliseconds))).await;
}

/// Starts all members that are down, and waits until the removed ones have exited. An unexplained
/// exit is a violation, but that member is restarted like the others.
async fn revive(world: &mut World, violations: &mut Vec<String>, names: &[&str]) {
    let (mut ended, mut outgrown) = (Vec::new(), Vec::new());
    for member in world.members() {
        let status =
            world.cluster.members[member].process.as_mut().map(|process| process.exit_status());
        if let Some(Some(status)) = status {
            if membership::has_stale_member_list(world, member).await {
                outgrown.push(member);
                continue;
            }
            ended.push((member, status));
        }
        if status != Some(None) {
            world.cluster.start(member);
        }
    }
    for member in outgrown {
        membership::start_again(world, member).await;
    }
    membership::resolve(world).await;
    for (member, status) in ended.into_iter().filter(|(member, _)| world.joined.contains(member)) {
        violations.push(format!("member {member} exited unexpectedly ({status}) during {names:?}"));
    }
    violations.extend(membership::wait_removed_exit(world).await);
}

/// Waits until a write that began after `healed` is acknowledged, and returns how long that took.
async fn recovery(shared: &Shared, healed: u64) -> Option<Duration> {
    loop {
        if shared.acknowledged_since(healed) {
            let end = shared.first_write_since(healed)?;
            return Some(Duration::from_micros(end - healed));
        }
        if shared.stopped() && shared.now() > healed + 1_000_000 {
            // The clients have stopped already. The end of the run checks that every member works.
            return Some(Duration::ZERO);
        }
        if shared.now()
            > healed + u64::try_from(RECOVERY_TIMEOUT.as_micros()).expect("a short time")
        {
            return None;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
