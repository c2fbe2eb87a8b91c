//! `rusd undo` recovers accidentally deleted or changed keys, against both a real etcd and rusd.

use rusd::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest, request_op,
};
use rusd::pb::mvccpb::KeyValue;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::http;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd, tool};
use serde_json::Value;
use std::io::{BufRead, Read, Write};
use std::process::{Command, Stdio};

/// One etcd, and one rusd.
pub async fn both() -> [(Cluster, &'static str); 2] {
    let mut etcd = Cluster::prepare(1, &[]);
    etcd.members[0].binary = tool("etcd");
    etcd.start_all();
    etcd.wait_all().await;
    [(etcd, "etcd"), (Cluster::running(1, &[]).await, "rusd")]
}

pub fn command(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = Command::new(rusd());
    command.args(args).arg(format!("--endpoints={}", cluster.endpoints().join(",")));
    command
}

fn undo(cluster: &Cluster, args: &[&str]) -> RunOutput {
    run(command(cluster, &[&["undo"], args].concat()), TEST_TIMEOUT)
}

/// Parses the output as JSON, one object per line.
pub fn json_lines(ended: &RunOutput) -> Vec<Value> {
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.stdout.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

pub async fn all(client: &Client, prefix: &str) -> Vec<KeyValue> {
    let end = [&prefix.as_bytes()[..prefix.len() - 1], &[prefix.as_bytes()[prefix.len() - 1] + 1]]
        .concat();
    let request =
        RangeRequest { key: prefix.to_owned().into(), range_end: end.into(), ..Default::default() };
    client.kv.clone().range(request).await.expect("a range").into_inner().kvs
}

async fn texts(client: &Client, prefix: &str) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    all(client, prefix)
        .await
        .iter()
        .map(|kv| format!("{}={}", text(&kv.key), text(&kv.value)))
        .collect()
}

pub async fn delete(client: &Client, prefix: &str) {
    let keys: Vec<_> = all(client, prefix).await.into_iter().map(|kv| kv.key).collect();
    for some in keys.chunks(100) {
        let delete =
            |key: &bytes::Bytes| DeleteRangeRequest { key: key.clone(), ..Default::default() };
        let success = some
            .iter()
            .map(|key| RequestOp {
                request: Some(request_op::Request::RequestDeleteRange(delete(key))),
            })
            .collect();
        client.kv.clone().txn(TxnRequest { success, ..Default::default() }).await.expect("deleted");
    }
}

pub async fn put_on(client: &Client, key: &str, lease: i64) -> i64 {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: "leased".into(),
        lease,
        ..Default::default()
    };
    client
        .kv
        .clone()
        .put(request)
        .await
        .expect("a put")
        .into_inner()
        .header
        .map_or(0, |header| header.revision)
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_deleted_or_changed_comes_back() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for id in [77, 78] {
            client
                .lease
                .clone()
                .lease_grant(LeaseGrantRequest { id, ttl: 50_000 })
                .await
                .expect("a lease");
        }
        for key in ["a", "b", "c", "d"] {
            client.put(format!("/config/{key}"), key).await.expect("a put");
        }
        put_on(&client, "/config/lives", 77).await;
        let then = put_on(&client, "/config/over", 78).await;
        let before = texts(&client, "/config/").await;
        // Delete everything. Then recreate one key and add a new one.
        delete(&client, "/config/").await;
        client.lease.clone().lease_revoke(LeaseRevokeRequest { id: 78 }).await.expect("revoked");
        client.put("/config/b", "other").await.expect("a put");
        client.put("/config/new", "new").await.expect("a put");
        client.put("/elsewhere", "x").await.expect("a put");
        let revision = format!("--to-revision={then}");
        let shown =
            json_lines(&undo(&cluster, &["--prefix=/config/", &revision, "--dry-run", "-wjson"]));
        let [plan] = &shown[..] else { panic!("{name}: {shown:?}") };
        assert_eq!(
            (&plan["deleted"]["keys"], &plan["changed"]["keys"], &plan["created"]["keys"]),
            (&4.into(), &1.into(), &1.into()),
            "{name}"
        );
        assert_eq!(
            (
                &plan["with_lease"],
                &plan["without_expired_lease"],
                &plan["skipped_expired"],
                &plan["transactions"]
            ),
            (&1.into(), &0.into(), &1.into(), &1.into()),
            "{name}"
        );
        assert_eq!(
            texts(&client, "/config/").await,
            ["/config/b=other", "/config/new=new"],
            "{name}: showing changes nothing"
        );
        // Without confirmation nothing is written.
        let ended = undo(&cluster, &["--prefix=/config/", &revision]);
        assert!(
            ended.code == Some(1) && ended.stderr.contains("nothing was changed"),
            "{name}: {ended:?}"
        );
        assert!(
            ended.stdout.contains("4 deleted since: will be restored")
                && ended.stdout.contains("deleted \"/config/a\", 10 B"),
            "{ended:?}"
        );
        // One key by its name, and then the others.
        assert_eq!(
            json_lines(&undo(&cluster, &["/config/c", &revision, "--yes", "-wjson"]))[1]["written"],
            1,
            "{name}"
        );
        assert_eq!(
            json_lines(&undo(&cluster, &["--prefix=/config/", &revision, "--yes", "-wjson"]))[1]["written"],
            4,
            "{name}"
        );
        // Without its lease a key would never expire, so restoring it is opt-in.
        assert_eq!(client.get("/config/over").await.expect("a read"), None, "{name}");
        let ended = undo(&cluster, &["--prefix=/config/", &revision, "--yes", "--skip-expired"]);
        assert!(
            ended.code == Some(0) && ended.stdout.contains("their leases have expired: 1."),
            "{name}: {ended:?}"
        );
        let ended =
            undo(&cluster, &["--prefix=/config/", &revision, "--yes", "--with-expired", "-wjson"]);
        assert_eq!(json_lines(&ended)[1]["written"], 1, "{name}");
        let mut expected = before.clone();
        expected.push("/config/new=new".into());
        expected.sort();
        assert_eq!(texts(&client, "/config/").await, expected, "{name}");
        let leases: Vec<i64> = all(&client, "/config/")
            .await
            .iter()
            .map(|kv| kv.lease)
            .filter(|lease| *lease != 0)
            .collect();
        assert_eq!(leases, [77], "{name}: the other lease is over");
        // A second run finds only the new key, and deletes it on request.
        let ended = undo(&cluster, &["--prefix=/config/", &revision, "--yes"]);
        assert!(
            ended.code == Some(0) && ended.stdout.contains("1 created since: will be kept"),
            "{name}: {ended:?}"
        );
        assert_eq!(
            undo(&cluster, &["--prefix=/config/", &revision, "--yes", "--delete-new"]).code,
            Some(0),
            "{name}"
        );
        assert_eq!(texts(&client, "/config/").await, before, "{name}");
        assert_eq!(client.get("/elsewhere").await.expect("a read"), Some(b"x".to_vec()), "{name}");
    }
}

