//! Snapshot export: streams this member's state as an etcd bbolt database while it keeps serving.
//!
//! History is read twice: the first pass only measures, because the first pages hold the file size.
//! Memory use is one chunk of history plus one page per tree level.

use super::buckets;
pub use super::buckets::StateSummary;
use super::contents::ContentsError;
use rusd_etcdfiles::bolt::write::{Layout, Plan, WriteError, Writer};
use rusd_etcdfiles::schema;
use rusd_storage::command::state::Image;
use rusd_storage::mvcc::etcd_encoding;
use rusd_storage::transfer::PinnedState;
use rusd_storage::{Record, StorageError};
use std::io::Write;

/// How much history is read at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// Why an export failed.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The local store can't be read.
    #[error(transparent)]
    Store(#[from] StorageError),
    /// The backup that is being exported can't be read.
    #[error(transparent)]
    Contents(#[from] ContentsError),
    /// Writing to the destination failed.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// A state that can be exported: a member's, or one recovered from a continuous backup.
pub trait Exportable {
    /// Everything but the keys, for sorting.
    fn image_mut(&mut self) -> &mut Image;
    /// Everything but the keys.
    fn summary(&self) -> StateSummary<'_>;
    /// Visits the records in revision order, the same each time.
    ///
    /// # Errors
    /// They can't be read, or `visit` fails.
    fn each_record(
        &self,
        visit: &mut dyn FnMut(&Record) -> Result<(), WriteError>,
    ) -> Result<(), ExportError>;
}

/// A measured export, ready to be written.
pub struct Export<S = PinnedState> {
    state: S,
    layout: Layout,
}

impl<S: Exportable> Export<S> {
    /// Computes the database layout for this pinned state. Blocks until all history is read or
    /// `is_wanted` returns false.
    ///
    /// # Errors
    /// History can't be read, or the export was cancelled.
    pub fn measure(mut state: S, is_wanted: &dyn Fn() -> bool) -> Result<Self, ExportError> {
        buckets::order(state.image_mut());
        let mut plan = Plan::new();
        each_element(&state, &mut |element| match element {
            Element::Bucket(name) => plan.bucket(name),
            Element::Small(key, value) => plan.element(key, value.len() as u64),
            Element::Record(..) if !is_wanted() => {
                Err(WriteError::Io(std::io::ErrorKind::BrokenPipe.into()))
            }
            Element::Record(key, record) => {
                plan.element(key, etcd_encoding::value_len(record) as u64)
            }
        })?;
        Ok(Self { layout: plan.finish()?, state })
    }

    /// Returns the size of the database in bytes.
    pub fn bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Returns the database's storage version.
    pub fn storage_version(&self) -> String {
        buckets::storage_version(self.state.summary().image)
    }

    /// Visits every element of the database.
    ///
    /// # Errors
    /// History can't be read, or `visit` fails.
    pub fn each_element(
        &self,
        visit: &mut dyn FnMut(Element<'_>) -> Result<(), WriteError>,
    ) -> Result<(), ExportError> {
        each_element(&self.state, visit)
    }

    /// Writes the database. Blocks until done.
    ///
    /// # Errors
    /// History can't be read, or writing to `out` fails.
    pub fn write<W: Write>(&self, out: W) -> Result<W, ExportError> {
        let mut writer = Writer::new(self.layout, out)?;
        let mut value = Vec::new();
        each_element(&self.state, &mut |element| match element {
            Element::Bucket(name) => writer.bucket(name),
            Element::Small(key, value) => writer.element(key, value),
            Element::Record(key, record) => {
                value.clear();
                etcd_encoding::put_value(record, &mut value);
                writer.element(key, &value)
            }
        })?;
        Ok(writer.finish()?)
    }
}

/// An element of the database, in file order.
pub enum Element<'a> {
    /// The elements that follow are in this bucket.
    Bucket(&'a [u8]),
    /// A key and a value.
    Small(&'a [u8], &'a [u8]),
    /// An encoded revision and its record.
    Record(&'a [u8], &'a Record),
}

fn each_element(
    state: &impl Exportable,
    visit: &mut dyn FnMut(Element<'_>) -> Result<(), WriteError>,
) -> Result<(), ExportError> {
    for bucket in schema::BUCKETS {
        visit(Element::Bucket(bucket))?;
        if bucket == schema::KEY {
            let mut key = Vec::new();
            state.each_record(&mut |record| {
                key.clear();
                etcd_encoding::put_key(record, &mut key);
                visit(Element::Record(&key, record))
            })?;
        } else {
            buckets::fill(bucket, state.summary(), &mut |key, value| {
                visit(Element::Small(key, value))
            })?;
        }
    }
    Ok(())
}

impl Exportable for PinnedState {
    fn image_mut(&mut self) -> &mut Image {
        &mut self.image
    }

    fn summary(&self) -> StateSummary<'_> {
        let applied = self.applied.unwrap_or_default();
        StateSummary { image: &self.image, applied, finished_compaction: self.compact_revision() }
    }

    /// Both passes see the same data, since the pin holds back compaction.
    fn each_record(
        &self,
        visit: &mut dyn FnMut(&Record) -> Result<(), WriteError>,
    ) -> Result<(), ExportError> {
        let mut from = 1;
        while from <= self.revision() {
            let (records, next) = self.records(from, CHUNK_BYTES)?;
            records.iter().try_for_each(&mut *visit)?;
            from = next;
        }
        Ok(())
    }
}
