//! Makes sure that the whole file of a store can be read, before sled gets it.
//!
//! sled takes a segment that it can't read for one that was never written, and fills it with zeros.
//! So a read error that passes would destroy what was acknowledged. Here it ends the start, and the
//! file stays as it is.
//!
//! One such error is mended. After a write has failed, ext4 of newer kernels refuses to read those
//! blocks until it is mounted again. It also says that they have no place on the disk, so nothing
//! that was durable is in them, and they are given zeros.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

/// How much is read at a time. It fits into the cache of a core.
const PIECE_BYTES: usize = 256 << 10;
/// Linux's `FS_IOC_FIEMAP`, which tells where the parts of a file lie.
const FIEMAP: u32 = 0xC020_660B;
/// Linux's `FIEMAP_EXTENT_UNKNOWN`: this part has no place on the disk.
const NOWHERE: u32 = 0x2;

/// Reads all of a file that has just been synced.
///
/// # Errors
/// The disk refuses a part of it.
pub fn check(file: &File) -> io::Result<()> {
    let length = file.metadata()?.len();
    let Err(error) = read_all(file) else { return Ok(()) };
    let nowhere: Vec<Range<u64>> = extents(file, length).filter(|(_, flags)| flags & NOWHERE != 0).map(|(bytes, _)| bytes).collect();
    if nowhere.is_empty() {
        return Err(error);
    }
    tracing::warn!(%error, ?nowhere, "the disk has refused to write these bytes before this start; going on without them");
    let zeros = vec![0; PIECE_BYTES];
    for bytes in nowhere {
        for at in bytes.clone().step_by(PIECE_BYTES) {
            file.write_all_at(&zeros[..(bytes.end - at).min(PIECE_BYTES as u64) as usize], at)?;
        }
    }
    file.sync_all()?;
    read_all(file)
}

fn read_all(file: &File) -> io::Result<()> {
    let (mut piece, mut at) = (vec![0; PIECE_BYTES], 0);
    loop {
        match file.read_at(&mut piece, at) {
            Ok(0) => return Ok(()),
            Ok(count) => at += count as u64,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Linux's `struct fiemap` with a place for one `struct fiemap_extent`.
#[derive(Default)]
#[repr(C)]
struct Question {
    start: u64,
    length: u64,
    flags: u32,
    found: u32,
    places: u32,
    reserved: u32,
    extent_start: u64,
    extent_place: u64,
    extent_length: u64,
    extent_reserved: [u64; 2],
    extent_flags: u32,
    extent_spare: [u32; 3],
}

/// Returns the parts of a file that are below `length`, with their flags; none if the file system
/// doesn't tell.
fn extents(file: &File, length: u64) -> impl Iterator<Item = (Range<u64>, u32)> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let mut question = Question { start, length: length.checked_sub(start)?, places: 1, ..Question::default() };
        // SAFETY: the call gets a descriptor that `file` keeps open, and a structure of its own
        // layout that has the one place which it announces.
        #[allow(unsafe_code)]
        let code = unsafe { libc::ioctl(file.as_raw_fd(), FIEMAP as _, &raw mut question) };
        let bytes = question.extent_start.max(start)..question.extent_start.saturating_add(question.extent_length).min(length);
        start = bytes.end;
        (code == 0 && question.found == 1 && !bytes.is_empty()).then_some((bytes, question.extent_flags))
    })
}

#[test]
fn what_can_not_be_read_is_refused_and_left_alone() {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, content) = (directory.path().join("db"), vec![7; 3 * PIECE_BYTES + 5]);
    super::files::write_synced(&path, &content).expect("a file");
    check(&File::open(&path).expect("it is there")).expect("a healthy disk");
    let unreadable = File::options().write(true).open(&path).expect("it is there");
    assert_eq!(check(&unreadable).map_err(|error| error.raw_os_error()), Err(Some(libc::EBADF)));
    assert!(std::fs::read(&path).expect("it is there") == content);
}
