//! What a standby does beyond following the log, as any learner does.
//!
//! | file | job |
//! |---|---|
//! | `lag.rs` | measures how old its data is |
//! | `promotion.rs` | makes it part of a new cluster, when the voters are lost |

pub mod lag;
pub mod promotion;

/// What a member keeps about standbys.
#[derive(Default)]
pub struct Standby {
    /// How often a standby had the hash of this member as its leader.
    pub hash_matches: rusd_storage::measure::Counter,
    samples: parking_lot::Mutex<lag::Samples>,
    /// Held during each step of a promotion.
    promoting: tokio::sync::Mutex<()>,
}
