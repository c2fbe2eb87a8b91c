//! The flags of a Kubernetes restore, and the key of the object that they name.

use super::live;
use super::object::{DEFINITIONS, items, plural, string};
use crate::undo::cli::KeyRange;
use crate::undo::cluster::{Cluster, Pages};
use crate::undo::plan::{Confirmation, RestoreOptions};
use rusd_ctl::Invocation;
use rusd_ctl::args::{Arg, Flags, text};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// Built-in resources with a short name or an irregular directory, or whose name custom resources
/// also use: the plural, the short name, and the directory if it is not the plural.
const RESOURCES: &[(&str, &str, Option<&str>)] = &[
    ("apiservices", "", Some("apiregistration.k8s.io/apiservices")),
    ("configmaps", "cm", None),
    ("cronjobs", "cj", None),
    ("customresourcedefinitions", "crd", Some(DEFINITIONS)),
    ("daemonsets", "ds", None),
    ("deployments", "deploy", None),
    ("endpoints", "ep", Some("services/endpoints")),
    ("horizontalpodautoscalers", "hpa", None),
    ("ingresses", "ing", Some("ingress")),
    ("jobs", "", None),
    ("limitranges", "limits", None),
    ("namespaces", "ns", None),
    ("networkpolicies", "netpol", None),
    ("nodes", "no", Some("minions")),
    ("persistentvolumeclaims", "pvc", None),
    ("persistentvolumes", "pv", None),
    ("poddisruptionbudgets", "pdb", None),
    ("pods", "po", None),
    ("priorityclasses", "pc", None),
    ("replicasets", "rs", None),
    ("replicationcontrollers", "rc", Some("controllers")),
    ("resourcequotas", "quota", None),
    ("rolebindings", "", None),
    ("roles", "", None),
    ("secrets", "", None),
    ("serviceaccounts", "sa", None),
    ("services", "svc", Some("services/specs")),
    ("statefulsets", "sts", None),
    ("storageclasses", "sc", None),
];

/// What the operator has asked for.
pub struct Request {
    pub namespace: Option<String>,
    /// The resource as it was typed, and the name. `None` for the whole namespace.
    pub object: Option<(String, String)>,
    /// Ends in `/`.
    pub prefix: String,
    pub output: Option<PathBuf>,
    pub confirmation: Confirmation,
    pub controllers_stopped: bool,
    pub with_old_encryption: bool,
    /// What the operator says of an encrypted root, whose mark is hidden.
    pub is_terminating: Option<bool>,
}

/// Whether the flags select Kubernetes objects rather than keys.
pub fn is_requested(flags: &Flags) -> Outcome<bool> {
    if flags.is_set("namespace") || flags.is_set("object") {
        return Ok(true);
    }
    let own = [
        "etcd-prefix",
        "snapshot",
        "output",
        "controllers-stopped",
        "with-old-encryption",
        "terminating",
    ];
    reject(flags, &own, "needs --namespace or --object").map(|()| false)
}

fn reject(flags: &Flags, names: &[&str], why: &str) -> Outcome {
    match names.iter().find(|name| flags.is_set(name)) {
        Some(name) => fail(USAGE_ERROR, format!("--{name} {why}")),
        None => Ok(()),
    }
}

impl Request {
    pub fn read(flags: &Flags, args: &[Arg]) -> Outcome<Self> {
        let for_keys =
            ["prefix", "from-key", "delete-new", "with-expired", "lines", "show-secrets"];
        reject(flags, &for_keys, "is for keys, and conflicts with --namespace and --object")?;
        if let Some(arg) = args.first() {
            let message = "name an object as in --object=deployment/web";
            return fail(USAGE_ERROR, format!("unexpected argument {:?}: {message}", text(arg)));
        }
        let given = |name| flags.is_set(name).then(|| flags.text(name));
        let is_name = |name: &str| !name.is_empty() && !name.contains('/');
        let mut namespace = given("namespace");
        if namespace.as_deref().is_some_and(|name| !is_name(name)) {
            return fail(USAGE_ERROR, "--namespace must be the name of one namespace");
        }
        let mut object = match given("object").as_deref().map(|object| object.split_once('/')) {
            None => None,
            Some(Some((resource, name))) if is_name(resource) && is_name(name) => {
                Some((resource.to_lowercase(), name.to_owned()))
            }
            Some(_) => {
                return fail(USAGE_ERROR, "--object must be RESOURCE/NAME, such as deployment/web");
            }
        };
        if namespace.is_none() {
            let whole = object.take_if(|(typed, _)| built_in(typed) == Some("namespaces"));
            namespace = whole.map(|(_, name)| name);
        }
        if let Some(path) = given("output") {
            let for_writes = ["dry-run", "controllers-stopped", "with-old-encryption"];
            reject(flags, &for_writes, "conflicts with --output")?;
            if matches!(&path[..], "" | "-") {
                return fail(USAGE_ERROR, "--output must be the name of a file");
            }
        }
        // The API server adds the first slash too.
        let prefix = format!("/{}/", flags.text("etcd-prefix").trim_matches('/'));
        Ok(Self {
            namespace,
            object,
            prefix: prefix.replace("//", "/"),
            output: given("output").map(|_| OsString::from_vec(flags.bytes("output")).into()),
            confirmation: RestoreOptions::read(flags)?.confirmation,
            controllers_stopped: flags.bool("controllers-stopped"),
            with_old_encryption: flags.bool("with-old-encryption"),
            is_terminating: flags.is_set("terminating").then(|| flags.bool("terminating")),
        })
    }

