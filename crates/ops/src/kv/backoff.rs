//! Waits for a cluster that is overloaded, instead of adding to its load.

use rusd_ctl::client::{Code, DEADLINE_EXCEEDED, RpcError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The error of an overloaded member, and of all limits but those on size. The request was not
/// applied.
pub const BUSY: &str = "etcdserver: too many requests";
/// The first and the longest delay.
const FIRST_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_secs(2);
/// After this long the caller gets the refusal.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Repeats a request while it is refused with `too many requests`.
pub async fn with_backoff<T, F>(send: impl Fn() -> F) -> Result<T, RpcError>
where
    F: Future<Output = Result<T, RpcError>>,
{
    let began = Instant::now();
    let mut delay = FIRST_DELAY;
    loop {
        match send().await {
            Err(failure) if failure.is(BUSY) && began.elapsed() < TIMEOUT => {
                sleep(delay).await;
                delay = MAX_DELAY.min(delay * 2);
            }
            result => return result,
        }
    }
}

/// Whether a retry may succeed: after an election, or on another member.
pub fn is_transient(failure: &RpcError) -> bool {
    let is_busy = failure.is(BUSY) || failure.is(DEADLINE_EXCEEDED);
    failure.is_timeout
        || is_busy
        || matches!(failure.code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
}
