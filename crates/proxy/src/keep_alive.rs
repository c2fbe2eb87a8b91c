//! Lease keep-alive streams. A renewal is idempotent, so those without a response go to the next
//! member after a failover. Each request gets one response, in order, and always from a member.

use super::forwarder::Forwarder;
use super::member_stream::{MAX_QUEUED_REQUESTS, MemberStream, Step};
use super::{Messages, paths};
use futures::{StreamExt, stream};
use rusd_api::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// Short, because the leases run out meanwhile.
const FAILOVER_GRACE: Duration = Duration::from_millis(100);

pub fn serve(
    cluster: Forwarder,
    metadata: Arc<MetadataMap>,
    requests: Messages<LeaseKeepAliveRequest>,
) -> Messages<LeaseKeepAliveResponse> {
    let member = MemberStream::new(cluster, paths::KEEP_ALIVE, metadata, FAILOVER_GRACE);
    let session = Session { requests: requests.fuse(), member, pending: VecDeque::new() };
    Box::pin(stream::try_unfold(session, |mut session| async move {
        Ok::<_, Status>(session.next().await?.map(|response| (response, session)))
    }))
}

struct Session {
    requests: stream::Fuse<Messages<LeaseKeepAliveRequest>>,
    member: MemberStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>,
    /// The leases whose renewals await a response.
    pending: VecDeque<i64>,
}

impl Session {
    async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Status> {
        while !(self.requests.is_done() && self.pending.is_empty()) {
            let may_read = !self.requests.is_done() && self.pending.len() < MAX_QUEUED_REQUESTS;
            tokio::select! {
                biased;
                request = self.requests.next(), if may_read => {
                    if let Some(request) = request.transpose()? {
                        self.pending.push_back(request.id);
                        self.member.send(request);
                    }
                }
                step = self.member.next() => match step? {
                    Step::Opened => {
                        for &id in &self.pending {
                            self.member.send(LeaseKeepAliveRequest { id });
                        }
                    }
                    Step::Response(response) => {
                        self.member.token_accepted();
                        if let Some(at) = self.pending.iter().position(|id| *id == response.id) {
                            self.pending.remove(at);
                            return Ok(Some(response));
                        }
                    }
                },
            }
        }
        Ok(None)
    }
}
