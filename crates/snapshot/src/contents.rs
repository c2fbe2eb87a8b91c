//! Decodes and validates etcd's bbolt buckets: the key records, and the non-key state that
//! `buckets.rs` encodes.

use super::buckets::StoredLease;
use bytes::Bytes;
use prost::Message;
use rusd_api::{authpb, etcdserverpb, mvccpb};
use rusd_config::names::{ETCD_VERSION, major_minor};
use rusd_etcdfiles::bolt::read::{Database, ReadError};
use rusd_etcdfiles::schema::{self, Revision};
use rusd_storage::command::state::{AlarmMember, Auth, Image, Lease, Role, User};
use rusd_storage::command::{MemberRecord, MemberRole, Permission};
use rusd_storage::{KeyValue, REVISION_MAX, Record, SUB_MAX};
use serde::Deserialize;

/// Why a database can't be imported.
#[derive(Debug, thiserror::Error)]
pub enum ContentsError {
    /// The file can't be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The database holds data that etcd can't have written.
    #[error("the bucket {bucket} of the database is damaged: {what}")]
    Damaged {
        /// The name of the bucket.
        bucket: String,
        /// What is wrong with it.
        what: &'static str,
    },
    /// A mandatory bucket is missing.
    #[error("not an etcd database: bucket {0} is missing")]
    Missing(String),
    /// The database is from a newer etcd, whose format may differ.
    #[error(
        "unsupported database version: written by etcd {0}, but this rusd implements etcd \
         {ETCD_VERSION}; use a newer rusd"
    )]
    Newer(String),
    /// Too few revisions are left for the unapplied log entries or for further writes.
    #[error(
        "revision space nearly exhausted in this database, and each write needs a revision. \
         Copy its keys to a new cluster"
    )]
    NoRevisionLeft,
}

/// The non-key state of a database.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// Leases, alarms, users and so on. The members are those of the source cluster.
    pub image: Image,
    /// Index of the last applied entry, in etcd's numbering.
    pub consistent_index: u64,
    /// The term of that entry; 0 before 3.5.
    pub term: u64,
    /// `storageVersion`; empty before 3.6.
    pub storage_version: String,
}

/// A member in etcd's JSON format.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct MemberJson {
    /// The member id.
    pub id: u64,
    /// The advertised peer URLs.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    /// Whether it is a learner.
    #[serde(rename = "isLearner")]
    pub is_learner: bool,
    /// Only rusd writes this. etcd takes such a member for a voter.
    #[serde(rename = "isPendingVoter")]
    pub is_pending_voter: bool,
    /// Only rusd writes this. In a snapshot of release 0.5.0 a standby is a learner.
    #[serde(rename = "isStandby")]
    pub is_standby: bool,
    /// The member's name; empty until it has started.
    pub name: String,
    /// The advertised client URLs; empty until it has started.
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
}

/// A downgrade in etcd's JSON format.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DowngradeJson {
    #[serde(rename = "target-version")]
    target: String,
    enabled: bool,
}

impl From<MemberJson> for MemberRecord {
    fn from(member: MemberJson) -> Self {
        let is_pending = member.is_pending_voter;
        let role =
            MemberRole::from_flags(member.is_learner || is_pending, is_pending, member.is_standby);
        let MemberJson { id, mut peer_urls, name, client_urls, .. } = member;
        peer_urls.sort();
        Self { id, name, peer_urls, client_urls, ..Self::default() }.with_role(role)
    }
}

fn damaged(bucket: &[u8], what: &'static str) -> ContentsError {
    ContentsError::Damaged { bucket: String::from_utf8_lossy(bucket).into_owned(), what }
}

