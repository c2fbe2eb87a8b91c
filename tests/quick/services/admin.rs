//! The services for operators: Auth, Maintenance, Health and Limits. `crate::cluster` covers
//! Cluster and Inspect.

use super::{error, ok, start};
use rusd::pb::authpb::{Permission, permission};
use rusd::pb::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use rusd::pb::health::health_check_response::ServingStatus;
use rusd::pb::health::{HealthCheckRequest, health_client::HealthClient};
use rusd::pb::limits::{self, limits_client::LimitsClient};
use rusd_testkit::TEST_TIMEOUT;
use rusd_testkit::client::{Client, channel};
use rusd_testkit::process::run;
use std::process::Command;
use tonic::{Code, Request};

#[tokio::test]
async fn a_user_can_write_only_what_the_role_permits() {
    let (_cluster, mut client) = start().await;
    let mut auth = client.auth.clone();
    for name in ["root", "app"] {
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            password: "secret".into(),
            ..Default::default()
        };
        ok(auth.user_add(user).await);
        ok(auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await);
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        ok(auth.user_grant_role(grant).await);
    }
    let perm = Some(Permission {
        perm_type: permission::Type::Write.into(),
        key: "app/".into(),
        range_end: "app0".into(),
    });
    let grant = pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm };
    ok(auth.role_grant_permission(grant).await);
    ok(auth.auth_enable(pb::AuthEnableRequest {}).await);
    assert_eq!(error(client.put("app/k", "").await), "etcdserver: user name is empty");

    let login =
        |password: &str| pb::AuthenticateRequest { name: "app".into(), password: password.into() };
    assert!(error(auth.authenticate(login("wrong")).await).contains("authentication failed"));
    let token = ok(auth.authenticate(login("secret")).await).token;
    let put = |key: &'static str| {
        let mut request = Request::new(pb::PutRequest { key: key.into(), ..Default::default() });
        request.metadata_mut().insert("token", token.parse().expect("ASCII"));
        request
    };
    ok(client.kv.put(put("app/k")).await);
    assert_eq!(error(client.kv.put(put("other")).await), "etcdserver: permission denied");
}

#[tokio::test]
async fn a_space_alarm_stops_writes_until_it_is_disarmed() {
    let (cluster, mut client) = start().await;
    let alarm = |action: AlarmAction| pb::AlarmRequest {
        action: action.into(),
        member_id: cluster.member(0).expect("it runs").id(),
        alarm: pb::AlarmType::Nospace.into(),
    };
    ok(client.maintenance.alarm(alarm(AlarmAction::Activate)).await);
    assert_eq!(error(client.put("k", "v").await), "etcdserver: mvcc: database space exceeded");
    ok(client.maintenance.alarm(alarm(AlarmAction::Deactivate)).await);
    client.put("k", "v").await.expect("a put");
}

async fn hash(client: &mut Client) -> u32 {
    ok(client.maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await).hash
}

#[tokio::test]
async fn the_history_survives_defragmentation_snapshot_and_restore() {
    let (cluster, mut client) = start().await;
    client.put("k", "old").await.expect("a put");
    let earlier = hash(&mut client).await;
    client.put("k", "new").await.expect("a put");
    let expected = hash(&mut client).await;
    assert_ne!(earlier, expected);
    ok(client.maintenance.defragment(pb::DefragmentRequest {}).await);
    assert_eq!(hash(&mut client).await, expected);

    let mut restored = rusd_testkit::cluster::Cluster::prepare(1, &[]);
    let endpoint = &cluster.client_urls()[0];
    let peer = restored.members[0].peer_url();
    for line in [
        format!("ctl --endpoints={endpoint} snapshot save saved.db"),
        format!(
            "snapshot restore saved.db --name=m0 --data-dir=m0 --initial-cluster=m0={peer} \
             --initial-advertise-peer-urls={peer}"
        ),
    ] {
        let mut command = Command::new(rusd_testkit::rusd());
        command.args(line.split(' ')).current_dir(restored.root());
        let output = run(command, TEST_TIMEOUT);
        assert_eq!(output.code, Some(0), "{line}: {output:?}");
    }
    restored.start_all();
    restored.wait_all().await;
    assert_eq!(hash(&mut Client::long_timeout(&restored.endpoints()[0])).await, expected);
}

#[tokio::test]
async fn a_started_member_is_healthy() {
    let (cluster, _) = start().await;
    let mut health = HealthClient::new(channel(&cluster.client_urls()[0], TEST_TIMEOUT));
    assert_eq!(
        ok(health.check(HealthCheckRequest::default()).await).status(),
        ServingStatus::Serving
    );
}

#[tokio::test]
async fn a_size_limit_applies_to_its_prefix_until_it_is_removed() {
    let (cluster, client) = start().await;
    let mut service = LimitsClient::new(channel(&cluster.client_urls()[0], TEST_TIMEOUT));
    let limits = vec![limits::Limit {
        kind: limits::Kind::Size.into(),
        prefix: "small/".into(),
        most: 1000,
        ..Default::default()
    }];
    ok(service.set(limits::SetRequest { limits: limits.clone() }).await);
    let refused = client.put("small/k", [0; 2000]).await.expect_err("it is too large");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    client.put("other/k", [0; 2000]).await.expect("another prefix");
    ok(service.remove(limits::RemoveRequest { limits }).await);
    client.put("small/k", [0; 2000]).await.expect("no limit");
}
