//! Schedules and paces the disk scrub, which reads every file past the page cache, and writes a
//! damaged or deleted one again while its contents are still readable. It also has the sealed
//! segments indexed, since it verifies what a start then skips.

use crate::Server;
use rusd_network::tick;
use rusd_storage::engine::{Engine, Pace, ScrubError};
use rusd_storage::raft::write_segment_index;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// 8 GB take 32 minutes, plus the time of the reads.
const BYTES_PER_SEC: f64 = (4 << 20) as f64;
/// The delay before the first pass, and between the searches for deleted files.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The time between the starts of two passes: at least this, and a multiple of the last one's.
const MIN_PASS_INTERVAL: Duration = Duration::from_secs(60);
const PASS_INTERVAL_FACTOR: u32 = 3;
/// The delay between the searches for segments without an index file.
const INDEX_INTERVAL: Duration = Duration::from_secs(1);
/// How often a purge of the log is requested, and the delay between the requests.
const PURGE_ATTEMPTS: usize = 100;
const PURGE_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Runs until it is cancelled.
pub async fn run(server: &Server) {
    let deletions = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            // The next pass reports a failure.
            let _ = paced(server, |engine, _| engine.restore_deleted()).await;
        }
    };
    tokio::join!(deletions, passes(server), write_indexes(server));
}

async fn write_indexes(server: &Server) {
    loop {
        tick::every(INDEX_INTERVAL).await;
        while server.engine.needs_index() {
            let engine = server.engine.clone();
            if tokio::task::spawn_blocking(move || write_segment_index(&engine)).await.is_err() {
                break;
            }
        }
    }
}

async fn passes(server: &Server) {
    let measures = &server.measures.scrub;
    let mut identity = intact_identity(server).await;
    let mut next = Instant::now() + POLL_INTERVAL;
    loop {
        tokio::time::sleep_until(next.into()).await;
        let began = Instant::now();
        identity = intact_identity(server).await.or(identity);
        let identity = identity.clone();
        let small_files = paced(server, |engine, pace| {
            identity.map_or(Ok(()), |text| engine.scrub_file(rusd_identity::FILE, &text))?;
            engine.scrub_journal(pace)
        });
        let has_passed = report(server, small_files.await)
            & report(server, scrub_db(server).await)
            & report(server, paced(server, scrub_segments).await);
        measures.is_failing.store(!has_passed, Relaxed);
        let interval = if has_passed {
            measures.passed();
            MIN_PASS_INTERVAL
        } else {
            POLL_INTERVAL
        };
        next = began + interval.max(began.elapsed() * PASS_INTERVAL_FACTOR);
    }
}

/// Begins anywhere, so that a member that restarts before a pass ends still gets to all of them.
fn scrub_segments(engine: &Engine, pace: Pace<'_>) -> Result<(), ScrubError> {
    engine.scrub_segments_from(rand::random::<u32>() as usize, pace)
}

/// The identity file, unless it is damaged in the page cache. A member that joins may replace it.
async fn intact_identity(server: &Server) -> Option<String> {
    let read = paced(server, |engine, _| {
        let text = std::fs::read_to_string(engine.directory().join(rusd_identity::FILE)).ok();
        Ok(text.filter(|_| rusd_identity::load(&engine.directory()).is_ok()))
    });
    read.await.ok().flatten()
}

/// Most of sled's file is log that is applied already, and that a new file can do without.
async fn scrub_db(server: &Server) -> Result<(), ScrubError> {
    let result = paced(server, Engine::scrub_db).await;
    let applied = server.consensus.applied_index().checked_sub(1);
    let (Err(ScrubError::Lost(_)), Some(applied)) = (&result, applied) else { return result };
    for _ in 0..PURGE_ATTEMPTS {
        if server.engine.log_bounds().1.is_some_and(|floor| floor.index >= applied)
            || server.consensus.purge_through(applied).await.is_err()
        {
            break;
        }
        tokio::time::sleep(PURGE_RETRY_DELAY).await;
    }
    paced(server, Engine::scrub_db).await
}

/// Returns whether this part of the pass has left its files intact.
fn report(server: &Server, result: Result<(), ScrubError>) -> bool {
    match &result {
        Ok(()) | Err(ScrubError::Interrupted) => {}
        Err(ScrubError::Postponed(error)) => {
            tracing::error!(%error, "the scrub cannot verify or rewrite a file; it will try again");
        }
        Err(ScrubError::Lost(error)) => {
            tracing::error!(error = error.fault(), "the scrub has found damage");
            server.engine.fail(error);
        }
    }
    result.is_ok()
}

/// Runs `work` on a thread that may block. Dropping the future interrupts it.
async fn paced<T: Send + 'static>(
    server: &Server,
    work: impl FnOnce(&Engine, Pace<'_>) -> Result<T, ScrubError> + Send + 'static,
) -> Result<T, ScrubError> {
    let engine = server.engine.clone();
    let (_running, stopped) = mpsc::sync_channel::<()>(0);
    let work = tokio::task::spawn_blocking(move || {
        work(&engine, &|bytes| {
            engine.measures().scrub.bytes.add(bytes as u64);
            let delay = Duration::from_secs_f64(bytes as f64 / BYTES_PER_SEC);
            stopped.recv_timeout(delay) == Err(RecvTimeoutError::Timeout)
        })
    });
    work.await.unwrap_or(Err(ScrubError::Interrupted))
}
