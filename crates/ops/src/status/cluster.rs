//! Collects cluster state: lists the members through the endpoints, probes all of them
//! concurrently, and compares their progress and KV hashes.

use super::foreign;
use super::inspector::{Inspector, ProbeResult, Unreachable};
use super::listing::{Listing, own_urls};
use super::member::{self, Recheck};
use super::views::{self, Seen};
use futures::future::{self, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use rusd_client::pb::inspect::{ClientsRequest, ClientsResponse};
use rusd_client::pb::{self, HashKvRequest, HashKvResponse, StatusResponse};
use rusd_ctl::client::{Client, NOT_FOR_LEARNERS, method};
use rusd_ctl::exit::{NO_CONNECTION, Outcome, fail};
use rusd_gocompat::UrlParts;
use rusd_health::{CERTIFICATE_WARN_SECS, Cluster, ForeignEndpoint, Member, MemberRole, Role};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// A stale member list leads to a better one, whose members may have the best.
const LISTS_MAX: usize = 3;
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

/// Observes the incarnation that the endpoints belong to. Members of others are only its outsiders.
pub async fn inspect_cluster(inspector: &Inspector) -> Outcome<Cluster> {
    let Some(mut listing) = list(inspector).await? else {
        // Without a member list, treat each endpoint as an unnamed member.
        let unnamed = |endpoint: &String| pb::Member {
            client_ur_ls: vec![endpoint.clone()],
            ..pb::Member::default()
        };
        let members = inspector.endpoints().iter().map(unnamed).collect();
        let (mut cluster, _) =
            probe(inspector, &Listing { members, ..Listing::default() }, false).await;
        // Members that cannot serve the list, such as learners, may still know a leader.
        cluster.has_quorum |= cluster.members.iter().any(|member| member.has_leader);
        return Ok(cluster);
    };
    // The first endpoint to respond may have had a stale list, or that of another incarnation.
    let mut lists = 1;
    loop {
        match probe(inspector, &listing, true).await {
            (_, Some(better)) if lists < LISTS_MAX && !are_same(&better, &listing) => {
                listing = Listing { incarnation: listing.incarnation, ..better }
            }
            (cluster, _) => return Ok(cluster),
        }
        lists += 1;
    }
}

/// Says why each endpoint has returned no member list.
pub fn why_unlisted(cluster: &Cluster) -> String {
    let each = cluster.members.iter().map(|member| {
        let why = member.error.as_ref().or(member.complaints.first());
        let endpoint = member.endpoint.as_ref().unwrap_or(&member.name);
        format!("{endpoint}: {}", why.map_or("it is a learner, or has no quorum", |why| why))
    });
    format!("no endpoint returned the member list ({})", Vec::from_iter(each).join("; "))
}

fn are_same(one: &Listing, other: &Listing) -> bool {
    let has = |it: &pb::Member| other.members.contains(it) && other.role(it) == one.role(it);
    one.members.len() == other.members.len() && one.members.iter().all(has)
}

/// Probes the listed members and the other endpoints. Also returns the best member list that they
/// have: the linearizable one, or without a quorum the newest.
async fn probe(
    inspector: &Inspector,
    listing: &Listing,
    is_listed: bool,
) -> (Cluster, Option<Listing>) {
    let Listing { cluster_id, members, .. } = listing;
    let mut cluster = Cluster { id: *cluster_id, is_listed, ..Cluster::default() };
    let (mut seen, mut others) = look(inspector, listing, &mut cluster.notes).await;
    // The endpoint may have exited since it gave its list, as a removed member does.
    let home = views::home(seen.iter().chain(&others), *cluster_id).or(listing.incarnation);
    let is_outside = |seen: &Seen| {
        seen.described.as_ref().zip(home).is_some_and(|(own, home)| {
            Some(own.cluster_id) == *cluster_id && ![0, home].contains(&own.incarnation)
        })
    };
    // A waiting standby has this incarnation's list still, and may have the only one.
    let described = seen.iter().chain(&others).filter_map(|it| Some((it, it.described.as_ref()?)));
    let lists = described.filter(|(it, own)| {
        Some(own.cluster_id) == *cluster_id && (!is_outside(it) || views::is_waiting(own))
    });
    let lists = lists.filter_map(|(_, own)| Some((own, Listing::described(own, members)?)));
    let newest = lists.max_by_key(|(own, _)| own.applied_index);
    let pending = newest.iter().flat_map(|(own, _)| &own.members).filter(|it| it.is_pending);
    let pending = Vec::from_iter(pending.map(|it| it.id));
    let newest = newest.map(|(_, listing)| listing);
    let role = |member: &pb::Member| match listing.role(member) {
        MemberRole::Voter if pending.contains(&member.id) => MemberRole::PendingVoter,
        role => role,
    };

    let mut outside = Vec::from_iter(others.extract_if(.., |it| is_outside(it)));
    let mut left = Vec::new();
    for (member, seen) in members.iter().zip(&mut seen).filter(|(_, seen)| is_outside(seen)) {
        let nothing =
            Seen { result: Err(Unreachable::default()), described: None, is_endpoint: false };
        left.push((
            format!("{:x}", member.id),
            seen.described.as_ref().is_some_and(views::is_waiting),
        ));
        outside.push(std::mem::replace(seen, nothing));
    }
    outside.iter().for_each(|seen| add_outsider(&mut cluster, seen));

    let probes = Vec::from_iter(seen.iter().map(|seen| seen.result.as_ref().ok()));
    let are_awaited = Vec::from_iter(members.iter().map(|it| role(it).may_be_awaited()));
    let until = Instant::now() + inspector.request_timeout();
    let (rechecks, agreed, clients) = futures::join!(
        compare(&probes, &are_awaited, until, &mut cluster.notes),
        linearizable_members(&probes, *cluster_id, until),
        join_all(probes.iter().map(|probe| expiring_clients(*probe, until)))
    );
    cluster.has_quorum = agreed.is_some();
    let others_probes = others.iter().filter_map(|seen| seen.result.as_ref().ok());
    let probes = Vec::from_iter(probes.into_iter().flatten().chain(others_probes));
    let agreed_members = agreed.as_ref().map(|it| &it.members[..]);
    cluster.foreign.extend(foreign::find(&probes, *cluster_id, agreed_members));
    for (((listed, seen), recheck), clients) in members.iter().zip(&seen).zip(rechecks).zip(clients)
    {
        let mut member = member::observed(listed, is_listed.then(|| role(listed)), seen, recheck);
        member.expiring_clients = clients.unwrap_or_default();
        if let Some((_, is_waiting)) = left.iter().find(|(id, _)| *id == member.id) {
            let why = if *is_waiting { "for a promotion" } else { "for another incarnation" };
            (member.role, member.error) = (Role::Left, Some(why.into()));
        }
        cluster.members.push(member);
    }
    let silent = others.iter().filter_map(|seen| seen.result.as_ref().err());
    cluster.silent_endpoints = silent.map(|it| it.endpoint.clone()).collect();
    cluster.members.sort_by(|one, other| one.name.cmp(&other.name));
    cluster.outsiders.sort_by(|one, other| one.name.cmp(&other.name));
    recognize_canaries(&mut cluster);
    (cluster, agreed.or(newest))
}

/// Returns what was found of each listed member, and at the endpoints that belong to none.
async fn look(
    inspector: &Inspector,
    listing: &Listing,
    notes: &mut Vec<String>,
) -> (Vec<Seen>, Vec<Seen>) {
    let Listing { cluster_id, members, .. } = listing;
    let own: Vec<Vec<String>> = members.iter().map(|member| own_urls(member, members)).collect();
    let known = Vec::from_iter(own.iter().flatten().map(|url| inspector.url(url)));
    // A member's advertised URLs may not be reachable from here.
    let others = inspector.endpoints().iter().filter(|it| !known.contains(&inspector.url(it)));
    let (mut seen, mut others) = futures::join!(
        join_all(own.iter().map(|urls| Seen::at(inspector, urls))),
        join_all(others.map(|url| Seen::at(inspector, std::slice::from_ref(url))))
    );
    for ((member, urls), seen) in members.iter().zip(&own).zip(&mut seen) {
        let is_it =
            |other: &Seen| other.is(member, *cluster_id) || may_be_starting(other, member, members);
        let Some(place) = others.iter().position(is_it) else { continue };
        seen.is_endpoint = true;
        let Some(silent) = seen.result.as_ref().err().filter(|_| seen.described.is_none()) else {
            continue;
        };
        let other = others.swap_remove(place);
        if let Some(found) = other.result.as_ref().ok().filter(|_| !urls.is_empty()) {
            notes.push(format!(
                "{} is reachable at {}, but not from here at its advertised client URLs ({}): {}.",
                member.name,
                found.endpoint,
                urls.join(", "),
                silent.why
            ));
        }
        *seen = other;
    }
    (seen, others)
}

/// A starting member of release 0.5.0 does not say who it is. An open port is taken for that of the
/// member without a client URL, if that is the only such member, or the only one on that host.
fn may_be_starting(seen: &Seen, member: &pb::Member, members: &[pb::Member]) -> bool {
    let (Err(silent), None) = (&seen.result, &seen.described) else { return false };
    let host = |url: &str| {
        let url = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
        UrlParts::read(&url).ok().map(|(parts, _)| parts.host().to_owned())
    };
    let is_there =
        |it: &&pb::Member| it.peer_ur_ls.iter().any(|url| host(url) == host(&silent.endpoint));
    let is_only = |fits: &dyn Fn(&&pb::Member) -> bool| {
        members.iter().filter(fits).map(|it| it.id).eq([member.id])
    };
    silent.is_open
        && member.client_ur_ls.is_empty()
        && (is_only(&is_there) || is_only(&|it| it.client_ur_ls.is_empty()))
}

fn add_outsider(cluster: &mut Cluster, seen: &Seen) {
    let record = seen.own_record().unwrap_or_default();
    let mut member = member::observed(&record, None, seen, Recheck::default());
    if member.view.as_ref().is_some_and(|view| view.standbys.contains(&member.id)) {
        member.listed.0 = MemberRole::Standby;
    }
    // A standby that has just left may still name its former leader.
    member.has_leader &= !member.is_waiting();
    if let Some(endpoint) =
        member.endpoint.clone().filter(|_| member.is_endpoint && member.has_leader)
    {
        let why = "serves another incarnation of this cluster".into();
        cluster.foreign.push(ForeignEndpoint { endpoint, why, revision: member.revision });
    }
    // It may have responded at two URLs.
    let is_it = |it: &&mut Member| it.id == member.id && it.incarnation() == member.incarnation();
    match cluster.outsiders.iter_mut().find(is_it) {
        Some(known) => known.is_endpoint |= member.is_endpoint,
        None => cluster.outsiders.push(member),
    }
}

/// A canary publishes a name but no client URL, so it is probed only if it is among the endpoints.
/// Otherwise etcd's connections show whether it runs.
fn recognize_canaries(cluster: &mut Cluster) {
    let etcd = cluster.members.iter().filter(|member| member.program == Some("etcd"));
    let connected: Vec<Vec<String>> = etcd.map(|member| member.connected.clone()).collect();
    for member in &mut cluster.members {
        let is_connected = connected.iter().any(|peers| peers.contains(&member.id));
        // An initial member looks the same until it has reached a quorum.
        let may_be_initial =
            member.member_role().is_listed_as_voter() && !(is_connected && cluster.has_quorum);
        let is_hidden = member.role == Role::Down && member.client_urls.is_empty();
        if !is_hidden || may_be_initial || connected.is_empty() {
            continue;
        }
        member.become_canary();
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

/// Requests the (serializable) member list from all endpoints. The first response wins. Members
/// without a quorum may give none, but have their lists in their descriptions.
async fn list(inspector: &Inspector) -> Outcome<Option<Listing>> {
    let limit = inspector.request_timeout();
    let requests = inspector.endpoints().iter().map(|endpoint| async move {
        let request = async {
            let client = inspector.client(endpoint).await?;
            Listing::of(&client, false, Some(Instant::now() + limit)).await
        };
        (endpoint, timeout(limit, request).await)
    });
    let mut responses: FuturesUnordered<_> = requests.collect();
    let pages =
        inspector.endpoints().chunks(1).map(|url| timeout(limit, inspector.description(url)));
    let mut pages: FuturesUnordered<_> = pages.collect();
    let (mut refusal, mut described) = (None, None);
    loop {
        tokio::select! {
            biased;
            Some((endpoint, response)) = responses.next() => match response {
                Ok(Ok(response)) => return Ok(Some(response)),
                Ok(Err(failure)) if AUTH_ERRORS.contains(&&failure.text[..]) => {
                    refusal = Some((endpoint, failure.text))
                }
                _ => {}
            },
            Some(page) = pages.next() => {
                described = described.or_else(|| Listing::described(&page.ok()??, &[]));
            }
            else => break,
        }
    }
    match refusal {
        Some((endpoint, why)) if why == AUTH_ERRORS[0] => {
            fail(NO_CONNECTION, format!("{endpoint}: {why}; set --user=NAME or ETCDCTL_USER"))
        }
        Some((endpoint, why)) => fail(NO_CONNECTION, format!("{endpoint}: {why}")),
        None => Ok(described),
    }
}

/// Requests a linearizable member list. Skips members without a leader, where it would only time
/// out.
async fn linearizable_members(
    seen: &[Option<&ProbeResult>],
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
/// probe, and fetches its KV hash. A standby may be hours behind, at a revision that the voters
/// have compacted. So it is hashed at their revision, if it has that.
async fn compare(
    seen: &[Option<&ProbeResult>],
    are_awaited: &[bool],
    until: Instant,
    notes: &mut Vec<String>,
) -> Vec<Recheck> {
    let reachable = |seen: &Option<&ProbeResult>| {
        Some((seen.as_ref()?.client.clone()?, seen.as_ref()?.status.as_ref().ok()?.clone()))
    };
    let members: Vec<Option<(Client, StatusResponse)>> = seen.iter().map(reachable).collect();
    let responses = || members.iter().flatten().map(|(_, status)| status);
    let committed = responses().map(|status| status.raft_index).max().unwrap_or_default();
    let revision_of = |status: &StatusResponse| status.header.map(|header| header.revision);
    let revisions = members
        .iter()
        .zip(are_awaited)
        .filter_map(|(member, is_awaited)| Some((!is_awaited, revision_of(&member.as_ref()?.1)?)));
    let (_, revision) = revisions.min().unwrap_or_default();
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
        let Some((client, first)) = member else { return (Recheck::default(), None) };
        let hashing = async |status: Option<&StatusResponse>| {
            let is_due = is_hashed && status.and_then(revision_of) >= Some(revision);
            if is_due { Some(hash(client, revision, until).await) } else { None }
        };
        let (status, mut hash) = futures::join!(caught_up(client, committed), hashing(Some(first)));
        if hash.is_none() {
            hash = hashing(status.as_ref()).await;
        }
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

#[test]
fn a_starting_member_of_an_older_release_is_recognized_by_elimination_or_by_its_host() {
    let member = |id, client: &[&str]| pb::Member {
        id,
        peer_ur_ls: vec![format!("http://10.0.0.{id}:2380")],
        client_ur_ls: client.iter().map(ToString::to_string).collect(),
        ..pb::Member::default()
    };
    let members = [member(1, &["http://10.0.0.1:2379"]), member(2, &[]), member(3, &[])];
    let found = |endpoint: &str, is_open, members: &[pb::Member]| {
        let silent = Unreachable { endpoint: endpoint.into(), is_open, ..Unreachable::default() };
        let seen = Seen { result: Err(silent), described: None, is_endpoint: true };
        members.iter().find(|it| may_be_starting(&seen, it, members)).map(|it| it.id)
    };
    assert_eq!(found("10.0.0.3:2379", true, &members), Some(3));
    assert_eq!(found("10.0.0.3:2379", false, &members), None);
    assert_eq!(found("http://other:2379", true, &members), None);
    assert_eq!(found("http://other:2379", true, &members[..2]), Some(2));
}
