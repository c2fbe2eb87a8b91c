//! Compares the canary's key-value hash with etcd's.
//!
//! A hash makes etcd scan its database and delays that member's applies. So a round asks one
//! follower, for the hash that it has kept of a compaction if there is a new one. Only a difference
//! involves the others, because etcd's members can disagree among themselves: the canary stops if
//! a majority of them differs from it.

use super::etcd::{self, PageError};
use super::{Stop, Verdict};
use crate::{Error, Server};
use bytes::Bytes;
use rusd_health::{CanaryStop, Hash};
use rusd_storage::command::{MemberRecord, Range};
use rusd_storage::mvcc::ReadError;
use rusd_storage::raft::run_blocking;
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Enough for etcd to read its largest database from disk.
const HASH_TIMEOUT: Duration = Duration::from_secs(120);
/// After a round etcd gets at least this many times as long as it has worked.
const REST_FACTOR: u32 = 20;
/// The delay after a round without a result. It doubles up to `MAX_RETRY_DELAY`.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Rounds without a result are reported after this long.
const UNVERIFIED_AFTER: Duration = Duration::from_secs(60);

/// Why a round has no result.
#[derive(Debug, thiserror::Error)]
enum Inconclusive {
    #[error("the canary has not caught up: {0}")]
    Behind(#[from] Error),
    #[error("the canary has no hash: {0}")]
    Local(#[from] ReadError),
    #[error("etcd gave no hash: {0}")]
    Page(#[from] PageError),
    #[error("etcd's response is malformed")]
    Malformed,
    #[error("a compaction has made the hashes incomparable")]
    Compaction,
    #[error(
        "etcd is still at revision {0}: it lags, or has rejected a write that rusd has applied"
    )]
    Lagging(i64),
    #[error("too few etcd members respond")]
    TooFew,
}

/// The result for one member, and the revision that it holds for.
enum Comparison {
    Equal(i64),
    Different(i64),
}

struct Comparer<'a> {
    server: &'a Server,
    verdict: &'a Verdict,
    rounds: usize,
    /// The last compaction whose hash was used.
    compaction: Option<i64>,
    /// How long etcd has worked in this round.
    cost: Duration,
}

pub async fn run(server: &Server, verdict: &Verdict) {
    let mut comparer =
        Comparer { server, verdict, rounds: 0, compaction: None, cost: Duration::ZERO };
    let mut needs_newest = true;
    loop {
        let began = Instant::now();
        let mut delay = MIN_RETRY_DELAY;
        while let Err(cause) = comparer.round(needs_newest).await {
            if began.elapsed() > UNVERIFIED_AFTER {
                tracing::warn!(%cause, "cannot compare hashes with etcd");
                verdict.found.lock().is_unverified = true;
            } else {
                tracing::debug!(%cause, "retrying the comparison with etcd");
            }
            // Waiting for the log costs etcd nothing.
            if !matches!(cause, Inconclusive::Behind(_)) {
                needs_newest = false;
                delay = (delay * 2).min(MAX_RETRY_DELAY).min(verdict.interval.max(MIN_RETRY_DELAY));
            }
            sleep(delay.max(comparer.cost * REST_FACTOR)).await;
        }
        let rest = (comparer.cost * REST_FACTOR).max(verdict.interval / 10);
        sleep(rest).await;
        let left = verdict.interval.saturating_sub(rest);
        needs_newest = timeout(left, verdict.dispute.notified()).await.is_ok();
    }
}

