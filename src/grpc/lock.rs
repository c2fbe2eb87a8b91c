//! The Lock service: distributed mutexes. The oldest key under `name/` holds the lock, for as long
//! as its lease lives.

use super::Api;
use super::recipe::{
    CleanupGuard, Recipe, client_error, first_created, get, member_key, prefix, put,
};
use crate::pb::v3lockpb as pb;
use bytes::Bytes;
use rusd_storage::command::{Operation, Range, operation};
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl pb::lock_server::Lock for Api {
    async fn lock(
        &self,
        request: Request<pb::LockRequest>,
    ) -> Result<Response<pb::LockResponse>, Status> {
        let (recipe, pb::LockRequest { name, lease }) = Recipe::of(self, request);
        let recipe = &recipe;
        let lease = recipe.session(lease).await.map_err(client_error)?;
        let (prefix, key) = (prefix(&name), member_key(&name, lease));
        let owner =
            Operation { operation: Some(operation::Operation::Range(first_created(&prefix))) };
        let success = vec![put(&key, Bytes::new(), lease), owner.clone()];
        let done = recipe
            .if_created(&key, 0, success, vec![get(&key), owner])
            .await
            .map_err(client_error)?;
        let own = done.found.first().filter(|_| !done.succeeded).and_then(Option::as_ref);
        let created = own.map_or(done.revision, |kv| kv.create_revision);
        let waiting = CleanupGuard::new(recipe, &key, created);
        let first = done.found.last().and_then(Option::as_ref).map(|kv| kv.create_revision);
        let revision = if first.is_none_or(|first| first == created) {
            done.revision
        } else {
            recipe.wait_deletes(&prefix, created - 1).await?;
            // The lease may have expired meanwhile, which deletes the key.
            let found = recipe
                .read(&Range { key: key.clone(), ..Range::default() })
                .await
                .map_err(client_error)?;
            if found.kvs.is_empty() {
                waiting.keep();
                return Err(Status::unknown("mutex: session is expired"));
            }
            found.revision
        };
        waiting.keep();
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
        let revision = recipe.delete(&key).await.map_err(client_error)?;
        Ok(Response::new(pb::UnlockResponse { header: self.header(revision) }))
    }
}
