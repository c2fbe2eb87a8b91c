//! `rusd snapshot get` prints the keys of a backup as `etcdctl get` prints them from the original
//! server.

use crate::etcd_files::dataset::{etcd_cluster, fill, rng};
use crate::etcd_files::round::{run_tool, save};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::rusd;
use serde_json::Value;

/// Compares what both print of the same keys. The header of a backup has no ids.
fn compare(cluster: &Cluster, expected: &[(Vec<&str>, String)], path: &str) {
    for (words, printed) in expected {
        let ours = run_tool(rusd(), &[&["snapshot", "get", path], &words[..]].concat()).stdout;
        let keys = |text: &str| match serde_json::from_str::<Value>(text) {
            Ok(Value::Object(mut answer)) => {
                answer.remove("header");
                format!("{answer:?}")
            }
            _ => text
                .lines()
                .filter(|line| {
                    !["\"ClusterID", "\"MemberID", "\"RaftTerm"]
                        .iter()
                        .any(|id| line.starts_with(id))
                })
                .collect(),
        };
        assert!(
            keys(&ours) == keys(printed),
            "{:?}, {path}, {words:?}: {} and {} bytes",
            cluster.members[0].binary,
            ours.len(),
            printed.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_lists_the_keys_that_its_server_had() {
    for mut cluster in [etcd_cluster(1, &[]), Cluster::prepare(1, &[])] {
        cluster.start_all();
        cluster.wait_all().await;
        let client = Client::long_timeout(&cluster.members[0].client_url());
        fill(&client, 300, &mut rng()).await;
        let then = client.put("/registry/pods/a", "old").await.expect("a put").to_string();
        client.put("/registry/pods/a", "new").await.expect("a put");
        // The arguments for etcdctl, and their equivalent for a backup.
        let questions = [
            (vec!["/registry/", "--prefix"], vec!["--prefix=/registry/"]),
            (vec!["", "--prefix", "--write-out=json"], vec!["--prefix=", "--write-out=json"]),
            (vec!["beyond", "half", "-wfields"], vec!["beyond", "half", "-wfields"]),
            (vec!["half"], vec!["half"]),
            (vec!["nothing", "-wjson"], vec!["nothing", "-wjson"]),
            (
                vec!["/registry/pods/", "--prefix", "--keys-only"],
                vec!["--prefix=/registry/pods/", "--keys-only"],
            ),
            (
                vec!["/registry/pods/a", "--print-value-only"],
                vec!["/registry/pods/a", "--print-value-only"],
            ),
            (
                vec!["/registry/pods/a", "--rev", &then, "-wjson"],
                vec!["/registry/pods/a", "--rev", &then, "-wjson"],
            ),
            (vec!["m", "--from-key", "--hex"], vec!["--from-key=m", "--hex"]),
        ];
        let ask = |words: &[&str]| {
            let ended = cluster.etcdctl(&[&["get"], words].concat());
            assert_eq!(ended.code, Some(0), "{words:?}: {}", ended.stderr);
            ended.stdout
        };
        let expected: Vec<_> =
            questions.into_iter().map(|(etcdctl, ours)| (ours, ask(&etcdctl))).collect();
        let file = cluster.root().join("backup.db");
        save(&cluster, &file);
        compare(&cluster, &expected, &file.display().to_string());
        // The same for the data dir, once the member has stopped.
        cluster.terminate(0).await;
        compare(&cluster, &expected, &cluster.members[0].data_dir.display().to_string());
        let status = run_tool(
            rusd(),
            &["snapshot", "status", &file.display().to_string(), "--prefixes=1", "-wjson"],
        )
        .stdout;
        let status: Value = serde_json::from_str(&status).expect("JSON");
        let prefixes = status["prefixes"].as_array().expect("a list");
        let number = |prefix: &Value, name: &str| prefix[name].as_u64().expect("a number");
        assert!(
            prefixes.is_sorted_by_key(|prefix| std::cmp::Reverse(number(prefix, "history"))),
            "{prefixes:?}"
        );
        assert_eq!(
            prefixes.iter().map(|prefix| number(prefix, "keys")).sum::<u64>(),
            number(&status, "totalKey")
        );
        assert!(
            prefixes.iter().all(|prefix| number(prefix, "history") >= number(prefix, "bytes")),
            "{prefixes:?}"
        );
    }
}
