//! The old state of Kubernetes objects, from a cluster's history, a continuous backup or a
//! snapshot. Only the values of the wanted keys are fetched or kept.

use super::archive::{self, ArchiveTarget};
use super::backup::BackupKey;
use super::deletion::{self, USE_A_BACKUP};
use super::plan::Confirmation;
use super::progress::Progress;
use super::records::{OpenRecords, RecordSink, RecordSource, RecordsLocation};
use super::removals::{BATCH_VALUES, Origin};
use super::target;
use crate::kv::cluster::Cluster;
use crate::kv::range::KeyRange;
use crate::status::LocalBackup;
use rusd_client::pb::{KeyValue, RangeRequest};
use rusd_ctl::args::{Arg, Flags};
use rusd_ctl::client::{COMPACTED, RpcError, prefix_end};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::stderr_line;
use rusd_kube::Key;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::{Duration, Instant};

/// Memory limit for the selected objects.
pub const MAX_SELECTED_BYTES: usize = 1 << 30;
/// Keys per page. Before 3.7, etcd loads their values even if it sends only keys.
const PAGE_KEYS: i64 = 500;
/// A member uploads every 3 seconds.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(8);
const UPLOAD_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A past state.
pub struct Past {
    pub revision: i64,
    /// The source and what messages call it; `None` for the cluster's own history.
    source: Option<(Box<dyn RecordSource>, &'static str)>,
}

impl Past {
    /// Opens the state that the flags name, or else the one before the deletion of the key `root`
    /// began, or without one the latest. A snapshot or backup needs no cluster.
    pub async fn open(
        flags: &Flags,
        open: OpenRecords,
        cluster: Option<&Cluster>,
        root: Option<&[u8]>,
        confirmation: Confirmation,
    ) -> Outcome<Self> {
        let Some((location, name)) = location(flags)? else {
            let cluster = required(cluster)?;
            let Some(root) = root else { return Ok(Self { revision: 0, source: None }) };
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
            return Ok(Self { revision, source: None });
        };
        let given = archive::target(flags, &["to-revision", "to-time", "before"])?;
        if matches!(given, Some(ArchiveTarget::Revision(..1))) {
            return fail(USAGE_ERROR, "revisions begin at 1");
        }
        let at = given.as_ref().unwrap_or(&ArchiveTarget::Latest);
        let source = open(&location, at).or_else(|error| fail(FAILED, error))?;
        let revision = match root.filter(|_| given.is_none()) {
            Some(root) => deletion::in_records(&*source, name, cluster, root).await?,
            None => source.revision(),
        };
        Ok(Self { revision, source: Some((source, name)) })
    }

    /// The revision and its source, for messages.
    pub fn described(&self) -> String {
        let source = self.source.as_ref().map(|(_, name)| format!(" of the {name}"));
        format!("revision {}{}", self.revision, source.unwrap_or_default())
    }

    pub fn has_records(&self) -> bool {
        self.source.is_some()
    }

    pub fn origin<'a>(&'a self, cluster: Option<&'a Cluster>) -> Outcome<Origin<'a>> {
        match &self.source {
            Some((source, _)) => Ok(Origin::Records(&**source)),
            None => required(cluster).map(Origin::Cluster),
        }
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
        if let Some((source, _)) = &self.source {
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
        if selection.is_full() { too_large() } else { Ok(selection.found.into_values().collect()) }
    }
}

pub fn too_large<T>() -> Outcome<T> {
    let message = format!(
        "the objects take more than {} GiB. Restore their keys with --prefix, one resource at a \
         time, while kube-controller-manager is stopped",
        MAX_SELECTED_BYTES >> 30
    );
    fail(FAILED, message)
}

/// Sets the flags of this host's backup, if they name no source, and if the backup has all of the
/// cluster's history and more. Returns its retention then. An empty `--backup=` prevents that.
pub async fn prefer_local_backup(
    flags: &mut Flags,
    backup: Option<LocalBackup>,
    open: OpenRecords,
    cluster: &Cluster,
    prefix: &str,
) -> Outcome<Option<Duration>> {
    let is_named = flags.is_set("backup") || flags.is_set("snapshot");
    if flags.text("backup").is_empty() {
        flags.reset("backup");
    }
    let Some(backup) = backup.filter(|_| !is_named) else { return Ok(None) };
    let keys = KeyRange::prefixed(prefix.as_bytes());
    let newest = cluster.current_revision(&keys).await?;
    let oldest = match cluster.read(&[&keys.key], 1).await {
        _ if flags.is_set("to-time") => i64::MAX,
        Ok(_) => return Ok(None),
        Err(_) => cluster.oldest_revision(&keys, 1).await.unwrap_or(newest),
    };
    let mut extended = flags.clone();
    let arguments = Vec::from_iter(backup.arguments.iter().map(|it| it.as_bytes().to_vec()));
    extended.parse(&arguments).or_else(|error| fail(FAILED, error))?;
    let Some((location, _)) = location(&extended)? else { return Ok(None) };
    let deadline = Instant::now() + UPLOAD_TIMEOUT;
    let problem = loop {
        match open(&location, &ArchiveTarget::Latest).and_then(|it| it.span(it.revision())) {
            Ok(span) if span.oldest >= oldest => break "begins after the history".into(),
            Ok(span) if span.newest >= newest => {
                stderr_line("Reading this member's backup; --backup= reads only its history.");
                *flags = extended;
                return Ok(Some(backup.retention));
            }
            Ok(_) if Instant::now() < deadline => tokio::time::sleep(UPLOAD_POLL_INTERVAL).await,
            Ok(_) => break "is behind".into(),
            Err(error) => break format!("is unreadable: {error}"),
        }
    };
    stderr_line(format_args!("Note: not using {}, which {problem}.", backup.arguments[0]));
    Ok(None)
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
