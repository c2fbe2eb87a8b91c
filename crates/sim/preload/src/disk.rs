//! The disk of a simulated process. Files are real, and nothing is ever really synced.
//!
//! Before a write, the sectors that it changes are saved, until a sync of the file that began after
//! it has returned. A power cut puts some of them back. It may also lose changes of directories. A
//! truncation is durable at once, and so is all that a process has done when it exits.

use crate::SysResult;
use crate::directories::Directories;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_sim::protocol::{Disk, DiskFault, Nanos};
use std::collections::BTreeMap;
use std::ffi::c_int;
use std::fs::{File, Metadata};
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

/// The unit that is written atomically.
const SECTOR_BYTES: u64 = 512;
/// The unit in which space is allocated.
pub const BLOCK_BYTES: u64 = 4096;
pub const CAPACITY_BYTES: u64 = 16 << 30;

/// What a write has overwritten.
struct Undo {
    sequence: u64,
    /// The size of the file before the write.
    file_bytes: u64,
    offset: u64,
    /// Whole sectors, with zeros beyond the end of the file.
    sectors: Vec<u8>,
}

/// A file with unsynced writes.
struct DirtyFile {
    inode: u64,
    file: File,
    undo: Vec<Undo>,
}

pub struct Files {
    pub directories: Directories,
    random: StdRng,
    disk: Disk,
    /// The flags of each descriptor that is open for writing.
    writable: BTreeMap<c_int, c_int>,
    /// In the order of their first writes, because inode numbers differ between runs.
    dirty: Vec<DirtyFile>,
    /// Counts the writes.
    sequence: u64,
    /// While the disk is full, how much the files may use.
    limit_bytes: Option<u64>,
}

impl Files {
    pub fn new(seed: u64, process_number: u32) -> Self {
        Self {
            directories: Directories::new(process_number),
            random: StdRng::seed_from_u64(seed),
            disk: Disk::default(),
            writable: BTreeMap::new(),
            dirty: Vec::new(),
            sequence: 0,
            limit_bytes: None,
        }
    }

    pub fn set_disk(&mut self, disk: Disk) {
        self.disk = disk;
        self.limit_bytes = (disk.fault == Some(DiskFault::Full)).then(|| used_bytes(".".as_ref()));
    }

    pub fn is_hung(&self) -> bool {
        self.disk.fault == Some(DiskFault::Hung)
    }

    pub fn fails_reads(&self) -> bool {
        self.disk.fault == Some(DiskFault::ReadErrors)
    }

    pub fn free_bytes(&self) -> u64 {
        self.limit_bytes
            .map_or(CAPACITY_BYTES / 2, |limit| limit.saturating_sub(used_bytes(".".as_ref())))
    }

    pub fn open(&mut self, fd: c_int, flags: c_int) {
        if flags & libc::O_ACCMODE != libc::O_RDONLY
            && let Some(metadata) = metadata(fd).filter(Metadata::is_file)
        {
            self.writable.insert(fd, flags);
            self.truncate(fd, metadata.len());
        }
    }

    pub fn duplicate(&mut self, fd: c_int, copy: c_int) {
        if let Some(flags) = self.flags(fd) {
            self.writable.insert(copy, flags);
        }
    }

    pub fn close(&mut self, fd: c_int) {
        self.writable.remove(&fd);
    }

    /// The flags of a file that is open for writing.
    pub fn flags(&self, fd: c_int) -> Option<c_int> {
        self.writable.get(&fd).copied()
    }

    /// Fails if the disk has no room for the file to reach `end`.
    pub fn reserve(&self, fd: c_int, end: u64) -> SysResult<()> {
        let allocated = || metadata(fd).map_or(0, |metadata| metadata.blocks() * 512);
        match self.limit_bytes {
            Some(_) if end.saturating_sub(allocated()) > self.free_bytes() => Err(libc::ENOSPC),
            _ => Ok(()),
        }
    }

