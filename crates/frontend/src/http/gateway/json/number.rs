//! Parses integers in any JSON number notation.

use super::scan::{EofState, JsonScanner};

/// Maximum digits of a number with a positive exponent, as in Go. No integer type has more.
const DIGITS_MAX: usize = 20;

/// Parses a JSON number if it is an integer: `100`, `1e2` and `100.0` are equal.
pub fn parse_integer(number: &str) -> Option<i128> {
    let (negative, size) = number.strip_prefix('-').map_or((false, number), |size| (true, size));
    let (mantissa, exponent) = size.split_once(['e', 'E']).unwrap_or((size, "0"));
    let (before, after) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let (before, after) = (if before == "0" { "" } else { before }, after.trim_end_matches('0'));
    if before.is_empty() && after.is_empty() {
        return Some(0);
    }
    let exponent: i32 = exponent.parse().ok()?;
    let places = usize::try_from(exponent.unsigned_abs()).ok()?;
    let digits = if exponent >= 0 {
        let zeros = places.checked_sub(after.len())?;
        (before.len() + places <= DIGITS_MAX)
            .then(|| format!("{before}{after}{}", "0".repeat(zeros)))?
    } else {
        let kept = before.len().checked_sub(places).filter(|_| after.is_empty())?;
        let (kept, dropped) = before.split_at(kept);
        dropped.bytes().all(|digit| digit == b'0').then(|| kept.to_owned())?
    };
    let size: i128 = digits.parse().ok()?;
    Some(if negative { -size } else { size })
}

/// Parses an integer from a JSON string, the usual encoding of 64-bit integers.
pub fn parse_quoted_integer(text: &str) -> Option<i128> {
    let mut scan = JsonScanner::default();
    let begins = text.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    let is_number =
        begins && scan.read(text.as_bytes()) == Ok(None) && scan.ending() == EofState::Value;
    if is_number { parse_integer(text) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_parse_in_any_notation() {
        for (text, number) in [
            ("0", Some(0)),
            ("-0", Some(0)),
            ("-17", Some(-17)),
            ("1e3", Some(1000)),
            ("1.50e1", Some(15)),
            ("0.5e+1", Some(5)),
            ("100e-2", Some(1)),
            ("18446744073709551615", Some(u64::MAX.into())),
            ("1.5", None),
            ("15e-1", None),
            ("1e-1", None),
            ("1e20", None),
            ("1e99999999999", None),
        ] {
            assert_eq!(
                (parse_integer(text), parse_quoted_integer(text)),
                (number, number),
                "{text}"
            );
        }
    }

    #[test]
    fn malformed_quoted_numbers_are_rejected() {
        for text in ["5 6", "5,x", " 5", "5 ", "5x", "05", "", "-", "true", "1e"] {
            assert_eq!(parse_quoted_integer(text), None, "{text:?}");
        }
    }
}
