//! Episodes in which DNS fails. A record matters only to a new connection, so each episode also
//! ends some connections.

use crate::checks;
use crate::cluster::{Cluster, host, name};
use rusd_sim::protocol::{Command, Host, Link, NAME_SERVERS, Names};

/// No process runs there, and all packets to it are dropped.
const SILENT_HOST: Host = 200;
/// No process runs there, so it refuses connections.
const EMPTY_HOST: Host = 201;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum NameFault {
    /// Each name leads to another member.
    Swapped,
    /// The names lead to addresses that no member has any more.
    Stale,
    /// No name server responds.
    Silent,
    /// The first name server is silent, so each lookup takes five seconds.
    Slow,
    /// Each name has an address that drops packets, before the right one.
    DroppingAddress,
    /// Each name has another member's address, before the right one.
    ExtraAddress,
}

pub fn host_name(seat: usize) -> String {
    format!("{}.test", name(seat))
}

fn with_records(cluster: &Cluster, hosts: impl Fn(usize) -> Vec<Host>) -> Names {
    let records = (0..cluster.seats.len()).map(|seat| (host_name(seat), hosts(seat))).collect();
    Names { records, silent_servers: 0 }
}

/// Sets the right records.
pub fn publish(cluster: &Cluster) {
    for seat in 0..cluster.seats.len() {
        let dropping = Link { is_cut: true, ..Link::default() };
        cluster.execute(Command::Link(host(seat), SILENT_HOST, dropping));
    }
    cluster.execute(Command::Names(with_records(cluster, |seat| vec![host(seat)])));
}

pub async fn episode(cluster: &Cluster) {
    use NameFault::*;
    let faults = [Swapped, Swapped, Stale, Silent, Slow, DroppingAddress, ExtraAddress];
    episode_of(cluster, cluster.pick(&faults)).await;
}

pub async fn episode_of(cluster: &Cluster, fault: NameFault) {
    use NameFault::*;
    checks::recovery(cluster).await;
    let members = cluster.members();
    let next = |seat| host(*members.iter().find(|other| **other > seat).unwrap_or(&members[0]));
    let right = with_records(cluster, |seat| vec![host(seat)]);
    let gone = cluster.pick(&[SILENT_HOST, EMPTY_HOST]);
    println!("FAULT DNS {fault:?}");
    cluster.execute(Command::Names(match fault {
        Swapped => with_records(cluster, |seat| vec![next(seat)]),
        Stale => with_records(cluster, |_| vec![gone]),
        Silent => Names { silent_servers: NAME_SERVERS.len(), ..right },
        Slow => Names { silent_servers: 1, ..right },
        DroppingAddress => with_records(cluster, |seat| vec![SILENT_HOST, host(seat)]),
        ExtraAddress => with_records(cluster, |seat| vec![next(seat), host(seat)]),
    }));
    let affected = if cluster.chance(0.5) { members.clone() } else { vec![cluster.victim().await] };
    for seat in affected {
        if cluster.chance(0.5) {
            cluster.execute(Command::ResetConnections(host(seat)));
        } else {
            cluster.stop(seat, Command::Kill);
            cluster.restart(seat);
        }
    }
    cluster.pause(12).await;
    // The right address is among the answers, so these may last for ever. But the previous release
    // does not try the next address after a failed TLS handshake.
    let has_former_tls = cluster.world.has_former_members && cluster.world.tokens.is_some();
    if matches!(fault, Slow | DroppingAddress) || (matches!(fault, ExtraAddress) && !has_former_tls)
    {
        checks::recovery(cluster).await;
    }
    println!("HEAL DNS");
    publish(cluster);
    checks::recovery(cluster).await;
}