/// Reads everything but the keys. Versions are checked first, so a newer format is never parsed.
pub fn read(database: &Database) -> Result<Contents, ContentsError> {
    let meta = |key| -> Result<Option<Bytes>, ContentsError> { value(database, schema::META, key) };
    if database.bucket(schema::META)?.is_none() {
        return Err(ContentsError::Missing("meta".into()));
    }
    let storage_version = version(meta(schema::STORAGE_VERSION)?, schema::META)?;
    let cluster_version =
        version(value(database, schema::CLUSTER, schema::CLUSTER_VERSION)?, schema::CLUSTER)?;
    let number = |key| -> Result<u64, ContentsError> {
        let number = meta(key)?.map(|bytes| {
            decode_counter(&bytes).ok_or(damaged(schema::META, "counter out of range"))
        });
        Ok(number.transpose()?.unwrap_or(0))
    };
    let ranges = Image::decode(meta(schema::COMPACTED_RANGES)?.unwrap_or_default());
    let ranges = ranges.map_err(|_| damaged(schema::META, "invalid compacted ranges"))?;
    let image = Image {
        compacted_ranges: ranges.compacted_ranges,
        members: members(database)?,
        removed_members: removed_members(database)?,
        cluster_version,
        leases: leases(database)?,
        alarms: alarms(database)?,
        compact_revision: compact_revision(database)?,
        auth: auth(database)?,
        downgrade: downgrade(database)?,
        ..Image::default()
    };
    Ok(Contents {
        image,
        consistent_index: number(schema::CONSISTENT_INDEX)?,
        term: number(schema::TERM)?,
        storage_version,
    })
}

/// Returns the compact revision; -1 if never compacted. A scheduled compaction counts like a
/// finished one.
fn compact_revision(database: &Database) -> Result<i64, ContentsError> {
    let revision = |key| -> Result<i64, ContentsError> {
        let found = value(database, schema::META, key)?;
        let found = found.map(|bytes| {
            Revision::decode(&bytes).ok_or(damaged(schema::META, "invalid compact revision"))
        });
        Ok(found.transpose()?.map_or(-1, |revision| revision.main))
    };
    Ok(revision(schema::SCHEDULED_COMPACT_REVISION)?
        .max(revision(schema::FINISHED_COMPACT_REVISION)?))
}

/// Returns whether `revisions` more revisions fit below `REVISION_MAX`. Costs a single seek.
pub fn has_revisions_left(database: &Database, revisions: i64) -> Result<bool, ContentsError> {
    let last = REVISION_MAX.saturating_sub(revisions);
    if last < 0 || compact_revision(database)? > last {
        return Ok(false);
    }
    Ok(records_from(database, last + 1)?.next().transpose()?.is_none())
}

/// Returns all records in revision order.
pub fn records(
    database: &Database,
) -> Result<impl Iterator<Item = Result<Record, ContentsError>> + use<>, ContentsError> {
    records_from(database, 0)
}

/// Returns the records from `revision` on, without reading earlier ones.
pub fn records_from(
    database: &Database,
    revision: i64,
) -> Result<impl Iterator<Item = Result<Record, ContentsError>> + use<>, ContentsError> {
    let bucket = database.bucket(schema::KEY)?.ok_or(ContentsError::Missing("key".into()))?;
    let first = Revision { main: revision, sub: 0, is_tombstone: false }.encode();
    Ok(bucket.records_from(&first).map(|element| {
        let (key, value) = element?;
        decode(&key, value)
    }))
}

/// Decodes an element of the bucket `key`.
pub fn decode(key: &[u8], value: Bytes) -> Result<Record, ContentsError> {
    let revision =
        Revision::decode(key).ok_or(damaged(schema::KEY, "key is not a valid revision"))?;
    let kv = mvccpb::KeyValue::decode(value)
        .map_err(|_| damaged(schema::KEY, "a value can't be decoded"))?;
    record(revision, kv)
}

/// Returns a function that re-reads a previously seen put by its revision.
pub fn put_reader(
    database: &Database,
) -> Result<impl Fn(rusd_storage::Revision) -> Result<Record, ContentsError> + use<>, ContentsError>
{
    let bucket = database.bucket(schema::KEY)?.ok_or(ContentsError::Missing("key".into()))?;
    Ok(move |at: rusd_storage::Revision| {
        let key = Revision { main: at.main, sub: at.sub, is_tombstone: false }.encode();
        let value = bucket
            .get(&key)?
            .ok_or(damaged(schema::KEY, "a record disappeared between two reads"))?;
        decode(&key, value)
    })
}

