//! Warns of an audit prefix that matches no key.
//!
//! Any text is a valid prefix. So `registry/secrets/` without its first slash, or a regular
//! expression, records nothing, and an empty audit log looks like good news.

use crate::Server;
use rusd_storage::command::Range;
use std::time::Duration;

/// How often an empty store is looked at again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Ends after one check, which waits until the store has keys.
pub async fn run(server: &Server) {
    let Some(audit) = &server.config.audit else { return };
    // A member that has just started may have applied only a part of its log.
    while server.read.linearizable().await.is_err() {
        tokio::time::sleep(server.consensus.timeouts().round_trip).await;
    }
    while !has_key(server, "").await {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    for (flag, prefixes) in
        [("rusd-audit-reads", &audit.reads), ("rusd-audit-writes", &audit.writes)]
    {
        for prefix in prefixes {
            if !has_key(server, prefix).await {
                tracing::warn!(
                    flag,
                    prefix = format!("{prefix:?}"),
                    "no key has this audit prefix. It is plain text, and no pattern"
                );
            }
        }
    }
}

async fn has_key(server: &Server, prefix: &str) -> bool {
    // An empty key is invalid, and a zero byte as the end stands for all keys that follow.
    let key = if prefix.is_empty() { "\0" } else { prefix }.as_bytes().to_vec();
    let mut end = key.clone();
    if !prefix.is_empty() {
        *end.last_mut().expect("it is not empty") += 1; // UTF-8 has no byte 0xff.
    }
    let range =
        Range { key: key.into(), range_end: end.into(), count_only: true, ..Range::default() };
    let store = server.state.store();
    let counted = tokio::task::spawn_blocking(move || store.range(&range)).await;
    matches!(counted, Ok(Ok(found)) if found.count > 0)
}
