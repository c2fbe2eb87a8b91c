//! Replaces rusd's files with etcd's, and back. Either server would take a data dir without
//! `member` for a new one, so the two directories are exchanged atomically.
//!
//! | step | `member` | `member.to-etcd` | `member.rusd` |
//! |---|---|---|---|
//! | stage | rusd's | etcd's, being written | |
//! | install | etcd's, with a receipt | rusd's | |
//! | settle | the same | | rusd's, marked |
//!
//! Undoing goes the other way. After an interruption, settling reaches one of the two ends.
//! Undoing only reads `--wal-dir`, which a copy of the data dir shares with its original.

use super::error::{StartRefusal, ToEtcdError, failed};
use super::layout;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_etcdfiles::wal::write::{FIRST_SEGMENT, SEGMENT_BYTES};
use rusd_etcdfiles::wal::{self, Log, Owner, WalError};
use rusd_gocompat::shell_quote;
use rusd_identity as identity;
use rusd_snapshot::contents;
use rusd_storage::engine::{free_bytes, sync_directory};
use rusd_storage::layout::{Aside, MEMBER, SWAP, TO_ETCD, free_name, rename_durably};
use rusd_storage::markers;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

/// In `--wal-dir`: the segments that were there before.
const OLD_WAL: &str = "wal.etcd";

/// What etcd was given. While its log is the same, rusd's files are current.
#[derive(Debug, Deserialize, Serialize)]
pub struct Receipt {
    pub version: String,
    /// The result of [`DataDir::wal_dir`].
    pub wal_dir: Option<String>,
    /// The name of the directory with rusd's files.
    pub kept: String,
    pub term: u64,
    pub vote: u64,
    /// The term and index of the last entry.
    pub last: (u64, u64),
    /// Earlier releases always kept the offset of an import: see `numbering.rs`.
    #[serde(default)]
    pub is_numbering_chosen: bool,
}

/// The paths of a data dir.
pub struct DataDir {
    pub root: PathBuf,
    pub member: PathBuf,
    staging: PathBuf,
    /// Where etcd has its WAL.
    pub wal: PathBuf,
    /// Where that is written.
    staged_wal: PathBuf,
}

/// Keeps rusd from starting on stale files. It must not migrate a converted member back either,
/// before etcd has had a leader: its peers would still be those of rusd, and reject it.
///
/// # Errors
/// rusd must not start.
pub fn check_start(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), StartRefusal> {
    let directory = DataDir::new(data_dir, wal_dir);
    directory.reject_interrupted()?;
    reject_kept(&directory.member)?;
    directory.unused_receipt().map_or(Ok(()), |it| Err(StartRefusal::Converted(it.version)))
}

pub fn reject_kept(member: &Path) -> Result<(), StartRefusal> {
    let marker = member.join(markers::CONVERTED);
    if marker.exists() { Err(StartRefusal::Kept(marker)) } else { Ok(()) }
}

