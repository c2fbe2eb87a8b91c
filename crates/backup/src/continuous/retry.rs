//! Retries of one HTTP request, with exponential backoff and jitter. Hosted stores throttle and
//! stall as a matter of course, and that must not cost the parts or objects that are done.

use http::StatusCode;
use std::error::Error;
use std::io::Write;
use std::time::Duration;
use tokio::time::Instant;

/// How long a request is retried. Its signature or token may last only five minutes.
const LONG_LIMIT: Duration = Duration::from_secs(4 * 60);
/// The same for [`Retries::Brief`], and for a server that has never responded: that is more often a
/// wrong endpoint than an outage.
const BRIEF_LIMIT: Duration = Duration::from_secs(15);
const MAX_BRIEF_RETRIES: u32 = 3;
const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Interval between the warnings of one client.
const WARNING_INTERVAL: Duration = Duration::from_secs(20);

tokio::task_local! {
    /// `object_store` has no retry setting for a single call.
    static RETRIES: Retries;
}

/// How long requests are retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Retries {
    /// For seconds.
    Brief,
    /// For minutes, with a warning in the log.
    Long,
    /// For minutes, with a warning on stderr.
    Reported,
}

impl Retries {
    /// Applies to the requests that `work` begins.
    pub fn apply_to<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        RETRIES.scope(self, work)
    }
}

/// The retries of a request are used up.
#[derive(Debug, thiserror::Error)]
#[error("{reason} ({attempts} attempts)")]
pub struct Unavailable {
    reason: String,
    attempts: u32,
}

/// Whether a request failed without a final response.
pub fn is_unavailable(error: &(dyn Error + 'static)) -> bool {
    error.is::<Unavailable>() || error.source().is_some_and(is_unavailable)
}

/// Whether a response asks for a retry.
pub fn is_transient(status: StatusCode, body: &[u8]) -> bool {
    let has = |code: &str| memchr::memmem::find(body, code.as_bytes()).is_some();
    match status.as_u16() {
        400 => [">RequestTimeout<", ">BadDigest<", ">IncompleteBody<"].into_iter().any(has),
        409 => has("<Code>ConditionalRequestConflict<") || has("<Code>OperationAborted<"),
        501 => false,
        code => matches!(code, 408 | 429 | 500..600),
    }
}

/// What the requests of one client share.
#[derive(Debug, Default)]
pub struct ServerState {
    pub has_responded: bool,
    warned_at: Option<Instant>,
}

/// The failures of one request.
pub struct Backoff {
    retries: Retries,
    began: Instant,
    failures: u32,
}

impl Backoff {
    pub fn begin() -> Self {
        let retries = RETRIES.try_get().unwrap_or(Retries::Brief);
        Self { retries, began: Instant::now(), failures: 0 }
    }

    /// Returns the delay before the next attempt.
    pub fn after(
        &mut self,
        reason: String,
        server: &mut ServerState,
    ) -> Result<Duration, Unavailable> {
        self.failures += 1;
        let is_brief = self.retries == Retries::Brief;
        let persists = self.failures > MAX_BRIEF_RETRIES || self.began.elapsed() > BRIEF_LIMIT;
        let limit = if server.has_responded { LONG_LIMIT } else { BRIEF_LIMIT };
        // A readahead is not polled while its reader is busy, so the first timeout may be ours.
        if is_brief && persists || self.failures > 1 && self.began.elapsed() > limit {
            return Err(Unavailable { reason, attempts: self.failures });
        }
        if persists && server.warned_at.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
            server.warned_at = Some(Instant::now());
            if self.retries == Retries::Reported {
                let left = limit.saturating_sub(self.began.elapsed()).as_secs();
                let _ = writeln!(
                    std::io::stderr(),
                    "Warning: the object store is unavailable ({reason}). Retrying for {left}s."
                );
            } else {
                tracing::warn!(reason, "continuous backup waits for the object store");
            }
        }
        let delay = FIRST_DELAY.saturating_mul(2_u32.saturating_pow(self.failures - 1));
        Ok(delay.min(MAX_DELAY).mul_f64(rand::random_range(0.5..1.0)))
    }
}

#[tokio::test(start_paused = true)]
async fn retries_last_minutes_only_for_a_server_that_has_responded() {
    for (retries, has_responded, expected_secs) in [
        (Retries::Brief, true, 0..1),
        (Retries::Long, false, 15..21),
        (Retries::Long, true, 240..246),
    ] {
        let mut backoff = retries.apply_to(async { Backoff::begin() }).await;
        let mut server = ServerState { has_responded, warned_at: None };
        while let Ok(delay) = backoff.after("503".into(), &mut server) {
            tokio::time::sleep(delay).await;
        }
        assert!(expected_secs.contains(&backoff.began.elapsed().as_secs()), "{retries:?}");
    }
}
