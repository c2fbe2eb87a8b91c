//! Retention: deletes what is older than the retention period, within one timeline.
//!
//! The newest base that is older than the period and verified stays, with everything after it. No
//! date is trusted. An age is the sum of the short steps between all later segments, by the
//! uploader's clock or by the store's, whichever is less. So a clock that jumps ages nothing, even
//! if both are the same one, as with `file://`. Nor does time in which nothing was uploaded.

use super::catalog::Catalog;
use super::names::{Cut, Kind, Object};
use super::outline::{Outline, intact_name};
use super::{Archive, ArchiveError};
use std::time::Duration;

/// Segments deleted in one round, which bounds its memory. A busy day has 30,000.
const SEGMENTS_MAX: usize = 100_000;

/// What is expired.
#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    /// The oldest base that stays.
    pub kept: Cut,
    /// Where the oldest segment ends.
    oldest_index: u64,
}

impl Expiry {
    /// `None` if no base from before the period is verified. `tip` is on the current chain.
    pub fn of(catalog: &Catalog, outline: &Outline, tip: u64, retention: Duration) -> Option<Self> {
        let horizon = outline.horizon(retention)?;
        let chain = outline.ancestors(tip);
        // Damage was found at or after each of these, so a restore may need the base before it.
        let verified_before = |intact: &Cut| {
            catalog.verified.iter().map(|mark| mark.cut).filter(|cut| cut < intact).max()
        };
        let suspects: Vec<Cut> = outline.intact_from.iter().filter_map(verified_before).collect();
        let is_kept = |base: &&Object| {
            let index = base.cut.position.index;
            // No segment continues the late base of a deposed leader.
            let is_dead_end = !chain.contains(&index) && chain.range(..index).any(|at| *at > 0);
            (index, base.cut.time_ms) <= horizon
                && !is_dead_end
                && !suspects.contains(&base.cut)
                && catalog.verified_ms(base).is_some()
        };
        let kept = catalog.bases.iter().rfind(is_kept)?.cut;
        Some(Self { kept, oldest_index: outline.oldest_index()? })
    }

    fn covers(&self, object: &Object) -> bool {
        object.cut.position.index < self.kept.position.index
            || object.from() == self.kept.position && object.cut < self.kept
    }
}

impl Archive {
    /// Deletes the expired objects, and returns their number. A base goes after its marks, before
    /// its segments, so an interruption looks like neither a lost base nor a broken window.
    ///
    /// # Errors
    /// The store refuses. What is older than a locked base is deleted even so.
    pub fn expire(&self, catalog: &Catalog, expiry: Expiry) -> Result<usize, ArchiveError> {
        let marks_and_bases = catalog.verified.iter().chain(&catalog.bases);
        let mut expired: Vec<&Object> = marks_and_bases.filter(|at| expiry.covers(at)).collect();
        expired.sort_by_key(|object| object.cut);
        let mut deleted = 0;
        let mut reached = expiry;
        let mut result = Ok(());
        for object in expired {
            let intact = (object.kind == Kind::Verified).then(|| intact_name(object));
            result = self.bucket.delete(&Vec::from_iter([object.name()].into_iter().chain(intact)));
            if result.is_err() {
                reached.kept = object.cut;
                break;
            }
            deleted += 1;
        }
        if deleted > 0 || reached.oldest_index < reached.kept.position.index {
            deleted += self.expire_segments(catalog, reached)?;
        }
        result.map(|()| deleted)
    }

    fn expire_segments(&self, catalog: &Catalog, expiry: Expiry) -> Result<usize, ArchiveError> {
        let mut segments = Vec::new();
        self.bucket.list(&format!("{}/log", catalog.timeline), "", |listed| {
            let expired = Object::parse(&listed).filter(|segment| expiry.covers(segment));
            segments.extend(expired.filter(|_| segments.len() < SEGMENTS_MAX));
        })?;
        for batch in segments.chunks(1000) {
            self.bucket.delete(&batch.iter().map(Object::name).collect::<Vec<_>>())?;
        }
        Ok(segments.len())
    }
}

#[cfg(test)]
mod tests {
    use super::super::names::{Position, Timeline};
    use super::*;

    const MINUTE_MS: i64 = 60_000;
    const YEAR_MS: i64 = 365 * 24 * 60 * MINUTE_MS;
    const BASES: [u64; 4] = [100, 200, 300, 400];
    const TIP: u64 = 500;

    /// A segment a minute, whose index is that minute. `errors` are those of both clocks then.
    fn timeline(verified: &[u64], errors: impl Fn(u64) -> [i64; 2]) -> Catalog {
        let position = |index| Position { index, fingerprint: 7 };
        let object = |kind, index| {
            let [time_ms, modified_ms] =
                errors(index).map(|error| 50 * YEAR_MS + index as i64 * MINUTE_MS + error);
            let cut = Cut { position: position(index), revision: 1, time_ms, term_start: 1 };
            Object { modified_ms, ..Object::new(Timeline(1), kind, cut) }
        };
        let segments = (1..=TIP).map(|index| object(Kind::Segment(position(index - 1)), index));
        let bases = BASES.map(|index| object(Kind::Base(0), index));
        let marks = verified.iter().map(|index| object(Kind::Verified, *index));
        Catalog::new(Timeline(1), segments.chain(bases).chain(marks).collect())
    }

