//! Direct I/O for the journal. A small record that is synced at once gains nothing
//! from the page cache, which would write a whole page and take longer.
//!
//! Direct writes must be whole sectors from aligned memory. So the last partial sector is kept here
//! and rewritten with the next record.

use rusd_sys::HugePage;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Common sector sizes; the smaller is tried first.
const SECTOR_SIZES: [usize; 2] = [512, 4096];
/// A buffer alignment that suits every disk.
const ALIGNMENT: usize = 4096;
/// A larger record is written in pieces of this size.
pub const WRITE_BYTES_MAX: usize = 1 << 20;
/// A write of this size goes through a huge page. A member with only smaller ones saves its 2 MiB.
const CONTIGUOUS_BYTES_MIN: usize = 128 << 10;

const _: () = assert!(WRITE_BYTES_MAX <= HugePage::BYTES);

/// A preallocated file that is repeatedly overwritten sequentially from its start.
pub struct DirectWriter {
    file: File,
    sector: usize,
    buffers: Buffers,
    /// File offset of the next record, which continues the sector in [`Self::tail`].
    end: u64,
    /// The used part of the last record's final sector.
    tail: Vec<u8>,
}

/// Memory for the next write. Nothing in it is needed afterwards.
#[derive(Default)]
struct Buffers {
    small: Vec<u8>,
    large: Option<HugePage>,
}

impl Buffers {
    /// Returns `bytes` at an aligned address.
    fn get(&mut self, bytes: usize) -> &mut [u8] {
        if bytes >= CONTIGUOUS_BYTES_MIN {
            self.large = self.large.take().or_else(|| HugePage::new().ok());
            if let Some(page) = &mut self.large {
                return &mut page.bytes_mut()[..bytes];
            }
        }
        if self.small.len() < bytes + ALIGNMENT {
            self.small = vec![0; bytes.next_power_of_two() + ALIGNMENT];
        }
        let start = self.small.as_ptr().align_offset(ALIGNMENT);
        &mut self.small[start..start + bytes]
    }
}

impl DirectWriter {
    /// Returns `None` if the file system lacks direct I/O. The file's first sector must be zeroed.
    pub fn open(path: &Path) -> Option<Self> {
        let file = rusd_sys::system().open_direct(path).ok()?;
        let buffers = Buffers::default();
        let mut direct = Self { file, sector: 0, buffers, end: 0, tail: Vec::new() };
        for sector in SECTOR_SIZES {
            direct.sector = sector;
            if direct.write([&[0][..]].into_iter(), 1, 0, &|| ()).is_ok() {
                (direct.end, direct.tail) = (0, Vec::new());
                return Some(direct);
            }
        }
        None
    }

    /// Continues in another file on the same disk, without a trial write.
    pub fn move_to(self, path: &Path) -> Option<Self> {
        Some(Self { file: rusd_sys::system().open_direct(path).ok()?, ..self })
    }

    /// Syncs the file. Some network file systems flush only this descriptor's writes.
    pub fn sync(&self) -> std::io::Result<()> {
        self.file.sync_data()
    }

    /// Writes a record of `bytes` at offset 0 or directly after the previous record. It calls
    /// `progress` between two pieces.
    pub fn write<'a>(
        &mut self,
        pieces: impl Iterator<Item = &'a [u8]>,
        bytes: usize,
        at: u64,
        progress: &dyn Fn(),
    ) -> std::io::Result<()> {
        if at == 0 {
            self.tail.clear();
        } else {
            assert_eq!(at, self.end, "records must be contiguous");
        }
        let mut filled = self.tail.len();
        let mut offset = at - filled as u64;
        let size = (filled + bytes).next_multiple_of(self.sector).min(WRITE_BYTES_MAX);
        let sectors = self.buffers.get(size);
        sectors[..filled].copy_from_slice(&self.tail);
        for mut piece in pieces {
            while !piece.is_empty() {
                if filled == size {
                    self.file.write_all_at(sectors, offset)?;
                    (filled, offset) = (0, offset + size as u64);
                    progress();
                }
                let count = piece.len().min(size - filled);
                sectors[filled..filled + count].copy_from_slice(&piece[..count]);
                (filled, piece) = (filled + count, &piece[count..]);
            }
        }
        let padded = filled.next_multiple_of(self.sector);
        sectors[filled..padded].fill(0);
        self.file.write_all_at(&sectors[..padded], offset)?;
        self.end = offset + filled as u64;
        assert_eq!(self.end, at + bytes as u64, "the pieces have another length than the record");
        self.tail.clear();
        self.tail.extend_from_slice(&sectors[filled / self.sector * self.sector..filled]);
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
        std::fs::write(&path, vec![0; 4 << 20]).expect("a file");
        // Nothing to test on a file system without direct I/O.
        let Some(mut direct) = DirectWriter::open(&path) else { return };
        for round in 1..=3u8 {
            let mut expected = Vec::new();
            for length in [1, 510, 1, 511, 512, 513, 4096, 9000, 3, 1024, 5 << 19, 7, 1 << 20] {
                let record: Vec<u8> = (0..length).map(|at| round + (at % 251) as u8).collect();
                let (at, pauses) = (expected.len() as u64, std::cell::Cell::new(0));
                let written =
                    direct.write(record.chunks(700), length, at, &|| pauses.update(|it| it + 1));
                written.expect("a disk that works");
                assert!(pauses.get() >= (length - 1) / WRITE_BYTES_MAX, "{length} bytes at once");
                expected.extend_from_slice(&record);
                let found = std::fs::read(&path).expect("the file");
                assert!(
                    found[..expected.len()] == expected,
                    "round {round}, up to {}",
                    expected.len()
                );
                assert_eq!(found.len(), 4 << 20);
            }
        }
    }
}
