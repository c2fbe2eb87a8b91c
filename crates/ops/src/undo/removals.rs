//! Reads the deletions and deletion marks of Kubernetes objects, from a cluster's history or from
//! records, and the states before them. `rusd_kube::accidents` groups them.

use super::backup::BackupKey;
use super::deletion::{REPLAY_TIMEOUT, USE_A_BACKUP};
use super::records::{RecordSink, RecordSource};
use super::replay;
use super::target;
use crate::kv::cluster::Cluster;
use crate::kv::range::KeyRange;
use rusd_client::pb::KeyValue;
use rusd_ctl::args::Arg;
use rusd_ctl::client::COMPACTED;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_kube::accidents::History;
use std::cmp::Reverse;
use std::collections::HashMap;

/// Each takes about half a KiB.
const MAX_REMOVALS: usize = 1_000_000;
/// Values per request: at most 48 MiB with etcd's default size limit.
pub const BATCH_VALUES: usize = 32;
/// How much of a backup is read: the last day, or the one from shortly before a given revision.
const SPAN_MS: i64 = 24 * 3_600_000;
const LOOKBACK_MS: i64 = 600_000;

/// Where the history is.
#[derive(Clone, Copy)]
pub enum Origin<'a> {
    Cluster(&'a Cluster),
    Records(&'a dyn RecordSource),
}

impl Origin<'_> {
    /// Returns the grouped removals around a revision or else the latest ones.
    pub async fn history(self, prefix: &str, around: Option<i64>) -> Outcome<History> {
        let mut history = match self {
            Self::Cluster(cluster) => watch(cluster, prefix).await?,
            Self::Records(source) => scan(source, prefix, around)?,
        };
        let wanted = history.removals.iter().map(|it| (it.key.clone(), it.intact_at));
        let wanted = Vec::from_iter(wanted);
        self.states(&wanted, &mut |index, kv| {
            if kv.lease == 0 {
                history.describe(index, kv.create_revision, &kv.value);
            }
        })
        .await?;
        history.group();
        Ok(history)
    }

    /// Reads keys, each at its own revision. `visit` gets those that existed, with their position.
    pub async fn states(
        self,
        wanted: &[(Arg, i64)],
        visit: &mut (dyn FnMut(usize, KeyValue) + Send),
    ) -> Outcome {
        let cluster = match self {
            Self::Cluster(cluster) => cluster,
            Self::Records(source) => return pick(source, wanted, visit),
        };
        for (batch, first) in wanted.chunks(BATCH_VALUES).zip((0..).step_by(BATCH_VALUES)) {
            let batch = Vec::from_iter(batch.iter().map(|(key, revision)| (&key[..], *revision)));
            let found = match cluster.read_each(&batch).await {
                Err(failure) if failure.is(COMPACTED) => {
                    let problem = "the history was just compacted. Run it again";
                    return fail(FAILED, format!("{problem}. {USE_A_BACKUP}"));
                }
                found => found?,
            };
            for (index, kv) in (first..).zip(found).filter_map(|(index, kv)| Some((index, kv?))) {
                visit(index, kv);
            }
        }
        Ok(())
    }
}

async fn watch(cluster: &Cluster, prefix: &str) -> Outcome<History> {
    let keys = KeyRange::prefixed(prefix.as_bytes());
    let times = target::clock(cluster).await;
    let begin = |oldest| History::new(prefix, oldest, MAX_REMOVALS, times.clone());
    let add = |history: &mut History, kv: &KeyValue| {
        history.add(&kv.key, kv.mod_revision, (kv.version > 0).then_some(&kv.value));
    };
    match replay::retained(cluster, &keys, (&[], REPLAY_TIMEOUT), begin, add).await? {
        (history, true) => Ok(history),
        _ => fail(FAILED, "timed out reading the history; raise --command-timeout"),
    }
}

fn scan(source: &dyn RecordSource, prefix: &str, around: Option<i64>) -> Outcome<History> {
    let anchor = around.unwrap_or(source.revision());
    let mut span = source.span(anchor).or_else(|error| fail(FAILED, error))?;
    if let Some((_, anchor_ms)) = span.times.iter().find(|(revision, _)| *revision >= anchor) {
        let first_ms = anchor_ms.saturating_sub(around.map_or(SPAN_MS, |_| LOOKBACK_MS));
        for (revision, time_ms) in &span.times {
            if *revision < anchor && *time_ms < first_ms {
                span.oldest = *revision;
            } else if *revision > anchor && time_ms.saturating_sub(first_ms) > SPAN_MS {
                span.newest = span.newest.min(*revision);
            }
        }
    }
    let mut history = History::new(prefix, span.oldest, MAX_REMOVALS, span.times);
    source.changes(span.oldest, span.newest, &mut history).or_else(|error| fail(FAILED, error))?;
    Ok(history)
}

impl RecordSink for History {
    fn wants(&self, _: &[u8]) -> bool {
        true
    }

    fn add(&mut self, change: BackupKey) {
        let value = (change.version > 0).then_some(&change.value[..]);
        Self::add(self, &change.key, change.mod_revision, value);
    }

    /// Only a scan starts again, and this sink gets none.
    fn clear(&mut self) {}
}

fn pick(
    source: &dyn RecordSource,
    wanted: &[(Arg, i64)],
    visit: &mut (dyn FnMut(usize, KeyValue) + Send),
) -> Outcome {
    let mut order = Vec::from_iter(0..wanted.len());
    order.sort_unstable_by_key(|index| Reverse(wanted[*index].1));
    let (Some(last), Some(first)) = (order.first(), order.last()) else { return Ok(()) };
    let [first, last] = [first, last].map(|index| wanted[*index].1);
    let mut picker = Picker { wanted, order, held: HashMap::new(), visit };
    for (key, _) in wanted {
        picker.held.entry(key).or_default().0 += 1;
    }
    let read =
        source.scan(first, &mut picker).and_then(|_| source.changes(first, last, &mut picker));
    read.or_else(|error| fail(FAILED, error))?;
    picker.pass(i64::MAX);
    Ok(())
}

/// Holds the value of a key until the stream has passed the revisions at which it is wanted.
struct Picker<'a> {
    wanted: &'a [(Arg, i64)],
    /// The positions in `wanted` that are yet to come, the next one last.
    order: Vec<usize>,
    /// How often each key is still wanted, and its state.
    held: HashMap<&'a [u8], (usize, Option<KeyValue>)>,
    visit: &'a mut (dyn FnMut(usize, KeyValue) + Send),
}

impl Picker<'_> {
    fn pass(&mut self, revision: i64) {
        while let Some(index) = self.order.pop_if(|index| self.wanted[*index].1 < revision) {
            let (count, state) = self.held.entry(&self.wanted[index].0).or_default();
            *count -= 1;
            if let Some(kv) = if *count == 0 { state.take() } else { state.clone() } {
                (self.visit)(index, kv);
            }
        }
    }
}

impl RecordSink for Picker<'_> {
    fn wants(&self, key: &[u8]) -> bool {
        self.held.get(key).is_some_and(|(count, _)| *count > 0)
    }

    fn add(&mut self, change: BackupKey) {
        self.pass(change.mod_revision);
        if let Some((1.., state)) = self.held.get_mut(&change.key[..]) {
            *state = (change.version > 0).then(|| change.into());
        }
    }

    fn clear(&mut self) {
        for (_, state) in self.held.values_mut() {
            *state = None;
        }
    }
}
