//! The accidents in this member's history, as plain `rusd undo` lists them.

use super::{Base64, StoreQuery};
use bytes::Bytes;
use rusd_backup::continuous::time::now_ms;
use rusd_kube::accidents::{COMPACTION_KEY, History, Reach, Summary};
use rusd_server::Error;
use rusd_storage::mvcc::Store;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Revisions that are read, from the newest back.
const MAX_REVISIONS: i64 = 300_000;
/// Each takes about half a KiB.
const MAX_REMOVALS: usize = 50_000;
/// After this long the query gives up, so that others get their turn.
const MAX_TIME: Duration = Duration::from_secs(5);
const PAGE_BYTES: usize = 4 << 20;
const PAGE_VALUES: usize = 16;
const MAX_LISTED: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Accidents {
    etcd_prefix: String,
    /// The samples of `/rusd/revisions`: revisions with their age in milliseconds.
    ages: Vec<(i64, u64)>,
}

impl StoreQuery for Accidents {
    fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        vec![Base64::copy(self.prefix().as_bytes()).prefix_range()]
    }

    fn run(&self, store: &Store) -> Result<Value, Error> {
        let now_ms = now_ms();
        let Some(history) = self.history(store, now_ms)? else {
            return Ok(json!({"accidents": [], "is_partial": true}));
        };
        let next = store.values_at(&[(COMPACTION_KEY.into(), store.revision())])?.pop().flatten();
        let is_cut = history.oldest > store.compact_revision().max(1);
        let next = next.map(|kv| kv.mod_revision).filter(|_| !is_cut);
        let summaries = history.summaries(Reach::History(next), now_ms);
        Ok(json!({
            "accidents": summaries.iter().take(MAX_LISTED).map(Summary::to_json).collect::<Value>(),
            "is_partial": is_cut || summaries.len() > MAX_LISTED,
        }))
    }
}

impl Accidents {
    fn prefix(&self) -> String {
        format!("{}/", self.etcd_prefix.trim_end_matches('/'))
    }

    /// `None` if it takes too long.
    fn history(&self, store: &Store, now_ms: i64) -> Result<Option<History>, Error> {
        let began = Instant::now();
        let newest = store.revision();
        let oldest = store.compact_revision().max(store.revision_before(MAX_REVISIONS)?).max(1);
        let samples = self.ages.iter().chain(self.ages.first().map(|_| &(i64::MAX, 0)));
        let times = samples.map(|(at, age)| (*at, now_ms.saturating_sub_unsigned(*age).max(0)));
        let mut history = History::new(&self.prefix(), oldest, MAX_REMOVALS, times.collect());
        // Most stores hold no Kubernetes objects.
        if store.common_prefix_len(self.prefix().as_bytes()).is_none() {
            return Ok(Some(History::default()));
        }
        let mut next = oldest + 1;
        while next <= newest && began.elapsed() < MAX_TIME {
            let records;
            (records, next) = store.remaining_history(next, newest, PAGE_BYTES)?;
            for record in records {
                let value = (!record.tombstone).then_some(&record.kv.value[..]);
                history.add(&record.kv.key, record.revision.main, value);
            }
        }
        let pages = (0..history.removals.len()).step_by(PAGE_VALUES);
        for first in pages.take_while(|_| began.elapsed() < MAX_TIME) {
            let page = history.removals[first..].iter().take(PAGE_VALUES);
            let wanted = Vec::from_iter(page.map(|it| (it.key.clone().into(), it.intact_at)));
            for (index, kv) in (first..).zip(store.values_at(&wanted)?) {
                if let Some(kv) = kv.filter(|kv| kv.lease == 0) {
                    history.describe(index, kv.create_revision, &kv.value);
                }
            }
        }
        history.group();
        Ok((began.elapsed() < MAX_TIME).then_some(history))
    }
}
