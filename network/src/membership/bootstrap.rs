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
pub enum InitialPeer {
    /// It accepts this member, and has a state of this origin, or none.
    Accepts(Origin),
    /// It rejects this member.
    Rejects,
    /// It is unreachable.
    Absent,
}

/// The grace period for unreachable initial members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GracePeriod {
    /// One of them may be about to start.
    Running,
    /// It is over. As in etcd, a quorum proceeds without them.
    Elapsed,
    /// It never ends: an orchestrator starts all initial members, so an absent one may have data.
    Unlimited,
}

/// What an empty member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapAction {
    /// Bootstrap the cluster. One member campaigns `first`, to avoid a split vote.
    Bootstrap {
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
pub fn decide_bootstrap(
    me: u64,
    others: &[(u64, InitialPeer)],
    grace: GracePeriod,
) -> BootstrapAction {
    let ids = |is: &dyn Fn(InitialPeer) -> bool| {
        others.iter().filter(|(_, it)| is(*it)).map(|(id, _)| *id).collect::<Vec<u64>>()
    };
    let states = others.iter().filter_map(|(id, it)| {
        if let InitialPeer::Accepts(origin) = it { Some((*id, *origin)) } else { None }
    });
    // A backup takes precedence over a cluster that empty members have bootstrapped meanwhile.
    if let Some((from, origin)) = states
        .filter(|(_, origin)| *origin != Origin::NONE)
        .max_by_key(|(_, origin)| origin.is_imported())
    {
        let imported =
            ids(&|it| matches!(it, InitialPeer::Accepts(origin) if origin.is_imported()));
        let agree =
            !origin.is_imported() || imported == ids(&|it| it == InitialPeer::Accepts(origin));
        return if agree {
            BootstrapAction::Follow(from, origin)
        } else {
            BootstrapAction::Conflict(imported)
        };
    }
    let missing = ids(&|it| !matches!(it, InitialPeer::Accepts(_)));
    match (grace, ids(&|it| it == InitialPeer::Rejects).first()) {
        (GracePeriod::Unlimited, Some(id)) => BootstrapAction::Exit(*id),
        _ if others.len() + 1 - missing.len() < quorum(others.len() + 1) => {
            BootstrapAction::Wait(Vec::new())
        }
        (GracePeriod::Running | GracePeriod::Unlimited, _) if !missing.is_empty() => {
            BootstrapAction::Wait(missing)
        }
        _ => BootstrapAction::Bootstrap {
            first: others.iter().all(|(id, _)| me < *id || missing.contains(id)),
        },
    }
}

/// Whether an empty member that follows an incarnation of this origin may vote for a candidate
/// whose log ends at `last_index`. It must not help a candidate that has just bootstrapped another
/// one.
pub fn votes_for(follows: Origin, last_index: Option<u64>) -> bool {
    match follows {
        Origin::NONE => true,
        // Entry 0 is the same in every bootstrap.
        Origin::BOOTSTRAPPED => last_index > Some(0),
        _ => last_index >= Some(IMPORTS_BEGIN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_member_bootstraps_only_if_no_initial_member_has_data() {
        let (empty, bootstrapped) =
            (InitialPeer::Accepts(Origin::NONE), InitialPeer::Accepts(Origin::BOOTSTRAPPED));
        let (old, new) = (Origin::of_snapshot(70), Origin::of_snapshot(71));
        for (others, grace, expected) in [
            ([empty, empty], GracePeriod::Unlimited, BootstrapAction::Bootstrap { first: false }),
            ([InitialPeer::Absent, empty], GracePeriod::Running, BootstrapAction::Wait(vec![1])),
            (
                [InitialPeer::Absent, empty],
                GracePeriod::Elapsed,
                BootstrapAction::Bootstrap { first: true },
            ),
            ([InitialPeer::Absent, empty], GracePeriod::Unlimited, BootstrapAction::Wait(vec![1])),
            ([InitialPeer::Rejects, empty], GracePeriod::Unlimited, BootstrapAction::Exit(1)),
            (
                [InitialPeer::Absent, InitialPeer::Rejects],
                GracePeriod::Elapsed,
                BootstrapAction::Wait(vec![]),
            ),
            (
                [empty, bootstrapped],
                GracePeriod::Unlimited,
                BootstrapAction::Follow(3, Origin::BOOTSTRAPPED),
            ),
            (
                [InitialPeer::Accepts(old), bootstrapped],
                GracePeriod::Running,
                BootstrapAction::Follow(1, old),
            ),
            (
                [InitialPeer::Accepts(old), InitialPeer::Accepts(new)],
                GracePeriod::Elapsed,
                BootstrapAction::Conflict(vec![1, 3]),
            ),
        ] {
            assert_eq!(
                decide_bootstrap(2, &[(1, others[0]), (3, others[1])], grace),
                expected,
                "{others:?}, {grace:?}"
            );
        }
    }
}
