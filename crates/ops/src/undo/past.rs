//! The old state of Kubernetes objects, from a cluster's history, a continuous backup or a
//! snapshot. Only the values of the wanted keys are fetched or kept.

use super::archive::{self, ArchiveTarget};
use super::backup::BackupKey;
use super::cli::KeyRange;
use super::cluster::Cluster;
use super::deletion::{self, USE_A_BACKUP};
use super::plan::Confirmation;
use super::progress::Progress;
use super::records::{OpenRecords, RecordSink, RecordSource, RecordsLocation};
use super::target;
use rusd_client::pb::{KeyValue, RangeRequest};
use rusd_ctl::args::{Arg, Flags};
use rusd_ctl::client::{COMPACTED, RpcError, prefix_end};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_kube::Key;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// Memory limit for the selected objects.
const MAX_SELECTED_BYTES: usize = 1 << 30;
/// Keys per page. Before 3.7, etcd loads their values even if it sends only keys.
const PAGE_KEYS: i64 = 500;
/// Values per request: at most 48 MiB with etcd's default size limit.
const BATCH_VALUES: usize = 32;

/// A past state.
pub struct Past {
    pub revision: i64,
    /// The revision and its source, for messages.
    pub described: String,
    /// `None` for the cluster's own history.
    source: Option<Box<dyn RecordSource>>,
}

impl Past {
    /// Opens the state that the flags name, or else the one before the deletion of the key `root`
    /// began. A snapshot or backup needs no cluster.
    pub async fn open(
        flags: &Flags,
        open: OpenRecords,
        cluster: Option<&Cluster>,
        root: &[u8],
        confirmation: Confirmation,
    ) -> Outcome<Self> {
        let Some((location, name)) = location(flags)? else {
            let cluster = required(cluster)?;
            let keys = KeyRange::one(&[root.to_vec()])?;
            let newest = cluster.current_revision(&keys).await?;
            let given = target::find("to-revision", flags, cluster, &keys, confirmation).await?;
            let revision = match given {
                Some(revision) if revision > newest && flags.is_set("to-revision") => {
                    let problem = format!("revision {revision} is in the future");
                    return fail(FAILED, format!("{problem}: the current one is {newest}"));
                }
                Some(revision) => revision,
                None => deletion::in_cluster(cluster, root).await?,
            };
            return Ok(Self { revision, described: format!("revision {revision}"), source: None });
        };
        let given = archive::target(flags, &["to-revision", "to-time", "before"])?;
        if matches!(given, Some(ArchiveTarget::Revision(..1))) {
            return fail(USAGE_ERROR, "revisions begin at 1");
        }
        let at = given.as_ref().unwrap_or(&ArchiveTarget::Latest);
        let source = open(&location, at).or_else(|error| fail(FAILED, error))?;
        let revision = match given {
            Some(_) => source.revision(),
            None => deletion::in_records(&*source, name, cluster, root).await?,
        };
        let described = format!("revision {revision} of the {name}");
        Ok(Self { revision, described, source: Some(source) })
    }

    /// Returns the wanted keys under `prefix`, in order. With a `namespace`, those of all other
    /// namespaces may be left out.
    pub async fn read(
        &self,
        cluster: Option<&Cluster>,
        prefix: &str,
        namespace: Option<&str>,
        wanted: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Outcome<Vec<KeyValue>> {
        let revision = self.revision;
        let mut selection = Selection { prefix, wanted, found: BTreeMap::new(), bytes: 0 };
        if let Some(source) = &self.source {
            source.scan(revision, &mut selection).or_else(|error| fail(FAILED, error))?;
        } else {
            match selection.fetch(required(cluster)?, revision, namespace).await {
                Err(failure) if failure.is(COMPACTED) => {
                    return fail(
                        FAILED,
                        format!("revision {revision} is compacted. {USE_A_BACKUP}"),
                    );
                }
                fetched => fetched?,
            }
        }
        if selection.is_full() {
            return fail(
                FAILED,
                format!(
                    "the objects take more than {} GiB. Restore their keys with --prefix, one \
                     resource at a time, while kube-controller-manager is stopped",
                    MAX_SELECTED_BYTES >> 30
                ),
            );
        }
        Ok(selection.found.into_values().collect())
    }
}

/// The source that the flags name, and what messages call it.
fn location(flags: &Flags) -> Outcome<Option<(RecordsLocation, &'static str)>> {
    let backup = archive::options(flags)?;
    if !flags.is_set("snapshot") {
        return Ok(backup.map(|options| (RecordsLocation::Backup(options), "backup")));
    }
    let path = OsString::from_vec(flags.bytes("snapshot"));
    if backup.is_some() {
        fail(USAGE_ERROR, "--backup and --snapshot are mutually exclusive")
    } else if flags.is_set("before") {
        fail(USAGE_ERROR, "a snapshot has no times: use --to-revision in place of --before")
    } else if path.is_empty() {
        fail(USAGE_ERROR, "--snapshot needs a file")
    } else {
        Ok(Some((RecordsLocation::Snapshot(path.into()), "snapshot")))
    }
}

fn required(cluster: Option<&Cluster>) -> Outcome<&Cluster> {
    cluster.map_or_else(|| fail(USAGE_ERROR, "give --endpoints, --snapshot or --backup"), Ok)
}

/// The state of the wanted keys.
struct Selection<'a> {
    prefix: &'a str,
    wanted: &'a (dyn Fn(&[u8]) -> bool + Sync),
    found: BTreeMap<Arg, KeyValue>,
    bytes: usize,
}

