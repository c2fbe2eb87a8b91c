//! The fault-injection environment: a cluster whose network, disks and clocks the test controls. A
//! seat is an index into the harness's member list; a new member may reuse it.

use crate::fault::network::Network;
use rusd::pb::etcdserverpb::{AlarmRequest, alarm_request::AlarmAction};
use rusd_testkit::client::{Client, channel};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::shim::Shim;
use rusd_testkit::skipped;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::RwLock;

/// The configuration of a [`World`].
#[derive(Clone, Debug)]
pub struct Spec {
    /// Number of members at the beginning.
    pub members: usize,
    /// Number of members that may join later.
    pub spare: usize,
    /// Flags of the members, in addition to their timeouts.
    pub flags: Vec<String>,
    /// The seed for all random choices.
    pub seed: u64,
    /// Whether the test controls the network.
    pub network: bool,
    /// Whether the test can make disks fail and clocks wrong.
    pub shim: bool,
    /// Size of the separate disk that each member gets, if any.
    pub disk_mib: Option<u32>,
}

/// Twice as fast as the defaults, so that a run has many elections.
const TIMEOUT_FLAGS: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=500"];

impl Spec {
    /// Members that share the network and the disk of the machine.
    pub fn new(members: usize, seed: u64) -> Self {
        let flags = TIMEOUT_FLAGS
            .into_iter()
            .chain(["--watch-progress-notify-interval=200ms"])
            .map(String::from)
            .collect();
        Self { members, spare: 0, flags, seed, network: false, shim: false, disk_mib: None }
    }

    /// Adds flags.
    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(ToString::to_string));
        self
    }

    /// Adds a separate network.
    pub fn network(self) -> Self {
        Self { network: true, ..self }
    }

    /// Adds spare seats for this many members to join later.
    pub fn spare(self, spare: usize) -> Self {
        Self { spare, ..self }
    }

    /// Makes disks and clocks controllable.
    pub fn shim(self) -> Self {
        Self { shim: true, ..self }
    }

    /// Gives each member a separate disk.
    pub fn disks(self, mib: u32) -> Self {
        Self { disk_mib: Some(mib), ..self }
    }
}

/// The cluster and its fault injectors. Injectors that this machine doesn't support are absent, and
/// reported as skipped.
pub struct World {
    /// The members.
    pub cluster: Cluster,
    /// The network between the members, if it is controllable.
    pub network: Option<Network>,
    /// The faults of disks and clocks, one for each member, or none.
    pub shims: Vec<Shim>,
    /// The separate disks, one for each member, or none.
    pub disks: Vec<Disk>,
    /// What it was made from.
    pub spec: Spec,
    /// The seats whose members belong to the cluster, as far as the test knows.
    pub joined: BTreeSet<usize>,
    /// The seats whose members were removed and must exit.
    pub leaving: BTreeSet<usize>,
    /// The seats whose removal has an unknown outcome, with the ids of their members.
    pub unconfirmed_removals: BTreeMap<usize, u64>,
    /// The seats whose members may have been added, but were not started yet.
    pub late: BTreeSet<usize>,
    /// The peer URLs of the cluster that each new member was started with.
    pub given: BTreeMap<usize, BTreeSet<String>>,
    /// Each client request holds this for reading. Holding it for writing quiesces the cluster.
    pub calls: Arc<RwLock<()>>,
}

/// At most two worlds run at once, on any machine. These tests mostly wait, but with more of them
/// they would measure the machine instead of the store.
static PERMITS: (Mutex<usize>, Condvar) = (Mutex::new(2), Condvar::new());

/// A permit to run a world, released on drop.
struct WorldPermit;

impl WorldPermit {
    fn wait() -> Self {
        let free = PERMITS.0.lock().expect("no panic while held");
        *PERMITS.1.wait_while(free, |free| *free == 0).expect("no panic while held") -= 1;
        Self
    }
}

impl Drop for WorldPermit {
    fn drop(&mut self) {
        *PERMITS.0.lock().expect("no panic while held") += 1;
        PERMITS.1.notify_one();
    }
}

/// Makes a world, starts its members, waits until they serve, and runs the test on a runtime in the
/// clients' namespace.
pub fn with_world<F: Future<Output = ()>>(spec: Spec, scenario: impl FnOnce(World) -> F + Send) {
    let _room = WorldPermit::wait();
    println!("{spec:?}");
    let result = std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            let world = World::make(spec);
            let place = world.network.as_ref().map(|network| network.clients().clone());
            if let Some(place) = &place {
                place.enter().expect("it was made by us");
            }
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            runtime.worker_threads(2).enable_all().on_thread_start(move || {
                if let Some(place) = &place {
                    place.enter().expect("it was made by us");
                }
            });
            runtime.build().expect("a runtime").block_on(async {
                let mut world = world;
                world.members().into_iter().for_each(|member| world.cluster.start(member));
                world.cluster.wait_all().await;
                scenario(world).await;
            });
        });
        thread.join()
    });
    if let Err(panic) = result {
        std::panic::resume_unwind(panic);
    }
}

/// Applies a timeout to a whole RPC. A channel's timeout only covers the first byte of the
/// response, and a process may be paused right after that.
pub async fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, tonic::Status>>,
) -> Option<T> {
    tokio::time::timeout(limit, call).await.ok()?.ok()
}

