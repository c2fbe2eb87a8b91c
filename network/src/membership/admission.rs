//! Peer admission: decides which peers may send RPCs to this member. Rejected requests never reach
//! Raft.

use crate::Caller;
use rusd_storage::cluster::Origin;

/// The result of peer admission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The caller is a member, or may be one that isn't known here yet.
    Welcome,
    /// The caller has a different cluster id.
    OtherCluster,
    /// The caller was permanently removed.
    Removed,
    /// The caller isn't in the local membership, which is at least as new as its own. It may also
    /// be a new member that has only the start of the log.
    Stranger,
    /// The caller is a member with a different data dir. Either it was wiped and has lost its votes
    /// and entries, or its cluster began a new incarnation without this member.
    Wiped,
    /// The caller expects a different data dir of *this* member, which has no state, so this member
    /// was wiped.
    WipedHere,
    /// The caller belongs to another incarnation of this cluster.
    OtherHistory,
    /// The two members have no protocol version in common.
    OtherVersion,
    /// The RPC was meant for another member.
    WrongTarget,
    /// The caller claims to be this member. No member calls itself, so this must not reach
    /// openraft.
    Myself,
}

/// The status of a member id in the applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberBinding {
    /// It is a member, bound to this data dir id; 0 until it has published one.
    Member(u64),
    /// It was removed.
    Removed,
    /// The id is unknown.
    Unknown,
}

/// Admits or rejects a caller whose status in the applied state is `record`.
pub fn admit(me: &Caller, caller: &Caller, record: MemberBinding) -> Verdict {
    let expects_another =
        caller.target_id != 0 && differ(caller.target_data_dir_id, me.data_dir_id);
    // Two logs with one incarnation id, or with none, have bound a member to different data dirs.
    let has_forked = me.bindings.contradict(&caller.bindings);
    let is_other_history = has_forked
        || differ(caller.incarnation, me.incarnation)
        // Older releases may disagree on the origin of one state. They agree on its data dirs.
        || (differ(caller.origin.number(), me.origin.number())
            && record != MemberBinding::Member(caller.data_dir_id));
    match record {
        _ if caller.cluster_id != me.cluster_id => Verdict::OtherCluster,
        _ if !me.is_compatible_with(caller) => Verdict::OtherVersion,
        // Whichever member was called. The caller decides whether the removal applies to it.
        MemberBinding::Removed if !has_forked => Verdict::Removed,
        // Before the target: a restore gives a replaced member its first id back.
        _ if is_other_history && caller.member_id != me.member_id => Verdict::OtherHistory,
        _ if differ(caller.target_id, me.member_id) => Verdict::WrongTarget,
        _ if caller.member_id == me.member_id => Verdict::Myself,
        MemberBinding::Member(bound) if differ(bound, caller.data_dir_id) => Verdict::Wiped,
        _ if expects_another && me.origin != Origin::NONE => Verdict::OtherHistory,
        // A member with an older membership than the caller's is behind, and would never catch up
        // if it rejected the caller.
        MemberBinding::Unknown if me.membership.is_some() && me.membership >= caller.membership => {
            Verdict::Stranger
        }
        _ if expects_another => Verdict::WipedHere,
        _ => Verdict::Welcome,
    }
}

