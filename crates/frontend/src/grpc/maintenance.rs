//! The Maintenance service: status, alarms, hashes, defragmentation, snapshots, leader transfer and
//! downgrade.

use super::{Api, blocking, snapshot, status, unpack};
use pb::alarm_request::AlarmAction;
use pb::maintenance_server::Maintenance;
use rusd_api::etcdserverpb as pb;
use rusd_config::names::alarm_name;
use rusd_server::Error;
use rusd_server::background::reclaim;
use rusd_server::requests::downgrade;
use rusd_server::requests::quota;
use rusd_storage::command::{self, alarm, proposal::Command, state};
use rusd_storage::measure::Stopwatch;
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl Maintenance for Api {
    async fn alarm(
        &self,
        request: Request<pb::AlarmRequest>,
    ) -> Result<Response<pb::AlarmResponse>, Status> {
        let (credentials, request) = unpack(request);
        let action = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Activate) => alarm::Action::Activate,
            Ok(AlarmAction::Deactivate) => alarm::Action::Deactivate,
            _ => {
                self.access.require_authenticated(&credentials).await?;
                // etcd sends this request through the log, so the read must be linearizable.
                self.server.read.linearizable().await?;
                let mut alarms = quota::alarms(&self.server);
                alarms.retain(|alarm| {
                    request.alarm == pb::AlarmType::None as i32 || alarm.r#type == request.alarm
                });
                return Ok(Response::new(self.alarms(0, alarms)));
            }
        };
        self.access.require_root(&credentials).await?;
        let command = command::Alarm {
            action: action as i32,
            member_id: request.member_id,
            r#type: request.alarm,
        };
        match self.propose(Command::Alarm(command), &credentials).await? {
            command::Response::Alarms { revision, alarms } => {
                Ok(Response::new(self.alarms(revision, alarms)))
            }
            command::Response::Empty { revision } => {
                Ok(Response::new(self.alarms(revision, Vec::new())))
            }
            other => Err(status::unexpected(&other)),
        }
    }

    async fn status(
        &self,
        request: Request<pb::StatusRequest>,
    ) -> Result<Response<pb::StatusResponse>, Status> {
        let server = &self.server;
        let drains = server.config.is_orchestrated && request.metadata().contains_key("rusd-drain");
        let (user, _) = unpack(request);
        self.access.require_authenticated(&user).await?;
        if drains {
            self.access.require_root(&user).await?;
            tracing::info!("this member is about to be removed, and reports that it is not ready");
            *server.drain_requested.lock() = Some(std::time::Instant::now());
        }
        let (raft, alarms) = (server.consensus.status(), quota::alarms(server));
        let size = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let (mut errors, target_version) =
            (Vec::new(), server.state.downgrade().unwrap_or_default());
        if raft.leader == 0 {
            errors.push("etcdserver: no leader".to_string());
        }
        errors.extend(alarms.iter().map(|alarm| {
            format!("memberID:{} alarm:{}", alarm.member_id, alarm_name(alarm.r#type))
        }));
        errors.extend(rusd_server::verdict::stopped(server));
        // A canary's indexes are compared with those of etcd members.
        let offset = if server.config.canary { rusd_storage::cluster::IMPORTS_BEGIN } else { 0 };
        let sizes = server.state.sizes();
        Ok(Response::new(pb::StatusResponse {
            // The leader may change meanwhile, but header and body must agree.
            header: self.header(0).map(|header| pb::ResponseHeader {
                leader_id: if self.is_v3_8_client { raft.leader } else { 0 },
                ..header
            }),
            version: rusd_config::names::ETCD_VERSION.into(),
            db_size: size(sizes.held),
            leader: raft.leader,
            raft_index: raft.committed.saturating_sub(offset),
            raft_term: raft.term,
            raft_applied_index: raft.applied.saturating_sub(offset),
            errors,
            db_size_in_use: size(sizes.live),
            is_learner: raft.is_learner,
            // The storage version follows the cluster version immediately.
            storage_version: server.state.cluster_version(),
            db_size_quota: server.config.quota_bytes.map_or(-1, size),
            downgrade_info: Some(pb::DowngradeInfo {
                enabled: !target_version.is_empty(),
                target_version,
            }),
        }))
    }

    /// Responds once the file has shrunk. Other requests are served meanwhile.
    async fn defragment(
        &self,
        request: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        self.access.require_root(&unpack(request).0).await?;
        let api = self.clone();
        finish(&self.budgets.defragmentations, async move { api.defragment_now().await }).await?;
        Ok(Response::new(pb::DefragmentResponse { header: self.header_since_v3_8(0) }))
    }

    async fn hash(
        &self,
        request: Request<pb::HashRequest>,
    ) -> Result<Response<pb::HashResponse>, Status> {
        self.access.require_root(&unpack(request).0).await?;
        let store = self.server.state.store();
        let hash = blocking(move || Ok(store.hash()?)).await?;
        Ok(Response::new(pb::HashResponse { header: self.header(0), hash }))
    }

    async fn hash_kv(
        &self,
        request: Request<pb::HashKvRequest>,
    ) -> Result<Response<pb::HashKvResponse>, Status> {
        let (credentials, request) = unpack(request);
        self.access.require_root(&credentials).await?;
        self.catch_up_to(request.revision).await?;
        let (hash, compact_revision, hash_revision) = self.hash_at(request.revision).await?;
        Ok(Response::new(pb::HashKvResponse {
            header: self.header(0),
            hash,
            compact_revision,
            hash_revision,
        }))
    }

    type SnapshotStream = snapshot::SnapshotResponses;

    async fn snapshot(
        &self,
        request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        self.access.require_root(&unpack(request).0).await?;
        Ok(Response::new(snapshot::stream(self).await?))
    }

    async fn move_leader(
        &self,
        request: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        let (credentials, request) = unpack(request);
        self.access.require_root(&credentials).await?;
        let server = &self.server;
        if server.consensus.status().leader != server.identity.member_id {
            return Err(Error::NotLeader.into());
        }
        let server = Arc::clone(server);
        let transfer = async move {
            let timeouts = server.consensus.timeouts();
            let transfer = server.members.leader_transfer();
            Ok(transfer.to(request.target_id, timeouts.election, timeouts.stall).await?)
        };
        finish(&self.budgets.leader_transfers, transfer).await?;
        Ok(Response::new(pb::MoveLeaderResponse { header: self.header_since_v3_8(0) }))
    }

    async fn downgrade(
        &self,
        request: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        use pb::downgrade_request::DowngradeAction;
        let (credentials, request) = unpack(request);
        self.access.require_root(&credentials).await?;
        let (server, who) = (&self.server, self.access.principal(&credentials).await?);
        let version = match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Validate) => downgrade::validate(server, &request.version).await?,
            Ok(DowngradeAction::Enable) => {
                downgrade::enable(server, &request.version, &who).await?
            }
            Ok(DowngradeAction::Cancel) => downgrade::cancel(server, &who).await?,
            Err(_) => return Err(Status::unknown("etcdserver: unknown method")),
        };
        Ok(Response::new(pb::DowngradeResponse { header: self.header(0), version }))
    }
}

