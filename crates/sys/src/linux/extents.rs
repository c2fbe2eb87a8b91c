//! Where the parts of a file lie on disk.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;

/// Linux's `FS_IOC_FIEMAP`, which returns a file's extents.
const FIEMAP: u32 = 0xC020_660B;
/// Linux's `FIEMAP_EXTENT_UNKNOWN`: the extent has no location on disk.
const EXTENT_UNKNOWN: u32 = 0x2;

/// The byte ranges below `length` whose extents have no location.
pub fn unmapped(file: &File, length: u64) -> Vec<Range<u64>> {
    extents(file, length)
        .filter(|(_, flags)| flags & EXTENT_UNKNOWN != 0)
        .map(|(bytes, _)| bytes)
        .collect()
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
