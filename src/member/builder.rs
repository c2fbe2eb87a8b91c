//! The settings of a [`Member`]. Most are the server's flags, and are checked by the same code.

use super::settings::Settings;
use super::supervisor::Supervisor;
use super::{Error, Member};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Configures and starts a [`Member`]. A clone starts it again after a shutdown.
///
/// The defaults are those of the `rusd` binary, except that the member listens on free ports of
/// 127.0.0.1, and advertises the URLs on which it listens, with 127.0.0.1 for 0.0.0.0. The last
/// value of a setting wins, and [`start`](Self::start) reports invalid ones.
#[derive(Clone)]
#[must_use]
pub struct MemberBuilder(pub(super) Settings);

impl MemberBuilder {
    pub(super) fn new(data_dir: PathBuf) -> Self {
        Self(Settings { data_dir, ..Settings::default() })
    }

    /// Sets a flag of the server, such as `flag("auto-compaction-retention", "1h")`.
    ///
    /// Flags that act on the whole process are rejected: the logging flags, `config-file`,
    /// `enable-pprof`, `memory-mlock` and `rusd-take-over`.
    pub fn flag(mut self, name: &str, value: impl ToString) -> Self {
        self.0.flags.push((name.trim_start_matches('-').to_owned(), value.to_string()));
        self
    }

    /// Sets the member's name in its cluster.
    pub fn name(self, name: impl AsRef<str>) -> Self {
        self.flag("name", name.as_ref())
    }

    /// Sets where clients are served. Port 0 selects a free port at each start.
    pub fn listen_client_url(self, url: impl AsRef<str>) -> Self {
        self.flag("listen-client-urls", url.as_ref())
    }

    /// Sets where other members are served. Port 0 selects a free port at the first start; later
    /// starts reuse that port if it is still free.
    pub fn listen_peer_url(self, url: impl AsRef<str>) -> Self {
        self.flag("listen-peer-urls", url.as_ref())
    }

    /// Sets the name and peer URL of every member, including this one. It matters only for an
    /// empty data directory. By default the member forms a cluster alone.
    pub fn initial_cluster(
        self,
        members: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Self {
        let members: Vec<String> = members
            .into_iter()
            .map(|(name, url)| format!("{}={}", name.as_ref(), url.as_ref()))
            .collect();
        self.flag("initial-cluster", members.join(","))
    }

    /// Sets whether to join a running cluster, to which `MemberAdd` has added this member.
    pub fn join_existing(self, joins: bool) -> Self {
        self.flag("initial-cluster-state", if joins { "existing" } else { "new" })
    }

    /// Sets the interval of the leader's heartbeats, in whole milliseconds. The default is 100 ms.
    pub fn heartbeat_interval(self, interval: Duration) -> Self {
        self.flag("heartbeat-interval", interval.as_millis())
    }

    /// Sets the election timeout, which must be at least five heartbeats. The default is 1 s.
    pub fn election_timeout(self, timeout: Duration) -> Self {
        self.flag("election-timeout", timeout.as_millis())
    }

    /// Sets the size of the store above which writes are rejected. The default is 2 GiB.
    pub fn quota_bytes(self, bytes: u64) -> Self {
        self.flag("quota-backend-bytes", bytes)
    }

    /// Sets whether writes skip `fsync`. Only for tests: a power cut then loses data.
    pub fn unsafe_no_fsync(self, skips: bool) -> Self {
        self.flag("unsafe-no-fsync", skips)
    }

    /// Sets the memory for which caches and queues are sized. It is not a hard limit: the index of
    /// keys is always in memory. The default is the limit of the whole process.
    pub fn memory_limit_bytes(mut self, bytes: u64) -> Self {
        self.0.memory_limit_bytes = Some(bytes);
        self
    }

    /// Sets how many threads serve clients. The minimum is two. By default there is one for each
    /// core that the CPU limit and `GOMAXPROCS` allow, up to 16.
    pub fn client_threads(mut self, threads: usize) -> Self {
        self.0.client_threads = Some(threads);
        self
    }

    /// Starts the member, and returns when it serves clients.
    ///
    /// That needs a quorum, for which it waits without a time limit, so start the members of a
    /// cluster concurrently. Dropping the future is like dropping the member.
    ///
    /// # Errors
    /// See [`ErrorKind`](super::ErrorKind). No thread, port or lock is left behind.
    pub async fn start(self) -> Result<Member, Error> {
        let (supervisor, ready) = Supervisor::start(self.0).await?;
        Ok(Member { supervisor, ready })
    }
}

/// Omits the flags, which may hold passwords.
impl fmt::Debug for MemberBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberBuilder").field("data_dir", &self.0.data_dir).finish_non_exhaustive()
    }
}
