//! Recent deletions: the keys that are deleted now and whose last value is not compacted, by
//! folder. For Kubernetes a folder is one resource in one namespace.

use super::{Base64, StoreQuery};
use bytes::Bytes;
use rusd_kube::Key;
use rusd_server::Error;
use rusd_storage::mvcc::Store;
use serde::Deserialize;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

/// Keys scanned per query: some tenths of a second.
const MAX_SCANNED_KEYS: usize = 5_000_000;
/// Keys named in a response.
const MAX_NAMED_KEYS: usize = 2500;
/// Keys named per folder, unless the request asks for more.
const MIN_KEYS_PER_FOLDER: usize = 5;
/// Longer keys are left out, which bounds the response. Kubernetes has none.
const MAX_KEY_BYTES: usize = 2048;
/// The most slashes that an `--etcd-prefix` is expected to have.
const MAX_PREFIX_DEPTH: usize = 8;

/// Lists the deletions below `prefix`: deleted namespaces first, then the newest.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Deletions {
    prefix: Base64,
    /// More keys per folder mean fewer folders.
    keys_per_folder: usize,
}

/// The deletions in one folder. A namespace's own key counts as a folder.
struct DeletedFolder {
    etcd_prefix: Option<String>,
    is_namespace: bool,
    count: u64,
    first_revision: i64,
    last_revision: i64,
    newest: BinaryHeap<(Reverse<i64>, Vec<u8>)>,
}

impl StoreQuery for Deletions {
    fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        vec![self.prefix.prefix_range()]
    }

    fn run(&self, store: &Store) -> Result<Value, Error> {
        let max_keys = self.keys_per_folder.clamp(MIN_KEYS_PER_FOLDER, MAX_NAMED_KEYS);
        let max_folders = MAX_NAMED_KEYS / max_keys;
        let mut folders: HashMap<Vec<u8>, DeletedFolder> = HashMap::new();
        let mut is_partial = false;
        let mut parent: Vec<u8> = Vec::new();
        let mut etcd_prefix: Option<String> = None;
        let mut add = |key: &[u8], revision: i64| {
            if key.len() > MAX_KEY_BYTES {
                is_partial = true;
                return;
            }
            let name = &key[..memchr::memrchr(b'/', key).map_or(0, |at| at + 1)];
            if name != parent {
                parent = name.to_vec();
                etcd_prefix = find_etcd_prefix(store, name);
            }
            let object = etcd_prefix.as_deref().and_then(|prefix| Key::parse(prefix, key));
            if object.is_some_and(|key| key.is_transient()) {
                return;
            }
            let is_namespace = object.is_some_and(|key| key.directory == "namespaces");
            let name = if is_namespace { key } else { name };
            if folders.len() >= 2 * max_folders && !folders.contains_key(name) {
                folders = ranked(std::mem::take(&mut folders)).take(max_folders).collect();
                is_partial = true;
            }
            let folder = folders.entry(name.to_vec()).or_insert_with(|| DeletedFolder {
                etcd_prefix: etcd_prefix.clone(),
                is_namespace,
                count: 0,
                first_revision: revision,
                last_revision: revision,
                newest: BinaryHeap::new(),
            });
            folder.add(key, revision, max_keys);
        };
        let is_scanned = store.visit_deleted(&self.prefix.0, MAX_SCANNED_KEYS, &mut add);
        let is_partial = is_partial || !is_scanned || folders.len() > max_folders;
        let folders = ranked(folders).take(max_folders).map(|(name, folder)| folder.encode(&name));
        Ok(json!({
            "folders": folders.collect::<Value>(),
            "is_partial": is_partial,
            "compacted": store.compact_revision(),
        }))
    }
}

impl DeletedFolder {
    fn add(&mut self, key: &[u8], revision: i64, max_keys: usize) {
        self.count += 1;
        self.first_revision = self.first_revision.min(revision);
        self.last_revision = self.last_revision.max(revision);
        self.newest.push((Reverse(revision), key.to_vec()));
        if self.newest.len() > max_keys {
            self.newest.pop();
        }
    }

    fn encode(self, name: &[u8]) -> Value {
        let newest = self.newest.into_sorted_vec();
        let object = self.etcd_prefix.as_deref().zip(newest.first());
        let object = object.and_then(|(prefix, (_, key))| Key::parse(prefix, key)).map(|key| {
            json!({
                "etcd_prefix": key.prefix,
                "group": key.group,
                "resource": key.resource,
                "namespace": if self.is_namespace { Some(key.name) } else { key.namespace },
                "is_namespace": self.is_namespace,
            })
        });
        let keys = newest.iter().map(
            |(Reverse(revision), key)| json!({"key": Base64::copy(key), "revision": revision}),
        );
        json!({
            "name": Base64::copy(name),
            "kubernetes": object,
            "count": self.count,
            "first_revision": self.first_revision,
            "last_revision": self.last_revision,
            "keys": keys.collect::<Value>(),
        })
    }
}

fn ranked(
    folders: HashMap<Vec<u8>, DeletedFolder>,
) -> impl Iterator<Item = (Vec<u8>, DeletedFolder)> {
    let rank = |folder: &DeletedFolder| Reverse((folder.is_namespace, folder.last_revision));
    let mut folders: Vec<_> = folders.into_iter().collect();
    folders.sort_by(|one, other| (rank(&one.1), &one.0).cmp(&(rank(&other.1), &other.0)));
    folders.into_iter()
}

/// The `--etcd-prefix` of the API server that owns a folder: the default one, or one that has the
/// namespace which every cluster has.
fn find_etcd_prefix(store: &Store, folder: &[u8]) -> Option<String> {
    let folder = std::str::from_utf8(folder).ok()?;
    let parents = folder.match_indices('/').take(MAX_PREFIX_DEPTH).map(|(at, _)| &folder[..=at]);
    let is_root = |prefix: &&str| {
        *prefix == "/registry/"
            || store.bytes_of(format!("{prefix}namespaces/kube-system").as_bytes()).is_some()
    };
    parents.filter(is_root).last().map(str::to_owned)
}
