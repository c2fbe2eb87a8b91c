//! Encoding of operator-set limits in the log and in the stored state.

use super::state::{Delta, Image, delta};
use super::{ChangeLimits, limit::Kind};

impl ChangeLimits {
    /// Whether all kinds are known. An unknown kind comes from a later release and cannot be
    /// enforced here.
    pub fn is_known(&self) -> bool {
        self.set
            .iter()
            .chain(&self.removed)
            .all(|limit| !matches!(Kind::try_from(limit.kind), Ok(Kind::None) | Err(_)))
    }
}

impl Delta {
    /// Wraps a change, without the stamps of the change feed.
    pub fn of(delta: delta::Delta) -> Self {
        Self { delta: Some(delta), ..Self::default() }
    }
}

impl Image {
    /// Converts the image to its stored form.
    ///
    /// Limits and compacted ranges follow the image as separate deltas. An older release would
    /// ignore an unknown field, and accept writes that other members reject. An unknown delta
    /// stops it instead.
    pub(crate) fn stored(mut self) -> impl Iterator<Item = Delta> {
        let limits = std::mem::take(&mut self.limits);
        let limits = (!limits.is_empty())
            .then(|| delta::Delta::Limits(ChangeLimits { set: limits, removed: Vec::new() }));
        let ranges = std::mem::take(&mut self.compacted_ranges);
        let ranges = ranges.into_iter().map(delta::Delta::CompactedRange);
        std::iter::once(delta::Delta::Image(self)).chain(limits).chain(ranges).map(Delta::of)
    }
}

#[test]
fn limits_are_stored_as_a_delta_that_older_releases_reject() {
    let image = Image { limits: vec![super::Limit::default()], ..Image::default() };
    let stored: Vec<_> = image.clone().stored().map(|delta| delta.delta).collect();
    let change = ChangeLimits { set: image.limits, removed: Vec::new() };
    assert_eq!(
        stored,
        [Some(delta::Delta::Image(Image::default())), Some(delta::Delta::Limits(change))]
    );
    assert_eq!(Image::default().stored().count(), 1);
}
