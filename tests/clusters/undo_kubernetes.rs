//! `rusd undo --namespace` and `--object`, on objects that the tests write as an API server would.
//! `make check ONLY=k8s` runs them beside real controllers.

use crate::undo::{all, both, command, json_lines};
use rusd::pb::etcdserverpb::DeleteRangeRequest;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

pub const SHOP: &str = "namespaces/shop";
pub const DEPLOYMENT: &str = "deployments/shop/web";
pub const REPLICA_SET: &str = "replicasets/shop/web-1";
pub const POD: &str = "pods/shop/web-1-a";
pub const SECRET: &str = "secrets/shop/password";
pub const SERVICE: &str = "services/specs/shop/web";
pub const CLAIM: &str = "persistentvolumeclaims/shop/data";
pub const VOLUME: &str = "persistentvolumes/disk";
pub const WIDGET: &str = "example.com/widgets/shop/blue";
pub const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
pub const ENCRYPTED: &str = "k8s:enc:aescbc:v1:one:ciphertext";

pub struct Store {
    pub cluster: Cluster,
    client: Client,
    prefix: &'static str,
}

impl Store {
    pub async fn start() -> Self {
        Self::with_shop(Cluster::running(1, &["--max-txn-ops=2"]).await, "/registry/").await
    }

    async fn with_shop(cluster: Cluster, prefix: &'static str) -> Self {
        let client = Client::long_timeout(&cluster.members[0].client_url());
        let store = Self { cluster, client, prefix };
        let versions = json!({"versions": [{"name": "v1"}]});
        for (path, kind, owner, spec) in [
            ("namespaces/kube-system", "Namespace", None, json!({})),
            (SHOP, "Namespace", None, json!({})),
            (DEFINITION, "CustomResourceDefinition", None, versions),
            (DEPLOYMENT, "Deployment", None, json!({})),
            (REPLICA_SET, "ReplicaSet", Some(DEPLOYMENT), json!({})),
            (POD, "Pod", Some(REPLICA_SET), json!({})),
            (SECRET, "Secret", None, json!({})),
            (SERVICE, "Service", None, service_spec()),
            (VOLUME, "PersistentVolume", None, json!({})),
            (CLAIM, "PersistentVolumeClaim", None, json!({"volumeName": "disk"})),
            (WIDGET, "Widget", None, json!({})),
        ] {
            store.create(path, kind, owner, spec).await;
        }
        store
    }

    pub async fn create(&self, path: &str, kind: &str, owner: Option<&str>, spec: Value) {
        let uid = format!("00000000-0000-4000-8000-{:012}", self.revision().await);
        let parts: Vec<&str> = path.rsplit('/').collect();
        let mut metadata = json!({"name": parts[0], "uid": uid});
        if parts[1].starts_with("shop") {
            metadata["namespace"] = parts[1].into();
        }
        if let Some(owner) = owner {
            let owner = self.get(owner).await;
            metadata["ownerReferences"] = json!([{
                "kind": owner["kind"],
                "name": owner["metadata"]["name"],
                "uid": owner["metadata"]["uid"],
                "controller": true,
            }]);
        }
        let version = if kind == "Widget" { "example.com/v1" } else { "v1" };
        let object =
            json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec});
        self.put(path, object).await;
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    pub async fn put(&self, path: &str, value: impl ToString) {
        self.client.put(self.key(path), value.to_string()).await.expect("a put");
    }

    /// Null if it is absent, and a string if it is not JSON.
    pub async fn get(&self, path: &str) -> Value {
        self.client.get(self.key(path)).await.expect("a get").map_or(Value::Null, |bytes| {
            serde_json::from_slice(&bytes)
                .unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into())
        })
    }

    pub async fn uid(&self, path: &str) -> Value {
        self.get(path).await["metadata"]["uid"].take()
    }

    pub async fn revision(&self) -> i64 {
        self.client.status().await.expect("a status").header.expect("a header").revision
    }

    pub async fn written_at(&self, path: &str) -> i64 {
        all(&self.client, &self.key(path)).await[0].mod_revision
    }

    async fn paths(&self) -> Vec<String> {
        let found = all(&self.client, self.prefix).await;
        found
            .iter()
            .map(|kv| String::from_utf8_lossy(&kv.key[self.prefix.len()..]).into())
            .collect()
    }

    pub async fn delete(&self, paths: &[&str]) {
        for path in paths {
            let request = DeleteRangeRequest { key: self.key(path).into(), ..Default::default() };
            self.client.kv.clone().delete_range(request).await.expect("a delete");
        }
    }

    pub async fn mark(&self, path: &str) {
        let mut object = self.get(path).await;
        object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        self.put(path, object).await;
    }

    pub async fn delete_shop(&self) {
        self.mark(SHOP).await;
        for path in self.paths().await.iter().filter(|path| path.contains("/shop/")) {
            self.delete(&[path]).await;
        }
        self.delete(&[SHOP]).await;
    }

    fn command(&self, args: &[&str]) -> Command {
        command(&self.cluster, &[&["undo", "--namespace=shop"], args].concat())
    }

    pub fn undo(&self, args: &[&str]) -> RunOutput {
        run(self.command(args), TEST_TIMEOUT)
    }

    fn spawn(&self, args: &[&str]) -> Child {
        let mut command = self.command(args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().expect("it starts")
    }

    async fn wait_for(&self, path: &str) {
        eventually(path, || async { (!self.get(path).await.is_null()).then_some(()) }).await;
    }

    /// What the garbage collector requires: each owner has the right UID, and was there in time.
    async fn assert_owned(&self) {
        for (owner, dependent) in [(DEPLOYMENT, REPLICA_SET), (REPLICA_SET, POD)] {
            if dependent == POD && self.get(POD).await.is_null() {
                continue;
            }
            let reference = &self.get(dependent).await["metadata"]["ownerReferences"][0];
            assert_eq!(reference["uid"], self.uid(owner).await, "{dependent}");
            assert!(
                self.written_at(owner).await <= self.written_at(dependent).await,
                "{dependent}"
            );
        }
    }
}

