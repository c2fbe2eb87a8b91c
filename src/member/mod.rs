//! The library's API: a member as a value.

mod builder;
mod client;
mod cluster;
mod error;
mod settings;
mod supervisor;

pub use builder::MemberBuilder;
pub use client::Client;
pub use cluster::{Cluster, ClusterBuilder};
pub use error::{Error, ErrorKind};
use std::fmt;
use std::path::{Path, PathBuf};
use supervisor::{Ready, Supervisor};

/// A running server.
///
/// It has its own threads, so it works with any async runtime, and keeps serving while that
/// runtime is blocked. Dropping it is like [`shutdown_now`](Self::shutdown_now), but blocks the
/// calling thread until the store is closed.
#[must_use = "dropping a member stops it"]
pub struct Member {
    supervisor: Supervisor,
    ready: Ready,
}

impl Member {
    /// Configures a member that keeps its data in `data_dir`, which is created if necessary.
    pub fn builder(data_dir: impl Into<PathBuf>) -> MemberBuilder {
        MemberBuilder::new(data_dir.into())
    }

    /// Connects to [`client_url`](Self::client_url). This needs a Tokio runtime. With TLS it
    /// presents the member's `client-cert-file`, or else its `cert-file`.
    ///
    /// # Errors
    /// The member has failed, or does not accept that certificate from a client.
    pub async fn client(&self) -> Result<Client, Error> {
        tokio::select! {
            biased;
            error = self.failed() => Err(error),
            client = Client::connect(&self.ready.config, self.client_url()) => client,
        }
    }

    /// The first of [`client_urls`](Self::client_urls), such as `http://127.0.0.1:41873`.
    pub fn client_url(&self) -> &str {
        &self.ready.client_urls[0]
    }

    /// The URLs at which clients on this host reach the member, with the ports that were bound.
    pub fn client_urls(&self) -> &[String] {
        &self.ready.client_urls
    }

    /// The same for `listen-metrics-urls`. The client URLs serve `/metrics` too.
    pub fn metrics_urls(&self) -> &[String] {
        &self.ready.metrics_urls
    }

    /// The first URL that is advertised to other members.
    pub fn peer_url(&self) -> &str {
        &self.ready.config.advertise_peer_urls[0]
    }

    /// The member's name.
    pub fn name(&self) -> &str {
        &self.ready.config.name
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.ready.config.data_dir
    }

    /// The member ID, as in response headers.
    pub fn id(&self) -> u64 {
        self.ready.member_id
    }

    /// The cluster ID, as in response headers.
    pub fn cluster_id(&self) -> u64 {
        self.ready.cluster_id
    }

    /// The leader as far as this member knows; `None` if it has none, or has failed.
    pub fn leader_id(&self) -> Option<u64> {
        self.supervisor.leader_id()
    }

    /// Whether this member leads. That can change at any moment, so it is not a lock.
    pub fn is_leader(&self) -> bool {
        self.leader_id() == Some(self.id())
    }

    /// Waits until the member stops by itself, for example because its disk has failed or it was
    /// removed. Its ports and locks are free by then. Cancel-safe.
    pub async fn failed(&self) -> Error {
        self.supervisor.failed().await
    }

    /// Transfers leadership, gives open requests and streams three seconds to finish, and closes
    /// the store. When it returns, the member's threads, ports and locks are free.
    ///
    /// If the future is dropped while it waits, the shutdown continues in the background.
    ///
    /// # Errors
    /// The member had [`failed`](Self::failed), or its store did not close cleanly and in time.
    pub async fn shutdown(self) -> Result<(), Error> {
        self.supervisor.stop().await
    }

    /// Like [`shutdown`](Self::shutdown), but disconnects clients at once, and leaves leadership to
    /// an election. No acknowledged write is lost.
    ///
    /// # Errors
    /// As for `shutdown`.
    pub async fn shutdown_now(self) -> Result<(), Error> {
        self.supervisor.force();
        self.shutdown().await
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member")
            .field("name", &self.name())
            .field("client_url", &self.client_url())
            .finish_non_exhaustive()
    }
}
