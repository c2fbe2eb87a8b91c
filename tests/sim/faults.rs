//! The faults. An episode injects a few of them, and then heals all at once.

use crate::cluster::{Cluster, Seats, host, name, names};
use crate::requests::request;
use crate::world::Feature;
use crate::{names, proxies};
use rusd::pb::etcdserverpb::{DefragmentRequest, MoveLeaderRequest};
use rusd_sim::protocol::{Command, Disk, DiskFault, Host, Link, MILLISECOND};
use rusd_testkit::client::Client;
use std::time::Duration;

/// How long an operator waits for a maintenance request before the episode goes on.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    Kill,
    PowerCut,
    /// All members lose power at the same moment.
    Blackout,
    /// SIGTERM, and a start with other flags.
    Restart,
    Pause,
    /// A host is suspended: it is silent, and its monotonic clock stands still.
    Sleep,
    Isolate,
    /// The members are split in two at random.
    Split,
    /// Random pairs lose contact, so that members disagree on who is reachable.
    PartialPartition,
    /// All packets either to or from a member are lost.
    OneWayPartition,
    /// A member either can't dial or can't be dialed.
    Firewall,
    PacketLoss,
    /// A member's links get a delay of up to several election timeouts, and little bandwidth.
    Congestion,
    ResetConnections,
    SlowDisk,
    HungDisk,
    SyncErrors,
    WriteErrors,
    FullDisk,
    ClockJump,
    /// A host boots with its clock hours off.
    WrongClockAtStart,
    MoveLeader,
    Defragment,
    /// One of the faults in `names.rs`.
    Dns,
    /// The sites lose contact, in one direction or both.
    SiteLink,
    /// The store of the continuous backup is slow, and fails.
    ObjectStore,
    /// The proxies are killed, and started again.
    ProxyCrash,
}

pub const ALL: &[Fault] = &[
    Fault::Kill,
    Fault::PowerCut,
    Fault::Blackout,
    Fault::Restart,
    Fault::Pause,
    Fault::Sleep,
    Fault::Isolate,
    Fault::Split,
    Fault::PartialPartition,
    Fault::OneWayPartition,
    Fault::Firewall,
    Fault::PacketLoss,
    Fault::Congestion,
    Fault::ResetConnections,
    Fault::SlowDisk,
    Fault::HungDisk,
    Fault::SyncErrors,
    Fault::WriteErrors,
    Fault::FullDisk,
    Fault::ClockJump,
    Fault::WrongClockAtStart,
    Fault::MoveLeader,
    Fault::Defragment,
    Fault::Dns,
    Fault::SiteLink,
    Fault::ObjectStore,
    Fault::ProxyCrash,
];

impl Fault {
    /// The feature without which it would hit nothing.
    pub fn needs(self) -> Option<Feature> {
        match self {
            Self::Dns => Some(Feature::Names),
            Self::SiteLink => Some(Feature::Standbys),
            Self::ObjectStore => Some(Feature::ContinuousBackup),
            Self::ProxyCrash => Some(Feature::Proxy),
            _ => None,
        }
    }
}

/// The members that a fault may hit.
fn targets(cluster: &Cluster) -> Vec<usize> {
    cluster.members().into_iter().filter(|seat| cluster.seats[*seat].is_in_service.get()).collect()
}

/// Does nothing if the fault has nothing to hit at the moment.
pub async fn inject(cluster: &Cluster, fault: Fault) {
    let leader = if cluster.chance(0.4) { cluster.leader().await } else { None };
    let targets = targets(cluster);
    if !targets.is_empty() {
        let seat = leader.filter(|it| targets.contains(it));
        inject_at(cluster, fault, seat.unwrap_or_else(|| cluster.pick(&targets))).await;
    }
}

