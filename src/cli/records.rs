//! Opens snapshots and continuous backups for `rusd undo --namespace`, as streams of changes.

use super::archive::{Reader, on_thread, target};
use super::print_stderr;
use rusd_backup::continuous::catalog::Window;
use rusd_backup::continuous::recover::Point;
use rusd_backup::continuous::target::{Resolved, Target};
use rusd_backup::keys::RetainedHistory;
use rusd_ops::undo::{
    ArchiveFailure, ArchiveTarget, BackupKey, RecordSink, RecordSource, RecordSpan, RecordsLocation,
};
use rusd_storage::Record;

/// Opens a source for `rusd-ops`, which doesn't know the formats.
pub fn open(
    location: &RecordsLocation,
    at: &ArchiveTarget,
) -> Result<Box<dyn RecordSource>, ArchiveFailure> {
    match location {
        RecordsLocation::Snapshot(path) => {
            let history = RetainedHistory::open(path)
                .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
            warn_of_unapplied_entries(history.to_apply);
            let revision = match at {
                ArchiveTarget::Latest => history.newest,
                ArchiveTarget::Revision(revision) => *revision,
                ArchiveTarget::Time(_) => return Err("a snapshot has no times".into()),
            };
            Ok(Box::new(SnapshotRecords { history, revision }))
        }
        RecordsLocation::Backup(options) => {
            let reader = Reader::open(options, None)?;
            let (revision, windows) = match target(at)? {
                Target::Latest => {
                    let windows = on_thread(|| reader.windows())?;
                    (windows.last().map_or(0, |window| window.end().revision), windows)
                }
                target => {
                    let Resolved { window, point, .. } = on_thread(|| reader.resolve(target))?;
                    (point.revision, vec![window])
                }
            };
            Ok(Box::new(BackupRecords { reader, windows, revision }))
        }
    }
}

pub fn warn_of_unapplied_entries(to_apply: u64) {
    if to_apply > 0 {
        print_stderr(&format!(
            "The log has {to_apply} more entries, which the member may apply at its next start.\n"
        ));
    }
}

struct SnapshotRecords {
    history: RetainedHistory,
    revision: i64,
}

impl RecordSource for SnapshotRecords {
    fn revision(&self) -> i64 {
        self.revision
    }

    fn scan(&self, revision: i64, sink: &mut dyn RecordSink) -> Result<i64, ArchiveFailure> {
        self.history.scan(revision, &mut |record| offer(record, sink))?;
        Ok(self.history.oldest)
    }

    fn revision_before(&self, revision: i64) -> Option<i64> {
        (revision > self.history.oldest).then(|| self.history.newest.min(revision - 1))
    }

    fn span(&self, _: i64) -> Result<RecordSpan, ArchiveFailure> {
        let RetainedHistory { oldest, newest, .. } = self.history;
        Ok(RecordSpan { oldest, newest, times: Vec::new() })
    }

    fn changes(
        &self,
        after: i64,
        last: i64,
        sink: &mut dyn RecordSink,
    ) -> Result<(), ArchiveFailure> {
        Ok(self.history.scan(last, &mut |record| {
            if record.revision.main > after {
                offer(record, sink);
            }
        })?)
    }
}

struct BackupRecords {
    reader: Reader,
    /// Those of one timeline, oldest first.
    windows: Vec<Window>,
    revision: i64,
}

impl BackupRecords {
    fn window(&self, revision: i64) -> Result<&Window, String> {
        self.windows
            .iter()
            .rfind(|window| (window.start().revision..=window.end().revision).contains(&revision))
            .ok_or_else(|| format!("the backup does not have revision {revision}"))
    }
}

impl RecordSource for BackupRecords {
    fn revision(&self) -> i64 {
        self.revision
    }

    fn scan(&self, revision: i64, sink: &mut dyn RecordSink) -> Result<i64, ArchiveFailure> {
        let reader = &self.reader;
        let window = self.window(revision)?;
        let point = Point { revision, index: window.end().position.index };
        Ok(on_thread(|| {
            reader.with_intact_base(window, point, 1, |base| {
                sink.clear();
                let mut visit = |record| offer(record, sink);
                reader.archive.changes_until(window, base, point, &mut visit)?;
                Ok(base.cut.revision)
            })
        })?)
    }

    fn revision_before(&self, revision: i64) -> Option<i64> {
        let earlier = self.windows.iter().filter(|window| window.start().revision < revision);
        earlier.map(|window| window.end().revision.min(revision - 1)).max()
    }

    fn span(&self, revision: i64) -> Result<RecordSpan, ArchiveFailure> {
        let window = self.window(revision)?;
        let cuts = window.bases.iter().take(1).chain(&window.segments).map(|object| object.cut);
        Ok(RecordSpan {
            oldest: window.start().revision,
            newest: window.end().revision,
            times: cuts.map(|cut| (cut.revision, cut.time_ms)).collect(),
        })
    }

    fn changes(
        &self,
        after: i64,
        last: i64,
        sink: &mut dyn RecordSink,
    ) -> Result<(), ArchiveFailure> {
        let window = self.window(after)?;
        Ok(on_thread(|| {
            self.reader.archive.changes_after(window, after, &mut |(record, _)| {
                let is_wanted = record.revision.main <= last;
                if is_wanted {
                    offer(record, sink);
                }
                is_wanted
            })
        })?)
    }
}

fn offer(Record { revision, tombstone, kv }: Record, sink: &mut dyn RecordSink) {
    if sink.wants(&kv.key) {
        // Copies, so that a kept record does not retain the whole chunk that it was read in.
        sink.add(BackupKey {
            key: kv.key.to_vec(),
            value: kv.value.to_vec(),
            create_revision: kv.create_revision,
            mod_revision: revision.main,
            version: if tombstone { 0 } else { kv.version },
            lease: kv.lease,
        });
    }
}
