//! The lease keep-alive stream. Requests that arrive together are renewed as a batch, and responses
//! keep the request order.

use super::behind::until_behind;
use super::read_ahead::RequestReader;
use super::transport::{self, MessageKind};
use super::{Api, child_spans, unpack};
use futures::Stream;
use rusd_api::etcdserverpb as pb;
use rusd_logging::spans::ParentSpan;
use rusd_server::Error;
use rusd_server::access::Credentials;
use rusd_server::leases::{MAX_RENEWAL_AGE, RenewWait};
use std::collections::VecDeque;
use std::pin::Pin;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

/// Maximum batch size, which bounds the latency of the first response.
const BATCH_MAX: usize = 1024;

/// The response stream.
pub type KeepAliveStream =
    Pin<Box<dyn Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send>>;

/// Serves a keep-alive stream until the client closes it or an error occurs.
pub async fn keep_alive(
    api: &Api,
    request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
) -> Result<Response<KeepAliveStream>, Status> {
    let parent_span = child_spans::parent_span(&request);
    let (credentials, requests) = unpack(request);
    let (pending, responses) = Default::default();
    let mut session = KeepAliveSession {
        api: api.clone(),
        credentials,
        requests: RequestReader::new(requests, api.budgets.clone()),
        pending,
        failed: None,
        responses,
        parent_span,
    };
    // As in etcd, the headers are sent with the first response. That saves a packet for a single
    // keep-alive.
    let first = api.server.consensus.unless_behind(session.next()).await?;
    // Backpressure: the transport polls this stream, so a client that does not read gets no new
    // responses.
    let responses =
        futures::stream::unfold((first, Some(session)), |(first, session)| async move {
            let mut session = session?;
            if let Some(first) = first {
                return Some((Ok(first), (None, Some(session))));
            }
            match session.next().await {
                Ok(Some(response)) => Some((Ok(response), (None, Some(session)))),
                Ok(None) => None,
                Err(status) => Some((Err(status), (None, None))),
            }
        });
    Ok(Response::new(Box::pin(until_behind(&api.server, responses))))
}

struct KeepAliveSession {
    api: Api,
    credentials: Credentials,
    requests: RequestReader<pb::LeaseKeepAliveRequest>,
    /// Leases whose keep-alives await a response.
    pending: VecDeque<i64>,
    /// The error that ends the stream after the pending responses.
    failed: Option<Status>,
    responses: RenewedBatch,
    /// Parent of the keep-alive spans; `None` if the stream is not traced.
    parent_span: Option<ParentSpan>,
}

/// Renewal results for the first of the pending leases.
#[derive(Default)]
struct RenewedBatch {
    header: Option<pb::ResponseHeader>,
    ttls: VecDeque<i64>,
    renewed: Option<Instant>,
}

impl RenewedBatch {
    /// Returns the next TTL, unless it is stale: a client counts the TTL from receipt, so the
    /// renewal must be recent.
    fn next(&mut self) -> Option<i64> {
        self.ttls
            .pop_front()
            .filter(|_| self.renewed.is_some_and(|renewed| renewed.elapsed() <= MAX_RENEWAL_AGE))
    }
}

impl KeepAliveSession {
    /// Returns the next response. Each request gets one, in order.
    async fn next(&mut self) -> Result<Option<pb::LeaseKeepAliveResponse>, Status> {
        if self.pending.is_empty() {
            let request = match self.failed.take() {
                Some(failed) => Err(failed),
                None => self.requests.next().await,
            };
            match request.map_err(|status| self.map_decode_error(status))? {
                Some(request) => self.pending.push_back(request.id),
                None => return Ok(None),
            }
        }
        let ttl = match self.responses.next() {
            Some(ttl) => ttl,
            None => {
                self.renew().await?;
                self.responses.next().ok_or(Error::Timeout)?
            }
        };
        let header = self.responses.header;
        Ok(self.pending.pop_front().map(|id| pb::LeaseKeepAliveResponse { header, id, ttl }))
    }

    fn map_decode_error(&self, status: Status) -> Status {
        let malformed = transport::decode_error(&status, MessageKind::Stream);
        malformed
            .inspect(|_| self.api.metrics.count_stream_failure("lease-keepalive"))
            .unwrap_or(status)
    }

    /// Renews the pending leases and any newly buffered ones. At least the first has a result
    /// afterwards.
    async fn renew(&mut self) -> Result<(), Status> {
        while self.pending.len() < BATCH_MAX && self.failed.is_none() {
            match self.requests.next_now() {
                Some(Ok(request)) => self.pending.push_back(request.id),
                Some(Err(status)) => self.failed = Some(status),
                None => break,
            }
        }
        let ids = self.permitted().await?;
        let _steps: Vec<_> = self
            .parent_span
            .iter()
            .flat_map(|parent_span| {
                ids.iter().map(|id| child_spans::lease_renew(Some(parent_span), *id))
            })
            .collect();
        // As in etcd, fill the header before renewing: it must not name a revision at which the
        // lease had already expired.
        self.responses.header = self.api.header(0);
        let leader = &self.api.leader_leases;
        let at_once = if let [id] = ids[..] { leader.try_renew_now(id) } else { None };
        self.responses.ttls = match at_once {
            Some(ttl) => VecDeque::from([ttl]),
            None => {
                self.requests.read_ahead();
                // An expired lease gets no response until it is revoked. Later responses wait for
                // that, but their leases are still renewed.
                leader
                    .renew(ids, RenewWait::First)
                    .await?
                    .into_iter()
                    .map_while(|ttl| ttl)
                    .collect()
            }
        };
        self.responses.renewed = Some(Instant::now());
        Ok(())
    }

    /// Returns the pending leases up to the first that this client may not renew. Renewing needs
    /// the same permission as revoking. The check is local, because the leader does not know the
    /// user.
    async fn permitted(&self) -> Result<Vec<i64>, Status> {
        let (api, mut ids) = (&self.api, Vec::with_capacity(self.pending.len()));
        for id in &self.pending {
            match api
                .access
                .leases(&self.credentials, |may| api.server.state.may_write_lease(may, *id))
                .await
            {
                Ok(_) => ids.push(*id),
                // Respond for the earlier leases first.
                Err(_) if !ids.is_empty() => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(ids)
    }
}
