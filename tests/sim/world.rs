//! What a seed chooses before the run begins. Each seed leaves out about half of the faults,
//! because an even mixture never reaches the states that need one fault many times.

use crate::edges::{self, Edge};
use crate::elections::SlowDisks;
use crate::faults::{self, Fault};
use crate::operations::{self, Operation};
use crate::security::Tokens;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rusd_sim::protocol::{Link, MICROSECOND, MILLISECOND, Machine, Nanos};
use rusd_testkit::linearizability::recording::Load;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// More than the largest of the small thresholds for a snapshot.
pub const MISSED_WRITES: usize = 64;
/// The seats of the second site, which is as many as a cluster may have standbys.
pub const SECOND_SITE_SEATS: usize = 3;
/// The election timeouts of a world in which they differ, in ascending order.
const MIXED_ELECTION_MILLIS: [u64; 3] = [500, 1000, 2500];

/// A part of the deployment, which is there from the first second of a run to its last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// TLS with client certificates, and authentication.
    Users,
    /// The peer URLs have host names.
    Names,
    /// The journals have a directory of their own.
    WalDir,
    /// A member gets another storage format at each start.
    OldFormats,
    /// Most members begin with the previous release.
    PreviousRelease,
    Standbys,
    Priorities,
    /// A member whose log is damaged rejoins by itself.
    Rejoining,
    ContinuousBackup,
    ScheduledBackups,
    Audit,
    DropIn,
    Proxy,
    Gateway,
    Json,
    Locks,
    Limits,
    Crowd,
    ClientLinks,
}

/// Each feature, with the share of the worlds that have it.
pub const FEATURES: &[(Feature, f64)] = &[
    (Feature::Users, 0.5),
    (Feature::Names, 0.35),
    (Feature::WalDir, 0.2),
    (Feature::OldFormats, 0.3),
    (Feature::PreviousRelease, 0.2),
    (Feature::Standbys, 0.4),
    (Feature::Priorities, 0.25),
    (Feature::Rejoining, 0.25),
    (Feature::ContinuousBackup, 0.3),
    (Feature::ScheduledBackups, 0.2),
    (Feature::Audit, 0.3),
    (Feature::DropIn, 0.25),
    (Feature::Proxy, 0.3),
    (Feature::Gateway, 0.25),
    (Feature::Json, 0.3),
    (Feature::Locks, 0.3),
    (Feature::Limits, 0.2),
    (Feature::Crowd, 0.15),
    (Feature::ClientLinks, 0.3),
];

/// The conditions of one run. A seat is the place of a member; seat N is host N + 1.
pub struct World {
    pub features: BTreeSet<Feature>,
    /// Number of voters at the beginning.
    pub members: usize,
    /// The hardware of each seat, including those for members that join later. The last ones are
    /// the second site.
    pub seats: Vec<Hardware>,
    /// The healthy link from each seat to each other.
    pub links: Vec<Vec<Link>>,
    /// The longest of any member.
    pub election_timeout: Duration,
    /// Whether a member gets another election timeout at each start.
    pub has_mixed_timeouts: bool,
    /// The flags that all members share.
    pub flags: Vec<String>,
    /// The storage formats of which a member gets one at each start, if it has old ones.
    pub old_formats: &'static [u32],
    pub load: Load,
    pub faults: Vec<Fault>,
    /// The share of the episodes that each edge gets.
    pub edges: Vec<(Edge, f64)>,
    /// The steps of the deployment's life: an operation, or only faults.
    pub steps: Vec<Option<Operation>>,
    /// The fault that the first operation meets.
    pub first_fault: Option<Fault>,
    /// The tokens of a world with [`Feature::Users`].
    pub tokens: Tokens,
    /// Whether the first member never purges its log, which then shows the applied commands.
    pub keeps_a_log: bool,
    /// Whether faults begin before the cluster has bootstrapped.
    pub has_early_faults: bool,
    /// The leader transfer before the first episode, if there is one.
    pub slow_transfer: Option<SlowDisks>,
}

#[derive(Clone, Copy, Debug)]
pub struct Hardware {
    pub machine: Machine,
    pub sync_time: Nanos,
    /// The latency to the clients, each way.
    pub client_latency: Nanos,
    /// Its leader priority, in a world that has them.
    pub priority: u32,
}

