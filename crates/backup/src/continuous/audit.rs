//! The audit of `rusd backup verify`. Unlike a member's verification it goes on after a fault: it
//! reads each object on its own, and then restores what the intact ones cover.

use super::catalog::{Catalog, Window};
use super::names::{Kind, Object};
use super::segment::read_records;
use super::verify::{Depth, Passed};
use super::{Archive, ArchiveError};
use std::path::Path;

/// After this many failed downloads in a row, the store is at fault if the newest object fails too.
const MAX_FAILED_DOWNLOADS: usize = 3;

/// What an audit reports.
#[derive(Debug)]
pub enum Finding<'a> {
    /// An object is missing or damaged, or a restore has failed.
    Fault(ArchiveError),
    /// The bases that follow are in this window of intact objects.
    Window(&'a Window),
    /// A base has passed.
    Passed(Passed<'a>),
}

impl Archive {
    /// Audits a timeline, with temporary files in `scratch`.
    ///
    /// # Errors
    /// The store or the key file is unreadable, so the audit is incomplete.
    pub fn audit(
        &self,
        catalog: &Catalog,
        depth: Depth,
        scratch: &Path,
        report: &mut dyn FnMut(Finding<'_>),
    ) -> Result<(), ArchiveError> {
        for (name, _) in catalog.lost_bases().into_iter().chain(catalog.missing()) {
            report(Finding::Fault(ArchiveError::Missing(name)));
        }
        let intact = self.intact_objects(catalog, report)?;
        for window in &Catalog::new(catalog.timeline, intact).windows() {
            report(Finding::Window(window));
            for (at, base) in window.bases.iter().enumerate() {
                let next = window.bases.get(at + 1);
                let result = self.verify_base(window, base, next, None, depth, scratch);
                report(result.map_or_else(Finding::Fault, Finding::Passed));
            }
        }
        Ok(())
    }

    fn intact_objects(
        &self,
        catalog: &Catalog,
        report: &mut dyn FnMut(Finding<'_>),
    ) -> Result<Vec<Object>, ArchiveError> {
        // No restore reads a segment before the oldest base, and its key may be retired.
        let oldest = catalog.bases.first().map(|base| base.cut);
        let segments = catalog.segments.iter().filter(|segment| Some(segment.cut) > oldest);
        let objects: Vec<Object> = catalog.bases.iter().chain(segments).copied().collect();
        let open = |from: usize| self.read(objects[from.max(catalog.bases.len())..].to_vec());
        let mut opener = open(0)?;
        let mut intact = Vec::new();
        let mut failed_downloads = 0;
        for (at, object) in objects.iter().enumerate() {
            let result = match object.kind {
                Kind::Base(_) => self.read_base(object, &mut |_| Ok(())),
                _ => opener.head().and_then(|head| {
                    read_records(&mut opener, object, &head, &mut |_| Ok(true)).map(drop)
                }),
            };
            let Err(error) = result else {
                intact.push(*object);
                failed_downloads = 0;
                continue;
            };
            failed_downloads = if error.is_permanent() { 0 } else { failed_downloads + 1 };
            if failed_downloads == MAX_FAILED_DOWNLOADS {
                match self.read(objects.last().copied())?.next_object() {
                    Err(newest) if !newest.is_permanent() => return Err(error),
                    _ => failed_downloads = 0,
                }
            }
            // The object's other pieces would fail too.
            if !error.is_permanent() || matches!(error, ArchiveError::Missing(_)) {
                opener = open(at + 1)?;
            }
            report(Finding::Fault(error));
        }
        Ok(intact)
    }
}
