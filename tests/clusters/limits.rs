//! `rusd limit`: a limit set through one member is replicated and persistent.

use crate::undo::{command, json_lines};
use rusd::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use rusd::pb::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{CALM, QUICK, grow, retry, wait_equal};
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use serde_json::json;
use std::process::Command;

const FULL: &str = "etcdserver: mvcc: database space exceeded";

fn limit(cluster: &Cluster, args: &str) -> RunOutput {
    run(
        command(cluster, &["limit"].into_iter().chain(args.split(' ')).collect::<Vec<_>>()),
        TEST_TIMEOUT,
    )
}

fn done(ended: &RunOutput) {
    assert_eq!((ended.code, &ended.stdout[..]), (Some(0), "OK\n"), "{ended:?}");
}

/// Asserts that a member rejects a put that grows the prefix, and accepts one that doesn't.
async fn must_be_full(client: &Client) {
    let refused = retry("an answer", || async {
        match client.put("/a/more", "x").await {
            Err(status) if status.message() == FULL => Ok(status),
            Err(status) => Err(status),
            Ok(revision) => panic!("it was put at {revision}"),
        }
    })
    .await;
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
    retry("a put of the same size", || async { client.put("/a/1", "x".repeat(96)).await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_keep_a_limit_through_restarts() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    cluster.client(0).put("/a/1", "x".repeat(96)).await.expect("a put");
    done(&limit(&cluster, "set /a/ --size=100B --writes=1000/s"));
    done(&limit(&cluster, "set --client=127.0.0.9 --in-flight=7"));
    for member in 0..3 {
        must_be_full(&cluster.client(member)).await;
    }
    let row =
        |kind: &str, name: &str, limit: u64| json!({ "kind": kind, "name": name, "limit": limit });
    let rows = |cluster: &Cluster| {
        let mut rows = json_lines(&limit(cluster, "list -wjson")).remove(0)["limits"]
            .as_array()
            .expect("a list")
            .clone();
        rows.iter_mut()
            .filter_map(|row| row.as_object_mut())
            .for_each(|row| row.retain(|name, _| !["used", "refused"].contains(&&name[..])));
        rows
    };
    let expected =
        [row("size", "/a/", 100), row("writes", "/a/", 1000), row("client", "127.0.0.9", 7)];
    assert_eq!(rows(&cluster), expected);
    // Each member has rejected a put, and their counts are summed.
    let first = &json_lines(&limit(&cluster, "list -wjson"))[0]["limits"][0];
    assert!(
        first["used"] == 100 && first["refused"].as_u64().is_some_and(|refused| refused >= 3),
        "{first}"
    );
    let text = limit(&cluster, "list").stdout;
    assert!(text.starts_with("size /a/: 100 B of 100 B, "), "{text}");
    assert!(limit(&cluster, "list -wtable").stdout.contains("REFUSED"));

    for member in 0..3 {
        cluster.kill(member);
        cluster.start(member);
        cluster.wait_ready(member).await;
        must_be_full(&cluster.client(member)).await;
    }
    let new = grow(&mut cluster, 0, &QUICK, &[0, 1, 2]).await;
    must_be_full(&cluster.client(new)).await;
    wait_equal(&cluster, &[0, 1, 2, new]).await;
    assert_eq!(rows(&cluster), expected);

    // Limits also survive `--force-new-cluster`.
    (0..4).for_each(|member| cluster.kill(member));
    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.start(0);
    cluster.wait_ready(0).await;
    must_be_full(&cluster.client(0)).await;
    let alone = |args: &str| {
        let url = cluster.members[0].client_url();
        let args = ["limit"].into_iter().chain(args.split(' ')).collect::<Vec<_>>();
        let mut command = Command::new(rusd());
        command.args(args).arg(format!("--endpoints={url}"));
        run(command, TEST_TIMEOUT)
    };
    done(&alone("remove /a/ --size"));
    cluster.client(0).put("/a/more", "x").await.expect("there is no limit any more");
    let gone = alone("remove /a/ --size");
    assert!(gone.code == Some(1) && gone.stderr.contains("limit not found"), "{gone:?}");
}

/// A member of a release without limits would fail permanently on such an entry.
#[tokio::test(flavor = "multi_thread")]
async fn no_limit_is_set_before_all_members_know_limits() {
    let mut cluster = Cluster::prepare(3, &QUICK);
    let announce = |cluster: &mut Cluster, versions: &str| {
        cluster.members[2].environment.push(("RUSD_TEST_PROTOCOL".into(), versions.into()));
    };
    announce(&mut cluster, "1-3");
    cluster.start_all();
    cluster.wait_all().await;
    // Wait until all members have reported their version.
    for member in 0..3 {
        let client = cluster.client(member);
        eventually("a version", || async {
            (!client.status().await.ok()?.storage_version.is_empty()).then_some(())
        })
        .await;
    }
    let refused = limit(&cluster, "set /a/ --size=1GiB");
    assert!(
        refused.code == Some(1)
            && refused.stderr.contains("an older release without support for limits"),
        "{refused:?}"
    );
    cluster.terminate(2).await;
    announce(&mut cluster, "1-4");
    cluster.start(2);
    cluster.wait_ready(2).await;
    eventually("a limit", || async {
        (limit(&cluster, "set /a/ --size=1GiB").code == Some(0)).then_some(())
    })
    .await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    cluster.terminate(2).await;
    announce(&mut cluster, "1-3");
    cluster.start(2);
    eventually("a refusal", || async {
        cluster.log(0).contains("verdict\":\"OtherVersion").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_arguments_are_explained() {
    let cluster = Cluster::running(1, &[]).await;
    for (args, why) in [
        ("set /a/", "--size or --writes is missing"),
        ("set /a/ --size=much", "--size takes a size such as 1GiB"),
        ("set /a/ --in-flight=1", "--in-flight is for a user"),
        ("set --size=1GiB", "missing subject of the limit"),
        ("set --client=here --in-flight=1", "a client limit requires an IP address"),
        ("remove /a/", "limit not found"),
        ("list /a/", "unexpected argument"),
    ] {
        let ended = limit(&cluster, args);
        assert!(
            matches!(ended.code, Some(1 | 2)) && ended.stderr.contains(why),
            "{args}: {ended:?}"
        );
    }
    assert_eq!(
        (limit(&cluster, "list").stdout.as_str(), limit(&cluster, "list -wjson").stdout.as_str()),
        ("", "{\"limits\":[]}\n")
    );
}

/// An object of Kubernetes, with `padding` more bytes.
fn object(version: &str, kind: &str, metadata: &str, padding: usize) -> String {
    let head = format!(r#""apiVersion":"{version}","kind":"{kind}","metadata":{{{metadata}}}"#);
    format!(r#"{{{head},"spec":"{}"}}"#, "x".repeat(padding))
}

fn marked_pod(padding: usize) -> String {
    object("v1", "Pod", r#""deletionTimestamp":"2026-01-01T00:00:00Z""#, padding)
}

/// Replaces a value as the API server does. Returns whether the size limit has let it pass.
async fn update(client: &Client, key: &'static str, value: String) -> bool {
    let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
    let found = retry("a read", || async { client.kv.clone().range(range.clone()).await }).await;
    let revision = found.into_inner().kvs.first().map_or(0, |kv| kv.mod_revision);
    let compare = Compare {
        key: key.into(),
        target: CompareTarget::Mod as i32,
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    let txn = TxnRequest { compare: vec![compare], success, failure: Vec::new() };
    match client.kv.clone().txn(txn).await {
        Ok(response) => {
            let response = response.into_inner();
            assert!(response.succeeded && response.responses.len() == 1, "{response:?}");
            true
        }
        Err(status) => {
            assert_eq!(status.message(), FULL);
            false
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kubernetes_can_mark_objects_above_a_size_limit_within_bounds() {
    let mut cluster = Cluster::prepare(3, &CALM);
    cluster.members[2].environment.push(("RUSD_TEST_PROTOCOL".into(), "1-5".into()));
    cluster.start_all();
    cluster.wait_all().await;
    let client = cluster.client(0);
    let lease = |padding| object("coordination.k8s.io/v1", "Lease", "", padding);
    let encrypted = |padding| format!("k8s:enc:aescbc:v1:one:{}", "x".repeat(padding));
    client.put("/t/pods/a", object("v1", "Pod", "", 0)).await.expect("a put");
    client.put("/t/leases/a", lease(0)).await.expect("a put");
    client.put("/t/secrets/a", encrypted(0)).await.expect("a put");
    client.put("/t/junk", "x".repeat(1 << 20)).await.expect("a put");
    done(&limit(&cluster, "set /t/ --size=1KiB"));
    wait_equal(&cluster, &[0, 1, 2]).await;
    assert!(!update(&client, "/t/pods/a", marked_pod(0)).await, "one member cannot read that");

    cluster.terminate(2).await;
    cluster.members[2].environment.clear();
    cluster.start(2);
    cluster.wait_ready(2).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    eventually("an overdraft", || async {
        update(&client, "/t/pods/a", marked_pod(0)).await.then_some(())
    })
    .await;
    for (key, value, passes) in [
        ("/t/leases/a", lease(1), true),
        ("/t/secrets/a", encrypted(32), true),
        ("/t/secrets/a", encrypted(3000), false),
        ("/t/pods/a", object("v1", "Pod", "", 100), false),
        ("/t/pods/a", marked_pod(17 << 10), false),
        ("/t/pods/new", marked_pod(0), false),
    ] {
        assert_eq!(update(&client, key, value.clone()).await, passes, "{key} {value:.80}");
    }
    let mut steps = 0;
    while update(&client, "/t/pods/a", marked_pod((steps + 1) * 10_000)).await {
        steps += 1;
    }
    assert_eq!(steps, 26, "the overdraft is 256 KiB");
    wait_equal(&cluster, &[0, 1, 2]).await;

    let status = run(command(&cluster, &["status"]), TEST_TIMEOUT);
    assert!(status.stdout.contains(r#""/t/" is at its size limit"#), "{status:?}");
    let report = json_lines(&run(command(&cluster, &["status", "-wjson"]), TEST_TIMEOUT)).remove(0);
    assert!(!report["findings"].to_string().contains("/t/"), "it is no fault of the cluster");
    done(&limit(&cluster, "set /t/ --size=1GiB"));
    let status = run(command(&cluster, &["status"]), TEST_TIMEOUT);
    assert!(!status.stdout.contains("size limit"), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_one_folder_leaves_room_for_the_others() {
    let cluster = Cluster::running(1, &[]).await;
    let client = cluster.client(0);
    done(&limit(&cluster, "set /t/ --writes=5/s"));
    done(&limit(&cluster, "set /t/events/ --writes=0/s"));
    for folder in ["leases", "minions", "masterleases"] {
        // The last put finds the bucket empty.
        while client.put("/t/configmaps/a", "").await.is_err() {}
        while client.put("/t/configmaps/a", "").await.is_ok() {}
        client.put(format!("/t/{folder}/a"), "").await.expect("it borrows");
    }
    client.put("/t/events/a", "").await.expect_err("a nested limit still applies");
}