pub fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).expect("there is a choice")
}

impl World {
    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub fn second_site(&self) -> Range<usize> {
        self.seats.len() - SECOND_SITE_SEATS..self.seats.len()
    }

    /// Chance alone would miss the rarest pairs. So the seed's number chooses the first two
    /// operations and the first fault, and any 1,000 seeds in a row have each such pair.
    pub fn steer(&mut self, seed: u64) {
        let (all, count) = (operations::ALL, operations::ALL.len());
        let (first, round) = (seed as usize % count, seed as usize / count);
        let fault = faults::ALL[round % faults::ALL.len()];
        self.steps.splice(..0, [all[first].0, all[round % count].0].map(Some));
        self.features.extend(fault.needs());
        self.first_fault = Some(fault);
    }

    /// Keeps only the features and operations with these names, so that the seeds are quick and
    /// reach them often. A world may still have users and host names. If faults are named, it has
    /// only those. A named edge gets frequent.
    pub fn focus_on(&mut self, names: &[&str], random: &mut StdRng) {
        let is_named = |name: String| names.contains(&&*name);
        self.features.retain(|feature| matches!(feature, Feature::Users | Feature::Names));
        let features = FEATURES.iter().map(|(feature, _)| *feature);
        self.features.extend(features.filter(|feature| is_named(format!("{feature:?}"))));
        let faults = faults::ALL.iter().copied().filter(|fault| is_named(format!("{fault:?}")));
        if faults.clone().next().is_some() {
            self.faults = faults.collect();
        }
        for (edge, share) in &mut self.edges {
            *share = if is_named(format!("{edge:?}")) { 0.5 } else { *share };
        }
        let operations = operations::ALL.iter().map(|(operation, _)| *operation);
        let operations = Vec::from_iter(operations.filter(|it| is_named(format!("{it:?}"))));
        for step in self.steps.iter_mut().filter(|step| step.is_some()) {
            *step = operations.choose(random).copied();
        }
    }

    /// Removes what the features do not allow. They must be final.
    pub fn settle(&mut self, has_previous_release: bool) {
        if self.has(Feature::Standbys) {
            self.features.remove(&Feature::OldFormats);
        }
        if self.steps.contains(&Some(Operation::Certificates)) {
            self.features.insert(Feature::Users);
        }
        if !has_previous_release {
            self.features.remove(&Feature::PreviousRelease);
            self.steps.retain(|step| *step != Some(Operation::RollBack));
        }
        let features = &self.features;
        self.faults.retain(|fault| fault.needs().is_none_or(|it| features.contains(&it)));
        self.faults.extend(self.faults.is_empty().then_some(Fault::Kill));
        let flags = [
            (Feature::WalDir, "--wal-dir=wal"),
            (Feature::Rejoining, "--rusd-repair=rejoin"),
            (Feature::DropIn, "--rusd-drop-in=true"),
        ];
        let flags = flags.iter().filter(|(feature, _)| features.contains(feature));
        self.flags.extend(flags.map(|(_, flag)| flag.to_string()));
    }

