//! A client that pauses within a large list, while its keys are deleted and the cluster goes on.
//!
//! The list is complete and as it was at its revision, or it ends with an error. If the member ends
//! it, that error is one after which a client retries.

use crate::cluster::Cluster;
use crate::requests::until_ok;
use http_body_util::{BodyExt, Full};
use prost::Message;
use rusd::pb::etcdserverpb::{DeleteRangeRequest, RangeRequest, RangeResponse};
use std::error::Error;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt;

/// Together they exceed the client's window and the member's buffers.
const KEYS: u8 = 7;
const VALUE_BYTES: usize = 600_000;
/// A gRPC message begins with a flag and its length.
const PREFIX_BYTES: usize = 5;

pub async fn run(cluster: &Cluster, seat: usize, channel: Channel) {
    let (key, range_end) = (&b"other/list/"[..], &b"other/list0"[..]);
    for number in 0..KEYS {
        let key = format!("other/list/{number}");
        until_ok(cluster, async |client| client.put(key.clone(), value(number)).await).await;
    }
    let list = RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
    let response = channel.oneshot(request(&list)).await;
    // The previous release ends a slow list with `INTERNAL_ERROR`.
    let is_former = cluster.seats[seat].is_former.get();
    let delete =
        DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
    until_ok(cluster, async |mut client| client.kv.delete_range(delete.clone()).await).await;
    let Ok(response) = response else { return };
    let pause = Duration::from_secs(cluster.pick(&[2, 8, 70]));
    println!("a client pauses for {pause:?} within a list");
    tokio::time::sleep(pause).await;
    match response.into_body().collect().await {
        Ok(body) => {
            let status = body.trailers().and_then(Status::from_header_map);
            if status.is_some_and(|status| status.code() == tonic::Code::Ok) {
                check(cluster, &body.to_bytes()[PREFIX_BYTES..]);
            }
        }
        Err(status) => {
            println!("the slow list has ended with an error: {status}");
            let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
            let reset = causes.find_map(|cause| cause.downcast_ref::<h2::Error>());
            if !is_former && reset.is_some_and(|it| it.reason() == Some(h2::Reason::INTERNAL_ERROR))
            {
                cluster.violation("a slow list has ended with an error that no client retries");
            }
        }
    }
}

fn value(number: u8) -> Vec<u8> {
    vec![number; VALUE_BYTES]
}

/// A generated client would read the whole response at once.
fn request(list: &RangeRequest) -> http::Request<Body> {
    let length = u32::try_from(list.encoded_len()).expect("it is short");
    let message = [&[0][..], &length.to_be_bytes(), &list.encode_to_vec()].concat();
    http::Request::post("/etcdserverpb.KV/Range")
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Body::new(Full::new(bytes::Bytes::from(message))))
        .expect("a valid request")
}

fn check(cluster: &Cluster, message: &[u8]) {
    let Ok(list) = RangeResponse::decode(message) else {
        return cluster.violation("a slow list is damaged");
    };
    // An earlier round's deletion may have been delayed, and then removes some keys of this one.
    let is_intact = list.kvs.iter().all(|kv| kv.value == value(kv.key[kv.key.len() - 1] - b'0'));
    if !is_intact || list.count != list.kvs.len() as i64 {
        cluster.violation(format!("a slow list of {} keys has other content", list.count));
    } else if list.count == i64::from(KEYS) {
        println!("the slow list is complete");
    }
}
