//! Runs the operator's commands, and checks what holds for all of them:
//!
//! - Every command ends.
//! - One that fails without a fault has refused, and so has changed nothing.
//! - The flag that its error asks for lets it go on.

use crate::cluster::{Cluster, client_urls, host, name};
use crate::requests::{channel_to, request};
use crate::security;
use crate::world::Feature;
use rusd::pb::sites::sites_client::SitesClient;
use rusd::pb::sites::{DescribeRequest, DescribeResponse};
use rusd_sim::protocol::{Command, Host, MILLISECOND, Machine, Nanos};
use std::ops::Range;
use std::time::Duration;

/// The hosts of the commands that need no member's files.
pub const TOOL_HOSTS: Range<Host> = 100..104;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Beyond this, a command with a password needs more than its default timeout.
const DISTANT_LATENCY: Nanos = 250 * MILLISECOND;
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A command may wait this long for a member, beyond what the cluster needs.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(60);

/// How a command has ended.
pub struct Outcome {
    pub code: Option<i32>,
    pub output: String,
}

impl Outcome {
    pub fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    /// The words of the output, without the punctuation around them.
    fn words(&self) -> impl DoubleEndedIterator<Item = &str> {
        let words = self.output.split(|it: char| it.is_whitespace() || "`\"'".contains(it));
        words.map(|word| word.trim_end_matches(['.', ',', ';', ':', ')']))
    }

    /// The last one that begins so.
    pub fn word(&self, start: &str) -> Option<String> {
        self.words().rfind(|word| word.starts_with(start)).map(String::from)
    }
}

pub fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(String::from).collect()
}

/// Kills a command whose caller has gone.
struct Running<'a>(&'a Cluster, Host);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.execute(Command::Kill(self.1));
        self.0.commands.borrow_mut().remove(&self.1);
    }
}

/// Runs a process until it ends, on a stopped member's host or else on one of its own.
pub async fn run_for_ever(cluster: &Cluster, seat: Option<usize>, words: Vec<String>) -> Outcome {
    let free = || TOOL_HOSTS.into_iter().find(|host| !cluster.commands.borrow().contains_key(host));
    let host = seat.map(host).or_else(free).expect("few commands run at once");
    cluster.pairs.note_usage(&words);
    cluster.commands.borrow_mut().insert(host, None);
    let _running = Running(cluster, host);
    // A member's host may be far from the others.
    let variables = seat.map(|_| "ETCDCTL_DIAL_TIMEOUT=10s ETCDCTL_COMMAND_TIMEOUT=15s");
    let words = [self::words(variables.unwrap_or_default()), words].concat();
    cluster.execute(Command::Run(host, Machine::default(), words));
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        cluster.execute(Command::Poll);
        if let Some(exit) = cluster.commands.borrow_mut().get_mut(&host).and_then(Option::take) {
            return Outcome { code: exit.code, output: exit.output };
        }
    }
}

/// The same for a command that must end by itself.
pub async fn run_quietly(cluster: &Cluster, seat: Option<usize>, words: Vec<String>) -> Outcome {
    let (command, timeout) = (words[0].clone(), cluster.world.progress_timeout() + MEMBER_TIMEOUT);
    match tokio::time::timeout(timeout, run_for_ever(cluster, seat, words)).await {
        Ok(outcome) if outcome.code.is_some() => outcome,
        Ok(outcome) => cluster.fail(format!("{command} has crashed: {}", outcome.output)).await,
        Err(_) => cluster.fail(format!("{command} has not ended after {timeout:?}")).await,
    }
}

/// The same, with the command and its output in the timeline.
pub async fn run(cluster: &Cluster, seat: Option<usize>, words: Vec<String>) -> Outcome {
    let is_shown = |word: &&String| seat.is_none() && !word.contains("/pki/");
    let shown = words[..2].iter().chain(words[2..].iter().filter(is_shown));
    let line = Vec::from_iter(shown.map(|word| &**word)).join(" ");
    println!("$ rusd {line}{}", seat.map(|seat| format!(" on {}", name(seat))).unwrap_or_default());
    let outcome = run_quietly(cluster, seat, words).await;
    println!("the command has ended with {:?}: {}", outcome.code, outcome.output.trim_end());
    outcome
}

/// A command of a client, which the operator repeats until it has done its work.
pub struct Task<'a> {
    cluster: &'a Cluster,
    words: Vec<String>,
    endpoints: Vec<usize>,
    seat: Option<usize>,
    /// The flags that the operator adds if an error names them.
    consents: Vec<String>,
    interruptions: usize,
    /// How many faults there had been when it began, unless one lasted or has interrupted it.
    faults_at_start: Option<usize>,
}

