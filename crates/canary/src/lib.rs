//! The adapter that lets a member follow an etcd cluster as a learner (`--rusd-canary`).
//!
//! ```text
//! etcd -> dial.rs, routes.rs -> wire.rs -> follower.rs -> openraft -> rusd's store
//! etcd <------------ outbound.rs <-------------'
//! ```
//!
//! openraft's membership stays empty and no election timer runs, so the member never campaigns.
//! `docs/internals/canary.md` has the rules.

mod dial;
mod follower;
mod leases;
mod monitor;
mod outbound;
mod routes;
mod transfers;
mod wire;

use bytes::Bytes;
use outbound::{Outbox, Request};
use parking_lot::Mutex;
use rand::Rng;
use rusd_identity::canary::{CanaryRefusal, RESTART_ADVICE, tested_version};
use rusd_server::{Server, verdict};
use rusd_storage::cluster::IMPORTS_BEGIN;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, broadcast, mpsc, watch};
use transfers::Transfers;
use wire::{Kind, MAX_MESSAGE_BYTES, Message, WireError};

/// Messages that may wait for the disk. etcd has at most 512 appends in flight.
const MAX_INBOX_MESSAGES: usize = 1024;
/// Their total size. A larger message waits alone.
const MAX_INBOX_BYTES: usize = MAX_MESSAGE_BYTES / 4;
/// Posted messages that are read at once. Each etcd member posts on four connections.
const MAX_POSTS: usize = 8;
/// Connections to the leader for the remaining time of leases.
const MAX_LEASE_QUERIES: usize = 2;
/// Reads are batched, so few requests are in flight.
const MAX_READ_INDEXES: usize = 64;

/// Why a canary exits. The etcd cluster is not affected.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum CanaryError {
    #[error(transparent)]
    Refused(#[from] CanaryRefusal),
    #[error(
        "log conflict: etcd's leader lacks entry {0}, which was committed. etcd was restored or \
         rolled back. {RESTART_ADVICE}"
    )]
    Diverged(u64),
    #[error("failed to store etcd's snapshot: {0}")]
    Snapshot(Arc<dyn std::error::Error + Send + Sync>),
    #[error(
        "{}: No space left on device, or too little to continue. A canary raises no alarm; free \
         some space, and start it again", .0.display()
    )]
    DiskFull(PathBuf),
    #[error(
        "the canary cannot catch up: it has needed {0} snapshots in a short time. Start it when \
         etcd has fewer writes, or raise etcd's --snapshot-catchup-entries \
         (--experimental-snapshot-catchup-entries in 3.5)"
    )]
    SnapshotLoop(u32),
    #[error(
        "the canary stays down to protect etcd's leader, which has sent it the database \
         repeatedly. Fix the cause in its earlier log, and then move the file {} aside", .0.display()
    )]
    Halted(PathBuf),
}

impl CanaryError {
    fn snapshot(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Snapshot(Arc::new(error))
    }
}

/// A member's connection to an etcd cluster.
pub struct Canary {
    server: Arc<Server>,
    outbox: Outbox,
    inbox: mpsc::Sender<Inbound>,
    inbox_bytes: Arc<Semaphore>,
    posts: Semaphore,
    lease_queries: Semaphore,
    /// The right to use the snapshot file.
    snapshot_slot: Arc<Semaphore>,
    transfers: Mutex<Transfers>,
    /// The context and result of each ReadIndex response.
    read_indexes: broadcast::Sender<([u8; 16], u64)>,
    failure: watch::Sender<Option<CanaryError>>,
}

/// A message that waits for `follower.rs`.
enum Inbound {
    Message(Message, OwnedSemaphorePermit),
    Snapshot(Message, SnapshotFile),
}

/// The place of a received database. Dropping it removes the file.
struct SnapshotFile {
    path: PathBuf,
    _slot: OwnedSemaphorePermit,
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        // It may not have been created.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Canary {
    /// Also returns the task that follows etcd. It must be cancelled when consensus stops.
    pub fn new(server: Arc<Server>) -> (Arc<Self>, futures::future::BoxFuture<'static, ()>) {
        let (inbox, messages) = mpsc::channel(MAX_INBOX_MESSAGES);
        let mut transfers = Transfers::new(&server.engine.directory());
        let refusal = transfers.start().err();
        let canary = Arc::new(Self {
            transfers: Mutex::new(transfers),
            outbox: Outbox::new(server.identity.member_id),
            server,
            inbox,
            inbox_bytes: Arc::new(Semaphore::new(MAX_INBOX_BYTES)),
            posts: Semaphore::new(MAX_POSTS),
            lease_queries: Semaphore::new(MAX_LEASE_QUERIES),
            snapshot_slot: Arc::new(Semaphore::new(1)),
            read_indexes: broadcast::Sender::new(MAX_READ_INDEXES),
            failure: watch::Sender::new(refusal),
        });
        tracing::info!(
            "following etcd as a canary: --advertise-client-urls is not published, so that no \
             client discovers it, and elections, compaction and alarms are left to etcd"
        );
        tracing::warn!(
            "two effects on etcd cannot be prevented: its compaction hash check counts the canary, \
             so a CORRUPT alarm may name member 0 instead of the damaged one; and k3s and RKE2 \
             promote every learner, so never run a canary there"
        );
        // A crash may have left one.
        drop(canary.snapshot_file());
        let weak = Arc::downgrade(&canary);
        canary.server.read.set_source(Box::new(move |leader| {
            let canary = weak.upgrade();
            Box::pin(async move { canary?.read_index(leader).await })
        }));
        (canary.clone(), Box::pin(canary.run(messages)))
    }

