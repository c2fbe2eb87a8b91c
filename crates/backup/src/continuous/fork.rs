//! Forks: two copies of a cluster that have both continued one timeline, before they noticed.
//!
//! In one history no two Raft terms overlap. So if the objects of two fingerprints cover the same
//! index, they are from different histories, unlike a deposed leader's late upload. Each branch is
//! then shown as a timeline of its own, and the operator has to choose.

use super::catalog::Catalog;
use super::names::{Object, Position, Timeline};
use std::collections::{BTreeMap, HashSet};

/// Forks beyond this many branches are cut off.
const BRANCHES_MAX: usize = 16;

impl Catalog {
    /// The catalog itself, or one for each branch, with an id of its own.
    pub(super) fn branches(self) -> Vec<Self> {
        let (mut open, mut done) = (vec![self], Vec::new());
        while let Some(catalog) = open.pop() {
            match catalog.first_fork() {
                None => done.push(catalog),
                Some((index, _)) if open.len() + done.len() + 2 > BRANCHES_MAX => {
                    done.push(catalog.without(0, |at| at.index >= index));
                }
                Some((index, [one, other])) => {
                    for (kept, dropped) in [(one, other), (other, one)] {
                        let is_dropped =
                            |at: Position| at.fingerprint == dropped && at.index >= index;
                        open.push(catalog.without(kept, is_dropped));
                    }
                }
            }
        }
        done
    }

    /// The first index that two fingerprints claim, and those.
    fn first_fork(&self) -> Option<(u64, [u64; 2])> {
        let mut terms: BTreeMap<(u64, u64), u64> = BTreeMap::new();
        for Object { cut, .. } in self.objects() {
            let last = terms.entry((cut.term_start, cut.position.fingerprint)).or_default();
            *last = cut.position.index.max(*last);
        }
        let mut pairs = terms.iter().zip(terms.iter().skip(1));
        let (((_, one), _), ((start, other), _)) =
            pairs.find(|((_, last), ((start, _), _))| start <= *last)?;
        Some((*start, [*one, *other]))
    }

    /// A copy without some positions and all that follows them. `branch` changes its id.
    fn without(&self, branch: u64, is_dropped: impl Fn(Position) -> bool) -> Self {
        let mut gone: HashSet<Position> = HashSet::new();
        for segment in &self.segments {
            if gone.contains(&segment.from()) || is_dropped(segment.cut.position) {
                gone.insert(segment.cut.position);
            }
        }
        let stays = |at: &&Object| !gone.contains(&at.cut.position) && !is_dropped(at.cut.position);
        let objects = self.objects().chain(&self.verified).filter(stays).copied().collect();
        let mixed = u64::from(crc32c::crc32c_append(self.timeline.0 as u32, &branch.to_be_bytes()));
        Self::new(Timeline(self.timeline.0 >> 32 << 32 | mixed), objects)
    }
}
