//! Ends a call at its deadline, which the header `grpc-timeout` gives.
//!
//! A client cancels its call at the deadline, but that message may be lost. A waiting Lock would
//! then get the lock later, for a client that has long given up. So the server keeps the time too.

use crate::grpc::find_header;
use crate::metrics::{CallKind, Method};
use crate::stream_task;
use http::{HeaderMap, Response, StatusCode};
use rusd_gocompat::quote;
use rusd_server::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

/// gRPC allows eight digits and a unit.
const MAX_HEADER_BYTES: usize = 9;
/// A call that must not be repeated ends this much later. Its client then reports its own deadline,
/// as with etcd, and not our error for an unknown outcome.
const UNKNOWN_OUTCOME_DELAY: Duration = Duration::from_millis(100);

/// A stream whose client does not read its last status is reset this much later.
const RESET_DELAY: Duration = Duration::from_secs(1);

/// The deadline of one call.
pub struct Expiry {
    deadline: Instant,
    /// Whether the call may have an effect that a repetition would double.
    has_unknown_outcome: bool,
    /// Whether the call may change something. A Lock does, although it may be repeated.
    has_effect: bool,
    is_unary: bool,
    /// Whether the call has been polled.
    has_begun: bool,
    /// It is set only once the call has to wait.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Expiry {
    /// The deadline of a request, if it has one.
    ///
    /// # Errors
    /// The header is malformed, or the deadline has passed. The error is etcd's response.
    pub fn of(
        headers: &HeaderMap,
        method: Option<&Method>,
    ) -> Result<Option<Self>, Box<Response<tonic::body::Body>>> {
        let Some(header) = find_header(headers, "grpc-timeout") else { return Ok(None) };
        let timeout = parse(header.as_bytes()).map_err(|fault| {
            let mut response =
                Status::internal(format!("malformed grpc-timeout: {fault}")).into_http();
            *response.status_mut() = StatusCode::BAD_REQUEST;
            Box::new(response)
        })?;
        if timeout.is_zero() {
            return Err(Box::new(Status::from(Error::DeadlineExceeded).into_http()));
        }
        let unary = method.filter(|method| method.kind == CallKind::Unary);
        let has_unknown_outcome = unary.is_some_and(|method| !method.is_repeatable);
        let has_effect = unary.is_some_and(|method| !method.only_reads);
        let is_unary = unary.is_some();
        // A deadline that overflows the clock counts as none.
        let deadline = Instant::now().checked_add(timeout);
        let (has_begun, timer) = (false, None);
        Ok(deadline.map(|deadline| Self {
            deadline,
            has_unknown_outcome,
            has_effect,
            is_unary,
            has_begun,
            timer,
        }))
    }

    /// When the client gives up.
    pub fn deadline(&self) -> std::time::Instant {
        self.deadline.into_std()
    }

    /// The time by which the request must have arrived, if a later one could still have an effect.
    pub fn for_request(&self) -> Option<std::time::Instant> {
        self.has_effect.then(|| self.deadline())
    }

    /// Whether a write has passed its deadline before it could begin, and so must be refused. Call
    /// this before each poll of the call.
    pub fn refuses_to_begin(&mut self) -> bool {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        is_first && self.has_effect && Instant::now() >= self.deadline
    }

    /// Returns the status with which the call ends, once it is time.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        let delay = if self.has_unknown_outcome { UNKNOWN_OUTCOME_DELAY } else { Duration::ZERO };
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(self.deadline + delay)));
        ready!(timer.as_mut().poll(cx));
        // The Go client repeats any call after a bare deadline error, if its own clock has time
        // left.
        Poll::Ready(
            if self.has_unknown_outcome { Error::Timeout } else { Error::DeadlineExceeded }.into(),
        )
    }

    /// Whether the call must not go on, so that a Lock is not granted after its deadline. A write
    /// may still report its outcome.
    pub fn has_passed(&self) -> bool {
        !self.has_unknown_outcome && self.timer.as_ref().is_some_and(|timer| timer.is_elapsed())
    }

    /// Returns the deadline for the body of the response. A unary call has none, because its
    /// outcome is known by now.
    pub fn for_body(self) -> Option<Self> {
        stream_task::reset_at(self.deadline + RESET_DELAY);
        (!self.is_unary).then_some(self)
    }
}

/// The errors are grpc-go's.
fn parse(header: &[u8]) -> Result<Duration, String> {
    let refuse = |fault: &str| Err(format!("transport: timeout {fault}: {}", quote(header)));
    let [digits @ .., unit] = header else { return refuse("string is too short") };
    let unit = match unit {
        _ if digits.is_empty() => return refuse("string is too short"),
        _ if header.len() > MAX_HEADER_BYTES => return refuse("string is too long"),
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return refuse("unit is not recognized"),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(format!("strconv.ParseUint: parsing {}: invalid syntax", quote(digits)));
    }
    Ok(unit * digits.iter().fold(0, |count, digit| count * 10 + u32::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_go_reads_them() {
        assert_eq!(parse(b"250m"), Ok(Duration::from_millis(250)));
        assert_eq!(parse(b"99999999H"), Ok(Duration::from_secs(99_999_999 * 3600)));
        for (header, fault) in [
            ("", r#"transport: timeout string is too short: """#),
            ("S", r#"transport: timeout string is too short: "S""#),
            ("123456789S", r#"transport: timeout string is too long: "123456789S""#),
            ("5s", r#"transport: timeout unit is not recognized: "5s""#),
            ("-1S", r#"strconv.ParseUint: parsing "-1": invalid syntax"#),
        ] {
            assert_eq!(parse(header.as_bytes()), Err(fault.into()));
        }
    }
}
