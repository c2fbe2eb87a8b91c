//! The built-in kinds, and what undo does with each.
//!
//! Undo writes behind the API server's back, so it restores only what has a row here. Before you
//! add one, give the kind a sample in `scripts/k8s/kinds.txt`: the stage `undo-kinds` then deletes
//! and restores it, and checks the result through a real API server.

use Policy::{Controller, Named, Restored, Transient};
use Trait::*;
use std::collections::HashMap;
use std::sync::LazyLock;

/// What undo does with a deleted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// It returns with its accident.
    Restored,
    /// It would repeat an action, so it returns only if `--object` names it.
    Named,
    /// It is left to the program that reports it, which this names.
    Controller(&'static str),
    /// It is an event, a lease or an allocator, which undo does not even read.
    Transient,
}

/// What is special about a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trait {
    /// It runs programs.
    Workload,
    /// Its controller creates dependents, and replaces those that are missing.
    Owner,
    /// A controller may derive it from its owner.
    Derived,
    /// Only controllers delete it, so that is no accident.
    Routine,
    /// It grants permissions.
    Rights,
    /// It has no status and hardly ever a finalizer, so even an encrypted one is understood.
    Data,
    /// Its UID is recorded in volumes, tokens or the infrastructure.
    FixedUid,
    /// Kubernetes records in its spec what it has done, so it is reverted only through a manifest.
    Irreversible,
    /// It holds a node or a device, so it cannot return while encryption hides that.
    Allocated,
    /// Most clusters lack it, so a custom resource of the same name is meant first.
    Optional,
    /// It returns without its status, which controllers compute again, except for these fields.
    Observed(&'static [&'static str]),
}

/// A row of the table.
#[derive(Debug)]
pub struct Kind {
    /// The plural by which the API knows it.
    pub resource: &'static str,
    /// kubectl's short name, or else the plural.
    pub short: &'static str,
    /// Where its keys are.
    pub directory: &'static str,
    /// What undo does with it.
    pub policy: Policy,
    /// What is special about it.
    pub traits: &'static [Trait],
}

const STATUS: Trait = Observed(&[]);
/// The names of its revisions depend on these.
const REVISIONS: Trait = Observed(&["collisionCount", "currentRevision"]);
const PROGRESS: Trait = Observed(&[
    "completedIndexes",
    "failed",
    "failedIndexes",
    "succeeded",
    "uncountedTerminatedPods",
]);

