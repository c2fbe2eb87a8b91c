//! What a batch of seeds has reached. A large batch fails if it has missed something, so that no
//! part of the product drops out of the simulation unnoticed.

use crate::commands;
use crate::pairs::{self, PAIRS_LINE, USAGE_LINE};
use std::collections::{BTreeMap, BTreeSet};

/// A batch of at least this many seeds fails if some kind of log command was never applied.
const COMMAND_SEEDS_MIN: usize = 150;
/// The same for the rare paths, the pairs, the flags and the commands.
const FULL_SEEDS_MIN: usize = 1000;
/// A long batch says after each this many seeds what it still lacks.
const PROGRESS_SEEDS: usize = 100;
/// How many of each kind it names.
const PROGRESS_NAMES_MAX: usize = 40;
/// How the scenario's lines for an injected fault or an operation begin.
const INJECTIONS: [&str; 2] = [" -- FAULT ", " -- OPERATION "];
/// The flags and commands that seeds use, and those that they do not. `tests/tidy` reads it too.
const USAGE: &str = include_str!("usage.txt");

/// The rare paths, each with a phrase of the timeline that shows it.
const RARE_PATHS: &[(&str, &str)] = &[
    ("access ended under a writing user", "a user has written until its access ended"),
    ("certificates renewed", "the certificates were renewed in time"),
    ("certificates expired", "the certificates have expired"),
    ("watch across a client's outage", "the watch has survived"),
    ("waiter behind a cut link", "the waiter has left at its deadline"),
    ("list across a client's pause", "the slow list is complete"),
    ("refusal by a limit", "limits have refused"),
    ("quota reached", "the quota is reached"),
    ("revision raised", "the revision is raised"),
    ("copy over a narrow link", "the copier's link is narrow"),
    ("copy ended", "a copy has ended"),
    ("copy stopped by a lost history", "has noticed a lost history"),
    ("crowd of writers", "a crowd has made 300 writes"),
    ("majority accepted", "has accepted the majority's state"),
    ("damage during a change", "a member is damaged during a change"),
    ("scheduled backup restored", "a scheduled backup was restored"),
    ("peer port reported", "peer_port_unreachable"),
    ("write during a fault", "progress during the fault"),
    ("new voter needed for the quorum", "fails before"),
    ("transfer on slow disks", "the target has won its election"),
    ("blackout after an election", "before the new leader's first sync"),
    ("lease id reused", " reused leases"),
    ("lock acquired by a retry", "acquired by a retry"),
    ("waiter without a lease refused", "refused a waiter without a lease"),
    ("point of a backup restored", "--to-point="),
    ("second promotion from one point", "was left out, and is promoted now"),
    ("old site returned", "return with their old data"),
    ("advice followed", "the advice has led to a new cluster"),
    ("command interrupted", "the command is interrupted"),
    ("client of both sites", "a client of both sites is served"),
    ("new member wiped", "is wiped, and only"),
    ("continuous backup restored", "backup restored"),
    ("upload retried", "continuous backup failed, and is retried"),
    ("proposal resubmitted", "resubmitting a proposal"),
    ("peer cannot be dialed", "using its open connections instead"),
    ("leader fails pings", "sends heartbeats but does not respond to pings"),
    ("snapshot installed", "snapshot installed"),
    ("leader without a quorum", "stepped down to follower since quorum is not active"),
    ("read retried", "waiting for ReadIndex response took too long"),
    ("state repaired", "repaired the state"),
    ("member rejoined", "rejoining the cluster under a new ID"),
    ("storage failure", "storage failed"),
    ("journal failure", "journal write failed"),
    ("NOSPACE alarm", "no space for further writes"),
    ("storage format converted", "storage format converted"),
    ("delta logged", "the Raft log holds compare-and-swap deltas"),
    ("deltas purged", "purged all deltas from the Raft log"),
    ("defragmentation", "] defragmented"),
    ("journal replayed", "replaying the journal"),
    ("frames retained", "large entries stay in the journal"),
    ("retained frames recovered", "verified the log in retained journals"),
    ("snapshot transfer failed", "failed to send database snapshot"),
    ("snapshot transfer resumed", "snapshot transfer resumed"),
    ("fast failover", "leader is down (peer port closed)"),
    ("leader leaves a slow disk", "this leader's disk is sick"),
    ("pending voter promoted", "promoted a pending voter"),
    ("lease checkpoint of unknown outcome", "lease checkpoint failed"),
    ("wrong member reached", "the call was meant for another member"),
    ("slow DNS lookup", "slow DNS lookup"),
    ("client turned away", "has turned a client away"),
    ("election waits for all voters", "waits by design"),
    ("link reported down", "link_down"),
    ("overload before recovery", "overloaded: refusing"),
    ("an hour of full service", "is due for an hour"),
    ("wiped member fenced", "has already been bootstrapped"),
    ("rolled-back member fenced", "has lost entries that it had acknowledged"),
];

