//! Merges everything but the keys: the newest image in any directory, and the changes after it.

use super::coverage::{Coverage, RangeSet, indexes};
use crate::apply::replay;
use crate::cluster::Origin;
use crate::command::state::{self, Delta, Image, delta};
use crate::engine::remains::Remains;
use crate::error::StorageError;
use crate::statelog::{Change, Units};
use crate::types::LogPosition;
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

pub struct MergedImage {
    pub image: Image,
    /// The last entry that any directory's state covers.
    pub applied: Option<LogPosition>,
    /// The index of the newest image; 0 if there is none.
    pub image_at: u64,
    /// Whether no change between the two can be missing.
    pub is_complete: bool,
}

pub fn merge(
    all: &[Remains],
    coverages: &[Coverage],
    applied: Option<LogPosition>,
) -> Result<MergedImage, StorageError> {
    let mut by_index: BTreeMap<u64, Vec<Bytes>> = BTreeMap::new();
    let mut image_at = 0;
    let mut covered = Vec::new();
    let mut histories = [BTreeSet::new(), BTreeSet::new()];
    for (remains, coverage) in all.iter().zip(coverages) {
        // The records of a snapshot have made-up indexes, all below that of its image.
        let mut first_real = u64::MAX;
        let mut history = None;
        for frame in &remains.frames {
            let mut units: BTreeMap<u64, Vec<Bytes>> = BTreeMap::new();
            for located in Units::new(frame.body()?) {
                if let Change::Delta(bytes) = located.change {
                    units.entry(located.position.index).or_default().push(bytes.to_vec().into());
                }
            }
            for (index, deltas) in units {
                first_real = first_real.min(index);
                if let Ok(Delta { delta: Some(delta::Delta::Image(image)), .. }) =
                    Delta::decode(deltas[0].clone())
                {
                    history = history.max(Some((index, [image.origin, image.incarnation])));
                    image_at = image_at.max(index);
                    by_index.insert(index, deltas);
                    by_index = by_index.split_off(&image_at);
                } else if index >= image_at {
                    by_index.entry(index).or_insert(deltas);
                }
            }
        }
        let bootstrapped = (first_real == 0).then_some((0, [Origin::BOOTSTRAPPED.number(), 0]));
        for (known, own) in histories.iter_mut().zip(history.or(bootstrapped).unwrap_or_default().1)
        {
            known.extend((own != 0).then_some(own));
        }
        let spans = remains.frames.iter().map(|frame| indexes(frame.span()));
        let ranges = coverage.indexes.ranges().chain(spans);
        // A directory that has lost nothing has its image, if it ever had one.
        let first_real =
            if remains.lost.as_ref().is_some_and(Vec::is_empty) { 0 } else { first_real };
        covered.extend(ranges.map(|range| range.start.max(first_real)..range.end));
    }
    if histories.iter().any(|known| known.len() > 1) {
        let detail = "they are from before and after a restore or a forced start".into();
        return Err(StorageError::Io { action: "merge", path: "the directories".into(), detail });
    }
    let mut changes = Vec::new();
    for (index, deltas) in by_index {
        changes.extend(deltas.into_iter().map(|delta| state::Change { index, revision: 0, delta }));
    }
    let needed = image_at..applied.map_or(0, |last| last.index.saturating_add(1));
    Ok(MergedImage {
        image: replay(Image { compact_revision: -1, ..Image::default() }, &changes)?,
        applied,
        image_at,
        is_complete: RangeSet::from_iter(covered).gaps(needed).is_empty(),
    })
}