/// Like [`inject`]. A fault that hits one member hits this one.
pub async fn inject_at(cluster: &Cluster, fault: Fault, seat: usize) {
    let (targets, second) = (targets(cluster), cluster.world.second_site());
    let is_possible = match fault {
        // A new cluster would wait for its names.
        Fault::Dns => cluster.has_bootstrapped.get(),
        Fault::ClockJump | Fault::WrongClockAtStart => !cluster.are_clocks_right.get(),
        Fault::SiteLink => {
            [true, false].iter().all(|site| targets.iter().any(|it| second.contains(it) == *site))
        }
        _ => true,
    };
    if !is_possible {
        return;
    }
    cluster.pairs.begin_fault(cluster, fault);
    let state = &cluster.seats[seat];
    let cut = |link| Link { is_cut: true, ..link };
    let touches = |from, to| from == seat || to == seat;
    let is_outbound = cluster.chance(0.5);
    let one_way = |from, to| seat == if is_outbound { from } else { to };
    let break_disk = |fault| {
        cluster.set_disk(seat, Disk { fault: Some(fault), ..cluster.healthy_disk(seat) });
    };
    match fault {
        Fault::Blackout | Fault::Split | Fault::PartialPartition => println!("FAULT {fault:?}"),
        _ if fault.needs().is_some() => println!("FAULT {fault:?}"),
        _ => println!("FAULT {fault:?} at {}", name(seat)),
    }
    match fault {
        Fault::Kill => crash(cluster, &[seat], Command::Kill).await,
        Fault::PowerCut => crash(cluster, &[seat], Command::PowerCut).await,
        Fault::Blackout => crash(cluster, &targets, Command::PowerCut).await,
        Fault::Restart => cluster.terminate(seat),
        Fault::Pause => pause(cluster, seat),
        Fault::Sleep => {
            pause(cluster, seat);
            state.is_asleep.set(true);
            break_links(cluster, touches, cut);
        }
        Fault::Isolate => break_links(cluster, touches, cut),
        Fault::Split => {
            let side: Seats = (0..cluster.seats.len()).filter(|_| cluster.chance(0.5)).collect();
            println!("one side is {}", names(&side));
            break_links(cluster, |from, to| side.contains(&from) != side.contains(&to), cut);
        }
        Fault::PartialPartition => {
            for _ in 0..cluster.between(1..=targets.len()) {
                let pair = [cluster.pick(&targets), cluster.pick(&targets)];
                break_links(cluster, |from, to| pair == [from, to] || pair == [to, from], cut);
            }
        }
        Fault::OneWayPartition => break_links(cluster, one_way, cut),
        Fault::Firewall => break_links(cluster, one_way, |link| Link { is_filtered: true, ..link }),
        Fault::PacketLoss => {
            let loss_percent = cluster.pick(&[2, 10, 40]);
            break_links(cluster, touches, |link| Link { loss_percent, ..link });
        }
        Fault::Congestion => {
            let jitter = cluster.world.election_timeout.as_nanos() as u64 * cluster.between(1..4);
            break_links(cluster, touches, |link| Link { jitter, bytes_per_sec: 20_000, ..link });
        }
        Fault::ResetConnections => cluster.reset_connections(seat),
        Fault::SlowDisk => {
            let sync_time = cluster.pick(&[300, 1500, 8000]) * MILLISECOND;
            cluster.set_disk(seat, Disk { sync_time, fault: None });
        }
        Fault::HungDisk => break_disk(DiskFault::Hung),
        Fault::SyncErrors => break_disk(DiskFault::SyncErrors),
        Fault::WriteErrors => break_disk(DiskFault::WriteErrors),
        Fault::FullDisk => break_disk(DiskFault::Full),
        Fault::ClockJump => {
            let error_secs = cluster.pick(&[-86_400, -60, -2, 0, 2, 60, 86_400]);
            cluster.execute(Command::WallClock(host(seat), error_secs));
        }
        Fault::WrongClockAtStart => {
            cluster.execute(Command::WallClock(host(seat), cluster.pick(&[-28_800, 28_800])));
            crash(cluster, &[seat], Command::PowerCut).await;
        }
        Fault::MoveLeader => println!("transfer: {:?}", move_leader(cluster).await),
        Fault::Defragment => {
            let done = request(seat, MAINTENANCE_TIMEOUT, async |mut client| {
                client.maintenance.defragment(DefragmentRequest {}).await.map(drop)
            });
            println!("defragmentation: {:?}", done.await);
            // Only the journal has this write, and the new files must lead to it.
            if cluster.chance(0.3) {
                let put = async |client: Client| client.put("other/alive", "yes").await;
                println!("a write: {:?}", request(seat, MAINTENANCE_TIMEOUT, put).await);
                crash(cluster, &[seat], cluster.pick(&[Command::Kill, Command::PowerCut])).await;
            }
        }
        Fault::Dns => names::inject(cluster, if is_outbound { targets } else { vec![seat] }),
        Fault::SiteLink => {
            let sites = cluster.pick(&[&[true, false][..], &[true, false], &[true], &[false]]);
            let crosses = |from, to| {
                second.contains(&from) != second.contains(&to)
                    && sites.contains(&second.contains(&from))
            };
            break_links(cluster, crosses, cut);
        }
        Fault::ObjectStore => set_store_fault_rate(cluster, cluster.pick(&[0.2, 0.6, 1.0])),
        Fault::ProxyCrash => proxies::restart(cluster),
    }
}