impl DataDir {
    pub fn new(root: &Path, wal_dir: Option<&Path>) -> Self {
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.into());
        let root = resolve(root);
        let member = root.join(MEMBER);
        let staging = root.join(TO_ETCD);
        let wal = wal_dir.map_or_else(|| member.join("wal"), resolve);
        let staged_wal = wal
            .strip_prefix(&member)
            .map_or_else(|_| wal.join("wal.to-etcd"), |it| staging.join(it));
        Self { root, member, staging, wal, staged_wal }
    }

    pub fn holds_etcd(&self) -> bool {
        identity::holds_etcd(&self.member)
    }

    /// Fails in the middle of an exchange by three renames.
    pub fn reject_interrupted(&self) -> Result<(), StartRefusal> {
        if self.root.join(SWAP).exists() { Err(StartRefusal::Interrupted) } else { Ok(()) }
    }

    /// The resolved `--wal-dir`, unless it is etcd's default.
    pub fn wal_dir(&self) -> Option<String> {
        (self.wal != self.member.join("wal")).then(|| self.wal.display().to_string())
    }

    /// The same data dir with another `--wal-dir`.
    pub fn with_wal_dir(&self, wal_dir: Option<&str>) -> Self {
        Self::new(&self.root, wal_dir.map(Path::new))
    }

    /// Fails if a conversion that etcd has not used yet had other flags.
    pub fn reject_other_flags(&self, version: &str) -> Result<(), ToEtcdError> {
        let unused = |it: Receipt| self.with_wal_dir(it.wal_dir.as_deref()).unused_receipt();
        match self.receipt().and_then(unused) {
            Some(it) if it.version != version || it.wal_dir != self.wal_dir() => {
                let wal_dir = it.wal_dir.map(|path| format!(" --wal-dir={}", shell_quote(path)));
                let flags = format!("--version={}{}", it.version, wal_dir.unwrap_or_default());
                Err(ToEtcdError::OtherFlags(flags))
            }
            _ => Ok(()),
        }
    }

    pub fn has_own_wal_dir(&self) -> bool {
        !self.wal.starts_with(&self.member)
    }

    /// Takes the lock that takeovers and restores take too.
    pub fn lock(&self) -> Result<File, ToEtcdError> {
        let file = File::open(&self.root).map_err(failed("open", &self.root))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(ToEtcdError::InUse(self.root.clone())),
            Err(TryLockError::Error(error)) => Err(failed("lock", &self.root)(error)),
        }
    }

    pub fn receipt(&self) -> Option<Receipt> {
        let receipt =
            serde_json::from_slice(&fs::read(self.member.join(markers::FROM_RUSD)).ok()?).ok();
        receipt.filter(|it: &Receipt| {
            it.kept.starts_with(&Aside::Rusd.name()) && !it.kept.contains('/')
        })
    }

    /// Returns the receipt, unless a leader of etcd has reached this member.
    pub fn unused_receipt(&self) -> Option<Receipt> {
        let receipt = self.receipt().filter(|_| self.wal.join(FIRST_SEGMENT).exists())?;
        let last = Log::open(&self.wal).and_then(|log| last_entry(&log)).ok()?;
        (last == receipt.last).then_some(receipt)
    }

    /// Returns a name for rusd's files.
    pub fn free_name(&self) -> String {
        free_name(&self.root, &Aside::Rusd.name())
    }

    /// Creates the directories for the database and the WAL, and returns them.
    pub fn stage(&self) -> Result<(PathBuf, PathBuf), ToEtcdError> {
        self.discard_staged_wal()?;
        let snap = self.staging.join("snap");
        create_directory(&snap)?;
        create_directory(&self.staged_wal)?;
        Ok((snap, self.staged_wal.clone()))
    }

    pub fn discard_staged_wal(&self) -> Result<(), ToEtcdError> {
        if self.has_own_wal_dir() { remove(&self.staged_wal) } else { Ok(()) }
    }

    /// Fails if `--wal-dir` has no room for etcd's segments.
    pub fn check_wal_space(&self) -> Result<(), ToEtcdError> {
        if self.has_own_wal_dir() { self.check_space(&self.wal) } else { Ok(()) }
    }

    fn check_space(&self, volume: &Path) -> Result<(), ToEtcdError> {
        if free_bytes(volume).is_some_and(|free| free < 2 * SEGMENT_BYTES) {
            return Err(failed("reserve 128 MB in", &self.wal)(ErrorKind::StorageFull.into()));
        }
        Ok(())
    }

    pub fn reject_running_etcd(&self) -> Result<(), ToEtcdError> {
        let is_in_use = wal::is_in_use(&self.wal).map_err(failed("read", &self.wal))?;
        if is_in_use { Err(ToEtcdError::InUse(self.wal.clone())) } else { Ok(()) }
    }

    /// Makes the staged files the member's.
    pub fn install(&self, receipt: &Receipt) -> Result<(), ToEtcdError> {
        self.check_space(&self.staged_wal)?;
        let path = self.staging.join(markers::FROM_RUSD);
        let mut file = create(&path)?;
        let json = serde_json::to_vec(receipt).expect("it has no map");
        file.write_all(&json).and_then(|()| file.sync_all()).map_err(failed("write", &path))?;
        // A rusd that is past `check_start` can't lock this, and so creates no empty store here.
        create_directory(&self.staging.join("LOCK"))?;
        let owner = fs::metadata(&self.member).map_err(failed("stat", &self.member))?;
        hand_over(&self.staging, &owner).map_err(failed("finish", &self.staging))?;
        if self.has_own_wal_dir() {
            self.set_old_segments_aside(&owner)?;
            hand_over(&self.staged_wal, &owner).map_err(failed("finish", &self.staged_wal))?;
            rename(&self.staged_wal.join(FIRST_SEGMENT), &self.wal.join(FIRST_SEGMENT))?;
            self.discard_staged_wal()?;
        }
        self.exchange()
    }

    /// `--wal-dir` may still have segments from before the takeover, or of an undone conversion.
    fn set_old_segments_aside(&self, owner: &Metadata) -> Result<(), ToEtcdError> {
        let aside = self.wal.join(free_name(&self.wal, OLD_WAL));
        for entry in fs::read_dir(&self.wal).map_err(failed("list", &self.wal))? {
            let entry = entry.map_err(failed("list", &self.wal))?;
            if entry.path().extension().is_some_and(|extension| extension == "wal") {
                if !aside.exists() {
                    create_directory(&aside)?;
                    hand_over(&aside, owner).map_err(failed("finish", &aside))?;
                }
                rename(&entry.path(), &aside.join(entry.file_name()))?;
            }
        }
        Ok(())
    }

    fn exchange(&self) -> Result<(), ToEtcdError> {
        match rusd_sys::system().exchange(&self.staging, &self.member) {
            Ok(()) => sync(&self.root),
            Err(error)
                if [ErrorKind::Unsupported, ErrorKind::InvalidInput].contains(&error.kind()) =>
            {
                let swap = self.root.join(SWAP);
                rename(&self.member, &swap)?;
                rename(&self.staging, &self.member)?;
                rename(&swap, &self.staging)
            }
            Err(error) => Err(failed("replace", &self.member)(error)),
        }
    }

    /// Keeps the staging directory if it has rusd's files, and otherwise removes it.
    pub fn settle(&self) -> Result<(), ToEtcdError> {
        let swap = self.root.join(SWAP);
        if swap.exists() {
            let free = [&self.member, &self.staging].into_iter().find(|path| !path.exists());
            rename(&swap, free.ok_or_else(|| ToEtcdError::Intruder(self.member.clone()))?)?;
        }
        if !self.staging.exists() {
            return Ok(());
        }
        layout::check_movable(&self.staging)?;
        // An exchange must be durable before either side is changed.
        sync(&self.root)?;
        // Unlike `identity::exists`, this does not take an unreadable directory for etcd's.
        if identity::load(&self.staging)?.is_none() {
            return remove(&self.staging);
        }
        let marker = self.staging.join(markers::CONVERTED);
        if !marker.exists() {
            create(&marker)?;
        }
        sync(&self.staging)?;
        let named = self.receipt().map(|it| it.kept).filter(|it| !self.root.join(it).exists());
        rename(&self.staging, &self.root.join(named.unwrap_or_else(|| self.free_name())))
    }

    /// See [`super::ToEtcd::undo`]. `verify` opens the kept files, before etcd's are deleted.
    /// The caller holds the lock, and has settled.
    pub fn undo(
        &self,
        verify: impl FnOnce(&Path, u64) -> Result<(), ToEtcdError>,
    ) -> Result<bool, ToEtcdError> {
        if identity::exists(&self.member) {
            reject_kept(&self.member)?;
            return Ok(false);
        }
        let receipt = self.receipt().filter(|it| identity::exists(&self.root.join(&it.kept)));
        let receipt = receipt.ok_or_else(|| ToEtcdError::NothingKept(self.root.clone()))?;
        // A damaged database is no reason to stay with it.
        let database = Database::open(&self.member.join("snap/db"), Lock::Exclusive);
        if matches!(database, Err(ReadError::LockedByEtcd | ReadError::LockedByReader)) {
            return Err(ToEtcdError::InUse(self.root.clone()));
        }
        self.reject_running_etcd()?;
        let log = Log::open(&self.wal)?;
        let kept = self.root.join(receipt.kept);
        let Owner { member, cluster } = log.owner();
        if identity::load(&kept)?.map(|it| (it.member_id, it.cluster_id)) != Some((member, cluster))
        {
            return Err(ToEtcdError::ForeignWal(member));
        }
        // A higher term alone is no promise: another converted member may have brought it.
        let has_voted = log.last_vote().is_some_and(|vote| vote != (receipt.term, receipt.vote));
        // With another --wal-dir, etcd changes only the database.
        let contents = database.as_ref().ok().and_then(|database| contents::read(database).ok());
        let has_applied = contents.is_some_and(|it| it.consistent_index > log.snapshot().index);
        if has_voted || has_applied || last_entry(&log)? != receipt.last {
            return Err(ToEtcdError::Stale);
        }
        layout::check_movable(&self.member)?;
        layout::check_movable(&kept)?;
        verify(&kept, member)?;
        rename(&kept, &self.staging)?;
        remove(&self.staging.join(markers::CONVERTED))?;
        sync(&self.staging)?;
        self.exchange()?;
        // Network file systems can't remove a directory with open files.
        drop((database, log));
        self.settle().map(|()| true)
    }
}

