//! etcd's simple tokens. Every member keeps a token table, filled from the Raft log. A token
//! expires after a TTL without use on this member.
//!
//! The table is sharded to reduce lock contention, and each shard is garbage-collected separately
//! as it grows. Expiring all tokens in one pass has stalled etcd clusters with many clients.

use parking_lot::RwLock;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const SHARDS: usize = 64;
/// Bounds memory: a client that logs in endlessly evicts the least recently used tokens.
const MAX_TOKENS_PER_SHARD: usize = 16_384;
/// Smaller shards are not garbage-collected.
const MIN_TOKENS_FOR_GC: usize = 64;

/// The table of simple tokens.
pub struct SimpleTokens {
    shards: [RwLock<TokenShard>; SHARDS],
    hasher: RandomState,
    pub(super) ttl: Duration,
    created: Instant,
}

#[derive(Default)]
struct TokenShard {
    tokens: HashMap<Box<str>, Session>,
    /// Token count that triggers the next GC.
    gc_threshold: usize,
}

struct Session {
    user: Arc<str>,
    index: u64,
    /// Time of last use, in milliseconds since the table was created.
    last_use: AtomicU64,
}

impl SimpleTokens {
    pub(super) fn new(ttl: Duration) -> Self {
        Self {
            shards: std::array::from_fn(|_| RwLock::default()),
            hasher: RandomState::new(),
            ttl,
            created: Instant::now(),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.created.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn ttl(&self) -> u64 {
        u64::try_from(self.ttl.as_millis()).unwrap_or(u64::MAX)
    }

    fn shard(&self, prefix: &str) -> &RwLock<TokenShard> {
        &self.shards[self.hasher.hash_one(prefix) as usize % SHARDS]
    }

    /// Adds a token for the user. A token is the prefix plus the log index of its entry.
    pub(super) fn add(&self, user: &str, prefix: &str, index: u64) {
        self.add_at(self.now(), user, prefix, index);
    }

    fn add_at(&self, now: u64, user: &str, prefix: &str, index: u64) {
        let mut shard = self.shard(prefix).write();
        if shard.tokens.len() >= shard.gc_threshold.max(MIN_TOKENS_FOR_GC) {
            shard.evict(now.saturating_sub(self.ttl()));
        }
        shard.tokens.insert(
            prefix.into(),
            Session { user: user.into(), index, last_use: AtomicU64::new(now) },
        );
    }

    /// Returns the token's user and resets the token's TTL.
    pub(super) fn user(&self, token: &str) -> Option<Arc<str>> {
        self.user_at(self.now(), token)
    }

    fn user_at(&self, now: u64, token: &str) -> Option<Arc<str>> {
        let (prefix, index) = token.split_once('.')?;
        let shard = self.shard(prefix).read();
        let session =
            shard.tokens.get(prefix).filter(|session| index.parse() == Ok(session.index))?;
        if session.last_use.load(Ordering::Relaxed).saturating_add(self.ttl()) < now {
            return None;
        }
        session.last_use.store(now, Ordering::Relaxed);
        Some(session.user.clone())
    }

    /// Revokes one token.
    pub(super) fn remove(&self, prefix: &str) {
        self.shard(prefix).write().tokens.remove(prefix);
    }

    /// Revokes one user's tokens, or all tokens.
    pub(super) fn revoke(&self, user: Option<&str>) {
        for shard in &self.shards {
            shard
                .write()
                .tokens
                .retain(|_, session| user.is_some_and(|user| *session.user != *user));
        }
    }
}

impl TokenShard {
    /// Drops tokens unused since `oldest`. If the shard is still full, also drops the older half.
    fn evict(&mut self, oldest: u64) {
        let last_use = |session: &Session| session.last_use.load(Ordering::Relaxed);
        self.tokens.retain(|_, session| last_use(session) >= oldest);
        if self.tokens.len() >= MAX_TOKENS_PER_SHARD {
            let mut uses: Vec<u64> = self.tokens.values().map(last_use).collect();
            let middle = uses.len() / 2;
            let median = *uses.select_nth_unstable(middle).1;
            self.tokens.retain(|_, session| last_use(session) > median);
        }
        self.gc_threshold = (self.tokens.len() * 2).min(MAX_TOKENS_PER_SHARD);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_tokens_expire_and_the_table_stays_bounded() {
        let tokens = SimpleTokens::new(Duration::from_millis(10));
        tokens.add_at(0, "a", "x", 1);
        assert_eq!(tokens.user_at(10, "x.1").as_deref(), Some("a"));
        assert_eq!(tokens.user_at(20, "x.1").as_deref(), Some("a"), "use resets the TTL");
        assert_eq!(tokens.user_at(31, "x.1"), None);
        (0..100_000).for_each(|number| tokens.add_at(40, "a", &format!("t{number}"), number));
        (0..100_000).for_each(|number| tokens.add_at(51, "a", &format!("u{number}"), number));
        let count = || tokens.shards.iter().map(|shard| shard.read().tokens.len()).sum::<usize>();
        assert!(count() < 150_000, "{}", count());

        let tokens = SimpleTokens::new(Duration::from_secs(3600));
        (0..2_000_000).for_each(|number| tokens.add("a", &number.to_string(), number));
        let count = tokens.shards.iter().map(|shard| shard.read().tokens.len()).sum::<usize>();
        assert!(count <= MAX_TOKENS_PER_SHARD * SHARDS, "{count}");
        assert_eq!(
            tokens.user("1999999.1999999").as_deref(),
            Some("a"),
            "the newest token is valid"
        );
    }
}
