//! The event loop of a run: it advances time, gives out turns, and records the trace.

use crate::network::Network;
use crate::process::{PRELOAD_LINK, Process};
use crate::protocol::{Command, Disk, Exit, Host, Input, Machine, NEVER, Nanos, Output, SECOND};
use crate::protocol::{
    FORMER_LINK, NAME_SERVERS, Names, REMOTE_HOST, RESOLV_CONF, SocketCall, SocketEvent, address,
};
use crate::trace::Trace;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

const SCENARIO: Host = 0;
const SCENARIO_LINK: &str = "scenario";
const PROGRAM_LINK: &str = "program";
/// A run that takes more simulated time than this is stuck.
const RUN_TIMEOUT: Nanos = 2 * 3600 * SECOND;

/// What a run needs.
pub struct Setup<'a> {
    /// Decides the scheduling, the network's delays and all randomness of the processes.
    pub seed: u64,
    /// The library that `crates/sim/preload` builds.
    pub preload: &'a Path,
    /// The program that drives the run, and its arguments. The run ends when it exits.
    pub scenario: (&'a Path, &'a [String]),
    /// The program that [`Command::Start`] starts.
    pub program: &'a Path,
    /// The program that [`Command::StartFormer`] starts.
    pub former: Option<&'a Path>,
    /// An empty directory. Host N runs in its subdirectory N.
    pub directory: &'a Path,
    /// Whether the trace keeps what [`Trace::first_difference`] needs.
    pub keeps_steps: bool,
    /// Whether the timeline also goes to stdout as it grows.
    pub prints_timeline: bool,
}

/// Runs a scenario to its end. A failure of the simulator fails the run, and ends the timeline.
pub fn run(setup: &Setup<'_>) -> Trace {
    let mut random = StdRng::seed_from_u64(setup.seed);
    let mut coordinator = Coordinator {
        setup,
        network: Network::new(random.random()),
        random,
        now: 0,
        processes: BTreeMap::new(),
        disks: BTreeMap::new(),
        wall_clocks: BTreeMap::new(),
        names: Names::default(),
        boots: 0,
        exits: Vec::new(),
        trace: Trace::default(),
    };
    if let Err(error) = coordinator.run() {
        coordinator.log(SCENARIO, coordinator.now, &format!("SIMULATOR FAILURE {error}"));
    }
    coordinator.trace.duration = coordinator.now;
    coordinator.trace
}

struct Coordinator<'a> {
    setup: &'a Setup<'a>,
    random: StdRng,
    now: Nanos,
    network: Network,
    processes: BTreeMap<Host, Process>,
    disks: BTreeMap<Host, Disk>,
    wall_clocks: BTreeMap<Host, i64>,
    names: Names,
    boots: u32,
    /// The exits that the scenario doesn't know of yet.
    exits: Vec<Exit>,
    trace: Trace,
}

