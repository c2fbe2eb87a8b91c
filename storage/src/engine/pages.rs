//! Makes sure that what is read from a file is what the disk has.
//!
//! If a page can't be written, Linux says so to the next fsync, and from then on takes the page for
//! written. Until it leaves the memory everybody reads what the disk never got, also a process that
//! is started later. A member that went on from there would write what depends on it, and would
//! have lost everything at the next reboot. So what the memory has of a file is dropped before a
//! store opens it.
//!
//! After an orderly end that isn't needed, and a large store opens much faster from memory. Such an
//! end is one after whose last sync nobody has written. It leaves the file `CLOSED`, which says
//! what the store's file looked like then, and which the next start removes before it writes.

use super::files::keep_owner;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const CLOSED: &str = "CLOSED";

/// Syncs the file of the store in `directory`, and drops what the memory has of it unless that is
/// known to be on the disk.
///
/// # Errors
/// The disk still refuses what is to be written.
pub fn settle(file: &File, directory: &Path) -> io::Result<()> {
    let mut synced = file.sync_all();
    if synced.is_ok() && was_closed(file, directory) {
        return Ok(());
    }
    if let Err(error) = &synced {
        tracing::warn!(path = %directory.display(), %error, "the disk has refused a write before this start; going on with what it has");
        // Some file systems keep what was refused, and try again.
        drop_from_memory(file);
        synced = file.sync_all();
    }
    synced?;
    drop_from_memory(file);
    Ok(())
}

/// Notes that all of the file is on the disk. To be called right after a sync, by who has synced
/// everything since [`settle`].
pub fn note_end(file: &File, directory: &Path) {
    let path = directory.join(CLOSED);
    match fingerprint(file).and_then(|text| fs::write(&path, text)) {
        Ok(()) => keep_owner(&path),
        Err(error) => tracing::debug!(%error, "the next start reads from the disk"),
    }
}

/// Withdraws that note, before anything is written. The time of the file may not show a write: the
/// clock of a file system stands still for up to two seconds.
pub fn forget_end(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(CLOSED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn was_closed(file: &File, directory: &Path) -> bool {
    let then = fs::read_to_string(directory.join(CLOSED));
    then.is_ok_and(|then| fingerprint(file).is_ok_and(|now| now == then))
}

/// What tells one state of a file from another. A copy is another file, and what was copied may not
/// be on its disk.
fn fingerprint(file: &File) -> io::Result<String> {
    let now = file.metadata()?;
    Ok(format!("{} {} {}.{:09}\n", now.ino(), now.len(), now.mtime(), now.mtime_nsec()))
}

fn drop_from_memory(file: &File) {
    // SAFETY: a call on a descriptor that `file` owns and keeps open. It changes nothing but what
    // the memory holds.
    #[allow(unsafe_code)]
    let code = unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
    if code != 0 {
        tracing::debug!(error = %io::Error::from_raw_os_error(code), "the memory keeps what it has of the store");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn only_an_orderly_end_is_believed() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("db");
        let mut file = File::create(&path).expect("a file");
        file.write_all(b"some").expect("written");
        assert!(!was_closed(&file, directory.path()), "nobody has said so");
        for end in 0..3 {
            file.sync_all().expect("synced");
            note_end(&file, directory.path());
            assert!(was_closed(&file, directory.path()), "end {end}");
            // The clock of a file system may stand still between the two, and the length
            // need not change.
            forget_end(directory.path()).expect("removed");
            let again = File::options().write(true).open(&path).expect("a file");
            std::os::unix::fs::FileExt::write_all_at(&again, b"more", 0).expect("written");
            assert!(!was_closed(&file, directory.path()), "end {end}: somebody has written since");
            settle(&file, directory.path()).expect("a healthy disk");
            assert_eq!(fs::read(&path).expect("it is there"), b"more");
        }
        note_end(&file, directory.path());
        let (copy, modified) = (directory.path().join("copy"), file.metadata().expect("open").modified().expect("a time"));
        fs::copy(&path, &copy).expect("copied");
        let copy = File::options().write(true).open(&copy).expect("a file");
        copy.set_modified(modified).expect("as `cp -a` does");
        assert!(!was_closed(&copy, directory.path()), "a copy may not be on the disk");
    }
}
