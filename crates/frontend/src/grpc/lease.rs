//! The Lease service. Operations that need the leader's clock go through `Api::leader_leases`; the
//! rest use the Raft log or local state.

// These RPCs are as frequent as those in `kv.rs`, which explains why their futures must be small.
#![warn(clippy::large_futures)]

use super::keep_alive::{KeepAliveStream, keep_alive};
use super::{Api, child_spans, unpack};
use rand::RngExt;
use rusd_api::etcdserverpb as pb;
use rusd_server::leases::TTL_MAX_SECS;
use rusd_server::requests::principal::Principal;
use rusd_server::requests::quota;
use rusd_server::{Error, Server};
use rusd_storage::Rejection;
use rusd_storage::command::{LeaseGrant, LeaseRevoke, Response as Applied, proposal};
use rusd_storage::raft::run_blocking;
use tonic::{Request, Response, Status, Streaming};

/// Grants a lease through the log. ID 0 requests a random ID, which is retried on collision.
pub async fn grant(
    server: &Server,
    id: i64,
    ttl_secs: i64,
    principal: &Principal,
) -> Result<(i64, i64, i64), Error> {
    if ttl_secs > TTL_MAX_SECS {
        return Err(Rejection::LeaseTtlTooLarge.into());
    }
    let ttl_secs = ttl_secs.max(server.config.lease_ttl_min_secs());
    loop {
        let chosen = if id == 0 { rand::rng().random_range(1..=i64::MAX) } else { id };
        let command = proposal::Command::LeaseGrant(LeaseGrant { id: chosen, ttl_secs });
        rusd_server::limits::admit(server, &command)?;
        quota::admit(server, quota::cost(&command)).await?;
        match server.propose.submit(command, principal).await {
            Err(Error::Rejected(Rejection::LeaseExists)) if id == 0 => continue,
            Ok(Applied::LeaseGrant { revision, id, ttl_secs, .. }) => {
                return Ok((revision, id, ttl_secs));
            }
            Ok(other) => return Ok((other.revision(), chosen, ttl_secs)),
            Err(error) => return Err(error),
        }
    }
}

#[tonic::async_trait]
impl pb::lease_server::Lease for Api {
    type LeaseKeepAliveStream = KeepAliveStream;

    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let span = child_spans::lease_grant(&request);
        let (credentials, request) = unpack(request);
        let principal = self.access.require_authenticated(&credentials).await?;
        let granted = grant(&self.server, request.id, request.ttl, &principal).await;
        child_spans::granted(
            span,
            granted.as_ref().map_or(request.id, |(_, id, _)| *id),
            request.ttl,
        );
        let (revision, id, ttl) = granted?;
        Ok(Response::new(pb::LeaseGrantResponse {
            header: self.header(revision),
            id,
            ttl,
            error: String::new(),
        }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let _step = child_spans::lease_revoke(&request);
        let (credentials, request) = unpack(request);
        self.access.require_authenticated(&credentials).await?;
        let command = proposal::Command::LeaseRevoke(LeaseRevoke { id: request.id });
        let principal = self.access.write(&credentials, &command).await?;
        let applied = self.server.propose.submit(command, &principal).await?;
        credentials.audit(|call| call.applied(&applied));
        Ok(Response::new(pb::LeaseRevokeResponse { header: self.header(applied.revision()) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<KeepAliveStream>, Status> {
        keep_alive(self, request).await
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let (credentials, pb::LeaseTimeToLiveRequest { id, keys }) = unpack(request);
        let state = &self.server.state;
        self.access.require_authenticated(&credentials).await?;
        let permit = if keys {
            Some(self.access.leases(&credentials, |may| state.may_read_lease(may, id)).await?)
        } else {
            None
        };
        let asked = self.leader_leases.time_to_live(id, keys);
        let found = self.server.consensus.unless_behind(asked).await?;
        if let Some(permit) = permit {
            self.access.confirm(permit)?;
            // The leader may know keys that this member hasn't seen.
            let lease_keys = || found.iter().flat_map(|lease| &lease.keys);
            for key in lease_keys() {
                credentials.audit(|call| call.read(key, &[]));
            }
            let _ = self
                .access
                .leases(&credentials, |may| lease_keys().all(|key| may.may_read(key, &[])))
                .await?;
        }
        let header = self.header(0);
        Ok(Response::new(match found {
            Some(lease) => pb::LeaseTimeToLiveResponse {
                header,
                id,
                ttl: lease.ttl_secs,
                granted_ttl: lease.granted_ttl_secs,
                keys: lease.keys,
            },
            None => pb::LeaseTimeToLiveResponse {
                header,
                id,
                ttl: -1,
                granted_ttl: 0,
                keys: Vec::new(),
            },
        }))
    }

    async fn lease_leases(
        &self,
        request: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        // The list is local, but its client has not asked for a stale one.
        if self.server.consensus.is_behind() {
            return Err(Error::Behind.into());
        }
        let state = &self.server.state;
        let permit = self
            .access
            .leases(&unpack(request).0, |may| run_blocking(|| state.may_read_leases(may)))
            .await?;
        // There may be a million leases, which must not block other requests.
        let leases = run_blocking(|| {
            let sorted = self.leases.by_remaining();
            let ids = sorted.unwrap_or_else(|| {
                self.server.state.leases().iter().map(|lease| lease.id).collect()
            });
            ids.into_iter().map(|id| pb::LeaseStatus { id }).collect()
        });
        self.access.confirm(permit)?;
        Ok(Response::new(pb::LeaseLeasesResponse { header: self.header(0), leases }))
    }
}
