//! Go's `time.ParseDuration` and `Duration.String`: `1m0s`, `3.948856ms`.

use std::time::Duration;

/// The errors of Go's `time.ParseDuration`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum DurationError {
    #[error("time: invalid duration {}", quote_bytes(.0))]
    Invalid(String),
    #[error("time: missing unit in duration {}", quote_bytes(.0))]
    NoUnit(String),
    #[error("time: unknown unit {} in duration {}", quote_bytes(.0), quote_bytes(.1))]
    UnknownUnit(String, String),
}

impl DurationError {
    /// The rejected input.
    pub fn text(&self) -> &str {
        let (Self::Invalid(text) | Self::NoUnit(text) | Self::UnknownUnit(_, text)) = self;
        text
    }
}

/// Quotes as Go's `time` package does, which escapes every non-ASCII byte.
fn quote_bytes(text: &str) -> String {
    let each = |byte: u8| match byte {
        b'"' | b'\\' => format!("\\{}", char::from(byte)),
        b' '..=b'\x7f' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    format!("\"{}\"", text.bytes().map(each).collect::<String>())
}

/// The magnitude of the most negative duration; the largest positive one is one less.
const NANOS_MAX: u64 = 1 << 63;

/// Go's `time.ParseDuration`. Returns nanoseconds.
pub fn parse_duration(text: &str) -> Result<i64, DurationError> {
    let invalid = || DurationError::Invalid(text.into());
    let is_negative = text.starts_with('-');
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let mut sum = 0_u64;
    while !rest.is_empty() {
        let (whole, tail) = rest.split_at(end_of_digits(rest));
        let (part, tail) = match tail.strip_prefix('.') {
            Some(tail) => tail.split_at(end_of_digits(tail)),
            None => ("", tail),
        };
        if whole.is_empty() && part.is_empty() {
            return Err(invalid());
        }
        let whole =
            if whole.is_empty() { 0 } else { whole.parse::<u64>().map_err(|_| invalid())? };
        let (unit, tail) = tail
            .split_at(tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len()));
        if unit.is_empty() {
            return Err(DurationError::NoUnit(text.into()));
        }
        let nanos =
            unit_nanos(unit).ok_or_else(|| DurationError::UnknownUnit(unit.into(), text.into()))?;
        let whole = whole.checked_mul(nanos).ok_or_else(invalid)?;
        sum = sum
            .checked_add(whole)
            .and_then(|sum| sum.checked_add(fraction_nanos(part, nanos)))
            .filter(|sum| *sum <= NANOS_MAX)
            .ok_or_else(invalid)?;
        rest = tail;
    }
    match is_negative {
        true => Ok(0_i64.wrapping_sub_unsigned(sum)),
        false => i64::try_from(sum).map_err(|_| invalid()),
    }
}

fn end_of_digits(text: &str) -> usize {
    text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len())
}

/// Converts the digits after the decimal point to nanoseconds, ignoring those that would overflow.
fn fraction_nanos(digits: &str, unit: u64) -> u64 {
    let (mut part, mut scale) = (0_u64, 1.0_f64);
    for digit in digits.bytes() {
        let more = part
            .checked_mul(10)
            .and_then(|part| part.checked_add((digit - b'0').into()))
            .filter(|part| *part <= NANOS_MAX);
        let Some(more) = more else { break };
        (part, scale) = (more, scale * 10.0);
    }
    (part as f64 * (unit as f64 / scale)) as u64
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