impl Comparer<'_> {
    /// Records a match, or stops the canary.
    async fn round(&mut self, needs_newest: bool) -> Result<(), Inconclusive> {
        self.cost = Duration::ZERO;
        self.server.read.linearizable().await?;
        let own = self.own_hash(needs_newest)?;
        let (mut followers, leader) = etcd::voters(self.server);
        let majority = (followers.len() + usize::from(leader.is_some())) / 2 + 1;
        self.rounds += 1;
        let first = self.rounds % followers.len().max(1);
        followers.rotate_left(first);
        let mut differing = Vec::new();
        let mut failure = Inconclusive::TooFew;
        for (place, member) in followers.iter().chain(&leader).enumerate() {
            let spares_leader = place == followers.len() && place > 0 && differing.is_empty();
            let dialer = &self.server.consensus.links().dialer;
            if spares_leader || etcd::version(dialer, member).await.is_none() {
                continue;
            }
            match self.compare(member, own).await {
                Ok(Comparison::Equal(revision)) => {
                    self.record_match(revision, member, &differing);
                    return Ok(());
                }
                Ok(Comparison::Different(revision)) if differing.len() + 1 >= majority => {
                    self.stop(revision);
                    return Ok(());
                }
                Ok(Comparison::Different(_)) => differing.push(member),
                Err(cause @ Inconclusive::Compaction) if differing.is_empty() => return Err(cause),
                Err(cause) => failure = cause,
            }
        }
        Err(failure)
    }

    fn own_hash(&mut self, needs_newest: bool) -> Result<Hash, ReadError> {
        let store = self.server.state.store();
        let newest = store.newest_compaction_hash();
        let is_new = std::mem::replace(&mut self.compaction, newest) != newest;
        if let Some(revision) = newest.filter(|at| *at > 0 && is_new && !needs_newest)
            && let Some((hash, compact_revision)) = store.compaction_hash(revision)
        {
            return Ok(Hash { hash, revision, compact_revision });
        }
        self.scan(0)
    }

    /// Hashes the canary's store. Here and for etcd, revision 0 is the newest.
    fn scan(&self, revision: i64) -> Result<Hash, ReadError> {
        let store = self.server.state.store();
        let (hash, compact_revision, revision) =
            run_blocking(|| store.hash_kv_in_steps(revision, &mut || {}))?;
        Ok(Hash { hash, revision, compact_revision })
    }

    async fn fetch(&mut self, member: &MemberRecord, revision: i64) -> Result<Bytes, PageError> {
        let body = format!("{{\"revision\":{revision}}}").into();
        let dialer = &self.server.consensus.links().dialer;
        let began = Instant::now();
        let page =
            etcd::get(dialer, &member.peer_urls, "/members/hashkv", body, HASH_TIMEOUT).await;
        self.cost += began.elapsed();
        page
    }

    async fn compare(
        &mut self,
        member: &MemberRecord,
        mut own: Hash,
    ) -> Result<Comparison, Inconclusive> {
        // By its number, etcd would answer a compacted revision with that compaction's hash.
        let mut asked = if own.revision == own.compact_revision { 0 } else { own.revision };
        let mut page = self.fetch(member, asked).await;
        // The member lags, or has rejected a write that the canary has applied.
        if matches!(&page, Err(PageError::Status(_, text)) if text.contains("future revision")) {
            asked = 0;
            page = self.fetch(member, asked).await;
        }
        let page: Value = serde_json::from_slice(&page?).map_err(|_| Inconclusive::Malformed)?;
        let newest = page["header"]["revision"].as_i64().ok_or(Inconclusive::Malformed)?;
        // The hash does not show that the canary has rejected etcd's last write.
        if newest > self.server.state.store().revision() {
            self.server.read.linearizable().await?;
            let revision = self.server.state.store().revision();
            if newest > revision {
                return Ok(Comparison::Different(revision + 1));
            }
        }
        let wanted = own.revision;
        if asked == 0 && newest != own.revision {
            own = self.scan(newest)?;
        }
        // etcd omits zeros.
        let number = |name: &str| page[name].as_i64().unwrap_or(0);
        if number("compact_revision") != own.compact_revision {
            return Err(Inconclusive::Compaction);
        }
        if number("hash") == i64::from(own.hash) {
            if newest < wanted && self.may_hide_a_difference(newest) {
                return Err(Inconclusive::Lagging(newest));
            }
            return Ok(Comparison::Equal(own.revision));
        }
        if own.compact_revision > 0 && !self.has_older_key(own.revision)? {
            return Err(Inconclusive::Compaction);
        }
        tracing::warn!(
            member = format!("{:x}", member.id),
            revision = own.revision,
            hash = own.hash,
            etcd_hash = number("hash"),
            "the hash of an etcd member differs"
        );
        Ok(Comparison::Different(own.revision))
    }

    /// Whether a member that is behind the canary has not advanced since the last match, or ends
    /// just before a disputed write.
    fn may_hide_a_difference(&self, newest: i64) -> bool {
        let matched = self.verdict.found.lock().matched_revision;
        matched >= Some(newest) || self.verdict.disputed.lock().is_some_and(|it| it.0 == newest)
    }

    /// Without such a key, etcd also hashes whatever its compactions have not erased yet.
    fn has_older_key(&self, revision: i64) -> Result<bool, ReadError> {
        let older = Range {
            key: "\0".into(),
            range_end: "\0".into(),
            revision,
            max_create_revision: revision - 1,
            keys_only: true,
            limit: 1,
            ..Range::default()
        };
        Ok(!run_blocking(|| self.server.state.store().range(&older))?.kvs.is_empty())
    }

    fn record_match(&self, revision: i64, member: &MemberRecord, differing: &[&MemberRecord]) {
        let hex = |member: &MemberRecord| format!("{:x}", member.id);
        let members = self.server.state.members();
        self.verdict.disputed.lock().take_if(|(disputed, _)| *disputed < revision);
        let mut found = self.verdict.found.lock();
        if found.hash_matches == 0 {
            tracing::info!(member = hex(member), revision, "the canary's hash matches etcd's");
        }
        found.hash_matches += 1;
        found.matched_revision = found.matched_revision.max(Some(revision));
        found.is_unverified = false;
        let diverged = members.iter().filter(|one| {
            differing.contains(one)
                || (one.id != member.id && found.diverged_members.contains(&hex(one)))
        });
        found.diverged_members = diverged.map(hex).collect();
    }

    fn stop(&self, revision: i64) {
        let mut reason = vec![format!("hash mismatch with etcd at revision {revision}")];
        if let Some(matched) = self.verdict.found.lock().matched_revision {
            reason.push(format!("the last match was at revision {matched}"));
        }
        if let Some((disputed, txn)) = *self.verdict.disputed.lock() {
            reason.push(format!("a possible cause after revision {disputed} is {txn}"));
        }
        let stop = Stop {
            index: self.server.state.applied().unwrap_or_default().index,
            cause: CanaryStop { revision, is_mismatch: true },
            reason: reason.join("; "),
        };
        if let Err(error) = run_blocking(|| self.verdict.save_and_stop(stop)) {
            tracing::error!(%error, "a restarted canary will serve until its first comparison");
        }
    }
}
