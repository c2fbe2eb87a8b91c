//! In-place restore (`rusd restore`): the backup replaces a member's data, which is moved aside and
//! never deleted.
//!
//! | before | after |
//! |---|---|
//! | `DATA/member`, if it exists | `DATA/member.before-restore`, unchanged |
//! | `DATA/member.new`, built here, identity last | `DATA/member` |
//!
//! A takeover of etcd's data uses the same names, so the next start completes the two renames if
//! they are interrupted. Nothing changes before the first one. The data dir itself is not renamed:
//! it may be a mount point.

use super::members::MemberChoice;
use super::restore::{Extras, Restore, RestoreError, Restored};
use super::source::{RecoveredSource, Source};
use rusd_identity as identity;
use rusd_migration::takeover::TakeOver;
use rusd_storage::REVISION_MAX;
use rusd_storage::engine::{lock, sync_directory};
use rusd_storage::layout::{self, Aside, LayoutError};
use std::cmp::Ordering;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

impl Restore {
    /// Restores into the data dir, and also returns where the old data was moved. `takeover`
    /// describes that data dir as startup sees it. A `recovered` point is restored in place of the
    /// snapshot file.
    ///
    /// # Errors
    /// The member is running, the flags are another member's, the members are uncertain, or the
    /// backup is unusable. Nothing has changed.
    pub fn in_place(
        &self,
        takeover: &TakeOver,
        choice: &MemberChoice,
        recovered: Option<RecoveredSource<'_>>,
    ) -> Result<(Restored, Option<PathBuf>), RestoreError> {
        self.in_place_with_note(takeover, choice, recovered, None)
    }

    /// Like [`Self::in_place`]. `note` is the text of `member/snap/db`, with `--rusd-drop-in`.
    ///
    /// # Errors
    /// The same.
    pub fn in_place_with_note(
        &self,
        takeover: &TakeOver,
        choice: &MemberChoice,
        recovered: Option<RecoveredSource<'_>>,
        note: Option<&str>,
    ) -> Result<(Restored, Option<PathBuf>), RestoreError> {
        self.in_place_with(takeover, choice, recovered, Extras { note, adds_clock: false })
    }

