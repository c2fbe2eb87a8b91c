//! `rusd undo --namespace` finds the state before a deletion in each source: the history and the
//! files of etcd and rusd, and a continuous backup. The tests write what an API server would.

use super::harness::{Etcd, rusd_at};
use rusd::pb::etcdserverpb::{CompactionRequest, DeleteRangeRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const NAMESPACE: &str = "/registry/namespaces/shop";
const SETTINGS: &str = "/registry/configmaps/shop/settings";

for_each_version!(core: undo_reads_the_history_of_etcd, undo_reads_the_files_of_etcd);

async fn undo_reads_the_history_of_etcd(etcd: Etcd) {
    reads_the_history(Shop::start(etcd.cluster(1, &[])).await).await;
}

async fn undo_reads_the_files_of_etcd(etcd: Etcd) {
    reads_the_files(Shop::start(etcd.cluster(1, &[])).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_reads_the_history_of_rusd() {
    reads_the_history(Shop::start(Cluster::prepare(1, &[])).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_reads_the_files_of_rusd() {
    reads_the_files(Shop::start(Cluster::prepare(1, &[])).await).await;
}

async fn reads_the_history(shop: Shop) {
    // More than a page of keys on either side.
    for namespace in ["shop-2", "shop2"] {
        for batch in 0..6 {
            let names = (0..100).map(|number| format!("c{batch}-{number}"));
            futures::future::join_all(names.map(|name| shop.put_map(namespace, name, "other")))
                .await;
        }
    }
    says(&shop.undo(&["--yes"]), 1, "has not existed");
    let first = shop.create("red").await;
    says(&shop.undo(&["--yes"]), 1, "no deletion of it began");
    shop.delete_namespace().await;
    let second = shop.create("green").await;
    shop.delete_namespace().await;
    // A plain undo to a late revision revives the mark, and Kubernetes deletes it again.
    shop.delete_namespace().await;
    let other = shop.delete("/registry/configmaps/shop2/c0-0").await;

    let listed = rusd_at(&shop.cluster, 0, &["undo", "--prefix=/registry/"]);
    says(&listed, 2, &format!("--to-revision={second} restores {NAMESPACE:?}"));
    let commands = listed.stdout.lines().filter_map(|line| line.strip_prefix("  rusd undo "));
    assert_eq!(
        Vec::from_iter(commands),
        [other, second + 1].map(|revision| format!("--accident={revision}"))
    );

    let restored = shop.undo(&["--yes"]);
    says(&restored, 0, &format!("began (--to-revision={second})"));
    says(&restored, 0, &format!("instead: --to-revision={first}."));
    assert_eq!(shop.color().await, "green");
    assert_eq!(shop.client.get("/registry/configmaps/shop2/c0-0").await.expect("a read"), None);
    says(&shop.undo(&["--dry-run"]), 0, &format!("began (--to-revision={second})"));

    // The state before the mark is the last one that a compaction may leave.
    let third = shop.put_map("shop", "settings".into(), "blue").await;
    shop.delete_namespace().await;
    shop.compact(third).await;
    says(&shop.undo(&["--dry-run"]), 0, &format!("began (--to-revision={third})"));
    shop.compact(third + 1).await;
    let refused = shop.undo(&["--yes"]);
    says(&refused, 1, "had already begun");
    says(&refused, 1, "--backup=URL");
    says(&shop.undo(&["--yes", &format!("--to-revision={third}")]), 1, "--snapshot=FILE");
    let listed = rusd_at(&shop.cluster, 0, &["undo", "--prefix=/registry/"]);
    says(&listed, 2, "rusd undo --namespace=shop --backup=URL");
    assert_eq!(shop.color().await, Value::Null);

    let created = shop.client.put(NAMESPACE, "k8s:enc:aescbc:v1:one:a").await.expect("a put");
    shop.client.put(NAMESPACE, "k8s:enc:aescbc:v1:one:b").await.expect("a put");
    shop.delete(NAMESPACE).await;
    says(&shop.undo(&["--yes"]), 1, &format!("updates are: --to-revision={created}."));
}

async fn reads_the_files(mut shop: Shop) {
    let first = shop.create("red").await;
    shop.delete_namespace().await;
    shop.create("green").await;
    let before = shop.save("before.db");
    let last = shop.put_map("shop", "settings".into(), "blue").await;
    shop.delete_namespace().await;
    let after = shop.save("after.db");
    shop.compact(last + 1).await;
    let late = shop.save("late.db");

    says(&shop.undo(&[&late, "--yes"]), 1, "had already begun");
    says(&shop.undo(&[&late, "--yes", &format!("--to-revision={last}")]), 1, "is compacted");
    says(&shop.undo(&[&before, "--yes", &format!("--to-revision={last}")]), 1, "ends at");
    says(&shop.undo(&[&after, "--before=5m"]), 2, "no times");
    says(&shop.undo(&[&after, "--backup=file:///none"]), 2, "mutually exclusive");
    let file = shop.cluster.root().join("late.db");
    damage(&file);
    says(&shop.undo(&[&late, "--yes"]), 1, "cannot read");
    assert_eq!(shop.color().await, Value::Null);

    says(&shop.undo(&[&after, "--yes"]), 0, &format!("began (--to-revision={last})"));
    assert_eq!(shop.color().await, "blue");
    shop.delete_namespace().await;
    // The older deletion in this file is not the one to undo.
    says(&shop.undo(&[&before, "--yes"]), 0, "Later changes are not in it");
    assert_eq!(shop.color().await, "green");

    shop.put_map("shop", "settings".into(), "black").await;
    shop.delete_namespace().await;
    shop.cluster.terminate(0).await;
    let directory = format!("--snapshot={}", shop.cluster.members[0].data_dir.display());
    let oldest = format!("--to-revision={first}");
    shop.exports(&[&before], "green");
    shop.exports(&[&after], "blue");
    shop.exports(&[&after, &oldest], "red");
    shop.exports(&[&directory], "black");
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_searches_a_backup_across_its_bases() {
    let flags = ["--rusd-backup-plaintext", "--rusd-backup-base-interval=1s"];
    let mut cluster = Cluster::prepare(1, &flags);
    let directory = cluster.root().join("backup");
    cluster.members[0].flags.push(format!("--rusd-backup-to=file://{}", directory.display()));
    let backup = format!("--backup=file://{}", directory.display());
    let mut shop = Shop::start(cluster).await;
    shop.wait_for_a_base(&directory).await;
    let first = shop.create("red").await;
    shop.delete_namespace().await;
    let second = shop.create("green").await;
    shop.put_namespace(true).await;
    shop.wait_for_a_base(&directory).await;
    shop.delete_namespace().await;
    // The namespace is recreated, empty.
    shop.compact(shop.put_namespace(false).await).await;
    shop.wait_for_a_base(&directory).await;
    shop.cluster.terminate(0).await;
    shop.exports(&[&backup, &format!("--to-revision={first}")], "red");

    // From here on the backup is stale.
    shop.cluster.members[0].flags.retain(|flag| !flag.starts_with("--rusd-backup"));
    let shop = Shop::start(shop.cluster).await;
    says(&shop.undo(&["--yes"]), 1, "--backup=URL");
    damage(&bases(&directory).pop().expect("a base"));
    let restored = shop.undo(&[&backup, "--yes"]);
    says(&restored, 0, &format!("began (--to-revision={second})"));
    says(&restored, 0, "Using the older base");
    assert_eq!(shop.color().await, "green");
    shop.delete_namespace().await;
    says(&shop.undo(&[&backup, "--dry-run"]), 0, "Later changes are not in it");
}

#[track_caller]
fn says(ended: &RunOutput, code: i32, part: &str) {
    let is_said = ended.stdout.contains(part) || ended.stderr.contains(part);
    assert!(ended.code == Some(code) && is_said, "expected {code} and {part:?}: {ended:?}");
}

fn damage(file: &Path) {
    let mut bytes = fs::read(file).expect("a file");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).expect("written");
}

/// The complete bases of a backup, oldest first.
fn bases(backup: &Path) -> Vec<PathBuf> {
    let list = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    let files = list(backup.into()).flat_map(|timeline| list(timeline.path().join("base")));
    let complete = files.filter(|file| !file.file_name().to_string_lossy().contains('#'));
    let mut paths = Vec::from_iter(complete.map(|file| file.path()));
    paths.sort();
    paths
}

/// A member with the namespace `shop`. Writes return their revision.
struct Shop {
    cluster: Cluster,
    client: Client,
}

impl Shop {
    async fn start(mut cluster: Cluster) -> Self {
        cluster.start_all();
        cluster.wait_all().await;
        Self { client: Client::long_timeout(&cluster.members[0].client_url()), cluster }
    }

    async fn create(&self, color: &str) -> i64 {
        self.put_namespace(false).await;
        self.put_map("shop", "settings".into(), color).await
    }

    async fn put_namespace(&self, is_marked: bool) -> i64 {
        let mut metadata = json!({"name": "shop", "uid": "00000000-0000-4000-8000-000000000001"});
        if is_marked {
            metadata["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        self.client.put(NAMESPACE, object.to_string()).await.expect("a put")
    }

    async fn put_map(&self, namespace: &str, name: String, color: &str) -> i64 {
        let uid = "00000000-0000-4000-8000-000000000002";
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": name, "namespace": namespace, "uid": uid},
            "data": {"color": color},
        });
        let key = format!("/registry/configmaps/{namespace}/{name}");
        self.client.put(key, object.to_string()).await.expect("a put")
    }

    /// The mark, the contents, a status update, and the namespace.
    async fn delete_namespace(&self) {
        self.put_namespace(true).await;
        self.delete(SETTINGS).await;
        self.put_namespace(true).await;
        self.delete(NAMESPACE).await;
    }

    async fn delete(&self, key: &'static str) -> i64 {
        let request = DeleteRangeRequest { key: key.into(), ..Default::default() };
        let response = self.client.kv.clone().delete_range(request).await.expect("a delete");
        response.into_inner().header.expect("a header").revision
    }

    async fn compact(&self, revision: i64) {
        let request = CompactionRequest { revision, physical: true };
        self.client.kv.clone().compact(request).await.expect("a compaction");
    }

    async fn color(&self) -> Value {
        let value = self.client.get(SETTINGS).await.expect("a read").unwrap_or_default();
        serde_json::from_slice::<Value>(&value).unwrap_or_default()["data"]["color"].clone()
    }

    /// Saves a snapshot, and returns the flag that reads it.
    fn save(&self, name: &str) -> String {
        let path = self.cluster.root().join(name).display().to_string();
        says(&self.cluster.etcdctl(&["snapshot", "save", &path]), 0, "saved");
        format!("--snapshot={path}")
    }

    /// Waits for a base with all writes so far. The next one may have begun before them.
    async fn wait_for_a_base(&self, backup: &Path) {
        let known = bases(backup).len();
        eventually("two more bases", || async {
            self.client.put("unrelated", "").await.expect("a put");
            (bases(backup).len() > known + 1).then_some(())
        })
        .await;
    }

    fn undo(&self, arguments: &[&str]) -> RunOutput {
        rusd_at(&self.cluster, 0, &[&["undo", "--namespace=shop"], arguments].concat())
    }

    /// Asserts that `--output` needs no endpoint, and writes the ConfigMap with this color.
    fn exports(&self, arguments: &[&str], color: &str) {
        let file = self.cluster.root().join(format!("{color}.yaml"));
        let mut command = Command::new(rusd());
        command.args(["undo", "--namespace=shop", "--output"]).arg(&file).args(arguments);
        let ended = run(command, TEST_TIMEOUT);
        assert_eq!(ended.code, Some(0), "{ended:?}");
        let text = fs::read_to_string(file).expect("manifests");
        assert!(text.contains(&format!("color: {color}\n")), "{text}");
        assert!(text.contains("kind: Namespace") && !text.contains("deletionTimestamp"), "{text}");
    }
}
