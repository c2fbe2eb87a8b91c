//! The flags of a Kubernetes restore, and the key of the object that they name.

use super::live;
use super::object::{DEFINITIONS, Object, items, string};
use crate::kv::cluster::{Cluster, Pages};
use crate::kv::range::KeyRange;
use crate::undo::plan::{Confirmation, RestoreOptions};
use crate::undo::replay::{DELETIONS, retained};
use rusd_client::pb::KeyValue;
use rusd_ctl::Invocation;
use rusd_ctl::args::{Arg, Flags, text};
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_kube::kinds::{Kind, Trait, plural};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// What the operator has asked for.
pub struct Request {
    /// The revisions of `--accident`.
    pub accidents: Vec<i64>,
    /// Whether a revision or a time is given.
    pub has_revision: bool,
    pub exclusions: Vec<String>,
    pub wait: std::time::Duration,
    pub allows_finalizers: bool,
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

const SELECTORS: &[&str] = &["accident", "namespace", "object"];
const REVISION_FLAGS: &[&str] = &["to-revision", "before", "to-time"];

/// Whether the command is about Kubernetes objects rather than keys.
pub fn is_requested(call: &Invocation) -> Outcome<bool> {
    let flags = &call.flags;
    if any_set(flags, SELECTORS) {
        return Ok(true);
    }
    let why = "needs --namespace, --object or --accident";
    reject(flags, &["output", "controllers-stopped", "with-old-encryption", "terminating"], why)?;
    reject(flags, &["exclude", "wait", "allow-finalizers"], why)?;
    // With --yes, a script would take the list for a restore.
    let restores = any_set(flags, &["prefix", "from-key", "yes"]) || any_set(flags, REVISION_FLAGS);
    if call.args.is_empty() && !restores {
        return Ok(true);
    }
    reject(flags, &["etcd-prefix", "snapshot"], why).map(|()| false)
}

fn any_set(flags: &Flags, names: &[&str]) -> bool {
    names.iter().any(|name| flags.is_set(name))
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
        reject(flags, &for_keys, "is for keys, not for Kubernetes objects")?;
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
            let for_writes = [
                "dry-run",
                "controllers-stopped",
                "with-old-encryption",
                "wait",
                "allow-finalizers",
            ];
            reject(flags, &for_writes, "conflicts with --output")?;
            if matches!(&path[..], "" | "-") {
                return fail(USAGE_ERROR, "--output must be the name of a file");
            }
        }
        let numbers = flags.list("accident").into_iter().map(|it| it.parse().unwrap_or(0));
        let accidents: Vec<i64> = numbers.collect();
        if flags.is_set("accident") {
            reject(
                flags,
                &[&SELECTORS[1..], REVISION_FLAGS].concat(),
                "conflicts with --accident",
            )?;
            if accidents.iter().min().is_none_or(|revision| *revision < 1) {
                return fail(USAGE_ERROR, "--accident takes a number from the list of `rusd undo`");
            }
        }
        // The API server adds the first slash too.
        let prefix = format!("/{}/", flags.text("etcd-prefix").trim_matches('/'));
        Ok(Self {
            accidents,
            has_revision: any_set(flags, REVISION_FLAGS),
            exclusions: flags.list("exclude"),
            wait: flags.duration("wait"),
            allows_finalizers: flags.bool("allow-finalizers"),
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

    /// Whether nothing is selected, so that the accidents are listed.
    pub fn is_list(&self) -> bool {
        self.accidents.is_empty() && self.namespace.is_none() && self.object.is_none()
    }

    /// Whether manifests or the list come from a backup alone, because no cluster is named.
    pub fn is_offline(&self, call: &Invocation) -> bool {
        let variables = ["ETCDCTL_ENDPOINTS", "ETCDCTL_DISCOVERY_SRV"];
        (self.output.is_some() || self.is_list())
            && (call.flags.is_set("snapshot") || !call.flags.text("backup").is_empty())
            && !any_set(&call.flags, &["endpoints", "discovery-srv"])
            && variables.iter().all(|name| call.variable(name).is_empty())
    }

    /// Settles the prefix. Returns false if none is given and the store has no Kubernetes cluster.
    pub async fn find_prefix(&mut self, cluster: &Cluster, has_prefix: bool) -> Outcome<bool> {
        let keys = KeyRange::prefixed(format!("{}namespaces/", self.prefix).as_bytes());
        let now = cluster.current_revision(&keys).await.map_err(|error| {
            let is_denied = !has_prefix && error.to_string().contains("permission denied");
            let advice = "Give the API server's prefix with --etcd-prefix";
            if is_denied { Exit::Error(FAILED, format!("{error}. {advice}")) } else { error }
        })?;
        let has_default = Pages::new(cluster, &keys, now).peek().await?.is_some();
        if !has_prefix && (self.is_list() || !has_default) {
            return self.detect_prefix(cluster, has_default).await;
        }
        Ok(true)
    }

    /// Returns the key of the Namespace or the object, if one is named.
    pub async fn locate(&self, cluster: Option<&Cluster>) -> Outcome<Option<String>> {
        let path = match (&self.object, &self.namespace) {
            (None, None) => return Ok(None),
            (None, Some(name)) => format!("namespaces/{name}"),
            (Some((typed, name)), namespace) => {
                let namespace = namespace.as_ref().map(|name| format!("{name}/"));
                let directory = self.directory(cluster, typed).await?;
                format!("{directory}/{}{name}", namespace.unwrap_or_default())
            }
        };
        Ok(Some(format!("{}{path}", self.prefix)))
    }

    /// Finds the prefix by a namespace that only the deletion of a whole cluster removes.
    async fn detect_prefix(&mut self, cluster: &Cluster, has_default: bool) -> Outcome<bool> {
        let keys = KeyRange::prefixed(b"/");
        let mut pages = Pages::new(cluster, &keys, 0);
        let note = |found: &mut BTreeSet<String>, kv: &KeyValue| {
            found.extend(kv.key.strip_suffix(b"/namespaces/kube-system").map(|it| text(it) + "/"));
        };
        // A user who may not read all keys is left with the default.
        let deleted = retained(cluster, &keys, DELETIONS, |_| BTreeSet::new(), note).await;
        let (mut found, _) = deleted.unwrap_or_default();
        found.extend(has_default.then(|| self.prefix.clone()));
        while let Ok(Some(kv)) = pages.peek().await {
            note(&mut found, kv);
            pages.take();
        }
        if let [one, other, ..] = Vec::from_iter(&found)[..] {
            let message = "several Kubernetes clusters use this store; choose one with";
            return fail(FAILED, format!("{message} --etcd-prefix, such as {one} or {other}"));
        }
        let Some(prefix) = found.pop_first() else { return Ok(false) };
        self.prefix = prefix;
        Ok(true)
    }

    /// Resolves a resource as kubectl does: built-in ones first.
    async fn directory(&self, cluster: Option<&Cluster>, typed: &str) -> Outcome<String> {
        let (name, group) = typed.split_once('.').unwrap_or((typed, ""));
        let is_built_in = match group.strip_suffix(".k8s.io") {
            Some("rbac.authorization" | "flowcontrol.apiserver" | "internal.apiserver") => true,
            Some(rest) => !rest.contains('.') && rest != "autoscaling",
            None => !group.contains('.'),
        };
        let kind = Kind::named(name).filter(|kind| !kind.traits.contains(&Trait::Optional));
        if is_built_in && let Some(kind) = kind {
            return Ok(kind.directory.into());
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

/// Whether a value of `--exclude` names an object.
pub fn excludes(pattern: &str, object: &Object) -> bool {
    let mut parts = pattern.split('/');
    let typed = parts.next().unwrap_or_default().to_lowercase();
    let (name, group) = typed.split_once('.').unwrap_or((&typed, ""));
    let resource = object.resource.split('.').next().unwrap_or_default();
    let is_resource = plural(name) == resource
        || object.kind.eq_ignore_ascii_case(name)
        || built_in(name).is_some_and(|directory| built_in(resource) == Some(directory));
    is_resource
        && (group.is_empty() || object.api_version.split('/').next() == Some(group))
        && parts.next_back().is_none_or(|name| name == object.name)
        && parts.all(|namespace| Some(namespace) == object.namespace.as_deref())
}

/// The directory of a built-in resource.
fn built_in(name: &str) -> Option<&'static str> {
    Kind::named(name).map(|kind| kind.directory)
}
