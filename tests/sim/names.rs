//! The faults of DNS. A record matters only to a new connection, so each fault also ends some
//! connections.

use crate::cluster::{Cluster, host, name};
use crate::operations::Operation;
use crate::world::Feature;
use rusd_sim::protocol::{Command, Edns, Host, Link, NAME_SERVERS, Names};

/// No process runs there, and all packets to it are dropped.
const SILENT_HOST: Host = 200;
/// No process runs there, so it refuses connections.
const EMPTY_HOST: Host = 201;
/// Names must resolve with each of them.
pub const EDNS_HABITS: [Edns; 4] = [Edns::Ignored, Edns::Dropped, Edns::Rejected, Edns::Required];

#[derive(Clone, Copy, Debug, PartialEq)]
enum NameFault {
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
    // 0.5.0 sends EDNS in every query.
    let meets_former = cluster.world.has(Feature::PreviousRelease)
        || cluster.world.steps.contains(&Some(Operation::RollBack));
    let edns =
        cluster.pick(if meets_former { &[Edns::Ignored, Edns::Required] } else { &EDNS_HABITS });
    Names { records, edns, silent_servers: 0 }
}

/// Sets the right records.
pub fn publish(cluster: &Cluster) {
    cluster.is_dns_broken.set(false);
    cluster.execute(Command::Names(with_records(cluster, |seat| vec![host(seat)])));
}

/// Breaks DNS until [`publish`], and makes these members dial again.
pub fn inject(cluster: &Cluster, affected: Vec<usize>) {
    use NameFault::*;
    let faults =
        [Swapped, Swapped, Stale, Silent, Slow, DroppingAddress, ExtraAddress, ExtraAddress];
    let fault = cluster.pick(&faults);
    // With the others, the right address is among the answers, so they may last for ever.
    cluster.is_dns_broken.update(|is| is || matches!(fault, Swapped | Stale | Silent));
    let members = cluster.members();
    let next = |seat| host(*members.iter().find(|other| **other > seat).unwrap_or(&members[0]));
    for seat in 0..cluster.seats.len() {
        let dropping = Link { is_cut: true, ..Link::default() };
        cluster.execute(Command::Link(host(seat), SILENT_HOST, dropping));
    }
    let right = with_records(cluster, |seat| vec![host(seat)]);
    let gone = cluster.pick(&[SILENT_HOST, EMPTY_HOST]);
    println!("DNS: {fault:?}");
    cluster.execute(Command::Names(match fault {
        Swapped => with_records(cluster, |seat| vec![next(seat)]),
        Stale => with_records(cluster, |_| vec![gone]),
        Silent => Names { silent_servers: NAME_SERVERS.len(), ..right },
        Slow => Names { silent_servers: 1, ..right },
        DroppingAddress => with_records(cluster, |seat| vec![SILENT_HOST, host(seat)]),
        ExtraAddress => with_records(cluster, |seat| vec![next(seat), host(seat)]),
    }));
    for seat in affected {
        if cluster.chance(0.5) {
            cluster.reset_connections(seat);
        } else {
            cluster.stop(seat, Command::Kill);
            cluster.restart(seat);
        }
    }
}
