//! Founding: when an empty member may begin a new incarnation.
//!
//! Empty members with the flags that they always had are a majority after many a disaster: two of
//! three disks are lost, or only one member is restored. They must not found an empty cluster
//! beside the data. So an empty member takes any state that another founder has, and founds only
//! with a majority, after the others have had time to start.

use super::quorum;
use rusd_storage::cluster::{IMPORTS_BEGIN, Origin};

/// What an empty member knows of another founder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founder {
    /// It accepts this member, and has a state of this origin, or none.
    Accepts(Origin),
    /// It rejects this member.
    Rejects,
    /// It can't be reached.
    Absent,
}

/// Whether the absent founders have had their time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waited {
    /// One of them may be about to start.
    NotYet,
    /// They have. As with etcd, a majority goes on without them.
    Enough,
    /// No time is enough: an orchestrator starts all founders, so one that is absent may have data.
    ForAll,
}

/// What an empty member is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Begin {
    /// Found the cluster. One founder goes `first`, so that they don't split the vote.
    Found {
        /// Whether that is this one.
        first: bool,
    },
    /// Wait to be led by the incarnation that this founder belongs to.
    Follow(u64, Origin),
    /// Wait for these founders. If there are none, a majority is missing.
    Wait(Vec<u64>),
    /// Wait for an operator: these founders have different data.
    Conflict(Vec<u64>),
    /// Exit: this founder belongs to a cluster that this member must be added to.
    Exit(u64),
}

/// Decides what the empty member `me` does, given all other founders.
pub fn begin(me: u64, others: &[(u64, Founder)], waited: Waited) -> Begin {
    let ids = |is: &dyn Fn(Founder) -> bool| others.iter().filter(|(_, it)| is(*it)).map(|(id, _)| *id).collect::<Vec<u64>>();
    let states = others.iter().filter_map(|(id, it)| if let Founder::Accepts(origin) = it { Some((*id, *origin)) } else { None });
    // A backup is worth more than what empty members have founded meanwhile.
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
/// whose log ends at `last_index`. It must not help one that has only just founded another.
pub fn votes_for(follows: Origin, last_index: Option<u64>) -> bool {
    match follows {
        Origin::NONE => true,
        // Entry 0 is the same in every founding.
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