/// An election key whose former holder is gone, and which has a new one.
#[tokio::test(flavor = "multi_thread")]
async fn keys_stay_with_the_lease_that_has_them_now() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for id in [80, 81] {
            client
                .lease
                .clone()
                .lease_grant(LeaseGrantRequest { id, ttl: 50_000 })
                .await
                .expect("a lease");
        }
        let then = put_on(&client, "/lead/er", 80).await;
        client.lease.clone().lease_revoke(LeaseRevokeRequest { id: 80 }).await.expect("revoked");
        put_on(&client, "/lead/er", 81).await;
        put_on(&client, "/lead/new", 81).await;
        let revision = format!("--to-revision={then}");
        let told = json_lines(&undo(
            &cluster,
            &["--prefix=/lead/", &revision, "--yes", "--with-expired", "--delete-new", "-wjson"],
        ));
        assert_eq!(
            (told.len(), &told[0]["held_by_other_leases"]),
            (1, &2.into()),
            "{name}: {told:?}"
        );
        assert_eq!(
            all(&client, "/lead/").await.iter().map(|kv| kv.lease).collect::<Vec<_>>(),
            [81, 81],
            "{name}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_keys_and_large_ones_take_several_transactions() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        let mut then = 0;
        let puts: Vec<PutRequest> = (0..2500)
            .map(|number| PutRequest {
                key: format!("/many/{number:05}").into(),
                value: number.to_string().into(),
                ..Default::default()
            })
            .collect();
        for some in puts.chunks(100) {
            let success = some
                .iter()
                .map(|put| RequestOp {
                    request: Some(request_op::Request::RequestPut(put.clone())),
                })
                .collect();
            client
                .kv
                .clone()
                .txn(TxnRequest { success, ..Default::default() })
                .await
                .expect("a txn");
        }
        for number in 0..4 {
            then = client
                .put(format!("/many/large{number}"), vec![b'x'; 700_000])
                .await
                .expect("a put");
        }
        let before: Vec<_> =
            all(&client, "/many/").await.into_iter().map(|kv| (kv.key, kv.value)).collect();
        delete(&client, "/many/").await;
        let ended = undo(
            &cluster,
            &["--from-key=/many/", &format!("--to-revision={then}"), "--yes", "-wjson"],
        );
        let told = json_lines(&ended);
        // 20 of up to 128 keys, and one for each large value, of which two don't fit together.
        assert!(told[0]["transactions"].as_u64() >= Some(23), "{name}: {told:?}");
        assert_eq!(
            (&told[1]["written"], &told[1]["left_alone"]),
            (&2504.into(), &0.into()),
            "{name}"
        );
        let now: Vec<_> =
            all(&client, "/many/").await.into_iter().map(|kv| (kv.key, kv.value)).collect();
        assert!(now == before, "{name}: {} keys of {}", now.len(), before.len());
    }
}