pub fn last_entry(log: &Log) -> Result<(u64, u64), WalError> {
    let last = log.entries(log.indexes().end - 1).next().transpose()?;
    Ok(last.map_or((log.snapshot().term, log.snapshot().index), |entry| (entry.term, entry.index)))
}

/// Syncs the directories of a tree, and gives it to the member's user, from the bottom up.
fn hand_over(path: &Path, owner: &Metadata) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            hand_over(&entry?.path(), owner)?;
        }
    }
    if metadata.uid() != owner.uid() && rusd_sys::effective_user() == 0 {
        lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    if metadata.is_dir() { sync_directory(path) } else { Ok(()) }
}

pub fn create(path: &Path) -> Result<File, ToEtcdError> {
    let file = rusd_sys::private_file().create_new(true).open(path);
    file.map_err(failed("create", path))
}

fn create_directory(path: &Path) -> Result<(), ToEtcdError> {
    rusd_sys::private_directory(path).map_err(failed("create", path))
}

pub fn rename(from: &Path, to: &Path) -> Result<(), ToEtcdError> {
    rename_durably(from, to).map_err(|it| failed(it.action, &it.path)(it.error))
}

fn sync(directory: &Path) -> Result<(), ToEtcdError> {
    sync_directory(directory).map_err(failed("sync", directory))
}

pub fn remove(path: &Path) -> Result<(), ToEtcdError> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}
