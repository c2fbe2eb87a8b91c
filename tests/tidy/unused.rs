//! Finds unused `pub` items. The compiler does not report them, since another crate might use them.

use crate::PRODUCT;
use crate::source::{declared, product};
use std::collections::HashMap;

const KINDS: [&str; 7] = ["fn", "const", "static", "struct", "enum", "trait", "type"];

/// Items allowed although their name occurs only once in the source.
const NAMED_ELSEWHERE: [&str; 4] = [
    // Used by generated messages, which are not scanned.
    "NestedTxn",
    // For users of the library.
    "render_proxy",
    "start_member",
    "stop_member_now",
];

#[test]
fn what_is_public_is_used() {
    let files: Vec<(String, String)> = PRODUCT.iter().flat_map(|root| product(root)).collect();
    let mut counts: HashMap<&str, usize> = HashMap::new();
    for word in files
        .iter()
        .flat_map(|(_, text)| text.split(|letter: char| !letter.is_alphanumeric() && letter != '_'))
    {
        *counts.entry(word).or_default() += 1;
    }
    let mut unused = Vec::new();
    for (path, text) in &files {
        let mut before = "";
        for line in text.lines().map(str::trim) {
            let name = KINDS
                .iter()
                .find_map(|kind| declared(line, kind))
                .filter(|_| line.starts_with("pub "));
            if let Some(name) = name.filter(|name| {
                counts[*name] == 1 && before != "#[cfg(test)]" && !NAMED_ELSEWHERE.contains(name)
            }) {
                unused.push(format!("{path}: {name}"));
            }
            before = line;
        }
    }
    assert_eq!(
        unused,
        Vec::<String>::new(),
        "delete it, or mark it with #[cfg(test)] if only tests of its crate need it"
    );
}