/// Whether two ids are both known and different. 0 means unknown.
pub(super) fn differ(one: u64, other: u64) -> bool {
    one != 0 && other != 0 && one != other
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_storage::types::LogPosition;

    fn at(index: u64) -> Option<LogPosition> {
        Some(LogPosition { term: 1, index })
    }

    /// 11 has published its data dir, 12 hasn't, and 66 was removed.
    fn verdict_for(me: &Caller, caller: Caller) -> Verdict {
        let record = match caller.member_id {
            _ if me.membership.is_none() => MemberBinding::Unknown,
            11 => MemberBinding::Member(110),
            12 => MemberBinding::Member(0),
            66 => MemberBinding::Removed,
            _ => MemberBinding::Unknown,
        };
        admit(me, &caller, record)
    }

    #[test]
    fn unknown_peers_are_admitted_by_the_newer_membership() {
        let me = &Caller { membership: at(5), ..Caller::new(1, 10, 100) };
        let call = |id, dir, index| Caller { membership: at(index), ..Caller::new(1, id, dir) };
        assert_eq!(verdict_for(me, call(11, 110, 0)), Verdict::Welcome);
        assert_eq!(verdict_for(me, call(12, 7, 0)), Verdict::Welcome, "data dir not published yet");
        assert_eq!(verdict_for(me, call(11, 111, 9)), Verdict::Wiped);
        assert_eq!(verdict_for(me, call(66, 1, 9)), Verdict::Removed);
        assert_eq!(verdict_for(me, call(13, 1, 5)), Verdict::Stranger);
        assert_eq!(verdict_for(me, call(13, 1, 6)), Verdict::Welcome, "we are the ones behind");
        assert_eq!(verdict_for(me, Caller::new(2, 11, 110)), Verdict::OtherCluster);
        assert_eq!(
            verdict_for(me, Caller { target_id: 99, ..call(11, 110, 5) }),
            Verdict::WrongTarget
        );
        let to =
            |target_data_dir_id| Caller { target_id: 10, target_data_dir_id, ..call(11, 110, 5) };
        assert_eq!(
            (verdict_for(me, to(100)), verdict_for(me, to(0))),
            (Verdict::Welcome, Verdict::Welcome)
        );
        assert_eq!(verdict_for(me, to(101)), Verdict::WipedHere);
        assert_eq!(
            verdict_for(me, Caller { version: 9, oldest_version: 8, ..call(11, 110, 5) }),
            Verdict::OtherVersion
        );
    }

    #[test]
    fn another_incarnation_is_detected_by_ids_origins_and_data_dirs() {
        let (restored, other) = (Origin::of_snapshot(77), Origin::of_snapshot(78));
        let me = &Caller {
            membership: at(1 << 32),
            origin: restored,
            incarnation: 100,
            ..Caller::new(1, 10, 100)
        };
        let call =
            |id, dir, origin| Caller { membership: at(3), origin, ..Caller::new(1, id, dir) };
        assert_eq!(verdict_for(me, call(12, 7, restored)), Verdict::Welcome);
        assert_eq!(
            verdict_for(me, Caller { incarnation: 7, ..call(12, 7, restored) }),
            Verdict::OtherHistory,
            "a second restore of the same backup"
        );
        assert_eq!(
            verdict_for(me, call(12, 7, Origin::NONE)),
            Verdict::Welcome,
            "it is empty, and adopts this state"
        );
        assert_eq!(verdict_for(me, call(12, 7, Origin::BOOTSTRAPPED)), Verdict::OtherHistory);
        assert_eq!(
            verdict_for(me, call(12, 7, other)),
            Verdict::OtherHistory,
            "restored from another backup"
        );
        assert_eq!(
            verdict_for(me, call(66, 7, Origin::BOOTSTRAPPED)),
            Verdict::Removed,
            "the caller sees from the origin that this is a conflict"
        );
        assert_eq!(
            verdict_for(me, call(11, 110, Origin::BOOTSTRAPPED)),
            Verdict::Welcome,
            "they have agreed on its data dir"
        );
        let old = Caller { target_id: 10, target_data_dir_id: 101, ..call(12, 7, Origin::NONE) };
        assert_eq!(
            verdict_for(me, old),
            Verdict::OtherHistory,
            "it expects this member's previous data dir"
        );
        assert_eq!(
            verdict_for(me, Caller { member_id: 13, ..old }),
            Verdict::OtherHistory,
            "and isn't a member any more"
        );
        let empty = &Caller::new(1, 10, 100);
        assert_eq!(verdict_for(empty, old), Verdict::WipedHere);
        assert_eq!(verdict_for(empty, call(12, 7, restored)), Verdict::Welcome);
    }
}
