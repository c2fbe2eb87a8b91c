//! What a seed chooses before the run begins. Each seed leaves out about half of the faults,
//! because an even mixture never reaches the states that need one fault many times.

use crate::actors::Actor;
use crate::elections::SlowDisks;
use crate::faults::{self, Fault};
use crate::membership::{self, Change};
use crate::security::Tokens;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rusd_sim::protocol::{Link, MICROSECOND, MILLISECOND, Machine, Nanos};
use rusd_testkit::linearizability::recording::Load;
use std::time::Duration;

/// More than the largest of the small thresholds for a snapshot.
pub const MISSED_WRITES: usize = 64;
/// The election timeouts of a world in which they differ, in ascending order.
const MIXED_ELECTION_MILLIS: [u64; 3] = [500, 1000, 2500];

/// The conditions of one run. A seat is the place of a member; seat N is host N + 1.
pub struct World {
    /// Number of members at the beginning.
    pub members: usize,
    /// The hardware of each seat, including those for members that join later.
    pub seats: Vec<Hardware>,
    /// The healthy link from each seat to each other.
    pub links: Vec<Vec<Link>>,
    /// The longest of any member.
    pub election_timeout: Duration,
    /// Whether a member gets another election timeout at each start.
    pub has_mixed_timeouts: bool,
    /// The flags that all members share.
    pub flags: Vec<String>,
    /// The storage formats of which a member gets one at each start.
    pub formats: &'static [u32],
    pub load: Load,
    pub faults: Vec<Fault>,
    pub changes: Vec<Change>,
    /// Whether there are episodes of damage, from which members recover by themselves.
    pub has_damage: bool,
    /// Whether the peer URLs have host names.
    pub has_names: bool,
    /// With tokens, the world has TLS and users.
    pub tokens: Option<Tokens>,
    /// Whether the journals have a directory of their own.
    pub has_wal_dir: bool,
    /// Whether a member may get the previous release at each start.
    pub has_former_members: bool,
    /// Whether the first member never purges its log, which then shows the applied commands.
    pub keeps_a_log: bool,
    pub actors: Vec<&'static Actor>,
    /// Whether faults begin before the cluster has bootstrapped.
    pub has_early_faults: bool,
    /// The leader transfer before the first episode, if there is one.
    pub slow_transfer: Option<SlowDisks>,
    /// How long new episodes of faults begin.
    pub duration: Duration,
}

#[derive(Clone, Copy, Debug)]
pub struct Hardware {
    pub machine: Machine,
    pub sync_time: Nanos,
    /// The latency to the clients, each way.
    pub client_latency: Nanos,
}

pub fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).expect("there is a choice")
}

impl World {
    pub fn draw(random: &mut StdRng) -> Self {
        let world = Self::draw_in_format_3(random);
        // The log has deltas only while all members have format 3.
        match random.random_range(0..10) {
            0..6 => world,
            6..8 => Self { formats: &[1, 2, 3, 3, 3, 3, 3, 3], ..world },
            _ => Self { formats: &[1, 2, 2, 3], ..world },
        }
    }

    /// Adds seats like the first one.
    pub fn add_seats(&mut self, count: usize) {
        let total = self.seats.len() + count;
        self.seats.resize(total, self.seats[0]);
        self.links.resize(total, self.links[0].clone());
        self.links.iter_mut().for_each(|links| links.resize(total, links[0]));
    }

