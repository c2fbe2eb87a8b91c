//! Tests of the lease checker.

use crate::linearizability::history::Change;
use crate::linearizability::lease_checker::check;
use crate::linearizability::lease_clients::LeaseRecord;
use crate::linearizability::watchers::{WatchEvent, WatchRecord};

const KEY: &str = "lease/0/0";

/// A lease that is guaranteed until 5 s, by the response to a request sent at 3 s.
fn tenancy() -> LeaseRecord {
    let promises = vec![(1_000_000, 3_000_000), (3_000_000, 5_000_000)];
    LeaseRecord { id: 1, key: KEY.into(), attached: Some(2), promises, ..LeaseRecord::default() }
}

fn deleted(at: u64) -> Vec<(u64, WatchRecord)> {
    let event =
        WatchEvent { revision: 3, change: Change { key: KEY.into(), now: None }, previous: None };
    vec![(at, WatchRecord::Events { header: 3, events: vec![event], fragment: false })]
}

fn judge(tenancy: LeaseRecord, deleted_at: u64) -> usize {
    check(&[tenancy], &[deleted(9_000_000), deleted(deleted_at)]).len()
}

#[test]
fn a_lease_that_expires_on_time_passes() {
    assert_eq!(judge(tenancy(), 5_000_001), 0);
    assert_eq!(judge(LeaseRecord { gone: Some(6_000_000), ..tenancy() }, 5_500_000), 0);
    assert_eq!(
        judge(LeaseRecord { revoked: Some(3_500_000), ..tenancy() }, 3_600_000),
        0,
        "it was asked to be revoked"
    );
}

#[test]
fn a_lease_that_expires_early_is_caught() {
    assert_eq!(judge(tenancy(), 4_999_999), 1, "by its key");
    assert_eq!(
        judge(LeaseRecord { gone: Some(4_000_000), ..tenancy() }, 6_000_000),
        1,
        "by what was said"
    );
    assert_eq!(
        judge(LeaseRecord { revoked: Some(4_500_000), ..tenancy() }, 4_400_000),
        1,
        "before it was asked to be revoked"
    );
}

#[test]
fn a_key_that_outlives_its_lease_is_caught() {
    assert_eq!(
        judge(
            LeaseRecord { gone: Some(6_000_000), orphaned_key: Some((6_100_000, 3)), ..tenancy() },
            7_000_000
        ),
        1
    );
}
