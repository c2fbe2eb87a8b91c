//! Writes etcd's database, and verifies it by decoding the file again.
//!
//! A cluster may be down meanwhile. So history is read only once, on a second thread, and the
//! verification overlaps with the sync.

use super::directory::create;
use super::error::{ToEtcdError, failed};
use super::{Source, ToEtcd};
use rusd_etcdfiles::bolt::read::{Database, Lock};
use rusd_etcdfiles::bolt::write::{WriteError, Writer, write_unplanned};
use rusd_etcdfiles::schema;
use rusd_snapshot::buckets;
use rusd_snapshot::contents::{self, ContentsError};
use rusd_snapshot::export::{ExportError, Exportable};
use rusd_storage::mvcc::etcd_encoding;
use rusd_storage::progress::ProgressTracker;
use rusd_storage::transfer::PinnedState;
use rusd_storage::{Record, StorageError};
use std::io::{BufWriter, Write};
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::thread;

/// How much is read, and written, at a time.
const CHUNK_BYTES: usize = 512 << 10;
/// Records that are verified between two reports of progress.
const PROGRESS_RECORDS: u64 = 1024;

/// A checksum of records that does not depend on their encoding.
#[derive(Debug, Default, PartialEq, Eq)]
struct Checksum {
    crc: u32,
    records: u64,
    bytes: u64,
}

impl Checksum {
    fn add(&mut self, Record { revision, tombstone, kv }: &Record) {
        let mut numbers = [revision.main, revision.sub, kv.key.len() as i64, -1, 0, 0];
        if !tombstone {
            numbers[3..].copy_from_slice(&[kv.version, kv.create_revision, kv.lease]);
        }
        for part in [numbers.map(i64::to_le_bytes).as_flattened(), &kv.key, &kv.value] {
            self.crc = crc32c::crc32c_append(self.crc, part);
        }
        self.records += 1;
        self.bytes += (kv.key.len() + kv.value.len()) as u64;
    }
}

/// Writes the database durably, verifies it, and returns its size.
pub fn write(conversion: &ToEtcd<'_>, source: &Source, path: &Path) -> Result<u64, ToEtcdError> {
    let state = &source.state;
    let progress = &*conversion.progress;
    conversion.begin("writing etcd's files", source.store.state.held_bytes());
    let file = create(path)?;
    let mut written = Checksum::default();
    let bytes = write_unplanned(BufWriter::with_capacity(CHUNK_BYTES, &file), |writer| {
        for bucket in schema::BUCKETS {
            writer.bucket(bucket)?;
            buckets::fill(bucket, state.summary(), &mut |key, value| writer.element(key, value))?;
            if bucket == schema::KEY {
                written = write_records(state, writer, progress)?;
            }
        }
        Ok(())
    });
    let bytes = bytes.map_err(|error| match error {
        ExportError::Write(WriteError::Io(error)) => failed("write", path)(error),
        error => error.into(),
    })?;
    conversion.begin("verifying etcd's files", written.bytes);
    thread::scope(|scope| {
        let verifier = scope.spawn(|| is_intact(path, state, &written, progress));
        file.sync_all().map_err(failed("sync", path))?;
        let is_intact = verifier.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        if is_intact { Ok(bytes) } else { Err(ToEtcdError::Mismatch(path.into())) }
    })
}

fn write_records(
    state: &PinnedState,
    writer: &mut Writer<impl Write>,
    progress: &ProgressTracker,
) -> Result<Checksum, ExportError> {
    thread::scope(|scope| {
        let (sender, chunks) = sync_channel(1);
        let reader = scope.spawn(move || {
            let mut checksum = Checksum::default();
            let mut from = 1;
            while from <= state.revision() {
                let (records, next) = state.records(from, CHUNK_BYTES)?;
                for record in &records {
                    checksum.add(record);
                }
                progress.reached(checksum.bytes, 0);
                if sender.send(records).is_err() {
                    break;
                }
                from = next;
            }
            Ok::<_, StorageError>(checksum)
        });
        let mut key = Vec::new();
        let mut value = Vec::new();
        for record in chunks.into_iter().flatten() {
            key.clear();
            value.clear();
            etcd_encoding::put_key(&record, &mut key);
            etcd_encoding::put_value(&record, &mut value);
            writer.element(&key, &value)?;
        }
        Ok(reader.join().unwrap_or_else(|panic| resume_unwind(panic))?)
    })
}

/// Whether the file holds exactly this state.
fn is_intact(
    path: &Path,
    state: &PinnedState,
    written: &Checksum,
    progress: &ProgressTracker,
) -> Result<bool, ContentsError> {
    let database = Database::open(path, Lock::Shared)?;
    let mut is_equal = true;
    for name in schema::BUCKETS.into_iter().filter(|name| *name != schema::KEY) {
        let Some(bucket) = database.bucket(name)? else { return Ok(false) };
        let mut elements = bucket.records();
        buckets::fill(name, state.summary(), &mut |key, value| {
            let found = elements.next().transpose()?;
            is_equal &= found.is_some_and(|found| found.0 == key && found.1 == value);
            Ok::<_, ContentsError>(())
        })?;
        is_equal &= elements.next().is_none();
    }
    let mut read = Checksum::default();
    // As etcd derives it when it starts.
    let mut revision = contents::read(&database)?.image.compact_revision.max(1);
    for record in contents::records(&database)? {
        let record = record?;
        read.add(&record);
        revision = revision.max(record.revision.main);
        if read.records.is_multiple_of(PROGRESS_RECORDS) {
            progress.reached(read.bytes, 0);
        }
    }
    Ok(is_equal && read == *written && revision == state.revision())
}
