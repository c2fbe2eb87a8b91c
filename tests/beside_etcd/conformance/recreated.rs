//! Keys that one transaction deletes and puts again.
//!
//! Such a transaction should be rejected, but etcd's check misses open-ended deletes and some
//! nested transactions, and rusd accepts what etcd accepts. etcd then treats the key as deleted at
//! that revision. A compaction at it erases the value, and the next read crashes etcd. If no other
//! key exists, its hash of that revision counts records that it usually hides. rusd does neither.

use crate::conformance::build::{Op, compact, delete, get, put, range, then};
use crate::conformance::call::{Call, Outcome};
use crate::conformance::pair::Pair;
use rusd::pb::etcdserverpb::request_op::Request;
use rusd::pb::etcdserverpb::{DeleteRangeRequest, HashKvRequest, RangeRequest, TxnRequest};
use rusd_testkit::client::Client;
use std::collections::BTreeSet;

/// The revisions at which a key may have been deleted and put again.
#[derive(Default)]
pub struct Recreated(BTreeSet<i64>);

impl Recreated {
    /// Takes note of a call that both servers have answered.
    pub fn note(&mut self, call: &Call, outcome: &Outcome) {
        if matches!(call, Call::Txn(txn) if may_recreate(txn, &mut Vec::new())) {
            self.0.extend(outcome.revision());
        }
    }

    /// Whether etcd may get this call wrong while `newest` is its revision.
    pub async fn misleads(&self, pair: &Pair, call: &Call, newest: i64) -> bool {
        let revision = match call {
            Call::Compact(compaction) => return self.0.contains(&compaction.revision),
            Call::HashKv(HashKvRequest { revision: 0 }) => newest,
            Call::HashKv(HashKvRequest { revision }) => *revision,
            _ => return false,
        };
        if !self.0.contains(&revision) {
            return false;
        }
        // A single older key makes etcd's hash right. A compacted revision has no wrong one.
        let older =
            RangeRequest { revision, max_create_revision: revision - 1, ..range("\0", "\0") };
        pair.clients()[0]
            .kv
            .clone()
            .range(older)
            .await
            .is_ok_and(|found| found.into_inner().kvs.is_empty())
    }
}

/// Whether a put follows a delete of its key in either branch. `deleted` are the deletes that may
/// run before this transaction, and afterwards also those of its own.
pub fn may_recreate<'t>(txn: &'t TxnRequest, deleted: &mut Vec<&'t DeleteRangeRequest>) -> bool {
    let before = deleted.clone();
    [&txn.success, &txn.failure].into_iter().any(|branch| {
        let mut here = before.clone();
        let recreates = branch.iter().any(|op| match &op.request {
            Some(Request::RequestPut(put)) => here.iter().any(|delete| covers(delete, &put.key)),
            Some(Request::RequestTxn(nested)) => may_recreate(&nested.0, &mut here),
            Some(Request::RequestDeleteRange(delete)) => {
                here.push(delete);
                false
            }
            Some(Request::RequestRange(_)) | None => false,
        });
        deleted.extend(&here[before.len()..]);
        recreates
    })
}

fn covers(delete: &DeleteRangeRequest, key: &[u8]) -> bool {
    match &delete.range_end[..] {
        b"" => key == delete.key,
        b"\0" => key >= &delete.key[..],
        end => (&delete.key[..]..end).contains(&key),
    }
}

#[tokio::test]
async fn a_compaction_at_its_revision_keeps_the_key() {
    let mut pair = Pair::start(&[]).await;
    pair.accepted(put("b", "old")).await;
    let txn = Call::from(then(vec![delete("a", "\0").op(), put("b", "new").op()]));
    let mut recreated = Recreated::default();
    recreated.note(&txn, &pair.same(txn.clone()).await);
    assert!(
        recreated.misleads(&pair, &compact(3).into(), 3).await
            && !recreated.misleads(&pair, &compact(2).into(), 3).await
    );
    let key = pair.same(get("b")).await;
    pair.accepted(compact(3)).await;
    let url = pair.rusd.members[0].client_url();
    assert_eq!(Call::from(get("b")).send(&Client::long_timeout(&url)).await, key);
    pair.rusd.kill(0);
    pair.rusd.start(0);
    pair.rusd.wait_ready(0).await;
    assert_eq!(
        Call::from(get("b")).send(&Client::long_timeout(&url)).await,
        key,
        "after a restart"
    );
}
