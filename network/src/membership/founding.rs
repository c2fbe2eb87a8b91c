//! Cluster bootstrap: decides when an empty member may start a new incarnation.
//!
//! After many disasters, empty members with their original flags form a quorum: two of three disks
//! are lost, or only one member is restored. They must not bootstrap an empty cluster beside the
//! data. So an empty member adopts any state that another initial member has, and bootstraps only
//! with a quorum, after a grace period for the others to start.

use super::quorum;
use rusd_storage::cluster::{IMPORTS_BEGIN, Origin};

/// What an empty member knows of another initial member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founder {
    /// It accepts this member, and has a state of this origin, or none.
    Accepts(Origin),
    /// It rejects this member.
    Rejects,
    /// It is unreachable.
    Absent,
}

/// The grace period for unreachable initial members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waited {
    /// One of them may be about to start.
    NotYet,
    /// It is over. As in etcd, a quorum proceeds without them.
    Enough,
    /// It never ends: an orchestrator starts all initial members, so an absent one may have data.
    ForAll,
}

/// What an empty member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Begin {
    /// Bootstrap the cluster. One member campaigns `first`, to avoid a split vote.
    Found {
        /// Whether that is this member.
        first: bool,
    },
    /// Wait for a leader of the incarnation that this initial member belongs to.
    Follow(u64, Origin),
    /// Wait for these initial members. An empty list means that there is no quorum.
    Wait(Vec<u64>),
    /// Wait for an operator: these initial members have different data.
    Conflict(Vec<u64>),
    /// Exit: this initial member belongs to a cluster that this member must be added to.
    Exit(u64),
}

/// Decides what the empty member `me` does, given all other initial members.
pub fn begin(me: u64, others: &[(u64, Founder)], waited: Waited) -> Begin {
    let ids = |is: &dyn Fn(Founder) -> bool| others.iter().filter(|(_, it)| is(*it)).map(|(id, _)| *id).collect::<Vec<u64>>();
    let states = others.iter().filter_map(|(id, it)| if let Founder::Accepts(origin) = it { Some((*id, *origin)) } else { None });
    // A backup takes precedence over a cluster that empty members have bootstrapped meanwhile.
    if let Some((from, origin)) = states.filter(|(_, origin)| *origin != Origin::NONE).max_by_key(|(_, origin)| origin.is_imported()) {
        let imported = ids(&|it| matches!(it, Founder::Accepts(origin) if origin.is_imported()));
        let agree = !origin.is_imported() || imported == ids(&|it| it == Founder::Accepts(origin));
        return if agree { Begin::Follow(from, origin) } else { Begin::Conflict(imported) };
    }
    let missing = ids(&|it| !matches!(it, Founder::Accepts(_)));
    match (waited, ids(&|it| it == Founder::Rejects).first()) {
        (Waited::ForAll, Some(id)) => Begin::Exit(*id),
        _ if others.len() + 1 - missing.len() < quorum(others.len() + 1) => Begin::Wait(Vec::new()),
        (Waited::NotYet | Waited::ForAll, _) if !missing.is_empty() => Begin::Wait(missing),
        _ => Begin::Found { first: others.iter().all(|(id, _)| me < *id || missing.contains(id)) },
    }
}

/// Whether an empty member that follows an incarnation of this origin may vote for a candidate
/// whose log ends at `last_index`. It must not help a candidate that has just bootstrapped another
/// one.
pub fn votes_for(follows: Origin, last_index: Option<u64>) -> bool {
    match follows {
        Origin::NONE => true,
        // Entry 0 is the same in every bootstrap.
        Origin::FOUNDED => last_index > Some(0),
        _ => last_index >= Some(IMPORTS_BEGIN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_member_founds_only_where_no_founder_has_data() {
        let (empty, founded) = (Founder::Accepts(Origin::NONE), Founder::Accepts(Origin::FOUNDED));
        let (old, new) = (Origin::of_snapshot(70), Origin::of_snapshot(71));
        for (others, waited, expected) in [
            ([empty, empty], Waited::ForAll, Begin::Found { first: false }),
            ([Founder::Absent, empty], Waited::NotYet, Begin::Wait(vec![1])),
            ([Founder::Absent, empty], Waited::Enough, Begin::Found { first: true }),
            ([Founder::Absent, empty], Waited::ForAll, Begin::Wait(vec![1])),
            ([Founder::Rejects, empty], Waited::ForAll, Begin::Exit(1)),
            ([Founder::Absent, Founder::Rejects], Waited::Enough, Begin::Wait(vec![])),
            ([empty, founded], Waited::ForAll, Begin::Follow(3, Origin::FOUNDED)),
            ([Founder::Accepts(old), founded], Waited::NotYet, Begin::Follow(1, old)),
            ([Founder::Accepts(old), Founder::Accepts(new)], Waited::Enough, Begin::Conflict(vec![1, 3])),
        ] {
            assert_eq!(begin(2, &[(1, others[0]), (3, others[1])], waited), expected, "{others:?}, {waited:?}");
        }
    }
}