/// Runs maintenance to its end, even if its caller gives up. It waits for one of the `turns` first,
/// so that callers who keep giving up cannot pile up work. The task ends with the member's runtime.
async fn finish(
    turns: &Arc<Semaphore>,
    work: impl Future<Output = Result<(), Status>> + Send + 'static,
) -> Result<(), Status> {
    let turn = Arc::clone(turns).acquire_owned().await.expect("never closed");
    let (end, ended) = oneshot::channel();
    tokio::spawn(async move {
        let _turn = turn;
        if let Err(Err(status)) = end.send(work.await) {
            tracing::warn!(
                error = status.message(),
                "maintenance failed after its caller had left"
            );
        }
    });
    ended.await.unwrap_or_else(|_| Err(Error::Stopped.into()))
}

impl Api {
    async fn defragment_now(&self) -> Result<(), Status> {
        let (_running, watch) = (self.server.requests.defragmenting.begin(), Stopwatch::start());
        let _not_serving =
            self.server.config.stop_grpc_on_defrag.then(|| self.serving_state.stop_serving());
        self.server.state.request_full_gc();
        self.compact_physically(false).await?;
        reclaim::defragment(&self.server).await?;
        self.server.requests.defragment.took(watch.elapsed());
        Ok(())
    }

    fn alarms(&self, revision: i64, alarms: Vec<state::AlarmMember>) -> pb::AlarmResponse {
        let alarms = alarms
            .into_iter()
            .map(|alarm| pb::AlarmMember { member_id: alarm.member_id, alarm: alarm.r#type })
            .collect();
        pb::AlarmResponse { header: self.header(revision), alarms }
    }

    /// Returns the hash, the compact revision, and the revision at which the hash was made.
    async fn hash_at(&self, revision: i64) -> Result<(u32, i64, i64), Status> {
        let store = self.server.state.store();
        blocking(move || Ok(store.hash_kv(revision)?)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn work_that_has_begun_outlives_its_caller_and_work_that_waits_does_not() {
        let turns = Arc::new(Semaphore::new(1));
        let ((go_on, paused), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let work = async move {
            paused.await.expect("the test lets it go on");
            end.send(()).map_err(|()| Status::cancelled("the test has ended"))
        };
        assert!(finish(&turns, work).now_or_never().is_none());
        let (held, dropped) = oneshot::channel::<()>();
        let waiting = async move { held.send(()).map_err(|()| Status::cancelled("unheard")) };
        assert!(finish(&turns, waiting).now_or_never().is_none());
        go_on.send(()).expect("the work still runs");
        assert_eq!((ended.await.is_ok(), dropped.await.is_ok()), (true, false));
    }
}
