//! Lease checker: leases never expire early (safety), and do expire eventually (liveness).
//!
//! | rule | how a violation is seen |
//! |---|---|
//! | a lease's key stays until the last acknowledged TTL ends | its deletion comes too early |
//! | no member reports the lease as gone before then | a client gets such a response |
//! | when a lease is gone, its key is gone, too | a client reads the key |
//! | a lease that isn't renewed expires | leases are left after the run |
//!
//! Leases whose revocation was requested may lose their keys at any time.

use crate::TEST_TIMEOUT;
use crate::linearizability::checker::Violation;
use crate::linearizability::clients::{Members, channel, kv};
use crate::linearizability::lease_clients::{LeaseRecord, PREFIX};
use crate::linearizability::watchers::WatchRecord;
use rusd_api::etcdserverpb::lease_client::LeaseClient;
use rusd_api::etcdserverpb::{LeaseLeasesRequest, RangeRequest};
use std::collections::HashMap;
use std::time::{Duration, Instant};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Compares the acknowledged TTLs with the times at which watchers received deletions.
pub fn check(tenancies: &[LeaseRecord], watchers: &[Vec<(u64, WatchRecord)>]) -> Vec<Violation> {
    let deleted = deletions(watchers);
    let mut violations = Vec::new();
    for tenancy in tenancies {
        let mut bad = |what: String| violations.push(Violation(format!("{what}: {tenancy:?}")));
        let promised = tenancy.promises.iter().map(|promise| promise.1).max().unwrap_or(0);
        let early = |at: u64| at < promised && tenancy.revoked.is_none_or(|revoked| at < revoked);
        if let Some(at) = deleted.get(tenancy.key.as_str()).filter(|at| early(**at)) {
            bad(format!("its key was deleted by {at}, {} us early", promised - at));
        }
        if let Some(at) = tenancy.gone.filter(|at| early(*at)) {
            bad(format!("it was gone by {at}, {} us early", promised - at));
        }
        if let Some((at, revision)) = tenancy.orphaned_key {
            bad(format!("it was gone, but its key was there at {at}, revision {revision}"));
        }
    }
    violations
}

/// When a watcher first received the deletion of each lease's key. Each of these keys is created
/// only once.
fn deletions(watchers: &[Vec<(u64, WatchRecord)>]) -> HashMap<&str, u64> {
    let mut deleted: HashMap<&str, u64> = HashMap::new();
    for (time, moment) in watchers.iter().flatten() {
        let WatchRecord::Events { events, .. } = moment else { continue };
        for event in events
            .iter()
            .filter(|event| event.change.now.is_none() && event.change.key.starts_with(PREFIX))
        {
            let first = deleted.entry(event.change.key.as_str()).or_insert(*time);
            *first = (*first).min(*time);
        }
    }
    deleted
}

/// Waits until no member has a lease or a leased key. The cluster must be healthy, and no client
/// may renew leases.
pub async fn wait_all_expired(members: &Members, violations: &mut Vec<String>) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    for (member, url) in members {
        loop {
            let left = left(url).await;
            if left == Ok((0, 0)) {
                break;
            }
            if Instant::now() > deadline {
                violations.push(format!(
                    "member {member} still has (leases, keys of leases) after {TEST_TIMEOUT:?} \
                     in peace: {left:?}"
                ));
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn left(url: &str) -> Result<(usize, i64), String> {
    let request = RangeRequest {
        key: PREFIX.into(),
        range_end: "lease0".into(),
        count_only: true,
        ..Default::default()
    };
    let keys = kv(url, REQUEST_TIMEOUT)
        .range(request)
        .await
        .map_err(|status| status.to_string())?
        .into_inner()
        .count;
    let leases = LeaseClient::new(channel(url, REQUEST_TIMEOUT))
        .lease_leases(LeaseLeasesRequest {})
        .await
        .map_err(|status| status.to_string())?;
    Ok((leases.into_inner().leases.len(), keys))
}
