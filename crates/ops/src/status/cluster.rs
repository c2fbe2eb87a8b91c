//! Collects cluster state: lists the members through the endpoints, probes all of them
//! concurrently, and compares their progress and KV hashes.

use super::foreign;
use super::inspector::{Inspector, ProbeResult, Unreachable};
use super::listing::{Listing, own_urls};
use super::member::{self, Recheck};
use futures::future::{self, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use rusd_client::pb::inspect::{ClientsRequest, ClientsResponse};
use rusd_client::pb::{self, HashKvRequest, HashKvResponse, StatusResponse};
use rusd_ctl::client::{Client, NOT_FOR_LEARNERS, method};
use rusd_ctl::exit::{NO_CONNECTION, Outcome, fail};
use rusd_health::{CERTIFICATE_WARN_SECS, Cluster, Role};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// A healthy member applies committed entries within this time, even under load.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// HashKV scans the whole history, which would slow down members with a larger database.
const MAX_HASHED_BYTES: i64 = 256 << 20;
/// Errors for failed authentication or authorization.
const AUTH_ERRORS: [&str; 4] = [
    "etcdserver: user name is empty",
    "etcdserver: authentication failed, invalid user ID or password",
    "etcdserver: invalid auth token",
    "etcdserver: permission denied",
];

pub async fn inspect_cluster(inspector: &Inspector) -> Outcome<Cluster> {
    let listed = list(inspector).await?;
    let is_listed = listed.is_some();
    // Without a member list, treat each endpoint as an unnamed member.
    let mut listing = listed.unwrap_or_else(|| {
        let unnamed = |endpoint: &String| pb::Member {
            client_ur_ls: vec![endpoint.clone()],
            ..pb::Member::default()
        };
        Listing {
            members: inspector.endpoints().iter().map(unnamed).collect(),
            ..Listing::default()
        }
    });
    let (mut cluster, agreed) = probe(inspector, listing.cluster_id, &listing.members).await;
    // The first endpoint to respond may have had a stale member list.
    if let Some(agreed) = agreed.filter(|agreed| is_listed && *agreed != listing) {
        listing = agreed;
        (cluster, _) = probe(inspector, listing.cluster_id, &listing.members).await;
    }
    for member in &mut cluster.members {
        member.is_standby |= listing.standbys.iter().any(|id| format!("{id:x}") == member.id);
    }
    cluster.is_listed = is_listed;
    // Members that cannot serve the list, such as learners, may still know a leader.
    cluster.has_quorum |= !is_listed && cluster.members.iter().any(|member| member.has_leader);
    Ok(cluster)
}

/// Probes `members`. Also returns the linearizable member list, if there is a quorum.
async fn probe(
    inspector: &Inspector,
    cluster_id: Option<u64>,
    members: &[pb::Member],
) -> (Cluster, Option<Listing>) {
    let own: Vec<Vec<String>> = members.iter().map(|member| own_urls(member, members)).collect();
    let urls = own.concat();
    let inspected = join_all(own.iter().map(|urls| inspector.inspect(urls)));
    let (inspected, mut others) = futures::join!(inspected, inspector.inspect_others(&urls));
    let mut cluster = Cluster::default();
    let mut seen: Vec<Result<ProbeResult, Unreachable>> = Vec::new();
    for (member, result) in members.iter().zip(inspected) {
        let is_it = |other: &ProbeResult| {
            other.id() == Some(member.id)
                && other.cluster_id().is_none_or(|id| Some(id) == cluster_id)
        };
        let place = others.iter().position(|other| result.is_err() && is_it(other));
        seen.push(match (place, result) {
            (Some(place), _) if member.client_ur_ls.is_empty() => Ok(others.swap_remove(place)),
            (Some(place), Err(silent)) => {
                let other = others.swap_remove(place);
                cluster.notes.push(format!(
                    "{} is reachable at {}, but not from here at its advertised client URLs \
                         ({}): {}.",
                    member.name,
                    other.endpoint,
                    own_urls(member, members).join(", "),
                    silent.why
                ));
                Ok(other)
            }
            (_, result) => result,
        });
    }
    let until = Instant::now() + inspector.request_timeout();
    let (rechecks, agreed, clients) = futures::join!(
        compare(&seen, until, &mut cluster.notes),
        linearizable_members(&seen, cluster_id, until),
        join_all(seen.iter().map(|seen| expiring_clients(seen.as_ref().ok(), until)))
    );
    cluster.has_quorum = agreed.is_some();
    let probes: Vec<&ProbeResult> = seen.iter().flatten().chain(&others).collect();
    cluster.foreign = foreign::find(&probes, cluster_id, agreed.as_ref().map(|it| &it.members[..]));
    cluster.members = members
        .iter()
        .zip(&seen)
        .zip(rechecks)
        .map(|((member, seen), rechecks)| member::observed(member, seen, rechecks))
        .collect();
    for (member, clients) in cluster.members.iter_mut().zip(clients) {
        member.expiring_clients = clients.unwrap_or_default();
    }
    cluster.members.sort_by(|one, other| one.name.cmp(&other.name));
    recognize_canaries(&mut cluster);
    (cluster, agreed)
}

/// A canary publishes a name but no client URL, so it is probed only if it is among the endpoints.
/// Otherwise etcd's connections show whether it runs.
fn recognize_canaries(cluster: &mut Cluster) {
    let etcd = cluster.members.iter().filter(|member| member.program == Some("etcd"));
    let connected: Vec<Vec<String>> = etcd.map(|member| member.connected.clone()).collect();
    for member in &mut cluster.members {
        let is_connected = connected.iter().any(|peers| peers.contains(&member.id));
        // An initial member looks the same until it has reached a quorum.
        let may_be_initial = member.is_voter && !(is_connected && cluster.has_quorum);
        let is_hidden = member.role == Role::Down && member.client_urls.is_empty();
        if !is_hidden || may_be_initial || connected.is_empty() {
            continue;
        }
        member.is_canary = true;
        member.program = Some("rusd");
        member.error = (!is_connected).then(|| "no etcd member is connected to this canary".into());
        if is_connected {
            member.role = Role::Learner;
            cluster.notes.push(format!(
                "Canary {} was not checked. For its verdict, add its client URL to --endpoints.",
                member.name
            ));
        }
    }
}

/// Requests the (serializable) member list from all endpoints. The first response wins.
async fn list(inspector: &Inspector) -> Outcome<Option<Listing>> {
    let limit = inspector.request_timeout();
    let requests = inspector.endpoints().iter().map(|endpoint| async move {
        let request = async {
            let client = inspector.client(endpoint).await?;
            Listing::of(&client, false, Some(Instant::now() + limit)).await
        };
        timeout(limit, request).await
    });
    let mut responses: FuturesUnordered<_> = requests.collect();
    let mut error = None;
    while let Some(response) = responses.next().await {
        match response {
            Ok(Ok(response)) => return Ok(Some(response)),
            Ok(Err(failure)) if AUTH_ERRORS.contains(&&failure.text[..]) => {
                error = Some(failure.text)
            }
            _ => {}
        }
    }
    match error {
        Some(why) if why == AUTH_ERRORS[0] => {
            fail(NO_CONNECTION, format!("{why}; set --user=NAME or ETCDCTL_USER"))
        }
        Some(why) => fail(NO_CONNECTION, why),
        None => Ok(None),
    }
}

/// Requests a linearizable member list. Skips members without a leader, where it would only time
/// out.
async fn linearizable_members(
    seen: &[Result<ProbeResult, Unreachable>],
    cluster_id: Option<u64>,
    until: Instant,
) -> Option<Listing> {
    let with_leader = seen
        .iter()
        .flatten()
        .filter(|seen| cluster_id.is_none() || seen.cluster_id() == cluster_id)
        .filter(|seen| seen.status.as_ref().is_ok_and(|status| status.leader != 0));
    let requests = with_leader.filter_map(|seen| seen.client.as_ref()).map(|client| async move {
        timeout_at(until, Listing::of(client, true, Some(until))).await.ok()?.ok()
    });
    let responses: FuturesUnordered<_> = requests.collect();
    Box::pin(responses.filter_map(future::ready)).next().await
}

/// Queries each reachable member again, once it should have applied what was committed at the first
/// probe, and fetches its KV hash.
async fn compare(
    seen: &[Result<ProbeResult, Unreachable>],
    until: Instant,
    notes: &mut Vec<String>,
) -> Vec<Recheck> {
    let reachable = |seen: &Result<ProbeResult, Unreachable>| {
        let seen = seen.as_ref().ok()?;
        Some((seen.client.clone()?, seen.status.as_ref().ok()?.clone()))
    };
    let members: Vec<Option<(Client, StatusResponse)>> = seen.iter().map(reachable).collect();
    let responses = || members.iter().flatten().map(|(_, status)| status);
    let committed = responses().map(|status| status.raft_index).max().unwrap_or_default();
    let revision = responses()
        .filter_map(|status| status.header)
        .map(|header| header.revision)
        .min()
        .unwrap_or_default();
    let size = responses().map(|status| status.db_size_in_use).max().unwrap_or_default();
    let is_hashed = responses().count() > 1 && revision > 0 && size <= MAX_HASHED_BYTES;
    if responses().count() > 1 && size > MAX_HASHED_BYTES {
        notes.push(
            "KV hashes not compared: the database is too large. Run: rusd ctl endpoint hashkv \
             --cluster"
                .into(),
        );
    }
    let requests = members.iter().map(|member| async move {
        let Some((client, _)) = member else { return (Recheck::default(), None) };
        let hashing =
            async { if is_hashed { Some(hash(client, revision, until).await) } else { None } };
        let (status, hash) = futures::join!(caught_up(client, committed), hashing);
        let (hash, error) = match hash {
            Some(Ok(hash)) => (Some(hash), None),
            Some(Err(why)) => (None, Some(why)),
            None => (None, None),
        };
        (Recheck { status, hash, committed }, error)
    });
    let (rechecks, errors): (Vec<Recheck>, Vec<Option<String>>) =
        join_all(requests).await.into_iter().unzip();
    // Learners never serve HashKV.
    if let Some(why) = errors.into_iter().flatten().find(|why| why != NOT_FOR_LEARNERS) {
        notes.push(format!("KV hashes not compared on all members: {why}."));
    }
    rechecks
}

/// Names a member's clients whose certificates are due for renewal. Only root may know them.
async fn expiring_clients(seen: Option<&ProbeResult>, until: Instant) -> Option<Vec<String>> {
    let left = seen?.page.metric("rusd_client_certificate_expiry_seconds")?;
    let client = seen?.client.as_ref().filter(|_| left < CERTIFICATE_WARN_SECS as f64)?;
    let response: ClientsResponse =
        client.call(method::CLIENTS, ClientsRequest::default(), Some(until)).await.ok()?;
    let certificates = response.expiring_certificates.iter();
    Some(certificates.map(|one| format!("{} at {}", one.subject, one.host)).collect())
}

async fn hash(client: &Client, revision: i64, until: Instant) -> Result<HashKvResponse, String> {
    client
        .call(method::HASH_KV, HashKvRequest { revision }, Some(until))
        .await
        .map_err(|failure| failure.reason())
}

/// Polls a member until it has applied `committed` or `CATCH_UP_TIMEOUT` has passed.
async fn caught_up(client: &Client, committed: u64) -> Option<StatusResponse> {
    let until = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        let status = client.status(Some(until + POLL_INTERVAL)).await.ok()?;
        if status.raft_applied_index >= committed || Instant::now() >= until {
            return Some(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}