    /// Prepares a write, or fails it.
    pub fn before_write(&mut self, fd: c_int, offset: u64, bytes: u64) -> SysResult<()> {
        if self.disk.fault == Some(DiskFault::WriteErrors) {
            return Err(libc::EIO);
        }
        self.reserve(fd, offset + bytes)?;
        let metadata = metadata(fd).ok_or(libc::EBADF)?;
        let index = self.index(fd).unwrap_or_else(|| {
            // The program's descriptor may be write-only, and may be closed before the power cut.
            let file = File::options().read(true).write(true).open(format!("/proc/self/fd/{fd}"));
            let file = file.expect("an open file can be opened again");
            self.dirty.push(DirtyFile { inode: metadata.ino(), file, undo: Vec::new() });
            self.dirty.len() - 1
        });
        let start = offset - offset % SECTOR_BYTES;
        let mut sectors =
            vec![0; ((offset + bytes).next_multiple_of(SECTOR_BYTES) - start) as usize];
        let dirty = &mut self.dirty[index];
        dirty.file.read_at(&mut sectors, start).expect("the real disk works");
        self.sequence += 1;
        let (sequence, file_bytes) = (self.sequence, metadata.len());
        dirty.undo.push(Undo { sequence, file_bytes, offset: start, sectors });
        Ok(())
    }

    /// Forgets what was saved beyond the new end of a file.
    pub fn truncate(&mut self, fd: c_int, file_bytes: u64) {
        let Some(index) = self.index(fd) else { return };
        for undo in &mut self.dirty[index].undo {
            undo.file_bytes = undo.file_bytes.min(file_bytes);
            undo.sectors.truncate(file_bytes.saturating_sub(undo.offset) as usize);
        }
    }

    /// Returns the last write that a sync covers, and how long the sync takes.
    pub fn begin_sync(&mut self) -> (u64, Nanos) {
        let mean = self.disk.sync_time;
        (self.sequence, self.random.random_range(mean / 2..=mean + mean / 2))
    }

    pub fn end_sync(&mut self, fd: c_int, sequence: u64) -> SysResult {
        if self.disk.fault == Some(DiskFault::SyncErrors) {
            return Err(libc::EIO);
        }
        if let Some(directory) = metadata(fd).filter(Metadata::is_dir) {
            self.directories.sync(directory.ino());
        }
        if let Some(index) = self.index(fd) {
            self.dirty[index].undo.retain(|undo| undo.sequence > sequence);
            self.dirty.retain(|dirty| !dirty.undo.is_empty());
        }
        Ok(0)
    }

    /// Loses all, half or a few of the unsynced sectors of each file, and perhaps its growth. Then
    /// loses all, some or none of the unsynced changes of directories.
    pub fn lose_unsynced_writes(&mut self) {
        for DirtyFile { file, undo, .. } in &self.dirty {
            let loss = [1.0, 1.0, 0.5, 0.05][self.random.random_range(0..4)];
            let mut file_bytes = file.metadata().expect("the real disk works").len();
            let mut is_lost = BTreeMap::new();
            for undo in undo.iter().rev() {
                let offsets = (undo.offset..).step_by(SECTOR_BYTES as usize);
                for (offset, sector) in offsets.zip(undo.sectors.chunks(SECTOR_BYTES as usize)) {
                    if *is_lost.entry(offset).or_insert_with(|| self.random.random_bool(loss)) {
                        file.write_all_at(sector, offset).expect("the real disk works");
                    }
                }
            }
            if self.random.random_bool(0.5) {
                file_bytes = undo.first().map_or(file_bytes, |undo| undo.file_bytes);
            }
            file.set_len(file_bytes).expect("the real disk works");
        }
        let unsynced = self.directories.unsynced();
        let some = self.random.random_range(0..=unsynced);
        self.directories.lose(if self.random.random_bool(0.5) { unsynced } else { some });
    }

    fn index(&self, fd: c_int) -> Option<usize> {
        let inode = metadata(fd)?.ino();
        self.dirty.iter().position(|dirty| dirty.inode == inode)
    }
}

fn metadata(fd: c_int) -> Option<Metadata> {
    // SAFETY: the descriptor is only borrowed.
    ManuallyDrop::new(unsafe { File::from_raw_fd(fd) }).metadata().ok()
}

/// The space that the files below a directory use.
fn used_bytes(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => used_bytes(&entry.path()),
            Ok(metadata) => metadata.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}
