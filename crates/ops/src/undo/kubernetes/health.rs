//! Whether the restored objects work: which workloads are ready, and what needs a person.

use super::graph::Graph;
use super::object::Object;
use super::plan::{Action, Plan};
use rusd_kube::has_condition;
use rusd_kube::kinds::Trait;
use serde::Serialize;
use std::collections::BTreeSet;

#[derive(Default, Serialize)]
pub struct Health {
    pub ready: Vec<String>,
    pub not_ready: Vec<String>,
    /// Objects, each with what is wrong.
    pub needs_a_person: Vec<(String, String)>,
}

impl Health {
    /// `finalized` are the objects that had lost finalizers when this run began.
    pub fn check(plan: &Plan<'_>, finalized: &BTreeSet<usize>) -> Self {
        let mut health = Self::default();
        for index in plan.with(Action::Exists) {
            let old = &plan.graph.objects[index];
            let Some(now) = plan.current(index).filter(|now| now.kv != old.kv) else { continue };
            // An interrupted run may have restored it.
            let was_gone = now.kv.create_revision != old.kv.create_revision;
            let has_run = was_gone && old.destructive_finalizers().next().is_some();
            let problem = if has_run || finalized.contains(&index) {
                Some(finalizer_warning(old, None))
            } else if was_gone && now.kv.value == old.kv.value && may_be_uninstalling(plan, old) {
                let advice =
                    "If `helm status` says uninstalling, run `helm rollback` to this revision";
                Some(format!("encryption hides whether Helm had begun to uninstall it. {advice}"))
            } else if was_gone && let Some(record) = lost_record(plan, old) {
                Some(format!(
                    "its Helm release is gone. Restore that with --object=secret/{}",
                    record.name
                ))
            } else if has_failed(now)
                && !(has_failed(old) && rusd_kube::has_finished(&old.decode()))
            {
                Some("it has failed".into())
            } else {
                plan.surroundings.lost_volume(now)
            };
            if let Some(problem) = problem {
                health.needs_a_person.push((now.to_string(), problem));
            } else if let Some(is_ready) = is_ready(now) {
                if is_ready { &mut health.ready } else { &mut health.not_ready }
                    .push(now.to_string());
            }
        }
        health
    }
}

/// The destructive finalizers that an object has lost.
pub fn finished_finalizers<'a>(old: &'a Object, now: Option<&Object>) -> Vec<&'a str> {
    let is_left = |name: &str| now.is_some_and(|now| now.finalizers.iter().any(|it| it == name));
    old.destructive_finalizers().filter(|name| !is_left(name)).collect()
}

pub fn finalizer_warning(old: &Object, now: Option<&Object>) -> String {
    format!(
        "its finalizers have run ({}). What they cleaned up is not restored, whatever its status \
         says",
        finished_finalizers(old, now).join(", ")
    )
}

/// Whether it is the encrypted, newest record of a Helm release, in an uncertain state. Helm saves
/// it twice to deploy it, and again before each hook, also those of an uninstall.
fn may_be_uninstalling(plan: &Plan<'_>, record: &Object) -> bool {
    let Graph { objects, root, .. } = plan.graph;
    let newest = || objects.iter().rfind(|other| other.record_of == record.record_of);
    record.record_of.is_some()
        && record.is_encrypted()
        && record.kv.version > 2
        && !objects[*root].is(&["namespaces"])
        && newest().is_some_and(|newest| newest.kv == record.kv)
}

/// The newest record of an object's Helm release, if encryption has kept all out of the accident.
fn lost_record<'a>(plan: &Plan<'a>, object: &Object) -> Option<&'a Object> {
    let own = object.release.as_ref().filter(|_| plan.has_hidden_references)?;
    let objects = &plan.graph.objects;
    let is_record = |index: &usize| objects[*index].record_of.as_ref() == Some(own);
    let mut records = (0..objects.len()).filter(is_record);
    let is_lost =
        records.clone().all(|index| objects[index].is_encrypted() && plan.current(index).is_none());
    records.next_back().filter(|_| is_lost).map(|index| &objects[index])
}

fn has_failed(object: &Object) -> bool {
    match &object.resource[..] {
        "jobs" => has_condition(&object.decode(), &["Failed", "FailureTarget"]),
        "pods" => !object.is_derived() && object.decode()["status"]["phase"] == "Failed",
        _ => false,
    }
}

/// `None` unless it is a workload in its own right that should be running.
fn is_ready(object: &Object) -> Option<bool> {
    if !object.has(Trait::Workload) || object.is_derived() || object.is(&["cronjobs"]) {
        return None;
    }
    let fields = object.decode();
    if fields.is_null() || rusd_kube::has_finished(&fields) || fields["spec"]["suspend"] == true {
        return None;
    }
    let count = |name: &str| fields["status"][name].as_i64().unwrap_or(0);
    let is_current =
        count("observedGeneration") >= fields["metadata"]["generation"].as_i64().unwrap_or(1);
    let wanted = fields["spec"]["replicas"].as_i64().unwrap_or(1);
    Some(match &object.resource[..] {
        "pods" => has_condition(&fields, &["Ready"]),
        "jobs" => count("ready") > 0,
        "daemonsets" => is_current && count("numberReady") >= count("desiredNumberScheduled"),
        "deployments" if count("updatedReplicas") < count("replicas") => false,
        _ => is_current && count("readyReplicas") >= wanted,
    })
}
