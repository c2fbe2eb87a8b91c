//! Parsers for human-readable sizes and rates.

use crate::exit::{Outcome, fail};
use crate::native::USAGE_ERROR;
use rusd_gocompat::quote;

/// Unit suffixes and their multipliers.
const UNITS: [(&str, u64); 9] = [
    ("", 1),
    ("k", 1000),
    ("m", 1_000_000),
    ("g", 1_000_000_000),
    ("t", 1_000_000_000_000),
    ("ki", 1 << 10),
    ("mi", 1 << 20),
    ("gi", 1 << 30),
    ("ti", 1 << 40),
];

/// Parses `1GiB`, `500MB`, `1.5Gi` or a number of bytes.
pub fn size(text: &str) -> Outcome<u64> {
    let lower = text.trim().to_lowercase();
    let (number, unit) =
        lower.split_at(lower.find(|ch: char| ch.is_alphabetic()).unwrap_or(lower.len()));
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let bytes = UNITS.iter().find(|(name, _)| *name == unit).and_then(|(_, bytes)| {
        let number = number.trim();
        let whole = number.parse::<u64>().ok().and_then(|number| number.checked_mul(*bytes));
        let part = || {
            number
                .parse::<f64>()
                .ok()
                .map(|number| number * *bytes as f64)
                .filter(|bytes| (0.0..1e18).contains(bytes))
        };
        whole.or_else(|| part().map(|bytes| bytes as u64))
    });
    match bytes {
        Some(bytes) => Ok(bytes),
        None => fail(
            USAGE_ERROR,
            format!("--size takes a size such as 1GiB or 500MB, not {}", quote(text.as_bytes())),
        ),
    }
}

/// Parses `200/s`, or a bare number.
pub fn rate(text: &str) -> Outcome<u64> {
    match text.trim().trim_end_matches("/s").parse() {
        Ok(rate) => Ok(rate),
        Err(_) => fail(
            USAGE_ERROR,
            format!("--writes takes a rate such as 200/s, not {}", quote(text.as_bytes())),
        ),
    }
}

#[test]
fn parses_sizes_and_rates() {
    for (text, expected) in [
        ("1GiB", Some(1 << 30)),
        ("1Gi", Some(1 << 30)),
        ("500MB", Some(500_000_000)),
        ("1.5 kB", Some(1500)),
        ("1073741824", Some(1 << 30)),
        ("0", Some(0)),
        ("", None),
        ("GiB", None),
        ("-1", None),
        ("1 gallon", None),
        ("99999999999TiB", None),
        ("nan", None),
    ] {
        assert_eq!(size(text).ok(), expected, "{text}");
    }
    for (text, expected) in [
        ("200/s", Some(200)),
        ("7", Some(7)),
        ("0/s", Some(0)),
        ("7/m", None),
        ("-7", None),
        ("", None),
    ] {
        assert_eq!(rate(text).ok(), expected, "{text}");
    }
}