    async fn run(self: Arc<Self>, messages: mpsc::Receiver<Inbound>) {
        tokio::select! {
            biased;
            _ = self.failure() => {}
            followed = follower::run(&self, messages) => {
                followed.unwrap_or_else(|error| self.fail(error));
            }
            error = monitor::run(&self) => self.fail(error),
            () = dial::read_streams(&self) => {}
        }
    }

    /// Resolves when the member must exit.
    pub async fn failure(&self) -> CanaryError {
        let mut failure = self.failure.subscribe();
        let error = failure.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
        error.expect("the sender lives as long as the canary")
    }

    /// Returns once this member has caught up and etcd lists its name, or the trial has stopped.
    pub async fn publish(&self) {
        let server = &self.server;
        let name = &server.config.name;
        while verdict::stopped(server).is_none() {
            if server.read.linearizable().await.is_err() {
                tokio::time::sleep(server.config.heartbeat_interval).await;
                continue;
            }
            let mut changed = server.state.members_changed();
            changed.mark_unchanged();
            let members = server.state.members();
            // The name of a member that etcd does not know would crash it.
            if let Some(own) = members.iter().find(|own| own.id == server.identity.member_id) {
                if own.name == *name {
                    return;
                }
                self.outbox.request(server.consensus.believed_leader(), Request::Publish { name });
            }
            let _ = tokio::time::timeout(server.config.request_timeout(), changed.changed()).await;
        }
    }

    fn fail(&self, error: CanaryError) {
        self.failure.send_modify(|failure| {
            failure.get_or_insert(error);
        });
    }

    /// Returns the etcd version of a peer of this cluster. An untested one ends the canary.
    fn admit(&self, headers: &http::HeaderMap) -> Option<(u64, u64)> {
        if id_header(headers, outbound::CLUSTER_HEADER)? != self.server.identity.cluster_id {
            return None;
        }
        let version = headers.get(outbound::VERSION_HEADER)?.to_str().ok()?;
        tested_version(version).map_err(|refusal| self.fail(refusal.into())).ok()
    }

    /// Whether a message is for this member, and may be from another. The sender need not be known
    /// yet: it may have joined in the part of the log that is missing here.
    fn accepts(&self, message: &Message) -> bool {
        let me = self.server.identity.member_id;
        message.to == me
            && message.term != 0
            && ![0, me].contains(&message.from)
            && !self.server.state.is_removed(message.from)
    }

    /// Decodes and queues a message. It waits while the inbox is full.
    async fn deliver(&self, bytes: Bytes) -> Result<(), WireError> {
        let length = bytes.len();
        let message = wire::decode(bytes)?;
        if !self.accepts(&message) {
            return Ok(());
        }
        if message.kind() == Kind::ReadIndexResponse {
            if let Some(Ok(context)) = message.entries.first().map(|it| it.data[..].try_into()) {
                // The request may have timed out.
                let _ = self.read_indexes.send((context, message.index));
            }
            return Ok(());
        }
        let size = length + size_of_val(&message.entries[..]);
        let permit = self.inbox_bytes.clone().acquire_many_owned(size.min(MAX_INBOX_BYTES) as u32);
        let permit = permit.await.map_err(|_| WireError::Ended)?;
        self.inbox.send(Inbound::Message(message, permit)).await.map_err(|_| WireError::Ended)
    }

    async fn read_index(&self, leader: u64) -> Option<u64> {
        let mut context = [0; 16];
        rand::rng().fill_bytes(&mut context);
        let mut responses = self.read_indexes.subscribe();
        if !self.outbox.request(leader, Request::ReadIndex { context }) {
            return None;
        }
        let response = async {
            loop {
                let (answered, index) = responses.recv().await.ok()?;
                if answered == context {
                    return Some(index + IMPORTS_BEGIN);
                }
            }
        };
        tokio::time::timeout(self.server.consensus.timeouts().stall, response).await.ok()?
    }

    /// Returns `None` while another snapshot is being received or imported.
    fn snapshot_file(&self) -> Option<SnapshotFile> {
        let slot = self.snapshot_slot.clone().try_acquire_owned().ok()?;
        let path = self.server.engine.directory().join("etcd-snapshot.part");
        Some(SnapshotFile { path, _slot: slot })
    }
}

fn id_header(headers: &http::HeaderMap, name: &str) -> Option<u64> {
    u64::from_str_radix(headers.get(name)?.to_str().ok()?, 16).ok()
}
