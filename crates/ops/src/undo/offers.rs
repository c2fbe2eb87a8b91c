//! Traces recently deleted keys back to the `kubectl delete` that caused them, and offers the
//! commands that undo it.

use super::cluster::Cluster;
use super::deletion::is_marked;
use rusd_ctl::args::Arg;
use rusd_ctl::client::{COMPACTED, PERMISSION_DENIED, RpcError};
use rusd_gocompat::shell_quote;
use rusd_kube::{Encoding, Key, encoding, metadata};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// How many commands are offered, and how many deletions are kept of each resource.
const MAX_OFFERS: usize = 10;
const MAX_RESOURCES: usize = 1000;
/// Tracing a deletion takes a few requests.
const MAX_TRACED: usize = 300;
/// Kubernetes deletes these by itself.
const ROUTINE: [&str; 7] =
    ["endpoints", "events", "ipaddresses", "leases", "masterleases", "peerserverleases", "ranges"];

/// The last deletions of each resource, so that a thousand pods do not hide their Deployment.
#[derive(Default)]
pub struct DeletedObjects(BTreeMap<String, VecDeque<(i64, Arg)>>);

impl DeletedObjects {
    /// Notes a deletion in the range that begins at `start`, which may be the `--etcd-prefix`.
    pub fn add(&mut self, start: &[u8], key: &[u8], revision: i64) {
        let parsed = Key::infer(key, &[]).or_else(|| Key::parse(str::from_utf8(start).ok()?, key));
        if let Some(Key { directory, .. }) = parsed
            && (self.0.len() < MAX_RESOURCES || self.0.contains_key(directory))
        {
            let last = self.0.entry(directory.into()).or_default();
            last.truncate(MAX_OFFERS - 1);
            last.push_front((revision, key.to_vec()));
        }
    }

    /// Returns their causes: namespaces first, then the newest.
    pub async fn causes(&self, cluster: &Cluster) -> Result<Vec<Cause>, RpcError> {
        let mut deleted = Vec::new();
        for (directory, last) in &self.0 {
            for (revision, key) in last {
                deleted.push((directory != "namespaces", Reverse(*revision), key));
            }
        }
        deleted.sort_unstable();
        let mut causes = Vec::new();
        for (_, Reverse(revision), key) in deleted.into_iter().take(MAX_TRACED) {
            let cause = trace(cluster, key, revision).await?;
            causes.extend(cause.filter(|cause| cause.command.is_some() && !causes.contains(cause)));
            if causes.len() == MAX_OFFERS {
                break;
            }
        }
        Ok(causes)
    }
}

/// The deletion of an object or of its namespace.
#[derive(PartialEq, Eq)]
pub struct Cause {
    /// The revision before it began; `None` if that is compacted or hidden by encryption.
    pub before: Option<i64>,
    /// What undoes it; `None` for what a controller manages.
    pub command: Option<String>,
}

/// Finds out why `key` was deleted at `revision`. `None` if it was no Kubernetes object.
pub async fn trace(
    cluster: &Cluster,
    key: &[u8],
    revision: i64,
) -> Result<Option<Cause>, RpcError> {
    let Some((value, before)) = last_unmarked(cluster, key, revision - 1).await? else {
        return Ok(None);
    };
    let is_encrypted = encoding(&value) == Encoding::Encrypted;
    let object = metadata(&value).unwrap_or_default();
    let Some(key) = Key::infer(key, &value).filter(|_| is_encrypted || !object.is_null()) else {
        return Ok(None);
    };
    let mut command = String::from("rusd undo");
    if key.prefix != "/registry/" {
        let prefix = key.prefix.strip_suffix('/').filter(|prefix| !prefix.is_empty());
        command += &format!(" --etcd-prefix={}", shell_quote(prefix.unwrap_or("/")));
    }
    let cause = |command: String, before: Option<i64>| {
        let state = before.map_or("--backup=URL".into(), |at| format!("--to-revision={at}"));
        Ok(Some(Cause { before, command: Some(format!("{command} {state}")) }))
    };
    if key.directory == "namespaces" {
        command += &format!(" --namespace={}", shell_quote(key.name));
        if is_encrypted {
            return Ok(Some(Cause { before: None, command: Some(command) }));
        }
        return cause(command, before);
    }
    if let Some(namespace) = key.namespace {
        command += &format!(" --namespace={}", shell_quote(namespace));
        let parent = format!("{}namespaces/{namespace}", key.prefix);
        let at = before.unwrap_or(revision - 1);
        if let Some((_, before)) = last_unmarked(cluster, parent.as_bytes(), at).await?
            && before != Some(at)
        {
            return cause(command, before);
        }
    }
    let is_owned = object["metadata"]["ownerReferences"][0].is_object();
    if is_owned || key.group.is_empty() && ROUTINE.contains(&key.resource) {
        return Ok(Some(Cause { before, command: None }));
    }
    let dot = if key.group.is_empty() { "" } else { "." };
    let name = format!("{}{dot}{}/{}", key.resource, key.group, key.name);
    cause(format!("{command} --object={}", shell_quote(name)), before)
}

/// Goes back from `revision` while a key is marked for deletion. Returns the oldest value that was
/// read, and the revision unless it is compacted. `None` if the key was absent, was created with
/// its mark, or may not be read.
async fn last_unmarked(
    cluster: &Cluster,
    key: &[u8],
    mut revision: i64,
) -> Result<Option<(Vec<u8>, Option<i64>)>, RpcError> {
    let mut marked = None;
    while revision > 0 {
        let found = match cluster.read(&[key], revision).await {
            Err(failure) if failure.is(COMPACTED) => return Ok(marked.map(|value| (value, None))),
            Err(failure) if failure.is(PERMISSION_DENIED) => None,
            found => found?.pop().flatten(),
        };
        let Some(kv) = found else { break };
        if !is_marked(&kv.value) {
            return Ok(Some((kv.value, Some(revision))));
        }
        revision = kv.mod_revision.clamp(1, revision) - 1;
        marked = Some(kv.value);
    }
    Ok(None)
}
