//! Compares this member with the others. It uses their peer ports, which need no login and no
//! quorum, and which rusd will use too.

use super::{CheckError, http2};
use futures::future::join_all;
use rusd_config::Config;

use rusd_identity::InitialMember;
use rusd_identity::remote::{self, RemoteCluster};
use rusd_migration::takeover::Survey;
use rusd_server::verdict::etcd::{self, PageError};
use rusd_transport::Dialer;
use serde_json::Value;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) const HASH_PATH: &str = "/members/hashkv";
/// A waiting rusd has its hashes here. At etcd's path, etcd's own checks would use them for alarms.
pub(super) const STOPPED_HASH_PATH: &str = "/members/stopped-hashkv";
/// For requests that take a member no work.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A member that takes longer for a read is not healthy.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for etcd to read its largest database from disk.
const HASH_TIMEOUT: Duration = Duration::from_secs(120);
/// A running compaction or a lagging member can spoil a comparison.
const HASH_ATTEMPTS: usize = 3;
const HASH_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns what was checked.
pub async fn check(
    config: &Config,
    dialer: &Dialer,
    survey: &Survey,
) -> Result<String, CheckError> {
    let own = survey.stored.member_id;
    let mut members = survey.stored.founders.clone();
    if members.len() == 1 || config.force_new_cluster {
        return Ok("the cluster will have no other member".into());
    }
    for member in members.iter_mut().filter(|member| member.id == own) {
        // A host may not reach its own advertised address.
        let listened = config.listen_peer_urls.iter();
        member.peer_urls.extend(listened.map(|url| url.as_str().trim_end_matches('/').to_owned()));
    }
    let views = join_all(members.iter().map(|member| view(dialer, member))).await;
    // This comes first: a member that does not respond may have been removed meanwhile.
    for (member, view) in members.iter().zip(&views) {
        view.iter().try_for_each(|(_, view)| compare_lists(survey, member, view))?;
    }
    let (mut etcds, mut migrated_voters) = (Vec::new(), 0);
    let mut rusds = Vec::new();
    for (member, view) in members.iter().zip(views) {
        let (url, view) = view?;
        let runs_rusd = view.protocol.is_some();
        if member.id != own
            && !http2::passes(dialer, url, runs_rusd)
                .await
                .map_err(|error| unseen(member, &error))?
        {
            return Err(CheckError::NoHttp2(url.clone()));
        }
        if runs_rusd {
            migrated_voters += usize::from(survey.voters.contains(&member.id));
            rusds.push((member, url));
        } else {
            etcds.push(InitialMember { peer_urls: vec![url.clone()], ..member.clone() });
        }
    }
    let seen = format!(
        "{} members have the same list, and no proxy is seen to block HTTP/2",
        members.len()
    );
    let has_rusd_quorum = migrated_voters > survey.voters.len() / 2;
    // A quorum of rusd needs no other member, so there only this one must be welcome.
    let needed = etcds.iter().filter(|member| member.id == own || !has_rusd_quorum);
    for (member, url) in rusds {
        let bound = timeout(REQUEST_TIMEOUT, remote::bound_members(dialer, url)).await;
        let bound = bound
            .map_err(|error| unseen(member, &error))?
            .map_err(|error| unseen(member, &error))?;
        // A member that runs has had a quorum. If that is gone, some have returned to etcd.
        let is_bound = |id: u64| bound.as_ref().map_or(!has_rusd_quorum, |ids| ids.contains(&id));
        if let Some(returned) = needed.clone().find(|etcd| is_bound(etcd.id)) {
            return Err(CheckError::GivenUp { rusd: label(member), etcd: label(returned) });
        }
    }
    if has_rusd_quorum {
        // The remaining etcds have no leader, and stay at different revisions.
        return Ok(format!("{seen}; a quorum runs rusd already"));
    }
    let mut compared = compare_hashes(dialer, &etcds).await;
    for _ in 1..HASH_ATTEMPTS {
        if compared.is_err() {
            sleep(HASH_RETRY_DELAY).await;
            compared = compare_hashes(dialer, &etcds).await;
        }
    }
    Ok(format!("{seen}; {} run etcd, with equal hashes at revision {}", etcds.len(), compared?))
}

/// Checks that all other members respond with the same list, and that those that run etcd are in
/// contact with their quorum. This takes them no work. Returns the voters that run etcd.
pub async fn check_health(
    dialer: &Dialer,
    survey: &Survey,
) -> Result<Vec<InitialMember>, CheckError> {
    let others = survey.stored.founders.iter().filter(|it| it.id != survey.stored.member_id);
    let views = join_all(others.map(|member| async move {
        let view = quick_view(dialer, member).await?;
        compare_lists(survey, member, &view)?;
        Ok(view.protocol.is_none().then(|| member.clone()))
    }));
    let etcds = views.await.into_iter().filter_map(Result::transpose);
    let mut etcds = etcds.collect::<Result<Vec<_>, CheckError>>()?;
    etcds.retain(|member| survey.voters.contains(&member.id));
    if etcds.len() <= survey.voters.len() / 2 {
        // They have no quorum, however healthy they are.
        return Ok(etcds);
    }
    let reads = etcds.iter().map(|member| async move {
        // etcd answers this page after a linearizable read.
        let path = "/downgrade/enabled";
        let page = etcd::get(dialer, &member.peer_urls, path, Default::default(), HEALTH_TIMEOUT);
        page.await.map(drop).map_err(|error| unseen(member, &format!("it cannot read: {error}")))
    });
    join_all(reads).await.into_iter().collect::<Result<(), _>>()?;
    Ok(etcds)
}