impl World {
    fn make(spec: Spec) -> Self {
        let flags: Vec<&str> = spec.flags.iter().map(String::as_str).collect();
        let seats = spec.members + spec.spare;
        let mut cluster = Cluster::prepare(seats, &flags);
        let network =
            spec.network.then(|| Network::new(seats, spec.seed)).and_then(
                |network| match network {
                    Ok(network) => Some(network),
                    Err(error) => {
                        skipped(
                            "faults of the network",
                            &format!("they need root, /dev/net/tun and ip: {error}"),
                        );
                        None
                    }
                },
            );
        if let Some(network) = &network {
            for (number, member) in cluster.members.iter_mut().enumerate() {
                let space = network.space(number).clone();
                member.host = Network::address(number);
                member.setup = Some(std::sync::Arc::new(move |command| space.apply(command)));
            }
        }
        let initial_members = cluster.members[..spec.members]
            .iter()
            .map(|member| format!("{}={}", member.name, member.peer_url()));
        cluster.initial_cluster = initial_members.collect::<Vec<_>>().join(",");
        let disks = disks(&mut cluster, spec.disk_mib);
        let shims = if spec.shim { shims(&mut cluster) } else { Vec::new() };
        let joined = (0..spec.members).collect();
        let (leaving, late) = (BTreeSet::new(), BTreeSet::new());
        let (unconfirmed_removals, given, calls) =
            (BTreeMap::new(), BTreeMap::new(), Arc::default());
        Self {
            cluster,
            network,
            shims,
            disks,
            spec,
            joined,
            leaving,
            unconfirmed_removals,
            late,
            given,
            calls,
        }
    }

    /// Number of members.
    pub fn len(&self) -> usize {
        self.joined.len()
    }

    /// The seats of all members.
    pub fn members(&self) -> Vec<usize> {
        self.joined.iter().copied().collect()
    }

    /// A client of one member, whose requests time out after `limit`.
    pub fn client(&self, member: usize, limit: Duration) -> Client {
        Client::over(channel(&self.cluster.members[member].client_url(), limit))
    }

    /// The leader of the newest term, among the members that respond within a second.
    pub async fn leader(&self) -> Option<usize> {
        let asked = self.members().into_iter().map(|member| async move {
            let status = with_timeout(
                Duration::from_secs(1),
                self.client(member, Duration::from_secs(1)).status(),
            )
            .await?;
            let header = status.header?;
            (header.member_id == status.leader).then_some((header.raft_term, member))
        });
        futures::future::join_all(asked).await.into_iter().flatten().max().map(|(_, member)| member)
    }

    /// Waits until there is a leader.
    pub async fn wait_leader(&self) -> usize {
        rusd_testkit::eventually("a leader", || self.leader()).await
    }

    /// Reads linearizably through this member, and returns the revision.
    pub async fn wait_revision(&self, member: usize) -> i64 {
        let client = self.client(member, Duration::from_secs(3));
        rusd_testkit::eventually("a revision", || async {
            let request = rusd::pb::etcdserverpb::RangeRequest {
                key: "other/alive".into(),
                ..Default::default()
            };
            client
                .kv
                .clone()
                .range(request)
                .await
                .ok()?
                .into_inner()
                .header
                .map(|header| header.revision)
        })
        .await
    }

    /// Another member than `this`, chosen by `number`.
    pub fn other(&self, this: usize, number: usize) -> usize {
        (this + 1 + number % (self.len() - 1)) % self.len()
    }

    /// Waits until a linearizable write through this member is acknowledged, and returns how long
    /// that took. Panics after a minute. An alarm that a full disk has left is disarmed, as its
    /// operator would.
    pub async fn wait_writes(&self, member: usize) -> Duration {
        let begun = Instant::now();
        let client = self.client(member, Duration::from_secs(3));
        rusd_testkit::eventually(&format!("member {member} writes"), || {
            let client = client.clone();
            async move {
                let put = client.put("other/alive", "yes").await;
                if put.as_ref().is_err_and(|error| error.code() == tonic::Code::ResourceExhausted) {
                    disarm(&client).await;
                }
                put.ok()
            }
        })
        .await;
        begun.elapsed()
    }
}

/// Disarms all alarms, if this member can do it now.
pub async fn disarm(client: &Client) {
    let request =
        |action, member_id, alarm| AlarmRequest { action: action as i32, member_id, alarm };
    let mut maintenance = client.maintenance.clone();
    let Ok(alarms) = maintenance.alarm(request(AlarmAction::Get, 0, 0)).await else { return };
    for alarm in alarms.into_inner().alarms {
        let _ =
            maintenance.alarm(request(AlarmAction::Deactivate, alarm.member_id, alarm.alarm)).await;
    }
}

impl Drop for World {
    fn drop(&mut self) {
        // The processes must end before their disks are unmounted.
        (0..self.cluster.len()).for_each(|member| self.cluster.kill(member));
        self.disks.clear();
    }
}

fn shims(cluster: &mut Cluster) -> Vec<Shim> {
    let mut shims = Vec::new();
    let root = cluster.root().to_path_buf();
    for (number, member) in cluster.members.iter_mut().enumerate() {
        match Shim::new(&root.join(format!("m{number}.faults"))) {
            Ok(shim) => {
                member.environment.extend(shim.environment(&member.data_dir));
                shims.push(shim);
            }
            Err(error) => {
                skipped("disk and clock faults", &format!("they need a C compiler: {error}"));
                return Vec::new();
            }
        }
    }
    shims
}

fn disks(cluster: &mut Cluster, mib: Option<u32>) -> Vec<Disk> {
    let Some(mib) = mib else { return Vec::new() };
    let mut disks = Vec::new();
    for number in 0..cluster.len() {
        match Disk::new(cluster.root(), &format!("m{number}"), mib) {
            Ok(disk) => disks.push(disk),
            Err(error) => {
                skipped(
                    "power cuts and full disks",
                    &format!("they need root and loop devices: {error}"),
                );
                return Vec::new();
            }
        }
    }
    for (member, disk) in cluster.members.iter_mut().zip(&disks) {
        member.data_dir = disk.path().join("member");
    }
    disks
}
