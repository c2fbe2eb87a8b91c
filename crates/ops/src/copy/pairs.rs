//! Walks through both sides in key order. Keys are listed without their values, which are then read
//! in batches of a bounded size, and only where they are needed.

use super::Step;
use super::side::{Listing, Side, is_oversized};
use super::source::{Source, SourceKeys};
use crate::kv::range::KeyRange;
use crate::undo::pairs::Pair;
use rusd_client::pb::KeyValue;
use rusd_ctl::client::RpcError;
use std::cmp::Ordering;
use std::collections::VecDeque;

/// The first and the largest number of keys whose values are read at once.
const FIRST_BATCH_KEYS: usize = 2;
const MAX_BATCH_KEYS: usize = 128;
/// The number is adapted so that a batch has about this size.
const BATCH_BYTES: usize = 2 << 20;

/// The merge join of the source and the target. In a pair, the source's key comes first.
pub struct Pairs<'a> {
    source: &'a Source<'a>,
    revision: i64,
    source_keys: SourceKeys<'a>,
    /// There is none when a file is written.
    target: Option<(&'a Side<'a>, Listing<'a>)>,
    /// The next key of each side.
    heads: Pair,
    /// The pairs whose values are still to be read.
    pending: VecDeque<Pair>,
    batch_keys: usize,
}

impl<'a> Pairs<'a> {
    /// Joins the source at a revision with the target's current keys, from the key `first` on.
    pub fn new(
        source: &'a Source<'a>,
        revision: i64,
        target: Option<&'a Side<'a>>,
        first: &'a [u8],
    ) -> Step<Self> {
        Ok(Self {
            source,
            revision,
            source_keys: source.list(first, revision)?,
            target: target.map(|side| (side, side.list(first, 0))),
            heads: (None, None),
            pending: VecDeque::new(),
            batch_keys: FIRST_BATCH_KEYS,
        })
    }

    /// The next pair, without the values of a cluster.
    async fn next(&mut self) -> Step<Option<Pair>> {
        let (wanted, found) = &mut self.heads;
        if wanted.is_none() {
            *wanted = self.source_keys.next().await?;
        }
        if let Some((_, listing)) = self.target.as_mut().filter(|_| found.is_none()) {
            *found = listing.next().await?;
        }
        let order = match (&wanted, &found) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(wanted), Some(found)) => wanted.key.cmp(&found.key),
        };
        Ok(Some((wanted.take_if(|_| order.is_le()), found.take_if(|_| order.is_ge()))))
    }

    /// The next pairs that are needed, with their values; none at the end.
    pub async fn next_batch(&mut self, is_needed: impl Fn(&Pair) -> bool) -> Step<Vec<Pair>> {
        let mut bytes: usize = self.pending.iter().map(pair_bytes).sum();
        while self.pending.len() < self.batch_keys && bytes < BATCH_BYTES {
            match self.next().await? {
                Some(pair) if !is_needed(&pair) => {}
                Some(pair) => {
                    bytes += pair_bytes(&pair);
                    self.pending.push_back(pair);
                }
                None => break,
            }
        }
        let mut batch = Vec::from(std::mem::take(&mut self.pending));
        while let Err((side, failure)) = self.load(&mut batch).await {
            if batch.len() == 1 || !is_oversized(&failure) {
                return Err(side.stop(failure));
            }
            for pair in batch.split_off(batch.len().div_ceil(4)).into_iter().rev() {
                self.pending.push_front(pair);
            }
        }
        let bytes: usize = batch.iter().map(pair_bytes).sum();
        self.batch_keys = (BATCH_BYTES * batch.len() / bytes.max(1)).clamp(1, MAX_BATCH_KEYS);
        Ok(batch)
    }

    /// Reads the values that are needed to compare and copy the pairs. A key that has vanished
    /// since it was listed becomes `None`.
    async fn load(&self, pairs: &mut [Pair]) -> Result<(), (&'a Side<'a>, RpcError)> {
        let mut wanted = Vec::new();
        let mut found = Vec::new();
        for pair in pairs.iter_mut().filter(|pair| pair.0.is_some()) {
            found.extend(Some(&mut pair.1).filter(|found| found.is_some()));
            wanted.push(&mut pair.0);
        }
        let target = self.target.as_ref().map(|(side, _)| *side);
        tokio::try_join!(load(self.source.live(), wanted, self.revision), load(target, found, 0))
            .map(drop)
    }
}

async fn load<'a>(
    side: Option<&'a Side<'a>>,
    slots: Vec<&mut Option<KeyValue>>,
    revision: i64,
) -> Result<(), (&'a Side<'a>, RpcError)> {
    let Some(side) = side else { return Ok(()) };
    let keys: Vec<&[u8]> =
        slots.iter().flat_map(|slot| slot.iter()).map(|kv| &kv.key[..]).collect();
    let loaded = side.read(&keys, revision).await.map_err(|failure| (side, failure))?;
    for (slot, kv) in slots.into_iter().zip(loaded) {
        *slot = kv;
    }
    Ok(())
}

fn pair_bytes((wanted, found): &Pair) -> usize {
    wanted.iter().chain(found).map(|kv| kv.key.len() + kv.value.len()).sum()
}

/// Where an interrupted walk through the keys continues.
#[derive(Debug, Default)]
pub enum Position {
    #[default]
    Start,
    At(Vec<u8>),
    End,
}

impl Position {
    /// An empty batch is the last one.
    pub fn after(batch: &[Pair]) -> Self {
        key_after(batch).map_or(Self::End, Self::At)
    }

    /// The first key that is left to do.
    pub fn first(&self, keys: &KeyRange) -> Option<Vec<u8>> {
        match self {
            Self::Start => Some(keys.key.clone()),
            Self::At(key) => Some(key.clone()),
            Self::End => None,
        }
    }
}

/// The lowest key that comes after all of a batch.
pub fn key_after(batch: &[Pair]) -> Option<Vec<u8>> {
    let last = batch.iter().rev().find_map(|(wanted, found)| wanted.as_ref().or(found.as_ref()))?;
    Some([&last.key[..], &[0]].concat())
}
