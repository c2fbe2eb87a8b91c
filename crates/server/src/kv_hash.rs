//! The hash of a member's history at a revision: computed here, served to peers, requested of them.

use rusd_network::{Client, PeerLinks, TrafficClass, pb};
use rusd_storage::apply::State;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// A paced hash sleeps this many times as long as it works.
pub(crate) const STEP_SLEEP_FACTOR: u32 = 4;
/// Time a member has to reach the requested revision.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the hash RPC. A paced hash of a full store is deliberately slow.
pub(crate) const RPC_TIMEOUT: Duration = Duration::from_secs(600);

/// Version of the record hashing format. In format 0 the record left by `snapshot restore
/// --bump-revision` had a value. Members must not report each other as corrupt during a rolling
/// upgrade.
const HASH_FORMAT: u32 = 1;

/// One member's (hash, compact revision).
pub(crate) type KvHash = (u32, i64);

/// Waits for the revision and returns the local hash at it; `None` on timeout or if the revision is
/// compacted. Dropping the future stops the work.
pub async fn local_hash(state: &Arc<State>, hash_request: pb::HashQuestion) -> Option<KvHash> {
    let (revision, paced) = (hash_request.revision, hash_request.paced);
    if revision <= 0 {
        return None;
    }
    if hash_request.of_compaction {
        return state.store().compaction_hash(revision);
    }
    let mut published = state.revision();
    tokio::time::timeout(CATCH_UP_TIMEOUT, published.wait_for(|now| *now >= revision))
        .await
        .ok()?
        .ok()?;
    let store = state.store();
    let (_running, stopped) = mpsc::sync_channel::<()>(0);
    let hashed = tokio::task::spawn_blocking(move || {
        let mut began = Instant::now();
        store.hash_kv_while(revision, &mut || {
            let pause = if paced { began.elapsed() * STEP_SLEEP_FACTOR } else { Duration::ZERO };
            let is_wanted = stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
            began = Instant::now();
            is_wanted
        })
    });
    match hashed.await.ok()? {
        Ok(hashed) => hashed.map(|(hash, compact_revision, _)| (hash, compact_revision)),
        Err(error) => {
            tracing::debug!(%error, revision, "no hash at this revision");
            None
        }
    }
}

/// Serves a peer's hash request.
pub async fn serve_hash(state: &Arc<State>, hash_request: pb::HashQuestion) -> pb::HashAnswer {
    if hash_request.form != HASH_FORMAT {
        return pb::HashAnswer::default();
    }
    match local_hash(state, hash_request).await {
        Some((hash, compact_revision)) => {
            pb::HashAnswer { known: true, hash, compact_revision, form: HASH_FORMAT }
        }
        None => pb::HashAnswer::default(),
    }
}

pub(crate) async fn request_hash(
    links: &PeerLinks,
    id: u64,
    hash_request: pb::HashQuestion,
    timeout: Duration,
) -> Option<KvHash> {
    let hash_request = pb::HashQuestion { form: HASH_FORMAT, ..hash_request };
    let send = |mut client: Client, request| async move { client.hash(request).await };
    let response =
        links.call(id, TrafficClass::Forward, Some(timeout), hash_request, send).await.ok()?;
    (response.known && response.form == HASH_FORMAT)
        .then_some((response.hash, response.compact_revision))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_storage::{LogPosition, command, raft};

    struct NullSink;

    impl raft::ResultSink for NullSink {
        fn applied(&self, _: u64, _: u64, _: LogPosition, _: command::ApplyResult) {}
        fn advanced(&self, _: LogPosition) {}
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_equal_hash_formats_are_compared() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let opened = raft::open(directory.path(), raft::Options::default(), Arc::new(NullSink))
            .expect("a store");
        for (form, known) in [(0, false), (HASH_FORMAT, true), (HASH_FORMAT + 1, false)] {
            let hash_request = pb::HashQuestion { revision: 1, form, ..Default::default() };
            assert_eq!(serve_hash(&opened.state, hash_request).await.known, known, "form {form}");
        }
    }
}
