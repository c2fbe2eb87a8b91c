//! Escaping of text that users or other hosts control, with one function for each kind of output.
//! As in Go, control and bidirectional characters count as unprintable.
//!
//! | output | function |
//! |---|---|
//! | terminals, console logs, metric labels | [`escape_unprintable`] |
//! | JSON logs | [`escape_json`] |
//! | suggested shell commands | [`shell_quote`] |

use crate::quote::{escape, is_printable};
use std::fmt::{Display, Write as _};

/// Escapes only unprintable characters, so that the result cannot control a terminal.
pub fn escape_unprintable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            '"' | '\\' | '\t' => shown.push(char),
            _ => escape(&mut shown, char, '"'),
        }
    }
    shown
}

/// Escapes the unprintable characters that JSON allows in strings. `json` is a single line, and
/// keeps its meaning.
pub fn escape_json(json: String) -> String {
    if json.chars().all(is_printable) {
        return json;
    }
    let mut shown = String::with_capacity(json.len());
    for char in json.chars() {
        if is_printable(char) {
            shown.push(char);
        } else {
            for unit in char.encode_utf16(&mut [0; 2]) {
                let _ = write!(shown, "\\u{unit:04x}");
            }
        }
    }
    shown
}

/// Quotes a word for a shell. Unprintable characters are escaped too, in the form `$'...'`.
pub fn shell_quote(word: impl Display) -> String {
    let word = word.to_string();
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "-_./:,@%+=".contains(char);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word;
    }
    if word.chars().all(is_printable) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    // Without quotes inside, this is still one harmless word in a shell that lacks the form.
    let escaped = word.bytes().map(|byte| match char::from(byte) {
        plain if is_plain(plain) => plain.to_string(),
        _ => format!("\\{byte:03o}"),
    });
    format!("$'{}'", escaped.collect::<String>())
}

/// Whether a text begins or ends with whitespace or a byte order mark, which an editor does not
/// show.
pub fn has_invisible_end(text: &str) -> bool {
    text.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}') != text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_back_the_same_word() {
        assert_eq!(
            ["/var/lib/a.etcd", "a b", "it's", ""].map(shell_quote),
            ["/var/lib/a.etcd", "'a b'", r"'it'\''s'", "''"]
        );
        for word in ["$(echo x)", "`echo x`; *", "~", "a\n'b\\", "\x1b[2J1\u{202e}ü"] {
            let quoted = shell_quote(word);
            assert!(quoted.chars().all(is_printable), "{quoted:?}");
            let script = format!("printf '<%s>' {quoted}");
            let shell = std::process::Command::new("bash").args(["-c", &script]).output();
            assert_eq!(shell.expect("bash runs").stdout, format!("<{word}>").as_bytes());
        }
    }

    #[test]
    fn control_and_bidirectional_characters_are_escaped() {
        assert_eq!(escape_unprintable("ü\x1b\u{9b}\u{202e}"), r"ü\x1b\u009b\u202e");
        assert_eq!(
            escape_json("\"ü\\n\x7f\u{202e}\u{e0001}\"".into()),
            r#""ü\n\u007f\u202e\udb40\udc01""#
        );
    }
}
