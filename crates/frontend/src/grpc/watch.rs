//! The Watch service: translates between protobuf messages and [`WatchStream`], which does the
//! work.
//!
//! A stream is a state machine that the transport polls when it can send. It has no task or channel
//! unless requests arrive faster than they are handled. A client that does not read is not polled,
//! and costs only its bounded queue.

use super::behind::until_behind;
use super::read_ahead::RequestReader;
use super::transport::{self, MessageKind};
use super::{Api, child_spans, unpack};
use futures::{Stream, StreamExt};
use rusd_api::etcdserverpb::{self as pb, watch_request::RequestUnion};
use rusd_api::mvccpb;
use rusd_logging::spans::{ParentSpan, Span};
use rusd_server::access::Credentials;
use rusd_server::repair::Condition;
use rusd_server::standby::promotion;
use rusd_server::{Error, Server};
use rusd_watch::client_stats::ClientConn;
use rusd_watch::watcher::Filters;
use rusd_watch::{CreateRequest, Event, Response, WatchStream, stream};
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use tonic::{Code, Request, Status, Streaming};

/// Allowance beyond `--max-request-bytes` before a response is fragmented. It is etcd's gRPC
/// overhead.
const GRPC_OVERHEAD_BYTES: usize = 512 << 10;

type WatchResponses = Pin<Box<dyn Stream<Item = Result<pb::WatchResponse, Status>> + Send>>;

#[tonic::async_trait]
impl pb::watch_server::Watch for Api {
    type WatchStream = WatchResponses;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<tonic::Response<WatchResponses>, Status> {
        let parent_span = child_spans::parent_span(&request);
        let caller = request.extensions().get::<Arc<ClientConn>>().cloned();
        let (credentials, requests) = unpack(request);
        let config = &self.server.config;
        let options = stream::Options {
            progress_interval: config.watch_progress_notify_interval,
            fragment_bytes: config.max_request_bytes + GRPC_OVERHEAD_BYTES,
        };
        let stream = WatchStream::open_for(caller.clone(), self.hub.clone(), options);
        // A promotion ends the open streams. So this check must follow the opening.
        refuse_during_promotion(&self.server)?;
        let failed = stream.failed();
        let requests = Some(RequestReader::new(requests, self.budgets.clone()));
        // After `Unavailable` clients resume their watches at the same revision, on another member
        // if they know one. But the only copy would fail at the same record again and again, so a
        // stream that begins on it ends with a code that cancels its watches.
        let damage = Status::from(match self.server.repair.condition() {
            Condition::OnlyCopy => Error::Rejected(rusd_storage::Rejection::Corrupt),
            _ => Error::Damaged,
        });
        let session = WatchSession {
            damage: damage.clone(),
            api: self.clone(),
            credentials,
            installs: self.access.snapshot_installs(),
            caller,
            stream,
            requests,
            parent_span,
            steps: HashMap::new(),
        };
        let responses = futures::stream::unfold(Some(session), |session| async move {
            let mut session = session?;
            match session.next().await {
                Ok(response) => Some((Ok(response), Some(session))),
                Err(status) => Some((Err(status), None)),
            }
        });
        let server = self.server.clone();
        let end = futures::stream::once(async move {
            refuse_during_promotion(&server)?;
            let hangs = Status::unavailable("etcdserver: this member's disk does not respond");
            Err(if server.consensus.has_hanging_disk() { hangs } else { damage })
        });
        let responses = until_behind(&self.server, responses.take_until(failed).chain(end));
        Ok(tonic::Response::new(Box::pin(responses)))
    }
}

fn refuse_during_promotion(server: &Server) -> Result<(), Status> {
    if server.consensus.is_standby() && promotion::is_waiting(server) {
        return Err(Status::unavailable("etcdserver: this standby is being promoted"));
    }
    Ok(())
}

struct WatchSession {
    api: Api,
    /// Ends the stream if an event cannot be read.
    damage: Status,
    /// The stream's credentials. A token covers all watches created on the stream while it is
    /// valid.
    credentials: Credentials,
    /// How many snapshots this member had installed when the stream was opened.
    installs: u64,
    /// The client, for logs and metrics.
    caller: Option<Arc<ClientConn>>,
    stream: WatchStream,
    /// None once the client has closed its half, which does not end the stream.
    requests: Option<RequestReader<pb::WatchRequest>>,
    /// Parent of the watches' spans; `None` if the stream is not traced.
    parent_span: Option<ParentSpan>,
    /// The watches' spans, by watch ID.
    steps: HashMap<i64, Span>,
}