impl Selection<'_> {
    /// A full selection is incomplete, and stays full.
    fn is_full(&self) -> bool {
        self.bytes > MAX_SELECTED_BYTES
    }

    fn apply(&mut self, change: KeyValue) {
        let size = |kv: &KeyValue| size_of::<KeyValue>() + 2 * kv.key.len() + kv.value.len();
        self.bytes -= self.found.remove(&change.key).as_ref().map_or(0, size);
        if change.version > 0 {
            self.bytes += size(&change);
            self.found.insert(change.key.clone(), change);
        }
    }

    async fn fetch(
        &mut self,
        cluster: &Cluster,
        revision: i64,
        namespace: Option<&str>,
    ) -> Result<(), RpcError> {
        let mut progress = Progress::new("read");
        let mut next = Some(self.prefix.as_bytes().to_vec());
        while let Some(key) = next.take().filter(|_| !self.is_full()) {
            let request = RangeRequest {
                key,
                range_end: prefix_end(self.prefix.as_bytes()),
                revision,
                limit: PAGE_KEYS,
                keys_only: true,
                ..RangeRequest::default()
            };
            let page = cluster.client.range(request, cluster.settings.deadline()).await?;
            let keys = page.kvs.iter().map(|kv| &kv.key[..]).filter(|key| self.wants(key));
            for batch in Vec::from_iter(keys).chunks(BATCH_VALUES) {
                for kv in cluster.read(batch, revision).await?.into_iter().flatten() {
                    self.apply(kv);
                }
                progress.step(batch.len() as u64);
            }
            let last = page.kvs.last().filter(|_| page.more);
            next = last.map(|last| next_page(self.prefix, namespace, &last.key));
        }
        Ok(())
    }
}

impl RecordSink for Selection<'_> {
    fn wants(&self, key: &[u8]) -> bool {
        !self.is_full() && key.starts_with(self.prefix.as_bytes()) && (self.wanted)(key)
    }

    fn add(&mut self, change: BackupKey) {
        self.apply(change.into());
    }

    fn clear(&mut self) {
        self.found.clear();
        self.bytes = 0;
    }
}

/// Where the page after the key `last` starts. From another namespace it skips to `namespace`, or
/// if that is behind, to the next resource.
fn next_page(prefix: &str, namespace: Option<&str>, last: &[u8]) -> Arg {
    let successor = [last, &[0]].concat();
    match (namespace, Key::parse(prefix, last)) {
        (Some(namespace), Some(Key { directory, namespace: Some(other), .. }))
            if other != namespace =>
        {
            let directory = format!("{prefix}{directory}/");
            let start = format!("{directory}{namespace}/").into_bytes();
            if start > successor { start } else { prefix_end(directory.as_bytes()).max(successor) }
        }
        _ => successor,
    }
}

#[test]
fn pages_skip_only_other_namespaces() {
    for (last, next) in [
        ("/r/pods/bank/a", "/r/pods/shop/"),
        ("/r/pods/shop-2/a", "/r/pods/shop/"),
        ("/r/pods/shop/a", "/r/pods/shop/a\0"),
        ("/r/pods/shop2/a", "/r/pods0"),
        ("/r/services/endpoints/zoo/a", "/r/services/endpoints0"),
        ("/r/example.com/widgets/zoo/a", "/r/example.com/widgets0"),
        ("/r/example.com/zones/a", "/r/example.com/zones/a\0"),
        ("/r/minions/a", "/r/minions/a\0"),
    ] {
        assert_eq!(next_page("/r/", Some("shop"), last.as_bytes()), next.as_bytes(), "{last}");
    }
}
