//! The simulated cluster as the scenario knows it: the members' processes and roles, the active
//! faults, and the violations so far. All tasks that use it run on one thread.

use crate::actors::Actors;
use crate::backup::Backup;
use crate::checks;
use crate::history::History;
use crate::leases::ReusedLeases;
use crate::operations::Memory;
use crate::pairs::Pairs;
use crate::requests::{self, request};
use crate::security;
use crate::world::{Feature, World, draw_member_flags, pick};
use rand::RngExt;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::StdRng;
use rusd_sim::control;
use rusd_sim::protocol::{Command, Disk, DiskFault, Exit, Host, Link, address};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A set of seats.
pub type Seats = BTreeSet<usize>;
/// A set of links, each from one seat to another.
pub type Links = BTreeSet<(usize, usize)>;

/// The seats of the actor `pods`. No world has so many.
pub const POD_SEATS: [usize; 3] = [55, 56, 57];
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(200);
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);
/// So small that a short run fills, cleans and unlinks segments.
const SEGMENT_BYTES: [u64; 3] = [1 << 10, 8 << 10, 128 << 10];

/// The place of one member.
#[derive(Default)]
pub struct Seat {
    /// Whether the operator wants a member to run here. Faults hit only such seats, and a member
    /// that they have stopped is started again.
    pub is_in_service: Cell<bool>,
    pub is_running: Cell<bool>,
    /// Whether it is started again when it is down, as by systemd.
    pub is_supervised: Cell<bool>,
    pub is_paused: Cell<bool>,
    /// It is paused because its host sleeps.
    pub is_asleep: Cell<bool>,
    /// How many processes it has had.
    pub starts: Cell<usize>,
    /// The number of the last process that is known to have finished its start.
    pub last_serving_start: Cell<usize>,
    started_at: Cell<Option<Instant>>,
    /// Whether its process was paused before it may have had a handler for signals.
    was_paused_early: Cell<bool>,
    /// How often its connections were reset.
    pub resets: Cell<usize>,
    /// Its present process has met a fault that allows it to exit.
    pub may_exit: Cell<bool>,
    /// Its present process was told to shut down.
    pub is_stopping: Cell<bool>,
    /// It is joining or leaving, or has lost data. Any of its processes may exit.
    pub is_in_transition: Cell<bool>,
    /// It has served a client, so it has joined, and its vote counts.
    pub has_served: Cell<bool>,
    /// How often its data was wiped or replaced by an old copy.
    pub wipes: Cell<usize>,
    /// Its state was changed to differ from the others'.
    pub differs: Cell<bool>,
    /// Whether its host has the previous release installed.
    pub is_former: Cell<bool>,
    pub disk: Cell<Disk>,
    /// Its present process has met a disk that was not healthy.
    had_disk_fault: Cell<bool>,
    /// A sync that began on a slow disk stays slow after the fault. It has ended by this time.
    pub slow_sync_end: Cell<Option<Instant>>,
    /// The flags that tell it how to find its cluster.
    pub bootstrap_flags: RefCell<Vec<String>>,
    /// The election timeout of its latest process.
    pub election_timeout: Cell<Duration>,
}

impl Seat {
    /// Its earlier responses no longer show that it has joined.
    pub fn note_wipe(&self) {
        self.has_served.set(false);
        self.wipes.update(|count| count + 1);
    }

    /// Whether its process may have no handler for signals yet.
    pub fn has_just_begun(&self) -> bool {
        self.started_at.get().is_some_and(|at| at.elapsed() < SUPERVISION_INTERVAL)
    }

    pub fn note_pause(&self) {
        self.is_paused.set(true);
        self.was_paused_early.set(self.was_paused_early.get() || self.has_just_begun());
    }
}

