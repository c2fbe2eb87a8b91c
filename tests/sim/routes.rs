//! While the voters are healthy, every kind of client is served, whatever the standbys do.

use crate::balancer::{Balancer, Failure, Kind};
use crate::cluster::{Cluster, client_url, name, names};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, until_ok};
use crate::world::Feature;
use crate::{leases, proxies, security};
use futures::future::join_all;
use prost::Message;
use rusd::pb::etcdserverpb as pb;
use rusd_sim::protocol::{Command, Link};
use rusd_testkit::client::channel_over;
use rusd_testkit::linearizability::json::Json;
use rusd_testkit::linearizability::perform::Store;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const KEY: &str = "other/routed";

/// Gives the standbys a fault that lasts until [`heal_standbys`], in most runs.
pub fn disturb_standbys(cluster: &Cluster) {
    let (standbys, voters) = (cluster.some_of(&cluster.standbys(), 0.8), cluster.voters());
    // A client cannot rely on a standby of the previous release, so it lists only the voters.
    let listed = if cluster.has_former_members() { voters.clone() } else { cluster.members() };
    proxies::restart_for(cluster, &listed);
    if !standbys.is_empty() {
        // The token of a standby that is behind names its time, as a signed token does.
        cluster.correct_clocks();
    }
    match cluster.between(0..4) {
        _ if standbys.is_empty() => {}
        0 => cluster.sever(&standbys, &voters),
        1 => {
            println!("FAULT the standbys {} are killed", names(&standbys));
            standbys.iter().for_each(|seat| cluster.stop(*seat, Command::Kill));
        }
        2 => {
            println!("FAULT the standbys {} fall behind", names(&standbys));
            let narrow = |link| Link { bytes_per_sec: 300, ..link };
            crate::faults::break_links(cluster, |_, to| standbys.contains(&to), narrow);
        }
        _ => {}
    }
}

pub fn heal_standbys(cluster: &Cluster) {
    cluster.join_up();
    crate::faults::heal(cluster);
}

/// Each client connects, waits for `start`, and must then succeed in every call until `end`.
pub async fn check(cluster: &Cluster, start: Instant, end: Instant) {
    let world = &cluster.world;
    let login = world.has(Feature::Users).then_some(security::APP);
    let has_both_sites = !cluster.standbys().is_empty() && !cluster.has_former_members();
    let routes = [
        (has_both_sites, "both sites", cluster.members()),
        (world.has(Feature::Proxy), "the proxy", vec![proxies::PROXY]),
        (world.has(Feature::Gateway), "the gateway", vec![proxies::GATEWAY]),
    ];
    let grant = pb::LeaseGrantRequest { id: 0, ttl: 100_000 };
    let lease = until_ok(cluster, async |mut client| client.lease.lease_grant(grant).await).await;
    let id = lease.get_ref().id;
    let clients = routes.into_iter().filter(|route| route.0).map(async |(_, route, seats)| {
        let balancer = Balancer::new(seats, login);
        let calls = async {
            tokio::time::sleep_until(start.into()).await;
            while Instant::now() < end {
                match timeout(REQUEST_TIMEOUT * 2, call_each(&balancer, id)).await {
                    Ok(Ok(())) => {}
                    Ok(Err((method, Failure::Error(seat, _, error)))) => cluster.violation(
                        format!("{method} fails through {route}: {}: {error}", name(seat)),
                    ),
                    Ok(Err((method, Failure::Silence(seat)))) => cluster
                        .violation(format!("{method} through {route} is lost at {}", name(seat))),
                    Err(_) => cluster.violation(format!("calls through {route} do not end")),
                }
                sleep(RETRY_DELAY * 3).await;
            }
            println!("a client of {route} is served");
        };
        tokio::select! {
            () = calls => {}
            () = balancer.maintain() => {}
        }
    });
    tokio::join!(join_all(clients), call_json(cluster, start));
    while leases::revoke(cluster, id, REQUEST_TIMEOUT).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
}

async fn call_each(balancer: &Balancer, id: i64) -> Result<(), (&'static str, Failure)> {
    let put = pb::PutRequest { key: KEY.into(), ..Default::default() };
    let range = pb::RangeRequest { key: KEY.into(), ..Default::default() };
    let (renewal, renew) = (pb::LeaseKeepAliveRequest { id }, "Lease/LeaseKeepAlive");
    balancer.call(Kind::Write, "KV/Put", &put).await.map_err(|error| ("a put", error))?;
    balancer.call(Kind::Read, "KV/Range", &range).await.map_err(|error| ("a read", error))?;
    let renewed = balancer.call(Kind::Stream, renew, &renewal).await;
    let renewed = pb::LeaseKeepAliveResponse::decode(renewed.map_err(|it| ("a renewal", it))?);
    assert!(renewed.is_ok_and(|response| response.ttl > 0), "a live lease is called expired");
    Ok(())
}

async fn call_json(cluster: &Cluster, start: Instant) {
    if !cluster.world.has(Feature::Json) {
        return;
    }
    tokio::time::sleep_until(start.into()).await;
    let url = client_url(cluster.pick(&cluster.voters()));
    let channel = channel_over(security::anonymous_dialer(), &url, Duration::from_secs(30));
    let mut json = Json { channel: channel.clone(), token: Default::default() };
    if cluster.world.has(Feature::Users) {
        json.token.log_in(channel, security::APP).await;
    }
    if let Err(status) = json.put(pb::PutRequest { key: KEY.into(), ..Default::default() }).await {
        cluster.violation(format!("a put fails through JSON: {status}"));
    }
}
