//! Converts storage results to etcd's response messages. Keys and values are shared, never copied.

use super::etcdserverpb as pb;
use super::mvccpb;
use pb::response_op;
use rusd_storage::command::{MemberRecord, MemberRole, Response};
use rusd_storage::{KeyValue, RangeResult};

impl From<KeyValue> for mvccpb::KeyValue {
    fn from(kv: KeyValue) -> Self {
        Self {
            key: kv.key,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: kv.value,
            lease: kv.lease,
        }
    }
}

/// The response has no header; the caller adds it.
impl From<RangeResult> for pb::RangeResponse {
    fn from(result: RangeResult) -> Self {
        Self {
            header: None,
            kvs: result.kvs.into_iter().map(Into::into).collect(),
            more: result.more,
            count: result.count,
        }
    }
}

/// Returns the response to a put, standalone or inside a txn.
pub fn put_response(
    header: Option<pb::ResponseHeader>,
    prev_kv: Option<KeyValue>,
) -> pb::PutResponse {
    pb::PutResponse { header, prev_kv: prev_kv.map(Into::into) }
}

/// Returns the response to one operation of a txn. Its header has only the revision, and a nested
/// txn's header is empty.
pub fn txn_op(response: Response) -> pb::ResponseOp {
    let header = |revision| Some(pb::ResponseHeader { revision, ..Default::default() });
    let response = match response {
        Response::Range(result) => {
            let revision = result.revision;
            response_op::Response::ResponseRange(pb::RangeResponse {
                header: header(revision),
                ..result.into()
            })
        }
        Response::Put { revision, prev_kv } => {
            response_op::Response::ResponsePut(put_response(header(revision), prev_kv))
        }
        Response::DeleteRange { revision, deleted, prev_kvs } => {
            response_op::Response::ResponseDeleteRange(pb::DeleteRangeResponse {
                header: header(revision),
                deleted,
                prev_kvs: prev_kvs.into_iter().map(Into::into).collect(),
            })
        }
        Response::Txn { succeeded, responses, .. } => {
            response_op::Response::ResponseTxn(pb::TxnResponse {
                header: header(0),
                succeeded,
                responses: responses.into_iter().map(txn_op).collect(),
            })
        }
        // No other command can be an operation of a txn.
        _ => return pb::ResponseOp::default(),
    };
    pb::ResponseOp { response: Some(response) }
}

/// Returns the members as clients see them. A pending voter is not listed as a learner.
pub fn members(records: Vec<MemberRecord>) -> Vec<pb::Member> {
    records.into_iter().map(Into::into).collect()
}

impl From<MemberRecord> for pb::Member {
    fn from(record: MemberRecord) -> Self {
        let role = record.role();
        Self {
            id: record.id,
            name: record.name,
            peer_ur_ls: record.peer_urls,
            client_ur_ls: match role {
                // Some clients use every listed URL, and must not discover a standby.
                MemberRole::Standby => Vec::new(),
                MemberRole::Voter
                | MemberRole::PendingVoter
                | MemberRole::Learner
                | MemberRole::Canary => record.client_urls,
            },
            is_learner: !role.is_listed_as_voter(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_inside_a_txn_hold_only_a_revision() {
        let nested = Response::Txn {
            revision: 9,
            succeeded: true,
            responses: vec![Response::Put { revision: 9, prev_kv: None }],
        };
        let Some(response_op::Response::ResponseTxn(txn)) = txn_op(nested).response else {
            panic!("expected a txn response")
        };
        assert_eq!(txn.header, Some(pb::ResponseHeader::default()));
        let Some(response_op::Response::ResponsePut(put)) = txn.responses[0].response.clone()
        else {
            panic!("expected a put response")
        };
        assert_eq!(put.header, Some(pb::ResponseHeader { revision: 9, ..Default::default() }));
    }
}
