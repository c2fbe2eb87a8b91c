//! All debug builds give the dependencies the same features. `tests/features` says why.

use crate::source::root;
use std::collections::BTreeSet;
use std::process::Command;

/// The crates that do not name `rusd-test-features`.
const APART: [&str; 3] = ["rusd-proto", "rusd-sim-preload", "rusd-test-features"];

/// Returns each package of the tree with its features.
fn tree(options: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]);
    let output = cargo.args(options.split(' ')).current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    let lines = text.lines().map(|line| line.trim_end_matches("(*)").trim_end());
    lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

#[test]
fn slow_every_debug_build_chooses_the_same_features() {
    let members = tree("--workspace --depth=0");
    let members = members.iter().filter_map(|line| line.split(' ').next());
    let members: Vec<&str> = members.filter(|name| !APART.contains(name)).collect();

    // A crate that the macros use too appears twice, and one form could hide a change of the other.
    for edges in ["--edges=normal,no-proc-macro", "--edges=normal,build"] {
        let shared = tree(&format!("--workspace {edges},dev"));
        let tests = members.iter().map(|name| format!("-p {name} {edges},dev"));
        // Without a package, cargo selects what `cargo run` does.
        for options in tests.chain([edges.to_owned()]) {
            let mut own = tree(&options);
            own.retain(|line| !line.starts_with("rusd") && !shared.contains(line));
            assert!(own.is_empty(), "{options}: tests/features lacks features of {own:?}");
        }
    }
}
