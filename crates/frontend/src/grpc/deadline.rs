//! Reads the header `grpc-timeout` leniently, as etcd's JSON gateway does. A gRPC call has passed
//! the stricter check of `middleware/expiry.rs` before its service looks at the header.

use http::{HeaderMap, HeaderValue};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// Returns the request's deadline, for example from `Grpc-Timeout: 5S`.
///
/// # Errors
/// The header is malformed.
pub fn of(headers: &HeaderMap) -> Result<Option<Instant>, Status> {
    let Some(text) = super::find_header(headers, "grpc-timeout")
        .map(HeaderValue::as_bytes)
        .filter(|text| !text.is_empty())
    else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(text);
    match duration(&text) {
        Some(Duration::ZERO) => Ok(None),
        // A deadline that overflows the clock counts as none.
        Some(duration) => Ok(Instant::now().checked_add(duration)),
        None => Err(Status::invalid_argument(format!("invalid grpc-timeout: {text}"))),
    }
}

/// Parses digits and a unit. A negative duration expires immediately.
fn duration(text: &str) -> Option<Duration> {
    let nanos = match text.chars().last()? {
        'H' => 3_600_000_000_000,
        'M' => 60_000_000_000,
        'S' => 1_000_000_000,
        'm' => 1_000_000,
        'u' => 1_000,
        'n' => 1,
        _ => return None,
    };
    let count: i64 = text[..text.len() - 1].parse().ok()?;
    match u64::try_from(count) {
        Ok(count) => Some(Duration::from_nanos(count.saturating_mul(nanos))),
        Err(_) => Some(Duration::from_nanos(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_parse_as_in_go() {
        for (text, expected) in [
            ("5S", Some(Duration::from_secs(5))),
            ("100m", Some(Duration::from_millis(100))),
            ("1H", Some(Duration::from_secs(3600))),
            ("-1S", Some(Duration::from_nanos(1))),
            ("0S", Some(Duration::ZERO)),
            ("S", None),
            ("5s", None),
            ("5é", None),
            ("", None),
        ] {
            assert_eq!(duration(text), expected, "{text}");
        }
    }
}
