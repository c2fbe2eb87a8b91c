//! The Cluster service: membership changes. As in etcd, its response headers have no revision.

use super::{Api, unpack};
use pb::cluster_server::Cluster;
use rusd_api::etcdserverpb as pb;
use rusd_server::access::Credentials;
use rusd_server::requests::principal::Principal;
use rusd_storage::command::change_member::Change;
use rusd_storage::command::{ChangeMember, MemberRecord, proposal::Command};
use tonic::{Request, Response, Status};

impl Api {
    /// Authorizes a membership change, and returns who asks for it.
    pub(super) async fn administrator(
        &self,
        credentials: &Credentials,
    ) -> Result<Principal, Status> {
        self.access.require_root(credentials).await?;
        Ok(self.access.actor(credentials, self.access.principal(credentials).await?))
    }

    pub(super) async fn change_member(
        &self,
        change: Change,
        credentials: &Credentials,
    ) -> Result<Vec<pb::Member>, Status> {
        let command = Command::ChangeMember(ChangeMember { change: Some(change.clone()) });
        credentials.audit(|call| call.proposing(&command, &self.server.state));
        let actor = self.administrator(credentials).await?;
        Ok(rusd_api::members(self.server.members.change(change, &actor).await?))
    }
}

#[tonic::async_trait]
impl Cluster for Api {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let (credentials, request) = unpack(request);
        self.access.require_authenticated(&credentials).await?;
        if request.linearizable {
            self.server.read.linearizable().await?;
        }
        let members = rusd_api::members(self.server.state.members());
        Ok(Response::new(pb::MemberListResponse { header: self.header_exactly(0), members }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let (credentials, request) = unpack(request);
        credentials.audit(|call| call.set_target(&request.peer_ur_ls.join(",")));
        let actor = self.administrator(&credentials).await?;
        let (member, members) =
            self.server.members.add_as(&request.peer_ur_ls, request.is_learner, &actor).await?;
        let members = rusd_api::members(members);
        Ok(Response::new(pb::MemberAddResponse {
            header: self.header_exactly(0),
            member: Some(member.into()),
            members,
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let (credentials, request) = unpack(request);
        let members = self.change_member(Change::Remove(request.id), &credentials).await?;
        Ok(Response::new(pb::MemberRemoveResponse { header: self.header_exactly(0), members }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let (credentials, request) = unpack(request);
        let record =
            MemberRecord { id: request.id, peer_urls: request.peer_ur_ls, ..Default::default() };
        let members = self.change_member(Change::Update(record), &credentials).await?;
        Ok(Response::new(pb::MemberUpdateResponse { header: self.header_exactly(0), members }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let (credentials, request) = unpack(request);
        let members = self.change_member(Change::Promote(request.id), &credentials).await?;
        Ok(Response::new(pb::MemberPromoteResponse { header: self.header_exactly(0), members }))
    }
}
