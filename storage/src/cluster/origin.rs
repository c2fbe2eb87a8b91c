//! Origin: how a cluster incarnation began (bootstrapped, restored, or imported from etcd).
//!
//! It is known before the first entry, and so distinguishes incarnations that have no id yet
//! (`rusd_network::membership`).

/// The log index at which imported states begin. Every revision counts as an entry, and an imported
/// state may have millions of revisions but hardly any entries.
pub const IMPORTS_BEGIN: u64 = 1 << 32;

/// The origin of a state. All members of one incarnation have the same, or don't know it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin(u64);

impl Origin {
    /// There is no state yet. Such a member adopts its cluster's origin.
    pub const NONE: Self = Self(0);
    /// The cluster was bootstrapped by empty members.
    pub const BOOTSTRAPPED: Self = Self(1);
    /// The state was taken over from an etcd in use, or restored by a release that recorded no
    /// fingerprint.
    pub const IMPORTED: Self = Self(2);
    /// Numbers below this one are reserved for special origins.
    const FIRST_SNAPSHOT: u64 = 16;

    /// The state was restored from a snapshot with this fingerprint.
    pub const fn of_snapshot(fingerprint: u64) -> Self {
        Self(if fingerprint < Self::FIRST_SNAPSHOT {
            fingerprint + Self::FIRST_SNAPSHOT
        } else {
            fingerprint
        })
    }

    /// The inverse of [`Self::number`].
    pub const fn from_number(number: u64) -> Self {
        Self(number)
    }

    /// The encoding of this origin in messages and on disk.
    pub const fn number(self) -> u64 {
        self.0
    }

    /// Whether the state came from outside this cluster's log and bootstrap. An empty member that
    /// sees such a peer must not bootstrap a second cluster.
    pub const fn is_imported(self) -> bool {
        self.0 >= Self::IMPORTED.0
    }

    /// Whether the state was restored from a known snapshot.
    pub const fn is_restored(self) -> bool {
        self.0 >= Self::FIRST_SNAPSHOT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_never_taken_for_another_origin() {
        for fingerprint in [0, 1, 2, 15, 16, u64::MAX] {
            let origin = Origin::of_snapshot(fingerprint);
            assert!(origin.is_imported() && origin.is_restored(), "{fingerprint}");
            assert_eq!(Origin::from_number(origin.number()), origin);
        }
        assert!(!Origin::NONE.is_imported() && !Origin::BOOTSTRAPPED.is_imported());
    }
}