pub struct Cluster {
    pub world: World,
    pub seats: Vec<Seat>,
    pub random: RefCell<StdRng>,
    /// The voters. During a change, each set of them that a quorum may need.
    pub configurations: RefCell<Vec<Seats>>,
    pub standbys: RefCell<Seats>,
    /// The links that have a fault of the present episode.
    pub broken_links: RefCell<Links>,
    /// Those of them that carry nothing.
    pub cut_links: RefCell<Links>,
    /// The links that an operation has cut. The end of an episode does not heal them.
    pub severed_links: RefCell<Links>,
    /// Whether a member may be unable to find a peer by its name.
    pub is_dns_broken: Cell<bool>,
    /// Whether an operation relies on the wall clocks, so that no fault may change them.
    pub are_clocks_right: Cell<bool>,
    /// The hosts on which a command runs, and its exit once it has ended.
    pub commands: RefCell<BTreeMap<Host, Option<Exit>>>,
    /// The pods that wait for their restart.
    pub exited_pods: RefCell<Seats>,
    pub history: History,
    pub actors: Actors,
    pub pairs: Pairs,
    pub memory: Memory,
    pub backup: Option<Backup>,
    pub reused_leases: ReusedLeases,
    /// The storage formats of which a member gets one at each start.
    pub formats: Cell<&'static [u32]>,
    /// Whether a check has seen a write succeed.
    pub has_bootstrapped: Cell<bool>,
    /// Whether members start without the small thresholds, which multiply their syncs.
    pub has_default_sizes: Cell<bool>,
    /// What an operation has added to the flags of all members.
    pub extra_flags: RefCell<Vec<String>>,
    violations: Cell<usize>,
}

pub fn host(seat: usize) -> Host {
    Host::try_from(seat + 1).expect("few seats")
}

/// The member's name, which is also its label in the timeline.
pub fn name(seat: usize) -> String {
    format!("m{}", host(seat))
}

pub fn names<'a>(seats: impl IntoIterator<Item = &'a usize>) -> String {
    seats.into_iter().map(|seat| name(*seat)).collect::<Vec<_>>().join(",")
}

pub fn client_url(seat: usize) -> String {
    format!("{}://{}:2379", security::scheme(), address(host(seat)))
}

pub fn client_urls<'a>(seats: impl IntoIterator<Item = &'a usize>) -> String {
    seats.into_iter().map(|seat| client_url(*seat)).collect::<Vec<_>>().join(",")
}

/// The directory of a member's host.
pub fn directory(seat: usize) -> PathBuf {
    format!("../{}", host(seat)).into()
}

/// Empties the disk of a host that runs no process.
pub fn wipe(seat: usize) {
    if directory(seat).exists() {
        std::fs::remove_dir_all(directory(seat)).expect("the real disk works");
    }
}

pub fn listen_peer_url(seat: usize) -> String {
    format!("{}://{}:2380", security::scheme(), address(host(seat)))
}

impl Cluster {
    /// Sets up the links and disks, and starts the initial members.
    pub fn start(world: World, random: StdRng, backup: Option<Backup>) -> Self {
        let voters: Seats = (0..world.members).collect();
        let cluster = Self {
            seats: world.seats.iter().map(|_| Seat::default()).collect(),
            formats: Cell::new(if world.has(Feature::OldFormats) {
                world.old_formats
            } else {
                &[3]
            }),
            world,
            random: RefCell::new(random),
            configurations: RefCell::new(vec![voters.clone()]),
            standbys: RefCell::default(),
            broken_links: RefCell::default(),
            cut_links: RefCell::default(),
            severed_links: RefCell::default(),
            is_dns_broken: Cell::new(false),
            are_clocks_right: Cell::new(false),
            commands: RefCell::default(),
            exited_pods: RefCell::default(),
            history: History::default(),
            actors: Actors::default(),
            pairs: Pairs::default(),
            memory: Memory::default(),
            backup,
            reused_leases: ReusedLeases::default(),
            has_bootstrapped: Cell::new(false),
            has_default_sizes: Cell::new(false),
            extra_flags: RefCell::default(),
            violations: Cell::new(0),
        };
        for (seat, state) in cluster.seats.iter().enumerate() {
            cluster.admit_clients(seat, true);
            (0..cluster.seats.len()).for_each(|to| cluster.set_link(seat, to, None));
            cluster.set_disk(seat, cluster.healthy_disk(seat));
            state.is_former.set(cluster.world.has(Feature::PreviousRelease) && cluster.chance(0.7));
        }
        crate::names::publish(&cluster);
        for seat in &voters {
            cluster.set_bootstrap_flags(*seat, &voters, "new");
            cluster.restart(*seat);
        }
        cluster
    }

    pub fn peer_url(&self, seat: usize) -> String {
        match self.world.has(Feature::Names) {
            true => format!("{}://{}:2380", security::scheme(), crate::names::host_name(seat)),
            false => listen_peer_url(seat),
        }
    }

    pub fn violation(&self, what: impl std::fmt::Display) {
        self.violations.set(self.violations.get() + 1);
        println!("VIOLATION {what}");
    }

    pub fn has_violations(&self) -> bool {
        self.violations.get() > 0
    }

