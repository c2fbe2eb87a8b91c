//! What a standby does beyond following the log, as any learner does.
//!
//! | file | job |
//! |---|---|
//! | `lag.rs` | measures how old its data is |
//! | `missed_switch.rs` | learns of its role from its peers |
//! | `promotion.rs` | makes it part of a new cluster, when the voters are lost |
//! | `stand_in.rs` | forwards the writes of clients that have not found the new voters yet |
//! | `switch.rs` | remembers the last switch of the sites |

pub mod lag;
mod missed_switch;
pub mod promotion;
pub mod stand_in;
pub mod switch;

use crate::Server;
use rusd_api::sites::{LogEnd, Switch};

/// What a member keeps about standbys.
#[derive(Default)]
pub struct Standby {
    /// How often a standby had the hash of this member as its leader.
    pub hash_matches: rusd_storage::measure::Counter,
    samples: parking_lot::Mutex<lag::Samples>,
    switch: parking_lot::Mutex<Option<Switch>>,
    /// Held during each step of a promotion, and while a switch is recorded.
    promoting: tokio::sync::Mutex<()>,
}

/// Where this member's log ends. A forced start and a promotion keep all of it.
pub fn stored_log_end(server: &Server) -> LogEnd {
    let (bounds, floor) = server.engine.log_bounds();
    let last = bounds.map(|(_, last)| last).max(floor);
    last.map_or_else(LogEnd::default, |last| LogEnd { term: last.term, index: last.index + 1 })
}

/// Runs on every member, since any may become a standby. It never returns.
pub async fn run(server: &Server) {
    tokio::join!(lag::measure(server), lag::judge(server), missed_switch::watch(server));
}
