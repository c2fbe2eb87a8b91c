//! Derives a member's status from its responses to the probes.

use super::inspector::ProbeResult;
use super::views::{self, Seen};
use rusd_client::pb::{self, HashKvResponse, StatusResponse};
use rusd_ctl::client::NOT_FOR_LEARNERS;
use rusd_health::{Alarm, Hash, ListedRole, Member, MemberRole, Role};

/// Member ID of an endpoint that is not in a member list.
const UNKNOWN_ID: &str = "0";

/// A member's responses to the second probe.
#[derive(Clone, Debug, Default)]
pub struct Recheck {
    pub status: Option<StatusResponse>,
    pub hash: Option<HashKvResponse>,
    /// The highest commit index seen in the first probe.
    pub committed: u64,
}

/// `role` is `None` without a member list.
pub fn observed(
    listed: &pb::Member,
    role: Option<MemberRole>,
    seen: &Seen,
    recheck: Recheck,
) -> Member {
    let mut member = Member {
        name: listed.name.clone(),
        id: format!("{:x}", listed.id),
        listed: role.map(ListedRole).unwrap_or_default(),
        peer_urls: listed.peer_ur_ls.clone(),
        client_urls: listed.client_ur_ls.clone(),
        is_endpoint: seen.is_endpoint,
        ..Member::default()
    };
    match &seen.result {
        Ok(probe) => {
            read(&mut member, probe, recheck);
            if role.is_none() {
                let is_learner = member.role == Role::Learner;
                member.listed = ListedRole(Member::own_role(&probe.page, is_learner));
            }
        }
        Err(unreachable) => {
            let is_unstarted = listed.name.is_empty() && listed.client_ur_ls.is_empty();
            let (role, why) = match () {
                () if seen.described.is_some() => (Role::Unready, "is still starting"),
                () if is_unstarted => (Role::Unstarted, "added but never started"),
                () => (Role::Down, &unreachable.why[..]),
            };
            (member.role, member.error) = (role, Some(why.into()));
            member.is_port_open = unreachable.is_open;
            member.certificate_ends = unreachable.certificate_ends;
            member.endpoint =
                Some(unreachable.endpoint.clone()).filter(|endpoint| !endpoint.is_empty());
        }
    }
    // Its URL may lead to another member, whose copy is not this one's.
    let is_own = |id: u64| id == 0 || listed.id == 0 || id == listed.id;
    match &seen.described {
        Some(own) if is_own(own.member_id) => views::read(&mut member, own),
        Some(_) => (member.log_end, member.committed_index) = (None, None),
        None => {}
    }
    if member.name.is_empty() {
        member.name = seen.own_record().map(|own| own.name).unwrap_or_default();
    }
    if member.name.is_empty() {
        let unnamed =
            member.endpoint.iter().chain(&member.client_urls).chain(&member.peer_urls).next();
        member.name = unnamed.cloned().unwrap_or_else(|| member.id.clone());
    }
    member
}

fn read(member: &mut Member, seen: &ProbeResult, recheck: Recheck) {
    match seen.id().map(|id| format!("{id:x}")) {
        Some(id) if member.id == UNKNOWN_ID => member.id = id,
        Some(id) if member.id != id => {
            member.complaints.push(format!("its client URL points to another member, {id}"))
        }
        _ => {}
    }
    member.endpoint = Some(seen.endpoint.clone());
    member.read_metrics(&seen.page);
    member.certificate_ends = seen.certificate_ends.or(member.certificate_ends);
    member.clock = seen.clock;
    // `Date` has whole seconds, so report 0 if that is within the bounds.
    member.clock_offset_secs =
        seen.clock.map(|(least, most)| 0f64.max(least).min(most).round() as i64);
    match &seen.status {
        Ok(status) => read_status(member, status, recheck),
        // A learner issues no tokens, and no other endpoint was given.
        Err(why) if why.is(NOT_FOR_LEARNERS) => {}
        // Authentication needs a leader.
        Err(why) if why.is_unanswered() && !member.has_leader => {}
        Err(why) => member.complaints.push(why.reason()),
    }
}

/// The Status RPC overrides the metrics, which may be a few seconds stale.
fn read_status(member: &mut Member, status: &StatusResponse, recheck: Recheck) {
    let latest = recheck.status.as_ref().unwrap_or(status);
    let of = |status: &StatusResponse| {
        (status.header.map_or(0, |header| header.revision), status.raft_applied_index)
    };
    let size = |size: i64| u64::try_from(size).ok().filter(|size| *size > 0);
    let id = latest.header.map_or(0, |header| header.member_id);
    member.is_still = recheck.status.is_some() && of(latest) == of(status);
    member.role = match () {
        () if latest.is_learner => Role::Learner,
        () if latest.leader == id && id != 0 => Role::Leader,
        () => Role::Follower,
    };
    member.has_leader = latest.leader != 0;
    member.version = Some(latest.version.clone());
    member.revision = Some(of(latest).0);
    member.committed_index = Some(latest.raft_index);
    member.raft_term = Some(latest.raft_term);
    member.raft_applied_index = Some(latest.raft_applied_index);
    member.behind_entries = Some(recheck.committed.saturating_sub(latest.raft_applied_index));
    member.db_size_bytes = size(latest.db_size).or(member.db_size_bytes);
    member.db_size_in_use_bytes = size(latest.db_size_in_use).or(member.db_size_in_use_bytes);
    member.quota_bytes = size(latest.db_size_quota).or(member.quota_bytes);
    member.is_downgraded = latest.downgrade_info.as_ref().is_some_and(|info| info.enabled);
    let hash = recheck.hash;
    member.hash = hash.map(|found| Hash {
        hash: found.hash,
        revision: found.hash_revision,
        compact_revision: found.compact_revision,
    });
    for error in &latest.errors {
        match alarm(error) {
            Some(alarm) => member.alarms.push(alarm),
            // Reported by a cluster-wide check.
            None if error.contains("no leader") => {}
            None if member.canary.as_ref().is_some_and(|canary| canary.stop.is_some()) => {}
            None => member.complaints.push(error.clone()),
        }
    }
}

/// Parses an alarm from a status error, `memberID:123 alarm:NOSPACE`. Whitespace varies between
/// etcd builds.
fn alarm(text: &str) -> Option<Alarm> {
    let field = |name: &str| text.split_whitespace().find_map(|word| word.strip_prefix(name));
    let member_id = match field("memberID:") {
        Some(id) => format!("{:x}", id.parse::<u64>().ok()?),
        None => String::new(),
    };
    Some(Alarm { name: field("alarm:")?.to_owned(), member_id })
}

#[test]
fn alarms_are_read_from_errors() {
    let found = |text| alarm(text).map(|alarm| (alarm.name, alarm.member_id));
    assert_eq!(found("memberID:255 alarm:NOSPACE"), Some(("NOSPACE".into(), "ff".into())));
    assert_eq!(found("memberID:255  alarm:CORRUPT "), Some(("CORRUPT".into(), "ff".into())));
    assert_eq!(found("alarm:CORRUPT"), Some(("CORRUPT".into(), String::new())));
    assert_eq!((found("memberID:x alarm:NOSPACE"), found("etcdserver: no leader")), (None, None));
}