/// In how many seeds each thing was seen.
#[derive(Default)]
pub struct Coverage {
    seeds: usize,
    pub injections: usize,
    paths: BTreeMap<String, usize>,
    commands: BTreeMap<String, usize>,
    pairs: BTreeMap<String, usize>,
    usage: BTreeMap<String, usize>,
}

impl Coverage {
    /// Adds a seed, with the kinds of log commands that it has applied.
    pub fn add(&mut self, timeline: &str, applied: &BTreeSet<&str>) {
        let count = |counts: &mut BTreeMap<String, usize>, names: Vec<&str>| {
            names.into_iter().for_each(|name| *counts.entry(name.into()).or_default() += 1);
        };
        let listed = |start: &str| {
            let line =
                timeline.rsplit_once(&format!(" -- {start}")).and_then(|it| it.1.lines().next());
            line.unwrap_or_default().split_whitespace().collect()
        };
        self.seeds += 1;
        self.injections += INJECTIONS.map(|it| timeline.matches(it).count()).iter().sum::<usize>();
        let paths = RARE_PATHS.iter().filter(|(_, phrase)| timeline.contains(phrase));
        count(&mut self.paths, paths.map(|(path, _)| *path).collect());
        count(&mut self.commands, applied.iter().copied().collect());
        count(&mut self.pairs, listed(PAIRS_LINE));
        count(&mut self.usage, listed(USAGE_LINE));
    }

    /// Prints what is missing now and then, so that an interrupted batch has a result too.
    pub fn print_progress(&self, has_previous_release: bool) {
        if self.seeds.is_multiple_of(PROGRESS_SEEDS) {
            for (names, _) in self.missing(has_previous_release) {
                let named = &names[..names.len().min(PROGRESS_NAMES_MAX)];
                if !names.is_empty() {
                    println!("after {} seeds, {} are missing: {named:?}", self.seeds, names.len());
                }
            }
        }
    }

    /// The log commands, rare paths, pairs, and flags and commands that no seed has reached. Each
    /// list comes with the number of seeds from which on it must be empty.
    fn missing(&self, has_previous_release: bool) -> [(Vec<String>, usize); 4] {
        let pairs = pairs::required(has_previous_release);
        let used = USAGE
            .lines()
            .filter_map(|line| line.strip_prefix("used: "))
            .flat_map(str::split_whitespace);
        let demands = [
            (commands::all(), &self.commands, COMMAND_SEEDS_MIN),
            (RARE_PATHS.iter().map(|(path, _)| *path).collect(), &self.paths, FULL_SEEDS_MIN),
            (pairs.iter().map(String::as_str).collect(), &self.pairs, FULL_SEEDS_MIN),
            (used.collect(), &self.usage, FULL_SEEDS_MIN),
        ];
        demands.map(|(names, counts, seeds_min)| {
            let missing = names.into_iter().filter(|name| !counts.contains_key(*name));
            (missing.map(String::from).collect(), seeds_min)
        })
    }

    /// Prints the counts. Returns whether a batch of this size has reached enough.
    pub fn report(&self, is_focused: bool, has_previous_release: bool) -> bool {
        let paths = Vec::from_iter(RARE_PATHS.iter().map(|(path, _)| *path));
        let pairs = pairs::required(has_previous_release);
        print_counts("reached each rare path", &paths, &self.paths);
        print_counts("show each command in their logs", &commands::all(), &self.commands);
        self.print_pairs(&Vec::from_iter(pairs.iter().map(String::as_str)));
        let mut is_covered = true;
        for (names, seeds_min) in self.missing(has_previous_release) {
            if !names.is_empty() && !is_focused && self.seeds >= seeds_min {
                println!("FAILED: no seed has reached {names:?}");
                is_covered = false;
            }
        }
        is_covered
    }

    /// A line for each feature, fault and operation: how many of its pairs the batch has had, and
    /// the rarest ones. `A>B` is the operation B after A.
    fn print_pairs(&self, required: &[&str]) {
        let count = |pair: &str| self.pairs.get(pair).copied().unwrap_or(0);
        let seen = |pairs: &[&str]| pairs.iter().filter(|pair| count(pair) > 0).count();
        println!(
            "\n{} of {} pairs were combined. By part, with the rarest:",
            seen(required),
            required.len()
        );
        let mut parts: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for pair in required {
            for part in BTreeSet::from_iter(pair.split(['+', '>'])) {
                parts.entry(part).or_default().push(pair);
            }
        }
        for (part, mut pairs) in parts {
            pairs.sort_by_key(|pair| count(pair));
            let rarest = Vec::from_iter(pairs[..3].iter().map(|it| format!("{it} {}", count(it))));
            println!("{:>4}/{:<3} {part:<18} {}", seen(&pairs), pairs.len(), rarest.join(", "));
        }
        for (first, others, reason) in pairs::EXCEPTIONS {
            println!("not required: {first} with {others}. {reason}");
        }
    }
}

fn print_counts(title: &str, names: &[&str], counts: &BTreeMap<String, usize>) {
    println!("\nseeds that {title}:");
    for name in BTreeSet::from_iter(names) {
        println!("{:>7} {name}", counts.get(*name).unwrap_or(&0));
    }
}
