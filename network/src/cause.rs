//! Why a call to another member failed, in a few words for the log.

use crate::call::CallError;
use crate::roster;
use std::error::Error;
use tonic::Status;

/// Returns what the system, TLS or the other member has said. The layers in between only say that
/// something went wrong.
pub fn cause(error: &CallError) -> String {
    match error {
        CallError::Unknown(_) | CallError::Late(_) => error.to_string(),
        CallError::Failed(status) => of_status(status),
    }
}

fn of_status(status: &Status) -> String {
    if roster::refused(status).is_some() {
        return format!("it refuses this member: {}", status.message());
    }
    status.source().map_or_else(|| status.message().to_owned(), innermost)
}

/// Returns the text of the first cause, as Go writes it: `Connection refused (os error 111)`
/// becomes `connection refused`.
pub fn innermost(error: &(dyn Error + 'static)) -> String {
    let mut first = error;
    while let Some(source) = first.source() {
        first = source;
    }
    let text = first.to_string();
    match text.split_once(" (os error") {
        Some((words, _)) => words.to_lowercase(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{channel, pb};
    use std::time::Duration;

    #[tokio::test]
    async fn the_first_cause_is_told() {
        let mut client = channel::to_nobody();
        let status = client.ping(pb::PingRequest {}).await.expect_err("nobody listens there");
        assert_eq!(cause(&CallError::Failed(Box::new(status))), "connection refused");
        assert_eq!(cause(&CallError::Late(Duration::from_secs(1))), "no answer in 1s");
        assert_eq!(cause(&CallError::Failed(Box::new(Status::internal("it broke")))), "it broke");
    }
}
