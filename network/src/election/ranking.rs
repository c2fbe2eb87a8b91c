//! Who is fit to lead, and in which order. Every handover uses [`rank`], whether for a shutdown, a
//! removal, a slow disk, damage or a priority. So does the line of successors for a failover.

use crate::pb::PingResponse;
use std::cmp::Reverse;
use std::time::Instant;

/// The most that a successor may lag. It cannot be zero, because writes continue until a transfer.
pub const MAX_LAG_ENTRIES: u64 = 1000;

/// How well a member would lead, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Nothing is wrong with it.
    Fit,
    /// Its disk is nearly full. It leads on, but another successor is better.
    Cramped,
    /// Its disk is slow, or it has left service. It hands over, and takes over only from a leader
    /// that must go.
    Slow,
    /// It is damaged, its disk hangs, or it does not respond. It is never chosen.
    Unfit,
}

impl Health {
    /// The health of the member that has sent this response.
    pub fn of(report: &PingResponse) -> Self {
        match () {
            () if report.is_damaged || report.disk_hangs => Self::Unfit,
            () if report.disk_is_slow => Self::Slow,
            () if report.disk_is_low => Self::Cramped,
            () => Self::Fit,
        }
    }

    /// Whether a leader with this health should keep the leadership.
    pub fn leads_well(self) -> bool {
        self < Self::Slow
    }
}

/// What a leader knows about another voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Its member ID.
    pub id: u64,
    /// What it has last reported.
    pub health: Health,
    /// How many entries it lacks; `None` if that is not known, however short the log is.
    pub lag: Option<u64>,
    /// Its `--rusd-leader-priority`.
    pub priority: u64,
    /// Since when it has responded.
    pub since: Option<Instant>,
}

impl Voter {
    /// Whether the leadership may be transferred to it now.
    pub fn may_succeed(&self) -> bool {
        self.health != Health::Unfit && self.is_caught_up()
    }

    /// Whether it would receive the rest of the log at once.
    pub fn is_caught_up(&self) -> bool {
        self.lag.is_some_and(|lag| lag <= MAX_LAG_ENTRIES)
    }
}

/// Orders the voters, the best successor first.
pub fn rank(mut voters: Vec<Voter>) -> Vec<Voter> {
    voters.sort_unstable_by_key(|it| {
        (!it.may_succeed(), it.health, Reverse(it.priority), it.lag, it.since, it.id)
    });
    voters
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(id: u64, health: Health, lag: Option<u64>, priority: u64) -> Voter {
        Voter { id, health, lag, priority, since: None }
    }

    #[test]
    fn health_counts_before_priority_and_priority_before_the_log() {
        let best_first = [
            voter(8, Health::Fit, Some(MAX_LAG_ENTRIES), 1),
            voter(7, Health::Fit, Some(0), 0),
            voter(6, Health::Fit, Some(1), 0),
            voter(5, Health::Cramped, Some(0), 9),
            voter(4, Health::Slow, Some(0), 9),
            voter(3, Health::Fit, None, 9),
            voter(2, Health::Fit, Some(MAX_LAG_ENTRIES + 1), 9),
            voter(1, Health::Unfit, Some(0), 9),
        ];
        assert_eq!(rank(best_first.into_iter().rev().collect()), best_first);
        assert_eq!(best_first.iter().filter(|it| it.may_succeed()).count(), 5);
    }

    #[test]
    fn a_damaged_member_is_unfit_although_it_also_reports_a_slow_disk() {
        let slow = PingResponse { disk_is_slow: true, ..PingResponse::default() };
        assert_eq!(Health::of(&slow), Health::Slow);
        assert_eq!(Health::of(&PingResponse { is_damaged: true, ..slow }), Health::Unfit);
    }
}
