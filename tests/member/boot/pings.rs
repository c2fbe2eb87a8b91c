//! gRPC keepalive (`--grpc-keepalive-*`): idle clients are pinged, and clients that ping too often
//! get a GOAWAY.

use crate::robustness::wire::{
    ACK, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, Wire, call, frame,
};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{TEST_TIMEOUT, find_tool, skipped};

/// Pings until the server sends GOAWAY. Returns the number of acknowledged pings and the GOAWAY
/// payload.
async fn ping_until_goaway(wire: &mut Wire, max_pings: usize) -> (usize, Option<Vec<u8>>) {
    for answered in 0..max_pings {
        wire.send(&frame(PING, 0, 0, b"anybody?")).await;
        loop {
            match wire.next(TEST_TIMEOUT).await.expect("an answer") {
                (PING, flags, ..) if flags & ACK != 0 => break,
                (GOAWAY, _, _, goaway) => return (answered, Some(goaway)),
                _ => {}
            }
        }
    }
    (max_pings, None)
}

/// rusd and etcd must respond alike.
#[tokio::test]
async fn too_many_pings_cause_goaway() {
    let mut servers = vec![Cluster::prepare(1, &["--grpc-keepalive-min-time=1ms"])];
    if let Some(etcd) = find_tool("etcd") {
        let mut real = Cluster::prepare(1, &["--grpc-keepalive-min-time=1ms"]);
        real.members[0].binary = etcd;
        servers.push(real);
    } else {
        skipped("the same from etcd itself", "tools/bin/etcd is missing");
    }
    for mut cluster in servers {
        cluster.start_all();
        cluster.wait_all().await;
        let port = cluster.members[0].client_port;
        // Pings without an active RPC aren't permitted.
        let mut idle = Wire::http2(port).await;
        let (answered, goaway) = ping_until_goaway(&mut idle, 10).await;
        let goaway = goaway.expect("a GOAWAY");
        // etcd acknowledges the last pings before the GOAWAY.
        assert!((3..=4).contains(&answered), "{answered}");
        assert_eq!((&goaway[4..8], &goaway[8..]), (&[0, 0, 0, 11][..], &b"too_many_pings"[..]));
        assert!(idle.rest(TEST_TIMEOUT).await.is_some(), "the connection is closed");
        // A ping after each response is allowed; many clients measure the round trip that way.
        let mut busy = Wire::http2(port).await;
        for number in 0..20 {
            let id = 2 * number + 1;
            busy.send(&frame(HEADERS, END_HEADERS | END_STREAM, id, &call("/nobody.Knows/This")))
                .await;
            while !matches!(busy.next(TEST_TIMEOUT).await.expect("an answer"), (HEADERS, _, stream, _) if stream == id)
            {
            }
            assert_eq!(ping_until_goaway(&mut busy, 1).await, (1, None), "after answer {number}");
        }
    }
}

/// A ping ACK is held back to go out with a response. If the RPC is slow, the ACK must be sent
/// alone.
#[tokio::test]
async fn a_pending_rpc_does_not_block_ping_acks() {
    let cluster = Cluster::running(1, &[]).await;
    let mut wire = Wire::http2(cluster.members[0].client_port).await;
    for number in 0..3 {
        // The server waits for the rest of the request.
        wire.send(&frame(HEADERS, END_HEADERS, 2 * number + 1, &call("/etcdserverpb.KV/Range")))
            .await;
        assert_eq!(ping_until_goaway(&mut wire, 1).await, (1, None), "beside {number} others");
    }
}

/// A client that acknowledges pings stays connected; a silent one is dropped after interval plus
/// timeout.
#[tokio::test]
async fn idle_clients_are_pinged_and_dead_ones_dropped() {
    let cluster =
        Cluster::running(1, &["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=1s"]).await;
    let port = cluster.members[0].client_port;
    let mut alive = Wire::http2(port).await;
    let mut dead = Wire::http2(port).await;
    let mut asked = 0;
    while asked < 3 {
        let (kind, flags, _, payload) =
            alive.next(TEST_TIMEOUT).await.expect("the connection stays");
        if kind == PING && flags & ACK == 0 {
            asked += 1;
            alive.send(&frame(PING, ACK, 0, &payload)).await;
        }
    }
    assert!(dead.rest(TEST_TIMEOUT).await.is_some(), "it never answered");
    Client::long_timeout(&cluster.members[0].client_url())
        .put("k", "v")
        .await
        .expect("others are served");
}
