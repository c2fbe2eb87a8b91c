//! What a repair can wait for. Each text says how the wait ends.

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("--rusd-repair is off. Turn it on, or replace this member")]
    Off,
    #[error("damage keeps recurring, so repair has stopped for up to a day. Replace the disk")]
    Exhausted,
    #[error("the last repair has not helped, so the next one is delayed by up to a minute")]
    Cooldown,
    #[error(
        "no reachable member has an intact and current state. Start the missing members, and keep \
         this data dir. If none can return, run `rusd salvage` on the data dirs"
    )]
    NoDonor,
    #[error("too few members have responded yet. Start the missing ones")]
    TooFewPeers,
    #[error(
        "the members' hashes differ, and none has a majority. Start the missing members, or run \
         `rusd compare` and stop the one that is wrong"
    )]
    Dispute,
    #[error(
        "this member's data differs from the majority's. `rusd compare` shows how, and `rusd \
         accept-majority` replaces it and keeps a copy"
    )]
    Diverged,
    #[error(
        "this member's data differs from the majority's, and is damaged too. `rusd rejoin` \
         replaces the stopped member, and keeps its files"
    )]
    DivergedAndDamaged,
    #[error(
        "a write needs a value that only its proposer has. Start that member. If the others serve, \
         run `rusd accept-majority`, or `rusd rejoin` if that cannot log in. If they do not, and \
         the proposer is lost, --force-new-cluster continues without this write"
    )]
    NoValue,
    #[error(
        "this data dir has never joined the cluster, so its peers cannot repair it. If they serve, \
         move it aside, and restore the backup here again, or replace this member (rusd replace NAME)"
    )]
    NotJoined,
    #[error("the last attempt has failed, and is repeated")]
    Failure,
}
