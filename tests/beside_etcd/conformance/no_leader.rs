//! Quorum loss: one of two members is down. The other must serve and reject the same requests as
//! etcd, with the same messages.

use crate::conformance::build::{Op, get, grant, put, range, then};
use crate::conformance::call::{Call, Outcome, outcome};
use crate::conformance::pair::Pair;
use rusd::pb::etcdserverpb::{
    DeleteRangeRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, MemberListRequest,
    RangeRequest, StatusRequest,
};
use rusd_testkit::client::Client;
use rusd_testkit::eventually;
use tonic::{Code, Request};

#[tokio::test]
async fn what_is_answered_without_a_leader() {
    let mut pair = Pair::with_members(2, &[]).await;
    pair.accepted(put("k", "v")).await;
    let silent: Vec<_> = pair
        .clients()
        .iter()
        .map(|client| tokio::spawn(keep_alive_nothing((*client).clone())))
        .collect();
    for cluster in [&mut pair.etcd, &mut pair.rusd] {
        cluster.kill(1);
    }
    for client in pair.clients() {
        eventually("the leader is missed", || async {
            let status =
                client.maintenance.clone().status(StatusRequest {}).await.ok()?.into_inner();
            (status.leader == 0).then_some(())
        })
        .await;
    }
    let calls: Vec<Call> = vec![
        RangeRequest { serializable: true, ..range("\0", "\0") }.into(),
        then(vec![RangeRequest { serializable: true, ..get("k") }.op()]).into(),
        Call::RangeStream(RangeRequest { serializable: true, ..get("k") }),
        get("k").into(),
        then(vec![get("k").op()]).into(),
        put("k", "w").into(),
        then(vec![put("k", "w").op()]).into(),
        DeleteRangeRequest { key: "k".into(), ..Default::default() }.into(),
        grant(5, 60).into(),
        LeaseTimeToLiveRequest { id: 5, keys: true }.into(),
        Call::KeepAlive(5),
        Call::Leases,
        Call::MemberList(MemberListRequest { linearizable: false }),
        Call::MemberList(MemberListRequest { linearizable: true }),
        Call::Status,
    ];
    // All requests are sent at once, because each takes the request timeout of 7 s. A read queued
    // behind a failing ReadIndex batch takes twice that.
    let all = futures::future::join_all(calls.iter().map(|call| pair.send(call))).await;
    let differ =
        |(_, [etcd, rusd]): &(&Call, [Outcome; 2])| etcd != rusd && !unknown_fate(etcd, rusd);
    let wrong: Vec<String> =
        calls.iter().zip(all).filter(differ).map(|pair| format!("{pair:#?}")).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for client in pair.clients() {
        assert_eq!(
            wants_leader(client).await,
            Outcome::Refusal(Code::Unavailable, "etcdserver: no leader".into())
        );
    }
    for stream in silent {
        assert_eq!(
            stream.await.expect("no panic"),
            Some((Code::Unavailable, "etcdserver: no leader".into()))
        );
    }
}

/// The error that closes an idle keep-alive stream that requires a leader.
async fn keep_alive_nothing(client: Client) -> Option<(Code, String)> {
    let mut request = Request::new(tokio_stream::pending::<LeaseKeepAliveRequest>());
    request.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    let ended = match client.lease.clone().lease_keep_alive(request).await {
        Ok(response) => response.into_inner().message().await.err(),
        Err(status) => Some(status),
    };
    ended.map(|status| (status.code(), status.message().to_owned()))
}

/// If the survivor was the leader, it has appended the write to its log, and the write may still
/// commit. rusd reports that. etcd's leader steps down before it accepts the write.
fn unknown_fate(etcd: &Outcome, rusd: &Outcome) -> bool {
    let refused =
        |outcome: &Outcome, code, text: &str| *outcome == Outcome::Refusal(code, text.to_string());
    refused(etcd, Code::DeadlineExceeded, "context deadline exceeded")
        && refused(rusd, Code::Unavailable, "etcdserver: request timed out")
}

async fn wants_leader(client: &Client) -> Outcome {
    let mut request = Request::new(RangeRequest { serializable: true, ..get("k") });
    request.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    outcome(client.kv.clone().range(request).await)
}
