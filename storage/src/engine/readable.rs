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
use std::os::unix::fs::FileExt;

/// The read size. It fits in a core's cache.
const CHUNK_BYTES: usize = 256 << 10;

/// Reads all of a file that has just been synced.
///
/// # Errors
/// Part of it is unreadable.
pub fn check(file: &File) -> io::Result<()> {
    let length = file.metadata()?.len();
    let Err(error) = read_all(file) else { return Ok(()) };
    let unmapped = rusd_sys::system().unmapped_ranges(file, length);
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
