//! Root cause of a failed peer RPC, as a short message for the log.

use crate::call::CallError;
use crate::peer_admission;
use rusd_transport::DialError;
use std::error::Error;
use tonic::Status;

/// Returns the error of the OS, TLS or the peer. The layers in between add only generic messages.
pub fn cause(error: &CallError) -> String {
    match error {
        CallError::UnknownPeer(_) | CallError::Timeout(_) => error.to_string(),
        CallError::Failed(status) => of_status(status),
    }
}

pub(crate) fn of_status(status: &Status) -> String {
    if peer_admission::parse_rejection(status).is_some() {
        return format!("it rejects this member: {}", status.message());
    }
    let mut causes = std::iter::successors(status.source(), |&error| error.source());
    if let Some(lookup @ DialError::Lookup { .. }) =
        causes.find_map(|it| DialError::of(it.downcast_ref()?))
    {
        return format!("its name doesn't resolve in DNS ({lookup})");
    }
    status.source().map_or_else(|| status.message().to_owned(), innermost)
}

/// Returns the root cause's message in Go's style: `Connection refused (os error 111)` becomes
/// `connection refused`.
pub fn innermost(error: &(dyn Error + 'static)) -> String {
    let mut root = error;
    while let Some(source) = root.source() {
        root = source;
    }
    // Some wrappers show their error without naming it as their source, so only its text is left.
    let text = root.to_string();
    let code = text.strip_suffix(')').and_then(|text| text.rsplit_once(" (os error "));
    match code.and_then(|(_, code)| code.parse().ok()).map(std::io::Error::from_raw_os_error) {
        Some(error) => text.replace(&error.to_string(), &rusd_sys::os_error_text(&error)),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{pb, route};
    use std::time::Duration;

    #[tokio::test]
    async fn the_root_cause_is_reported() {
        let mut client = route::to_closed_port();
        let status = client.ping(pb::PingRequest {}).await.expect_err("the port is closed");
        assert_eq!(cause(&CallError::Failed(Box::new(status))), "connection refused");
        assert_eq!(cause(&CallError::Timeout(Duration::from_secs(1))), "no response within 1s");
        assert_eq!(cause(&CallError::Failed(Box::new(Status::internal("it broke")))), "it broke");
    }
}
