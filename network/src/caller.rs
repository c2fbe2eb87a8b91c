//! Peer identity header: one ASCII metadata entry on every peer RPC that identifies the caller and
//! the intended target.
//!
//! A wiped member has lost its votes and the entries it acknowledged. So the header has the
//! caller's data dir id and the one that it expects of the target, and either side can detect a
//! wipe.
//!
//! Ids and log positions are only valid within one cluster incarnation (see `membership`), so the
//! header has that too. Older releases omit the last fields.

use rusd_storage::cluster::Origin;
use rusd_storage::command::MemberRecord;
use rusd_storage::types::LogPosition;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

/// The metadata key.
pub const KEY: &str = "rusd-peer";

/// The caller's identity and its view of the membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Cluster id.
    pub cluster_id: u64,
    /// Member id.
    pub member_id: u64,
    /// Random id of its data dir.
    pub data_dir_id: u64,
    /// Id of the target member; 0 means any member.
    pub target_id: u64,
    /// The data dir id that the target has published; 0 if unknown.
    pub target_data_dir_id: u64,
    /// The newest peer protocol version that the caller supports.
    pub version: u32,
    /// The oldest peer protocol version that the caller supports.
    pub oldest_version: u32,
    /// Log position of the membership that the caller has applied.
    pub membership: Option<LogPosition>,
    /// The origin of its state. Older releases omit it.
    pub origin: Origin,
    /// Its incarnation id; 0 if unknown.
    pub incarnation: u64,
    /// Whether it has a leader. Older releases send their number of voters here, and yield to a
    /// larger one.
    pub is_serving: bool,
    /// The data dir ids that it has on record for the members.
    pub bindings: DataDirBindings,
}

/// The published data dir ids of the first members. Each number packs the low halves of a member id
/// and of its data dir id; 0 is unused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataDirBindings([u64; 7]);

impl DataDirBindings {
    /// The bindings of `members`. Seven is the largest cluster size that etcd recommends.
    pub fn of(members: &[MemberRecord]) -> Self {
        let mut bound = members
            .iter()
            .filter(|member| member.data_dir_id != 0)
            .map(|member| member.id << 32 | member.data_dir_id & 0xffff_ffff);
        Self(std::array::from_fn(|_| bound.next().unwrap_or(0)))
    }

    /// Whether the two bind the same member to different data dirs, which two states of one log
    /// never do.
    pub fn contradict(&self, other: &Self) -> bool {
        self.0.iter().any(|own| {
            *own != 0
                && other
                    .0
                    .iter()
                    .any(|theirs| *theirs != 0 && own >> 32 == theirs >> 32 && own != theirs)
        })
    }
}

/// Parses only the caller's member id from the request headers.
pub fn member_id(headers: &HeaderMap) -> Option<u64> {
    u64::from_str_radix(headers.get(KEY)?.to_str().ok()?.split('-').nth(1)?, 16).ok()
}

impl Caller {
    /// Encodes the header: hexadecimal fields joined by `-`.
    pub fn to_value(&self) -> MetadataValue<Ascii> {
        let (known, position) =
            (u8::from(self.membership.is_some()), self.membership.unwrap_or_default());
        let mut text = format!(
            "{:x}-{:x}-{:x}-{:x}-{:x}-{known}-{:x}-{:x}-{:x}-{:x}-{:x}-{:x}-{:x}",
            self.cluster_id,
            self.member_id,
            self.data_dir_id,
            self.target_id,
            self.version,
            position.term,
            position.index,
            self.target_data_dir_id,
            self.oldest_version,
            self.origin.number(),
            self.incarnation,
            u8::from(self.is_serving)
        );
        text.extend(
            self.bindings
                .0
                .iter()
                .take_while(|bound| **bound != 0)
                .map(|bound| format!("-{bound:x}")),
        );
        MetadataValue::try_from(text).expect("hexadecimal digits are ASCII")
    }

