//! Go's `strconv` for integers and booleans, and the size format of etcd's tools.

use crate::quote::quote;
use std::num::IntErrorKind;

/// Go's `strconv.NumError`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("strconv.{function}: parsing {}: {kind}", quote(.input))]
pub struct NumError<T> {
    function: &'static str,
    input: String,
    /// Why parsing failed.
    pub kind: NumErrorKind,
    /// The value that Go returns with the error. etcdctl uses it where it ignores the error.
    pub value: T,
}

/// Why a string is not a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NumErrorKind {
    /// Go's `strconv.ErrSyntax`.
    #[error("invalid syntax")]
    Syntax,
    /// Go's `strconv.ErrRange`.
    #[error("value out of range")]
    Range,
}

/// Go's `strconv.ParseInt` for 64 bits. With base 0 a prefix such as `0x` selects the base.
pub fn parse_int(input: &str, base: u32) -> Result<i64, NumError<i64>> {
    let error = |kind, value| NumError { function: "ParseInt", input: input.into(), kind, value };
    let is_negative = input.starts_with('-');
    let out_of_range = || error(NumErrorKind::Range, if is_negative { i64::MIN } else { i64::MAX });
    match magnitude(input.strip_prefix(['-', '+']).unwrap_or(input), base).map(i128::from) {
        Ok(size) => {
            i64::try_from(if is_negative { -size } else { size }).map_err(|_| out_of_range())
        }
        Err(NumErrorKind::Range) => Err(out_of_range()),
        Err(kind) => Err(error(kind, 0)),
    }
}

/// Go's `strconv.ParseUint` for 64 bits.
pub fn parse_uint(input: &str, base: u32) -> Result<u64, NumError<u64>> {
    magnitude(input, base).map_err(|kind| {
        let value = if kind == NumErrorKind::Range { u64::MAX } else { 0 };
        NumError { function: "ParseUint", input: input.into(), kind, value }
    })
}

/// Go's `strconv.ParseBool`.
pub fn parse_bool(input: &str) -> Result<bool, NumError<bool>> {
    match input {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(NumError {
            function: "ParseBool",
            input: input.into(),
            kind: NumErrorKind::Syntax,
            value: false,
        }),
    }
}

/// Parses digits in `base`, or with base 0 an integer literal of the Go language specification.
fn magnitude(input: &str, base: u32) -> Result<u64, NumErrorKind> {
    if base == 0 {
        return literal(&input.to_ascii_lowercase());
    }
    match u64::from_str_radix(input, base) {
        _ if input.starts_with('+') => Err(NumErrorKind::Syntax),
        Err(error) if *error.kind() == IntErrorKind::PosOverflow => Err(NumErrorKind::Range),
        parsed => parsed.map_err(|_| NumErrorKind::Syntax),
    }
}

/// A literal is an optional base prefix and digits, in groups that single underscores separate.
fn literal(text: &str) -> Result<u64, NumErrorKind> {
    let prefixed = [("0b", 2), ("0o", 8), ("0x", 16)]
        .into_iter()
        .find_map(|(prefix, base)| Some((text.strip_prefix(prefix)?, base)));
    let (digits, base) = prefixed.unwrap_or((text, if text.starts_with('0') { 8 } else { 10 }));
    let value = magnitude(&digits.replace('_', ""), base)?;
    if text.split('_').any(str::is_empty) { Err(NumErrorKind::Syntax) } else { Ok(value) }
}

/// Parses `512MiB`, `500MB`, `1.5Gi` or a number of bytes. Units ignore case; those with an `i` are
/// powers of 1024, and the others powers of 1000.
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim().to_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let factor: u64 = match unit.strip_suffix('b').unwrap_or(unit) {
        "" => 1,
        "k" => 1000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return None,
    };
    if let Ok(whole) = number.trim().parse::<u64>() {
        return whole.checked_mul(factor);
    }
    let bytes = number.trim().parse::<f64>().ok()? * factor as f64;
    (0.0..1e18).contains(&bytes).then_some(bytes as u64)
}

/// Formats a size in SI units as etcd's tools do: `20 kB`, `2.1 GB`.
pub fn format_size(size: u64) -> String {
    let prefixes = "kMGTPE".chars().zip((1..=6).map(|power| 1000_u64.pow(power)));
    let Some((prefix, unit)) = prefixes.take_while(|(_, unit)| *unit <= size).last() else {
        return format!("{size} B");
    };
    // Their output is rounded twice: to tenths with ties up, and from 10 on with ties to even.
    match (size / (unit / 20)).div_ceil(2) {
        tenths @ ..100 => format!("{}.{} {prefix}B", tenths / 10, tenths % 10),
        tenths => format!("{} {prefix}B", (tenths as f64 / 10.0).round_ties_even()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_explicit_base_allows_no_prefix_and_no_underscore() {
        assert_eq!(parse_int("7f", 16), Ok(127));
        assert_eq!(parse_int("-9223372036854775808", 10), Ok(i64::MIN));
        for input in ["", "0x7f", "1_0"] {
            let error = parse_int(input, 16).expect_err(input);
            assert_eq!(
                error.to_string(),
                format!("strconv.ParseInt: parsing {input:?}: invalid syntax")
            );
        }
        let error = parse_uint("-1", 10).expect_err("it has a sign");
        assert_eq!(error.to_string(), r#"strconv.ParseUint: parsing "-1": invalid syntax"#);
    }

    #[test]
    fn an_overflow_carries_the_nearest_value() {
        let error = parse_int("9223372036854775808", 10).expect_err("too large");
        let message = r#"strconv.ParseInt: parsing "9223372036854775808": value out of range"#;
        assert_eq!((error.value, error.to_string().as_str()), (i64::MAX, message));
        assert_eq!(parse_int("-99999999999999999999", 0).expect_err("too small").value, i64::MIN);
        assert_eq!(parse_uint("99999999999999999999", 0).expect_err("too large").value, u64::MAX);
    }

    #[test]
    fn sizes_match_etcds_tools() {
        let sizes = [
            (0, "0 B"),
            (9, "9 B"),
            (1500, "1.5 kB"),
            (1050, "1.1 kB"),
            (10_549, "10 kB"),
            (11_450, "12 kB"),
            (u64::MAX, "18 EB"),
            (20_480, "20 kB"),
            (98_304, "98 kB"),
            (999_999, "1000 kB"),
        ];
        let large = [(1_500_000, "1.5 MB"), (9_999_999, "10 MB"), (2_147_483_648, "2.1 GB")];
        for (size, expected) in sizes.into_iter().chain(large) {
            assert_eq!(format_size(size), expected);
        }
    }
}