    /// Runs work that must end within this many times [`World::progress_timeout`].
    pub async fn within<T>(&self, timeouts: u32, what: &str, work: impl Future<Output = T>) -> T {
        let timeout = self.world.progress_timeout() * timeouts;
        match tokio::time::timeout(timeout, Box::pin(work)).await {
            Ok(result) => result,
            Err(_) => self.fail(format!("{what} is not complete after {timeout:?}")).await,
        }
    }

    /// Reports a violation after which the caller cannot go on. The run then ends.
    pub async fn fail<T>(&self, what: impl std::fmt::Display) -> T {
        self.violation(what);
        std::future::pending().await
    }

    pub fn pick<T: Copy>(&self, choices: &[T]) -> T {
        pick(&mut self.random.borrow_mut(), choices)
    }

    /// Each of these seats with the same probability.
    pub fn some_of(&self, seats: &[usize], probability: f64) -> Vec<usize> {
        seats.iter().copied().filter(|_| self.chance(probability)).collect()
    }

    pub fn chance(&self, probability: f64) -> bool {
        self.random.borrow_mut().random_bool(probability)
    }

    pub fn between<T: SampleUniform>(&self, range: impl SampleRange<T>) -> T {
        self.random.borrow_mut().random_range(range)
    }

    /// Sleeps for up to this many election timeouts. Short pauses are the most likely.
    pub async fn pause(&self, election_timeouts: u32) {
        let longest = self.world.election_timeout * election_timeouts;
        tokio::time::sleep(longest.mul_f64(self.between(0.0..1.0_f64).powi(2))).await;
    }

    /// The seats that are voters, or may be.
    pub fn voters(&self) -> Vec<usize> {
        let all: Seats = self.configurations.borrow().iter().flatten().copied().collect();
        all.into_iter().collect()
    }

    pub fn standbys(&self) -> Vec<usize> {
        self.standbys.borrow().iter().copied().collect()
    }

    /// The voters and the standbys.
    pub fn members(&self) -> Vec<usize> {
        Seats::from_iter([self.voters(), self.standbys()].concat()).into_iter().collect()
    }

    pub fn set_roles(&self, voters: &[usize], standbys: &[usize]) {
        self.configurations.replace(vec![voters.iter().copied().collect()]);
        self.standbys.replace(standbys.iter().copied().collect());
        self.history.update_endpoints(self);
    }

    /// Whether a member's host has the previous release.
    pub fn has_former_members(&self) -> bool {
        self.members().iter().any(|seat| self.seats[*seat].is_former.get())
    }

    /// The member that claims to lead the newest term.
    pub async fn leader(&self) -> Option<usize> {
        let claims = self.voters().into_iter().map(|seat| async move {
            let status = request(seat, STATUS_TIMEOUT, async |client| client.status().await);
            let status = status.await.ok()?;
            (status.header?.member_id == status.leader).then_some((status.raft_term, seat))
        });
        futures::future::join_all(claims).await.into_iter().flatten().max().map(|(_, seat)| seat)
    }

    /// A random voter; the leader at least half of the time.
    pub async fn victim(&self) -> usize {
        let leader = if self.chance(0.5) { self.leader().await } else { None };
        leader.unwrap_or_else(|| self.pick(&self.voters()))
    }

    /// Executes a command, and judges the exits that it reports.
    pub fn execute(&self, command: Command) {
        for exit in control::execute(command) {
            let Exit { host, code, .. } = exit;
            if let Some(result) = self.commands.borrow_mut().get_mut(&host) {
                *result = Some(exit);
                continue;
            }
            let number = usize::from(host) - 1;
            if POD_SEATS.contains(&number) && matches!(code, Some(0 | 1)) {
                self.exited_pods.borrow_mut().insert(number);
                continue;
            }
            let seat = self.seats.get(number).inspect(|seat| seat.is_running.set(false));
            let is_allowed = seat.is_some_and(|it| it.may_exit.get() || it.is_in_transition.get());
            match code {
                Some(code @ (0 | 1)) if is_allowed => println!("m{host} has exited with {code}"),
                _ => self.violation(format!("m{host} has exited without cause, with {code:?}")),
            }
            // A signal ends an unfinished start at once, as a kill would.
            let is_healthy = |it: &Seat| {
                it.last_serving_start.get() == it.starts.get()
                    && !it.had_disk_fault.get()
                    && !it.is_in_transition.get()
            };
            if code == Some(0) && seat.is_some_and(is_healthy) && has_retained_frames(number) {
                self.violation(format!("m{host} has shut down, and its log is still in journals"));
            }
        }
    }

