//! Backup fingerprint: keeps members that were restored from different backups out of one cluster.
//!
//! Two files are the same backup if they hold the same store at the same revision, whichever member
//! saved them and however far its compaction had progressed. So of the keys only the newest
//! revision and its puts are hashed: the log determines both. A data dir restored by `etcdutl` has
//! the same fingerprint as the file, so members may be restored with either tool.
//!
//! Leases, users, alarms, limits and compactions change without a new revision. Writes are
//! validated against them, so members that differ there would apply the same log differently. They
//! are hashed, too.

use super::contents::{self, ContentsError};
use super::import;
use prost::Message;
use rusd_etcdfiles::bolt::read::Database;
use rusd_storage::Record;
use rusd_storage::cluster::Origin;
use rusd_storage::command::state::{Image, Lease};
use sha1::{Digest, Sha1};

/// Returns the origin of members that continue from `revision`, the newest in this database, with
/// the state of `image` (ignoring its members).
///
/// # Errors
/// The database is corrupt.
pub fn origin(database: &Database, revision: i64, image: &Image) -> Result<Origin, ContentsError> {
    of(revision, contents::records_from(database, revision)?, image)
}

/// Returns the origin of members restored with a bump to `revision`, which holds only a
/// placeholder.
pub fn origin_after_jump(revision: i64, image: &Image) -> Origin {
    of(revision, [Ok(import::placeholder_record(revision))].into_iter(), image)
        .expect("the placeholder record is valid")
}

/// Returns the origin of members that continue from `start` with the keys of a continuous backup at
/// `revision`. All points of a backup have the same rounded `start`, so it does not identify one.
pub fn origin_of_point(timeline: u64, revision: i64, start: i64, image: &Image) -> Origin {
    let numbers = [timeline.to_be_bytes(), revision.to_be_bytes(), start.to_be_bytes()];
    finish(Sha1::new_with_prefix(numbers.as_flattened()), image)
}

/// Like [`origin`], with the records from `revision` on.
fn of(
    revision: i64,
    newest: impl Iterator<Item = Result<Record, ContentsError>>,
    image: &Image,
) -> Result<Origin, ContentsError> {
    let mut hash = Sha1::new();
    hash.update(revision.to_be_bytes());
    for record in newest {
        let record = record?;
        // Compaction removes tombstones at different times on different members.
        if !record.tombstone {
            hash.update((record.kv.key.len() as u64).to_be_bytes());
            hash.update(&record.kv.key);
            hash.update(&record.kv.value);
        }
    }
    Ok(finish(hash, image))
}

fn finish(mut hash: Sha1, image: &Image) -> Origin {
    hash.update(validation_state(image));
    let digest = hash.finalize();
    Origin::of_snapshot(u64::from_be_bytes(digest[..8].try_into().expect("SHA-1 has 20 bytes")))
}

/// Encodes the state that decides whether an entry is rejected; empty if there is none.
fn validation_state(image: &Image) -> Vec<u8> {
    // The remaining TTL matters only to the leader's timers.
    let leases =
        image.leases.iter().map(|lease| Lease { remaining_ttl_secs: 0, ..*lease }).collect();
    let (alarms, auth, compact_revision) =
        (image.alarms.clone(), image.auth.clone(), image.compact_revision.max(0));
    let (limits, compacted_ranges) = (image.limits.clone(), image.compacted_ranges.clone());
    Image { leases, alarms, auth, compact_revision, limits, compacted_ranges, ..Image::default() }
        .encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_storage::command::state::{AlarmMember, Auth};

    #[test]
    fn different_validation_state_gives_different_origins() {
        let lease =
            |id, remaining_ttl_secs| Lease { id, ttl_secs: 60, remaining_ttl_secs, granted: 0 };
        let with = |image: Image| origin_after_jump(1000, &image);
        let all = [
            with(Image { compact_revision: -1, ..Image::default() }),
            with(Image { leases: vec![lease(7, 0)], ..Image::default() }),
            with(Image { leases: vec![lease(8, 0)], ..Image::default() }),
            with(Image {
                alarms: vec![AlarmMember { member_id: 1, r#type: 1 }],
                ..Image::default()
            }),
            with(Image { auth: Some(Auth { revision: 2, ..Auth::default() }), ..Image::default() }),
            with(Image { compact_revision: 5, ..Image::default() }),
        ];
        for (position, one) in all.iter().enumerate() {
            assert!(all[..position].iter().all(|other| other != one), "{position}");
        }
        assert_eq!(
            with(Image { leases: vec![lease(7, 30)], ..Image::default() }),
            all[1],
            "the remaining TTL is ignored"
        );
        let members =
            Image { removed_members: vec![9], cluster_version: "3.7.0".into(), ..Image::default() };
        assert_eq!(with(members), all[0], "membership and version are ignored");
    }
}