/// The member list of a member that responds quickly.
pub async fn quick_view(
    dialer: &Dialer,
    member: &InitialMember,
) -> Result<RemoteCluster, CheckError> {
    let viewed = timeout(HEALTH_TIMEOUT, view(dialer, member)).await;
    Ok(viewed.map_err(|_| unseen(member, &"no response in time"))??.1)
}

pub(super) fn label(member: &InitialMember) -> String {
    let name = if member.name.is_empty() { "unstarted" } else { &member.name };
    format!("{:x} ({name})", member.id)
}

fn unseen(member: &InitialMember, cause: &dyn std::fmt::Display) -> CheckError {
    CheckError::Unseen { member: label(member), cause: cause.to_string() }
}

/// The first URL at which a member responds, and its member list.
async fn view<'a>(
    dialer: &Dialer,
    member: &'a InitialMember,
) -> Result<(&'a String, RemoteCluster), CheckError> {
    let mut cause = None;
    for url in &member.peer_urls {
        cause.get_or_insert(match timeout(REQUEST_TIMEOUT, remote::members(dialer, url)).await {
            Ok(Ok(view)) => return Ok((url, view)),
            Ok(Err(error)) => format!("{url}: {error}"),
            Err(_) => format!("{url}: no response in time"),
        });
    }
    Err(unseen(member, &cause.unwrap_or_else(|| "it has no peer URL".into())))
}

/// etcd 3.5 does not read its members from the database, so that may be wrong unnoticed.
pub(super) fn compare_lists(
    survey: &Survey,
    member: &InitialMember,
    view: &RemoteCluster,
) -> Result<(), CheckError> {
    let entry = |id: u64, urls: &[String], is_learner| {
        let mut urls = urls.to_vec();
        urls.sort();
        format!("{id:x}={}{}", urls.join(","), if is_learner { " (learner)" } else { "" })
    };
    let list = |cluster: u64, mut entries: Vec<String>| {
        entries.sort();
        format!("{cluster:x} [{}]", entries.join(", "))
    };
    let Survey { stored, voters, .. } = survey;
    let ours =
        stored.founders.iter().map(|it| entry(it.id, &it.peer_urls, !voters.contains(&it.id)));
    let theirs = view.members.iter().map(|it| entry(it.id, &it.peer_urls, it.is_learner));
    let (ours, theirs) =
        (list(stored.cluster_id, ours.collect()), list(view.cluster_id, theirs.collect()));
    // A rusd that waits for a quorum lists no roles, and one that serves may have replaced members.
    if ours == theirs || (view.protocol.is_some() && view.cluster_id == stored.cluster_id) {
        return Ok(());
    }
    Err(CheckError::MembersDiffer { member: label(member), theirs, ours })
}

#[derive(Clone, Copy)]
pub(super) struct Hash {
    pub hash: i64,
    pub compact_revision: i64,
    pub newest_revision: i64,
}

/// Returns the revision at which all hashes are equal. It is the newest of any member, so that one
/// that lacks the last writes does not pass. A hash delays a member, so they are asked in turn.
pub async fn compare_hashes(dialer: &Dialer, etcds: &[InitialMember]) -> Result<i64, CheckError> {
    let mut hashes = Vec::new();
    for member in etcds {
        hashes.push(hash(dialer, member, 0).await?);
    }
    let newest =
        *hashes.iter().max_by_key(|it| it.newest_revision).ok_or(CheckError::Incomparable)?;
    let revision = newest.newest_revision;
    for (member, found) in etcds.iter().zip(&mut hashes) {
        if found.newest_revision != revision {
            *found = hash(dialer, member, revision).await?;
        }
        if found.compact_revision != newest.compact_revision {
            return Err(CheckError::Incomparable);
        }
    }
    if hashes.iter().all(|found| found.hash == newest.hash) {
        return Ok(revision);
    }
    let each = etcds
        .iter()
        .zip(hashes)
        .map(|(member, it)| format!("{} has hash {}", label(member), it.hash));
    Err(CheckError::HashesDiffer { revision, hashes: each.collect::<Vec<_>>().join(", ") })
}

/// Revision 0 is the newest.
async fn hash(dialer: &Dialer, member: &InitialMember, revision: i64) -> Result<Hash, CheckError> {
    hash_from(dialer, member, HASH_PATH, revision).await
}

pub(super) async fn hash_from(
    dialer: &Dialer,
    member: &InitialMember,
    path: &str,
    revision: i64,
) -> Result<Hash, CheckError> {
    let fetch = || {
        let body = format!("{{\"revision\":{revision}}}").into();
        etcd::get(dialer, &member.peer_urls, path, body, HASH_TIMEOUT)
    };
    let mut page = fetch().await;
    if matches!(&page, Err(PageError::Status(_, text)) if text.contains("future revision")) {
        sleep(HASH_RETRY_DELAY).await;
        page = fetch().await;
    }
    let page = page.map_err(|error| unseen(member, &format!("no hash: {error}")))?;
    let page: Value = serde_json::from_slice(&page).unwrap_or_default();
    let newest_revision =
        page["header"]["revision"].as_i64().ok_or_else(|| unseen(member, &"malformed hash"))?;
    // etcd omits zeros.
    let number = |name: &str| page[name].as_i64().unwrap_or(0);
    Ok(Hash { hash: number("hash"), compact_revision: number("compact_revision"), newest_revision })
}
