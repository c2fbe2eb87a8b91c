//! Spool for planned changes. A plan may hold a million keys with their values, and a compaction
//! may remove them from the cluster while the operator is still deciding. So they are buffered
//! here: in memory at first, then in an anonymous temporary file.

use prost::Message;
use rusd_client::pb::Event;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use tempfile::{SpooledTempFile, spooled_tempfile_in};

/// Changes beyond this size spill to a file.
const MAX_MEMORY_BYTES: usize = 16 << 20;

/// Changes, each stored as the event it will cause. `mod_revision` is the key's current one, or 0
/// if it does not exist.
pub struct Spool {
    file: BufWriter<SpooledTempFile>,
    pub count: u64,
}

impl Spool {
    pub fn new() -> Self {
        Self {
            file: BufWriter::new(spooled_tempfile_in(MAX_MEMORY_BYTES, scratch_directory())),
            count: 0,
        }
    }

    pub fn add(&mut self, change: &Event) -> Outcome {
        let bytes = change.encode_to_vec();
        // No client request is that large.
        let length = u32::try_from(bytes.len()).map_err(io::Error::other);
        self.count += 1;
        length
            .and_then(|length| self.file.write_all(&length.to_le_bytes()))
            .and_then(|()| self.file.write_all(&bytes))
            .or_else(failed)
    }

    /// Finishes writing and rewinds for reading.
    pub fn read(self) -> Outcome<Changes> {
        let mut file =
            self.file.into_inner().map_err(io::IntoInnerError::into_error).or_else(failed)?;
        file.seek(SeekFrom::Start(0)).or_else(failed)?;
        Ok(Changes { file: BufReader::new(file), count: self.count, left: self.count })
    }
}

/// The directory for temporary files: the first writable one of `TMPDIR`, `/var/tmp` and the data
/// directory, which may be all that a container can write to.
#[must_use]
pub fn scratch_directory() -> PathBuf {
    let data_dir = std::env::var_os("ETCD_DATA_DIR").map(PathBuf::from);
    let mut candidates = [std::env::temp_dir(), "/var/tmp".into()].into_iter().chain(data_dir);
    candidates.find(|path| tempfile::tempfile_in(path).is_ok()).unwrap_or_else(std::env::temp_dir)
}

fn failed<T>(error: io::Error) -> Outcome<T> {
    let directory = scratch_directory();
    fail(
        FAILED,
        format!(
            "cannot spool changes to a temporary file in {}: {error}. Set TMPDIR to use another \
             disk",
            directory.display()
        ),
    )
}

/// Yields the changes in the order in which they were added.
pub struct Changes {
    file: BufReader<SpooledTempFile>,
    count: u64,
    left: u64,
}

impl Changes {
    /// Starts again with the first change.
    pub fn rewind(&mut self) -> Outcome {
        self.left = self.count;
        self.file.rewind().or_else(failed)
    }

    pub fn next(&mut self) -> Outcome<Option<Event>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        let read = |file: &mut BufReader<SpooledTempFile>| {
            let mut length = [0; 4];
            file.read_exact(&mut length)?;
            let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
            file.read_exact(&mut bytes)?;
            Event::decode(&bytes[..]).map_err(io::Error::other)
        };
        read(&mut self.file).map(Some).or_else(failed)
    }
}

#[test]
fn spooled_changes_are_read_in_order() {
    let change = |number: i64| Event {
        kv: Some(rusd_client::pb::KeyValue {
            mod_revision: number,
            value: vec![7; 3 << 20],
            ..rusd_client::pb::KeyValue::default()
        }),
        ..Event::default()
    };
    let mut spool = Spool::new();
    // The last ones spill to the file.
    (0..8).for_each(|number| spool.add(&change(number)).expect("it is written"));
    let mut changes = spool.read().expect("it can be read");
    (0..8).for_each(|number| {
        assert!(changes.next().expect("it can be read") == Some(change(number)), "{number}")
    });
    assert!(changes.next().expect("end of the spool").is_none());
}
