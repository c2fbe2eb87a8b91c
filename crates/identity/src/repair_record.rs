//! The file `REPAIR`: what a repair needs to know across restarts, and cannot keep in the damaged
//! store. A missing or unreadable file reads as the default, with which nothing is assumed.

use crate::InitialMember;
use rusd_storage::StorageError;
use rusd_storage::engine::write_durably;
use rusd_storage::markers;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

const DAY_SECS: u64 = 24 * 60 * 60;
/// A disk that needs more in a day is broken.
const MAX_DAILY_REPAIRS: usize = 20;
/// Each of these changes the membership twice.
const MAX_DAILY_REPLACEMENTS: usize = 3;

/// The longest pause between two repairs of which the first has not helped.
const MAX_COOLDOWN_SECS: u64 = 60;

/// How the state compares with that of the other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trust {
    /// Its hash has equaled a majority's, or it grew from an empty cluster.
    Trusted,
    /// A comparison is due. The member serves, but proposes no deltas.
    Uncompared,
    /// It was just repaired, or a peer has found it different. It is compared before it is served.
    Unverified,
    /// It differs from a majority's. Only a person's decision replaces it.
    Diverged,
}

/// A replacement that a leader has agreed to. It is completed whatever happens to the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The new id, with the name and URLs of the old one.
    pub member: InitialMember,
    /// Whether the old member was a learner.
    pub is_learner: bool,
    /// The history of that leader.
    pub incarnation: u64,
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairRecord {
    /// `None` before the first comparison or repair.
    pub trust: Option<Trust>,
    /// Only release 0.3.0 uses it.
    pub is_unconfirmed_copy: bool,
    /// A copy of the member list, unless it equals that of the identity file.
    pub members: Option<Vec<InitialMember>>,
    /// When the state was repaired, in Unix seconds.
    pub repairs: Vec<u64>,
    /// How many of those in a row were never verified.
    pub futile_repairs: u32,
    /// When the member was replaced.
    pub replacements: Vec<u64>,
    /// Set by `rusd rejoin`.
    pub must_rejoin: bool,
    /// The replacement in progress.
    pub replacement: Option<Replacement>,
}

fn now_secs() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn of_last_day(times: &[u64]) -> impl Iterator<Item = u64> {
    times.iter().copied().filter(|time| time.abs_diff(now_secs()) < DAY_SECS)
}

impl RepairRecord {
    /// Reads the record of a member directory.
    pub fn load(member_dir: &Path) -> Self {
        let parsed = match std::fs::read(member_dir.join(markers::REPAIR)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Self::default(),
            read => read.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()),
        };
        parsed.unwrap_or(Self { trust: Some(Trust::Uncompared), ..Self::default() })
    }

    /// Writes it durably. It blocks.
    ///
    /// # Errors
    /// An I/O error.
    pub fn save(&self, member_dir: &Path) -> Result<(), StorageError> {
        let text = serde_json::to_string_pretty(self).expect("numbers and strings always encode");
        write_durably(&member_dir.join(markers::REPAIR), &text)
    }

    /// Counts a repair of the state, which is then to be verified. It must be saved first.
    pub fn begin_repair(&mut self) {
        self.repairs = of_last_day(&self.repairs).chain([now_secs()]).collect();
        let was_futile = self.trust == Some(Trust::Unverified);
        self.futile_repairs = if was_futile { self.futile_repairs.saturating_add(1) } else { 0 };
        if self.trust != Some(Trust::Diverged) {
            self.trust = Some(Trust::Unverified);
        }
    }

    /// Sets the trust, and counts a repair if there is one.
    pub fn set_trust(&mut self, trust: Trust, is_repair: bool) {
        if is_repair {
            self.begin_repair();
        }
        self.trust = Some(trust);
    }

    /// Whether the last repair has not helped, and was too recent for another. A disk that fails
    /// for a minute must not use up the repairs of a day.
    pub fn is_cooling_down(&self) -> bool {
        let cooldown = 2_u64.saturating_pow(self.futile_repairs).min(MAX_COOLDOWN_SECS);
        self.trust == Some(Trust::Unverified)
            && self.repairs.last().is_some_and(|last| last.abs_diff(now_secs()) < cooldown)
    }

    /// Whether a replacement was requested or has begun.
    pub fn is_rejoining(&self) -> bool {
        self.must_rejoin || self.replacement.is_some()
    }

    /// The record of the member that replaces this one on the same disk.
    pub fn of_successor(&self) -> Self {
        let replacements = of_last_day(&self.replacements).chain([now_secs()]).collect();
        Self { repairs: self.repairs.clone(), replacements, ..Self::default() }
    }

    /// The number of repairs and replacements in the last 24 hours.
    pub fn recent_repairs(&self) -> usize {
        of_last_day(&self.repairs).chain(of_last_day(&self.replacements)).count()
    }

    /// Whether the disk has caused too much damage for another repair.
    pub fn is_exhausted(&self) -> bool {
        of_last_day(&self.repairs).count() >= MAX_DAILY_REPAIRS
            || of_last_day(&self.replacements).count() >= MAX_DAILY_REPLACEMENTS
    }
}

#[test]
fn only_a_futile_repair_delays_the_next() {
    let mut record = RepairRecord::default();
    for _ in 0..10 {
        record.begin_repair();
    }
    assert!(record.is_cooling_down() && !record.is_exhausted());
    record.trust = Some(Trust::Trusted);
    assert!(!record.is_cooling_down());
    record.repairs = vec![now_secs() - DAY_SECS; MAX_DAILY_REPAIRS];
    record.begin_repair();
    assert_eq!((record.recent_repairs(), record.futile_repairs), (1, 0));
}
