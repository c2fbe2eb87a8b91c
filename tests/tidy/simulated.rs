//! A feature is done when simulated seeds use it beside all the others. So each flag of a member
//! and each command is in some seed, or else `tests/sim/usage.txt` says why not.

use crate::source::{read, sources};
use std::collections::BTreeSet;
use std::process::Command;

fn listed(kind: &str) -> Vec<String> {
    let text = read("tests/sim/usage.txt");
    let lines = text.lines().filter_map(|line| line.strip_prefix(kind));
    lines.flat_map(str::split_whitespace).map(String::from).collect()
}

/// The help indents the name of a command by two spaces.
fn commands() -> Vec<String> {
    let help =
        Command::new(env!("CARGO_BIN_EXE_rusd")).arg("--help").output().expect("it is built");
    let help = String::from_utf8_lossy(&help.stdout);
    let section = help.split("Commands:\n").nth(1).and_then(|rest| rest.split("\n\n").next());
    let names = section.expect("a list of commands").lines().filter_map(|it| it.strip_prefix("  "));
    names.filter(|name| !name.starts_with(' ')).map(String::from).collect()
}

#[test]
fn each_flag_and_command_is_in_a_seed_or_has_a_reason() {
    let flags = rusd_config::flags::all().map(|flag| format!("--{}", flag.name));
    let known = BTreeSet::from_iter(flags.chain(commands()));
    let names = [listed("used:"), listed("unused:")].concat();
    let distinct = BTreeSet::from_iter(names.iter().cloned());
    assert_eq!(distinct.len(), names.len(), "tests/sim/usage.txt has a name twice");
    let odd = Vec::from_iter(known.symmetric_difference(&distinct));
    assert!(odd.is_empty(), "use these in a seed, and list them in tests/sim/usage.txt: {odd:?}");
}

/// Only a large batch can prove it. Some names are put together, so this looks for their last word.
#[test]
fn the_simulation_names_what_is_listed_as_used() {
    let text = String::from_iter(sources("tests/sim").into_iter().map(|(_, text)| text));
    for name in listed("used:") {
        let word = name.rsplit('-').next().expect("a word");
        assert!(text.contains(word), "no seed uses {name}");
    }
}
