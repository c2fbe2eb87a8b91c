//! Every test has a runner, and every command that the repository names for one exists.

use crate::source::{read, root};
use std::process::Command;

/// The first column of the table in `scripts/suites.sh`.
fn suites() -> Vec<String> {
    let script = read("scripts/suites.sh");
    let table = script.split("table='").nth(1).and_then(|rest| rest.split('\'').next());
    let rows = table.expect("a table").lines();
    rows.filter_map(|row| row.split_whitespace().next().map(str::to_owned)).collect()
}

/// The files that may name a command, with their texts. Empty outside a checkout.
fn texts() -> Vec<(String, String)> {
    let mut git = Command::new("git");
    git.args(["ls-files", "*.md", "*.rs", "*.sh", "*.go", "*.yml", "*.toml"]).current_dir(root());
    let listed = git.output().map(|output| output.stdout).unwrap_or_default();
    let paths = String::from_utf8_lossy(&listed).into_owned();
    let others = paths.lines().filter(|path| *path != file!() && root().join(path).exists());
    others.map(|path| (path.to_owned(), read(path))).collect()
}

/// The words that follow `start`, each with its file.
fn named(start: &str) -> Vec<(String, String)> {
    let is_name = |letter: char| letter.is_ascii_lowercase() || "0123456789-,".contains(letter);
    let mut found = Vec::new();
    for (path, text) in texts() {
        for rest in text.split(start).skip(1) {
            let list = rest.split(|letter| !is_name(letter)).next().unwrap_or_default();
            let names = list.split(',').filter(|name| !name.is_empty());
            found.extend(names.map(|name| (path.clone(), name.to_owned())));
        }
    }
    found
}

#[test]
fn each_suite_has_its_function() {
    let script = read("scripts/suites.sh");
    assert!(suites().len() > 20, "{:?}", suites());
    for suite in suites() {
        assert!(script.contains(&format!("\nrun_{}() ", suite.replace('-', "_"))), "{suite}");
    }
}

#[test]
fn the_named_targets_and_suites_exist() {
    let (makefile, mut known) = (read("Makefile"), suites());
    known.extend(["list".into(), "rust".into()]);
    let targets = makefile.lines().find_map(|line| line.strip_prefix(".PHONY: ")).expect("targets");
    let mut unknown = [named("`make "), named("\nmake ")].concat();
    unknown
        .retain(|(_, name)| !name.starts_with('-') && !targets.split(' ').any(|one| one == name));
    unknown.extend(named("make check ONLY=").into_iter().filter(|(_, name)| !known.contains(name)));
    assert_eq!(unknown, []);
}

#[test]
fn each_ignored_test_names_what_runs_it() {
    let runners = ["make check ONLY=", "scripts/", "run by the other tests"];
    for (path, text) in texts() {
        for line in text.lines().filter(|line| line.contains("#[ignore")) {
            assert!(runners.iter().any(|runner| line.contains(runner)), "{path}: {line}");
        }
    }
}
