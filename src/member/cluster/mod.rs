//! A cluster of members in this process.

mod ports;

use super::{Error, ErrorKind, Member, MemberBuilder};
use futures::StreamExt;
use futures::future::{join_all, try_join_all};
use futures::stream::FuturesUnordered;
use rusd_config::memory_limit;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// How long to wait for a quorum. It is generous, because tests run on busy machines.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks whether the members agree on a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A cluster on 127.0.0.1 for tests and development, whose members can be stopped and started.
///
/// Members have indexes from 0, and the names `m1`, `m2` and so on. They keep their data and URLs
/// across restarts. Dropping the cluster stops them, and deletes a temporary directory.
///
/// The methods need a Tokio runtime with timers, and panic if an index is out of range.
///
/// ```no_run
/// # async fn example() -> Result<(), rusd::Error> {
/// let mut cluster = rusd::Cluster::start(3).await?;
/// let leader = cluster.leader().await?;
/// cluster.stop_member(leader).await?;
/// assert_ne!(cluster.leader().await?, leader);
/// cluster.start_member(leader).await?;
/// cluster.shutdown().await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping a cluster stops it"]
pub struct Cluster {
    // Dropped first: the members use the ports and the directory.
    slots: Vec<Slot>,
    dir: PathBuf,
    _reserved: Vec<socket2::Socket>,
    _temporary: Option<TempDir>,
}

/// A member that may be stopped.
#[derive(Debug)]
struct Slot {
    builder: MemberBuilder,
    client_url: String,
    running: Option<Member>,
}

impl Slot {
    async fn start(&mut self) -> Result<(), Error> {
        if self.running.is_none() {
            let member = self.builder.clone().start().await?;
            self.client_url = member.client_url().to_owned();
            self.running = Some(member);
        }
        Ok(())
    }

    async fn stop_now(&mut self) -> Result<(), Error> {
        let Some(member) = self.running.take() else { return Ok(()) };
        member.shutdown_now().await
    }
}

impl Cluster {
    /// Starts `size` members on free ports, in a temporary directory.
    pub async fn start(size: usize) -> Result<Self, Error> {
        Self::builder(size).start().await
    }

    /// Configures a cluster of `size` members.
    pub fn builder(size: usize) -> ClusterBuilder {
        let memory_bytes = memory_limit::memory_bytes() / size.max(1) as u64;
        let member = Member::builder("").memory_limit_bytes(memory_bytes).client_threads(2);
        ClusterBuilder { members: vec![member; size], dir: None, client_ports: Vec::new() }
    }

    /// The number of members, running or not.
    pub fn size(&self) -> usize {
        self.slots.len()
    }

    /// The parent of the members' data directories.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The client URL of each member, running or not.
    pub fn client_urls(&self) -> Vec<String> {
        self.slots.iter().map(|slot| slot.client_url.clone()).collect()
    }

    /// A member; `None` while it is stopped. One that has failed counts until it is stopped.
    pub fn member(&self, index: usize) -> Option<&Member> {
        self.slots[index].running.as_ref()
    }

    /// The members that are not stopped.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.slots.iter().filter_map(|slot| slot.running.as_ref())
    }

    /// Waits until all running members follow one of them, and returns its index.
    ///
    /// # Errors
    /// A member has failed, or there is no such leader within a minute.
    pub async fn leader(&self) -> Result<usize, Error> {
        let agreed = async {
            loop {
                if let Some(index) = self.agreed_leader() {
                    return Ok(index);
                }
                if let Ok((_, error)) = tokio::time::timeout(POLL_INTERVAL, self.failed()).await {
                    return Err(error);
                }
            }
        };
        tokio::time::timeout(QUORUM_TIMEOUT, agreed).await.map_err(|_| self.no_quorum())?
    }

    fn agreed_leader(&self) -> Option<usize> {
        let leads = |one: &Member| self.members().all(|each| each.leader_id() == Some(one.id()));
        (0..self.size()).find(|index| self.member(*index).is_some_and(leads))
    }

    fn no_quorum(&self) -> Error {
        let running = self.members().count();
        let message = format!("no quorum: {running} of {} members are running", self.size());
        Error::new(ErrorKind::Timeout, message)
    }

    /// Stops a member with [`Member::shutdown`], if it runs.
    pub async fn stop_member(&mut self, index: usize) -> Result<(), Error> {
        let Some(member) = self.slots[index].running.take() else { return Ok(()) };
        member.shutdown().await
    }

    /// Stops a member with [`Member::shutdown_now`], if it runs. To the others that is a crash.
    pub async fn stop_member_now(&mut self, index: usize) -> Result<(), Error> {
        self.slots[index].stop_now().await
    }

    /// Starts a member, if it is stopped, and waits until it serves.
    ///
    /// # Errors
    /// It fails, or has no quorum within a minute. If a quorum needs several stopped members, use
    /// [`start_all`](Self::start_all).
    pub async fn start_member(&mut self, index: usize) -> Result<(), Error> {
        let started = tokio::time::timeout(QUORUM_TIMEOUT, self.slots[index].start()).await;
        started.map_err(|_| self.no_quorum())?
    }

    /// Stops all members with [`Member::shutdown_now`], and returns the first error.
    pub async fn stop_all(&mut self) -> Result<(), Error> {
        join_all(self.slots.iter_mut().map(Slot::stop_now)).await.into_iter().collect()
    }

    /// Starts all stopped members together. If one fails, those that do not serve yet stop again.
    ///
    /// # Errors
    /// One fails, or not all serve within a minute.
    pub async fn start_all(&mut self) -> Result<(), Error> {
        let all = try_join_all(self.slots.iter_mut().map(Slot::start));
        let started = tokio::time::timeout(QUORUM_TIMEOUT, all).await;
        let timed_out = |_| {
            let message = format!(
                "only {} of {} members serve after a minute. Check the log, and the limit of {} \
                 open files (ulimit -n)",
                self.members().count(),
                self.size(),
                rusd_sys::open_file_limit()
            );
            Error::new(ErrorKind::Timeout, message)
        };
        started.map_err(timed_out)?.map(drop)
    }

    /// Waits until a member has [`failed`](Member::failed), and returns its index too.
    pub async fn failed(&self) -> (usize, Error) {
        let mut failures = FuturesUnordered::new();
        for index in 0..self.size() {
            if let Some(member) = self.member(index) {
                failures.push(async move { (index, member.failed().await) });
            }
        }
        match failures.next().await {
            Some(failure) => failure,
            None => std::future::pending().await,
        }
    }

    /// Like [`stop_all`](Self::stop_all), and deletes a temporary directory.
    pub async fn shutdown(mut self) -> Result<(), Error> {
        self.stop_all().await
    }
}

