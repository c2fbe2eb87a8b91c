//! Length limits for files and functions. Split a longer file by concept, and say in its head
//! comment where the rest is.

use crate::PRODUCT;
use crate::source::{declared, sources};

const FILE_LINES_MAX: usize = 750;
/// Counts the body only.
const FUNCTION_LINES_MAX: usize = 150;
const COMMENT_COLUMNS_MAX: usize = 100;

const TESTS: [&str; 9] = [
    "tests",
    "tools/bench/micro",
    "crates/ctl/tests",
    "crates/ops/tests",
    "storage/tests",
    "storage/examples",
    "crates/transport/tests",
    "crates/etcdfiles/tests",
    "crates/sim",
];

#[test]
fn files_and_functions_fit_into_a_head() {
    let mut long = Vec::new();
    for (path, text) in PRODUCT.iter().chain(&TESTS).flat_map(|root| sources(root)) {
        if text.lines().count() > FILE_LINES_MAX {
            long.push(format!("{path} has {} lines", text.lines().count()));
        }
        let functions =
            functions(&text).into_iter().filter(|(_, lines)| *lines > FUNCTION_LINES_MAX);
        long.extend(functions.map(|(name, lines)| format!("{path}: {name} has {lines} lines")));
    }
    assert_eq!(long, Vec::<String>::new());
}

/// Wider lines are cut off in a side-by-side view or a code review.
#[test]
fn comments_fit_beside_another_file() {
    let mut wide = Vec::new();
    for (path, text) in PRODUCT.iter().chain(&TESTS).flat_map(|root| sources(root)) {
        let is_wide = |line: &str| {
            line.trim_start().starts_with("//") && line.chars().count() > COMMENT_COLUMNS_MAX
        };
        wide.extend(
            text.lines()
                .zip(1..)
                .filter(|(line, _)| is_wide(line))
                .map(|(_, number)| format!("{path}:{number}")),
        );
    }
    assert_eq!(wide, Vec::<String>::new());
}

/// Returns a file's functions with their body lengths in lines. Relies on rustfmt indenting the
/// closing brace like the first line.
fn functions(text: &str) -> Vec<(&str, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let Some(name) = declared(line, "fn") else { continue };
        let indent = &line[..line.len() - line.trim_start().len()];
        // The signature may take several lines. It ends with a semicolon if there is no body.
        let Some(begin) = (at..lines.len()).find(|at| lines[*at].ends_with(['{', '}', ';'])) else {
            continue;
        };
        let end = |line: &&str| line.strip_prefix(indent) == Some("}");
        if let Some(body) =
            lines[begin + 1..].iter().position(end).filter(|_| lines[begin].ends_with('{'))
        {
            found.push((name, body));
        }
    }
    found
}

#[test]
fn only_bodies_are_counted() {
    let text = "impl X {\n    pub fn one(\n        a: u8,\n    ) -> u8 {\n        if a {\n        \
         }\n        a\n    }\n}\ntrait Y {\n    fn none();\n}\nasync fn three() {\n    1;\n    \
         2;\n    3;\n}\nfn short() {}\n";
    assert_eq!(functions(text), [("one", 3), ("three", 3)]);
}
