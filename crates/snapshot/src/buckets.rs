//! Encodes the non-key state as etcd's bbolt buckets: leases, alarms, auth, members and metadata.

use prost::Message;
use rusd_api::{authpb, etcdserverpb};
use rusd_config::names::{ETCD_VERSION, major_minor};
use rusd_etcdfiles::schema::{self, Revision};
use rusd_storage::LogPosition;
use rusd_storage::command::state::{AlarmMember, Auth, Image, Lease, Role, User};
use rusd_storage::command::{MemberRecord, MemberRole, Permission};
use serde_json::json;

/// Callback that receives each key and value of one bucket.
pub type Put<'a, E> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), E>;

/// A lease as etcd stores it (`leasepb.Lease`).
#[derive(Clone, Copy, PartialEq, Message)]
pub struct StoredLease {
    /// The lease id, never 0.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted TTL in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The remaining TTL in seconds at the last checkpoint; 0 without one.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// What a snapshot file holds besides keys.
#[derive(Clone, Copy)]
pub struct StateSummary<'a> {
    /// Leases, users and so on.
    pub image: &'a Image,
    /// The last applied entry.
    pub applied: LogPosition,
    /// The last compaction that has removed its records; etcd finishes a later one when it starts.
    pub finished_compaction: i64,
}

/// Emits a bucket's elements in key order. The image must be sorted with [`order`]. Does not cover
/// the `key` bucket.
pub fn fill<E>(bucket: &[u8], state: StateSummary<'_>, put: Put<'_, E>) -> Result<(), E> {
    let image = state.image;
    match bucket {
        schema::ALARM => image.alarms.iter().try_for_each(|alarm| put(&alarm_key(alarm), &[])),
        schema::AUTH => image.auth.iter().try_for_each(|auth| {
            put(schema::AUTH_ENABLED, &[u8::from(auth.enabled)])?;
            put(schema::AUTH_REVISION, &auth.revision.to_be_bytes())
        }),
        schema::AUTH_ROLES => roles(image)
            .iter()
            .try_for_each(|role| put(role.name.as_bytes(), &stored_role(role).encode_to_vec())),
        schema::AUTH_USERS => users(image)
            .iter()
            .try_for_each(|user| put(user.name.as_bytes(), &stored_user(user).encode_to_vec())),
        schema::CLUSTER => {
            if !image.cluster_version.is_empty() {
                put(schema::CLUSTER_VERSION, image.cluster_version.as_bytes())?;
            }
            image
                .downgrade
                .iter()
                .try_for_each(|target| put(schema::DOWNGRADE, downgrade_json(target).as_bytes()))
        }
        schema::LEASE => image.leases.iter().try_for_each(|lease| {
            put(&lease.id.to_be_bytes(), &stored_lease(lease).encode_to_vec())
        }),
        schema::MEMBERS => image
            .members
            .iter()
            .try_for_each(|member| put(&member_key(member.id), member_json(member).as_bytes())),
        schema::MEMBERS_REMOVED => {
            image.removed_members.iter().try_for_each(|id| put(&member_key(*id), b"removed"))
        }
        schema::META => meta(state, put),
        _ => Ok(()),
    }
}

/// Sorts the image into bucket order.
pub fn order(image: &mut Image) {
    image.alarms.sort_by_cached_key(alarm_key);
    // Ids sort by their bytes, so negative ones come last.
    image.leases.sort_unstable_by_key(|lease| lease.id.cast_unsigned());
    image.members.sort_by_cached_key(|member| member_key(member.id));
    image.removed_members.sort_by_cached_key(|id| member_key(*id));
    if let Some(auth) = &mut image.auth {
        auth.roles.sort_by(|a, b| a.name.cmp(&b.name));
        auth.users.sort_by(|a, b| a.name.cmp(&b.name));
    }
}

/// Returns the storage version. If the cluster version is not set yet, this binary's is used.
pub fn storage_version(image: &Image) -> String {
    match (&image.cluster_version[..], major_minor(ETCD_VERSION)) {
        ("", Some((major, minor))) => format!("{major}.{minor}.0"),
        (version, _) => version.to_owned(),
    }
}