/// Each begins with the plural. A short name may follow a comma, and a directory a space.
#[rustfmt::skip]
const TABLE: &[(&str, Policy, &[Trait])] = &[
    ("apiservices apiregistration.k8s.io/apiservices", Restored, &[]),
    ("certificatesigningrequests,csr", Named, &[Routine]),
    ("clusterrolebindings", Restored, &[Rights]),
    ("clusterroles", Restored, &[Rights]),
    ("clustertrustbundles", Restored, &[]),
    ("compositepodgroups", Named, &[STATUS]),
    ("configmaps,cm", Restored, &[Data]),
    ("controllerrevisions", Restored, &[Derived, Irreversible]),
    ("cronjobs,cj", Restored, &[Workload, Owner]),
    ("csidrivers", Restored, &[]),
    ("csinodes", Controller("its kubelet"), &[Routine]),
    ("csistoragecapacities", Controller("its storage driver"), &[Routine]),
    ("customresourcedefinitions,crd apiextensions.k8s.io/customresourcedefinitions", Restored, &[]),
    ("daemonsets,ds", Restored, &[Workload, Owner, REVISIONS]),
    ("deployments,deploy", Restored, &[Workload, Owner, REVISIONS]),
    ("deviceclasses", Restored, &[]),
    ("devicetaintrules", Named, &[STATUS]),
    ("endpoints,ep services/endpoints", Restored, &[Owner, Routine]),
    ("endpointslices", Restored, &[Derived]),
    ("events", Transient, &[]),
    ("evictionrequests", Named, &[STATUS]),
    ("evictions", Controller("its controller"), &[Optional, Routine]),
    ("flowschemas", Restored, &[]),
    ("horizontalpodautoscalers,hpa", Restored, &[]),
    ("ingressclasses", Restored, &[]),
    ("ingresses,ing ingress", Restored, &[FixedUid, STATUS]),
    ("ipaddresses", Transient, &[]),
    ("jobs", Restored, &[Workload, Owner, Derived, Irreversible, PROGRESS]),
    ("leasecandidates", Transient, &[]),
    ("leases", Transient, &[]),
    ("limitranges,limits", Restored, &[]),
    ("masterleases", Transient, &[]),
    ("mutatingadmissionpolicies", Restored, &[]),
    ("mutatingadmissionpolicybindings", Restored, &[]),
    ("mutatingwebhookconfigurations", Restored, &[]),
    ("namespaces,ns", Restored, &[FixedUid, Irreversible]),
    ("networkpolicies,netpol", Restored, &[]),
    ("nodes,no minions", Controller("its kubelet"), &[Owner, FixedUid, Irreversible]),
    ("peerserverleases", Transient, &[]),
    ("persistentvolumeclaims,pvc", Restored, &[FixedUid, Irreversible]),
    ("persistentvolumes,pv", Restored, &[FixedUid, Irreversible]),
    ("podcertificaterequests", Controller("its kubelet"), &[Routine]),
    ("poddisruptionbudgets,pdb", Restored, &[STATUS]),
    ("podgroups", Named, &[Optional, STATUS]),
    ("pods,po", Restored, &[Workload, Derived, Irreversible, Allocated, Observed(&["qosClass"])]),
    ("podtemplates", Restored, &[]),
    ("priorityclasses,pc", Restored, &[]),
    ("prioritylevelconfigurations", Restored, &[]),
    ("ranges", Transient, &[]),
    ("replicasets,rs", Restored, &[Workload, Owner, Derived, STATUS]),
    ("replicationcontrollers,rc controllers", Restored, &[Workload, Owner, STATUS]),
    ("resourceclaims", Restored, &[Derived, Irreversible, Allocated, STATUS]),
    ("resourceclaimtemplates", Restored, &[]),
    ("resourcepoolstatusrequests", Named, &[Routine, STATUS]),
    ("resourcequotas,quota", Restored, &[]),
    ("resourceslices", Controller("its device driver"), &[Routine]),
    ("rolebindings", Restored, &[Rights]),
    ("roles", Restored, &[Rights]),
    ("runtimeclasses", Restored, &[]),
    ("secrets", Restored, &[Data]),
    ("serviceaccounts,sa", Restored, &[Rights, FixedUid]),
    ("servicecidrs", Restored, &[]),
    ("services,svc services/specs", Restored, &[Owner, FixedUid, STATUS]),
    ("statefulsets,sts", Restored, &[Workload, Owner, REVISIONS]),
    ("storageclasses,sc", Restored, &[]),
    ("storageversionmigrations", Named, &[STATUS]),
    ("storageversions", Controller("the API servers"), &[Routine]),
    ("validatingadmissionpolicies", Restored, &[]),
    ("validatingadmissionpolicybindings", Restored, &[]),
    ("validatingwebhookconfigurations", Restored, &[]),
    ("volumeattachments", Controller("its controller"), &[Routine]),
    ("volumeattributesclasses", Restored, &[]),
    ("workloads", Restored, &[Optional]),
];

static BY_DIRECTORY: LazyLock<HashMap<&str, Kind>> = LazyLock::new(|| {
    let rows = TABLE.iter().map(|&(names, policy, traits)| {
        let (names, directory) =
            names.split_once(' ').map_or((names, None), |it| (it.0, Some(it.1)));
        let (resource, short) = names.split_once(',').unwrap_or((names, names));
        let directory = directory.unwrap_or(resource);
        (directory, Kind { resource, short, directory, policy, traits })
    });
    rows.collect()
});

impl Kind {
    /// The kind whose keys are in a directory.
    pub fn at(directory: &str) -> Option<&'static Self> {
        BY_DIRECTORY.get(directory)
    }

    /// The kind with this plural, lower-case singular or short name.
    pub fn named(name: &str) -> Option<&'static Self> {
        let resource = plural(name);
        BY_DIRECTORY.values().find(|kind| kind.resource == resource || kind.short == name)
    }
}

/// The regular plural of a lower-case kind. A plural is returned unchanged.
pub fn plural(name: &str) -> String {
    match name.strip_suffix('y') {
        Some(stem) if !stem.ends_with(['a', 'e', 'o']) => format!("{stem}ies"),
        _ if name.ends_with("ss") => format!("{name}es"),
        _ if name.ends_with('s') => name.into(),
        _ => format!("{name}s"),
    }
}