impl<'a> Task<'a> {
    /// The first attempts may be interrupted, and it may log in with root's password.
    pub fn new(cluster: &'a Cluster, line: &str, endpoints: &[usize]) -> Self {
        let mut words = [words(line), security::command_flags()].concat();
        if cluster.world.has(Feature::Users) && cluster.chance(0.5) {
            words.push(format!("--user=root:{}", security::ROOT_PASSWORD));
            // A login takes several round trips between the members.
            if cluster.world.links.iter().flatten().any(|link| link.latency > DISTANT_LATENCY) {
                words.extend(["--dial-timeout=15s".into(), "--command-timeout=15s".into()]);
            }
        }
        let (endpoints, interruptions) = (endpoints.to_vec(), cluster.pick(&[0, 0, 1, 3]));
        let pending_at = cluster.memory.abandoned_at.get().max(cluster.memory.released_at.get());
        let is_calm = !cluster.pairs.has_faults()
            && !cluster.memory.has_damage.get()
            && pending_at.is_none_or(|at| at.elapsed() > crate::requests::REQUEST_TIMEOUT);
        let faults_at_start = is_calm.then(|| cluster.pairs.fault_count());
        let (seat, consents) = (None, Vec::new());
        Self { cluster, words, endpoints, seat, consents, interruptions, faults_at_start }
    }

    /// It runs on the host of a stopped member.
    pub fn on(self, seat: usize) -> Self {
        Self { seat: Some(seat), ..self }
    }

    pub fn consenting_to(self, flags: &str) -> Self {
        Self { consents: words(flags), ..self }
    }

    /// Runs the command once. `None` if the operator has interrupted it.
    pub async fn attempt(&mut self) -> Option<Outcome> {
        let cluster = self.cluster;
        let endpoints = format!("--endpoints={}", client_urls(&self.endpoints));
        let command = run(cluster, self.seat, [self.words.clone(), vec![endpoints]].concat());
        if self.interruptions > 0 {
            self.interruptions -= 1;
            let delay = async {
                tokio::time::sleep(cluster.between(Duration::ZERO..POLL_INTERVAL)).await;
                cluster.pause(2).await;
            };
            tokio::select! {
                outcome = command => return Some(self.consent(outcome)),
                () = delay => println!("FAULT the command is interrupted"),
            }
            self.abandon();
            return None;
        }
        let (faults, before) = (cluster.pairs.fault_count(), roles(cluster).await);
        let outcome = command.await;
        // After a fault or an earlier attempt, a change may still be on its way.
        let is_undisturbed =
            self.faults_at_start == Some(faults) && faults == cluster.pairs.fault_count();
        // A lagging member that removes itself may exit before it responds. That is no refusal.
        let is_unanswered = self.words.join(" ").starts_with("ctl member remove ")
            && self.endpoints.iter().all(|seat| cluster.seats[*seat].is_in_transition.get())
            && outcome.output.contains("code = Unavailable desc = transport error");
        if !outcome.is_success() && is_undisturbed && !is_unanswered {
            // A member that lags, such as a standby, may apply an earlier change meanwhile.
            let newest = before.iter().flatten().max().map(|(_, roles)| roles);
            for (before, after) in before.iter().zip(roles(cluster).await) {
                if let Some(((_, before), (_, after))) = before.as_ref().zip(after)
                    && Some(before) == newest
                    && *before != after
                {
                    let command = &self.words[0];
                    cluster.violation(format!("{command} has refused, but made {before} {after}"));
                }
            }
        }
        // A request that has timed out may still take effect.
        if outcome.output.contains("context deadline exceeded") {
            self.abandon();
        }
        Some(self.consent(outcome))
    }

    fn abandon(&mut self) {
        self.faults_at_start = None;
        self.cluster.memory.abandoned_at.set(Some(std::time::Instant::now()));
    }

    fn consent(&mut self, outcome: Outcome) -> Outcome {
        let is_asked =
            |flag: &mut String| !outcome.is_success() && outcome.words().any(|word| word == flag);
        self.words.extend(self.consents.extract_if(.., is_asked));
        outcome
    }

    /// Repeats the command until it succeeds.
    pub async fn complete(mut self) -> Outcome {
        loop {
            match self.attempt().await {
                Some(outcome) if outcome.is_success() => return outcome,
                _ => self.cluster.pause(3).await,
            }
        }
    }
}

/// What a member says of its cluster.
pub async fn describe(seat: usize, linearizable: bool) -> Result<DescribeResponse, String> {
    let ask = async |_| {
        SitesClient::new(channel_to(seat)).describe(DescribeRequest { linearizable }).await
    };
    Ok(request(seat, DESCRIBE_TIMEOUT, ask).await?.into_inner())
}

/// The applied index of each member that responds, and what a command could change there.
async fn roles(cluster: &Cluster) -> Vec<Option<(u64, String)>> {
    let of_seat = async |seat: usize| {
        cluster.seats[seat].is_running.get().then_some(())?;
        let DescribeResponse { members, incarnation, applied_index, .. } =
            describe(seat, false).await.ok()?;
        let roles = Vec::from_iter(members.iter().map(|it| (it.id, it.is_standby)));
        Some((applied_index, format!("incarnation {incarnation:x} with {roles:x?}")))
    };
    if cluster.pairs.has_faults() {
        return Vec::new();
    }
    futures::future::join_all(cluster.members().into_iter().map(of_seat)).await
}