    pub fn draw(random: &mut StdRng) -> Self {
        // Large clusters cost much real time.
        let sizes = [(1, 6), (2, 5), (3, 23), (4, 2), (5, 3), (7, 1)];
        let members = sizes.choose_weighted(random, |size| size.1).expect("they have weights").0;
        let count = members.max(3) + 1 + SECOND_SITE_SEATS;
        let (heartbeat_millis, election_millis) =
            pick(random, &[(100, 1000), (100, 1000), (50, 500), (30, 300), (250, 2500)]);
        // A cluster must work while a round trip takes less than the election timeout.
        let round_trip = match random.random_range(0..10) {
            0..5 => MILLISECOND,
            5..8 => election_millis * MILLISECOND / 20,
            _ => election_millis * MILLISECOND / 2,
        };
        let sync_time = pick(random, &[100, 1000, 1000, 5000, 5000, 30_000, 270_000]) * MICROSECOND;
        let pre_vote = random.random_bool(0.9);
        let mut flags = vec![
            format!("--pre-vote={pre_vote}"),
            // Longer than any run, and shorter than a step of the clock. It must never compact.
            "--auto-compaction-retention=3h".into(),
            format!("--strict-reconfig-check={}", random.random_bool(0.3)),
            format!("--watch-progress-notify-interval={}", pick(random, &["200ms", "5s"])),
        ];
        if random.random_bool(0.3) {
            flags.push("--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true".into());
        }
        let features = FEATURES.iter().filter(|(_, share)| random.random_bool(*share));
        let mut world = Self {
            features: features.map(|(feature, _)| *feature).collect(),
            members,
            seats: (0..count).map(|_| Hardware::draw(random, sync_time)).collect(),
            links: draw_links(random, count, round_trip),
            election_timeout: Duration::from_millis(election_millis),
            has_mixed_timeouts: false,
            flags,
            // The log has deltas only while all members have format 3.
            old_formats: pick(random, &[&[1, 2, 3, 3, 3, 3, 3, 3][..], &[1, 2, 2, 3]]),
            load: Load {
                clients: random.random_range(1..=5),
                value_bytes_max: pick(random, &[0, 0, 2000, 70_000]),
                tenants: pick(random, &[0, 1, 1, 4]),
            },
            faults: faults::ALL.iter().copied().filter(|_| random.random_bool(0.5)).collect(),
            edges: edges::ALL.to_vec(),
            steps: draw_steps(random),
            first_fault: None,
            has_early_faults: random.random_bool(0.15),
            tokens: pick(random, &[Tokens::Simple, Tokens::Simple, Tokens::Signed]),
            keeps_a_log: random.random_bool(0.3),
            slow_transfer: None,
        };
        let is_near = round_trip <= election_millis * MILLISECOND / 20;
        if is_near && election_millis == MIXED_ELECTION_MILLIS[2] && random.random_bool(0.7) {
            world.has_mixed_timeouts = true;
            world.flags.push(format!("--heartbeat-interval={}", MIXED_ELECTION_MILLIS[0] / 5));
        } else {
            world.flags.push(format!("--heartbeat-interval={heartbeat_millis}"));
            world.flags.push(format!("--election-timeout={election_millis}"));
            let is_fast = is_near && sync_time <= election_millis * MILLISECOND / 10;
            if is_fast && members > 2 && !world.has_early_faults && random.random_bool(0.4) {
                // Without pre-vote, a candidate whose votes are late begins another term.
                let slow_voters = pre_vote && random.random_bool(0.5);
                world.slow_transfer =
                    Some(if slow_voters { SlowDisks::Voters } else { SlowDisks::Target });
            }
        }
        world.separate_sites(random);
        world
    }

    /// Slows the links between the sites, in most worlds.
    fn separate_sites(&mut self, random: &mut StdRng) {
        let latency = pick(random, &[0, 10, 40]) * MILLISECOND;
        let bytes_per_sec = pick(random, &[0, 0, 625_000]);
        let second = self.second_site();
        for (from, links) in self.links.iter_mut().enumerate() {
            for (to, link) in links.iter_mut().enumerate() {
                if second.contains(&from) != second.contains(&to) {
                    link.latency = link.latency.max(latency);
                    link.bytes_per_sec = pick_narrower(link.bytes_per_sec, bytes_per_sec);
                }
            }
        }
    }

    /// How long a cluster may take for anything that it should be able to do. It covers the start
    /// of a member, TCP's timeouts and several elections, so only a cluster that is stuck fails.
    pub fn progress_timeout(&self) -> Duration {
        Duration::from_secs(20) + self.election_timeout * 20 + self.longest_sync() * 100
    }

    /// The mean of the slowest healthy disk.
    pub fn longest_sync(&self) -> Duration {
        Duration::from_nanos(self.seats.iter().map(|seat| seat.sync_time).max().unwrap_or(0))
    }

    /// Whether the disks and links of these seats take megabytes in a fraction of a second.
    pub fn is_fast(&self, seats: &[usize]) -> bool {
        let is_near = |link: Link| link.bytes_per_sec == 0 && link.latency <= 30 * MILLISECOND;
        self.longest_sync() <= Duration::from_millis(5)
            && seats.iter().all(|from| seats.iter().all(|to| is_near(self.links[*from][*to])))
    }

    /// How long a member needs to notice that a peer is gone, or that its own disk hangs.
    pub fn detection_time(&self) -> Duration {
        Duration::from_secs(7).max(self.election_timeout * 7) + Duration::from_secs(3)
    }