/// Converts an element to a record. `etcdutl snapshot restore --bump-revision` leaves an empty put
/// as a placeholder for the revision. In snapshots of early builds its `mod_revision` is set, too.
fn record(at: Revision, kv: mvccpb::KeyValue) -> Result<Record, ContentsError> {
    let is_empty_kv = |kv: &mvccpb::KeyValue| {
        mvccpb::KeyValue { mod_revision: 0, ..kv.clone() } == mvccpb::KeyValue::default()
    };
    let is_placeholder = kv.key.is_empty() && !at.is_tombstone && is_empty_kv(&kv);
    if !is_placeholder && kv.key.is_empty()
        || !is_placeholder && !at.is_tombstone && kv.mod_revision != at.main
    {
        return Err(damaged(schema::KEY, "a value's revision does not match its key"));
    }
    if at.main < 1 || at.sub > SUB_MAX || kv.version > i64::MAX / 2 {
        return Err(damaged(schema::KEY, "revision or version out of range"));
    }
    let mod_revision = if at.is_tombstone { at.main } else { kv.mod_revision };
    let kv = KeyValue {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision,
        mod_revision,
        version: kv.version,
        lease: kv.lease,
    };
    Ok(Record {
        revision: rusd_storage::Revision::new(at.main, at.sub),
        tombstone: at.is_tombstone,
        kv,
    })
}

/// Decodes a counter: index, term or auth revision. Counting continues from it, so a value near the
/// maximum is treated as corruption.
fn decode_counter(bytes: &[u8]) -> Option<u64> {
    schema::number(bytes).filter(|number| *number <= u64::MAX / 2)
}

fn value(database: &Database, bucket: &[u8], key: &[u8]) -> Result<Option<Bytes>, ContentsError> {
    Ok(match database.bucket(bucket)? {
        Some(bucket) => bucket.get(key)?,
        None => None,
    })
}

/// Decodes each element of a bucket. A missing bucket (older releases) counts as empty.
fn decode_bucket<T>(
    database: &Database,
    bucket: &'static [u8],
    read: impl Fn(Bytes, Bytes) -> Result<T, &'static str>,
) -> Result<Vec<T>, ContentsError> {
    let Some(found) = database.bucket(bucket)? else { return Ok(Vec::new()) };
    let read = |element: Result<(Bytes, Bytes), ReadError>| {
        let (key, value) = element?;
        read(key, value).map_err(|what| damaged(bucket, what))
    };
    found.records().map(read).collect()
}

fn version(text: Option<Bytes>, bucket: &[u8]) -> Result<String, ContentsError> {
    let Some(text) = text else { return Ok(String::new()) };
    let text =
        std::str::from_utf8(&text).map_err(|_| damaged(bucket, "version is not valid UTF-8"))?;
    let found = major_minor(text).ok_or(damaged(bucket, "invalid version"))?;
    if Some(found) > major_minor(ETCD_VERSION) {
        return Err(ContentsError::Newer(text.into()));
    }
    Ok(text.into())
}

/// Reads the downgrade target version.
fn downgrade(database: &Database) -> Result<Option<String>, ContentsError> {
    let Some(json) = value(database, schema::CLUSTER, schema::DOWNGRADE)? else { return Ok(None) };
    let found: DowngradeJson = serde_json::from_slice(&json)
        .map_err(|_| damaged(schema::CLUSTER, "a downgrade can't be decoded"))?;
    if found.enabled && major_minor(&found.target).is_none() {
        return Err(damaged(schema::CLUSTER, "invalid downgrade target version"));
    }
    Ok(Some(if found.enabled { found.target } else { String::new() }))
}