    /// The oldest index that stays.
    fn kept(catalog: &Catalog, minutes: u64) -> u64 {
        let retention = Duration::from_secs(minutes.saturating_mul(60));
        let expiry = Expiry::of(catalog, &Outline::of(catalog), TIP, retention);
        let staying = catalog.objects().filter(|at| !expiry.is_some_and(|all| all.covers(at)));
        staying.map(|object| object.cut.position.index).min().expect("something stays")
    }

    #[test]
    fn a_verified_base_from_before_the_period_stays() {
        let kept = |verified: &[u64], minutes| kept(&timeline(verified, |_| [0, 0]), minutes);
        assert_eq!(kept(&[], 150), 1);
        assert_eq!(kept(&[100, 400], 150), 100);
        assert_eq!(kept(&[100, 200], 150), 200);
        assert_eq!([200, 201, u64::MAX].map(|minutes| kept(&BASES, minutes)), [300, 200, 1]);
    }

    #[test]
    fn a_clock_that_jumps_neither_shortens_the_period_nor_stops_expiry() {
        for error in [YEAR_MS, -YEAR_MS, 90 * MINUTE_MS, -90 * MINUTE_MS] {
            for clocks in [[error, 0], [0, error], [error, error], [error, -error]] {
                for wrong in [100..=100, 400..=400, 1..=420, 350..=420, 450..=TIP, TIP..=TIP] {
                    let errors = |index| if wrong.contains(&index) { clocks } else { [0, 0] };
                    let kept = kept(&timeline(&BASES, errors), 150);
                    assert!((100..=300).contains(&kept), "{kept}: {clocks:?} in {wrong:?}");
                }
            }
        }
    }

    #[test]
    fn the_slower_clock_counts() {
        for rates in [[MINUTE_MS, 0], [0, MINUTE_MS]] {
            let catalog = timeline(&BASES, |index| rates.map(|rate| rate * index as i64));
            assert!(kept(&catalog, 150) <= 300, "{rates:?}");
        }
    }

    #[test]
    fn a_base_beside_the_chain_replaces_no_older_one() {
        let mut catalog = timeline(&BASES, |_| [0, 0]);
        catalog.segments[300].kind = catalog.segments[299].kind;
        assert_eq!(kept(&catalog, 150), 200);
    }

    #[test]
    fn a_base_that_may_be_damaged_replaces_no_older_one() {
        let catalog = timeline(&BASES, |_| [0, 0]);
        let mut outline = Outline::of(&catalog);
        outline.intact_from.insert(catalog.bases[3].cut);
        let expiry = Expiry::of(&catalog, &outline, TIP, Duration::from_secs(150 * 60));
        assert_eq!(expiry.map(|expiry| expiry.kept.position.index), Some(200));
    }

    #[test]
    fn a_locked_base_keeps_nothing_that_is_older() {
        let directory = tempfile::tempdir().expect("a directory");
        let url = format!("file://{}", directory.path().display());
        let access = rusd_config::StoreAccess {
            url: rusd_config::StoreUrl::parse(&url).expect("a URL"),
            key_file: None,
            plaintext: true,
            credentials_file: None,
            instance_role: false,
        };
        let catalog = timeline(&BASES, |_| [0, 0]);
        let path = |object: &Object| directory.path().join(object.name());
        // A directory in an object's place can't be deleted.
        std::fs::create_dir_all(path(&catalog.verified[1])).expect("created");
        for file in catalog.objects().map(path) {
            std::fs::create_dir_all(file.parent().expect("a directory")).expect("created");
            std::fs::write(file, "").expect("written");
        }
        let archive =
            Archive::open(&access, Default::default(), Default::default()).expect("valid");
        let expiry = Expiry { kept: catalog.bases[3].cut, oldest_index: 1 };
        assert!(archive.expire(&catalog, expiry).is_err());
        assert!(catalog.objects().all(|at| path(at).exists() == (at.cut.position.index >= 200)));
    }

    #[test]
    fn a_listing_in_any_order_shows_the_same_ages_and_breaks() {
        for stride in [1, 7, 499] {
            let mut catalog = timeline(&BASES, |_| [0, 0]);
            catalog.segments.sort_by_key(|segment| segment.cut.position.index * stride % TIP);
            assert_eq!([200, 201].map(|minutes| kept(&catalog, minutes)), [300, 200]);
            assert_eq!(Outline::of(&catalog).ancestors(TIP).first(), Some(&0));
            catalog.segments.retain(|segment| segment.cut.position.index != 250);
            let chain = Outline::of(&catalog).ancestors(TIP);
            assert_eq!(BASES.map(|base| chain.contains(&base)), [false, false, true, true]);
        }
    }
}
