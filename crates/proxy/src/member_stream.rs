//! A bidirectional stream to the cluster, which moves to another member when its own fails.

use super::balancer::Connection;
use super::forwarder::Forwarder;
use super::status::{INVALID_TOKEN, for_client, is_for_voters};
use futures::channel::mpsc;
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt};
use http::uri::PathAndQuery;
use prost::Message;
use rusd_api as pb;
use rusd_client::was_not_processed;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

/// How many requests may wait for the member.
pub const MAX_QUEUED_REQUESTS: usize = 4096;
/// The backoff grows by this much with each failure in a row.
const BACKOFF_STEP: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// A member that stops may end a stream with any of several codes. If they keep coming, the stream
/// itself is at fault.
const MAX_UNCLEAR_FAILURES: u32 = 5;

pub struct MemberStream<Q, A> {
    cluster: Forwarder,
    path: &'static str,
    metadata: Arc<MetadataMap>,
    grace: Duration,
    call: Option<Call<Q, A>>,
    retry_at: Option<Instant>,
    /// Counts since the last response.
    failures: u32,
    unclear_failures: u32,
    /// The members that have rejected the token.
    rejected_by: Vec<Arc<str>>,
}

struct Call<Q, A> {
    connection: Connection,
    requests: mpsc::Sender<Q>,
    responses: BoxStream<'static, Result<A, Status>>,
}

pub enum Step<A> {
    /// The stream is new, and its member knows none of the earlier requests.
    Opened,
    Response(A),
}

impl<Q, A> MemberStream<Q, A>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    /// The stream stays for `grace` with a member that has failed its health check.
    pub fn new(
        cluster: Forwarder,
        path: &'static str,
        metadata: Arc<MetadataMap>,
        grace: Duration,
    ) -> Self {
        Self {
            cluster,
            path,
            metadata,
            grace,
            call: None,
            retry_at: None,
            failures: 0,
            unclear_failures: 0,
            rejected_by: Vec::new(),
        }
    }

    /// Drops the request if the stream is broken, or [`MAX_QUEUED_REQUESTS`] are waiting.
    pub fn send(&mut self, request: Q) {
        if let Some(call) = &mut self.call {
            let _ = call.requests.try_send(request);
        }
    }

    /// Fails only if no other member would do better. Cancel-safe.
    pub async fn next(&mut self) -> Result<Step<A>, Status> {
        while let Some(call) = &mut self.call {
            let status = match call.responses.next().await {
                Some(Ok(response)) => {
                    self.failures = 0;
                    self.unclear_failures = 0;
                    return Ok(Step::Response(response));
                }
                Some(Err(status)) => status,
                None => Status::unavailable("the stream has ended"),
            };
            if was_not_processed(&status) {
                self.cluster.balancer.suspect(&call.connection);
            }
            self.recover(for_client(status))?;
        }
        if let Some(time) = self.retry_at {
            sleep_until(time).await;
        }
        let connection = self.cluster.balancer.pick_avoiding(&self.rejected_by).await;
        self.call = Some(self.open(connection));
        Ok(Step::Opened)
    }

    pub fn reopen(&mut self) {
        self.call = None;
    }

    /// Leaves a member that has rejected the token. Returns false if all healthy ones have.
    pub fn try_token_elsewhere(&mut self) -> bool {
        self.rejected_by.extend(self.call.take().map(|call| call.connection.url));
        self.cluster.balancer.pick_other(&self.rejected_by).is_some()
    }

    /// Forgets earlier rejections, which may have come from members that lagged.
    pub fn token_accepted(&mut self) {
        self.rejected_by.clear();
    }

    fn recover(&mut self, status: Status) -> Result<(), Status> {
        let may_retry = match status.code() {
            Code::Unavailable => true,
            _ if is_for_voters(Some(&status)) => self
                .call
                .as_ref()
                .is_some_and(|call| self.cluster.balancer.refused_by(&call.connection)),
            Code::Cancelled | Code::DeadlineExceeded | Code::Internal | Code::Unknown => {
                self.unclear_failures += 1;
                self.unclear_failures < MAX_UNCLEAR_FAILURES
            }
            _ => status.message() == INVALID_TOKEN && self.try_token_elsewhere(),
        };
        if !may_retry {
            return Err(status);
        }
        tracing::debug!(method = self.path, error = status.message(), "reopening a stream");
        self.failures = self.failures.saturating_add(1);
        self.retry_at = Some(Instant::now() + (BACKOFF_STEP * self.failures).min(MAX_BACKOFF));
        self.reopen();
        Ok(())
    }

    fn open(&self, connection: Connection) -> Call<Q, A> {
        let (requests, queued) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let request = Request::from_parts((*self.metadata).clone(), Extensions::new(), queued);
        let path = PathAndQuery::from_static(self.path);
        let mut member = tonic::client::Grpc::new(connection.channel.clone())
            .max_decoding_message_size(self.cluster.limits.response_bytes);
        // A member may send its headers only with the first response.
        let opening = Box::pin(async move {
            member.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let response = member.streaming(request, path, pb::Codec::<Q, A>::default()).await?;
            Ok::<_, Status>(response.into_inner())
        });
        let balancer = self.cluster.balancer.clone();
        let url = connection.url.clone();
        let grace = self.grace;
        let superseded = async move { balancer.superseded(&url, grace).await };
        let responses = opening.try_flatten_stream().take_until(superseded).boxed();
        Call { connection, requests, responses }
    }
}
