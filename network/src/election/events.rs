//! What the election machine is told, and what it answers.

use crate::membership::FencingReason;
use openraft::ServerState;
use rusd_storage::raft::types::Vote;
use std::cmp::Ordering;
use std::time::{Duration, Instant};

/// The two rounds of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Round {
    /// It changes nothing, and asks whether the voter would vote.
    PreVote,
    /// The candidate has raised its term.
    Vote,
}

/// openraft's state. It must be read in openraft's core, which waits while it syncs a vote.
#[derive(Clone, Debug)]
pub struct RaftFacts {
    /// The term of its vote.
    pub term: u64,
    /// Its role.
    pub state: ServerState,
    /// The voters of the effective membership.
    pub voters: Vec<u64>,
    /// Whether this member is a voter there, or in the committed membership.
    pub may_lead: bool,
}

/// A peer's request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug)]
pub struct Candidacy {
    /// Which of the two it is.
    pub round: Round,
    /// The vote that it asks for.
    pub vote: Vote,
    /// How its log compares with this member's.
    pub log: Ordering,
    /// How much later the real request follows a pre-vote, at the earliest.
    pub lead: Duration,
    /// Whether the leader has handed over to it.
    pub is_transfer: bool,
    /// Whether this member has been fenced meanwhile.
    pub is_fenced: bool,
    /// When it first arrived. After [`Action::Hold`] it is presented again.
    pub arrived_at: Instant,
}

/// Something that has happened. Only the actions that an event names can follow from it.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Event {
    /// The timer runs from now on. This comes once, and before any [`Self::Timer`].
    Started { pre_vote: bool, is_early: bool },
    /// The deadline has passed, or openraft's state has changed. [`Action::Ask`] or
    /// [`Action::Campaign`] may follow.
    Timer(RaftFacts),
    /// An append, a heartbeat or a snapshot has arrived. It also counts as arriving `slack` later.
    /// The sender `is_reachable` if this member's last call to it has succeeded.
    /// [`Action::Distrust`] may follow.
    LeaderMessage { leader: u64, term: u64, slack: Duration, is_reachable: bool },
    /// This peer's process has certainly exited. [`Action::Hurry`] may follow.
    LeaderExited(u64),
    /// A ping has ended, and has a `round_trip` unless it has failed. A leader names this member's
    /// `place` among its successors.
    Pinged { peer: u64, round_trip: Option<Duration>, place: Option<u32> },
    /// [`Action::Grant`], [`Action::Refuse`] or [`Action::Hold`] follows.
    Request(Candidacy),
    /// A peer has responded to this member's request. [`Action::Adopt`] may follow.
    Response { round: Round, voter: u64, asked_at: Instant, vote: Vote, is_granted: bool },
    /// Any response has named this vote. [`Action::Fence`] may follow.
    Reported(Vote),
    /// A quorum has last responded to this leader at `followed_at`, and openraft has last sent a
    /// heartbeat at `sent_at`. On a leader, [`Action::Heartbeat`], [`Action::WakeRaft`] or
    /// [`Action::StaySilent`] follows.
    HeartbeatDue { followed_at: Option<Instant>, sent_at: Option<Instant> },
    /// This leader's entries reach no quorum, and the others could elect one of theirs.
    /// [`Action::GiveWay`] may follow.
    CannotReplicate,
    /// This leader's commits keep moving.
    Committed,
    /// A transfer of the leadership in this term has ended, or its target is gone.
    Resigned(u64),
}

/// What the driver must do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Action {
    /// Ask these voters for pre-votes. The campaign begins after `lead` at the earliest.
    Ask { voters: Vec<u64>, lead: Duration },
    /// Let openraft raise the term and ask for votes.
    Campaign,
    /// Let openraft take over the term of this vote.
    Adopt(Vote),
    /// Report that the leader's messages do not count.
    Distrust,
    /// Report that the election begins without a timeout.
    Hurry,
    /// Grant the pre-vote, or pass the vote request to openraft.
    Grant,
    /// Deny the request.
    Refuse,
    /// Present the request again at this time, or when the machine has changed.
    Hold(Instant),
    /// Send heartbeats.
    Heartbeat { term: u64 },
    /// Ask openraft for heartbeats, but send none in its place.
    WakeRaft { term: u64 },
    /// Only ask the peers whether they would still follow.
    StaySilent { term: u64 },
    /// Report that this leader falls silent.
    GiveWay,
    /// Stop serving, and do not pass that vote to openraft.
    Fence(FencingReason),
}
