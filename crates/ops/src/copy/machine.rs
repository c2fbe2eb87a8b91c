//! Chooses the next step of a copy. It makes no request, so a test can try every state.
//!
//! | step | why it comes there |
//! |---|---|
//! | hold leases | Leased keys must not expire while the source is down. |
//! | check history, compare old keys | Nothing is deleted for a source that has lost data. |
//! | raise | Keys that are written afterwards need not be written again. |
//! | make room, pass | The target may be at its quota, so deletions come first. |
//! | compare, lift, real leases | Only a copy that ends needs these. |

use super::cli::Mode;
use super::revisions::MIN_MARGIN;
use crate::kv::copy_record::Record;

/// Whether the source continues the history that the target's keys came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lineage {
    Unchecked,
    /// Its history is gone, or proves nothing. So values must be compared.
    Unproven,
    Confirmed,
}

/// What is known of the target's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// They are missing, or old, or of several revisions.
    Outdated,
    /// The same, but all that frees space is done.
    Trimmed,
    /// They are the source's at the record's revision.
    Exact,
    /// And every value was read back.
    Compared,
}

/// Which leases the target's keys have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseKind {
    /// Real ones that nobody renews, after a command that did not finish.
    Expiring,
    StandIn,
    Real,
}

/// Where the target's revisions are, in relation to those of the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Revisions {
    /// The target could take one of the source's for its own.
    Overlapping,
    /// Its revision is higher, but not that of each key.
    Raised,
    /// Nothing more is needed, or possible.
    Settled,
}

impl Revisions {
    /// `issued` is the source's highest known revision, and `margin` what a raise adds to it.
    pub fn of(mode: Mode, record: &Record, issued: i64, margin: i64) -> Self {
        let needed = match mode {
            // Two sites that are mirrors for each other would otherwise raise each other for ever.
            Mode::Follow if record.raised.max(record.floor) > 0 => return Self::Settled,
            // Nobody knows how far the source went after the copier last saw it.
            Mode::Promote => issued.saturating_add(margin / 2),
            _ => issued.saturating_add(MIN_MARGIN),
        };
        match (record.raised >= needed, record.floor >= needed) {
            (false, _) => Self::Overlapping,
            (true, false) => Self::Raised,
            (true, true) => Self::Settled,
        }
    }
}

/// All that decides the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State {
    pub lineage: Lineage,
    pub keys: Keys,
    pub leases: LeaseKind,
    pub revisions: Revisions,
}

/// A step. `steps.rs` performs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    HoldLeases,
    CheckHistory,
    CompareOldKeys,
    Raise,
    MakeRoom,
    Pass,
    Follow,
    CompareAll,
    Lift,
    MakeLeasesReal,
    /// Gives the keys to the target's clients.
    HandOver,
}

pub fn next_step(mode: Mode, state: State) -> Action {
    let State { lineage, keys, leases, revisions } = state;
    // A promotion has no source, so it takes the keys as they are.
    if mode != Mode::Promote {
        match (leases, lineage, revisions, keys) {
            (LeaseKind::Expiring, ..) => return Action::HoldLeases,
            (_, Lineage::Unchecked, ..) => return Action::CheckHistory,
            (_, Lineage::Unproven, ..) => return Action::CompareOldKeys,
            (.., Revisions::Overlapping, _) => return Action::Raise,
            (.., Keys::Outdated) => return Action::MakeRoom,
            (.., Keys::Trimmed) => return Action::Pass,
            _ if mode == Mode::Follow => return Action::Follow,
            (.., Keys::Exact) => return Action::CompareAll,
            (.., Keys::Compared) => {}
        }
    }
    match revisions {
        Revisions::Overlapping => Action::Raise,
        Revisions::Raised => Action::Lift,
        Revisions::Settled if leases != LeaseKind::Real => Action::MakeLeasesReal,
        Revisions::Settled => Action::HandOver,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_states() -> Vec<State> {
        let mut all = Vec::new();
        for lineage in [Lineage::Unchecked, Lineage::Unproven, Lineage::Confirmed] {
            for keys in [Keys::Outdated, Keys::Trimmed, Keys::Exact, Keys::Compared] {
                for leases in [LeaseKind::Expiring, LeaseKind::StandIn, LeaseKind::Real] {
                    let each = [Revisions::Overlapping, Revisions::Raised, Revisions::Settled];
                    all.extend(each.map(|revisions| State { lineage, keys, leases, revisions }));
                }
            }
        }
        all
    }

    #[test]
    fn no_key_is_changed_or_handed_over_without_its_proof() {
        for mode in [Mode::Once, Mode::Follow, Mode::CutOver, Mode::Promote] {
            for state in all_states() {
                let State { lineage, keys, leases, revisions } = state;
                let is_safe = match next_step(mode, state) {
                    Action::MakeRoom | Action::Pass | Action::Follow => {
                        mode != Mode::Promote
                            && lineage == Lineage::Confirmed
                            && revisions != Revisions::Overlapping
                    }
                    Action::HandOver => {
                        let is_proved = (lineage, keys) == (Lineage::Confirmed, Keys::Compared);
                        (mode == Mode::Promote || is_proved)
                            && (leases, revisions) == (LeaseKind::Real, Revisions::Settled)
                    }
                    // Both would double a mirror's data, or let its keys expire.
                    Action::Lift | Action::MakeLeasesReal => mode != Mode::Follow,
                    _ => true,
                };
                assert!(is_safe, "{mode:?} in {state:?}");
            }
        }
    }

    #[test]
    fn a_mirror_of_an_older_release_is_raised_only_when_it_ends() {
        let old = Record { floor: 1_000_000, ..Record::default() };
        let found = [Mode::Follow, Mode::CutOver].map(|mode| Revisions::of(mode, &old, 5, 10_000));
        assert_eq!(found, [Revisions::Settled, Revisions::Overlapping]);
    }
}
