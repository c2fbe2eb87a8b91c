//! The faults. An episode injects a few of them, and then heals all at once.

use crate::cluster::{Cluster, Seats, host, name, names, request};
use rusd::pb::etcdserverpb::{DefragmentRequest, MoveLeaderRequest};
use rusd_sim::protocol::{Command, Disk, DiskFault, Host, Link, MILLISECOND};
use std::time::Duration;

/// How long an operator waits for a maintenance request before the episode goes on.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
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
    Disk(DiskFault),
    ClockJump,
    /// A host boots with its clock hours off.
    WrongClockAtStart,
    MoveLeader,
    Defragment,
}

pub const FAULTS: &[Fault] = &[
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
    Fault::Disk(DiskFault::Hung),
    Fault::Disk(DiskFault::SyncErrors),
    Fault::Disk(DiskFault::WriteErrors),
    Fault::Disk(DiskFault::Full),
    Fault::ClockJump,
    Fault::WrongClockAtStart,
    Fault::MoveLeader,
    Fault::Defragment,
];

pub async fn inject(cluster: &Cluster, fault: Fault) {
    let seat = cluster.victim().await;
    let state = &cluster.seats[seat];
    let cut = |link| Link { is_cut: true, ..link };
    let touches = |from, to| from == seat || to == seat;
    let is_outbound = cluster.chance(0.5);
    let one_way = |from, to| seat == if is_outbound { from } else { to };
    match fault {
        Fault::Blackout | Fault::Split | Fault::PartialPartition => println!("FAULT {fault:?}"),
        _ => println!("FAULT {fault:?} at {}", name(seat)),
    }
    match fault {
        Fault::Kill => crash(cluster, &[seat], Command::Kill).await,
        Fault::PowerCut => crash(cluster, &[seat], Command::PowerCut).await,
        Fault::Blackout => crash(cluster, &cluster.members(), Command::PowerCut).await,
        Fault::Restart => {
            state.may_exit.set(true);
            cluster.execute(Command::Signal(host(seat), libc::SIGTERM));
        }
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
            for _ in 0..cluster.between(1..=cluster.members().len()) {
                let pair = [cluster.pick(&cluster.members()), cluster.pick(&cluster.members())];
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
        Fault::ResetConnections => cluster.execute(Command::ResetConnections(host(seat))),
        Fault::SlowDisk => {
            let sync_time = cluster.pick(&[300, 1500, 8000]) * MILLISECOND;
            cluster.set_disk(seat, Disk { sync_time, fault: None });
        }
        Fault::Disk(fault) => {
            cluster.set_disk(seat, Disk { fault: Some(fault), ..cluster.healthy_disk(seat) });
        }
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
        }
    }
}

/// Pauses a process until [`heal`].
pub fn pause(cluster: &Cluster, seat: usize) {
    cluster.seats[seat].is_paused.set(true);
    cluster.execute(Command::Pause(host(seat), true));
}

/// Ends processes. Half of the time they return at once, and otherwise when the episode ends.
async fn crash(cluster: &Cluster, seats: &[usize], command: fn(Host) -> Command) {
    seats.iter().for_each(|seat| cluster.stop(*seat, command));
    if cluster.chance(0.5) {
        cluster.pause(1).await;
        let members = cluster.members();
        seats.iter().filter(|seat| members.contains(seat)).for_each(|seat| cluster.restart(*seat));
    }
}

/// Changes the affected links until [`heal`].
pub fn break_links(
    cluster: &Cluster,
    is_affected: impl Fn(usize, usize) -> bool,
    change: impl Fn(Link) -> Link,
) {
    let mut broken = Vec::new();
    for (from, links) in cluster.world.links.iter().enumerate() {
        for (to, link) in links.iter().enumerate() {
            if from != to && is_affected(from, to) {
                cluster.execute(Command::Link(host(from), host(to), change(*link)));
                cluster.broken_links.borrow_mut().insert((from, to));
                let mut cut_links = cluster.cut_links.borrow_mut();
                cut_links.remove(&(from, to));
                cut_links.extend(change(*link).is_cut.then_some((from, to)));
                broken.push(format!("{}>{}", name(from), name(to)));
            }
        }
    }
    println!("links: {}", broken.join(" "));
}

/// Transfers leadership to a random member.
pub async fn move_leader(cluster: &Cluster) -> Result<(), String> {
    let target = cluster.pick(&cluster.members());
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
    cluster.cut_links.take();
    for (from, to) in cluster.broken_links.take() {
        cluster.execute(Command::Link(host(from), host(to), cluster.world.links[from][to]));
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
    cluster.members().into_iter().for_each(|seat| cluster.restart(seat));
}
