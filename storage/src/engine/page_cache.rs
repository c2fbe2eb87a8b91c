//! Page cache invalidation after a failed fsync ("fsyncgate").
//!
//! If writeback of a page fails, Linux reports that to the next fsync and marks the page clean.
//! Until it is evicted, every reader, even a later process, sees data that never reached the disk.
//! A member that built on it would lose everything at the next reboot. So the file's cached pages
//! are dropped before the store opens it.
//!
//! That is unnecessary after a clean shutdown, with no write after the last sync, and a large store
//! opens much faster from the cache. A clean shutdown leaves the file `CLOSED` with a fingerprint
//! of the data file; the next start removes it before writing.

use super::files::keep_owner;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const CLOSED: &str = "CLOSED";

/// Syncs the data file in `directory` and drops its cached pages, unless they are known to match
/// the disk.
///
/// # Errors
/// The sync keeps failing.
pub fn sync_and_invalidate(file: &File, directory: &Path) -> io::Result<()> {
    let mut synced = file.sync_all();
    if synced.is_ok() && was_closed(file, directory) {
        return Ok(());
    }
    if let Err(error) = &synced {
        tracing::warn!(path = %directory.display(), %error, "a disk write failed before this start; continuing with the data on disk");
        // Some file systems keep the failed pages dirty and retry them.
        drop_cache(file);
        synced = file.sync_all();
    }
    synced?;
    drop_cache(file);
    Ok(())
}

/// Records that the whole file is durable. Call it right after a sync, and only if every sync since
/// [`sync_and_invalidate`] succeeded.
pub fn record_clean_shutdown(file: &File, directory: &Path) {
    let path = directory.join(CLOSED);
    match fingerprint(file).and_then(|text| fs::write(&path, text)) {
        Ok(()) => keep_owner(&path),
        Err(error) => {
            tracing::debug!(%error, "cannot record a clean shutdown; the next start drops the page cache")
        }
    }
}

/// Removes that record before the first write. The mtime may not reveal a write, since its
/// granularity is up to two seconds.
pub fn clear_clean_shutdown(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(CLOSED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Whether this very file was last used up to a clean shutdown.
pub fn was_closed(file: &File, directory: &Path) -> bool {
    let recorded = fs::read_to_string(directory.join(CLOSED));
    recorded.is_ok_and(|recorded| fingerprint(file).is_ok_and(|now| now == recorded))
}

/// Identifies a version of a file. It includes the inode, because a copy may not have been synced.
fn fingerprint(file: &File) -> io::Result<String> {
    let now = file.metadata()?;
    Ok(format!("{} {} {}.{:09}\n", now.ino(), now.len(), now.mtime(), now.mtime_nsec()))
}

fn drop_cache(file: &File) {
    if let Err(error) = rusd_sys::system().drop_page_cache(file) {
        tracing::debug!(%error, "cannot drop the page cache of the data file");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn the_cache_is_trusted_only_after_a_clean_shutdown() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("db");
        let mut file = File::create(&path).expect("a file");
        file.write_all(b"some").expect("written");
        assert!(!was_closed(&file, directory.path()), "no shutdown was recorded");
        for end in 0..3 {
            file.sync_all().expect("synced");
            record_clean_shutdown(&file, directory.path());
            assert!(was_closed(&file, directory.path()), "end {end}");
            // Neither the mtime nor the length need change between the two.
            clear_clean_shutdown(directory.path()).expect("removed");
            let again = File::options().write(true).open(&path).expect("a file");
            std::os::unix::fs::FileExt::write_all_at(&again, b"more", 0).expect("written");
            assert!(!was_closed(&file, directory.path()), "end {end}: written since");
            sync_and_invalidate(&file, directory.path()).expect("a healthy disk");
            assert_eq!(fs::read(&path).expect("it is there"), b"more");
        }
        record_clean_shutdown(&file, directory.path());
        let (copy, modified) = (
            directory.path().join("copy"),
            file.metadata().expect("open").modified().expect("a time"),
        );
        fs::copy(&path, &copy).expect("copied");
        let copy = File::options().write(true).open(&copy).expect("a file");
        copy.set_modified(modified).expect("as `cp -a` does");
        assert!(!was_closed(&copy, directory.path()), "a copy may not be on the disk");
    }
}
