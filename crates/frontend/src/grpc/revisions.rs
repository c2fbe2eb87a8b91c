//! The Revisions service, a rusd extension: raises the store's revision. `rusd copy` is its client.

use super::{Api, unpack};
use rusd_api::revisions::revisions_server::Revisions;
use rusd_api::revisions::{RaiseRequest, RaiseResponse};
use rusd_storage::command::{RaiseRevision, proposal::Command};
use rusd_storage::mvcc::RAISED_REVISION_MAX;
use tonic::{Request, Response, Status};

/// It leaves room for restores, which bump the revision. Logs may hold higher raises.
const REQUESTED_REVISION_MAX: i64 = RAISED_REVISION_MAX / 2;

#[tonic::async_trait]
impl Revisions for Api {
    async fn raise(
        &self,
        request: Request<RaiseRequest>,
    ) -> Result<Response<RaiseResponse>, Status> {
        let (credentials, RaiseRequest { revision }) = unpack(request);
        self.access.require_root(&credentials).await?;
        if !(0..=REQUESTED_REVISION_MAX).contains(&revision) {
            return Err(Status::invalid_argument(format!(
                "the revision must be between 0 and {REQUESTED_REVISION_MAX}"
            )));
        }
        let command = Command::RaiseRevision(RaiseRevision { revision });
        // Also without a gap, so that a client can ask whether it may rely on the call.
        if !self.server.propose.is_supported(&command) {
            return Err(Status::failed_precondition(
                "a member runs an older release that cannot raise the revision; upgrade it first",
            ));
        }
        // The command locks older releases out of the cluster, so it is proposed only if needed.
        self.server.read.linearizable().await?;
        if self.server.state.store().revision() < revision {
            self.propose(command, &credentials).await?;
        }
        Ok(Response::new(RaiseResponse { revision: self.server.state.store().revision() }))
    }
}