    /// Whether manifests are made from a backup alone, because no cluster is named.
    pub fn is_offline(&self, call: &Invocation) -> bool {
        let any_set = |names: [&str; 2]| names.iter().any(|name| call.flags.is_set(name));
        let variables = ["ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV"];
        self.output.is_some()
            && any_set(["snapshot", "backup"])
            && !any_set(["endpoints", "discovery-srv"])
            && variables.iter().all(|name| call.variable(name).is_empty())
    }

    /// Settles the prefix, and returns the key of the Namespace or the object.
    pub async fn locate(&mut self, cluster: Option<&Cluster>, has_prefix: bool) -> Outcome<String> {
        if let Some(cluster) = cluster {
            let keys = KeyRange::prefixed(format!("{}namespaces/", self.prefix).as_bytes());
            let now = cluster.current_revision(&keys).await?;
            if !has_prefix && Pages::new(cluster, &keys, now).peek().await?.is_none() {
                self.detect_prefix(cluster).await?;
            }
        }
        let path = match (&self.object, &self.namespace) {
            (None, name) => format!("namespaces/{}", name.as_deref().unwrap_or_default()),
            (Some((typed, name)), namespace) => {
                let namespace = namespace.as_ref().map(|name| format!("{name}/"));
                let directory = self.directory(cluster, typed).await?;
                format!("{directory}/{}{name}", namespace.unwrap_or_default())
            }
        };
        Ok(format!("{}{path}", self.prefix))
    }

    /// Finds the prefix by a namespace that cannot be deleted.
    async fn detect_prefix(&mut self, cluster: &Cluster) -> Outcome {
        let keys = KeyRange::prefixed(b"/");
        let mut pages = Pages::new(cluster, &keys, 0);
        let mut found = Vec::new();
        // A user who may not read all keys is left with the default.
        while let Ok(Some(kv)) = pages.peek().await {
            found.extend(kv.key.strip_suffix(b"/namespaces/kube-system").map(text));
            pages.take();
        }
        if let [one, other, ..] = &found[..] {
            let message = "several Kubernetes clusters use this store; choose one with";
            return fail(FAILED, format!("{message} --etcd-prefix, such as {one} or {other}"));
        }
        if let Some(prefix) = found.pop() {
            self.prefix = prefix + "/";
        }
        Ok(())
    }

    /// Resolves a resource as kubectl does: built-in ones first.
    async fn directory(&self, cluster: Option<&Cluster>, typed: &str) -> Outcome<String> {
        let (name, group) = typed.split_once('.').unwrap_or((typed, ""));
        let is_built_in = match group.strip_suffix(".k8s.io") {
            Some("rbac.authorization" | "flowcontrol.apiserver") => true,
            Some(rest) => !rest.contains('.') && rest != "autoscaling",
            None => !group.contains('.'),
        };
        if is_built_in && let Some(directory) = built_in(name) {
            return Ok(directory.into());
        }
        let mut found = Vec::new();
        live::scan(cluster, &format!("{}{DEFINITIONS}/", self.prefix), |kv| {
            let definition = rusd_kube::decode(&kv.value).unwrap_or_default();
            let names = &definition["spec"]["names"];
            let own_group = string(&definition["spec"]["group"]);
            let known = [&names["plural"], &names["singular"], &names["kind"]];
            let mut known = known.into_iter().chain(items(&names["shortNames"]));
            if ["", own_group].contains(&group)
                && known.any(|known| string(known).eq_ignore_ascii_case(name))
            {
                found.push((string(&names["plural"]).to_owned(), own_group.to_owned()));
            }
            true
        })
        .await?;
        match &found[..] {
            [] if is_built_in => Ok(plural(name)),
            [] => Ok(format!("{group}/{}", plural(name))),
            [(resource, group)] => Ok(format!("{group}/{resource}")),
            [(_, one), (_, other), ..] => fail(
                USAGE_ERROR,
                format!("{name} is ambiguous: use {name}.{one} or {name}.{other}"),
            ),
        }
    }
}

/// The directory of a resource in `RESOURCES`.
fn built_in(name: &str) -> Option<&'static str> {
    let (resource, _, directory) = RESOURCES.iter().find(|(resource, short, _)| {
        *resource == plural(name) || (!short.is_empty() && *short == name)
    })?;
    Some(directory.unwrap_or(resource))
}
