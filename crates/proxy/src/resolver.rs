//! `--resolver-prefix`: each proxy keeps a leased key under the prefix, and lists all of them as
//! the members. Keys and values have the format of etcd's proxy and of its gRPC name resolver.

use super::forwarder::Forwarder;
use super::keep_alive;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rusd_api::etcdserverpb::kv_client::KvClient;
use rusd_api::etcdserverpb::lease_client::LeaseClient;
use rusd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, Member, PutRequest, RangeRequest,
};
use rusd_client::DEADLINE_EXCEEDED;
use rusd_frontend::grpc::prefix_end;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Long enough for a failover.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of the requests that a client or the shutdown waits for.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Where a proxy registers, and for how long.
#[derive(Clone, Debug)]
pub struct ResolverConfig {
    /// `--resolver-prefix`, after `--namespace`.
    pub prefix: String,
    /// `--resolver-ttl`; positive.
    pub ttl_secs: i64,
}

pub(super) struct Resolver {
    cluster: Forwarder,
    config: ResolverConfig,
    name: String,
    url: String,
    /// Is returned while the cluster is unreachable, so that clients forget no proxy.
    last_list: Mutex<Vec<Member>>,
}

impl Resolver {
    pub fn new(cluster: Forwarder, config: ResolverConfig, name: String, url: String) -> Self {
        Self { cluster, config, name, url, last_list: Mutex::default() }
    }

    /// Returns the registered proxies.
    pub async fn members(&self) -> Vec<Member> {
        let key = self.key("");
        let range_end = prefix_end(&key);
        let range = RangeRequest { key, range_end, serializable: true, ..Default::default() };
        let mut kv = KvClient::new(self.cluster.clone());
        if let Ok(Ok(response)) = timeout(REQUEST_TIMEOUT, kv.range(range)).await {
            let kvs = response.into_inner().kvs;
            *self.last_list.lock() = kvs.iter().filter_map(|kv| decode(&kv.value)).collect();
        }
        self.last_list.lock().clone()
    }

    /// Keeps this proxy registered until `stop` is cancelled.
    pub async fn register(&self, stop: &CancellationToken) {
        let mut lease = None;
        let interval = Duration::from_secs(self.config.ttl_secs.unsigned_abs()) / 3;
        stop.run_until_cancelled(async {
            loop {
                let outcome = timeout(REFRESH_TIMEOUT, self.refresh(&mut lease)).await;
                match outcome.unwrap_or_else(|_| Err(Status::deadline_exceeded(DEADLINE_EXCEEDED)))
                {
                    Ok(()) => sleep(interval).await,
                    Err(status) => {
                        tracing::warn!(error = status.message(), "failed to register the proxy");
                        sleep(RETRY_DELAY.min(interval)).await;
                    }
                }
            }
        })
        .await;
        if let Some(id) = lease {
            let mut leases = LeaseClient::new(self.cluster.clone());
            // If this fails, the lease expires.
            let _ = timeout(REQUEST_TIMEOUT, leases.lease_revoke(LeaseRevokeRequest { id })).await;
        }
    }

    /// Renews or replaces the lease, and writes the key if it is missing.
    async fn refresh(&self, lease: &mut Option<i64>) -> Result<(), Status> {
        if let Some(id) = *lease {
            let renewal = stream::iter([Ok(LeaseKeepAliveRequest { id })]).boxed();
            let mut responses = keep_alive::serve(self.cluster.clone(), Arc::default(), renewal);
            if responses.try_next().await?.is_none_or(|response| response.ttl <= 0) {
                *lease = None;
            }
        }
        let ttl = self.config.ttl_secs;
        let is_new = lease.is_none();
        let id = match *lease {
            Some(id) => id,
            None => {
                let mut leases = LeaseClient::new(self.cluster.clone());
                let granted = leases.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
                *lease.insert(granted.into_inner().id)
            }
        };
        let key = self.key(&self.url);
        let mut kv = KvClient::new(self.cluster.clone());
        let range = RangeRequest { key: key.clone(), count_only: true, ..Default::default() };
        if is_new || kv.range(range).await?.into_inner().count == 0 {
            let metadata = json!({ "name": self.name }).to_string();
            let value = json!({ "Op": 0, "Addr": self.url, "Metadata": metadata }).to_string();
            kv.put(PutRequest { key, value: value.into(), lease: id, ..Default::default() })
                .await?;
            tracing::info!(url = self.url, ttl_secs = ttl, "registered the proxy");
        }
        Ok(())
    }

    fn key(&self, url: &str) -> Bytes {
        format!("{}/{url}", self.config.prefix).into()
    }
}

/// Parses a registration. Its metadata are JSON inside a string.
fn decode(value: &[u8]) -> Option<Member> {
    let entry: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value =
        serde_json::from_str(entry["Metadata"].as_str().unwrap_or_default()).unwrap_or_default();
    Some(Member {
        name: metadata["name"].as_str().unwrap_or_default().into(),
        client_ur_ls: vec![entry["Addr"].as_str()?.into()],
        ..Member::default()
    })
}
