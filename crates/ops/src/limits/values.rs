//! Parsers for human-readable sizes and rates.

use rusd_ctl::exit::{Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_gocompat::{parse_size, quote};

/// Parses `1GiB`, `500MB`, `1.5Gi` or a number of bytes.
pub fn size(text: &str) -> Outcome<u64> {
    match parse_size(text) {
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
