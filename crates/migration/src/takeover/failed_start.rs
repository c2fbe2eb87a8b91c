//! Cleanup after a failed first start of etcd, which leaves `member/snap`, perhaps with an empty
//! database, and no WAL. Startup then proceeds as with an empty data dir.

use super::TakeOverError;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_etcdfiles::schema;
use rusd_etcdfiles::wal;
use rusd_snapshot::contents::{self, ContentsError};
use std::path::Path;

/// Removes such a directory. Anything that might hold data is kept.
///
/// # Errors
/// The disk fails.
pub fn clear(member: &Path, wal: &Path) -> Result<(), TakeOverError> {
    let snap = member.join("snap");
    let failed = |action| {
        let path = snap.clone();
        move |error| TakeOverError::Io { action, path, error }
    };
    if !snap.is_dir() || wal::exists(wal).map_err(failed("look for the WAL next to"))? {
        return Ok(());
    }
    let names =
        std::fs::read_dir(&snap).map_err(failed("list"))?.flatten().map(|entry| entry.file_name());
    // `db.tmp.*` is left by an unfinished defragmentation.
    if !names.into_iter().all(|name| name == "db" || name.to_string_lossy().starts_with("db.tmp."))
    {
        return Ok(());
    }
    // Hold the lock until the directory is gone, so that etcd can't start on it meanwhile.
    let _lock = match Database::open(&snap.join("db"), Lock::Exclusive) {
        Ok(database) if is_empty_database(&database).unwrap_or(false) => Some(database),
        Err(ReadError::Io(error)) if error.kind() == std::io::ErrorKind::NotFound => None,
        _ => return Ok(()),
    };
    tracing::info!(path = %snap.display(), "removing the empty leftovers of a failed first start of etcd");
    std::fs::remove_dir_all(&snap).map_err(failed("remove"))
}

fn is_empty_database(database: &Database) -> Result<bool, ContentsError> {
    if database.buckets().next().is_none() {
        return Ok(true);
    }
    let contents = contents::read(database)?;
    let has_keys =
        database.bucket(schema::KEY)?.is_some_and(|keys| keys.records().next().is_some());
    Ok(contents.consistent_index == 0 && contents.image.members.is_empty() && !has_keys)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_etcdfiles::bolt::write::{Plan, Writer};
    use std::fs;

    /// A bucket's name, and its only element if it has one.
    type Bucket<'b> = (&'b [u8], Option<&'b [u8]>);

    fn database(path: &Path, buckets: &[Bucket<'_>]) {
        let mut plan = Plan::new();
        for (name, element) in buckets {
            plan.bucket(name).expect("in order");
            element.iter().for_each(|key| plan.element(key, 8).expect("in order"));
        }
        let mut writer =
            Writer::new(plan.finish().expect("it fits"), fs::File::create(path).expect("a file"))
                .expect("written");
        for (name, element) in buckets {
            writer.bucket(name).expect("as planned");
            element
                .iter()
                .for_each(|key| writer.element(key, &7u64.to_be_bytes()).expect("as planned"));
        }
        writer.finish().expect("written");
    }

    #[test]
    fn only_empty_leftovers_are_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let (member, snap, wal) = (
            directory.path().join("member"),
            directory.path().join("member/snap"),
            directory.path().join("member/wal"),
        );
        let is_removed = || {
            clear(&member, &wal).expect("a healthy disk");
            !snap.exists()
        };
        assert!(is_removed(), "there is nothing at all");
        let create_leftover = |buckets: Option<&[Bucket<'_>]>| {
            let _ = fs::remove_dir_all(&member);
            fs::create_dir_all(&snap).expect("made");
            buckets.into_iter().for_each(|buckets| database(&snap.join("db"), buckets));
        };
        create_leftover(None);
        assert!(is_removed(), "only the directory");
        create_leftover(Some(&[(schema::META, None)]));
        assert!(is_removed(), "a database without anything");
        create_leftover(Some(&[(schema::META, Some(schema::CONSISTENT_INDEX))]));
        assert!(!is_removed(), "it has applied entries");
        create_leftover(Some(&[(schema::KEY, Some(&[0; 17])), (schema::META, None)]));
        assert!(!is_removed(), "it has keys");
        create_leftover(Some(&[(schema::META, None)]));
        fs::write(snap.join("0000000000000001-0000000000000001.snap"), "").expect("written");
        assert!(!is_removed(), "it has taken a snapshot");
        create_leftover(Some(&[(schema::META, None)]));
        fs::create_dir(&wal).expect("made");
        fs::write(wal.join("0000000000000000-0000000000000000.wal"), "").expect("written");
        assert!(!is_removed(), "it has a log");
        fs::remove_dir_all(&snap).expect("it was left");
        fs::write(&snap, "This directory belongs to a rusd.").expect("written");
        clear(&member, &wal).expect("a healthy disk");
        assert!(snap.is_file());
    }
}
