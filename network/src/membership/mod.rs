//! Cluster identity and membership, as one pure state machine: no clock, network or disk.
//! `docs/internals/membership.md` explains the rules, and `network/tests/model` checks them.
//!
//! Ids don't tell one cluster from another: one that is restored, or founded again after its disks
//! were lost, has the ids that it always had. Each such beginning is an *incarnation*.
//!
//! ```text
//!          founding                 admission, voters
//! empty --------------> member ---------------------------+
//!   |   Found | Follow    ^  |                            |
//!   |                     +--|----------------------------+
//!   +---- fencing -----------+-----> fenced: exits, and its data stay
//! ```
//!
//! | decision | question |
//! |---|---|
//! | [`begin`] | May this empty member found a cluster? |
//! | [`admit`] | May this peer's request reach Raft? |
//! | [`Rejections::fence`], [`Acknowledged`] | Must this member leave service? |
//! | [`Voters`] | When does a new voter get its vote, and which changes are safe? |

mod admission;
mod fencing;
mod founding;
mod voters;

pub use admission::{Record, Verdict, admit};
pub use fencing::{Acknowledged, Expulsion, Facts, Leaderless, Rejection, Rejections};
pub use founding::{Begin, Founder, Waited, begin, votes_for};
pub use voters::{Unsafe, Voters, is_voter};

/// How many of so many voters are a quorum.
const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