    /// Prints it, as the beginning of the timeline.
    pub fn describe(&self) {
        println!("{} members with {:?} and {}", self.members, self.features, self.flags.join(" "));
        println!("{:?}, faults {:?}, steps {:?}", self.load, self.faults, self.steps);
        println!(
            "early faults: {}, slow transfer: {:?}",
            self.has_early_faults, self.slow_transfer
        );
        for (seat, Hardware { machine, sync_time, .. }) in self.seats.iter().enumerate() {
            let latencies: Vec<_> =
                self.links[seat].iter().map(|link| Duration::from_nanos(link.latency)).collect();
            let sync_time = Duration::from_nanos(*sync_time);
            println!("m{}: sync {sync_time:.1?}, latencies {latencies:.1?}, {machine:?}", seat + 1);
        }
    }
}

impl Hardware {
    fn draw(random: &mut StdRng, sync_time: Nanos) -> Self {
        Self {
            machine: Machine {
                cores: pick(random, &[1, 2, 4]),
                // The clients' clock judges leases, so no member's clock may be faster.
                slow_ppm: pick(random, &[0, 0, 100, 10_000]),
                preemption_percent: pick(random, &[0, 5, 30]),
                scheduling_delay: pick(random, &[0, 100, 2000, 20_000]) * MICROSECOND,
            },
            sync_time: sync_time / pick(random, &[1, 1, 2, 20]),
            client_latency: pick(random, &[50, 500, 5000]) * MICROSECOND,
            priority: pick(random, &[0, 0, 1]),
        }
    }
}

/// The flags that a member gets anew at each start. Most make thresholds so small that a short run
/// purges the log, sends snapshots and reads values from disk.
pub fn draw_member_flags(
    world: &World,
    seat: usize,
    formats: &[u32],
    random: &mut StdRng,
) -> Vec<String> {
    let thresholds = [(5, 1), (20, 5), (50, 10), (10_000, 5000)];
    let (count, kept) =
        if world.keeps_a_log && seat == 0 { thresholds[3] } else { pick(random, &thresholds) };
    let format = pick(random, formats);
    let mut flags = vec![
        format!("--snapshot-count={count}"),
        format!("--snapshot-catchup-entries={kept}"),
        format!("--compaction-batch-limit={}", pick(random, &[2, 1000])),
        format!("--rusd-memory-budget={}", pick(random, &[1, 64 << 20])),
        format!("--rusd-compression={}", if format == 1 { "none" } else { "lz4" }),
        format!("--rusd-storage-format={format}"),
        format!("--initial-election-tick-advance={}", random.random_bool(0.7)),
    ];
    if world.has(Feature::Priorities) {
        flags.push(format!("--rusd-leader-priority={}", world.seats[seat].priority));
    }
    if world.has_mixed_timeouts {
        flags.push(format!("--election-timeout={}", pick(random, &MIXED_ELECTION_MILLIS)));
    }
    flags
}

fn draw_steps(random: &mut StdRng) -> Vec<Option<Operation>> {
    let draw = |random: &mut StdRng| {
        let chosen = operations::ALL.choose_weighted(random, |(_, weight)| *weight);
        chosen.expect("the weights are positive").0
    };
    let count = random.random_range(7..13);
    (0..count).map(|_| random.random_bool(0.25).then(|| draw(random))).collect()
}

fn draw_links(random: &mut StdRng, seats: usize, round_trip: Nanos) -> Vec<Vec<Link>> {
    let bytes_per_sec = pick(random, &[0, 0, 12_500_000, 1_250_000]);
    let mut draw = || {
        let delay = round_trip / 2 / pick(random, &[1, 1, 2, 10]);
        let jitter = delay * pick(random, &[0, 1, 5]) / 10;
        Link { latency: delay - jitter, jitter, bytes_per_sec, ..Link::default() }
    };
    (0..seats).map(|_| (0..seats).map(|_| draw()).collect()).collect()
}

/// The lower of two bandwidths, of which 0 is unlimited.
fn pick_narrower(first: u64, second: u64) -> u64 {
    [first, second].into_iter().filter(|bandwidth| *bandwidth > 0).min().unwrap_or(0)
}
