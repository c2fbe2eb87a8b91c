//! Response headers. Whether a header carries a revision follows etcd, service by service.

use super::Api;
use rusd_api::etcdserverpb::ResponseHeader;

impl Api {
    /// A header with `revision`, or with the current one if that is 0.
    pub fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let revision = if revision == 0 { self.server.state.store().revision() } else { revision };
        self.header_exactly(revision)
    }

    /// A header whose revision may be 0, as in the Cluster service.
    pub fn header_exactly(&self, revision: i64) -> Option<ResponseHeader> {
        let identity = &self.server.identity;
        Some(ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            revision,
            raft_term: self.server.consensus.term(),
            leader_id: if self.is_v3_8_client { self.server.consensus.leader() } else { 0 },
        })
    }

    /// A header for responses that have one only since etcd 3.8.
    pub fn header_since_v3_8(&self, revision: i64) -> Option<ResponseHeader> {
        if self.is_v3_8_client { self.header(revision) } else { None }
    }
}