    /// Decodes the header; `None` if it is missing or malformed.
    pub fn from_metadata(metadata: &MetadataMap) -> Option<Self> {
        let text = metadata.get(KEY)?.to_str().ok()?;
        let mut fields = text.split('-').map(|field| u64::from_str_radix(field, 16).ok());
        let mut next = || fields.next().flatten();
        let (cluster_id, member_id, data_dir_id, target_id) = (next()?, next()?, next()?, next()?);
        let version = u32::try_from(next()?).ok()?;
        let known = next()? == 1;
        let position = LogPosition { term: next()?, index: next()? };
        let (target_data_dir_id, oldest_version) = (next()?, u32::try_from(next()?).ok()?);
        let origin = next().map_or(Origin::NONE, Origin::from_number);
        let incarnation = next().unwrap_or(0);
        let is_serving = next().is_some_and(|voters| voters > 0);
        let bindings = DataDirBindings(std::array::from_fn(|_| next().unwrap_or(0)));
        let membership = known.then_some(position);
        Some(Self {
            cluster_id,
            member_id,
            data_dir_id,
            target_id,
            target_data_dir_id,
            version,
            oldest_version,
            membership,
            origin,
            incarnation,
            is_serving,
            bindings,
        })
    }

    /// Whether the two have a protocol version in common.
    pub fn is_compatible_with(&self, other: &Self) -> bool {
        self.oldest_version.max(other.oldest_version) <= self.version.min(other.version)
    }

    /// Creates a caller with this release's protocol versions and no target.
    pub fn new(cluster_id: u64, member_id: u64, data_dir_id: u64) -> Self {
        let (oldest_version, version) = crate::protocol();
        let (target_id, target_data_dir_id, membership, origin) = (0, 0, None, Origin::NONE);
        Self {
            cluster_id,
            member_id,
            data_dir_id,
            target_id,
            target_data_dir_id,
            version,
            oldest_version,
            membership,
            origin,
            incarnation: 0,
            is_serving: false,
            bindings: DataDirBindings::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_survives_the_wire() {
        for membership in [None, Some(LogPosition { term: 3, index: 0 })] {
            let legacy = Caller {
                membership,
                target_id: 7,
                target_data_dir_id: 70,
                ..Caller::new(u64::MAX, 2, 9)
            };
            let caller = Caller {
                origin: Origin::of_snapshot(u64::MAX),
                incarnation: 5,
                is_serving: true,
                bindings: DataDirBindings([9, 8, 0, 0, 0, 0, 0]),
                ..legacy
            };
            let mut metadata = MetadataMap::new();
            metadata.insert(KEY, caller.to_value());
            assert_eq!(Caller::from_metadata(&metadata), Some(caller));
            assert_eq!(member_id(&metadata.into_headers()), Some(2));
            // An older release's header ends before the origin.
            let text = caller
                .to_value()
                .to_str()
                .expect("ASCII")
                .rsplitn(6, '-')
                .last()
                .expect("fields")
                .to_owned();
            let mut metadata = MetadataMap::new();
            metadata.insert(KEY, MetadataValue::try_from(text).expect("ASCII"));
            assert_eq!(Caller::from_metadata(&metadata), Some(legacy));
        }
    }

    #[test]
    fn versions_overlap_or_not() {
        let with_versions =
            |oldest_version, version| Caller { oldest_version, version, ..Caller::new(1, 2, 3) };
        assert!(
            with_versions(1, 1).is_compatible_with(&with_versions(1, 2))
                && with_versions(1, 2).is_compatible_with(&with_versions(2, 3))
        );
        assert!(
            !with_versions(1, 1).is_compatible_with(&with_versions(2, 3))
                && !with_versions(2, 3).is_compatible_with(&with_versions(1, 1))
        );
    }

    #[test]
    fn garbage_is_no_caller() {
        for text in
            ["", "-", "1-2-3", "x-y-z-a-b-c-d-e", "1-2-3-4-5-1-0-0", "1-2-3-4-ffffffffff-1-0-0-0-1"]
        {
            let mut metadata = MetadataMap::new();
            metadata.insert(KEY, MetadataValue::try_from(text).expect("ASCII"));
            assert_eq!(Caller::from_metadata(&metadata), None, "{text}");
        }
    }
}
