//! A table from keys to small values, on disk. Updates are partitioned by the key's hash and
//! appended to temporary files, so memory holds one partition at a time. A partition that has
//! doubled is rewritten, so the size follows the number of keys and not that of the updates.

use super::ArchiveError;
use aws_lc_rs::digest::{SHA256, digest};
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

/// With ten million keys, a partition takes about 15 MiB.
const PARTITIONS: usize = 32;
/// A partition with fewer entries is not rewritten.
const MIN_REWRITE_ENTRIES: usize = 512;
/// Enough to rule out collisions.
const HASH_BYTES: usize = 16;

/// The table, with values of `N` bytes.
pub struct KeyTable<const N: usize> {
    partitions: Vec<Partition<N>>,
    scratch: PathBuf,
}

impl<const N: usize> KeyTable<N> {
    pub fn new(scratch: &Path) -> Result<Self, ArchiveError> {
        let mut partitions = Vec::new();
        for _ in 0..PARTITIONS {
            let file = BufWriter::new(tempfile::tempfile_in(scratch).map_err(failed(scratch))?);
            partitions.push(Partition { file, entries: 0, rewrite_at: MIN_REWRITE_ENTRIES });
        }
        Ok(Self { partitions, scratch: scratch.into() })
    }

    /// Sets a key. A value of all zeros removes it.
    pub fn set(&mut self, key: &[u8], value: [u8; N]) -> Result<(), ArchiveError> {
        let hash = digest(&SHA256, key);
        let (hash, rest) = hash.as_ref().split_at(HASH_BYTES);
        let partition = &mut self.partitions[usize::from(rest[0]) % PARTITIONS];
        let written = partition.append(hash, &value).and_then(|()| partition.rewrite_if_due());
        written.map_err(|error| failed(&self.scratch)(error))
    }

    /// Visits the values, in any order.
    pub fn finish(self, mut visit: impl FnMut([u8; N])) -> Result<(), ArchiveError> {
        for mut partition in self.partitions {
            for value in partition.load().map_err(failed(&self.scratch))?.into_values() {
                visit(value);
            }
        }
        Ok(())
    }
}

struct Partition<const N: usize> {
    file: BufWriter<File>,
    entries: usize,
    rewrite_at: usize,
}

impl<const N: usize> Partition<N> {
    fn append(&mut self, hash: &[u8], value: &[u8]) -> io::Result<()> {
        self.entries += 1;
        self.file.write_all(hash)?;
        self.file.write_all(value)
    }

    fn rewrite_if_due(&mut self) -> io::Result<()> {
        if self.entries < self.rewrite_at {
            return Ok(());
        }
        let live = self.load()?;
        self.file.rewind()?;
        self.entries = 0;
        self.rewrite_at = MIN_REWRITE_ENTRIES.max(2 * live.len());
        live.iter().try_for_each(|(hash, value)| self.append(hash, value))
    }

    fn load(&mut self) -> io::Result<HashMap<[u8; HASH_BYTES], [u8; N]>> {
        self.file.rewind()?;
        let mut input = BufReader::new(self.file.get_ref());
        let mut live = HashMap::new();
        for _ in 0..self.entries {
            let mut hash = [0; HASH_BYTES];
            let mut value = [0; N];
            input.read_exact(&mut hash)?;
            input.read_exact(&mut value)?;
            if value == [0; N] {
                live.remove(&hash);
            } else {
                live.insert(hash, value);
            }
        }
        Ok(live)
    }
}

fn failed(scratch: &Path) -> impl Fn(io::Error) -> ArchiveError + use<> {
    ArchiveError::file("use a temporary file in", scratch)
}

#[test]
fn the_size_follows_the_keys_and_not_the_updates() {
    let mut table = KeyTable::new(&std::env::temp_dir()).expect("created");
    for number in 1..=30_000_u32 {
        table.set(&number.to_be_bytes(), number.to_be_bytes()).expect("written");
        if number % 100 != 0 {
            table.set(&number.to_be_bytes(), [0; 4]).expect("written");
        }
    }
    for partition in &table.partitions {
        let bytes = partition.file.get_ref().metadata().expect("a file").len();
        assert!(bytes as usize <= MIN_REWRITE_ENTRIES * (HASH_BYTES + 4), "{bytes}");
    }
    let mut values = Vec::new();
    table.finish(|value| values.push(u32::from_be_bytes(value))).expect("read");
    values.sort_unstable();
    assert_eq!(values, Vec::from_iter((100..=30_000).step_by(100)));
}