fn set_store_fault_rate(cluster: &Cluster, rate: f64) {
    cluster.backup.iter().for_each(|backup| backup.store.set_fault_rate(rate));
}

/// Pauses a process until [`heal`].
pub fn pause(cluster: &Cluster, seat: usize) {
    cluster.seats[seat].note_pause();
    cluster.execute(Command::Pause(host(seat), true));
}

/// Ends processes. Half of the time they return at once, and otherwise when the episode ends.
async fn crash(cluster: &Cluster, seats: &[usize], command: fn(Host) -> Command) {
    seats.iter().for_each(|seat| cluster.stop(*seat, command));
    if cluster.chance(0.5) {
        cluster.pause(1).await;
        let targets = targets(cluster);
        seats.iter().filter(|seat| targets.contains(seat)).for_each(|seat| cluster.restart(*seat));
    }
}

/// Changes the affected links until [`heal`].
pub fn break_links(
    cluster: &Cluster,
    is_affected: impl Fn(usize, usize) -> bool,
    change: impl Fn(Link) -> Link,
) {
    let (members, mut broken) = (cluster.members(), Vec::new());
    for (from, links) in cluster.world.links.iter().enumerate() {
        for (to, link) in links.iter().enumerate() {
            if from != to && is_affected(from, to) {
                cluster.set_link(from, to, Some(change(*link)));
                cluster.broken_links.borrow_mut().insert((from, to));
                let mut cut_links = cluster.cut_links.borrow_mut();
                cut_links.remove(&(from, to));
                cut_links.extend(change(*link).is_cut.then_some((from, to)));
                if members.contains(&from) && members.contains(&to) {
                    broken.push(format!("{}>{}", name(from), name(to)));
                }
            }
        }
    }
    println!("links: {}", broken.join(" "));
}

/// Transfers leadership to a random voter.
pub async fn move_leader(cluster: &Cluster) -> Result<(), String> {
    let target = cluster.pick(&cluster.voters());
    let status = request(target, MAINTENANCE_TIMEOUT, async |client| client.status().await).await?;
    let target_id = status.header.map_or(0, |header| header.member_id);
    let leader = cluster.leader().await.ok_or("no leader")?;
    request(leader, MAINTENANCE_TIMEOUT, async |mut client| {
        client.maintenance.move_leader(MoveLeaderRequest { target_id }).await.map(drop)
    })
    .await
}

/// Ends all faults except wrong clocks, and starts the members that are down.
pub fn heal(cluster: &Cluster) {
    println!("HEAL");
    // The faults may have kept the change of an abandoned command in the log, uncommitted.
    if let Some((began, abandoned)) =
        cluster.pairs.end_faults().zip(cluster.memory.abandoned_at.get())
        && abandoned + crate::requests::REQUEST_TIMEOUT > began
    {
        cluster.memory.released_at.set(Some(std::time::Instant::now()));
    }
    set_store_fault_rate(cluster, 0.0);
    names::publish(cluster);
    cluster.cut_links.take();
    for (from, to) in cluster.broken_links.take() {
        cluster.set_link(from, to, None);
    }
    for (seat, state) in cluster.seats.iter().enumerate() {
        if state.disk.get() != cluster.healthy_disk(seat) {
            cluster.set_disk(seat, cluster.healthy_disk(seat));
        }
        if state.is_asleep.replace(false) {
            cluster.execute(Command::Wake(host(seat)));
        }
        if state.is_paused.replace(false) {
            cluster.execute(Command::Pause(host(seat), false));
        }
    }
    targets(cluster).into_iter().for_each(|seat| cluster.restart(seat));
}
