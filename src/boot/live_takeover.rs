//! Live migration (`--rusd-take-over`): a member starts beside the etcd that runs on its data dir,
//! and replaces it when it exits.
//!
//! ```text
//! etcd runs    its snapshots are imported, the first in full, later ones incrementally;
//!              no port is bound yet
//! etcd exits   its database lock is free: the remaining keys, the metadata and the log are
//!              read, which takes moments
//! afterwards   bind the ports, open the store (it is already in memory), serve
//! ```
//!
//! Each member continues with the log, term and vote of its etcd. To the others it is a restarted
//! member, so Raft's safety argument applies: every acknowledged write is in the log of a quorum,
//! and only a member that has it can be elected.

use super::BootError;
use super::assemble::store_options;
use crate::backup::takeover::{PreparedTakeover, StagedKeys, TakeOver, TakeOverError};
use crate::config::{Config, Login, SideTls};
use rusd_client::{
    ClientInner, EndpointConnector, NoEndpoints, Options, Responses, RpcError, User, WhenDown,
    method, pb, urls_of,
};
use rusd_etcdfiles::bolt::check_digest;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_transport::Dialer;
use rusd_transport::tls::{Allowed, Connector, Settings};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between attempts to take the lock.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often a new snapshot is taken while etcd runs. Kubernetes compacts revisions that are five
/// minutes old, and once a compaction passes the imported revision, everything has to be read
/// again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(4 * 60);
/// Delay after a failed snapshot.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Timeout of a login. It exceeds the client's connect timeout, after which the next URL is tried.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum gRPC message size: etcd sends 32 KiB at a time, other releases perhaps more.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// The location of etcd's data, from the flags.
pub fn takeover(config: &Config) -> TakeOver {
    TakeOver::new(config)
}

/// The snapshot of the running etcd.
fn snapshot(config: &Config) -> PathBuf {
    config.data_dir.join("member.snapshot")
}

/// Removes the snapshot file left by a process that was killed while it waited for etcd to exit.
pub fn clean_up(config: &Config) {
    // Usually there is none.
    let _ = std::fs::remove_file(snapshot(config));
}

/// Waits for etcd to exit, if there is one, and returns all that is needed to replace it.
pub fn wait(config: &Config) -> Result<Option<PreparedTakeover>, BootError> {
    let place = takeover(config);
    place.begin()?;
    if !place.holds_etcd() {
        return Ok(None);
    }
    let source = SnapshotSource::new(config);
    let (mut base, mut due) = (place.base(store_options(config)), Instant::now());
    let database = loop {
        match place.lock() {
            Ok(database) => break database,
            Err(ReadError::LockedByEtcd | ReadError::LockedByReader) => {}
            Err(error) => return Err(TakeOverError::from(error).into()),
        }
        if Instant::now() < due {
            std::thread::sleep(POLL_INTERVAL);
            continue;
        }
        match source.catch_up(&place, &mut base) {
            Ok(revision) => {
                tracing::info!(
                    revision,
                    "takeover ready: prepared to go on in the place of the etcd on this data \
                     dir: stop it now, and don't start it again"
                );
                due = Instant::now() + REFRESH_INTERVAL;
            }
            Err(SourceError::TakeOver(error @ TakeOverError::Log(_))) => return Err(error.into()),
            Err(error) => {
                tracing::warn!(%error, "failed to import a snapshot of the running etcd; all its data will be read \
                     after it exits, which takes longer");
                due = Instant::now() + RETRY_DELAY;
            }
        }
    };
    tracing::info!("etcd has exited; taking over");
    Ok(Some(place.ready(base, database)?))
}

/// Why taking a snapshot failed.
#[derive(Debug, thiserror::Error)]
enum SourceError {
    #[error("{}", .0.reason())]
    Refused(#[from] RpcError),
    #[error(transparent)]
    NoUrl(#[from] NoEndpoints),
    #[error("can't be written: {0}")]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the snapshot ended early")]
    Truncated,
    #[error(transparent)]
    TakeOver(#[from] TakeOverError),
}

/// A client of the running etcd. This member has the same flags, so it knows the URLs and TLS
/// settings.
struct SnapshotSource {
    urls: Vec<String>,
    clients: Settings,
    user: Option<Login>,
    file: PathBuf,
}

impl SnapshotSource {
    fn new(config: &Config) -> Self {
        let SideTls { settings, .. } = &config.security.clients;
        let listened = config
            .listen_client_urls
            .iter()
            .map(|url| url.as_str().trim_end_matches('/').to_owned());
        Self {
            // Advertised URLs may lead to other members, so they come last.
            urls: listened.chain(config.advertise_client_urls.iter().cloned()).collect(),
            // The allow list for clients doesn't apply to etcd's own certificate.
            clients: Settings { allowed: Allowed::All, ..settings.clone() },
            user: config.take_over_user.clone(),
            file: snapshot(config),
        }
    }

    /// Takes a snapshot and imports what is new in it.
    fn catch_up(&self, place: &TakeOver, base: &mut StagedKeys) -> Result<i64, SourceError> {
        let result = self.save().and_then(|()| match check_digest(&self.file)? {
            true => {
                let database = Database::open(&self.file, Lock::Shared)?;
                place.check_running(&database)?;
                Ok(base.catch_up(&database)?)
            }
            false => Err(SourceError::Truncated),
        });
        // It may not exist.
        let _ = std::fs::remove_file(&self.file);
        result
    }

    fn save(&self) -> Result<(), SourceError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(self.receive(&self.file))
    }

    async fn receive(&self, path: &Path) -> Result<(), SourceError> {
        let mut parts = self.open().await?;
        let mut file = BufWriter::new(std::fs::File::create(path)?);
        while let Some(part) = parts.message().await? {
            file.write_all(&part.blob)?;
        }
        Ok(file.flush()?)
    }

    /// Requests a snapshot at the first URL that connects. There are no retries: etcd may just have
    /// exited, and they would add to the downtime.
    async fn open(&self) -> Result<Responses<pb::SnapshotResponse>, SourceError> {
        let connector =
            Connector::new(&self.clients).ok().filter(|_| self.clients != Settings::default());
        let dialer =
            connector.map_or_else(Dialer::default, |connector| Dialer::new(Arc::new(connector)));
        let user = self.user.clone().map(|Login { name, password }| User::Password(name, password));
        let mut last = SourceError::NoUrl(NoEndpoints);
        for url in self.urls.chunks(1) {
            let client = ClientInner::new(Options {
                user: user.clone().unwrap_or_default(),
                dial_timeout: LOGIN_TIMEOUT,
                max_message_bytes: (MAX_MESSAGE_BYTES, MAX_MESSAGE_BYTES),
                when_down: WhenDown::Fail,
                ..Options::new(urls_of(url, false), EndpointConnector::new(dialer.clone()))
            })?;
            let request = futures::stream::iter([pb::SnapshotRequest {}]);
            match client.stream(method::SNAPSHOT, request, false, None).await {
                Err(failure) if failure.connect_error.is_some() => last = failure.into(),
                opened => return Ok(opened?),
            }
        }
        Err(last)
    }
}