    /// Like [`Self::in_place`], with all options.
    ///
    /// # Errors
    /// The same.
    pub fn in_place_with(
        &self,
        takeover: &TakeOver,
        choice: &MemberChoice,
        recovered: Option<RecoveredSource<'_>>,
        extras: Extras<'_>,
    ) -> Result<(Restored, Option<PathBuf>), RestoreError> {
        let (member, new) =
            (self.data_dir.join(layout::MEMBER), self.data_dir.join(layout::STAGED));
        if takeover.holds_etcd() {
            return Err(RestoreError::Etcd(member));
        }
        let owner = owner(&member).map_err(failed("stat", &member))?;
        let existed = self.data_dir.exists();
        // While this directory exists, `begin` locks out other processes.
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&new)
            .map_err(failed("create", &new))?;
        let restored = match takeover.begin() {
            // Another process holds the lock and uses the same directory.
            Err(error) => Err(error.into()),
            Ok(()) => {
                let had_data = member.exists();
                let restored = self.build(
                    &member,
                    &new,
                    (if existed { &new } else { &self.data_dir }, owner),
                    choice,
                    recovered,
                    extras,
                );
                // If the old data was already moved, the backup is all that a start would find:
                // keep it.
                if restored.is_err() && (member.exists() || !had_data) {
                    layout::remove_tree(&new)?;
                }
                restored
            }
        };
        if restored.is_err() {
            // Removes empty directories only.
            let _ = fs::remove_dir(&new);
            let _ = if existed { Ok(()) } else { fs::remove_dir(&self.data_dir) };
        }
        restored
    }

    /// `created` is the newly created path and its intended owner.
    fn build(
        &self,
        member: &Path,
        new: &Path,
        created: (&Path, (u32, u32)),
        choice: &MemberChoice,
        recovered: Option<RecoveredSource<'_>>,
        extras: Extras<'_>,
    ) -> Result<(Restored, Option<PathBuf>), RestoreError> {
        // Held to the end, so that no member starts on the data being replaced.
        let lock_existing = || if member.is_dir() { lock(member).map(Some) } else { Ok(None) };
        let locked = lock_existing()?;
        self.check_member_name(member)?;
        let source = self.read(recovered)?;
        let local_revision = compare_revision(choice.local.revision, &source)?;
        let stored = choice.identity(
            &self.flags(),
            &self.token,
            &source.contents()?.image,
            matches!(&source, Source::File(database) if database.is_from_etcd()),
            local_revision,
        )?;
        // Discard the leftovers of an interrupted restore.
        layout::remove_tree(new)?;
        let restored = self.fill(new, &source, &stored, extras)?;
        layout::give_to(created.0, created.1)?;
        // A member without data may have started meanwhile and created its directory.
        let _newcomer = if locked.is_none() { lock_existing()? } else { None };
        let move_aside = || layout::move_aside(&self.data_dir, Aside::BeforeRestore);
        let aside = member.exists().then(move_aside).transpose()?;
        if let Err(error) = fs::rename(new, member) {
            if let Some(aside) = &aside {
                fs::rename(aside, member).map_err(failed("rename", aside))?;
            }
            return Err(failed("rename", new)(error));
        }
        // The backup is in place, so this is only a warning.
        if let Err(error) = sync_directory(&self.data_dir) {
            let path = self.data_dir.display();
            tracing::warn!(%error, %path, "directory fsync failed: the backup is in place, but a machine crash may bring \
                 the old data back; run sync");
        }
        Ok((restored, aside))
    }

    /// Rejects another member's data dir: with forgotten flags the result would be a single-member
    /// cluster under another name. If the identity is unreadable, the flags are trusted.
    fn check_member_name(&self, member: &Path) -> Result<(), RestoreError> {
        let Ok(Some(stored)) = identity::load(member) else { return Ok(()) };
        let own = stored.founders.into_iter().find(|founder| founder.id == stored.member_id);
        match own.filter(|own| !own.name.is_empty() && own.name != self.name) {
            Some(own) => Err(RestoreError::AnotherMembers {
                path: member.into(),
                theirs: own.name,
                ours: self.name.clone(),
            }),
            None => Ok(()),
        }
    }
}

/// Compares `revision` with the backup's newest one.
fn compare_revision(revision: i64, backup: &Source<'_>) -> Result<Ordering, RestoreError> {
    let ends_by = |last: i64| backup.has_revisions_left(REVISION_MAX.saturating_sub(last));
    Ok(if !ends_by(revision)? {
        Ordering::Less
    } else if revision > 1 && ends_by(revision - 1)? {
        Ordering::Greater
    } else {
        Ordering::Equal
    })
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |error| RestoreError::Io { action, path, error }
}

/// Returns the owner and group of a path, or of its nearest existing ancestor. The restore may run
/// as root, but the member does not.
fn owner(path: &Path) -> io::Result<(u32, u32)> {
    let path = std::path::absolute(path)?;
    let metadata = path.ancestors().find_map(|above| fs::metadata(above).ok());
    metadata
        .map(|metadata| (metadata.uid(), metadata.gid()))
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

impl From<LayoutError> for RestoreError {
    fn from(LayoutError { action, path, error }: LayoutError) -> Self {
        Self::Io { action, path, error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_data_is_never_overwritten() {
        let directory = tempfile::tempdir().expect("a directory");
        for expected in
            ["member.before-restore", "member.before-restore.2", "member.before-restore.3"]
        {
            fs::create_dir(directory.path().join("member")).expect("it is free");
            let aside = layout::move_aside(directory.path(), Aside::BeforeRestore);
            assert_eq!(aside.expect("it moves"), directory.path().join(expected));
        }
    }

    #[test]
    fn new_files_get_the_owner_of_the_nearest_ancestor() {
        let directory = tempfile::tempdir().expect("a directory");
        let metadata = fs::metadata(directory.path()).expect("it is there");
        let found = owner(&directory.path().join("data/member")).expect("it has an owner");
        assert_eq!(found, (metadata.uid(), metadata.gid()));
        fs::create_dir_all(directory.path().join("data/member")).expect("it is new");
        layout::give_to(&directory.path().join("data"), found).expect("the owner is unchanged");
    }
}