impl Coordinator<'_> {
    fn run(&mut self) -> io::Result<()> {
        let Setup { scenario: (scenario, arguments), program, preload, directory, .. } =
            *self.setup;
        // The length of a path shifts addresses in the process, so all get the same names anywhere.
        let links = [(scenario, SCENARIO_LINK), (program, PROGRAM_LINK), (preload, PRELOAD_LINK)];
        for (file, link) in
            links.into_iter().chain(self.setup.former.map(|file| (file, FORMER_LINK)))
        {
            std::os::unix::fs::symlink(file.canonicalize()?, directory.join(link))?;
        }
        let servers = NAME_SERVERS.map(|host| format!("nameserver {}\n", address(host))).concat();
        std::fs::write(
            directory.join(RESOLV_CONF),
            servers + "search cluster.test\noptions attempts:1\n",
        )?;
        self.start(SCENARIO, SCENARIO_LINK, arguments, Machine::default())?;
        while self.processes.contains_key(&SCENARIO) {
            for (host, input) in self.network.take_deliveries() {
                self.deliver(host, input);
            }
            let (due, host) = self.next_process(None);
            let arrival = self.network.next_event();
            if due.min(arrival) > RUN_TIMEOUT {
                return Err(io::Error::other("the scenario does not end"));
            }
            self.now = self.now.max(due.min(arrival));
            if arrival <= self.now {
                self.network.step(self.now);
            } else {
                // A command takes effect at the coordinator's time, so its sender can't run ahead.
                let others = self.next_process(Some(host)).0.min(arrival);
                self.give_turn(host, if host == SCENARIO { self.now } else { others })?;
            }
        }
        Ok(())
    }

    fn start(
        &mut self,
        host: Host,
        program: &str,
        arguments: &[String],
        machine: Machine,
    ) -> io::Result<()> {
        assert!(!self.processes.contains_key(&host), "host {host} has a process already");
        let directory = self.setup.directory.join(host.to_string());
        self.processes.insert(host, Process::spawn(program, arguments, &directory, machine)?);
        self.serve(host)
    }

    fn next_process(&self, except: Option<Host>) -> (Nanos, Host) {
        let others = self.processes.iter().filter(|(host, _)| Some(**host) != except);
        others.map(|(host, process)| (process.due(), *host)).min().unwrap_or((NEVER, SCENARIO))
    }

    fn process(&mut self, host: Host) -> &mut Process {
        self.processes.get_mut(&host).expect("only a live process gets a turn")
    }

    fn deliver(&mut self, host: Host, input: Input) {
        let host = if host == REMOTE_HOST { SCENARIO } else { host };
        if let Some(process) = self.processes.get_mut(&host) {
            process.inbox.push(input);
        }
    }

    fn give_turn(&mut self, host: Host, horizon: Nanos) -> io::Result<()> {
        let now = self.now;
        self.trace.turns += 1;
        self.process(host).begin_turn(now, horizon)?;
        self.serve(host)
    }

    /// Handles the outputs of a process until it waits for a turn, or exits.
    fn serve(&mut self, host: Host) -> io::Result<()> {
        while let Some(outputs) = self.process(host).receive()? {
            for (at, output) in outputs {
                let at = at.max(self.now);
                let sent = match &output {
                    Output::Socket(_, SocketCall::Send(SocketEvent::Data(bytes))) => &bytes[..],
                    _ => &[],
                };
                self.trace.record(at, host, sent, self.setup.keeps_steps);
                match output {
                    Output::Started => {
                        self.boot(host);
                        return Ok(());
                    }
                    Output::Idle(until) => {
                        self.process(host).wake_at = until;
                        return Ok(());
                    }
                    Output::Log(bytes) => self.append_log(host, at, &bytes),
                    Output::Listen(port) => self.network.set_listening(host, port, true),
                    Output::Unlisten(port) => self.network.set_listening(host, port, false),
                    Output::Socket(id, call) => self.network.call(at, host, id, call),
                    Output::Command(command) => {
                        self.execute(command)?;
                        let exits = std::mem::take(&mut self.exits);
                        self.process(host).send(&exits)?;
                    }
                }
            }
        }
        let code = self.process(host).exit_code()?;
        let output = std::mem::take(&mut self.process(host).line);
        self.processes.remove(&host);
        self.network.close_all(self.now, host);
        self.exits.push(Exit { host, code, output: self.text(&output) });
        if host == SCENARIO {
            self.trace.has_passed = code == Some(0);
        }
        Ok(())
    }

    fn boot(&mut self, host: Host) {
        // After `exec`, the sockets of the former program are closed.
        self.network.close_all(self.now, host);
        self.network.power_on(host);
        self.boots += 1;
        let machine = self.process(host).machine;
        self.process(host).inbox = vec![
            Input::Boot { host, number: self.boots, seed: self.random.random(), machine },
            Input::Disk(self.disks.get(&host).copied().unwrap_or_default()),
            Input::WallClock(self.wall_clocks.get(&host).copied().unwrap_or_default()),
            Input::Names(self.names.clone()),
        ];
    }

    fn execute(&mut self, command: Command) -> io::Result<()> {
        match command {
            Command::Start(host, machine, arguments) => {
                self.start(host, PROGRAM_LINK, &arguments, machine)?
            }
            Command::StartFormer(host, machine, arguments) => {
                self.start(host, FORMER_LINK, &arguments, machine)?
            }
            Command::Run(host, machine, arguments) => {
                self.start(host, PROGRAM_LINK, &arguments, machine)?;
                self.process(host).keeps_output = true;
            }
            Command::Kill(host) => {
                self.processes.remove(&host);
                self.network.close_all(self.now, host);
            }
            Command::PowerCut(host) => {
                self.network.power_off(self.now, host);
                if self.processes.contains_key(&host) {
                    self.deliver(host, Input::PowerCut);
                    self.give_turn(host, self.now)?;
                    self.exits.pop();
                }
            }
            Command::Pause(host, is_paused) => {
                self.processes.entry(host).and_modify(|process| process.is_paused = is_paused);
            }
            Command::Wake(host) => {
                self.processes.entry(host).and_modify(|process| process.is_paused = false);
                self.deliver(host, Input::Slept);
            }
            Command::Names(names) => {
                for process in self.processes.values_mut() {
                    process.inbox.push(Input::Names(names.clone()));
                }
                self.names = names;
            }
            Command::Signal(host, signal) => self.deliver(host, Input::Signal(signal)),
            Command::Disk(host, disk) => {
                self.disks.insert(host, disk);
                self.deliver(host, Input::Disk(disk));
            }
            Command::WallClock(host, error_secs) => {
                self.wall_clocks.insert(host, error_secs);
                self.deliver(host, Input::WallClock(error_secs));
            }
            Command::Link(from, to, link) => self.network.set_link(from, to, link),
            Command::ResetConnections(host) => self.network.reset_all(self.now, host),
            Command::Poll => {}
        }
        Ok(())
    }

    fn append_log(&mut self, host: Host, at: Nanos, bytes: &[u8]) {
        let Process { line, keeps_output, .. } = self.process(host);
        line.extend_from_slice(bytes);
        let end = line.iter().rposition(|byte| *byte == b'\n').filter(|_| !*keeps_output);
        let Some(end) = end else { return };
        let complete: Vec<u8> = line.drain(..=end).collect();
        self.text(&complete).lines().for_each(|line| self.log(host, at, line));
    }

    /// Leaves out the run's directory, which has another name in every run.
    fn text(&self, bytes: &[u8]) -> String {
        String::from_utf8_lossy(bytes).replace(&*self.setup.directory.to_string_lossy(), "")
    }

    fn log(&mut self, host: Host, at: Nanos, line: &str) {
        let name = if host == SCENARIO { "--".into() } else { format!("m{host}") };
        let (secs, micros) = (at / SECOND, at % SECOND / 1000);
        let line = format!("{secs:>4}.{micros:06} {name} {line}\n");
        self.trace.timeline.push_str(&line);
        if self.setup.prints_timeline {
            // The reader may be gone, as with `head`.
            let _ = io::stdout().write_all(line.as_bytes());
        }
    }
}
