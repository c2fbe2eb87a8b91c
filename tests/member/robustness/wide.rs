//! Transactions with as many operations as a request can hold.

use crate::robustness::floods::beside_others;
use crate::robustness::victim::Victim;
use rusd::pb::NestedTxn;
use rusd::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
};
use rusd_testkit::client::Client;

/// A level may have 128 operations, including those of the levels above it.
const WIDTHS: [u32; 3] = [32, 32, 63];

/// Nests transactions with these widths. `operation` makes the innermost operations, which are
/// numbered from `first` on.
fn txn(widths: &[u32], first: u32, operation: &impl Fn(u32) -> Request) -> TxnRequest {
    let Some((width, inner)) = widths.split_first() else { return TxnRequest::default() };
    let each: u32 = inner.iter().product();
    let request = |at| match inner {
        [] => operation(first + at),
        _ => Request::RequestTxn(NestedTxn { 0: txn(inner, first + at * each, operation) }),
    };
    TxnRequest {
        success: (0..*width).map(|at| RequestOp { request: Some(request(at)) }).collect(),
        ..Default::default()
    }
}

/// A transaction of 64,512 operations: deletes in the first half, and puts in the second.
fn wide(prefix: u8) -> TxnRequest {
    let half = WIDTHS.iter().product::<u32>() / 2;
    let key = |number: u32| [&[prefix][..], &number.to_be_bytes()].concat().into();
    txn(&WIDTHS, 0, &|number| match number < half {
        true => Request::RequestDeleteRange(DeleteRangeRequest {
            key: key(number),
            ..Default::default()
        }),
        false => Request::RequestPut(PutRequest { key: key(number), ..Default::default() }),
    })
}

/// More of these transactions run at once than there are threads that answer requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_txn_of_many_operations_blocks_no_other_request() {
    let mut victim = Victim::new(&[]).await;
    let client = Client::long_timeout(&victim.url());
    let txns = (b'a'..b'e').map(|prefix| {
        let mut kv = client.kv.clone();
        async move { kv.txn(wide(prefix)).await.map(|answer| answer.into_inner().succeeded) }
    });
    beside_others(&mut victim, "txns of 64,512 operations", async {
        for answer in futures::future::join_all(txns).await {
            assert!(answer.expect("it is a request like others"));
        }
    })
    .await;
}
