//! Cluster identity and membership, as one pure state machine: no clock, network or disk.
//! `docs/internals/membership.md` explains the rules, and `network/tests/model` checks them.
//!
//! Ids don't distinguish clusters: one that is restored, or bootstrapped again after its disks were
//! lost, has the same ids as before. Each bootstrap, restore or forced start begins a history,
//! which the code calls an *incarnation*.
//!
//! ```text
//!          bootstrap                admission, voters
//! empty --------------> member ---------------------------+
//!   |                     ^  |                            |
//!   |                     +--|----------------------------+
//!   +---- fencing -----------+-----> fenced: exits, and keeps its data
//! ```
//!
//! | decision | question |
//! |---|---|
//! | [`decide_bootstrap`] | May this empty member bootstrap a cluster? |
//! | [`admit`] | May this peer's request reach Raft? |
//! | [`Rejections::fence`], [`Acknowledged`], `lost_vote` | Must this member stop serving? |
//! | [`Standing::counts`] | Does this vote count? |
//! | [`Voters`] | When does a new voter get its vote, and which changes are safe? |
//! | [`may_promote`], [`first_voter`] | May these standbys become a cluster, and who begins it? |

mod admission;
mod bootstrap;
mod fencing;
mod standbys;
mod standing;
mod voters;

pub use admission::{MemberBinding, Verdict, admit};
pub use bootstrap::{BootstrapAction, GracePeriod, InitialPeer, decide_bootstrap, votes_for};
pub use fencing::{Acknowledged, FencingReason, LocalView, Rejection, Rejections};
pub(crate) use fencing::{MAX_PEERS, lost_vote};
pub use standbys::{PromotionFacts, PromotionRefusal, STANDBYS_MAX, first_voter, may_promote};
pub use standing::Standing;
pub use voters::{UnsafeChange, Voters, is_voter};

/// The quorum size for this number of voters.
const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
