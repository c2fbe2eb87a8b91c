//! The Lock service: distributed mutexes. The oldest key under `name/` holds the lock, for as long
//! as its lease lives.

use super::recipe::{Recipe, client_error};
use super::{Api, queue};
use rusd_api::v3lockpb as pb;
use rusd_server::Error;
use rusd_storage::{AuthRejection, Rejection};
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl pb::lock_server::Lock for Api {
    async fn lock(
        &self,
        request: Request<pb::LockRequest>,
    ) -> Result<Response<pb::LockResponse>, Status> {
        let (recipe, pb::LockRequest { name, lease }) = Recipe::of(self, request);
        let lease = recipe.session(lease).await.map_err(client_error)?;
        let queue::Acquired { key, revision, .. } = queue::acquire(&recipe, &name, lease, None)
            .await?
            .ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        Ok(Response::new(pb::LockResponse { header: self.header(revision), key }))
    }

    async fn unlock(
        &self,
        request: Request<pb::UnlockRequest>,
    ) -> Result<Response<pb::UnlockResponse>, Status> {
        let (recipe, pb::UnlockRequest { key }) = Recipe::of(self, request);
        if key.is_empty() {
            return Err(Status::unknown("etcdserver: key is not provided"));
        }
        let released = match queue::release(&recipe, &key, None).await {
            // A compare needs read permission, which etcd's Unlock does not.
            Err(Error::Rejected(Rejection::Auth(AuthRejection::PermissionDenied))) => {
                recipe.delete(&key).await.map(Some)
            }
            released => released,
        };
        let revision = released.map_err(client_error)?.ok_or_else(queue::release_conflict)?;
        Ok(Response::new(pb::UnlockResponse { header: self.header(revision) }))
    }
}
