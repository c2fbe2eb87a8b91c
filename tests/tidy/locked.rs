//! Restricts who may depend on the crates in `patches/`. They implement only what openraft needs,
//! and would surprise any other user: the histogram has no tables.

use crate::source::read;

/// Returns the packages in `Cargo.lock` that depend on the one whose entry has this prefix.
fn dependents(lock: &str, on: &str) -> Vec<String> {
    let quoted = |line: &str| line.split('"').nth(1).unwrap_or_default().to_owned();
    let depends = |package: &&str| {
        package.lines().any(|line| line.starts_with(" \"") && (quoted(line) + " ").starts_with(on))
    };
    let packages = lock.split("[[package]]").skip(1).filter(depends);
    packages
        .map(|package| {
            quoted(package.lines().find(|line| line.starts_with("name = ")).expect("it has a name"))
        })
        .collect()
}

#[test]
fn patches_are_used_only_by_their_dependencies() {
    let lock = read("Cargo.lock");
    assert_eq!(dependents(&lock, "base2histogram "), ["openraft"]);
}
