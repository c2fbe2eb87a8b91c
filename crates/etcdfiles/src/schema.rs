//! Schema of etcd's backend: bucket and key names, and the encodings other than protobuf and JSON.
//!
//! Every database that etcd has opened contains all of [`BUCKETS`].

/// All buckets, sorted by name as in the database.
pub const BUCKETS: [&[u8]; 10] =
    [ALARM, AUTH, AUTH_ROLES, AUTH_USERS, CLUSTER, KEY, LEASE, MEMBERS, MEMBERS_REMOVED, META];

/// All revisions of all keys: [`Revision`] to `mvccpb.KeyValue`. A tombstone has only the key set.
pub const KEY: &[u8] = b"key";
/// Database metadata. Its keys are listed below.
pub const META: &[u8] = b"meta";
/// Leases: the id as eight bytes, big-endian, and `leasepb.Lease`. Negative ids come last.
pub const LEASE: &[u8] = b"lease";
/// Raised alarms: `etcdserverpb.AlarmMember` is the key, the value is empty.
pub const ALARM: &[u8] = b"alarm";
/// Whether authentication is enabled, and the auth revision.
pub const AUTH: &[u8] = b"auth";
/// Users: the name and `authpb.User`, with the password as a bcrypt hash.
pub const AUTH_USERS: &[u8] = b"authUsers";
/// Roles: the name and `authpb.Role`.
pub const AUTH_ROLES: &[u8] = b"authRoles";
/// Cluster-wide settings: version and downgrade.
pub const CLUSTER: &[u8] = b"cluster";
/// Members: the id in hexadecimal without leading zeros, and JSON.
pub const MEMBERS: &[u8] = b"members";
/// Removed members, which may never rejoin: the id as in [`MEMBERS`], and the string `removed`.
pub const MEMBERS_REMOVED: &[u8] = b"members_removed";

/// In [`META`]: the index of the last entry that was applied, as a [`number`].
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// In [`META`]: the term of that entry, as a [`number`]. Missing before 3.5.
pub const TERM: &[u8] = b"term";
/// In [`META`]: voters and learners as JSON. Missing before 3.5, and never read.
pub const CONF_STATE: &[u8] = b"confState";
/// In [`META`]: the [`Revision`] of the last scheduled compaction.
pub const SCHEDULED_COMPACT_REVISION: &[u8] = b"scheduledCompactRev";
/// In [`META`]: the [`Revision`] of the last finished compaction. etcd resumes a later scheduled
/// one.
pub const FINISHED_COMPACT_REVISION: &[u8] = b"finishedCompactRev";
/// In [`META`]: rusd's compacted key ranges. etcd ignores this key.
pub const COMPACTED_RANGES: &[u8] = b"compactedRangesOfRusd";
/// In [`META`]: the storage version, such as `3.7.0`. Missing before 3.6.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// In [`AUTH`]: one byte, 1 if auth is on.
pub const AUTH_ENABLED: &[u8] = b"authEnabled";
/// In [`AUTH`]: the auth revision, as a [`number`].
pub const AUTH_REVISION: &[u8] = b"authRevision";
/// In [`CLUSTER`]: the cluster version, such as `3.7.0`.
pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
/// In [`CLUSTER`]: a downgrade in progress, as JSON.
pub const DOWNGRADE: &[u8] = b"downgrade";

/// Reads a number as etcd stores it outside of messages: eight bytes, big-endian. Any other length
/// is `None`.
pub fn number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

/// The key of a record in [`KEY`]. Byte order equals revision order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision {
    /// The revision of the store.
    pub main: i64,
    /// Index of the change within the revision, from 0.
    pub sub: i64,
    /// Whether the record deletes its key.
    pub is_tombstone: bool,
}

/// Length of an encoded revision; a tombstone has one more byte.
const REVISION_BYTES: usize = 17;

impl Revision {
    /// Decodes a key of the bucket or a compact revision. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let is_tombstone = match bytes.get(REVISION_BYTES..)? {
            b"" => false,
            b"t" => true,
            _ => return None,
        };
        let part = |at: usize| number(&bytes[at..at + 8]).and_then(|part| i64::try_from(part).ok());
        (bytes[8] == b'_').then_some(Self { main: part(0)?, sub: part(9)?, is_tombstone })
    }

    /// Encodes the key. Neither number may be negative.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(REVISION_BYTES + 1);
        bytes.extend_from_slice(&self.main.to_be_bytes());
        bytes.push(b'_');
        bytes.extend_from_slice(&self.sub.to_be_bytes());
        bytes.extend(self.is_tombstone.then_some(b't'));
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_are_read_as_they_are_written() {
        for revision in [(2, 0, false), (3, 7, true), (i64::MAX, i64::MAX, false)] {
            let revision = Revision { main: revision.0, sub: revision.1, is_tombstone: revision.2 };
            assert_eq!(Revision::decode(&revision.encode()), Some(revision));
        }
        let whole = Revision { main: 2, sub: 0, is_tombstone: true }.encode();
        assert_eq!(whole, b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0t");
        for length in 0..17 {
            assert_eq!(Revision::decode(&whole[..length]), None, "{length} bytes");
        }
        for wrong in [
            &b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0x"[..],
            b"\0\0\0\0\0\0\0\x02-\0\0\0\0\0\0\0\0",
            b"\xff\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0",
        ] {
            assert_eq!(Revision::decode(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn buckets_are_in_order() {
        assert!(BUCKETS.is_sorted());
    }
}