/// Other clients keep writing while the confirmation prompt is open.
#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_changed_meanwhile_is_left_alone() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        client.put("k/a", "then").await.expect("a put");
        client.put("k/b", "then").await.expect("a put");
        let then = client.put("k/c", "then").await.expect("a put");
        delete(&client, "k/").await;
        let mut command =
            command(&cluster, &["undo", "--prefix=k/", &format!("--to-revision={then}")]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("it starts");
        let (mut asked, mut stderr) =
            (Vec::new(), std::io::BufReader::new(child.stderr.take().expect("piped")));
        stderr.read_until(b')', &mut asked).expect("a question");
        assert!(String::from_utf8_lossy(&asked).contains("Proceed? (yes/no)"), "{name}");
        client.put("k/b", "now").await.expect("a put");
        child.stdin.take().expect("piped").write_all(b"yes\n").expect("it reads");
        let mut stdout = String::new();
        child.stdout.take().expect("piped").read_to_string(&mut stdout).expect("text");
        assert!(child.wait().expect("it ends").success(), "{name}: {stdout}");
        assert!(
            stdout.contains("skipped: \"k/b\" was modified concurrently")
                && stdout.contains("2 keys done, 1 skipped"),
            "{name}: {stdout}"
        );
        assert_eq!(texts(&client, "k/").await, ["k/a=then", "k/b=now", "k/c=then"], "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_kubernetes_plain_undo_lists_deletions_with_commands_that_work() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        let ended = undo(&cluster, &[]);
        assert_eq!((ended.code, &ended.stdout[..]), (Some(0), "No deletions since revision 1.\n"));
        let keys = ["/config/a", "/config/b", "single"];
        for key in keys {
            client.put(key, "1").await.expect("a put");
        }
        delete(&client, "/config/").await;
        assert_eq!(cluster.etcdctl(&["del", "single"]).code, Some(0));
        let ended = undo(&cluster, &[]);
        let commands = ended.stdout.lines().filter_map(|line| line.strip_prefix("  rusd undo "));
        let commands = Vec::from_iter(commands);
        let expected = ["--to-revision=5 single", "--to-revision=4 --prefix=/config/"];
        assert_eq!((ended.code, &commands[..]), (Some(0), &expected[..]), "{name}: {ended:?}");
        assert!(undo(&cluster, &["-w", "json"]).stdout.contains(expected[1]), "{name}");
        for command in commands {
            let arguments = Vec::from_iter(command.split(' ').chain(["--yes"]));
            assert_eq!(undo(&cluster, &arguments).code, Some(0), "{name}: {command}");
        }
        for key in keys {
            assert_eq!(client.get(key).await.expect("a read"), Some(b"1".into()), "{name}: {key}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_compaction_a_backup_has_them() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        client.put("/config/a", "1").await.expect("a put");
        let then = client.put("/config/b", "2").await.expect("a put");
        let backup = cluster.root().join("backup.db").display().to_string();
        assert_eq!(cluster.etcdctl(&["snapshot", "save", &backup]).code, Some(0));
        delete(&client, "/config/").await;
        // Without a revision it lists the most recent deletions.
        let ended = undo(&cluster, &["--prefix=/config/"]);
        assert!(
            ended.code == Some(2)
                && ended
                    .stdout
                    .contains(&format!("--to-revision={then} restores \"/config/a\" and 1 more")),
            "{ended:?}"
        );
        let newest = client.put("x", "y").await.expect("a put");
        client
            .kv
            .clone()
            .compact(CompactionRequest { revision: newest, physical: true })
            .await
            .expect("compacted");
        let ended =
            undo(&cluster, &["--prefix=/config/", &format!("--to-revision={then}"), "--yes"]);
        let message =
            format!("revision {then} was compacted: the oldest available revision is {newest}");
        assert!(
            ended.code == Some(1)
                && ended.stderr.contains(&message)
                && ended.stderr.contains("snapshot get"),
            "{name}: {ended:?}"
        );
        let ended = undo(&cluster, &["x", &format!("--to-revision={}", newest + 5)]);
        assert!(
            ended.code == Some(1) && ended.stderr.contains("is in the future"),
            "{name}: {ended:?}"
        );
        let get = |more: &[&str]| {
            run(
                command(
                    &cluster,
                    &[&["snapshot", "get", &backup, "--prefix=/config/"], more].concat(),
                ),
                TEST_TIMEOUT,
            )
        };
        assert_eq!(get(&[]).stdout, "/config/a\n1\n/config/b\n2\n", "{name}");
        assert_eq!(json_lines(&get(&["--put", "--yes", "-wjson"]))[1]["written"], 2, "{name}");
        assert_eq!(texts(&client, "/config/").await, ["/config/a=1", "/config/b=2"], "{name}");
        assert!(get(&["--put", "--yes"]).stdout.contains("Nothing to do"), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_bring_back_what_they_may_write() {
    for (cluster, name) in both().await {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        let then = client.put("/app/a", "1").await.expect("a put");
        delete(&client, "/app/").await;
        for args in [
            "user add root:pw",
            "user grant-role root root",
            "role add reads",
            "role grant-permission reads read /app/ --prefix",
            "role add writes",
            "role grant-permission writes readwrite /app/ --prefix",
            "user add ann:pw",
            "user grant-role ann reads",
            "user add bob:pw",
            "user grant-role bob writes",
            "auth enable",
        ] {
            let ended = cluster.etcdctl(&args.split(' ').collect::<Vec<_>>());
            assert_eq!(ended.code, Some(0), "{name}, {args}: {}", ended.stderr);
        }
        let revision = format!("--to-revision={then}");
        for (user, prefix, code) in [("ann", "/app/", 1), ("bob", "/", 1), ("bob", "/app/", 0)] {
            let ended = undo(
                &cluster,
                &[&format!("--prefix={prefix}"), &revision, "--yes", &format!("--user={user}:pw")],
            );
            assert_eq!(ended.code, Some(code), "{name}, {user}, {prefix}: {ended:?}");
            assert!(
                code == 0 || ended.stderr.contains("permission denied"),
                "{name}, {user}: {ended:?}"
            );
        }
        let ended = cluster.etcdctl(&["--user=root:pw", "get", "--prefix", "/app/"]);
        assert_eq!(ended.stdout, "/app/a\n1\n", "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_map_times_to_revisions() {
    let [(etcd, _), (cluster, _)] = both().await;
    let ended = undo(&etcd, &["--prefix=", "--before=1s"]);
    assert!(
        ended.code == Some(1) && ended.stderr.contains("etcd does not record them"),
        "{ended:?}"
    );
    let ended = undo(&cluster, &["--prefix=", "--before=1000h"]);
    assert!(ended.code == Some(1) && ended.stderr.contains("only for the last"), "{ended:?}");
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let then = client.put("a", "1").await.expect("a put");
    let url = cluster.members[0].client_url();
    let noted = async |revision: i64| {
        let page = http(&url, "/rusd/revisions").await?;
        let notes = page["revisions"].as_array()?.clone();
        notes.iter().find(|note| note[1] == revision).and_then(|note| note[0].as_f64())
    };
    eventually("a note of the put", || noted(then)).await;
    let gone = client.put("a", "2").await.expect("a put");
    eventually("a note of the next one", || noted(gone)).await;
    // Time passes between the two requests, so an attempt may resolve to another revision.
    eventually("the revision of that time", || async {
        let ago = noted(then).await?;
        let ended = undo(&cluster, &["a", &format!("--before={ago}s"), "--dry-run", "-wjson"]);
        (json_lines(&ended)[0]["from"] == format!("revision {then}")).then_some(())
    })
    .await;
}

#[test]
fn invalid_values_get_a_suggestion() {
    for (args, spelling) in [
        (&["undo", "--prefix=/a", "--before=1day"][..], "5m or 24h"),
        (&["status", "--command-timeout=5"], "5m or 24h"),
        (&["status", "-w", "foo"], "-w json"),
    ] {
        let mut command = Command::new(rusd());
        command.args(args);
        let ended = run(command, TEST_TIMEOUT);
        assert!(ended.code != Some(0) && ended.stderr.contains(spelling), "{args:?}: {ended:?}");
    }
}
