//! The services for applications: KV, Watch, Lease, Lock and Election, and the JSON gateway.

use super::{error, grant, next, ok, put_with_lease, start, watch};
use rusd::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{self as pb, request_op};
use rusd::pb::v3electionpb::{LeaderRequest, ProclaimRequest};
use rusd_testkit::client::http_request;
use rusd_testkit::contender::{SERVICES, Service};
use rusd_testkit::eventually;
use tonic::Request;

fn all_keys(revision: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() }
}

#[tokio::test]
async fn ranges_read_any_revision_until_it_is_compacted() {
    let (_cluster, mut client) = start().await;
    for (revision, key) in [(2, "b"), (3, "a"), (4, "c")] {
        assert_eq!(client.put(key, "v").await.expect("a put"), revision);
    }
    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "c".into(), prev_kv: false };
    assert_eq!(ok(client.kv.delete_range(delete).await).deleted, 2);
    assert_eq!(ok(client.kv.range(all_keys(0)).await).count, 1);

    let page = ok(client.kv.range(pb::RangeRequest { limit: 2, ..all_keys(4) }).await);
    let keys: Vec<_> = page.kvs.into_iter().map(|kv| kv.key).collect();
    assert_eq!(keys, ["a", "b"]);
    assert_eq!((page.count, page.more), (3, true));

    ok(client.kv.compact(pb::CompactionRequest { revision: 5, physical: true }).await);
    assert_eq!(
        error(client.kv.range(all_keys(4)).await),
        "etcdserver: mvcc: required revision has been compacted"
    );
}

#[tokio::test]
async fn only_the_first_compare_and_swap_succeeds() {
    let (_cluster, mut client) = start().await;
    let revision = client.put("k", "old").await.expect("a put");
    for (value, succeeds) in [("first", true), ("second", false)] {
        let put = pb::PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "k".into(),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(revision)),
                ..Default::default()
            }],
            success: vec![pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
            failure: Vec::new(),
        };
        assert_eq!(ok(client.kv.txn(txn).await).succeeded, succeeds);
        assert_eq!(client.get("k").await.expect("a read"), Some("first".into()));
    }
}

#[tokio::test]
async fn a_watch_replays_history_and_follows_until_it_is_cancelled() {
    let (_cluster, mut client) = start().await;
    let revisions = |response: pb::WatchResponse| -> Vec<i64> {
        response.events.into_iter().filter_map(|event| Some(event.kv?.mod_revision)).collect()
    };
    let past = client.put("k", "past").await.expect("a put");
    let (requests, mut responses) = watch(&client, "k", past).await;
    assert_eq!(revisions(next(&mut responses).await), [past]);
    client.put("other", "").await.expect("a put");
    let live = client.put("k", "live").await.expect("a put");
    assert_eq!(revisions(next(&mut responses).await), [live]);

    let request_union = Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }));
    requests.send(pb::WatchRequest { request_union }).await.expect("an open stream");
    assert!(next(&mut responses).await.canceled);

    ok(client.kv.compact(pb::CompactionRequest { revision: live, physical: true }).await);
    let (_requests, mut responses) = watch(&client, "k", past).await;
    assert_eq!(next(&mut responses).await.compact_revision, live);
}

#[tokio::test]
async fn keys_end_with_their_lease() {
    let (_cluster, mut client) = start().await;
    let id = grant(&client, 600).await;
    put_with_lease(&client, "long", id).await;
    put_with_lease(&client, "short", grant(&client, 5).await).await;
    eventually("the expiry", || async { client.get("short").await.ok().filter(Option::is_none) })
        .await;
    let leases = ok(client.lease.lease_leases(pb::LeaseLeasesRequest {}).await).leases;
    assert_eq!(leases, [pb::LeaseStatus { id }]);

    let left =
        ok(client.lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true }).await);
    assert!((1..600).contains(&left.ttl), "{left:?}");
    assert_eq!(left.keys, ["long"]);
    let renewal = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    assert_eq!(next(&mut ok(client.lease.lease_keep_alive(renewal).await)).await.ttl, 600);

    ok(client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await);
    assert_eq!(client.get("long").await.expect("a read"), None);
}

#[tokio::test]
async fn locks_and_elections_have_one_holder_at_a_time() {
    for service in SERVICES {
        let (_cluster, client) = start().await;
        let acquire = |lease| service.acquire(client.clone(), Request::new(lease));
        let first = acquire(grant(&client, 600).await).await.expect("it is free");
        let second = tokio::spawn(acquire(grant(&client, 600).await));
        eventually("the key of the waiter", || async {
            (ok(client.kv.clone().range(all_keys(0)).await).count == 2).then_some(())
        })
        .await;
        client.put("unrelated", "").await.expect("a put");
        assert!(!second.is_finished(), "{service:?} has two holders");
        service.release(client.clone(), first).await.expect("a release");
        let second = second.await.expect("no panic").expect("it is free again");
        assert!(client.get(second.leader.key).await.expect("a read").is_some());
    }
}

#[tokio::test]
async fn observers_see_what_the_elected_client_proclaims() {
    let (_cluster, mut client) = start().await;
    let lease = Request::new(grant(&client, 600).await);
    let held = Service::Election.acquire(client.clone(), lease).await.expect("a campaign");
    let election = LeaderRequest { name: Service::Election.name().into() };
    let mut observed = ok(client.election.observe(election.clone()).await);
    assert_eq!(next(&mut observed).await.kv.expect("a leader").key, held.leader.key);
    ok(client
        .election
        .proclaim(ProclaimRequest { leader: Some(held.leader), value: "new".into() })
        .await);
    assert_eq!(next(&mut observed).await.kv.expect("a leader").value, "new");
    assert_eq!(ok(client.election.leader(election).await).kv.expect("a leader").value, "new");
}

#[tokio::test]
async fn the_client_port_serves_json_metrics_and_the_ui() {
    let (cluster, client) = start().await;
    let url = &cluster.client_urls()[0];
    for (method, path, body, status, part) in [
        ("POST", "/v3/kv/put", r#"{"key":"aw==","value":"dg=="}"#, 200, r#""revision":"2""#),
        ("POST", "/v3/kv/range", r#"{"key":"aw=="}"#, 200, r#""value":"dg==""#),
        ("POST", "/v3/kv/put", "{}", 400, "key is not provided"),
        ("GET", "/health", "", 200, r#""health":"true""#),
        ("GET", "/metrics", "", 200, "etcd_server_has_leader 1"),
        ("GET", "/ui", "", 200, "<title>"),
    ] {
        let response = http_request(url, method, path, body).await.expect("a response");
        assert!(response.0 == status && response.1.contains(part), "{path}: {response:?}");
    }
    assert_eq!(client.get("k").await.expect("a read"), Some("v".into()));
}