    fn draw_in_format_3(random: &mut StdRng) -> Self {
        let members = pick(random, &[1, 2, 3, 3, 3, 3, 3, 3, 4, 5, 5, 7]);
        let changes = match random.random_bool(0.5) {
            true => subset(random, membership::CHANGES),
            false => Vec::new(),
        };
        let count = members + if changes.is_empty() { 0 } else { 2 };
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
        let mut world = Self {
            members,
            seats: (0..count).map(|_| Hardware::draw(random, sync_time)).collect(),
            links: draw_links(random, count, round_trip),
            election_timeout: Duration::from_millis(election_millis),
            has_mixed_timeouts: false,
            flags,
            formats: &[3],
            load: Load {
                clients: random.random_range(1..=6),
                value_bytes_max: pick(random, &[0, 0, 2000, 70_000]),
                tenants: pick(random, &[0, 1, 3, 6]),
            },
            faults: subset(random, faults::FAULTS),
            changes,
            has_early_faults: random.random_bool(0.15),
            has_damage: false,
            has_names: random.random_bool(0.4),
            tokens: pick(
                random,
                &[None, None, Some(Tokens::Simple), Some(Tokens::Simple), Some(Tokens::Signed)],
            ),
            has_wal_dir: random.random_bool(0.2),
            has_former_members: random.random_bool(0.15),
            keeps_a_log: random.random_bool(0.3),
            actors: Vec::new(),
            slow_transfer: None,
            duration: Duration::from_secs(random.random_range(15..45)),
        };
        world.flags.extend(world.has_wal_dir.then(|| "--wal-dir=wal".into()));
        let is_near = round_trip <= election_millis * MILLISECOND / 20;
        if is_near && election_millis == MIXED_ELECTION_MILLIS[2] && random.random_bool(0.7) {
            world.has_mixed_timeouts = true;
            world.flags.push(format!("--heartbeat-interval={}", MIXED_ELECTION_MILLIS[0] / 5));
            return world;
        }
        world.flags.push(format!("--heartbeat-interval={heartbeat_millis}"));
        world.flags.push(format!("--election-timeout={election_millis}"));
        let is_fast = is_near && sync_time <= election_millis * MILLISECOND / 10;
        if is_fast && members > 2 && !world.has_early_faults && random.random_bool(0.5) {
            // Without pre-vote, a candidate whose votes are late begins another term.
            let slow_voters = pre_vote && random.random_bool(0.5);
            world.slow_transfer =
                Some(if slow_voters { SlowDisks::Voters } else { SlowDisks::Target });
        }
        world
    }

    /// How long a cluster may take for anything that it should be able to do. It covers the start
    /// of a member, TCP's timeouts and several elections, so only a cluster that is stuck fails.
    pub fn progress_timeout(&self) -> Duration {
        let sync_time = self.seats.iter().map(|seat| seat.sync_time).max().unwrap_or(0);
        Duration::from_secs(20) + self.election_timeout * 20 + Duration::from_nanos(sync_time) * 100
    }

    /// Whether its disks and links take megabytes in a fraction of a second.
    pub fn is_fast(&self) -> bool {
        let is_near = |link: &Link| link.bytes_per_sec == 0 && link.latency <= 30 * MILLISECOND;
        self.seats.iter().all(|seat| seat.sync_time <= 5 * MILLISECOND)
            && self.links.iter().flatten().all(is_near)
    }

    /// How long a member needs to notice that a peer is gone, or that its own disk hangs.
    pub fn detection_time(&self) -> Duration {
        Duration::from_secs(7).max(self.election_timeout * 7) + Duration::from_secs(3)
    }

    /// Prints it, as the beginning of the timeline.
    pub fn describe(&self) {
        println!("{} members for {:?} with {}", self.members, self.duration, self.flags.join(" "));
        println!("{:?}, faults {:?}, changes {:?}", self.load, self.faults, self.changes);
        println!(
            "early faults: {}, slow transfer: {:?}, storage formats {:?}",
            self.has_early_faults, self.slow_transfer, self.formats
        );
        let actors: Vec<_> = self.actors.iter().map(|actor| actor.name).collect();
        println!(
            "tokens: {:?}, former members: {}, actors: {actors:?}",
            self.tokens, self.has_former_members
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
        }
    }
}

/// The flags that a member gets anew at each start. Most make thresholds so small that a short run
/// purges the log, sends snapshots and reads values from disk.
pub fn draw_member_flags(world: &World, seat: usize, random: &mut StdRng) -> Vec<String> {
    let thresholds = [(5, 1), (20, 5), (50, 10), (10_000, 5000)];
    let (count, kept) =
        if world.keeps_a_log && seat == 0 { thresholds[3] } else { pick(random, &thresholds) };
    let format = pick(random, world.formats);
    let mut flags = vec![
        format!("--snapshot-count={count}"),
        format!("--snapshot-catchup-entries={kept}"),
        format!("--compaction-batch-limit={}", pick(random, &[2, 1000])),
        format!("--rusd-memory-budget={}", pick(random, &[1, 64 << 20])),
        format!("--rusd-compression={}", if format == 1 { "none" } else { "lz4" }),
        format!("--rusd-storage-format={format}"),
        format!("--initial-election-tick-advance={}", random.random_bool(0.7)),
    ];
    if world.has_damage {
        flags.push("--rusd-repair=rejoin".into());
    }
    if world.has_mixed_timeouts {
        flags.push(format!("--election-timeout={}", pick(random, &MIXED_ELECTION_MILLIS)));
    }
    flags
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

/// About half of the choices, and at least one.
fn subset<T: Copy>(random: &mut StdRng, all: &[T]) -> Vec<T> {
    let chosen: Vec<T> = all.iter().copied().filter(|_| random.random_bool(0.5)).collect();
    if chosen.is_empty() { vec![pick(random, all)] } else { chosen }
}
