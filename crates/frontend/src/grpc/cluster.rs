//! The Cluster service: membership changes. As in etcd, its response headers have no revision.

use super::{Api, unpack};
use pb::cluster_server::Cluster;
use rusd_api::etcdserverpb as pb;
use tonic::{Request, Response, Status};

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
        self.access.require_root(&credentials).await?;
        let (member, members) =
            self.server.members.add(&request.peer_ur_ls, request.is_learner).await?;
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
        self.access.require_root(&credentials).await?;
        let members = rusd_api::members(self.server.members.remove(request.id).await?);
        Ok(Response::new(pb::MemberRemoveResponse { header: self.header_exactly(0), members }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let (credentials, request) = unpack(request);
        self.access.require_root(&credentials).await?;
        let members =
            rusd_api::members(self.server.members.update(request.id, &request.peer_ur_ls).await?);
        Ok(Response::new(pb::MemberUpdateResponse { header: self.header_exactly(0), members }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let (credentials, request) = unpack(request);
        self.access.require_root(&credentials).await?;
        let members = rusd_api::members(self.server.members.promote(request.id).await?);
        Ok(Response::new(pb::MemberPromoteResponse { header: self.header_exactly(0), members }))
    }
}
