//! Incremental invariant check of the frame table.

use super::{FrameInfo, FrameTable};

/// The sums over the frames that were checked so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Number of records.
    pub records: usize,
    /// How many of the records are dead.
    pub dead: usize,
    /// Number of frames with records. The table must know as many first revisions.
    revisions: usize,
    /// The last revision of the frames checked so far.
    last_revision: i64,
    /// The log index at which the check resumes.
    next: u64,
}

impl FrameTable {
    /// The log index at which the last frame begins.
    pub fn last_index(&self) -> Option<u64> {
        self.frames.last_key_value().map(|(index, _)| *index)
    }

    /// Checks up to `count` more frames and adds them to `totals`; returns true at the end of the
    /// table. Frames must ascend in log index and revision, be indexed by revision, and have no
    /// more dead records than records. The error names the violated invariant.
    pub fn check_next(&self, totals: &mut Totals, count: usize) -> Result<bool, String> {
        let mut before = self.frames.range(..totals.next).next_back().map(|(_, info)| info);
        for (passed, (index, info)) in self.frames.range(totals.next..).enumerate() {
            if passed == count {
                return Ok(false);
            }
            self.check(*index, info, before, totals.last_revision)
                .map_err(|violation| format!("frame {} of the state {violation}", info.id.0))?;
            totals.records += info.records;
            totals.dead += info.dead;
            if info.span.first_revision > 0 {
                totals.revisions += 1;
                totals.last_revision = info.span.last_revision;
            }
            totals.next = index + 1;
            before = Some(info);
        }
        if totals.revisions == self.revisions.len() {
            return Ok(true);
        }
        Err(format!(
            "{} frames are found by their revision, {} hold any",
            self.revisions.len(),
            totals.revisions
        ))
    }

    fn check(
        &self,
        index: u64,
        info: &FrameInfo,
        before: Option<&FrameInfo>,
        last_revision: i64,
    ) -> Result<(), &'static str> {
        let span = &info.span;
        let follows = before.is_none_or(|before| before.span.last.index < span.first.index);
        if index != span.first.index || span.last.index < index || !follows {
            return Err("overlaps another one in entries");
        }
        if info.held > info.dead || info.dead > info.records {
            return Err("has more dead records than records");
        }
        if span.first_revision == 0 {
            return if info.records == 0 { Ok(()) } else { Err("has records and no revisions") };
        }
        if span.first_revision <= last_revision || span.last_revision < span.first_revision {
            return Err("overlaps another one in revisions");
        }
        if self.revisions.get(&span.first_revision) == Some(&index) {
            Ok(())
        } else {
            Err("isn't found by its revision")
        }
    }

    /// Checks the whole table, and panics if anything doesn't hold.
    #[cfg(test)]
    pub fn verify(&self) -> Totals {
        let mut totals = Totals::default();
        while !self.check_next(&mut totals, 7).unwrap_or_else(|violation| panic!("{violation}")) {}
        assert_eq!(self.live, self.iter().map(|info| info.live_bytes(self.image)).sum::<u64>());
        totals
    }
}
