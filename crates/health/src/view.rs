//! What one member knows of its own copy and of the sites. Its member list may be outdated, but the
//! member acts on that list: it refuses a promotion or a forced start that the list forbids.

use serde::Serialize;

/// The last entry of a log. As in Raft's elections, the greater one belongs to the newer log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct LogEnd {
    pub term: u64,
    pub index: u64,
}

/// A member's own account. IDs are in hex.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The incarnation whose peers it accepts; 0 if it knows none yet.
    pub incarnation: u64,
    /// Whether it has left its voters, and has nothing of the promoted cluster yet.
    pub is_waiting: bool,
    /// All members of its list.
    pub members: Vec<String>,
    /// The standbys of its list.
    pub standbys: Vec<String>,
    /// The voters by the newest membership in its log. `None` if it does not report them.
    pub voters: Option<Vec<String>>,
    /// Set if it came into its incarnation by a promotion.
    pub promotion: Option<Promotion>,
    pub switch: Option<Switch>,
}

/// What a standby recorded when it left its voters.
#[derive(Clone, Debug, Default)]
pub struct Promotion {
    /// The standbys that are promoted together.
    pub ids: Vec<String>,
    /// Where its own log ended.
    pub log_end: LogEnd,
}

/// The voters before and after a switch.
#[derive(Clone, Debug, Default)]
pub struct Switch {
    /// The newest record has the highest index.
    pub index: u64,
    pub from: Vec<String>,
    pub to: Vec<String>,
}

impl Promotion {
    /// Reads a ballot, whose index counts from 0.
    pub fn new(ids: Vec<u64>, last_term: u64, last_index: u64) -> Self {
        let log_end = LogEnd { term: last_term, index: last_index.saturating_add(1) };
        Self { ids: hex_ids(ids), log_end }
    }
}

impl Switch {
    pub fn new(index: u64, from: Vec<u64>, to: Vec<u64>) -> Self {
        Self { index, from: hex_ids(from), to: hex_ids(to) }
    }
}

/// Formats IDs as commands accept them.
pub fn hex_ids(ids: impl IntoIterator<Item = u64>) -> Vec<String> {
    ids.into_iter().map(|id| format!("{id:x}")).collect()
}