/// Configures and starts a [`Cluster`]. By default each member has two client threads, and an
/// equal share of the process's memory.
#[derive(Clone, Debug)]
#[must_use]
pub struct ClusterBuilder {
    members: Vec<MemberBuilder>,
    dir: Option<PathBuf>,
    client_ports: Vec<u16>,
}

impl ClusterBuilder {
    /// Keeps the data in `dir`, which is never deleted. A later cluster of the same size continues
    /// there, on the same ports.
    pub fn dir(self, dir: impl Into<PathBuf>) -> Self {
        Self { dir: Some(dir.into()), ..self }
    }

    /// Sets the client ports of the first members. The others, and those with 0, get a free one.
    pub fn client_ports(self, ports: impl IntoIterator<Item = u16>) -> Self {
        Self { client_ports: ports.into_iter().take(self.members.len()).collect(), ..self }
    }

    /// Sets a [flag](MemberBuilder::flag) of every member.
    pub fn flag(self, name: &str, value: impl ToString) -> Self {
        self.configure(|_, member| member.flag(name, value.to_string()))
    }

    /// Changes the settings of each member, given its index. Leave names and peer URLs to the
    /// cluster.
    pub fn configure(self, mut change: impl FnMut(usize, MemberBuilder) -> MemberBuilder) -> Self {
        let members = self.members.into_iter().enumerate();
        Self { members: members.map(|(index, member)| change(index, member)).collect(), ..self }
    }

    /// Starts the cluster, and returns when all members serve.
    ///
    /// # Errors
    /// A member fails to start, or not all serve within a minute. The others are stopped.
    pub async fn start(self) -> Result<Cluster, Error> {
        let mut cluster = self.build()?;
        cluster.start_all().await?;
        Ok(cluster)
    }

    fn build(self) -> Result<Cluster, Error> {
        if self.members.is_empty() {
            return Err(Error::new(ErrorKind::Config, "a cluster needs at least one member"));
        }
        let mut temporary = None;
        let dir = match self.dir {
            Some(dir) => std::path::absolute(dir),
            None => {
                TempDir::with_prefix("rusd-").map(|dir| temporary.insert(dir).path().to_owned())
            }
        };
        let dir = dir.map_err(|error| Error::new(ErrorKind::Storage, error))?;
        let (ports, reserved) = ports::reserve(&dir, self.members.len(), &self.client_ports)?;
        let name = |index: usize| format!("m{}", index + 1);
        let peers: Vec<(String, String)> = (0..ports.len())
            .map(|index| (name(index), self.members[index].0.peer_url(ports[index].peer)))
            .collect();
        let mut slots = Vec::new();
        for (index, mut builder) in self.members.into_iter().enumerate() {
            let client_url = builder.0.client_url(ports[index].client);
            let given = std::mem::take(&mut builder.0.flags);
            builder = builder
                .name(name(index))
                .listen_client_url(&client_url)
                .listen_peer_url(&peers[index].1)
                .initial_cluster(peers.clone());
            builder.0.flags.extend(given);
            builder.0.data_dir = dir.join(name(index));
            slots.push(Slot { builder, client_url, running: None });
        }
        Ok(Cluster { slots, dir, _reserved: reserved, _temporary: temporary })
    }
}
