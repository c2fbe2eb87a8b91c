//! The patches that plant bugs for the simulation still apply, and each says what it breaks.

use crate::source::{read, root};

const FOLDER: &str = "tests/sim/planted";

/// The lines that a hunk expects to find.
fn before(hunk: &str) -> String {
    let kept = hunk.lines().skip(1).filter_map(|line| line.strip_prefix([' ', '-']));
    kept.flat_map(|line| [line, "\n"]).collect()
}

#[test]
fn each_planted_bug_applies_and_is_described() {
    let entries = std::fs::read_dir(root().join(FOLDER)).expect("a directory");
    let names: Vec<String> =
        entries.map(|entry| entry.expect("an entry").file_name().display().to_string()).collect();
    assert!(names.len() >= 15, "{names:?}");
    let count = format!("lists all {}.", names.len());
    assert!(read("docs/testing.md").contains(&count), "docs/testing.md must say: {count}");
    for name in names {
        let patch = read(&format!("{FOLDER}/{name}"));
        assert!(patch.contains("\n@@ "), "{name} changes nothing");
        for part in patch.split("\n--- a/").skip(1) {
            let path = part.lines().next().expect("a path");
            for hunk in part.split("\n@@ ").skip(1) {
                assert!(read(path).contains(&before(hunk)), "{name} no longer applies to {path}");
            }
        }
        let sentence = patch.lines().next().expect("a line");
        assert!(sentence.ends_with('.'), "{name} must begin with a sentence about its bug");
    }
}
