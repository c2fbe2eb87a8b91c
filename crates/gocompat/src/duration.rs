//! Durations in Go's notation: `1m0s`, `3.948856ms`.

use crate::quote;
use std::time::Duration;

/// Why a text is not a duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum DurationError {
    #[error("time: invalid duration {}", quote(.0))]
    Invalid(String),
    #[error("time: missing unit in duration {}", quote(.0))]
    NoUnit(String),
    #[error("time: unknown unit {} in duration {}", quote(.0), quote(.1))]
    UnknownUnit(String, String),
}

impl DurationError {
    /// The rejected input.
    pub fn text(&self) -> &str {
        let (Self::Invalid(text) | Self::NoUnit(text) | Self::UnknownUnit(_, text)) = self;
        text
    }
}

/// Decimal places that count. Multiplied by an hour in nanoseconds, they still fit in an `i128`.
const DECIMALS: usize = 24;

/// Parses a duration into nanoseconds: an optional sign, then either `0` or terms that add up, each
/// a decimal number with a unit.
pub fn parse_duration(text: &str) -> Result<i64, DurationError> {
    let invalid = || DurationError::Invalid(text.into());
    let term_nanos = |term: &str| {
        let unit = term.trim_start_matches(is_numeric);
        let number = Decimal::parse(&term[..term.len() - unit.len()]).ok_or_else(invalid)?;
        match unit_nanos(unit) {
            Some(nanos) => Ok(number.times(nanos.into())),
            None if unit.is_empty() => Err(DurationError::NoUnit(text.into())),
            None => Err(DurationError::UnknownUnit(unit.into(), text.into())),
        }
    };
    let sum = match text.strip_prefix(['+', '-']).unwrap_or(text) {
        "0" => 0,
        body => terms(body).try_fold(0_i128, |sum, term| {
            term_nanos(term).map(|nanos| sum.saturating_add(nanos))
        })?,
    };
    i64::try_from(if text.starts_with('-') { -sum } else { sum }).map_err(|_| invalid())
}

fn is_numeric(char: char) -> bool {
    matches!(char, '0'..='9' | '.')
}

/// Splits a text wherever a number follows something else.
fn terms(text: &str) -> impl Iterator<Item = &str> {
    let numeric = text.match_indices(is_numeric).map(|(at, _)| at);
    let ends = numeric.filter(|at| text[..*at].ends_with(|char| !is_numeric(char)));
    ends.chain([text.len()]).scan(0, |start, end| Some(&text[std::mem::replace(start, end)..end]))
}

/// A fixed-point number with [`DECIMALS`] places.
struct Decimal {
    whole: u64,
    fraction: i128,
}

impl Decimal {
    /// Takes a run of digits and points. One side of the point may be empty.
    fn parse(run: &str) -> Option<Self> {
        let (whole, fraction) = run.split_once('.').unwrap_or((run, ""));
        if matches!(run, "" | ".") || fraction.contains('.') {
            return None;
        }
        Some(Self {
            whole: format!("0{whole}").parse().ok()?,
            fraction: format!("{fraction:0<DECIMALS$.DECIMALS$}").parse().ok()?,
        })
    }

    /// Rounds down, except for a shortfall beyond the 16th digit: `0.3333333333333333333h` is 20
    /// minutes.
    fn times(&self, factor: i128) -> i128 {
        let part = self.fraction * factor;
        let tolerance = part / 10_i128.pow(16);
        i128::from(self.whole) * factor + (part + tolerance) / 10_i128.pow(DECIMALS as u32)
    }
}

fn unit_nanos(unit: &str) -> Option<u64> {
    Some(match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    })
}

/// Go's `Duration.String`: `1h0m0.5s`, `1.5ms`, `0s`.
pub fn format_nanos(nanos: i64) -> String {
    let (sign, size) = (if nanos < 0 { "-" } else { "" }, nanos.unsigned_abs());
    let part = |unit: u64, name: &str| {
        let rest = format!("{:0digits$}", size % unit, digits = unit.ilog10() as usize);
        let rest = rest.trim_end_matches('0');
        let point = if rest.is_empty() { "" } else { "." };
        (size / unit, format!("{point}{rest}{name}"))
    };
    let (number, rest) = match size {
        0 => return "0s".into(),
        1..1_000 => return format!("{sign}{size}ns"),
        1_000..1_000_000 => part(1_000, "µs"),
        1_000_000..1_000_000_000 => part(1_000_000, "ms"),
        _ => part(1_000_000_000, "s"),
    };
    match size / 1_000_000_000 {
        0..60 => format!("{sign}{number}{rest}"),
        seconds @ 60..3600 => format!("{sign}{}m{}{rest}", seconds / 60, seconds % 60),
        seconds => format!("{sign}{}h{}m{}{rest}", seconds / 3600, seconds / 60 % 60, seconds % 60),
    }
}

/// Like [`format_nanos`]. Saturates at Go's maximum of 292 years.
pub fn format_duration(duration: Duration) -> String {
    format_nanos(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}