fn meta<E>(state: StateSummary<'_>, put: Put<'_, E>) -> Result<(), E> {
    let StateSummary { image, applied, finished_compaction } = state;
    if !image.compacted_ranges.is_empty() {
        let only = Image { compacted_ranges: image.compacted_ranges.clone(), ..Image::default() };
        put(schema::COMPACTED_RANGES, &only.encode_to_vec())?;
    }
    put(schema::CONF_STATE, conf_state(image).as_bytes())?;
    // etcd counts entries from 1.
    put(schema::CONSISTENT_INDEX, &(applied.index + 1).to_be_bytes())?;
    for (key, main) in [
        (schema::FINISHED_COMPACT_REVISION, finished_compaction),
        (schema::SCHEDULED_COMPACT_REVISION, image.compact_revision),
    ] {
        if main >= 0 {
            put(key, &Revision { main, sub: 0, is_tombstone: false }.encode())?;
        }
    }
    // Later releases recognize a database of 3.5 by the lack of this key.
    if !image.cluster_version.starts_with("3.5.") {
        put(schema::STORAGE_VERSION, storage_version(image).as_bytes())?;
    }
    put(schema::TERM, &applied.term.max(1).to_be_bytes())
}

/// Encodes `raftpb.ConfState`. A pending voter is a learner to Raft.
fn conf_state(image: &Image) -> String {
    let membership = image.membership.as_ref().and_then(|stored| stored.membership.as_ref());
    let voters: Vec<u64> = membership
        .into_iter()
        .flat_map(|membership| &membership.configs)
        .flat_map(|voters| &voters.ids)
        .copied()
        .collect();
    let others = membership
        .into_iter()
        .flat_map(|membership| &membership.nodes)
        .map(|node| node.id)
        .filter(|id| !voters.contains(id));
    let learners: Vec<u64> = others.collect();
    let mut state = json!({"voters": voters, "auto_leave": false});
    if !learners.is_empty() {
        state["learners"] = learners.into();
    }
    state.to_string()
}

fn alarm_key(alarm: &AlarmMember) -> Vec<u8> {
    etcdserverpb::AlarmMember { member_id: alarm.member_id, alarm: alarm.r#type }.encode_to_vec()
}

fn roles(image: &Image) -> &[Role] {
    image.auth.as_ref().map_or(&[], |auth: &Auth| &auth.roles)
}

fn users(image: &Image) -> &[User] {
    image.auth.as_ref().map_or(&[], |auth: &Auth| &auth.users)
}

fn stored_role(role: &Role) -> authpb::Role {
    authpb::Role {
        name: role.name.clone().into(),
        key_permission: role.permissions.iter().map(stored_permission).collect(),
    }
}

/// Converts a permission to etcd's. The type numbers are the same.
/// Converts a permission to its form in the bucket of roles.
pub fn stored_permission(given: &Permission) -> authpb::Permission {
    authpb::Permission {
        perm_type: given.kind,
        key: given.key.clone(),
        range_end: given.range_end.clone(),
    }
}

/// Converts a user to etcd's. The options are always set, because etcd dereferences them unchecked.
fn stored_user(user: &User) -> authpb::User {
    authpb::User {
        name: user.name.clone().into(),
        password: user.password_hash.clone(),
        roles: user.roles.clone(),
        options: Some(authpb::UserAddOptions { no_password: user.no_password }),
    }
}

/// Converts a lease to etcd's, without the remaining TTL. etcd would load that, but clears it on
/// renewal only with the `LeaseCheckpoint` feature gate. Without the gate, a lease that is kept
/// alive would expire early after the next leader change.
fn stored_lease(lease: &Lease) -> StoredLease {
    StoredLease { id: lease.id, ttl: lease.ttl_secs, remaining_ttl: 0 }
}

/// Encodes a downgrade as JSON, with the fields in etcd's order.
fn downgrade_json(target: &str) -> String {
    format!(r#"{{"target-version":{},"enabled":{}}}"#, json!(target), !target.is_empty())
}

fn member_key(id: u64) -> Vec<u8> {
    format!("{id:x}").into_bytes()
}

fn member_json(member: &MemberRecord) -> String {
    let mut json = json!({"id": member.id, "peerURLs": member.peer_urls});
    // etcd knows only the first of these flags, and ignores the others.
    let flags: &[&str] = match member.role() {
        MemberRole::Voter => &[],
        MemberRole::PendingVoter => &["isPendingVoter"],
        MemberRole::Learner | MemberRole::Canary => &["isLearner"],
        MemberRole::Standby => &["isLearner", "isStandby"],
    };
    for flag in flags {
        json[flag] = true.into();
    }
    if !member.name.is_empty() {
        json["name"] = member.name.clone().into();
    }
    if !member.client_urls.is_empty() {
        json["clientURLs"] = member.client_urls.clone().into();
    }
    json.to_string()
}
