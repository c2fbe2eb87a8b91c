//! What no message may say.

use crate::PRODUCT;
use crate::source::sources;

/// No member can know what other disks hold.
#[test]
fn no_message_advises_deleting_data() {
    let mut phrases = vec!["must be removed".to_owned(), "rm -r".to_owned()];
    for verb in ["delete", "remove", "wipe", "erase", "empty"] {
        for owner in ["its", "the", "this", "that", "their"] {
            let things = ["data dir", "data-dir", "volume", "directory"];
            phrases.extend(things.map(|thing| format!("{verb} {owner} {thing}")));
        }
    }
    let mut found = Vec::new();
    for (path, source) in PRODUCT.iter().flat_map(|root| sources(root)) {
        if !path.contains("/tests") {
            found.extend(texts(&source).into_iter().map(|text| (path.clone(), text)));
        }
    }
    found.retain(|(_, text)| phrases.iter().any(|phrase| text.to_lowercase().contains(phrase)));
    assert_eq!(found, [], "say to move it aside");
}

/// Returns the string literals of a source file, excluding its tests.
fn texts(source: &str) -> Vec<String> {
    let source = source.split("#[cfg(test)]").next().unwrap_or_default();
    let lines: Vec<&str> =
        source.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let (source, mut texts, mut open) = (lines.join("\n"), Vec::new(), None::<String>);
    let mut chars = source.chars().peekable();
    while let Some(ch) = chars.next() {
        match (&mut open, ch) {
            (Some(text), '\\') => match chars.next() {
                // A line continuation: skip the next line's indentation.
                Some('\n') => while chars.next_if(|ch| ch.is_whitespace()).is_some() {},
                Some(escaped) => text.push(escaped),
                None => {}
            },
            (Some(_), '"') => texts.extend(open.take()),
            (Some(text), ch) => text.push(ch),
            (None, '"') => open = Some(String::new()),
            // A character literal may hold a quote or a backslash.
            (None, '\'') if chars.peek() == Some(&'"') => drop(chars.next()),
            (None, '\'') if chars.next_if_eq(&'\\').is_some() => drop(chars.next()),
            (None, _) => {}
        }
    }
    texts
}
