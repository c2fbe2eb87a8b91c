//! A renewal of the members' certificates causes no outage, and service returns once expired ones
//! are replaced.

use super::stays_quiet;
use crate::cluster::{Cluster, name};
use crate::episodes::{Demand, beside};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, connect, request_over};
use crate::security::{LONG_VALIDITY, issue_for};
use crate::world::Feature;
use rusd_sim::protocol::Command;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const SHORT_VALIDITY: Duration = Duration::from_secs(6);

pub async fn run(cluster: &Cluster) {
    assert!(cluster.world.has(Feature::Users), "a world without TLS does not draw it");
    let members = cluster.members();
    // On a wrong clock, a short certificate would have expired at once.
    cluster.correct_clocks();
    let expiry = Instant::now() + SHORT_VALIDITY + Duration::from_secs(2);
    members.iter().for_each(|seat| issue_for(*seat, SHORT_VALIDITY).install());
    // The members must be using the short certificates, on all sides.
    reconnect(cluster);
    if !stays_quiet(cluster, 0.6) {
        beside(cluster, Demand::Nothing, renew(cluster, expiry, false)).await;
    } else if cluster.chance(0.5) {
        tokio::select! {
            () = renew(cluster, expiry, true) => println!("the certificates were renewed in time"),
            () = keep_connecting(cluster) => {}
        }
    } else {
        sleep_until(expiry).await;
        println!("FAULT the certificates have expired");
        reconnect(cluster);
        if cluster.chance(0.5) {
            let seat = cluster.pick(&members);
            cluster.stop(seat, Command::Kill);
            cluster.restart(seat);
        }
        cluster.pause(20).await;
        if dial(members[0]).await.is_ok() {
            cluster.violation("a client has connected although the certificate has expired");
        }
        return members.iter().for_each(|seat| issue_for(*seat, LONG_VALIDITY).install());
    }
    reconnect(cluster);
}

async fn dial(seat: usize) -> Result<(), String> {
    let status = async |client: rusd_testkit::client::Client| client.status().await.map(drop);
    request_over(connect(seat, REQUEST_TIMEOUT), REQUEST_TIMEOUT, status).await
}

/// Returns once the old certificates have expired. A running member survives a key that is replaced
/// before its certificate, but no member can start then.
async fn renew(cluster: &Cluster, expiry: Instant, is_key_first: bool) {
    for seat in cluster.members() {
        let pair = issue_for(seat, LONG_VALIDITY);
        sleep(cluster.between(Duration::ZERO..RETRY_DELAY)).await;
        if is_key_first {
            pair.install_key();
            sleep(cluster.between(Duration::ZERO..RETRY_DELAY)).await;
        }
        pair.install();
    }
    sleep_until(expiry).await;
}

/// Each member must accept new connections all the time. It never returns.
async fn keep_connecting(cluster: &Cluster) {
    loop {
        let seat = cluster.pick(&cluster.members());
        if let Err(error) = dial(seat).await {
            cluster.violation(format!("{} fails during a renewal: {error}", name(seat)));
        }
        sleep(RETRY_DELAY).await;
    }
}

fn reconnect(cluster: &Cluster) {
    cluster.members().into_iter().for_each(|seat| cluster.reset_connections(seat));
}
