//! A member's role. Code that counts, chooses, exports or waits for members decides by this type.
//!
//! Records and messages encode a role in flags, which overlap: all roles but one set `is_learner`.
//! Code that tests a single flag therefore treats alike what it has never considered. Use one of
//! the methods here, or a `match` without a wildcard, so that a new role fails to compile wherever
//! it needs a decision.
//!
//! | role | votes | etcd's API lists it as | accepts writes | others wait for it |
//! |---|---|---|---|---|
//! | voter | yes | voter | yes | yes |
//! | pending voter | no | voter | yes | yes |
//! | learner | no | learner | no | yes |
//! | standby | no | learner | no | no |
//! | canary | no | learner | no | yes |

/// What a member does in its cluster. It does not say whether the member runs or leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MemberRole {
    /// It counts for the quorum, and may lead.
    Voter,
    /// It was added as a voter, and gets its vote once it has caught up.
    PendingVoter,
    /// It follows the log until an operator promotes it.
    Learner,
    /// It follows the log in a second site. Only a switch or a promotion gives it a vote.
    Standby,
    /// It is a learner of an etcd cluster. Only the member itself knows that it is a canary.
    Canary,
}

impl MemberRole {
    /// Decodes the flags of a record or a message. Flags that contradict each other give no vote.
    pub const fn from_flags(is_learner: bool, is_pending: bool, is_standby: bool) -> Self {
        match (is_standby, is_pending, is_learner) {
            (true, _, _) => Self::Standby,
            (false, true, true) => Self::PendingVoter,
            (false, false, true) => Self::Learner,
            (false, _, false) => Self::Voter,
        }
    }

    /// Whether it counts for the quorum now.
    pub const fn has_vote(self) -> bool {
        match self {
            Self::Voter => true,
            Self::PendingVoter | Self::Learner | Self::Standby | Self::Canary => false,
        }
    }

    /// Whether etcd's API and a snapshot show it as a voter. They show all others as learners.
    pub const fn is_listed_as_voter(self) -> bool {
        match self {
            Self::Voter | Self::PendingVoter => true,
            Self::Learner | Self::Standby | Self::Canary => false,
        }
    }

    /// Whether a client or a voter may wait for it. A standby's link may be slow or down.
    pub const fn may_be_awaited(self) -> bool {
        match self {
            Self::Voter | Self::PendingVoter | Self::Learner | Self::Canary => true,
            Self::Standby => false,
        }
    }

    /// Its name in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::PendingVoter => "pending voter",
            Self::Learner => "learner",
            Self::Standby => "standby",
            Self::Canary => "canary",
        }
    }
}

#[test]
fn flags_that_contradict_each_other_give_a_standby_no_vote() {
    for (is_learner, is_pending) in [(false, false), (false, true), (true, false), (true, true)] {
        assert_eq!(MemberRole::from_flags(is_learner, is_pending, true), MemberRole::Standby);
    }
}
