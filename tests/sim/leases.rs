//! Clients that revoke a short lease and at once grant its id again, with a long TTL. Whatever a
//! leader still does for the short lease must not shorten the long one. That takes a fault while a
//! grant is in flight, so these clients run only around the moments at which faults begin.

use crate::cluster::Cluster;
use crate::faults;
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, request, until_ok};
use futures::future::join_all;
use rusd::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// Number of clients during a fault, and during one of the first leader transfers.
const FAULT_CLIENTS: usize = 3;
const TRANSFER_CLIENTS: usize = 12;
/// How many ids each client uses for one fault, at most.
const ROUNDS_MAX: usize = 6;
/// Above the ids of the first tenant in `tests/support/src/linearizability`, and below those of the
/// others. The server takes ids from 2^32 on for its own, which are not reused.
const FIRST_ID: i64 = 1 << 30;
const TRANSFERS: usize = 5;
const SHORT_TTL_SECS: i64 = 4;
/// Longer than any run.
const LONG_TTL_SECS: i64 = 100_000;
/// Short, because the next fault waits for the clients.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The long leases of a run.
#[derive(Default)]
pub struct ReusedLeases {
    used_ids: Cell<i64>,
    grants: RefCell<Vec<LongGrant>>,
}

struct LongGrant {
    id: i64,
    era: usize,
    requested: Instant,
    is_acknowledged: bool,
}

impl ReusedLeases {
    /// Runs `fault`, often while the clients are at work.
    pub async fn around(&self, cluster: &Cluster, fault: impl Future<Output = ()>) {
        if cluster.world.load.tenants == 0 || cluster.chance(0.8) {
            return fault.await;
        }
        self.reuse_during(cluster, FAULT_CLIENTS, fault).await;
    }

    async fn reuse_during(&self, cluster: &Cluster, count: usize, fault: impl Future<Output = ()>) {
        // Gets a permit for each response, and is closed when the clients have stopped.
        let responses = Semaphore::new(0);
        let is_injected = Cell::new(false);
        let client = async || {
            for _ in 0..ROUNDS_MAX {
                if is_injected.get() || self.reuse(cluster, &responses).await.is_err() {
                    return;
                }
            }
        };
        let clients = async {
            join_all((0..count).map(|_| client())).await;
            responses.close();
        };
        let inject = async {
            drop(responses.acquire_many(cluster.between(0..12)).await);
            fault.await;
            is_injected.set(true);
        };
        tokio::join!(clients, inject);
    }

    /// A departing leader checkpoints each lease for a successor whose election timeout it doesn't
    /// know. Each transfer gets a new lease, because an old one has gained time from earlier ones.
    pub async fn across_transfers(&self, cluster: &Cluster) {
        if !cluster.world.has_mixed_timeouts {
            return;
        }
        for _ in 0..TRANSFERS {
            if cluster.has_violations() || self.reuse(cluster, &Semaphore::new(0)).await.is_err() {
                return;
            }
            let transfer = async { println!("transfer: {:?}", faults::move_leader(cluster).await) };
            self.reuse_during(cluster, TRANSFER_CLIENTS, transfer).await;
            self.verify(cluster).await;
        }
    }

    async fn reuse(&self, cluster: &Cluster, responses: &Semaphore) -> Result<(), String> {
        let id = FIRST_ID + self.used_ids.replace(self.used_ids.get() + 1);
        let grant = |ttl| {
            request(cluster.pick(&cluster.voters()), CLIENT_TIMEOUT, async move |mut client| {
                client.lease.lease_grant(LeaseGrantRequest { ttl, id }).await.map(drop)
            })
        };
        grant(SHORT_TTL_SECS).await?;
        responses.add_permits(1);
        revoke(cluster, id, CLIENT_TIMEOUT).await?;
        responses.add_permits(1);
        let (requested, era) = (Instant::now(), cluster.history.era());
        let granted = grant(LONG_TTL_SECS).await;
        let is_acknowledged = granted.is_ok();
        self.grants.borrow_mut().push(LongGrant { id, era, requested, is_acknowledged });
        responses.add_permits(1);
        granted
    }

    /// Demands that the long leases have the rest of their TTL, and revokes them. The cluster must
    /// have recovered.
    pub async fn verify(&self, cluster: &Cluster) {
        let verify = async |LongGrant { id, era, requested, is_acknowledged }| {
            let ttl = loop {
                let seat = cluster.pick(&cluster.voters());
                let response = request(seat, REQUEST_TIMEOUT, async |mut client| {
                    client
                        .lease
                        .lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false })
                        .await
                });
                match response.await {
                    Ok(response) => break response.into_inner().ttl,
                    Err(_) => tokio::time::sleep(RETRY_DELAY).await,
                }
            };
            // Both figures are rounded down.
            let promised = LONG_TTL_SECS - requested.elapsed().as_secs() as i64 - 1;
            if is_acknowledged && era == cluster.history.era() && ttl < promised {
                cluster.violation(format!("the reused lease {id} has {ttl} of {promised} s left"));
            }
            while revoke(cluster, id, REQUEST_TIMEOUT).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        };
        let all = join_all(self.grants.take().into_iter().map(verify));
        match tokio::time::timeout(cluster.world.progress_timeout(), all).await {
            Ok(all) if all.is_empty() => {}
            Ok(all) => println!("checked {} reused leases", all.len()),
            Err(_) => cluster.violation("the reused leases cannot be read and revoked"),
        }
    }
}

/// Revokes the leases of the scenario and its actors that `is_chosen` accepts. They outlast any
/// run, and a lost history may have brought some back. The recorded clients' short ones must
/// expire.
pub async fn revoke_long(cluster: &Cluster, is_chosen: impl Fn(i64) -> bool) {
    let all = until_ok(cluster, async |mut client| {
        client.get("other/alive").await?;
        client.lease.lease_leases(LeaseLeasesRequest {}).await
    });
    let ids = all.await.into_inner().leases.into_iter().map(|lease| lease.id);
    join_all(ids.filter(|id| is_chosen(*id)).map(async |id| {
        let question = LeaseTimeToLiveRequest { id, keys: false };
        let lease = until_ok(cluster, async |mut it| it.lease.lease_time_to_live(question).await);
        let is_long = lease.await.get_ref().granted_ttl > 10 * SHORT_TTL_SECS;
        while is_long && revoke(cluster, id, REQUEST_TIMEOUT).await.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }))
    .await;
}

/// Also succeeds if there is no such lease.
pub async fn revoke(cluster: &Cluster, id: i64, timeout: Duration) -> Result<(), String> {
    request(cluster.pick(&cluster.voters()), timeout, async |mut client| {
        match client.lease.lease_revoke(LeaseRevokeRequest { id }).await {
            Err(status) if status.code() != tonic::Code::NotFound => Err(status),
            _ => Ok(()),
        }
    })
    .await
}
