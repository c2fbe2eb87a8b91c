//! Snapshots of the etcd that runs on this member's data dir.

use super::CheckError;
use rusd_client::{
    COMPACTED, Client, ClientInner, EndpointConnector, NoEndpoints, Options, Responses, User,
    WhenDown, method, pb, urls_of,
};
use rusd_config::{Config, Login, SideTls};
use rusd_etcdfiles::bolt::check_file_digest;
use rusd_etcdfiles::bolt::read::{Database, Lock};
use rusd_migration::takeover::TakeOver;
use rusd_transport::Dialer;
use rusd_transport::tls::{Allowed, Connector, Settings};
use std::io::{Seek, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long etcd may be silent. It exceeds the timeout of a login.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a login. It exceeds the client's connect timeout, after which the next URL is tried.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum gRPC message size: etcd sends 32 KiB at a time, other releases perhaps more.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// A client of the running etcd. This member has the same flags, so it knows the URLs and TLS
/// settings.
pub struct SnapshotSource {
    urls: Vec<String>,
    clients: Settings,
    user: Option<Login>,
    /// The client that got the last snapshot.
    client: Option<Client>,
}

impl SnapshotSource {
    pub fn new(config: &Config) -> Self {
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
            client: None,
        }
    }

    /// Takes a snapshot. Dropping it frees its disk space.
    pub async fn fetch(&mut self, place: &TakeOver) -> Result<Database, CheckError> {
        let stalled = |_| CheckError::Truncated;
        let mut file = place.snapshot_file()?;
        let mut parts = timeout(STALL_TIMEOUT, self.open()).await.map_err(stalled)??;
        while let Some(part) = timeout(STALL_TIMEOUT, parts.message()).await.map_err(stalled)?? {
            file.write_all(&part.blob)?;
        }
        file.rewind()?;
        if !check_file_digest(&file)? {
            return Err(CheckError::Truncated);
        }
        Ok(Database::from_file(file, Lock::Shared)?)
    }

    /// Whether etcd is known to have compacted beyond this revision.
    pub async fn has_compacted(&self, revision: i64) -> bool {
        let Some(client) = &self.client else { return false };
        let request = pb::RangeRequest {
            key: "\0".into(),
            revision,
            serializable: true,
            count_only: true,
            ..Default::default()
        };
        let read = timeout(STALL_TIMEOUT, client.range(request, None)).await;
        matches!(read, Ok(Err(error)) if error.is(COMPACTED))
    }

    /// Requests a snapshot at the first URL that connects. There are no retries: etcd may just have
    /// exited, and they would add to the downtime.
    async fn open(&mut self) -> Result<Responses<pb::SnapshotResponse>, CheckError> {
        let connector =
            Connector::new(&self.clients).ok().filter(|_| self.clients != Settings::default());
        let dialer =
            connector.map_or_else(Dialer::default, |connector| Dialer::new(Arc::new(connector)));
        let user = self.user.clone().map(|Login { name, password }| User::Password(name, password));
        let mut last = CheckError::NoUrl(NoEndpoints);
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
                opened => {
                    self.client = Some(client.clone());
                    return Ok(opened?);
                }
            }
        }
        Err(last)
    }
}
