//! What `rusd undo` takes for one accident, and what it must not make worse.

use crate::undo::{command, json_lines};
use crate::undo_kubernetes::{
    CLAIM, DEFINITION, DEPLOYMENT, ENCRYPTED, POD, REPLICA_SET, SECRET, SHOP, Store, VOLUME,
    WIDGET, assert_says,
};
use rusd_testkit::TEST_TIMEOUT;
use rusd_testkit::process::{RunOutput, run};
use serde_json::{Value, json};

impl Store {
    /// Sets a field, given as `metadata.labels`.
    async fn set(&self, path: &str, field: &str, value: Value) {
        let mut object = self.get(path).await;
        *field.split('.').fold(&mut object, |parent, name| &mut parent[name]) = value;
        self.put(path, object).await;
    }

    fn rusd(&self, line: &str) -> RunOutput {
        run(command(&self.cluster, &Vec::from_iter(line.split(' ').skip(1))), TEST_TIMEOUT)
    }

    /// Asserts the titles of the list, and returns its commands.
    #[track_caller]
    fn lists<const N: usize>(&self, titles: [&str; N]) -> [String; N] {
        let list = json_lines(&self.rusd("rusd undo -wjson")).remove(0);
        let list = list["accidents"].as_array().expect("a list");
        assert_eq!(Vec::from_iter(list.iter().filter_map(|one| one["title"].as_str())), titles);
        std::array::from_fn(|at| format!("{} --yes", list[at]["command"].as_str().expect("text")))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accident_has_what_is_related_in_any_scope_and_nothing_else() {
    let store = Store::start().await;
    let [binding, role, other] =
        ["clusterrolebindings/web", "clusterroles/reader", "secrets/bank/leaked"];
    let spec = json!({"subjects": [{"namespace": "shop"}], "roleRef": {"kind": "ClusterRole", "name": "reader"}});
    store.create(binding, "ClusterRoleBinding", None, spec).await;
    store.create(role, "ClusterRole", None, json!({})).await;
    store.create(other, "Secret", None, json!({})).await;
    store.delete(&[POD]).await;
    store.lists([]);
    store.delete(&[role, binding, other]).await;
    store.delete_shop().await;
    let title = "ClusterRole reader, ClusterRoleBinding web, Namespace shop";
    let [_, undo] = store.lists(["Secret bank/leaked", title]);
    assert_says(&store.rusd(&format!("{undo} --exclude=deploy/wbe")), 2, &["matches no object"]);
    assert_says(&store.rusd("rusd undo --accident=3"), 1, &["no accident 3"]);
    let ended = store.rusd(&format!("{undo} --exclude=deploy/web"));
    assert_says(&ended, 0, &["not restored: Secret bank/leaked", "7 objects restored."]);
    for path in [DEPLOYMENT, REPLICA_SET, other] {
        assert_eq!(store.get(path).await, Value::Null, "{path}");
    }
    assert!(store.get(role).await.is_object() && store.get(binding).await.is_object());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guessed_moment_restores_last_states_and_no_expired_job() {
    let store = Store::start().await;
    let [job, later] = ["jobs/shop/once", "secrets/shop/signing-key"];
    store.create(job, "Job", None, json!({"ttlSecondsAfterFinished": 1})).await;
    let guess = format!("--to-revision={}", store.revision().await);
    store.set(job, "status.conditions", json!([{"type": "Complete", "status": "True"}])).await;
    store.set(SECRET, "data.password", "new".into()).await;
    store.create(later, "Secret", None, json!({})).await;
    store.delete(&[job, SECRET, later]).await;
    assert_says(&store.undo(&[&guess, "--yes"]), 0, &["2 objects restored."]);
    assert_eq!(store.get(SECRET).await["data"]["password"], "new");
    assert!(store.get(job).await.is_null() && store.get(later).await.is_object());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_returns_as_it_was_before_helm_marked_it() {
    let store = Store::start().await;
    let record = "secrets/shop/sh.helm.release.v1.web.v1";
    store.create(record, "Secret", None, json!({})).await;
    store.set(record, "metadata.labels", json!({"owner": "helm", "status": "deployed"})).await;
    let names =
        json!({"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"});
    store.set(WIDGET, "metadata.annotations", names).await;
    let plain = store.get(record).await.to_string();
    store.delete(&[SECRET]).await;
    for deployed in [plain, format!("{ENCRYPTED} deployed")] {
        store.put(record, &deployed).await;
        let before = store.get(record).await;
        store.put(record, deployed.replace("deployed", "uninstalling")).await;
        store.delete(&[WIDGET, record]).await;
        let [undo, _] = store.lists(["Helm release shop/web", "Secret shop/password"]);
        assert_says(&store.rusd(&undo), 0, &["2 objects restored."]);
        assert_eq!(store.get(record).await, before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_controller_returns_before_the_marks_are_cleared() {
    let store = Store::start().await;
    let ledger = "example.com/widgets/kube-system/ledger";
    store.create(ledger, "Widget", None, json!({})).await;
    store.set(ledger, "metadata.finalizers", json!(["example.com/destroy"])).await;
    let mut intact = store.get(ledger).await;
    store.mark(DEFINITION).await;
    store.mark(ledger).await;
    store.set(ledger, "spec.policy", "Retain".into()).await;
    intact["spec"]["policy"] = "Retain".into();
    store.delete(&[DEPLOYMENT, REPLICA_SET]).await;
    let revision = store.revision().await;
    let [marks, operator] =
        store.lists(["CustomResourceDefinition widgets.example.com", "Deployment shop/web"]);
    let both = operator.clone() + marks.trim_start_matches("rusd undo");
    for line in [operator, format!("{both} --exclude=widget/ledger")] {
        assert_says(&store.rusd(&line), 1, &["kube-system/ledger is still Terminating"]);
        assert_eq!(store.revision().await, revision);
    }
    assert_says(&store.rusd(&both), 0, &["4 objects restored."]);
    assert_eq!(store.get(ledger).await, intact);
    assert!(store.written_at(ledger).await < store.written_at(DEPLOYMENT).await);
    store.lists([]);
}

/// A controller owns the resource, so its deletion looks routine and belongs to no accident.
#[tokio::test(flavor = "multi_thread")]
async fn no_controller_returns_beside_a_mark_outside_any_accident() {
    let store = Store::start().await;
    let ledger = "example.com/widgets/shop/ledger";
    store.create(ledger, "Widget", Some(WIDGET), json!({})).await;
    store.set(ledger, "metadata.finalizers", json!(["example.com/destroy"])).await;
    store.delete(&[DEPLOYMENT, REPLICA_SET]).await;
    store.mark(ledger).await;
    let [operator] = store.lists(["Deployment shop/web"]);
    let save = "rusd undo --namespace=shop --object=widgets.example.com/ledger";
    assert_says(&store.rusd(&operator), 1, &["shop/ledger is still Terminating", save]);
    assert_eq!(store.get(DEPLOYMENT).await, Value::Null);
    assert_says(&store.rusd(&format!("{save} --yes")), 0, &["1 object restored."]);
    assert_says(&store.rusd(&operator), 0, &["2 objects restored."]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_returns_with_a_policy_that_keeps_its_data() {
    let store = Store::start().await;
    for policy in ["Delete", "Recycle"] {
        store.set(VOLUME, "spec.persistentVolumeReclaimPolicy", policy.into()).await;
        store.delete(&[VOLUME]).await;
        assert_says(&store.rusd("rusd undo --object=pv/disk --yes"), 0, &["policy becomes Retain"]);
        assert_eq!(store.get(VOLUME).await["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_whose_volume_is_being_erased_is_no_success() {
    let store = Store::start().await;
    store.set(VOLUME, "spec.persistentVolumeReclaimPolicy", "Delete".into()).await;
    store.delete(&[CLAIM]).await;
    store.set(VOLUME, "status.phase", "Released".into()).await;
    let ended = store.undo(&["--object=pvc/data", "--yes"]);
    assert_says(&ended, 1, &["Needs a person", "Change the policy to Retain now"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_completed_in_a_terminating_namespace_stays_complete() {
    let store = Store::start().await;
    let [done, failed] = ["jobs/shop/done", "jobs/shop/failed"];
    let status = |outcome| json!({"conditions": [{"type": outcome, "status": "True"}]});
    store.create(done, "Job", None, json!({})).await;
    store.create(failed, "Job", None, json!({})).await;
    store.mark(SHOP).await;
    store.set(done, "status", status("Complete")).await;
    store.set(failed, "status", status("Failed")).await;
    store.delete_shop().await;
    assert_says(&store.undo(&["--yes"]), 0, &["objects restored."]);
    assert_eq!(store.get(done).await["status"], status("Complete"));
    assert_eq!(store.get(failed).await["status"], Value::Null, "the accident has failed it");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_and_progress_return_but_no_observations() {
    let store = Store::start().await;
    let [job, done, bare] = ["jobs/shop/running", "jobs/shop/done", "pods/shop/bare"];
    let complete = json!({"conditions": [{"type": "Complete", "status": "True"}]});
    for (path, kind, status) in [
        (job, "Job", json!({"active": 1, "succeeded": 2, "startTime": "2026-01-01T00:00:00Z"})),
        (done, "Job", complete.clone()),
        (bare, "Pod", json!({"phase": "Running", "podIP": "10.0.0.9"})),
    ] {
        store.create(path, kind, None, json!({"nodeName": "one"})).await;
        store.set(path, "status", status).await;
    }
    let uid = store.uid(DEPLOYMENT).await;
    store.set(WIDGET, "status.bucket", uid.clone()).await;
    store.set(WIDGET, "metadata.finalizers", json!(["example.com/destroy"])).await;
    let widget = store.get(WIDGET).await;
    store.set(VOLUME, "spec.claimRef.uid", "another".into()).await;
    store.delete_shop().await;
    let ended = store.undo(&["--yes"]);
    assert_says(&ended, 1, &["finalizers have run (example.com/destroy)", "it is Lost"]);
    let last = ended.stdout.lines().last().and_then(|line| line.split_once("Needs a person:"));
    assert!(
        last.is_some_and(|(_, names)| names.contains("shop/data") && names.contains("shop/blue"))
    );
    assert_eq!((store.get(WIDGET).await, store.uid(DEPLOYMENT).await), (widget, uid));
    assert_eq!(store.get(job).await["status"], json!({"succeeded": 2}));
    assert_eq!(store.get(done).await["status"], complete);
    assert_says(&store.undo(&["--yes"]), 1, &["finalizers have run"]);
    let pod = store.get(bare).await;
    assert_eq!([&pod["spec"], &pod["status"]], [&json!({}), &json!({"phase": "Pending"})]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_reverted_once_and_the_status_stays() {
    let store = Store::start().await;
    store.set(DEPLOYMENT, "spec.image", "bad".into()).await;
    store.set(DEPLOYMENT, "metadata.generation", 2.into()).await;
    store.set(DEPLOYMENT, "status.replicas", 3.into()).await;
    let mut expected = store.get(DEPLOYMENT).await;
    expected["spec"] = json!({});
    expected["metadata"]["generation"] = 3.into();
    let revert = ["--object=deploy/web", "--yes"];
    assert_says(&store.undo(&revert), 0, &["-   image: bad", "1 object restored."]);
    assert_says(&store.undo(&revert), 1, &["has reverted the one before"]);
    assert_eq!(store.get(DEPLOYMENT).await, expected);
    store.set(CLAIM, "spec.size", "larger".into()).await;
    assert_says(&store.undo(&["--object=pvc/data", "--yes"]), 1, &["does not allow every change"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_back_neither_begins_nor_splits_a_burst() {
    let store = Store::start().await;
    for (back, gone) in [(SECRET, CLAIM), (DEPLOYMENT, WIDGET)] {
        let object = store.get(back).await;
        store.delete(&[back]).await;
        store.put(back, object).await;
        store.delete(&[gone]).await;
    }
    store.lists(["PersistentVolumeClaim shop/data, Deployment shop/web, Widget shop/blue"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_kinds_that_are_known_to_return_correctly_are_restored() {
    let store = Store::start().await;
    let [unknown, named, reported, node] =
        ["novelties/shop/a", "podgroups/shop/a", "csistoragecapacities/shop/a", "minions/one"];
    for (path, kind) in
        [(unknown, "Novelty"), (named, "PodGroup"), (reported, "Capacity"), (node, "Node")]
    {
        store.create(path, kind, None, json!({})).await;
    }
    store.delete_shop().await;
    let reasons = ["does not know its kind", "only with --object", "left to its storage driver"];
    assert_says(&store.undo(&["--yes", "--controllers-stopped"]), 1, &reasons);
    assert!(store.get(SHOP).await.is_object());
    store.delete(&[node]).await;
    assert_says(&store.rusd("rusd undo --object=node/one --yes"), 1, &["left to its kubelet"]);
    for path in [unknown, named, reported, node] {
        assert_eq!(store.get(path).await, Value::Null, "{path}");
    }
    let ended = store.undo(&["--object=podgroup/a", "--yes", "--controllers-stopped"]);
    assert_says(&ended, 0, &["1 object restored."]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pod_of_a_lost_node_does_not_return_as_failed() {
    let store = Store::start().await;
    let pod = "pods/shop/db";
    store.create(pod, "Pod", None, json!({})).await;
    let conditions = json!([{"type": "DisruptionTarget", "reason": "DeletionByPodGC"}]);
    store.set(pod, "status", json!({"phase": "Failed", "conditions": conditions})).await;
    store.delete(&[pod]).await;
    let [undo] = store.lists(["Pod shop/db"]);
    assert_says(&store.rusd(&format!("{undo} --controllers-stopped")), 0, &[]);
    assert_eq!(store.get(pod).await["status"], json!({"phase": "Pending"}));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_returns_only_in_the_encryption_that_is_used_now() {
    let store = Store::start().await;
    let kms = |key: &str| format!("k8s:enc:kms:v2:vault:\n\x01x\x12\x01{key}");
    let undo = || store.undo(&["--object=secret/password", "--dry-run"]);
    let [older, other] = ["secrets/bank/older", "secrets/bank/other"];
    for (old, now, is_refused) in [
        ("plain".to_owned(), "plain".to_owned(), false),
        ("plain".into(), ENCRYPTED.into(), true),
        (kms("1"), kms("1"), false),
        (kms("1"), kms("2"), true),
        ("k8s:enc:kms:v1:vault:x".into(), "k8s:enc:kms:v1:vault:x".into(), true),
    ] {
        // A value that has yet to be rewritten does not count.
        store.put(older, &old).await;
        store.put(SECRET, &old).await;
        store.delete(&[SECRET]).await;
        store.put(other, &now).await;
        let said = undo().stdout;
        assert_eq!(said.contains("add --with-old-encryption"), is_refused, "{now}: {said}");
    }
    // Without another Secret, only a restart of an API server is reason for doubt.
    store.put(SECRET, "plain").await;
    store.delete(&[SECRET, older, other]).await;
    assert!(!undo().stdout.contains("--with-old-encryption"));
    store.put("masterleases/192.0.2.1", "").await;
    assert_says(&undo(), 0, &["has started since", "add --with-old-encryption"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_object_returns_with_no_allocation() {
    let store = Store::start().await;
    let [pod, service] = ["pods/shop/db", "services/specs/shop/db"];
    for path in [pod, service] {
        store.put(path, ENCRYPTED).await;
        store.delete(&[path]).await;
    }
    store.put("services/specs/bank/new", ENCRYPTED).await;
    for (object, reason) in [("pod", "cannot be released"), ("svc", "taken by services bank/new")] {
        let object = format!("--object={object}/db");
        assert_says(&store.undo(&[&object, "--yes", "--controllers-stopped"]), 1, &[reason]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_lowers_no_counter_and_takes_one_attempt() {
    let store = Store::start().await;
    let [agent, settings] = ["daemonsets/shop/agent", "configmaps/shop/settings"];
    store.create(agent, "DaemonSet", None, json!({"image": "good"})).await;
    let counters = |template: &str, revision: &str| {
        json!({
            "deprecated.daemonset.template.generation": template,
            "deployment.kubernetes.io/revision": revision,
        })
    };
    store.set(agent, "metadata.annotations", counters("1", "1")).await;
    store.set(agent, "spec.image", "bad".into()).await;
    store.set(agent, "metadata.annotations", counters("2", "2")).await;
    store.put(settings, ENCRYPTED).await;
    store.put(settings, format!("{ENCRYPTED}, but bad")).await;
    for object in ["--object=ds/agent", "--object=cm/settings"] {
        let ended = store.undo(&[object, "--yes", "--controllers-stopped"]);
        assert_says(&ended, 0, &["1 object restored."]);
    }
    let agent = store.get(agent).await;
    assert_eq!(agent["spec"]["image"], "good");
    assert_eq!(agent["metadata"]["annotations"], counters("3", "2"));
    assert_eq!(store.get(settings).await, ENCRYPTED);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_release_with_hooks_is_handed_to_a_person() {
    let store = Store::start().await;
    let record = "secrets/shop/sh.helm.release.v1.web.v1";
    store.delete(&[SECRET]).await;
    for status in ["pending-install", "deployed", "uninstalling, in a hook", "uninstalling"] {
        store.put(record, format!("{ENCRYPTED} {status}")).await;
    }
    store.delete(&[WIDGET, record]).await;
    let list = json_lines(&store.rusd("rusd undo -wjson")).remove(0);
    let mut accidents = list["accidents"].as_array().expect("a list").iter();
    let release = accidents.find(|it| it["title"] == "Helm release shop/web").expect("listed");
    let undo = format!("{} --yes", release["command"].as_str().expect("text"));
    assert_says(&store.rusd(&undo), 1, &["`helm status`", "Needs a person"]);

    // After a hook that follows the deletions, the record is not seen to belong to them.
    let names =
        json!({"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "shop"});
    store.create(WIDGET, "Widget", None, json!({})).await;
    store.set(WIDGET, "metadata.annotations", names).await;
    store.delete(&[WIDGET]).await;
    store.put(record, format!("{ENCRYPTED} uninstalling, in a later hook")).await;
    store.delete(&[record]).await;
    let ended = store.undo(&["--object=widgets.example.com/blue", "--yes"]);
    assert_says(&ended, 1, &["--object=secret/sh.helm.release.v1.web.v1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_tenant_is_overlooked() {
    let store = Store::start().await;
    assert_says(&store.rusd("rusd undo"), 0, &["No accidents"]);
    assert_says(&store.rusd("rusd undo --etcd-prefix=/typo"), 1, &["no Kubernetes cluster at"]);
    let tenant = "/blue/namespaces/kube-system";
    for args in [&["put", tenant, "{}"][..], &["del", tenant]] {
        assert_says(&store.cluster.etcdctl(args), 0, &[]);
        assert_says(&store.rusd("rusd undo"), 1, &["such as /blue/ or /registry/"]);
    }
    for line in ["user add root:r", "user grant-role root root", "user add ann:a", "auth enable"] {
        assert_says(&store.cluster.etcdctl(&Vec::from_iter(line.split(' '))), 0, &[]);
    }
    assert_says(&store.rusd("rusd undo --user=ann:a"), 1, &["with --etcd-prefix"]);
}
