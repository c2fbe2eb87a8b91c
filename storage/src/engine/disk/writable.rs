//! Opens a Db with sled. sled writes as soon as it opens, so this must follow verification.

use super::watchdog::Watchdog;
use super::{Disk, RingName, guarded};
use crate::engine::files::{disable_copy_on_write, failed, keep_owner, sync_directory};
use crate::engine::sled_reader::SEGMENT_BYTES;
use crate::engine::{Options, page_cache};
use crate::error::StorageError;
use std::fs::{self, File, OpenOptions};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

/// Retries, and the delay between them, while our own previous Db still holds sled's lock: 2 s in
/// total.
const MAX_LOCK_ATTEMPTS: usize = 200;
const LOCK_RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(10);

/// The handles of a writable Db.
pub struct Writable {
    pub db: sled::Db,
    pub log: sled::Tree,
    pub state: sled::Tree,
    /// The file `SYNCED`.
    pub watermark: Arc<File>,
    _watchdog: Watchdog,
    // Declared after the other handles, so that it is the one that closes the Db.
    _closer: Closer,
}

/// Closes a Db. sled syncs its file then, and panics if that fails. Nothing depends on that sync,
/// so the panic must not end the thread that drops a copy or a replaced Db.
struct Closer(Option<sled::Db>);

impl Drop for Closer {
    fn drop(&mut self) {
        if catch_unwind(AssertUnwindSafe(|| drop(self.0.take()))).is_err() {
            tracing::warn!("the last sync of a closed database file failed; no data depends on it");
        }
    }
}

impl Disk {
    /// Creates an empty Db at `path`.
    pub fn create(path: &Path, options: &Options) -> Result<Self, StorageError> {
        fs::create_dir_all(path).map_err(failed("create", path))?;
        let file_path = path.join("db");
        let file = File::create_new(&file_path).map_err(failed("create", &file_path))?;
        disable_copy_on_write(&file);
        let disk = Self::new(path, file, options);
        disk.open_sled(options)?;
        Ok(disk)
    }

    /// Lets sled open a Db that has been verified. Does nothing with one that was just created.
    pub fn make_writable(&self, options: &Options) -> Result<(), StorageError> {
        let mut stored = self.stored.write();
        let Some(reader) = stored.as_ref().map(|stored| &stored.reader) else { return Ok(()) };
        page_cache::clear_clean_shutdown(&self.path).map_err(failed("write", &self.path))?;
        let entries = fs::read_dir(&*self.path)
            .map_err(failed("list", &self.path))?
            .flatten()
            .map(|entry| entry.path());
        let unfinished = entries
            .filter(|path| path.extension().is_some_and(|extension| extension == "generating"));
        for path in unfinished.chain(reader.foreign_snapshots().iter().cloned()) {
            fs::remove_file(&path).map_err(failed("remove", &path))?;
        }
        sync_directory(&self.path).map_err(failed("sync", &self.path))?;
        self.open_sled(options)?;
        reader.check_recovery()?;
        *stored = None;
        Ok(())
    }

    fn open_sled(&self, options: &Options) -> Result<(), StorageError> {
        let config = sled::Config::new().path(&*self.path).cache_capacity(options.cache_bytes);
        let config = config.segment_size(SEGMENT_BYTES).flush_every_ms(None);
        let (db, log, state) = guarded(&self.path, "database", || {
            let db = open_unlocked(&config)?;
            let (log, state) =
                (db.open_tree(RingName::Log.tree())?, db.open_tree(RingName::State.tree())?);
            db.flush()?;
            Ok((db, log, state))
        })?;
        let path = self.path.join("SYNCED");
        let watermark = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(failed("open", &path))?;
        let (watermark, _closer) = (Arc::new(watermark), Closer(Some(db.clone())));
        let _watchdog = Watchdog::start(db.clone())?;
        self.writable.get_or_init(|| Writable { db, log, state, watermark, _watchdog, _closer });
        keep_owner(&self.path);
        fs::read_dir(&*self.path)
            .into_iter()
            .flatten()
            .flatten()
            .for_each(|entry| keep_owner(&entry.path()));
        self.sync_after_open()
    }

    /// Syncs what sled wrote while opening.
    fn sync_after_open(&self) -> Result<(), StorageError> {
        self.file.sync_all().map_err(failed("sync", &self.path))?;
        if let Ok(file) = File::open(self.path.join("conf")) {
            file.sync_all().map_err(failed("sync", &self.path))?;
        }
        let blobs = self.path.join("blobs");
        for directory in
            [Some(&*blobs).filter(|blobs| blobs.exists()), Some(&*self.path), self.path.parent()]
                .into_iter()
                .flatten()
        {
            sync_directory(directory).map_err(failed("sync", directory))?;
        }
        Ok(())
    }
}

/// Opens sled's Db, and waits while its file is locked: sled's pool threads may hold the file a
/// moment longer than the Db that was dropped. It can't be another process, since we hold the lock
/// of the member directory.
pub fn open_unlocked(config: &sled::Config) -> sled::Result<sled::Db> {
    for _ in 0..MAX_LOCK_ATTEMPTS {
        match config.open() {
            Err(sled::Error::Io(error))
                if error.kind() == std::io::ErrorKind::Other
                    && error.to_string().contains("could not acquire lock") =>
            {
                std::thread::sleep(LOCK_RETRY_DELAY);
            }
            opened => return opened,
        }
    }
    config.open()
}
