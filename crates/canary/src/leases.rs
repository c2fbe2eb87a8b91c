//! `LeaseTimeToLive` on a canary. The lease and its keys are local state; only etcd's leader knows
//! the remaining time.

use crate::outbound::Query;
use crate::{Canary, dial};
use futures::future::BoxFuture;
use http::StatusCode;
use prost::Message;
use rusd_server::Error;
use rusd_server::leases::{LeaderLeases, RenewWait, TimeToLive};

/// The response has no keys, only a few numbers.
const MAX_RESPONSE_BYTES: usize = 4 << 10;

/// `leasepb.LeaseInternalResponse`.
#[derive(Message)]
struct LeaseResponse {
    #[prost(message, optional, tag = "1")]
    lease: Option<Remaining>,
}

#[derive(Message)]
struct Remaining {
    #[prost(int64, tag = "3")]
    ttl_secs: i64,
}

/// Returns `None` if the lease has ended.
async fn remaining_secs(canary: &Canary, lease: i64) -> Result<Option<i64>, Error> {
    let _slot = canary.lease_queries.acquire().await.map_err(|_| Error::Stopped)?;
    let leader = canary.server.consensus.believed_leader();
    let sent = dial::query(canary, leader, Query::TimeToLive { lease }).await;
    let (response, _connection) = sent.map_err(|_| Error::NoLeader)?;
    match response.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => return Ok(None),
        _ => return Err(Error::LeaderChanged),
    }
    let body = axum::body::to_bytes(response.into_body(), MAX_RESPONSE_BYTES).await.ok();
    let remaining = body.and_then(|body| LeaseResponse::decode(body).ok()?.lease);
    Ok(Some(remaining.ok_or(Error::TimeoutConnectionLost)?.ttl_secs))
}

impl LeaderLeases for Canary {
    fn renew(&self, _: Vec<i64>, _: RenewWait) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>> {
        Box::pin(async { Err(Error::NotForLearner) })
    }

    fn time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>> {
        Box::pin(async move {
            self.server.read.linearizable().await?;
            let Some((lease, keys)) = self.server.state.lease(id, keys) else { return Ok(None) };
            let timeout = self.server.config.request_timeout();
            let remaining = tokio::time::timeout(timeout, remaining_secs(self, id)).await;
            let remaining = remaining.map_err(|_| Error::Timeout)??;
            let granted_ttl_secs = lease.ttl_secs;
            Ok(remaining.map(|ttl_secs| TimeToLive { ttl_secs, granted_ttl_secs, keys }))
        })
    }
}
