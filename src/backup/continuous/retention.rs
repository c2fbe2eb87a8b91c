//! Retention: deletes what is older than the retention period, within one timeline.
//!
//! The newest base that is older than the period and verified stays, with everything after it. Ages
//! are measured by the store's clock, from the timeline's newest object, so that a member with a
//! wrong clock deletes nothing early.

use super::catalog::Catalog;
use super::names::{Cut, Object};
use super::{Archive, ArchiveError};
use std::time::Duration;

/// Segments deleted in one round, which bounds its memory. A busy day has 30,000.
const SEGMENTS_MAX: usize = 100_000;

/// What is expired.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expiry {
    /// The oldest base that stays.
    kept: Cut,
    /// The start of the retention period.
    cutoff_ms: i64,
}

impl Expiry {
    /// `None` if no base from before the period is verified.
    pub fn of(catalog: &Catalog, retention: Duration) -> Option<Self> {
        let now = catalog.objects().map(|object| object.modified_ms).max()?;
        let cutoff_ms = now.saturating_sub(i64::try_from(retention.as_millis()).ok()?);
        let is_kept =
            |base: &&Object| base.modified_ms <= cutoff_ms && catalog.verified_ms(base).is_some();
        Some(Self { kept: catalog.bases.iter().rfind(is_kept)?.cut, cutoff_ms })
    }

    pub fn covers(&self, object: &Object) -> bool {
        let is_older = object.cut.position.index < self.kept.position.index
            || object.from() == self.kept.position && object.cut < self.kept;
        is_older && object.modified_ms <= self.cutoff_ms
    }
}

impl Archive {
    /// Deletes the expired objects, and returns their number. `catalog` needs all bases, and the
    /// newest segments. Bases go first: an interrupted deletion then leaves no broken window.
    ///
    /// # Errors
    /// The store refuses. Nothing restorable within the period is lost.
    pub fn expire(&self, catalog: &Catalog, retention: Duration) -> Result<usize, ArchiveError> {
        let Some(expiry) = Expiry::of(catalog, retention) else { return Ok(0) };
        let bases = catalog.bases.iter().filter(|base| expiry.covers(base));
        let bases: Vec<String> = bases.map(Object::name).collect();
        self.bucket.delete(&bases)?;
        // A mark is deleted last, so it shows that its base's segments may be left.
        let is_left = |mark: &&Object| expiry.covers(&Object { modified_ms: i64::MIN, ..**mark });
        let marks: Vec<String> =
            catalog.verified.iter().filter(is_left).map(Object::name).collect();
        if bases.is_empty() && marks.is_empty() {
            return Ok(0);
        }
        let mut segments = Vec::new();
        self.bucket.list(&format!("{}/log", catalog.timeline), "", |listed| {
            let expired = Object::parse(&listed).filter(|segment| expiry.covers(segment));
            segments.extend(expired.filter(|_| segments.len() < SEGMENTS_MAX));
        })?;
        for batch in segments.chunks(1000) {
            self.bucket.delete(&batch.iter().map(Object::name).collect::<Vec<_>>())?;
        }
        if segments.len() < SEGMENTS_MAX {
            self.bucket.delete(&marks)?;
        }
        Ok(bases.len() + segments.len())
    }
}
