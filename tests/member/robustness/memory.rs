//! Bounded response memory: clients request many times a small member's memory at once. Some read
//! the response, some read slowly, and some never.

use crate::robustness::wire::{
    DATA, END_HEADERS, END_STREAM, HEADERS, SETTINGS, WINDOW_UPDATE, Wire, call, frame, message,
};
use bytes::Bytes;
use futures::future::join_all;
use rusd::pb::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, eventually};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::io::AsyncReadExt;

const MEMORY_BYTES: usize = 320 << 20;
const KEYS: usize = 8_400;
const VALUE_BYTES: usize = 4 << 10;
const CLIENTS: usize = 64;

async fn fill(client: &Client) {
    for first in (0..KEYS).step_by(120) {
        let put = |number| PutRequest {
            key: format!("big/{number:06}").into(),
            value: vec![b'v'; VALUE_BYTES].into(),
            ..Default::default()
        };
        let success = (first..first + 120)
            .map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) })
            .collect();
        client.kv.clone().txn(TxnRequest { success, ..Default::default() }).await.expect("a txn");
    }
}

/// Requests for all keys: plain, sorted, filtered, within a transaction that writes,
/// and as a stream.
fn nth_request(number: usize) -> (&'static str, Vec<u8>) {
    let all = RangeRequest { key: "big/".into(), range_end: "big0".into(), ..Default::default() };
    match number % 8 {
        0..3 => ("/etcdserverpb.KV/Range", message(&all)),
        3 => ("/etcdserverpb.KV/Range", message(&RangeRequest { sort_order: 2, ..all })),
        4 => ("/etcdserverpb.KV/Range", message(&RangeRequest { min_mod_revision: 1, ..all })),
        5 => {
            let put = PutRequest {
                key: format!("txn/{number}").into(),
                value: Bytes::from_static(b"v"),
                ..Default::default()
            };
            let success = [Request::RequestRange(all), Request::RequestPut(put)]
                .map(|request| RequestOp { request: Some(request) });
            (
                "/etcdserverpb.KV/Txn",
                message(&TxnRequest { success: success.into(), ..Default::default() }),
            )
        }
        6 => {
            let success = vec![RequestOp { request: Some(Request::RequestRange(all)) }];
            ("/etcdserverpb.KV/Txn", message(&TxnRequest { success, ..Default::default() }))
        }
        _ => ("/etcdserverpb.KV/RangeStream", message(&all)),
    }
}

/// Sends a request, and reads the answer if `reads` is set. Returns the number of bytes received.
async fn send_request(port: u16, number: usize, reads: bool, done: Arc<AtomicBool>) -> usize {
    let mut wire = Wire::http2(port).await;
    let (path, question) = nth_request(number);
    let endless = i32::MAX.cast_unsigned().to_be_bytes();
    let windows = [
        frame(SETTINGS, 0, 0, &[&[0, 4][..], &endless].concat()),
        frame(WINDOW_UPDATE, 0, 0, &(endless_rest())),
    ]
    .concat();
    let asked = [
        windows,
        frame(HEADERS, END_HEADERS, 1, &call(path)),
        frame(DATA, END_STREAM, 1, &question),
    ]
    .concat();
    assert!(wire.send(&asked).await, "it listens");
    let (mut got, mut buffer) = (0, vec![0; 256 << 10]);
    while !done.load(SeqCst) {
        if !reads {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        match tokio::time::timeout(Duration::from_secs(1), wire.0.read(&mut buffer)).await {
            Ok(Ok(0) | Err(_)) => break,
            Ok(Ok(bytes)) => got += bytes,
            // The response is complete, or the request was rejected.
            Err(_) if got > 100 => break,
            Err(_) => {}
        }
    }
    got
}

/// The increment from a connection's initial window of 65,535 bytes to the maximum.
fn endless_rest() -> [u8; 4] {
    (i32::MAX.cast_unsigned() - 65_535).to_be_bytes()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_survives_responses_of_many_times_its_memory() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.members[0].environment.push(("RUSD_TEST_MEMORY".into(), MEMORY_BYTES.to_string()));
    cluster.start_all();
    cluster.wait_all().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    fill(&client).await;
    println!("{} MiB at most while it was filled", cluster.members[0].process().peak_bytes() >> 20);

    let (port, done, whole) = (
        cluster.members[0].client_port,
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicUsize::new(0)),
    );
    let asking = (0..CLIENTS).map(|number| {
        let (reads, done, whole) = (number % 4 == 0, done.clone(), whole.clone());
        tokio::spawn(async move {
            let got = send_request(port, number, reads, done).await;
            whole.fetch_add(usize::from(got > KEYS * VALUE_BYTES), SeqCst);
        })
    });
    let asking: Vec<_> = asking.collect();
    // Small requests must still be served, on existing and new connections.
    let mut served = 0;
    eventually("answers for those who read", || {
        served += 1;
        let (client, new, whole) =
            (client.clone(), Client::long_timeout(&cluster.members[0].client_url()), whole.clone());
        async move {
            client.put("small", "1").await.expect("a put meanwhile");
            new.get("small").await.expect("a read meanwhile");
            // A quarter of the clients read. Half of these request a filtered response, and may be
            // rejected with `too many requests`.
            (whole.load(SeqCst) >= CLIENTS / 4 / 2).then_some(())
        }
    })
    .await;
    done.store(true, SeqCst);
    tokio::time::timeout(TEST_TIMEOUT, join_all(asking)).await.expect("they end");
    let process = cluster.members[0].process();
    let (peak, ended) = (process.peak_bytes(), process.exit_status());
    println!(
        "{} of {CLIENTS} got all, {served} puts and reads meanwhile, {} MiB at most",
        whole.load(SeqCst),
        peak >> 20
    );
    assert_eq!(ended, None);
    assert!(peak < MEMORY_BYTES as u64, "{} MiB", peak >> 20);
}

/// A transaction that keeps existing values doesn't contain them. So a small one could write
/// thousands of megabytes.
#[tokio::test]
async fn a_txn_does_not_write_far_more_than_it_holds() {
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.members[0].environment.push(("RUSD_TEST_MEMORY".into(), MEMORY_BYTES.to_string()));
    cluster.start_all();
    cluster.wait_all().await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    for number in 0..21 {
        client.put(format!("large/{number}"), "v".repeat(1 << 20)).await.expect("a put");
    }
    let keep = |count| {
        let put = |number| PutRequest {
            key: format!("large/{number}").into(),
            ignore_value: true,
            ..Default::default()
        };
        let success = (0..count)
            .map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) })
            .collect();
        let mut kv = client.kv.clone();
        async move { kv.txn(TxnRequest { success, ..Default::default() }).await }
    };
    let refused = keep(21).await.expect_err("more than a sixteenth of the memory");
    assert_eq!(refused.message(), "etcdserver: request is too large");
    keep(3).await.expect("a few");
}
