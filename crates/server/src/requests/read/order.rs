//! The order in which a leader asks the voters to confirm a read. It asks only as many as a quorum
//! needs, so the fastest should come first.

use parking_lot::Mutex;
use std::collections::BTreeSet;

/// Several confirmations may use it at the same time.
#[derive(Default)]
pub struct VoterOrder(Mutex<Vec<u64>>);

impl VoterOrder {
    /// Returns these voters in order. It forgets all others, and new ones come last.
    pub fn of(&self, mut voters: BTreeSet<u64>) -> Vec<u64> {
        let mut order = self.0.lock();
        order.retain(|id| voters.remove(id));
        order.extend(voters);
        order.clone()
    }

    /// Moves the voters to the end that were asked, but had not confirmed when a quorum had. The
    /// others keep their order, because nothing new is known about those that were not asked.
    pub fn move_back(&self, asked: &[u64], granted: &BTreeSet<u64>) {
        self.0.lock().sort_by_key(|id| asked.contains(id) && !granted.contains(id));
    }
}

#[test]
fn only_a_late_voter_loses_its_place() {
    let (order, voters) = (VoterOrder::default(), || BTreeSet::from([2, 3, 4, 5]));
    assert_eq!(order.of(voters()), [2, 3, 4, 5]);
    // The request of 2 is its confirmation, so only 3 is asked.
    order.move_back(&[3], &[1, 2, 3].into());
    assert_eq!(order.of(voters()), [2, 3, 4, 5]);
    // A confirmation that 3 has missed ends before another one, which does not undo that.
    order.move_back(&[2, 3, 4, 5], &[1, 2, 5].into());
    order.move_back(&[2], &[1, 2, 4].into());
    assert_eq!(order.of(voters()), [2, 5, 3, 4]);
    assert_eq!(order.of([0, 3, 5].into()), [5, 3, 0]);
}
