//! Blocking access to the object store, with bounded memory for objects of any size. Requests run
//! on the caller's thread, so that signing and TLS never delay consensus or clients.

use super::connect::UploadMethod;
use super::envelope::ObjectSource;
use super::retry::Retries;
use super::{ArchiveError, LocalLimit, Traffic, connect};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use rusd_config::StoreAccess;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

/// Size of a ranged read.
const PIECE_BYTES: u64 = 1 << 20;
/// Limit of a store's error text in a message.
const REASON_CHARS_MAX: usize = 400;

/// An object in a listing.
#[derive(Clone, Debug)]
pub struct Listed {
    /// Relative to the backup URL.
    pub name: String,
    pub bytes: u64,
    /// When it was written, in Unix milliseconds by the store's clock.
    pub modified_ms: i64,
}

/// The objects below one URL.
pub struct Bucket {
    pub store: Arc<dyn ObjectStore>,
    /// The ways to upload, the safest first, and the position of the one that has worked.
    pub methods: Vec<UploadMethod>,
    pub method: AtomicUsize,
    /// For listings, deletes and single puts.
    pub retries: Retries,
    root: Path,
    /// The root of a `file://` URL.
    directory: Option<std::path::PathBuf>,
    pub limit: Option<LocalLimit>,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    pub traffic: Arc<Traffic>,
    cancel: CancellationToken,
}

impl Bucket {
    pub fn open(
        access: &StoreAccess,
        traffic: Arc<Traffic>,
        cancel: CancellationToken,
    ) -> Result<Self, ArchiveError> {
        let invalid = |error: &dyn std::error::Error| ArchiveError::Settings(error.to_string());
        let root = Path::parse(&access.url.path).map_err(|error| invalid(&error))?;
        let methods = connect::store(access, traffic.clone())?;
        let store = methods[0].0.clone();
        let runtime = Builder::new_current_thread().thread_name("rusd-backup").enable_all().build();
        let runtime = Some(runtime.map_err(|error| invalid(&error))?);
        let directory = (access.url.scheme == "file").then(|| access.url.path.clone().into());
        Ok(Self {
            store,
            methods,
            method: 0.into(),
            retries: Retries::Reported,
            root,
            directory,
            limit: None,
            runtime,
            traffic,
            cancel,
        })
    }

    pub fn path(&self, name: &str) -> Path {
        self.root.parts().chain(Path::from(name).parts()).collect()
    }