fn service_spec() -> Value {
    json!({"clusterIP": "10.0.0.7", "ports": [{"port": 80, "nodePort": 30080}]})
}

#[track_caller]
pub fn assert_says(ended: &RunOutput, code: i32, parts: &[&str]) {
    let text = format!("{}{}", ended.stdout, ended.stderr);
    assert_eq!(ended.code, Some(code), "{text}");
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_is_restored_and_nothing_else() {
    for ((cluster, name), prefix) in both().await.into_iter().zip(["/registry/", "/k8s.io/one/"]) {
        let store = Store::with_shop(cluster, prefix).await;
        let sibling = "replicasets/shop/web-2";
        store.create(sibling, "ReplicaSet", Some(DEPLOYMENT), json!({})).await;
        let mut paths = store.paths().await;
        // Its controller makes a new one.
        paths.retain(|path| path != POD);
        let others = [
            "secrets/shop2/leaked",
            "configmaps/bank/shop",
            "example.com/tenants/shop",
            "example.com/shop/cluster-scoped",
            "events/shop/started",
            "leases/shop/leader",
            "ipaddresses/10.0.0.7",
            "ranges/servicenodeports",
        ];
        for path in others {
            store.create(path, "Other", None, json!({})).await;
        }
        let claim = store.get(CLAIM).await;
        let old_uid = store.uid(DEPLOYMENT).await;
        store.delete_shop().await;
        store.delete(&others).await;

        let revision = store.revision().await;
        let plan = json_lines(&store.undo(&["--dry-run", "-wjson"]));
        assert_eq!(plan[0]["kinds"]["Widget.example.com"]["restore"], 1, "{name}: {plan:?}");
        assert_says(&store.undo(&[]), 1, &["ReplicaSet", "data on a volume", "not confirmed"]);
        assert_eq!(store.revision().await, revision, "{name}");

        assert_says(
            &store.undo(&["--yes"]),
            0,
            &["100% 8/8", "8 objects restored. Not ready yet: Deployment shop/web."],
        );
        // An informer that resumes its watch would miss one of two objects with the same revision.
        assert_ne!(store.written_at(REPLICA_SET).await, store.written_at(sibling).await, "{name}");
        assert_eq!(store.paths().await, paths, "{name}");
        assert_eq!(store.get(CLAIM).await, claim, "{name}");
        assert_ne!(store.uid(DEPLOYMENT).await, old_uid, "{name}");
        store.assert_owned().await;
        assert!(store.written_at(REPLICA_SET).await < store.written_at(SHOP).await, "{name}");
        assert_says(&store.undo(&["--yes"]), 0, &["Nothing to do"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conflicts_are_named_and_can_be_resolved() {
    let store = Store::start().await;
    store.delete_shop().await;
    // Its reclaim policy deletes the volume.
    let mut volume = store.get(VOLUME).await;
    volume["status"]["phase"] = "Released".into();
    volume["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into();
    store.put(VOLUME, volume).await;
    store.delete(&[DEFINITION, VOLUME]).await;
    store.create(SHOP, "Namespace", None, json!({})).await;
    store.create(DEPLOYMENT, "Deployment", None, json!({})).await;
    store.create("services/specs/bank/teller", "Service", None, service_spec()).await;
    let new = store.get(DEPLOYMENT).await;
    let conflicts = [
        "Namespace shop: its name is taken",
        "Deployment shop/web: its name is taken",
        "cluster IP 10.0.0.7 is taken by Service bank/teller",
        "node port 30080 is taken by Service bank/teller",
        "widgets.example.com is missing",
        "its volume disk was deleted",
    ];
    assert_says(&store.undo(&["--dry-run"]), 0, &conflicts);
    for (uid, policy, fate) in [
        (json!("another"), "Retain", "is now bound to the claim"),
        (Value::Null, "Delete", "may erase it"),
        (Value::Null, "Retain", "was released, but retained"),
    ] {
        let spec = json!({"claimRef": {"uid": uid}, "persistentVolumeReclaimPolicy": policy});
        store.create(VOLUME, "PersistentVolume", None, spec).await;
        assert_says(&store.undo(&["--dry-run"]), 0, &[fate]);
    }
    assert_says(&store.undo(&["--yes"]), 1, &["2 objects restored.", "kept out 3 objects"]);
    assert_eq!(store.get(DEPLOYMENT).await, new);
    for path in [REPLICA_SET, POD, SERVICE, WIDGET] {
        assert_eq!(store.get(path).await, Value::Null, "{path}");
    }

    store.delete(&[DEPLOYMENT, "services/specs/bank/teller"]).await;
    let args = ["undo", "--object=crd/widgets.example.com", "--yes", "--controllers-stopped"];
    assert_says(&run(command(&store.cluster, &args), TEST_TIMEOUT), 0, &["1 object restored"]);
    assert_says(&store.undo(&["--yes", "--controllers-stopped"]), 0, &["4 objects restored."]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_that_arises_at_the_prompt_stops_the_restore() {
    let store = Store::start().await;
    store.delete_shop().await;
    let mut child = store.spawn(&[]);
    let mut stderr = BufReader::new(child.stderr.take().expect("piped"));
    stderr.read_until(b'?', &mut Vec::new()).expect("a prompt");
    store.create("services/specs/bank/teller", "Service", None, service_spec()).await;
    let revision = store.revision().await;
    child.stdin.take().expect("piped").write_all(b"yes\n").expect("it reads");
    let mut error = String::new();
    stderr.read_to_string(&mut error).expect("text");
    assert!(!child.wait().expect("it ends").success() && error.contains("new conflict"), "{error}");
    assert_eq!(store.revision().await, revision);
}

/// The garbage collector has deleted the ReplicaSet, but not yet the pod.
#[tokio::test(flavor = "multi_thread")]
async fn an_object_returns_with_its_dependents_and_keeps_those_that_remain() {
    let store = Store::start().await;
    store.delete(&[DEPLOYMENT, REPLICA_SET, SECRET]).await;
    assert_says(&store.undo(&["--object=rs/web-1", "--yes"]), 1, &["its owner, Deployment web"]);
    assert_says(&store.undo(&["--object=deploy/web", "--yes"]), 0, &["2 objects restored."]);
    store.assert_owned().await;
    assert_eq!(store.get(SECRET).await, Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_run_is_completed_by_the_next() {
    let store = Store::start().await;
    store.delete_shop().await;
    // The limit stops the run before the namespace.
    let limit = |size| {
        let args = ["limit", "set", "/registry/namespaces/", size];
        assert_says(&run(command(&store.cluster, &args), TEST_TIMEOUT), 0, &[]);
    };
    limit("--size=1");
    assert_says(&store.undo(&["--yes"]), 1, &["Run it again with --to-revision="]);
    let uid = store.uid(DEPLOYMENT).await;
    assert!(uid.is_string() && store.get(SHOP).await.is_null());
    limit("--size=1MiB");
    assert_says(&store.undo(&["--yes"]), 0, &["restored."]);
    assert_eq!(store.uid(DEPLOYMENT).await, uid);
    store.assert_owned().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_that_is_deleted_again_fails_the_verification() {
    let store = Store::start().await;
    store.delete_shop().await;
    let child = store.spawn(&["--yes"]);
    store.wait_for(SECRET).await;
    store.delete(&[SECRET]).await;
    let ended = child.wait_with_output().expect("it ends");
    let error = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && error.contains("shop/password: it is missing"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn possible_owners_of_an_encrypted_secret_keep_their_uids() {
    let store = Store::start().await;
    store.put(SECRET, ENCRYPTED).await;
    let deployment = store.get(DEPLOYMENT).await;
    store.delete_shop().await;
    store.put("secrets/bank/rotated", ENCRYPTED.replace("one", "two")).await;
    assert_says(&store.undo(&["--dry-run"]), 0, &["aescbc:v1:one, which is no longer in use"]);
    let ended = store.undo(&["--yes", "--with-old-encryption"]);
    assert_says(&ended, 0, &["stop kube-controller-manager", "7 objects restored."]);
    assert_eq!(store.get(SECRET).await, ENCRYPTED);
    assert_eq!(store.get(DEPLOYMENT).await, deployment);
    assert!(store.written_at(WIDGET).await < store.written_at(SECRET).await);
    store.assert_owned().await;
    store.put(SECRET, format!("{ENCRYPTED}, updated")).await;
    assert_says(&store.undo(&["--dry-run"]), 0, &["it was only updated since"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_retired_by_a_finished_rotation_and_by_decryption() {
    let store = Store::start().await;
    let rotated = ENCRYPTED.replace("one", "two");
    store.put(SECRET, ENCRYPTED).await;
    store.put("secrets/shop/rotated", &rotated).await;
    store.delete_shop().await;
    for current in [&rotated, "plaintext"] {
        store.put("secrets/bank/other", current).await;
        assert_says(&store.undo(&["--dry-run"]), 0, &["aescbc:v1:one, which is no longer in use"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_objects_lose_their_marks() {
    let store = Store::start().await;
    for value in [ENCRYPTED, &format!("{ENCRYPTED}, marked")] {
        store.put(SHOP, value).await;
        store.put(CLAIM, value).await;
    }
    let revision = format!("--to-revision={}", store.revision().await - 2);
    assert_says(&store.undo(&["--yes"]), 1, &["may have marked it", &revision]);
    assert_says(&store.undo(&["--yes", &revision]), 1, &["Add --terminating"]);
    assert_says(&store.undo(&["--yes", &revision, "--terminating=false"]), 0, &["Nothing to do"]);
    assert_says(&store.undo(&["--yes", &revision, "--terminating"]), 1, &["still deleting"]);
    let ended = store.undo(&["--yes", &revision, "--terminating", "--controllers-stopped"]);
    assert_says(&ended, 0, &["replaces any later change", "2 objects restored."]);
    assert_eq!([store.get(SHOP).await, store.get(CLAIM).await], [ENCRYPTED; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_scoped_object_accounts_for_all_its_dependents() {
    let store = Store::start().await;
    let owned = "namespaces/owned";
    let hidden = "example.com/widgets/shop/hidden";
    store.put(hidden, ENCRYPTED).await;
    store.create(owned, "Namespace", Some(DEFINITION), json!({})).await;
    let revision = format!("--to-revision={}", store.revision().await);
    let widget = store.get(WIDGET).await;
    store.mark(DEFINITION).await;
    store.mark(WIDGET).await;
    store.put(hidden, format!("{ENCRYPTED}, marked")).await;
    store.delete(&[owned]).await;
    let undo = |flag| {
        let args = ["undo", flag, &revision, "--yes", "--controllers-stopped"];
        run(command(&store.cluster, &args), TEST_TIMEOUT)
    };
    let next = format!("--namespace=owned {revision}");
    assert_says(&undo("--object=crd/widgets.example.com"), 0, &["3 objects restored", &next]);
    assert_eq!([store.get(WIDGET).await, store.get(hidden).await], [widget, ENCRYPTED.into()]);
    assert_says(&undo("--namespace=owned"), 0, &["1 object restored."]);
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_include_what_is_about_to_be_deleted() {
    let store = Store::start().await;
    store.mark(SHOP).await;
    store.mark(DEFINITION).await;
    store.delete(&[SERVICE]).await;
    for path in [SECRET, WIDGET] {
        let mut object = store.get(path).await;
        object["spec"]["changed"] = "later".into();
        store.put(path, object).await;
    }
    // The Widget of the namespace lacks its definition.
    for (root, code, count) in
        [("--namespace=shop", 1, 5), ("--object=crd/widgets.example.com", 0, 2)]
    {
        let file = store.cluster.root().join(format!("{count}.yaml"));
        let args = ["undo", root, &format!("--output={}", file.display())];
        let ended = run(command(&store.cluster, &args), TEST_TIMEOUT);
        assert_says(&ended, code, &["once it is gone", &format!("Wrote {count} objects")]);
        assert!(std::fs::read_to_string(file).expect("manifests").contains("changed: later"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_survive_running_controllers_needs_them_stopped() {
    let store = Store::start().await;
    store.put(WIDGET, ENCRYPTED).await;
    store.delete(&[POD]).await;
    let values = async || {
        all(&store.client, "/registry/").await.into_iter().map(|kv| kv.value).collect::<Vec<_>>()
    };
    let before = values().await;
    for fault in ["still deleting Namespace shop", "widgets.example.com are encrypted"] {
        if fault.contains("encrypted") {
            store.delete_shop().await;
        } else {
            store.mark(SHOP).await;
            store.mark(CLAIM).await;
            store.delete(&[DEPLOYMENT, REPLICA_SET]).await;
        }
        let revision = store.revision().await;
        assert_says(&store.undo(&["--yes"]), 1, &[fault, "stop kube-controller-manager"]);
        assert_eq!(store.revision().await, revision);
        assert_says(&store.undo(&["--yes", "--controllers-stopped"]), 0, &["restored."]);
        assert_eq!(values().await, before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_refer_to_no_old_uid_and_no_taken_address() {
    let store = Store::start().await;
    let [snapshot, file] = ["backup.db", "shop.yaml"].map(|name| store.cluster.root().join(name));
    assert_says(&store.cluster.etcdctl(&["snapshot", "save", &snapshot.to_string_lossy()]), 0, &[]);
    store.delete_shop().await;
    store.create("services/specs/bank/teller", "Service", None, service_spec()).await;
    let revision = store.revision().await;
    let output = format!("--output={}", file.display());
    assert_says(&store.undo(&[&output]), 0, &["Wrote 6 objects", "kubectl patch pv disk"]);
    assert_eq!(store.revision().await, revision);
    let text = std::fs::read_to_string(&file).expect("manifests");
    let kinds: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("kind: ")).collect();
    assert_eq!((kinds[0], &kinds[4..]), ("Namespace", &["Deployment", "Widget"][..]));
    assert!(["uid", "10.0.0.7", "30080"].iter().all(|part| !text.contains(part)), "{text}");
    assert_eq!(file.metadata().expect("it exists").permissions().mode() & 0o777, 0o600);
    assert_says(&store.undo(&[&output]), 1, &["it exists"]);
    assert_eq!(std::fs::read_to_string(&file).expect("manifests"), text);

    std::fs::remove_file(&file).expect("it exists");
    let mut offline = Command::new(rusd());
    offline.args(["undo", "--namespace=shop", &output, "--snapshot"]).arg(snapshot);
    assert_says(&run(offline, TEST_TIMEOUT), 0, &["Wrote 6 objects"]);
    assert!(std::fs::read_to_string(&file).expect("manifests").contains("nodePort: 30080"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_undo_warns_and_shows_yaml() {
    let store = Store::start().await;
    let revision = format!("--to-revision={}", store.revision().await);
    store.create(DEPLOYMENT, "Deployment", None, json!({"replicas": 5})).await;
    let plain = |flag| {
        let args = ["undo", "--prefix=/registry/", &revision, flag];
        run(command(&store.cluster, &args), TEST_TIMEOUT)
    };
    assert_says(&plain("--yes"), 0, &["-   replicas: 5", "rusd undo --namespace=", "1 key done"]);
    assert_says(&plain("--output=file"), 2, &["needs --namespace"]);
    for flag in ["--prefix=/", "--delete-new", "--object=web", "--namespace=", "extra"] {
        assert_says(&store.undo(&[flag]), 2, &[]);
    }
}
