//! The gRPC health checking service. It reports SERVING, except while the state is damaged, and
//! during defragmentation with the feature gate `StopGRPCServiceOnDefrag`, so that clients fail
//! over to other members.

use super::Api;
use futures::stream::{once, pending};
use futures::{Stream, StreamExt};
use pb::health_check_response::ServingStatus;
use pb::health_server::Health;
use rusd_api::health as pb;
use std::future::ready;
use std::pin::Pin;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response, Status};

/// Counts the reasons that make the member report NOT_SERVING.
#[derive(Default)]
pub struct ServingState(watch::Sender<usize>);

/// The member reports NOT_SERVING until this is dropped.
pub struct NotServingGuard<'a>(&'a ServingState);

impl ServingState {
    /// Reports NOT_SERVING until the guard is dropped.
    pub fn stop_serving(&self) -> NotServingGuard<'_> {
        self.0.send_modify(|count| *count += 1);
        self.log_status();
        NotServingGuard(self)
    }

    /// Logs the status with etcd's message.
    fn log_status(&self) {
        tracing::info!(
            service = "",
            status = status(*self.0.borrow()).as_str_name(),
            "grpc service status changed"
        );
    }
}

impl Drop for NotServingGuard<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
        self.0.log_status();
    }
}

impl Api {
    /// Reports NOT_SERVING and ends all watches while the member is out of service. With a disk
    /// that hangs it applies nothing, so its watches would be silent while the others serve.
    pub async fn follow_condition(self) {
        let mut condition = self.server.repair.watch();
        let mut not_serving = None;
        loop {
            let is_serving = condition.borrow_and_update().is_serving();
            if is_serving && !self.server.consensus.has_hanging_disk() {
                not_serving = None;
            } else {
                not_serving.get_or_insert_with(|| self.serving_state.stop_serving());
                // Again and again, for a stream that was admitted just before.
                // It visits every stream, which must not delay a heartbeat on this thread.
                let hub = self.hub.clone();
                tokio::task::spawn_blocking(move || hub.reset()).await.expect("it does not panic");
            }
            tokio::select! {
                _ = condition.changed() => {}
                () = rusd_network::tick::next() => {}
            }
        }
    }
}

fn status(reasons: usize) -> ServingStatus {
    if reasons == 0 { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn health_response(status: ServingStatus) -> pb::HealthCheckResponse {
    pb::HealthCheckResponse { status: status as i32 }
}

#[tonic::async_trait]
impl Health for Api {
    async fn check(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<pb::HealthCheckResponse>, Status> {
        match request.into_inner().service.as_str() {
            "" => Ok(Response::new(health_response(status(*self.serving_state.0.borrow())))),
            _ => Err(Status::not_found("unknown service")),
        }
    }

    async fn list(
        &self,
        _: Request<pb::HealthListRequest>,
    ) -> Result<Response<pb::HealthListResponse>, Status> {
        let statuses =
            [(String::new(), health_response(status(*self.serving_state.0.borrow())))].into();
        Ok(Response::new(pb::HealthListResponse { statuses }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<pb::HealthCheckResponse, Status>> + Send>>;

    /// Streams the current status and each change, until the client disconnects or the member
    /// stops.
    async fn watch(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        if !request.into_inner().service.is_empty() {
            return Ok(Response::new(Box::pin(
                once(ready(Ok(health_response(ServingStatus::ServiceUnknown)))).chain(pending()),
            )));
        }
        let mut last = None;
        let changes = WatchStream::new(self.serving_state.0.subscribe()).map(status);
        let changes = changes.filter(move |status| ready(last.replace(*status) != Some(*status)));
        Ok(Response::new(Box::pin(changes.map(|status| Ok(health_response(status))))))
    }
}
