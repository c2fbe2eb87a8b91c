//! Merge join of two sorted key lists, yielding each key's old and current state. The lists have no
//! values; those are fetched in batches, and only for keys that differ.

use super::backup::BackupKeys;
use crate::kv::cluster::{Cluster, Pages};
use crate::kv::range::KeyRange;
use rusd_client::pb::KeyValue;
use rusd_ctl::args::Arg;
use rusd_ctl::client::COMPACTED;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_gocompat::quote;
use std::cmp::Ordering;
use std::iter::Peekable;

/// Initial and maximum number of values fetched per batch.
const BATCH_KEYS: (usize, usize) = (16, 128);
/// Batches grow while below the first size, and shrink above the second.
const BATCH_BYTES: (usize, usize) = (1 << 20, 4 << 20);

/// The source of the old state.
pub enum OldKeys<'a> {
    /// A past revision of the cluster, without values.
    Revision(Pages<'a>),
    Backup(Peekable<BackupKeys>),
}

impl OldKeys<'_> {
    async fn peek(&mut self) -> Outcome<Option<&[u8]>> {
        match self {
            Self::Revision(pages) => Ok(pages.peek().await?.map(|kv| &kv.key[..])),
            // An error is reported by `take`.
            Self::Backup(keys) => {
                Ok(keys.peek().map(|keys| keys.as_ref().map_or(&b""[..], |keys| &keys.key[..])))
            }
        }
    }

    fn take(&mut self) -> Outcome<Option<KeyValue>> {
        match self {
            Self::Revision(pages) => Ok(pages.take()),
            Self::Backup(keys) => keys
                .next()
                .transpose()
                .map(|keys| keys.map(KeyValue::from))
                .or_else(|error| fail(FAILED, error)),
        }
    }
}

/// A key's old and current state. At least one is present.
pub type Pair = (Option<KeyValue>, Option<KeyValue>);

/// The merge join.
pub struct Pairs<'a> {
    pub before: OldKeys<'a>,
    pub after: Pages<'a>,
}

impl Pairs<'_> {
    pub async fn next(&mut self) -> Outcome<Option<Pair>> {
        let order = match (self.before.peek().await?, self.after.peek().await?) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(was), Some(is)) => was.cmp(&is.key),
        };
        let was = if order.is_le() { self.before.take()? } else { None };
        let is = if order.is_ge() { self.after.take() } else { None };
        Ok(Some((was, is)))
    }
}

/// Whether both sides have the same mod revision. This is meaningful only within one cluster:
/// another may have reached the same number independently.
pub fn is_same((was, is): &Pair) -> bool {
    matches!((was, is), (Some(was), Some(is)) if was.mod_revision == is.mod_revision)
}

/// Pairs whose values are fetched together.
pub struct Batch {
    pairs: Vec<Pair>,
    /// Bytes of the values that are already loaded.
    buffered_bytes: usize,
    size: usize,
}

impl Batch {
    pub fn new() -> Self {
        Self { pairs: Vec::new(), buffered_bytes: 0, size: BATCH_KEYS.0 }
    }

    /// Returns whether it is full.
    pub fn add(&mut self, pair: Pair) -> bool {
        self.buffered_bytes += pair.0.as_ref().map_or(0, |was| was.value.len());
        self.pairs.push(pair);
        self.pairs.len() >= self.size || self.buffered_bytes > BATCH_BYTES.1
    }

    pub fn take(&mut self) -> Vec<Pair> {
        self.buffered_bytes = 0;
        std::mem::take(&mut self.pairs)
    }

    /// Sizes the next batch from the value sizes of the last one.
    pub fn adapt_size(&mut self, pairs: &[Pair]) {
        let bytes: usize =
            pairs.iter().flat_map(|(was, is)| was.iter().chain(is)).map(|kv| kv.value.len()).sum();
        match bytes {
            bytes if bytes < BATCH_BYTES.0 => self.size = (self.size * 2).min(BATCH_KEYS.1),
            bytes if bytes > BATCH_BYTES.1 => self.size = (self.size / 2).max(1),
            _ => {}
        }
    }
}

/// Replaces keys-only records with complete ones.
pub async fn fetch_values(
    cluster: &Cluster,
    keys: &KeyRange,
    bare: Vec<&mut KeyValue>,
    revision: i64,
) -> Outcome {
    let names: Vec<Arg> = bare.iter().map(|kv| kv.key.clone()).collect();
    let found =
        match cluster.read(&names.iter().map(Vec::as_slice).collect::<Vec<_>>(), revision).await {
            Err(failure) if failure.is(COMPACTED) => {
                return cluster.fail_compacted(keys, revision).await;
            }
            found => found?,
        };
    for (bare, found) in bare.into_iter().zip(found) {
        match found {
            Some(found) => *bare = found,
            None => {
                let key = quote(&bare.key);
                return fail(
                    FAILED,
                    format!(
                        "the cluster lists {key} at revision {revision} but returned no value \
                         for it"
                    ),
                );
            }
        }
    }
    Ok(())
}
