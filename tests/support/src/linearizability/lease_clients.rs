//! Lease workload. Each client (tenant) is granted a lease, attaches a key, keeps it alive for a
//! while through random members, and then revokes or abandons it. It records every acknowledged
//! TTL.
//!
//! If a request *sent* at time t grants or renews a lease for T seconds, the lease is guaranteed
//! until at least t + T, since the server decided after t. All times are from the test's monotonic
//! clock.

use crate::linearizability::clients::{Kv, Shared, Token, channel, kv_over};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_api::etcdserverpb::lease_client::LeaseClient;
use rusd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// All keys of tenants begin with this.
pub const PREFIX: &str = "lease/";
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);
const NOT_FOUND: &str = "etcdserver: requested lease not found";

/// What a client observed about one lease. Times are microseconds since the run began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The lease's id.
    pub id: i64,
    /// The key attached to it.
    pub key: String,
    /// The revision of the put that attached it, if that was acknowledged.
    pub attached: Option<i64>,
    /// The acknowledged grants and renewals: when each was requested, and until when it holds.
    pub promises: Vec<(u64, u64)>,
    /// When the client requested the revocation.
    pub revoked: Option<u64>,
    /// When a member reported that the lease doesn't exist.
    pub gone: Option<u64>,
    /// When, after that, a linearizable read still found the key, and at which revision.
    pub orphaned_key: Option<(u64, i64)>,
}

/// All leases of a run.
#[derive(Default)]
pub struct LeaseRecords(Mutex<Vec<LeaseRecord>>);

impl LeaseRecords {
    /// What was recorded so far.
    pub fn all(&self) -> Vec<LeaseRecord> {
        self.0.lock().expect("no panic while held").clone()
    }

    fn add(&self, tenancy: LeaseRecord) {
        self.0.lock().expect("no panic while held").push(tenancy);
    }
}

/// The result of a lease request.
enum LeaseStatus {
    /// The lease is alive, with this acknowledged TTL in seconds.
    Alive(i64),
    Gone,
    Unknown,
}

struct Tenant {
    shared: Arc<Shared>,
    random: StdRng,
    channels: Vec<Channel>,
    token: Token,
}

/// Runs one tenant until the run ends.
pub async fn tenant(shared: Arc<Shared>, register: Arc<LeaseRecords>, number: usize, seed: u64) {
    let channels = shared.endpoints.iter().map(|url| channel(url, REQUEST_TIMEOUT)).collect();
    let random = StdRng::seed_from_u64(seed.wrapping_add(number as u64 * 104_729));
    let mut tenant = Tenant { shared, random, channels, token: Token::default() };
    for count in 0.. {
        if tenant.shared.stopped() {
            return;
        }
        // The token may have ended.
        tenant.token.set(None);
        let id = 1 + (i64::try_from(number).expect("few tenants") << 32) + count;
        let tenancy = tenant.live(id, format!("{PREFIX}{number}/{count}")).await;
        register.add(tenancy);
        tenant.pause(10..200).await;
    }
}

impl Tenant {
    async fn pause(&mut self, milliseconds: std::ops::Range<u64>) {
        tokio::time::sleep(Duration::from_millis(self.random.random_range(milliseconds))).await;
    }

    async fn random_member(&mut self) -> Channel {
        let member = self.shared.choose(&mut self.random);
        self.shared.admit(member, &self.channels[member], &self.token).await;
        self.channels[member].clone()
    }

    async fn lessor(&mut self) -> LeaseClient<InterceptedService<Channel, Token>> {
        LeaseClient::with_interceptor(self.random_member().await, self.token.clone())
    }

    async fn kv(&mut self) -> Kv {
        kv_over(self.random_member().await, self.token.clone())
    }

    /// Takes one lease, and uses it until its end.
    async fn live(&mut self, id: i64, key: String) -> LeaseRecord {
        let mut tenancy = LeaseRecord { id, key, ..LeaseRecord::default() };
        let ttl = self.random.random_range(2..5);
        let mut granter = self.lessor().await;
        let call = self.shared.call().await;
        let asked = self.shared.now();
        let granted = granter.lease_grant(LeaseGrantRequest { ttl, id }).await;
        drop(call);
        // Without a response the lease may still exist. It is never renewed, so it must expire.
        let Ok(granted) = granted else { return tenancy };
        self.note(&mut tenancy, asked, LeaseStatus::Alive(granted.into_inner().ttl));
        self.attach(&mut tenancy).await;
        let until = self.shared.now() + self.random.random_range(0..6_000_000);
        while tenancy.gone.is_none() && self.shared.now() < until && !self.shared.stopped() {
            self.pause(100..700).await;
            let asked = self.shared.now();
            let observed = self.keep_alive(id).await;
            self.note(&mut tenancy, asked, observed);
        }
        if tenancy.gone.is_some() {
            self.check_ended(&mut tenancy).await;
        } else if self.random.random_bool(0.2) {
            let _call = self.shared.call().await;
            tenancy.revoked = Some(self.shared.now());
            let _ = self.lessor().await.lease_revoke(LeaseRevokeRequest { id }).await;
        }
        tenancy
    }

    fn note(&self, tenancy: &mut LeaseRecord, asked: u64, observed: LeaseStatus) {
        match observed {
            LeaseStatus::Alive(ttl) => tenancy
                .promises
                .push((asked, asked + u64::try_from(ttl).expect("a TTL is positive") * 1_000_000)),
            LeaseStatus::Gone => tenancy.gone = tenancy.gone.or(Some(self.shared.now())),
            LeaseStatus::Unknown => {}
        }
    }

    async fn attach(&mut self, tenancy: &mut LeaseRecord) {
        let _call = self.shared.call().await;
        let request = PutRequest {
            key: tenancy.key.clone().into(),
            value: "here".into(),
            lease: tenancy.id,
            ..Default::default()
        };
        let mut client = self.kv().await;
        if self.random.random_bool(0.3) {
            // The end of a lease must delete all of its keys, which `wait_all_expired` checks.
            let key = format!("{}/second", tenancy.key).into();
            let _ = client.put(PutRequest { key, ..request.clone() }).await;
        }
        match client.put(request).await {
            Ok(response) => {
                tenancy.attached = response.into_inner().header.map(|header| header.revision)
            }
            Err(status) if status.message() == NOT_FOUND => {
                self.note(tenancy, 0, LeaseStatus::Gone)
            }
            Err(_) => {}
        }
    }

    async fn keep_alive(&mut self, id: i64) -> LeaseStatus {
        let _call = self.shared.call().await;
        let mut client = self.lessor().await;
        let asked = async {
            let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
            let mut responses = client.lease_keep_alive(requests).await?.into_inner();
            responses.message().await
        };
        match tokio::time::timeout(REQUEST_TIMEOUT, asked).await {
            Ok(Ok::<_, Status>(Some(response))) if response.ttl > 0 => {
                LeaseStatus::Alive(response.ttl)
            }
            Ok(Ok(Some(_))) => LeaseStatus::Gone,
            _ => LeaseStatus::Unknown,
        }
    }

    /// Checks that a lease that is gone has taken its key with it.
    async fn check_ended(&mut self, tenancy: &mut LeaseRecord) {
        let _call = self.shared.call().await;
        let request = RangeRequest { key: tenancy.key.clone().into(), ..Default::default() };
        let Ok(response) = self.kv().await.range(request).await else {
            return;
        };
        let response = response.into_inner();
        if response.kvs.iter().any(|kv| kv.lease == tenancy.id) {
            tenancy.orphaned_key =
                Some((self.shared.now(), response.header.map_or(0, |header| header.revision)));
        }
    }
}
