//! The Repair service, by which a person decides about a member that has diverged.

use super::{Api, unpack};
use rusd_api::repair::repair_server::Repair;
use rusd_api::repair::{AcceptMajorityRequest, AcceptMajorityResponse};
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Repair for Api {
    async fn accept_majority(
        &self,
        request: Request<AcceptMajorityRequest>,
    ) -> Result<Response<AcceptMajorityResponse>, Status> {
        let (credentials, request) = unpack(request);
        self.access.require_root(&credentials).await?;
        if request.member_id != self.server.identity.member_id {
            return Err(Status::failed_precondition("the request is meant for another member"));
        }
        let kept = rusd_server::repair::accept_majority(&self.server.repair).await?;
        let kept_path = std::path::absolute(&kept).unwrap_or(kept).display().to_string();
        Ok(Response::new(AcceptMajorityResponse { kept_path }))
    }
}
