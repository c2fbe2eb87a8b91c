//! While the voters are healthy, every kind of client is served, whatever the standbys do.

use crate::balancer::{Balancer, Failure, Kind};
use crate::cluster::{Cluster, client_url, name, names};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, until_ok};
use crate::world::Feature;
use crate::{leases, proxies, security};
use bytes::Bytes;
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
                if let Err(problem) = call_each(&balancer, id).await {
                    cluster.violation(format!("through {route}, {problem}"));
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

async fn call_each(balancer: &Balancer, id: i64) -> Result<(), String> {
    let put = pb::PutRequest { key: KEY.into(), ..Default::default() };
    let range = pb::RangeRequest { key: KEY.into(), ..Default::default() };
    call(balancer, Kind::Write, "KV/Put", &put).await?;
    call(balancer, Kind::Read, "KV/Range", &range).await?;
    let renewal = pb::LeaseKeepAliveRequest { id };
    let renewed = call(balancer, Kind::Stream, "Lease/LeaseKeepAlive", &renewal).await?;
    let renewed = pb::LeaseKeepAliveResponse::decode(renewed);
    assert!(renewed.is_ok_and(|response| response.ttl > 0), "a live lease is called expired");
    Ok(())
}

/// A call may begin with a login, so it gets the time of two requests.
async fn call(
    balancer: &Balancer,
    kind: Kind,
    method: &str,
    request: &impl Message,
) -> Result<Bytes, String> {
    match timeout(REQUEST_TIMEOUT * 2, balancer.call(kind, method, request)).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(Failure::Error(seat, _, error))) => {
            Err(format!("{method} fails at {}: {error}", name(seat)))
        }
        Ok(Err(Failure::Silence(seat))) => Err(format!("{method} is lost at {}", name(seat))),
        Err(_) => Err(format!("{method} does not end")),
    }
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
