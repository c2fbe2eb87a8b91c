//! Retention: deletes what is older than the retention period, within one timeline.
//!
//! The newest base that is older than the period and verified stays, with everything after it. Ages
//! are measured by the store's clock, from the timeline's newest object, so that a member with a
//! wrong clock deletes nothing early.

use super::catalog::Catalog;
use super::names::Object;
use super::{Archive, ArchiveError};
use std::time::Duration;

impl Catalog {
    /// The objects to delete, bases first: an interrupted deletion then leaves no broken window.
    pub(super) fn expired(&self, retention: Duration) -> Vec<Object> {
        let now = self.objects().map(|object| object.modified_ms).max().unwrap_or(0);
        let cutoff = now.saturating_sub(i64::try_from(retention.as_millis()).unwrap_or(i64::MAX));
        let bases = self.windows().into_iter().flat_map(|window| window.bases);
        let mut old = bases.filter(|base| base.modified_ms <= cutoff);
        let Some(kept) = old.rfind(|base| self.verified_ms(base).is_some()) else {
            return Vec::new();
        };
        let is_older = |object: &&Object| {
            let is_idle = object.from() == kept.cut.position;
            object.cut.position.index < kept.cut.position.index
                || (is_idle && object.cut < kept.cut)
        };
        let is_expired = |object: &&Object| is_older(object) && object.modified_ms <= cutoff;
        let is_superseded = |mark: &&Object| {
            let is_newer = |other: &Object| {
                other.cut.position == mark.cut.position && other.cut.time_ms > mark.cut.time_ms
            };
            mark.cut.position.index < kept.cut.position.index || self.verified.iter().any(is_newer)
        };
        let marks = self.verified.iter().filter(is_superseded);
        self.objects().filter(is_expired).chain(marks).copied().collect()
    }
}

impl Archive {
    /// Deletes the expired objects, and returns their number.
    ///
    /// # Errors
    /// The store refuses. Nothing restorable within the period is lost.
    pub fn expire(&self, catalog: &Catalog, retention: Duration) -> Result<usize, ArchiveError> {
        let expired = catalog.expired(retention);
        let bases = expired.iter().take_while(|object| catalog.bases.contains(object)).count();
        for objects in [&expired[..bases], &expired[bases..]] {
            self.bucket.delete(&objects.iter().map(Object::name).collect::<Vec<_>>())?;
        }
        Ok(expired.len())
    }
}