fn members(database: &Database) -> Result<Vec<MemberRecord>, ContentsError> {
    decode_bucket(database, schema::MEMBERS, |key, value| {
        let member: MemberJson =
            serde_json::from_slice(&value).map_err(|_| "a member can't be decoded")?;
        if member_id(&key)? == member.id {
            Ok(member.into())
        } else {
            Err("a member's id does not match its key")
        }
    })
}

fn removed_members(database: &Database) -> Result<Vec<u64>, ContentsError> {
    decode_bucket(database, schema::MEMBERS_REMOVED, |key, _| member_id(&key))
}

fn member_id(key: &[u8]) -> Result<u64, &'static str> {
    std::str::from_utf8(key)
        .ok()
        .and_then(|text| u64::from_str_radix(text, 16).ok())
        .ok_or("invalid member id")
}

fn leases(database: &Database) -> Result<Vec<Lease>, ContentsError> {
    decode_bucket(database, schema::LEASE, |key, value| {
        let lease = StoredLease::decode(value).map_err(|_| "a lease can't be decoded")?;
        match key[..] == lease.id.to_be_bytes() {
            true => Ok(Lease {
                id: lease.id,
                ttl_secs: lease.ttl,
                remaining_ttl_secs: lease.remaining_ttl,
                granted: 0,
            }),
            false => Err("a lease's id does not match its key"),
        }
    })
}

