//! Something else happens while one request of the copier is under way.

use super::*;
use crate::etcd_files::round::save;
use prost::Message;
use rusd_testkit::relay::Relay;

async fn source_and_target() -> (Cluster, Cluster) {
    let (source, target) = tokio::join!(start(Kind::Rusd, 1, &[]), start(Kind::Rusd, 1, &[]));
    assert_eq!(write(&source, vec![put("/blue/key", "<value>", 0)]).await, 2);
    (source, target)
}

#[tokio::test]
async fn a_write_during_the_last_comparison_fails_the_move() {
    let (source, target) = source_and_target().await;
    let relay = Relay::start(source.members[0].client_port).await;
    let (key, range_end) = ("/blue/".into(), "/blue0".into());
    let count =
        RangeRequest { key, range_end, revision: 2, count_only: true, ..Default::default() };
    let last_count = relay.requests.hold(&count.encode_to_vec());
    let flags = [&format!("--from=http://{}", relay.address), &to(&target), PREFIX, "--cut-over"];
    let mut copier = Process::spawn(command(&flags), &target.root().join("copier.log"));
    let held = last_count.await;
    assert_eq!(contents(&target).await, contents(&source).await);
    write(&source, vec![put("/blue/late", "", 0)]).await;
    held.deliver();
    assert_eq!(copier.wait().await.code(), Some(1), "{}", copier.log());
    assert!(copier.log().contains("a client still writes"), "{}", copier.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_is_abandoned_at_its_last_step_reports_no_success() {
    let (source, target) = source_and_target().await;
    let relay = Relay::start(target.members[0].client_port).await;
    let record = DeleteRangeRequest { key: "rusd.copy/record//blue/".into(), ..Default::default() };
    let deletion = RequestOp { request: Some(Request::RequestDeleteRange(record)) };
    let last_step = relay.requests.hold(&deletion.encode_to_vec());
    let flags = [&from(&source), &format!("--to=http://{}", relay.address), PREFIX];
    let mut copier = Process::spawn(command(&flags), &target.root().join("copier.log"));
    let held = last_step.await;
    expect(&[&to(&target), PREFIX, "--abandon", "--yes"], 0, "Abandoned");
    drop(held);
    assert_refuses(&mut copier, "has taken over").await;
}

#[tokio::test]
async fn keys_from_a_snapshot_are_put_once_after_a_lost_response() {
    let (source, target) = source_and_target().await;
    let file = source.root().join("all.db");
    save(&source, &file);
    let relay = Relay::start(target.members[0].client_port).await;
    let request = relay.requests.hold(b"<value>");
    let mut command = Command::new(rusd());
    command.args(["snapshot", "get"]).arg(file);
    command.args([PREFIX, "--put", "--yes", "--endpoints", &relay.address]);
    let mut writer = Process::spawn(command, &target.root().join("writer.log"));
    let request = request.await;
    let response = relay.responses.hold(b"");
    request.deliver();
    wait_equal(&source, &target).await;
    drop(response.await);
    assert_eq!(writer.wait().await.code(), Some(0), "{}", writer.log());
    assert_eq!(keys(&target, "/blue/").await[0].version, 1);
    assert_copied(&source, &target, 2).await;
}
