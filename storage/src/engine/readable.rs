//! Read-error check: verifies that the whole data file is readable before sled opens it.
//!
//! sled treats an unreadable segment as never written and zeroes it, so a transient read error
//! would destroy acknowledged data. Here it fails startup instead, and the file is left intact.
//!
//! One case is repaired. After a failed write, ext4 on newer kernels fails reads of those blocks
//! until it is remounted. It also reports them as unmapped, so they hold nothing durable and are
//! overwritten with zeros.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

/// The read size. It fits in a core's cache.
const CHUNK_BYTES: usize = 256 << 10;
/// Linux's `FS_IOC_FIEMAP`, which returns a file's extents.
const FIEMAP: u32 = 0xC020_660B;
/// Linux's `FIEMAP_EXTENT_UNKNOWN`: the extent has no location on disk.
const EXTENT_UNKNOWN: u32 = 0x2;

/// Reads all of a file that has just been synced.
///
/// # Errors
/// Part of it is unreadable.
pub fn check(file: &File) -> io::Result<()> {
    let length = file.metadata()?.len();
    let Err(error) = read_all(file) else { return Ok(()) };
    let unmapped: Vec<Range<u64>> = extents(file, length)
        .filter(|(_, flags)| flags & EXTENT_UNKNOWN != 0)
        .map(|(bytes, _)| bytes)
        .collect();
    if unmapped.is_empty() {
        return Err(error);
    }
    tracing::warn!(%error, nowhere = ?unmapped, "a disk write of these byte ranges failed before this start; continuing without them");
    let zeros = vec![0; CHUNK_BYTES];
    for bytes in unmapped {
        for at in bytes.clone().step_by(CHUNK_BYTES) {
            file.write_all_at(&zeros[..(bytes.end - at).min(CHUNK_BYTES as u64) as usize], at)?;
        }
    }
    file.sync_all()?;
    read_all(file)
}

fn read_all(file: &File) -> io::Result<()> {
    let (mut buffer, mut at) = (vec![0; CHUNK_BYTES], 0);
    loop {
        match file.read_at(&mut buffer, at) {
            Ok(0) => return Ok(()),
            Ok(count) => at += count as u64,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Linux's `struct fiemap`, followed by one `struct fiemap_extent`.
#[derive(Default)]
#[repr(C)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
    extent_start: u64,
    extent_physical: u64,
    extent_length: u64,
    extent_reserved: [u64; 2],
    extent_flags: u32,
    extent_spare: [u32; 3],
}

/// Returns a file's extents below `length`, with their flags; none if FIEMAP is unsupported.
fn extents(file: &File, length: u64) -> impl Iterator<Item = (Range<u64>, u32)> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let mut request = Fiemap {
            start,
            length: length.checked_sub(start)?,
            extent_count: 1,
            ..Fiemap::default()
        };
        // SAFETY: `file` keeps the descriptor open, and the struct has the kernel's layout, with
        // the one extent that it declares.
        #[allow(unsafe_code)]
        let code = unsafe { libc::ioctl(file.as_raw_fd(), FIEMAP as _, &raw mut request) };
        let bytes = request.extent_start.max(start)
            ..request.extent_start.saturating_add(request.extent_length).min(length);
        start = bytes.end;
        (code == 0 && request.mapped_extents == 1 && !bytes.is_empty())
            .then_some((bytes, request.extent_flags))
    })
}

#[test]
fn what_can_not_be_read_is_refused_and_left_alone() {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, content) = (directory.path().join("db"), vec![7; 3 * CHUNK_BYTES + 5]);
    super::files::write_synced(&path, &content).expect("a file");
    check(&File::open(&path).expect("it is there")).expect("a healthy disk");
    let unreadable = File::options().write(true).open(&path).expect("it is there");
    assert_eq!(check(&unreadable).map_err(|error| error.raw_os_error()), Err(Some(libc::EBADF)));
    assert!(std::fs::read(&path).expect("it is there") == content);
}