fn alarms(database: &Database) -> Result<Vec<AlarmMember>, ContentsError> {
    decode_bucket(database, schema::ALARM, |key, _| {
        let alarm =
            etcdserverpb::AlarmMember::decode(key).map_err(|_| "an alarm can't be decoded")?;
        Ok(AlarmMember { member_id: alarm.member_id, r#type: alarm.alarm })
    })
}

/// Reads users and roles; `None` if auth was never modified, so that the image equals that of a
/// store without auth state.
fn auth(database: &Database) -> Result<Option<Auth>, ContentsError> {
    let revision = value(database, schema::AUTH, schema::AUTH_REVISION)?;
    let revision = revision.map(|bytes| {
        decode_counter(&bytes).ok_or(damaged(schema::AUTH, "auth revision out of range"))
    });
    let revision = revision.transpose()?.unwrap_or(0);
    let enabled =
        value(database, schema::AUTH, schema::AUTH_ENABLED)?.is_some_and(|byte| byte[..] == [1]);
    let roles = decode_bucket(database, schema::AUTH_ROLES, |_, value| {
        let role = authpb::Role::decode(value).map_err(|_| "a role can't be decoded")?;
        let permissions = role.key_permission.into_iter().map(permission).collect();
        Ok(Role { name: name(&role.name)?, permissions })
    })?;
    let users = decode_bucket(database, schema::AUTH_USERS, |_, value| {
        let user = authpb::User::decode(value).map_err(|_| "a user can't be decoded")?;
        let no_password = user.options.is_some_and(|options| options.no_password);
        Ok(User {
            name: name(&user.name)?,
            password_hash: user.password,
            no_password,
            roles: user.roles,
        })
    })?;
    Ok((revision > 1).then_some(Auth { enabled, revision, users, roles }))
}

fn name(bytes: &[u8]) -> Result<String, &'static str> {
    String::from_utf8(bytes.to_vec()).map_err(|_| "name is not valid UTF-8")
}

/// Converts a permission. The type numbers are etcd's. An unknown type is preserved and grants
/// nothing, as in etcd.
fn permission(given: authpb::Permission) -> Permission {
    Permission { kind: given.perm_type, key: given.key, range_end: given.range_end }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_etcdfiles::bolt::read::Lock;
    use rusd_etcdfiles::bolt::write::{Plan, Writer};

    fn at(main: i64, sub: i64, is_tombstone: bool) -> Revision {
        Revision { main, sub, is_tombstone }
    }

    /// A database with one record and an optional scheduled compaction.
    fn database(newest: i64, compacted: Option<i64>) -> (tempfile::NamedTempFile, Database) {
        let compacted = compacted.map(|revision| at(revision, 0, false).encode());
        let meta = compacted
            .iter()
            .map(|revision| (schema::SCHEDULED_COMPACT_REVISION.to_vec(), revision.clone()));
        let buckets = [
            (schema::KEY, vec![(at(newest, 0, false).encode(), Vec::new())]),
            (schema::META, meta.collect()),
        ];
        let mut plan = Plan::new();
        for (name, elements) in &buckets {
            plan.bucket(name).expect("in order");
            elements
                .iter()
                .for_each(|(key, value)| plan.element(key, value.len() as u64).expect("in order"));
        }
        let file = tempfile::NamedTempFile::new().expect("a file");
        let mut writer =
            Writer::new(plan.finish().expect("it fits"), file.reopen().expect("a file"))
                .expect("written");
        for (name, elements) in &buckets {
            writer.bucket(name).expect("as planned");
            elements
                .iter()
                .for_each(|(key, value)| writer.element(key, value).expect("as planned"));
        }
        writer.finish().expect("written");
        let database = Database::open(file.path(), Lock::Shared).expect("a database");
        (file, database)
    }

    #[test]
    fn remaining_revisions_are_counted_from_the_newest() {
        for (newest, compacted) in [(100, None), (7, Some(100))] {
            let (_file, database) = database(newest, compacted);
            for (revisions, are_left) in [
                (0, true),
                (REVISION_MAX - 100, true),
                (REVISION_MAX - 99, false),
                (i64::MAX, false),
            ] {
                assert_eq!(
                    has_revisions_left(&database, revisions).expect("readable"),
                    are_left,
                    "{newest}, {compacted:?}: {revisions}"
                );
            }
        }
        let (_file, last) = database(REVISION_MAX, None);
        assert!(
            has_revisions_left(&last, 0).expect("readable")
                && !has_revisions_left(&last, 1).expect("readable")
        );
        let (_file, beyond) = database(i64::MAX, None);
        assert!(!has_revisions_left(&beyond, 0).expect("readable"));
    }

    /// A newer etcd may have more types; here they grant nothing.
    #[test]
    fn unknown_permission_type_is_preserved() {
        for kind in [0, 1, 2, 3, -1] {
            let given =
                authpb::Permission { perm_type: kind, key: "k".into(), range_end: "l".into() };
            let taken = permission(given.clone());
            assert_eq!(
                (taken.kind, &taken.key[..], &taken.range_end[..]),
                (kind, &b"k"[..], &b"l"[..])
            );
            assert_eq!(super::super::buckets::stored_permission(&taken), given);
        }
    }

    #[test]
    fn impossible_counters_are_rejected() {
        let kv = |version| mvccpb::KeyValue {
            key: "k".into(),
            create_revision: 1,
            mod_revision: 9,
            version,
            ..Default::default()
        };
        let nothing = |mod_revision| mvccpb::KeyValue { mod_revision, ..Default::default() };
        for (at, kv) in [
            (at(9, SUB_MAX, false), kv(9)),
            (at(9, 0, false), nothing(0)),
            (at(9, 0, false), nothing(9)),
        ] {
            assert!(record(at, kv.clone()).is_ok(), "{at:?}: {kv:?}");
        }
        for (at, kv) in [
            (at(9, 0, false), kv(i64::MAX)),
            (at(9, SUB_MAX + 1, false), kv(1)),
            (at(8, 0, false), kv(1)),
            (at(0, 0, false), nothing(0)),
            (at(9, 0, false), mvccpb::KeyValue { value: "v".into(), ..Default::default() }),
            (at(9, 0, true), nothing(0)),
        ] {
            assert!(record(at, kv.clone()).is_err(), "{at:?}: {kv:?}");
        }
        assert_eq!(
            (decode_counter(&[0; 8]), decode_counter(&[0; 7]), decode_counter(&[0xff; 8])),
            (Some(0), None, None)
        );
    }
}
