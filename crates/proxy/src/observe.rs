//! `Election/Observe`. A member's stream cannot be resumed: a new one would skip what happened
//! during the failover. So the proxy follows the election's keys with a watch of its own.

use super::Messages;
use super::status::for_client;
use super::watch::{self, Watches};
use bytes::Bytes;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use rusd_api::etcdserverpb::kv_client::KvClient;
use rusd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use rusd_api::etcdserverpb::watch_request::RequestUnion;
use rusd_api::etcdserverpb::{
    RangeRequest, ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
};
use rusd_api::mvccpb::KeyValue;
use rusd_api::mvccpb::event::EventType;
use rusd_api::v3electionpb::{LeaderRequest, LeaderResponse};
use rusd_client::COMPACTED;
use rusd_frontend::grpc::prefix_end;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

/// Delay before a read is repeated while the cluster is unavailable.
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub fn serve(
    watches: Arc<Watches>,
    metadata: Arc<MetadataMap>,
    mut requests: Messages<LeaderRequest>,
) -> Messages<LeaderResponse> {
    let opening = async move {
        let request = requests.next().await;
        let request = request.ok_or_else(|| Status::internal("missing request message"))??;
        let observer = Observer {
            watches,
            metadata,
            prefix: [&request.name[..], b"/"].concat().into(),
            changes: None,
            leader: None,
            read_at: 0,
            ready: VecDeque::new(),
        };
        Ok::<_, Status>(stream::try_unfold(observer, |mut observer| async move {
            Ok::<_, Status>(Some((observer.next().await?, observer)))
        }))
    };
    opening.try_flatten_stream().boxed()
}

struct Observer {
    watches: Arc<Watches>,
    metadata: Arc<MetadataMap>,
    prefix: Bytes,
    /// `None` at first, and after the history was compacted.
    changes: Option<Messages<WatchResponse>>,
    leader: Option<KeyValue>,
    /// The revision of the last read, which includes all events up to it.
    read_at: i64,
    /// Holds at most the events of one watch response.
    ready: VecDeque<LeaderResponse>,
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            if let Some(response) = self.ready.pop_front() {
                return Ok(response);
            }
            let Some(changes) = &mut self.changes else {
                self.start().await?;
                continue;
            };
            match changes.try_next().await? {
                Some(response) if !response.canceled => match self.apply(response).await {
                    Err(status) if status.message() == COMPACTED => self.changes = None,
                    outcome => outcome?,
                },
                Some(response) if response.compact_revision == 0 => {
                    return Err(Status::unknown(response.cancel_reason));
                }
                _ => self.changes = None,
            }
        }
    }

    async fn start(&mut self) -> Result<(), Status> {
        self.read_leader(0).await?;
        let create = WatchCreateRequest {
            key: self.prefix.clone(),
            range_end: prefix_end(&self.prefix),
            start_revision: self.read_at.saturating_add(1),
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::iter([Ok(request)]).boxed();
        self.changes = Some(watch::serve(self.watches.clone(), self.metadata.clone(), requests));
        Ok(())
    }

    async fn apply(&mut self, response: WatchResponse) -> Result<(), Status> {
        for event in response.events {
            let Some(kv) = event.kv.filter(|kv| kv.mod_revision > self.read_at) else { continue };
            if self.leader.as_ref().is_some_and(|leader| leader.key != kv.key) {
                continue;
            }
            if event.r#type == EventType::Delete as i32 {
                self.read_leader(kv.mod_revision).await?;
            } else {
                self.announce(response.header, kv.mod_revision, Some(kv));
            }
        }
        Ok(())
    }

    /// Finds the oldest key at a revision; 0 is the current one.
    async fn read_leader(&mut self, revision: i64) -> Result<(), Status> {
        let range = RangeRequest {
            key: self.prefix.clone(),
            range_end: prefix_end(&self.prefix),
            revision,
            limit: 1,
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Create.into(),
            ..Default::default()
        };
        let mut kv =
            KvClient::new(self.watches.cluster.clone()).max_decoding_message_size(usize::MAX);
        let mut response = loop {
            let metadata = (*self.metadata).clone();
            let request = Request::from_parts(metadata, Extensions::new(), range.clone());
            match kv.range(request).await.map_err(for_client) {
                Ok(response) => break response.into_inner(),
                Err(status) if status.code() == Code::Unavailable => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                // The errors of a member's election service have no code either.
                Err(status) => return Err(Status::unknown(status.message())),
            }
        };
        let current = response.header.unwrap_or_default().revision;
        self.read_at = if revision == 0 { current } else { revision };
        self.announce(response.header, self.read_at, response.kvs.pop());
        Ok(())
    }

    fn announce(&mut self, header: Option<ResponseHeader>, revision: i64, kv: Option<KeyValue>) {
        if kv.is_some() && kv != self.leader {
            let header = header.map(|header| ResponseHeader { revision, ..header });
            self.ready.push_back(LeaderResponse { header, kv: kv.clone() });
        }
        self.leader = kv;
    }
}