impl WatchSession {
    async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        loop {
            if let Some(response) = self.stream.pop().await {
                if response.prev_kv && response.events().iter().any(|it| it.lacks_previous()) {
                    return Err(self.damage.clone());
                }
                return Ok(encode(response, &self.api));
            }
            tokio::select! {
                request = next_request(&mut self.requests) => match request {
                    Ok(Some(request)) => self.handle_request(request).await?,
                    Ok(None) => self.requests = None,
                    // The request is malformed, or the client disconnected.
                    Err(status) => {
                        let malformed = transport::decode_error(&status, MessageKind::Stream);
                        let malformed = malformed.inspect(|_| self.api.metrics.count_stream_failure("watch"));
                        return Err(malformed.unwrap_or_else(|| Status::new(Code::Cancelled, "etcdserver: watch canceled")));
                    }
                },
                () = self.stream.wait() => {}
            }
        }
    }

    async fn handle_request(&mut self, request: pb::WatchRequest) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                // etcd checks the key it will use and the range end as it came.
                let key: &[u8] = if create.key.is_empty() { &[0] } else { &create.key };
                match self
                    .api
                    .access
                    .read_keys(&self.credentials, &[(key, &create.range_end)])
                    .await
                {
                    // As in etcd, the permission is not checked again: a watch outlives its token
                    // and revoked permissions.
                    Ok(_) => {
                        self.identify_client().await;
                        self.caller
                            .iter()
                            .for_each(|caller| caller.client().samples.record("Watch", key, false));
                        let span = child_spans::watch(self.parent_span.as_ref(), &create);
                        let may_lag = create.start_revision > 0
                            && self.api.server.consensus.single_member_term().is_none();
                        let id = self.stream.create_on(decode(create), may_lag);
                        self.steps.extend(id.zip(span));
                    }
                    // The snapshot may have cost this member a valid token, and a stream cannot
                    // change its own. On this code clients log in again and resume their watches.
                    Err(Error::InvalidToken)
                        if self.api.access.snapshot_installs() != self.installs =>
                    {
                        return Err(Status::unavailable(
                            Status::from(Error::InvalidToken).message(),
                        ));
                    }
                    Err(_) if self.api.server.consensus.is_behind() => {
                        return Err(Error::Behind.into());
                    }
                    Err(error) => self.stream.reject(reason(&error.into())),
                }
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                self.stream.cancel(cancel.watch_id);
                self.steps.remove(&cancel.watch_id);
            }
            Some(RequestUnion::ProgressRequest(_)) => self.stream.request_progress(),
            // etcd ignores unknown request types.
            None => {}
        }
        Ok(())
    }

    /// Records the client's user. It may have authenticated on another connection, so this one may
    /// not know it yet.
    async fn identify_client(&mut self) {
        if let Some(caller) = &self.caller
            && self.api.server.state.is_auth_enabled()
            && caller.client().user.is_empty()
            && let Ok(principal) = self.api.access.principal(&self.credentials).await
        {
            caller.logged_in(principal.name());
        }
    }
}

async fn next_request(
    requests: &mut Option<RequestReader<pb::WatchRequest>>,
) -> Result<Option<pb::WatchRequest>, Status> {
    match requests {
        Some(requests) => requests.next().await,
        None => std::future::pending().await,
    }
}

/// Formats a status as Go prints it, because clients parse that string.
fn reason(status: &Status) -> String {
    let code = match status.code() {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    };
    format!("rpc error: code = {code} desc = {}", status.message())
}

fn decode(create: pb::WatchCreateRequest) -> CreateRequest {
    use pb::watch_create_request::FilterType;
    let has = |filter: FilterType| create.filters.contains(&(filter as i32));
    CreateRequest {
        filters: Filters { no_put: has(FilterType::Noput), no_delete: has(FilterType::Nodelete) },
        key: create.key,
        range_end: create.range_end,
        start_revision: create.start_revision,
        progress_notify: create.progress_notify,
        prev_kv: create.prev_kv,
        watch_id: create.watch_id,
        fragment: create.fragment,
    }
}

fn encode(response: Response, api: &Api) -> pb::WatchResponse {
    let events =
        response.events().iter().map(|event| encode_event(event, response.prev_kv)).collect();
    pb::WatchResponse {
        header: api.header_exactly(response.revision),
        watch_id: response.watch_id,
        created: response.created,
        canceled: response.canceled,
        compact_revision: response.compact_revision,
        cancel_reason: response.cancel_reason,
        fragment: response.fragment,
        events,
    }
}

fn encode_event(event: &Event, prev_kv: bool) -> mvccpb::Event {
    use mvccpb::event::EventType;
    let kind = if event.record.tombstone { EventType::Delete } else { EventType::Put };
    mvccpb::Event {
        r#type: kind as i32,
        kv: Some(event.record.kv.clone().into()),
        prev_kv: if prev_kv { event.previous().cloned().map(Into::into) } else { None },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cancel_reasons_match_go() {
        let denied = Status::new(Code::PermissionDenied, "etcdserver: permission denied");
        assert_eq!(
            reason(&denied),
            "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
        );
    }

    #[test]
    fn unknown_filters_are_ignored() {
        let create =
            pb::WatchCreateRequest { filters: vec![1, 7], ..pb::WatchCreateRequest::default() };
        assert_eq!(decode(create).filters, Filters { no_put: false, no_delete: true });
    }
}