    /// The value of `--initial-cluster` for these members.
    pub fn peer_list<'a>(&self, members: impl IntoIterator<Item = &'a usize>) -> String {
        let entry = |seat: &usize| format!("{}={}", name(*seat), self.peer_url(*seat));
        members.into_iter().map(entry).collect::<Vec<_>>().join(",")
    }

    /// `state` is `--initial-cluster-state`.
    pub fn set_bootstrap_flags<'a>(
        &self,
        seat: usize,
        members: impl IntoIterator<Item = &'a usize>,
        state: &str,
    ) {
        self.seats[seat].bootstrap_flags.replace(vec![
            format!("--initial-cluster={}", self.peer_list(members)),
            format!("--initial-cluster-state={state}"),
        ]);
    }

    /// Starts a member unless it is running, and keeps it running.
    pub fn restart(&self, seat: usize) {
        let state = &self.seats[seat];
        state.is_in_service.set(true);
        state.is_supervised.set(true);
        if state.is_running.get() {
            return;
        }
        let formats = self.formats.get();
        let drawn = draw_member_flags(&self.world, seat, formats, &mut self.random.borrow_mut());
        let segments = format!("RUSD_TEST_SEGMENT_BYTES={}", self.pick(&SEGMENT_BYTES));
        let flags = if self.has_default_sizes.get() {
            self.fixed_flags(seat)
        } else {
            println!("start {} with {segments} {}", name(seat), drawn.join(" "));
            [vec![segments], drawn, self.fixed_flags(seat)].concat()
        };
        state.election_timeout.set(election_timeout(&flags));
        state.is_running.set(true);
        state.started_at.set(Some(Instant::now()));
        state.is_paused.set(false);
        state.was_paused_early.set(false);
        state.is_asleep.set(false);
        state.starts.set(state.starts.get() + 1);
        state.may_exit.set(is_fatal(state.disk.get()));
        state.is_stopping.set(false);
        state.had_disk_fault.set(state.disk.get() != self.healthy_disk(seat));
        if state.is_former.get() && has_retained_frames(seat) {
            println!("{} was not shut down, so it cannot be rolled back yet", name(seat));
            state.is_former.set(false);
        }
        if state.is_former.get() {
            println!("{} runs the previous release", name(seat));
        }
        requests::disconnect(seat);
        let start = if state.is_former.get() { Command::StartFormer } else { Command::Start };
        self.pairs.note_usage(&flags);
        self.execute(start(host(seat), self.world.seats[seat].machine, flags));
    }

    /// Kills all members, and starts them with these further flags until it is called again.
    pub async fn restart_all_with(&self, flags: Vec<String>) {
        self.members().into_iter().for_each(|seat| self.stop(seat, Command::Kill));
        self.start_all_with(flags).await;
    }

    /// Like [`Self::restart_all_with`], but leaves the running members alone.
    pub async fn start_all_with(&self, flags: Vec<String>) {
        self.extra_flags.replace(flags);
        self.members().into_iter().for_each(|seat| self.restart(seat));
        checks::recovery(self).await;
    }

    /// The flags of a member that don't change at each start.
    pub fn fixed_flags(&self, seat: usize) -> Vec<String> {
        let own = vec![
            format!("--name={}", name(seat)),
            "--data-dir=data".into(),
            "--log-format=console".into(),
            format!("--listen-client-urls={}", client_url(seat)),
            format!("--advertise-client-urls={}", client_url(seat)),
            format!("--listen-peer-urls={}", listen_peer_url(seat)),
            format!("--initial-advertise-peer-urls={}", self.peer_url(seat)),
        ];
        let bootstrap = self.seats[seat].bootstrap_flags.borrow().clone();
        let shared = [self.world.flags.clone(), self.extra_flags.borrow().clone()].concat();
        [own, security::member_flags(seat), bootstrap, shared].concat()
    }

    /// Ends a process with [`Command::Kill`] or [`Command::PowerCut`], until the episode ends.
    pub fn stop(&self, seat: usize, command: fn(Host) -> Command) {
        self.execute(command(host(seat)));
        self.seats[seat].is_running.set(false);
        self.seats[seat].is_supervised.set(false);
        requests::disconnect(seat);
    }

    /// The same for good, or until the operator starts it again.
    pub fn retire(&self, seat: usize, command: fn(Host) -> Command) {
        self.stop(seat, command);
        self.seats[seat].is_in_service.set(false);
    }

    /// Sends SIGTERM, after which the member is started again. A process that has only just begun
    /// has no handler for the signal yet, so it dies as if it were killed.
    pub fn terminate(&self, seat: usize) {
        let state = &self.seats[seat];
        if state.has_just_begun() || state.was_paused_early.get() {
            self.stop(seat, Command::Kill);
            return self.restart(seat);
        }
        state.may_exit.set(true);
        state.is_stopping.set(true);
        self.execute(Command::Signal(host(seat), libc::SIGTERM));
    }

    pub fn correct_clocks(&self) {
        (0..self.seats.len()).for_each(|seat| self.execute(Command::WallClock(host(seat), 0)));
    }

    pub fn reset_connections(&self, seat: usize) {
        self.execute(Command::ResetConnections(host(seat)));
        self.seats[seat].resets.update(|resets| resets + 1);
    }

    /// Sets the link from one seat to another; `None` is the healthy one. A severed link stays so.
    pub fn set_link(&self, from: usize, to: usize, link: Option<Link>) {
        let link = link.unwrap_or(self.world.links[from][to]);
        let is_cut = link.is_cut || self.severed_links.borrow().contains(&(from, to));
        self.execute(Command::Link(host(from), host(to), Link { is_cut, ..link }));
    }

    /// Cuts all links between two groups of seats, until [`Self::join_up`].
    pub fn sever(&self, first: &[usize], second: &[usize]) {
        println!("FAULT {} cannot reach {}", names(first), names(second));
        for link in first.iter().flat_map(|a| second.iter().flat_map(|b| [(*a, *b), (*b, *a)])) {
            self.severed_links.borrow_mut().insert(link);
            self.set_link(link.0, link.1, None);
        }
    }

    /// Heals the severed links.
    pub fn join_up(&self) {
        self.severed_links.take().into_iter().for_each(|(from, to)| self.set_link(from, to, None));
    }

    /// Opens or closes a firewall between a seat and all clients and proxies. Commands pass it.
    pub fn admit_clients(&self, seat: usize, admits: bool) {
        let latency = self.world.seats[seat].client_latency;
        let link = Link { latency, is_cut: !admits, ..Link::default() };
        for client in [0].into_iter().chain(crate::proxies::SEATS.map(host)) {
            self.execute(Command::Link(client, host(seat), link));
            self.execute(Command::Link(host(seat), client, link));
        }
    }

    pub fn healthy_disk(&self, seat: usize) -> Disk {
        Disk { sync_time: self.world.seats[seat].sync_time, fault: None }
    }

    pub fn set_disk(&self, seat: usize, disk: Disk) {
        self.execute(Command::Disk(host(seat), disk));
        let state = &self.seats[seat];
        let former_mean = state.disk.replace(disk).sync_time;
        if former_mean > disk.sync_time {
            let end = Instant::now() + Duration::from_nanos(former_mean) * 3 / 2;
            state.slow_sync_end.update(|known| known.max(Some(end)));
        }
        state.may_exit.set(state.may_exit.get() || is_fatal(disk));
        state.had_disk_fault.update(|had| had || disk != self.healthy_disk(seat));
    }

    /// Notices exits, and restarts the supervised members. It returns after a violation.
    pub async fn supervise(&self) {
        while !self.has_violations() {
            tokio::time::sleep(SUPERVISION_INTERVAL).await;
            self.execute(Command::Poll);
            for (seat, state) in self.seats.iter().enumerate() {
                if state.is_supervised.get() && !state.is_running.get() && self.chance(0.3) {
                    self.restart(seat);
                }
            }
            self.history.update_endpoints(self);
        }
    }
}

/// The election timeout of a member with these flags. The last flag counts, and the default is 1 s.
fn election_timeout(flags: &[String]) -> Duration {
    let millis = flags.iter().rev().find_map(|flag| flag.strip_prefix("--election-timeout="));
    Duration::from_millis(millis.map_or(1000, |millis| millis.parse().expect("a number")))
}

/// Whether a seat's log may refer to its journals. The previous release refuses it then.
fn has_retained_frames(seat: usize) -> bool {
    let format = std::fs::read_to_string(directory(seat).join("data/member/FORMAT"));
    format.is_ok_and(|format| format.contains("retained"))
}

/// Whether a member may exit because of this disk. A slow or hung disk is no reason.
fn is_fatal(disk: Disk) -> bool {
    matches!(disk.fault, Some(DiskFault::SyncErrors | DiskFault::WriteErrors | DiskFault::Full))
}
