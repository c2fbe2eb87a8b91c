//! Request size limits.

use crate::conformance::build::{Op, get, put, range, then};
use crate::conformance::pair::Pair;
use rusd::pb::etcdserverpb::RangeRequest;

#[tokio::test]
async fn the_size_of_requests() {
    let pair = Pair::start(&["--max-request-bytes=10000"]).await;
    // These sizes lie around the limit of an encoded request, where the two servers may differ by a
    // few bytes, and around the limit of gRPC, which is exact.
    for size in [0, 5_000, 9_900, 10_200, 20_000, 500_000] {
        pair.same(put("k", &"v".repeat(size))).await;
        pair.same(then(vec![put("k", &"v".repeat(size)).op(), get("none").op()])).await;
        pair.same(RangeRequest { range_end: "l".repeat(size).into(), ..get("k") }).await;
    }
    let overhead = 512 << 10;
    // The key takes 2 + 1 bytes, and the value has 4 bytes before it.
    for size in [10_000 + overhead - 7, 10_000 + overhead - 6, 10_000 + overhead, 2 << 20] {
        pair.same(put("k", &"v".repeat(size))).await;
    }
    pair.same(range("\0", "\0")).await;
}
