//! Go's `%q` verb: quoting and unquoting strings.

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};
use std::fmt::Write as _;

/// Formats with `%q`: double quotes, with unprintable characters and invalid UTF-8 escaped.
pub fn quote(input: &(impl AsRef<[u8]> + ?Sized)) -> String {
    let mut quoted = String::from("\"");
    for chunk in input.as_ref().utf8_chunks() {
        for char in chunk.valid().chars() {
            escape(&mut quoted, char, '"');
        }
        for byte in chunk.invalid() {
            let _ = write!(quoted, "\\x{byte:02x}");
        }
    }
    quoted + "\""
}

/// Formats one character with `%q`, in single quotes.
pub fn quote_char(char: char) -> String {
    let mut quoted = String::from("'");
    escape(&mut quoted, char, '\'');
    quoted + "'"
}

pub(crate) fn escape(quoted: &mut String, char: char, mark: char) {
    let simple = match char {
        '\x07' => "\\a",
        '\x08' => "\\b",
        '\x0c' => "\\f",
        '\n' => "\\n",
        '\r' => "\\r",
        '\t' => "\\t",
        '\x0b' => "\\v",
        '\\' => "\\\\",
        _ if char == mark => {
            quoted.push('\\');
            return quoted.push(mark);
        }
        _ if is_printable(char) => return quoted.push(char),
        ..' ' | '\x7f' => return write!(quoted, "\\x{:02x}", u32::from(char)).unwrap_or_default(),
        ..='\u{ffff}' => return write!(quoted, "\\u{:04x}", u32::from(char)).unwrap_or_default(),
        _ => return write!(quoted, "\\U{:08x}", u32::from(char)).unwrap_or_default(),
    };
    quoted.push_str(simple);
}

/// As in Go, everything is printable but the categories "other" and "separator", apart from the
/// space. Rust's own rule changes between releases, and escapes the vowel marks of many scripts.
pub(crate) fn is_printable(char: char) -> bool {
    if char.is_ascii() {
        return !char.is_ascii_control();
    }
    let category = CodePointMapData::<GeneralCategory>::new().get(char);
    !GeneralCategoryGroup::Other.union(GeneralCategoryGroup::Separator).contains(category)
}

/// Parses a quoted string after whitespace, as `Sscanf` does with `%q`. Returns it and the rest.
pub fn scan_quoted(input: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let input = input.trim_ascii_start();
    let (mark, rest) = input.split_first()?;
    match mark {
        b'`' => {
            let end = rest.iter().position(|byte| *byte == b'`')?;
            Some((rest[..end].to_vec(), &rest[end + 1..]))
        }
        b'"' => unescape(rest),
        _ => None,
    }
}

fn unescape(mut input: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut text = Vec::new();
    loop {
        let (byte, rest) = input.split_first()?;
        input = rest;
        match byte {
            b'"' => return Some((text, input)),
            b'\n' => return None,
            b'\\' => {
                let (escaped, rest) = input.split_first()?;
                input = rest;
                let digits = match escaped {
                    b'x' => 2,
                    b'u' => 4,
                    b'U' => 8,
                    b'0'..=b'7' => {
                        let value = u16::from_str_radix(
                            std::str::from_utf8(&[*escaped, *input.first()?, *input.get(1)?])
                                .ok()?,
                            8,
                        )
                        .ok()?;
                        text.push(u8::try_from(value).ok()?);
                        input = &input[2..];
                        continue;
                    }
                    _ => {
                        text.push(simple(*escaped)?);
                        continue;
                    }
                };
                let value =
                    u32::from_str_radix(std::str::from_utf8(input.get(..digits)?).ok()?, 16)
                        .ok()?;
                input = &input[digits..];
                if digits == 2 {
                    text.push(u8::try_from(value).ok()?);
                } else {
                    text.extend(char::from_u32(value)?.encode_utf8(&mut [0; 4]).as_bytes());
                }
            }
            _ => text.push(*byte),
        }
    }
}

fn simple(escaped: u8) -> Option<u8> {
    Some(match escaped {
        b'a' => 7,
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 11,
        b'\\' | b'"' => escaped,
        _ => return None,
    })
}

#[test]
fn quoting_round_trips() {
    for (bytes, quoted) in [
        (&b"a\"b\\"[..], r#""a\"b\\""#),
        (b"\x00\n\x7f\xff", r#""\x00\n\x7f\xff""#),
        ("ü\u{a0}\u{301}'".as_bytes(), "\"ü\\u00a0\u{301}'\""),
    ] {
        assert_eq!(quote(bytes), quoted);
        assert_eq!(scan_quoted(quoted.as_bytes()), Some((bytes.to_vec(), &b""[..])));
    }
    assert_eq!(scan_quoted(b"  `a\\n`) x"), Some((b"a\\n".to_vec(), &b") x"[..])));
    assert_eq!(scan_quoted(br#""\101\x41""#), Some((b"AA".to_vec(), &b""[..])));
    for wrong in [&b"a"[..], b"\"a", br#""\q""#, br#""\777""#, b"\"\\", b""] {
        assert_eq!(scan_quoted(wrong), None);
    }
    assert_eq!(quote_char('x'), "'x'");
}
