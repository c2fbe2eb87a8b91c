//! The Maintenance and Cluster services, and the Auth service with authentication disabled.

use crate::conformance::build::{put, range};
use crate::conformance::call::Call;
use crate::conformance::pair::Pair;
use rusd::pb::etcdserverpb::{
    AlarmRequest, AuthenticateRequest, DefragmentRequest, DowngradeRequest, MemberListRequest,
    MoveLeaderRequest, StatusRequest,
};

#[tokio::test]
async fn member_status() {
    let pair = Pair::start(&["--quota-backend-bytes=123456789"]).await;
    wait_for_version(&pair).await;
    for _ in 0..2 {
        pair.accepted(Call::Status).await;
        pair.accepted(Call::MemberList(MemberListRequest { linearizable: true })).await;
        pair.accepted(Call::MemberList(MemberListRequest { linearizable: false })).await;
        pair.accepted(Call::Defragment).await;
        pair.accepted(Call::AuthStatus).await;
        pair.accepted(put("k", "v")).await;
    }
    pair.same(Call::Authenticate(AuthenticateRequest {
        name: "root".into(),
        password: "root".into(),
    }))
    .await;
    pair.same(MoveLeaderRequest { target_id: 99 }).await;
    pair.same(MoveLeaderRequest { target_id: 0 }).await;
    pair.same(range("\0", "\0")).await;
}

/// etcd reports the leader id from 3.8 on. Earlier versions have tests that compare headers byte by
/// byte.
#[tokio::test]
async fn newer_clients_get_the_leader_id() {
    fn from<T>(version: &str, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("client-api-version", version.parse().expect("it is ASCII"));
        request
    }
    let pair = Pair::start(&[]).await;
    let [_, rusd] = pair.clients();
    let mut maintenance = rusd.maintenance.clone();
    for (version, has_leader_id) in [("3.8", true), ("3.7", false)] {
        let status = maintenance
            .status(from(version, StatusRequest {}))
            .await
            .expect("a status")
            .into_inner();
        let header = status.header.expect("a header");
        assert_eq!(header.leader_id, if has_leader_id { status.leader } else { 0 }, "{version}");
        let answer = maintenance
            .defragment(from(version, DefragmentRequest {}))
            .await
            .expect("it is defragmented")
            .into_inner();
        assert_eq!(
            answer.header.map(|header| header.leader_id),
            has_leader_id.then_some(status.leader),
            "{version}"
        );
    }
}

/// The cluster version, and with it the storage version, is decided shortly after the start.
async fn wait_for_version(pair: &Pair) {
    for client in pair.clients() {
        rusd_testkit::eventually("a storage version", || async {
            let status =
                client.maintenance.clone().status(StatusRequest {}).await.ok()?.into_inner();
            (status.storage_version == "3.7.0").then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn alarms() {
    let pair = Pair::start(&[]).await;
    // No unknown action here, because it would crash etcd.
    for action in 0..=2 {
        for alarm in 0..=2 {
            for member_id in [0, 7, u64::MAX] {
                // An activated alarm stays on until the end, so writes are refused from here on.
                pair.same(AlarmRequest { action, member_id, alarm }).await;
            }
            pair.same(put("k", "v")).await;
            pair.same(range("\0", "\0")).await;
        }
    }
}

#[tokio::test]
async fn downgrades_without_a_job() {
    let pair = Pair::start(&[]).await;
    wait_for_version(&pair).await;
    for action in [2, 3, -1] {
        pair.same(DowngradeRequest { action, version: String::new() }).await;
    }
}