    /// Fails unless `bytes` more of an object may be written.
    pub fn make_room(&self, name: &str, bytes: usize) -> Result<(), ArchiveError> {
        let local = self.limit.zip(self.directory.as_ref());
        local.map_or(Ok(()), |(limit, root)| limit.make_room(root, name, bytes as u64))
    }

    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.as_ref().expect("it is not being dropped").block_on(work)
    }

    pub fn run<T>(
        &self,
        action: &'static str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, ArchiveError> {
        let retries = if action == "download" { Retries::Long } else { Retries::Brief };
        self.run_with(retries, action, name, request)
    }

    /// Runs a request with at least these retries.
    pub fn run_with<T>(
        &self,
        retries: Retries,
        action: &'static str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, ArchiveError> {
        // The crate would list a missing directory as empty, and create it for an upload. But it
        // may be on a volume that is not mounted.
        if let Some(directory) = &self.directory {
            std::fs::read_dir(directory).map_err(ArchiveError::file("open", directory))?;
        }
        // The crate's files get the default mode, so their timeline's directory protects them.
        if let (Some(directory), Some((timeline, _)), "upload") =
            (&self.directory, name.split_once('/'), action)
        {
            let timeline = directory.join(timeline);
            if !timeline.exists() {
                rusd_sys::private_directory(&timeline)
                    .and_then(|()| rusd_storage::engine::sync_directory(directory))
                    .map_err(ArchiveError::file("create", &timeline))?;
            }
        }
        let request = retries.max(self.retries).apply_to(request);
        match self.block_on(self.cancel.run_until_cancelled(request)) {
            None => Err(ArchiveError::Cancelled),
            Some(Err(object_store::Error::NotFound { .. })) if action == "download" => {
                Err(ArchiveError::Missing(name.into()))
            }
            Some(result) => result.map_err(|error| {
                let reason = error.to_string();
                let reason = reason.split_whitespace().map(without_path).collect::<Vec<_>>();
                let reason = reason.join(" ").chars().take(REASON_CHARS_MAX).collect();
                ArchiveError::Request { action, name: name.into(), reason }
            }),
        }
    }

    /// The names of the directories directly below the URL.
    pub fn directories(&self) -> Result<Vec<String>, ArchiveError> {
        let listing = self.store.list_with_delimiter(Some(&self.root));
        let found = self.run("list", "the timelines", listing)?.common_prefixes;
        Ok(found.iter().filter_map(|path| Some(path.filename()?.to_owned())).collect())
    }

    /// Passes the objects in `directory` to `visit`, in any order. Those whose name within it sorts
    /// before `after` are skipped.
    pub fn list(
        &self,
        directory: &str,
        after: &str,
        mut visit: impl FnMut(Listed),
    ) -> Result<(), ArchiveError> {
        let prefix = self.path(directory);
        let objects = match after {
            "" => self.store.list(Some(&prefix)),
            _ => self.store.list_with_offset(Some(&prefix), &prefix.clone().join(after)),
        };
        let root = self.root.as_ref();
        let listing = objects.try_for_each(|object| {
            let name = object.location.as_ref().strip_prefix(root).unwrap_or_default();
            let modified_ms = object.last_modified.timestamp_millis();
            let name = name.trim_start_matches('/').into();
            visit(Listed { name, bytes: object.size, modified_ms });
            std::future::ready(Ok(()))
        });
        self.run("list", directory, listing)
    }

    /// Deletes objects, and stops at the first error. A missing one is none.
    pub fn delete(&self, names: &[String]) -> Result<(), ArchiveError> {
        let Some(first) = names.first() else { return Ok(()) };
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let results = self.store.delete_stream(stream::iter(paths).boxed());
        let results = results.filter(|result| {
            std::future::ready(!matches!(result, Err(object_store::Error::NotFound { .. })))
        });
        self.run("delete", first, results.try_for_each(|_| std::future::ready(Ok(()))))
    }

    /// Starts reading objects. The readahead spans objects, since most segments are small.
    pub fn download(&self, objects: Vec<Listed>, in_flight: usize) -> Download<'_> {
        let ranges: Vec<_> =
            objects.iter().map(|object| (self.path(&object.name), object.bytes)).collect();
        let ranges = ranges.into_iter().flat_map(|(path, bytes)| {
            let range = move |piece| piece * PIECE_BYTES..bytes.min((piece + 1) * PIECE_BYTES);
            (0..bytes.div_ceil(PIECE_BYTES)).map(move |piece| (path.clone(), range(piece)))
        });
        let store = self.store.clone();
        let pieces = stream::iter(ranges).map(move |(path, range)| {
            let store = store.clone();
            async move { store.get_range(&path, range).await }
        });
        let pieces = pieces.buffered(in_flight).boxed();
        Download { bucket: self, objects: objects.into(), name: String::new(), left: 0, pieces }
    }
}

impl Drop for Bucket {
    /// The last owner may be an async task, in which a runtime must not block.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Cuts a URL in a message to its server: the object is named anyway, and a query may be secret.
fn without_path(word: &str) -> &str {
    let host = word.find("://").map_or(word.len(), |scheme| scheme + 3);
    word[host..].find(['/', '?']).map_or(word, |path| &word[..host + path])
}

/// Objects being read.
pub struct Download<'a> {
    bucket: &'a Bucket,
    objects: VecDeque<Listed>,
    /// The current object, and how many of its pieces are left.
    name: String,
    left: u64,
    pieces: BoxStream<'static, object_store::Result<Bytes>>,
}

impl ObjectSource for Download<'_> {
    fn next_object(&mut self) -> Result<Option<String>, ArchiveError> {
        while self.next_piece()?.is_some() {}
        let Some(object) = self.objects.pop_front() else { return Ok(None) };
        (self.name, self.left) = (object.name, object.bytes.div_ceil(PIECE_BYTES));
        Ok(Some(self.name.clone()))
    }

    fn next_piece(&mut self) -> Result<Option<Bytes>, ArchiveError> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        let piece = self.bucket.run("download", &self.name, self.pieces.try_next())?;
        self.bucket.traffic.downloaded_bytes.add(piece.as_ref().map_or(0, Bytes::len) as u64);
        Ok(piece)
    }
}
