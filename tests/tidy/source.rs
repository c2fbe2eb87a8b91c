//! Helpers for reading the repository's source files.

use std::path::{Path, PathBuf};

/// Reads a file of this repository.
pub fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns all Rust files under a directory, with their paths from the repository root.
pub fn sources(folder: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut open = vec![PathBuf::from(folder)];
    while let Some(path) = open.pop() {
        if path.ends_with("generated") {
            continue;
        }
        if root().join(&path).is_dir() {
            let names = std::fs::read_dir(root().join(&path))
                .expect("readable")
                .map(|entry| entry.expect("an entry").file_name());
            // Skips build output.
            open.extend(names.filter(|name| name != "target").map(|name| path.join(name)));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let path = path.display().to_string();
            let text = read(&path);
            found.push((path, text));
        }
    }
    found
}

/// Returns the lines that are not comments.
pub fn code(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.trim_start().starts_with("//"))
}

/// Returns the source without its trailing tests.
pub fn without_tests(text: &str) -> &str {
    let begins_tests = |at: usize| {
        text[at..].lines().nth(1).is_some_and(|line| line.contains("mod ") && line.ends_with('{'))
    };
    let tests = text.match_indices("#[cfg(test)]").find(|(at, _)| begins_tests(*at));
    tests.map_or(text, |(at, _)| &text[..at])
}

/// Returns a crate's product files, without tests and comments.
pub fn product(folder: &str) -> Vec<(String, String)> {
    let all = sources(folder);
    let tests: Vec<String> = all.iter().flat_map(|(path, text)| test_modules(path, text)).collect();
    let is_test = |path: &str| {
        tests.iter().any(|test| {
            path.strip_prefix(test.as_str())
                .is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
        })
    };
    let kept = all.into_iter().filter(|(path, _)| !is_test(path));
    kept.map(|(path, text)| (path, code(without_tests(&text)).collect::<Vec<_>>().join("\n")))
        .collect()
}

/// Returns a file's test-only modules, as paths without extensions.
fn test_modules(path: &str, text: &str) -> Vec<String> {
    let folder = folder_of(path);
    let declared = text
        .match_indices("#[cfg(test)]")
        .filter_map(|(at, _)| text[at..].lines().nth(1)?.split_once("mod ")?.1.strip_suffix(';'));
    declared.map(|name| format!("{folder}/{name}")).collect()
}

/// Returns the directory of a file's submodules.
pub fn folder_of(path: &str) -> &str {
    let ends = ["/mod.rs", "/lib.rs", "/main.rs", ".rs"];
    ends.iter().find_map(|end| path.strip_suffix(*end)).expect("a Rust file")
}

/// Returns the name of the item of this kind that a line declares.
pub fn declared<'a>(line: &'a str, kind: &str) -> Option<&'a str> {
    let (before, rest) = line.split_once(&format!("{kind} "))?;
    let is_modifier = |word: &str| {
        word.starts_with("pub")
            || word.ends_with(')')
            || ["const", "async", "unsafe"].contains(&word)
    };
    let name = rest.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next()?;
    (before.split_whitespace().all(is_modifier)
        && !name.is_empty()
        && !["fn", "unsafe"].contains(&name))
    .then_some(name)
}
