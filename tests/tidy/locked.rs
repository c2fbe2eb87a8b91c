//! The crates in `patches/` do only what two dependencies need. Whoever else used them would
//! get less than the name promises: a condition variable that wakes one waiter where all were asked
//! for, or a histogram without tables.

use crate::source::read;

/// The packages of `Cargo.lock` that depend on one whose entry begins so.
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
fn only_those_use_the_substitutes_for_whom_they_are_made() {
    let lock = read("Cargo.lock");
    assert_eq!(dependents(&lock, "parking_lot 0.11."), ["rusd-storage", "sled"]);
    assert_eq!(dependents(&lock, "base2histogram "), ["openraft"]);
}
