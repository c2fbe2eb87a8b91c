//! The simulated cluster as the scenario knows it: the members' processes, the active faults, and
//! the violations so far. All tasks that use it run on one thread.

use crate::checks::{self, REQUEST_TIMEOUT, RETRY_DELAY};
use crate::leases::ReusedLeases;
use crate::security;
use crate::world::{World, draw_member_flags, pick};
use rand::RngExt;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::rngs::StdRng;
use rusd_sim::control;
use rusd_sim::protocol::{Command, Disk, DiskFault, Exit, Host, Link, Machine, TOOL_HOST, address};
use rusd_testkit::client::{Client, channel, http_request};
use rusd_testkit::linearizability::clients::Members;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

/// A set of seats.
pub type Seats = BTreeSet<usize>;

/// The seats of the actor `pods`. No world has so many.
pub const POD_SEATS: [usize; 3] = [55, 56, 57];
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(200);
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);
/// So small that a short run fills, cleans and unlinks segments.
const SEGMENT_BYTES: [u64; 3] = [1 << 10, 8 << 10, 128 << 10];

/// The place of one member.
#[derive(Default)]
pub struct Seat {
    pub is_running: Cell<bool>,
    /// Whether it is started again when it is down, as by systemd.
    pub is_supervised: Cell<bool>,
    pub is_paused: Cell<bool>,
    /// It is paused because its host sleeps.
    pub is_asleep: Cell<bool>,
    /// How many processes it has had.
    pub starts: Cell<usize>,
    /// Its present process has met a fault that allows it to exit.
    pub may_exit: Cell<bool>,
    /// It is joining or leaving, or has lost data. Any of its processes may exit.
    pub is_in_transition: Cell<bool>,
    /// It has served a client, so it has joined, and its vote counts.
    pub has_served: Cell<bool>,
    /// Its state was changed to differ from the others'.
    pub differs: Cell<bool>,
    /// How its last process has exited.
    exit_code: Cell<Option<i32>>,
    pub disk: Cell<Disk>,
    /// The flags that tell it how to find its cluster.
    pub bootstrap_flags: RefCell<Vec<String>>,
    /// The election timeout of its latest process.
    pub election_timeout: Cell<Duration>,
}

