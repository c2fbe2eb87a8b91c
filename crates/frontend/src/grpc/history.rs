//! The History service, a rusd extension: keeps the histories of two clusters apart. `rusd copy` is
//! its client.

use super::{Api, unpack};
use rusd_api::revisions::history_server::History;
use rusd_api::revisions::{
    CompactRangeRequest, CompactRangeResponse, IdentifyRequest, IdentifyResponse,
};
use rusd_storage::command::{CompactRange, proposal::Command};
use rusd_storage::mvcc::COMPACTED_RANGES_MAX;
use tonic::{Request, Response, Status};

/// The ranges are part of every image of the state, so their ends must be short.
const KEY_BYTES_MAX: usize = 4096;

#[tonic::async_trait]
impl History for Api {
    async fn identify(
        &self,
        request: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyResponse>, Status> {
        let (credentials, IdentifyRequest {}) = unpack(request);
        self.access.require_authenticated(&credentials).await?;
        self.server.read.linearizable().await?;
        Ok(Response::new(IdentifyResponse { incarnation: self.server.state.incarnation() }))
    }

    async fn compact_range(
        &self,
        request: Request<CompactRangeRequest>,
    ) -> Result<Response<CompactRangeResponse>, Status> {
        let (credentials, CompactRangeRequest { key, range_end, revision }) = unpack(request);
        self.access.require_root(&credentials).await?;
        let is_too_long = key.len().max(range_end.len()) > KEY_BYTES_MAX;
        let has_keys = !key.is_empty() && rusd_storage::mvcc::in_range(&key, &key, &range_end);
        if revision < 0 || is_too_long || (revision > 0 && !has_keys) {
            return Err(Status::invalid_argument(format!(
                "give a revision that is not negative, and a range that is not empty, with keys of \
                 at most {KEY_BYTES_MAX} bytes"
            )));
        }
        let command = Command::CompactRange(CompactRange { key, range_end, revision });
        if !self.server.propose.is_supported(&command) {
            return Err(Status::failed_precondition(
                "a member runs an older release that cannot compact a range; upgrade it first",
            ));
        }
        if self.server.state.store().compacted_ranges().len() >= COMPACTED_RANGES_MAX {
            return Err(Status::resource_exhausted(format!(
                "{COMPACTED_RANGES_MAX} ranges are compacted already; compact the whole store first"
            )));
        }
        if revision > 0 {
            self.propose(command, &credentials).await?;
        }
        Ok(Response::new(CompactRangeResponse {}))
    }
}
