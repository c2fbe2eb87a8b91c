//! Clients of the Lock and Election services. They give up calls at random moments, repeat them on
//! any member with the same lease, and may cancel the old call only after that. Their leases
//! outlast the run, so a client holds from its successful call until it first tries to release.
//!
//! There is one holder, who keeps its key. A waiter whose lease has ended fails, and all others
//! succeed after the faults. No member calls the revision of a successful call a future one.

use crate::cluster::{Cluster, name};
use crate::leases;
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, any_voter, request, request_over};
use futures::future::join_all;
use rusd::pb::etcdserverpb::{LeaseGrantRequest, RangeRequest};
use rusd_testkit::client::Client;
use rusd_testkit::contender::{Held, SERVICES, Service};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Request;

const CONTENDERS: usize = 3;
/// Below the ids of `leases.rs`.
const FIRST_LEASE: i64 = 1 << 29;
const LEASES_PER_GENERATION: i64 = 1 << 20;
const TTL_SECS: i64 = 100_000;

pub async fn run(cluster: &Cluster) {
    let first = FIRST_LEASE + LEASES_PER_GENERATION * cluster.actors.generation() as i64;
    // A holder of an earlier generation never releases.
    leases::revoke_long(cluster, |id| (FIRST_LEASE..first).contains(&id)).await;
    let contest = Contest { cluster, holders: Default::default(), next_lease: Cell::new(first) };
    let services = SERVICES.repeat(CONTENDERS).into_iter();
    join_all(services.map(|service| contest.contend(service))).await;
}

struct Contest<'a> {
    cluster: &'a Cluster,
    /// The holder's lease, for each service.
    holders: [Cell<Option<i64>>; SERVICES.len()],
    next_lease: Cell<i64>,
}

impl Contest<'_> {
    async fn contend(&self, service: Service) {
        let cluster = self.cluster;
        let holder = &self.holders[service as usize];
        let lease = loop {
            match self.grant().await {
                Some(lease) => break lease,
                None => sleep(cluster.world.election_timeout).await,
            }
        };
        while !self.cluster.actors.are_faults_over() {
            let held = self.acquire(service, lease).await;
            if let Some(other) = holder.replace(Some(lease)) {
                cluster.violation(format!("{service:?}: {lease:x} and {other:x} both hold it"));
            }
            self.check_key(&held, held.revision).await;
            let expired =
                if cluster.chance(0.15) { self.expire_waiter(service).await } else { None };
            cluster.pause(1).await;
            self.check_key(&held, 0).await;
            holder.set(None);
            let release = |client| service.release(client, held.clone());
            while request_over(self.client(), self.wait_time(), release).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
            if let Some(waiter) = expired {
                // A power cut leaves its connection silent.
                match timeout(REQUEST_TIMEOUT, waiter).await.map(|it| it.expect("no panic")) {
                    Err(_) => {}
                    Ok(Ok(held)) => {
                        cluster.violation(format!("{held:?} is acquired without a lease"))
                    }
                    Ok(Err(status)) => println!(
                        "{service:?} refused a waiter without a lease: {}",
                        status.message()
                    ),
                }
            }
            sleep(cluster.between(Duration::ZERO..Duration::from_secs(3))).await;
        }
        // A call that was cancelled late may have left a key.
        self.revoke(lease).await;
    }

    async fn acquire(&self, service: Service, lease: i64) -> Held {
        let mut is_retry = false;
        loop {
            let wait_time = self.wait_time();
            let mut request = Request::new(lease);
            if self.cluster.chance(0.3) {
                request.set_timeout(wait_time);
            }
            let mut call = Box::pin(service.acquire(self.client(), request));
            match timeout(wait_time, &mut call).await {
                Ok(Ok(held)) => {
                    let by = if is_retry { "a retry" } else { "the first call" };
                    println!("{service:?} acquired by {by} of {lease:x} at {}", held.revision);
                    return held;
                }
                Ok(Err(_)) => sleep(self.cluster.between(Duration::ZERO..RETRY_DELAY)).await,
                // As on a broken connection, the member learns late that the client has given up.
                Err(_) if self.cluster.chance(0.3) => {
                    drop(tokio::spawn(timeout(self.wait_time(), call)))
                }
                Err(_) => {}
            }
            is_retry = true;
        }
    }

    /// Queues a waiter behind the caller, who holds, and ends its lease. Returns its call.
    async fn expire_waiter(
        &self,
        service: Service,
    ) -> Option<tokio::task::JoinHandle<Result<Held, tonic::Status>>> {
        let lease = self.grant().await?;
        let call = tokio::spawn(service.acquire(self.client(), Request::new(lease)));
        self.cluster.pause(1).await;
        self.revoke(lease).await;
        Some(call)
    }

    /// Demands the holder's key from any member: serializably at a revision, or linearizably at 0.
    async fn check_key(&self, held: &Held, revision: i64) {
        let seat = self.cluster.pick(&self.cluster.voters());
        let key = held.leader.key.clone();
        let range =
            RangeRequest { key, revision, serializable: revision > 0, ..Default::default() };
        let read = async |mut client: Client| client.kv.range(range).await;
        let fault = match request(seat, self.wait_time(), read).await {
            Ok(found) if found.get_ref().kvs.is_empty() => "the holder has lost its key".into(),
            Err(error) if error.contains("future revision") => error,
            _ => return,
        };
        self.cluster.violation(format!("{fault}, at {}: {held:?}", name(seat)));
    }

    /// No id is granted twice, so a delayed grant cannot revive a lease.
    async fn grant(&self) -> Option<i64> {
        let id = self.next_lease.replace(self.next_lease.get() + 1);
        let mut client = self.client();
        let grant = client.lease.lease_grant(LeaseGrantRequest { ttl: TTL_SECS, id });
        timeout(REQUEST_TIMEOUT, grant).await.ok()?.ok().map(|_| id)
    }

    async fn revoke(&self, id: i64) {
        while leases::revoke(self.cluster, id, REQUEST_TIMEOUT).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }

    fn client(&self) -> Client {
        any_voter(self.cluster)
    }

    /// How long a client waits for a call: from a part of a commit to several elections.
    fn wait_time(&self) -> Duration {
        if self.cluster.actors.are_faults_over() {
            return REQUEST_TIMEOUT;
        }
        let longest = self.cluster.pick(&[10, 300, 1000, 3000, 6000]);
        Duration::from_millis(self.cluster.between(1..longest))
    }
}
