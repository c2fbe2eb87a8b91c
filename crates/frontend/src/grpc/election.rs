//! The Election service: leader election for clients. The oldest key under `name/` is the leader,
//! and its value is the leader's proclamation.

use super::behind::until_behind;
use super::recipe::{self, Recipe, client_error, created_at, first_created, prefix, put};
use super::{Api, queue};
use bytes::Bytes;
use futures::Stream;
use rusd_api::v3electionpb as pb;
use rusd_storage::KeyValue;
use rusd_storage::command::{Response as Applied, Txn, proposal::Command};
use rusd_watch::WatchStream;
use std::collections::VecDeque;
use std::pin::Pin;
use tonic::{Request, Response, Status};

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

fn leader_required(leader: Option<pb::LeaderKey>) -> Result<pb::LeaderKey, Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    // etcd's in-process client would get this error.
    if leader.key.is_empty() {
        Err(Status::unknown("etcdserver: key is not provided"))
    } else {
        Ok(leader)
    }
}

type LeaderStream = Pin<Box<dyn Stream<Item = Result<pb::LeaderResponse, Status>> + Send>>;

#[tonic::async_trait]
impl pb::election_server::Election for Api {
    async fn campaign(
        &self,
        request: Request<pb::CampaignRequest>,
    ) -> Result<Response<pb::CampaignResponse>, Status> {
        let (recipe, pb::CampaignRequest { name, lease, value }) = Recipe::of(self, request);
        let lease = recipe.session(lease).await.map_err(client_error)?;
        let queue::Acquired { key, created, joined, .. } =
            queue::acquire(&recipe, &name, lease, Some(value)).await?.ok_or_else(not_leader)?;
        let leader = Some(pb::LeaderKey { name, key, rev: created, lease });
        Ok(Response::new(pb::CampaignResponse { header: self.header(joined), leader }))
    }

    async fn proclaim(
        &self,
        request: Request<pb::ProclaimRequest>,
    ) -> Result<Response<pb::ProclaimResponse>, Status> {
        let (recipe, pb::ProclaimRequest { leader, value }) = Recipe::of(self, request);
        let leader = leader_required(leader)?;
        let txn = Txn {
            compare: vec![created_at(&leader.key, leader.rev)],
            success: vec![put(&leader.key, value, leader.lease)],
            failure: Vec::new(),
        };
        let applied = recipe.propose(Command::Txn(txn)).await.map_err(client_error)?;
        let Applied::Txn { revision, succeeded: true, .. } = applied else {
            return Err(not_leader());
        };
        Ok(Response::new(pb::ProclaimResponse { header: self.header(revision) }))
    }

    async fn leader(
        &self,
        request: Request<pb::LeaderRequest>,
    ) -> Result<Response<pb::LeaderResponse>, Status> {
        let (recipe, request) = Recipe::of(self, request);
        let prefix = prefix(&request.name);
        let (revision, [kv]) =
            recipe.read([&first_created(&prefix)]).await.map_err(client_error)?;
        let kv = kv.ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(pb::LeaderResponse { header: self.header(revision), kv: Some(kv.into()) }))
    }

    type ObserveStream = LeaderStream;

    async fn observe(
        &self,
        request: Request<pb::LeaderRequest>,
    ) -> Result<Response<LeaderStream>, Status> {
        let (recipe, request) = Recipe::of(self, request);
        let observer = Observer {
            recipe,
            prefix: prefix(&request.name),
            leader_watch: None,
            ready: VecDeque::new(),
        };
        let leaders = futures::stream::unfold(Some(observer), |observer| async move {
            let mut observer = observer?;
            match observer.next().await {
                Ok(response) => Some((Ok(response), Some(observer))),
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(Response::new(Box::pin(until_behind(&self.server, leaders))))
    }

    async fn resign(
        &self,
        request: Request<pb::ResignRequest>,
    ) -> Result<Response<pb::ResignResponse>, Status> {
        let (recipe, request) = Recipe::of(self, request);
        let leader = leader_required(request.leader)?;
        let revision = queue::release(&recipe, &leader.key, Some(leader.rev))
            .await
            .map_err(client_error)?
            .ok_or_else(queue::release_conflict)?;
        Ok(Response::new(pb::ResignResponse { header: self.header(revision) }))
    }
}

/// Streams each new leader and each of its proclamations.
struct Observer {
    recipe: Recipe,
    prefix: Bytes,
    /// Watches the leader's key.
    leader_watch: Option<WatchStream>,
    ready: VecDeque<(i64, KeyValue)>,
}

impl Observer {
    async fn next(&mut self) -> Result<pb::LeaderResponse, Status> {
        loop {
            if let Some((revision, kv)) = self.ready.pop_front() {
                return Ok(pb::LeaderResponse {
                    header: self.recipe.api.header(revision),
                    kv: Some(kv.into()),
                });
            }
            match &mut self.leader_watch {
                None => self.find_leader().await?,
                Some(watch) => {
                    let response = recipe::next(watch).await?;
                    for event in response.events() {
                        if event.record.tombstone {
                            self.leader_watch = None;
                            break;
                        }
                        self.ready.push_back((response.revision, event.record.kv.clone()));
                    }
                }
            }
        }
    }

    /// Finds the oldest key, waiting for one if there is none, and starts watching it.
    async fn find_leader(&mut self) -> Result<(), Status> {
        let (revision, [found]) =
            self.recipe.read([&first_created(&self.prefix)]).await.map_err(client_error)?;
        let (revision, kv) = match found {
            Some(kv) => (revision, kv),
            None => self.first_put(revision + 1).await?,
        };
        self.leader_watch = Some(self.recipe.watch(kv.key.clone(), Bytes::new(), revision + 1));
        self.ready.push_back((revision, kv));
        Ok(())
    }

    async fn first_put(&self, from: i64) -> Result<(i64, KeyValue), Status> {
        let mut watch = self.recipe.watch_prefix(&self.prefix, from);
        loop {
            let response = recipe::next(&mut watch).await?;
            if let Some(event) = response.events().iter().find(|event| !event.record.tombstone) {
                // Use the event's revision, not the response's: the watch on the key must see the
                // later events of this response again.
                return Ok((event.revision(), event.record.kv.clone()));
            }
        }
    }
}
