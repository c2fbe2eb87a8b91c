//! A renewal of the members' certificates causes no outage, and service returns once expired ones
//! are replaced.

use super::{Actor, Phase};
use crate::checks::{self, REQUEST_TIMEOUT, RETRY_DELAY};
use crate::cluster::{Cluster, host, name, request};
use crate::security::{LONG_VALIDITY, issue_for};
use rusd_sim::protocol::Command;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

pub const ACTOR: Actor = Actor {
    name: "certificates",
    phase: Phase::Afterwards,
    share: 0.4,
    prepare: |world| world.tokens.is_some(),
    run: |cluster| Box::pin(run(cluster)),
};

const SHORT_VALIDITY: Duration = Duration::from_secs(15);

async fn run(cluster: &Cluster) {
    let members = cluster.members();
    // On a wrong clock, a short certificate would have expired at once.
    members.iter().for_each(|seat| cluster.execute(Command::WallClock(host(*seat), 0)));
    let expiry = Instant::now() + SHORT_VALIDITY + Duration::from_secs(2);
    members.iter().for_each(|seat| issue_for(*seat, SHORT_VALIDITY).install());
    // The members must be using the short certificates, on all sides.
    reconnect(cluster);
    if cluster.chance(0.5) {
        tokio::select! {
            () = renew(cluster, expiry) => println!("the certificates were renewed in time"),
            () = keep_connecting(cluster) => {}
        }
        reconnect(cluster);
    } else {
        sleep_until(expiry).await;
        println!("the certificates have expired");
        reconnect(cluster);
        if cluster.chance(0.5) {
            let seat = cluster.pick(&members);
            cluster.stop(seat, Command::Kill);
            cluster.restart(seat);
        }
        sleep(cluster.between(Duration::ZERO..Duration::from_secs(40))).await;
        if checks::write(members[0]).await.is_ok() {
            cluster.violation("a client has connected although the certificate has expired");
        }
        members.iter().for_each(|seat| issue_for(*seat, LONG_VALIDITY).install());
    }
    checks::recovery(cluster).await;
}

/// Replaces each key some time before its certificate. Returns once the old ones have expired.
async fn renew(cluster: &Cluster, expiry: Instant) {
    for seat in cluster.members() {
        let pair = issue_for(seat, LONG_VALIDITY);
        sleep(cluster.between(Duration::ZERO..RETRY_DELAY * 3)).await;
        pair.install_key();
        sleep(cluster.between(Duration::ZERO..RETRY_DELAY * 3)).await;
        pair.install();
    }
    sleep_until(expiry).await;
}

/// Each member must accept new connections all the time. It never returns.
async fn keep_connecting(cluster: &Cluster) {
    loop {
        let seat = cluster.pick(&cluster.members());
        if let Err(error) =
            request(seat, REQUEST_TIMEOUT, async |client| client.status().await).await
        {
            cluster.violation(format!("{} fails during a renewal: {error}", name(seat)));
        }
        sleep(RETRY_DELAY).await;
    }
}

fn reconnect(cluster: &Cluster) {
    cluster
        .members()
        .into_iter()
        .for_each(|seat| cluster.execute(Command::ResetConnections(host(seat))));
}