pub struct Cluster {
    pub world: World,
    pub seats: Vec<Seat>,
    pub random: RefCell<StdRng>,
    /// The voters. During a change, also those after it.
    pub configurations: RefCell<Vec<Seats>>,
    /// The links that have a fault.
    pub broken_links: RefCell<BTreeSet<(usize, usize)>>,
    /// Those of them that carry nothing.
    pub cut_links: RefCell<BTreeSet<(usize, usize)>>,
    /// The exit code and the output of the last command on the tool host.
    tool_result: RefCell<Option<(Option<i32>, String)>>,
    /// The pods that wait for their restart.
    pub exited_pods: RefCell<Seats>,
    pub reused_leases: ReusedLeases,
    /// Whether a check has seen a write succeed.
    pub has_bootstrapped: Cell<bool>,
    /// Whether members start without the small thresholds, which multiply their syncs.
    pub has_default_sizes: Cell<bool>,
    /// Whether the episodes have ended, and the cluster has recovered from them.
    pub are_faults_over: Cell<bool>,
    /// What an actor has added to the flags of all members.
    extra_flags: RefCell<Vec<String>>,
    unknown_flags: Vec<String>,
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

/// The directory of a member's host.
pub fn directory(seat: usize) -> PathBuf {
    format!("../{}", host(seat)).into()
}

pub fn listen_peer_url(seat: usize) -> String {
    format!("{}://{}:2380", security::scheme(), address(host(seat)))
}

/// Sends a request over a new connection. Any failure is returned as text.
pub async fn request<T, F: Future<Output = Result<T, tonic::Status>>>(
    seat: usize,
    timeout: Duration,
    call: impl FnOnce(Client) -> F,
) -> Result<T, String> {
    request_over(connect(seat, timeout), timeout, call).await
}

/// A client that connects at its first request, and again after a connection has ended.
pub fn connect(seat: usize, timeout: Duration) -> Client {
    Client::over(channel(&client_url(seat), timeout))
}

/// Like [`request`], over an existing connection.
pub async fn request_over<T, F: Future<Output = Result<T, tonic::Status>>>(
    client: Client,
    timeout: Duration,
    call: impl FnOnce(Client) -> F,
) -> Result<T, String> {
    match tokio::time::timeout(timeout, call(client)).await {
        Ok(response) => response.map_err(|status| status.message().to_string()),
        Err(_) => Err("timed out".into()),
    }
}

/// Repeats a request on random members until it succeeds.
pub async fn until_ok<T>(
    cluster: &Cluster,
    call: impl AsyncFn(Client) -> Result<T, tonic::Status>,
) -> T {
    retry(|| cluster.pick(&cluster.members()), call).await
}

/// Repeats a request on one member until it succeeds.
pub async fn until_ok_at<T>(
    seat: usize,
    call: impl AsyncFn(Client) -> Result<T, tonic::Status>,
) -> T {
    retry(|| seat, call).await
}

/// Repeats a request until it succeeds.
pub async fn retry<T>(
    seat: impl Fn() -> usize,
    call: impl AsyncFn(Client) -> Result<T, tonic::Status>,
) -> T {
    let mut attempts = 0_u32;
    loop {
        match request(seat(), REQUEST_TIMEOUT, |client| call(client)).await {
            Ok(response) => return response,
            // This shows why an actor is stuck, without filling the timeline.
            Err(error) if attempts >= 32 && attempts.is_power_of_two() => {
                println!("still retrying: {error}")
            }
            Err(_) => {}
        }
        attempts += 1;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The value of a series on a member's metrics page.
pub async fn metric(seat: usize, series: &str) -> Option<f64> {
    let url = client_url(seat);
    let (_, page) =
        tokio::time::timeout(REQUEST_TIMEOUT, http_request(&url, "GET", "/metrics", ""))
            .await
            .ok()??;
    page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}

/// A client for each seat. A connection costs more real time than a request.
pub struct Connections(Vec<Client>);

impl Connections {
    pub fn new(cluster: &Cluster) -> Self {
        Self((0..cluster.seats.len()).map(|seat| connect(seat, REQUEST_TIMEOUT)).collect())
    }

    pub fn to(&self, seat: usize) -> Client {
        self.0[seat].clone()
    }

    pub fn any(&self, cluster: &Cluster) -> Client {
        self.to(cluster.pick(&cluster.members()))
    }
}

impl Cluster {
    /// Sets up the links and disks, and starts the initial members.
    pub fn start(world: World, random: StdRng, unknown_flags: &str) -> Self {
        let members: Seats = (0..world.members).collect();
        let cluster = Self {
            seats: world.seats.iter().map(|_| Seat::default()).collect(),
            world,
            random: RefCell::new(random),
            configurations: RefCell::new(vec![members.clone()]),
            broken_links: RefCell::default(),
            cut_links: RefCell::default(),
            tool_result: RefCell::default(),
            exited_pods: RefCell::default(),
            reused_leases: ReusedLeases::default(),
            unknown_flags: unknown_flags.split_terminator(',').map(String::from).collect(),
            has_bootstrapped: Cell::new(false),
            has_default_sizes: Cell::new(false),
            are_faults_over: Cell::new(false),
            extra_flags: RefCell::default(),
            violations: Cell::new(0),
        };
        for (seat, hardware) in cluster.world.seats.iter().enumerate() {
            let link = Link { latency: hardware.client_latency, ..Link::default() };
            cluster.execute(Command::Link(0, host(seat), link));
            cluster.execute(Command::Link(host(seat), 0, link));
            for (to, link) in cluster.world.links[seat].iter().enumerate() {
                cluster.execute(Command::Link(host(seat), host(to), *link));
            }
            cluster.set_disk(seat, cluster.healthy_disk(seat));
        }
        crate::names::publish(&cluster);
        members.iter().for_each(|seat| cluster.start_new_member(*seat, &members, "new"));
        cluster
    }

    pub fn peer_url(&self, seat: usize) -> String {
        match self.world.has_names {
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

    pub fn pick<T: Copy>(&self, choices: &[T]) -> T {
        pick(&mut self.random.borrow_mut(), choices)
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
    pub fn members(&self) -> Vec<usize> {
        let all: Seats = self.configurations.borrow().iter().flatten().copied().collect();
        all.into_iter().collect()
    }

    pub fn member_urls(&self) -> Members {
        self.members().into_iter().map(|seat| (seat, client_url(seat))).collect()
    }

    /// The member that claims to lead the newest term.
    pub async fn leader(&self) -> Option<usize> {
        let claims = self.members().into_iter().map(|seat| async move {
            let status = request(seat, STATUS_TIMEOUT, async |client| client.status().await);
            let status = status.await.ok()?;
            (status.header?.member_id == status.leader).then_some((status.raft_term, seat))
        });
        futures::future::join_all(claims).await.into_iter().flatten().max().map(|(_, seat)| seat)
    }

    /// A random member; the leader at least half of the time.
    pub async fn victim(&self) -> usize {
        let leader = if self.chance(0.5) { self.leader().await } else { None };
        leader.unwrap_or_else(|| self.pick(&self.members()))
    }

    /// Executes a command, and judges the exits that it reports.
    pub fn execute(&self, command: Command) {
        for Exit { host, code, output } in control::execute(command) {
            if host == TOOL_HOST {
                self.tool_result.replace(Some((code, output)));
                continue;
            }
            let number = usize::from(host) - 1;
            if POD_SEATS.contains(&number) && matches!(code, Some(0 | 1)) {
                self.exited_pods.borrow_mut().insert(number);
                continue;
            }
            let Some(seat) = self.seats.get(number) else {
                self.violation(format!("the second cluster has exited, with {code:?}"));
                continue;
            };
            seat.is_running.set(false);
            seat.exit_code.set(code);
            let is_allowed = seat.may_exit.get() || seat.is_in_transition.get();
            match code {
                Some(code @ (0 | 1)) if is_allowed => println!("m{host} has exited with {code}"),
                _ => self.violation(format!("m{host} has exited without cause, with {code:?}")),
            }
        }
    }

    /// Starts a member with an empty data directory.
    pub fn start_new_member(&self, seat: usize, members: &Seats, state: &str) {
        self.seats[seat].has_served.set(false);
        self.set_bootstrap_flags(seat, members, state);
        self.restart(seat);
    }

    /// `state` is `--initial-cluster-state`.
    pub fn set_bootstrap_flags(&self, seat: usize, members: &Seats, state: &str) {
        let peers: Vec<_> = members
            .iter()
            .map(|seat| format!("{}={}", name(*seat), self.peer_url(*seat)))
            .collect();
        self.seats[seat].bootstrap_flags.replace(vec![
            format!("--initial-cluster={}", peers.join(",")),
            format!("--initial-cluster-state={state}"),
        ]);
    }

    /// Runs a subcommand with the flags of a stopped member. It must succeed.
    pub async fn run_command(&self, seat: usize, command: &[&str]) {
        let state = &self.seats[seat];
        let arguments = command.iter().map(ToString::to_string).chain(self.fixed_flags(seat));
        state.is_running.set(true);
        state.may_exit.set(true);
        self.execute(Command::Start(
            host(seat),
            self.world.seats[seat].machine,
            arguments.collect(),
        ));
        while state.is_running.get() {
            tokio::time::sleep(SUPERVISION_INTERVAL).await;
        }
        if state.exit_code.get() != Some(0) {
            self.violation(format!("{command:?} has failed at {}", name(seat)));
        }
    }

    /// Starts a member unless it is running, and keeps it running.
    pub fn restart(&self, seat: usize) {
        let state = &self.seats[seat];
        state.is_supervised.set(true);
        if state.is_running.get() {
            return;
        }
        let mut drawn = draw_member_flags(&self.world, seat, &mut self.random.borrow_mut());
        drawn.retain(|flag| !self.unknown_flags.iter().any(|unknown| flag.starts_with(unknown)));
        let segments = format!("RUSD_TEST_SEGMENT_BYTES={}", self.pick(&SEGMENT_BYTES));
        let flags = if self.has_default_sizes.get() {
            self.fixed_flags(seat)
        } else {
            println!("start {} with {segments} {}", name(seat), drawn.join(" "));
            [vec![segments], self.fixed_flags(seat), drawn].concat()
        };
        state.election_timeout.set(election_timeout(&flags));
        state.is_running.set(true);
        state.is_paused.set(false);
        state.is_asleep.set(false);
        state.starts.set(state.starts.get() + 1);
        state.may_exit.set(is_fatal(state.disk.get()));
        // In the previous release, a diverged member that lags never opens its client ports.
        let is_diverged = state.differs.get() && state.is_in_transition.get();
        let is_former = self.world.has_former_members && self.chance(0.5) && !is_diverged;
        if is_former {
            println!("{} runs the previous release", name(seat));
        }
        let start = if is_former { Command::StartFormer } else { Command::Start };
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

    /// Runs a command on the tool host. Returns its exit code and its output. Only one may run at
    /// a time.
    pub async fn run_tool(&self, arguments: Vec<String>) -> (Option<i32>, String) {
        // An earlier one may have been abandoned.
        self.execute(Command::Kill(TOOL_HOST));
        self.tool_result.take();
        self.execute(Command::Start(TOOL_HOST, Machine::default(), arguments));
        loop {
            tokio::time::sleep(RETRY_DELAY).await;
            if let Some(result) = self.tool_result.take() {
                return result;
            }
        }
    }

    /// Waits until the faults are over.
    pub async fn faults_end(&self) {
        while !self.are_faults_over.get() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// The flags of a member that don't change at each start.
    fn fixed_flags(&self, seat: usize) -> Vec<String> {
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

    /// Ends a process with [`Command::Kill`] or [`Command::PowerCut`]. It stays down.
    pub fn stop(&self, seat: usize, command: fn(Host) -> Command) {
        self.execute(command(host(seat)));
        self.seats[seat].is_running.set(false);
        self.seats[seat].is_supervised.set(false);
    }

    pub fn healthy_disk(&self, seat: usize) -> Disk {
        Disk { sync_time: self.world.seats[seat].sync_time, fault: None }
    }

    pub fn set_disk(&self, seat: usize, disk: Disk) {
        self.execute(Command::Disk(host(seat), disk));
        let state = &self.seats[seat];
        state.disk.set(disk);
        state.may_exit.set(state.may_exit.get() || is_fatal(disk));
    }

    /// Notices exits, and restarts the supervised members. It never returns.
    pub async fn supervise(&self) {
        loop {
            tokio::time::sleep(SUPERVISION_INTERVAL).await;
            self.execute(Command::Poll);
            for (seat, state) in self.seats.iter().enumerate() {
                if state.is_supervised.get() && !state.is_running.get() && self.chance(0.3) {
                    self.restart(seat);
                }
            }
        }
    }
}

/// The election timeout of a member with these flags. The last flag counts, and the default is 1 s.
fn election_timeout(flags: &[String]) -> Duration {
    let millis = flags.iter().rev().find_map(|flag| flag.strip_prefix("--election-timeout="));
    Duration::from_millis(millis.map_or(1000, |millis| millis.parse().expect("a number")))
}

/// Whether a member may exit because of this disk. A slow or hung disk is no reason.
fn is_fatal(disk: Disk) -> bool {
    matches!(disk.fault, Some(DiskFault::SyncErrors | DiskFault::WriteErrors | DiskFault::Full))
}
