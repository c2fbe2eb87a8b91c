//! The Sites service, a rusd extension for standby members.

use super::{Api, unpack};
use rusd_api::sites as pb;
use rusd_server::access::Credentials;
use rusd_server::standby::{promotion, switch};
use rusd_storage::command::change_member::Change;
use rusd_storage::command::{ChangeMember, proposal::Command};
use tonic::{Request, Response, Status};

impl Api {
    /// Authorizes a change by the current users, because a standby may lag by hours.
    async fn may_change_standbys(&self, credentials: &Credentials) -> Result<(), Status> {
        self.server.read.linearizable().await?;
        self.access.require_root(credentials).await?;
        let command = Command::ChangeMember(ChangeMember { change: Some(Change::Demote(0)) });
        if self.server.propose.is_supported(&command) {
            return Ok(());
        }
        Err(Status::failed_precondition(
            "a member runs an older release or storage format, which knows no standbys; upgrade \
             all members first",
        ))
    }
}

/// Runs a step to its end, even if its client goes away.
async fn uninterrupted<T: Send + 'static>(
    step: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    tokio::spawn(step).await.map_err(|error| Status::internal(error.to_string()))?
}

#[tonic::async_trait]
impl pb::sites_server::Sites for Api {
    async fn describe(
        &self,
        request: Request<pb::DescribeRequest>,
    ) -> Result<Response<pb::DescribeResponse>, Status> {
        let (credentials, request) = unpack(request);
        self.access.require_authenticated(&credentials).await?;
        if request.linearizable {
            self.server.read.linearizable().await?;
        }
        Ok(Response::new(promotion::describe(&self.server)))
    }

    async fn add_standby(
        &self,
        request: Request<pb::AddStandbyRequest>,
    ) -> Result<Response<pb::AddStandbyResponse>, Status> {
        let (credentials, pb::AddStandbyRequest { peer_urls }) = unpack(request);
        credentials.audit(|call| call.set_target(&peer_urls.join(",")));
        self.may_change_standbys(&credentials).await?;
        let actor = self.administrator(&credentials).await?;
        let id = self.server.members.add_standby(&peer_urls, &actor).await?;
        Ok(Response::new(pb::AddStandbyResponse { id }))
    }

    async fn set_role(
        &self,
        request: Request<pb::SetRoleRequest>,
    ) -> Result<Response<pb::SetRoleResponse>, Status> {
        let (credentials, pb::SetRoleRequest { id, is_standby }) = unpack(request);
        self.may_change_standbys(&credentials).await?;
        let change = if is_standby { Change::Demote(id) } else { Change::Activate(id) };
        self.change_member(change, &credentials).await?;
        Ok(Response::new(pb::SetRoleResponse {}))
    }

    async fn record_switch(
        &self,
        request: Request<pb::RecordSwitchRequest>,
    ) -> Result<Response<pb::RecordSwitchResponse>, Status> {
        let (server, (credentials, request)) = (self.server.clone(), unpack(request));
        self.may_change_standbys(&credentials).await?;
        uninterrupted(async move { switch::record(&server, request.from, request.to).await })
            .await?;
        Ok(Response::new(pb::RecordSwitchResponse {}))
    }

    async fn leave(
        &self,
        request: Request<pb::LeaveRequest>,
    ) -> Result<Response<pb::LeaveResponse>, Status> {
        let (server, (credentials, request)) = (self.server.clone(), unpack(request));
        self.access.require_root(&credentials).await?;
        let hub = self.hub.clone();
        uninterrupted(async move {
            let result = promotion::leave(&server, request).await;
            // A watcher may have seen writes that are lost. It must resume, to meet the compaction.
            if promotion::is_waiting(&server) {
                hub.reset();
            }
            result
        })
        .await?;
        Ok(Response::new(pb::LeaveResponse {}))
    }

    async fn begin(
        &self,
        request: Request<pb::BeginRequest>,
    ) -> Result<Response<pb::BeginResponse>, Status> {
        let (server, (credentials, request)) = (self.server.clone(), unpack(request));
        self.access.require_root(&credentials).await?;
        let begun = uninterrupted(async move { promotion::begin(&server, request).await });
        let last_revision = match begun.await? {
            promotion::Begun::Here { last_revision } => last_revision,
            promotion::Begun::Elsewhere => 0,
        };
        Ok(Response::new(pb::BeginResponse { last_revision }))
    }
}
