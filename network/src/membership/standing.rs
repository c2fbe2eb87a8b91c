//! Whose vote counts in an election.
//!
//! To a candidate that has missed a member's first start, "wiped" and "never started" look alike.
//! So a new data dir decides no election until it has joined: its own publish is applied, and with
//! it every entry that an earlier data dir of that member can have acknowledged. It may acknowledge
//! entries at once, so a leader keeps its quorum.

/// How far a data dir has come in joining a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It knows of no member that has joined: it is empty, or was just restored.
    Founding,
    /// It is catching up with a history that others have joined.
    Joining,
    /// It holds all that its member has ever acknowledged.
    Joined,
}

impl Standing {
    /// The standing of a data dir that has joined or not, and knows that any member has or not.
    pub fn of(has_joined: bool, any_has_joined: bool) -> Self {
        match (has_joined, any_has_joined) {
            (true, _) => Self::Joined,
            (false, true) => Self::Joining,
            (false, false) => Self::Founding,
        }
    }

    /// Whether this candidate may count a vote towards a mere quorum. Any other vote counts only if
    /// all voters grant theirs: those that hold an acknowledged write are then among them.
    pub fn counts(self, voter: Self) -> bool {
        self == voter && voter != Self::Joining
    }
}
