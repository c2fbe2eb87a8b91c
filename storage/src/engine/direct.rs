//! Direct I/O for the journal. A small record that is synced at once gains nothing
//! from the page cache, which would write a whole page and take longer.
//!
//! Direct writes must be whole sectors from aligned memory. So the last partial sector is kept here
//! and rewritten with the next record.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Common sector sizes; the smaller is tried first.
const SECTOR_SIZES: [usize; 2] = [512, 4096];
/// A buffer alignment that suits every disk.
const ALIGNMENT: usize = 4096;
/// A larger buffer isn't kept for the next record.
const BUFFER_BYTES: usize = 256 << 10;

/// A preallocated file that is repeatedly overwritten sequentially from its start.
pub struct DirectWriter {
    file: File,
    sector: usize,
    /// The last write, at an aligned address. It starts on a sector boundary.
    buffer: Vec<u8>,
    /// File offset of the next record, which continues the sector in [`Self::tail`].
    end: u64,
    /// The used part of the last record's final sector.
    tail: Vec<u8>,
}

impl DirectWriter {
    /// Returns `None` if the file system lacks direct I/O. The file's first sector must be zeroed.
    pub fn open(path: &Path) -> Option<Self> {
        let file = rusd_sys::system().open_direct(path).ok()?;
        let mut direct = Self { file, sector: 0, buffer: Vec::new(), end: 0, tail: Vec::new() };
        for sector in SECTOR_SIZES {
            direct.sector = sector;
            if direct.write(&[0], 0).is_ok() {
                (direct.end, direct.tail) = (0, Vec::new());
                return Some(direct);
            }
        }
        None
    }

    /// Syncs the file. Some network file systems flush only this descriptor's writes.
    pub fn sync(&self) -> std::io::Result<()> {
        self.file.sync_data()
    }

    /// Writes `record` at offset 0 or directly after the previous record.
    pub fn write(&mut self, record: &[u8], at: u64) -> std::io::Result<()> {
        if at == 0 {
            self.tail.clear();
        } else {
            assert_eq!(at, self.end, "records must be contiguous");
        }
        let (kept, length) = (self.tail.len(), self.tail.len() + record.len());
        let padded = length.next_multiple_of(self.sector);
        self.buffer.resize(self.buffer.len().max(padded + ALIGNMENT), 0);
        let aligned = self.buffer.as_ptr().align_offset(ALIGNMENT);
        let sectors = &mut self.buffer[aligned..aligned + padded];
        sectors[..kept].copy_from_slice(&self.tail);
        sectors[kept..length].copy_from_slice(record);
        sectors[length..].fill(0);
        self.file.write_all_at(sectors, at - kept as u64)?;
        self.end = at + record.len() as u64;
        let tail = length / self.sector * self.sector;
        self.tail.clear();
        self.tail.extend_from_slice(&sectors[tail..length]);
        if self.buffer.len() > BUFFER_BYTES {
            self.buffer = Vec::new();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_follow_each_other_whatever_their_length() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        std::fs::write(&path, [0; 1 << 16]).expect("a file");
        // Nothing to test on a file system without direct I/O.
        let Some(mut direct) = DirectWriter::open(&path) else { return };
        for round in 1..=3u8 {
            let mut expected = Vec::new();
            for length in [1, 510, 1, 511, 512, 513, 4096, 9000, 3, 1024] {
                let record = vec![round * 16 + (expected.len() % 13) as u8; length];
                direct.write(&record, expected.len() as u64).expect("a disk that works");
                expected.extend_from_slice(&record);
                let found = std::fs::read(&path).expect("the file");
                assert!(
                    found[..expected.len()] == expected,
                    "round {round}, up to {}",
                    expected.len()
                );
                assert_eq!(found.len(), 1 << 16);
            }
        }
    }
}
