//! `rusd grpc-proxy` and `rusd gateway`, each on a host of its own.

use crate::cluster::{Cluster, client_urls, host};
use crate::security;
use crate::world::Feature;
use rusd_sim::protocol::{Command, Machine, address};

/// No world has so many seats.
pub const PROXY: usize = 60;
pub const GATEWAY: usize = 61;
pub const SEATS: [usize; 2] = [PROXY, GATEWAY];

/// Starts the world's proxies anew, in front of every seat that may ever have a member.
pub fn restart(cluster: &Cluster) {
    restart_for(cluster, &Vec::from_iter(0..cluster.seats.len()));
}

/// The same in front of these seats.
pub fn restart_for(cluster: &Cluster, seats: &[usize]) {
    let proxies = [
        (Feature::Proxy, PROXY, "grpc-proxy", security::proxy_flags()),
        (Feature::Gateway, GATEWAY, "gateway", Vec::new()),
    ];
    for (_, seat, command, flags) in proxies.into_iter().filter(|it| cluster.world.has(it.0)) {
        let listen = format!("--listen-addr={}:2379", address(host(seat)));
        let endpoints = format!("--endpoints={}", client_urls(seats));
        let words = [vec![command.into(), "start".into(), listen, endpoints], flags].concat();
        cluster.pairs.note_usage(&words);
        cluster.execute(Command::Kill(host(seat)));
        cluster.execute(Command::Start(host(seat), Machine::default(), words));
    }
}
