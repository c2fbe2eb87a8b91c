//! Convergence check: after healing, all members must reach the same state, and it must be the one
//! that clients observed.

use crate::TEST_TIMEOUT;
use crate::linearizability::clients::{Members, channel, kv};
use crate::linearizability::history::{Log, State, Version};
use crate::linearizability::model::Replay;
use crate::linearizability::perform::version;
use crate::linearizability::watch_checker::merge;
use crate::linearizability::watchers::{WatchRecord, Watcher, watch_event};
use crate::linearizability::wire::{Range, WatchRequests};
use rusd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use rusd_api::etcdserverpb::{HashKvRequest, RangeRequest};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// This many rounds of linearizable reads on all members must return the same revision, because
/// writes of unknown outcome may still be on their way.
const QUIET_ROUNDS: usize = 4;

/// Waits until all members serve linearizable reads and nothing changes any more, and
/// returns the revision.
pub async fn newest(members: &Members, violations: &mut Vec<String>) -> i64 {
    let deadline = Instant::now() + TEST_TIMEOUT;
    let mut rounds: Vec<Vec<i64>> = Vec::new();
    loop {
        let mut round = Vec::new();
        for url in members.values() {
            let request = RangeRequest { key: "any".into(), ..Default::default() };
            let answer = kv(url, REQUEST_TIMEOUT).range(request).await;
            round.push(
                answer.map(|response| {
                    response.into_inner().header.map_or(0, |header| header.revision)
                }),
            );
        }
        if let Ok(revisions) = round.iter().cloned().collect::<Result<Vec<i64>, _>>() {
            rounds.push(revisions);
            let last: &[Vec<i64>] = &rounds[rounds.len().saturating_sub(QUIET_ROUNDS)..];
            let first = last[0][0];
            if last.len() == QUIET_ROUNDS
                && last.iter().flatten().all(|revision| *revision == first)
            {
                return first;
            }
        } else {
            rounds.clear();
        }
        if Instant::now() > deadline {
            let states: Vec<String> = round.iter().map(|answer| format!("{answer:?}")).collect();
            violations.push(format!("members don't converge within {TEST_TIMEOUT:?}: {states:?}"));
            return round.into_iter().flatten().max().unwrap_or(1);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every watcher that ever connected has received all events up to `newest`.
pub async fn watched(watchers: &[Arc<Watcher>], newest: i64, violations: &mut Vec<String>) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    for (number, watcher) in watchers.iter().enumerate() {
        loop {
            let next = watcher.next.load(Ordering::Relaxed);
            if next > newest {
                break;
            }
            if Instant::now() > deadline {
                violations
                    .push(format!("watcher {number} knows only what is below {next}, of {newest}"));
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Compares the contents, history and hash of all members at revision `newest` with the log.
pub async fn compare(members: &Members, log: &Log, newest: i64, violations: &mut Vec<String>) {
    let state = Replay::new(log).at(newest).clone();
    for (&member, url) in members {
        match contents(url, newest).await {
            Ok((revision, contents)) if revision < newest || contents != state => {
                let keys = contents
                    .keys()
                    .chain(state.keys())
                    .filter(|key| contents.get(*key) != state.get(*key));
                let odd: Vec<_> =
                    keys.take(5).map(|key| (key, contents.get(key), state.get(key))).collect();
                let counts = (contents.len(), state.len());
                violations.push(format!(
                    "member {member} at revision {revision}, the log at {newest}: \
                         {counts:?} keys, different are {odd:?}"
                ));
            }
            Ok(_) => {}
            Err(error) => violations.push(format!("member {member} can't be read: {error}")),
        }
        match history(url, log.start + 1, newest).await {
            Ok(reported) => violations.extend(differences(member, &reported, log)),
            Err(error) => {
                violations.push(format!("member {member} doesn't return its history: {error}"))
            }
        }
    }
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    loop {
        let hashes = hashes(members, newest).await;
        if hashes.iter().all(|hash| hash.is_ok() && *hash == hashes[0]) {
            return;
        }
        // A compaction whose client has given up may still reach the members one after the other.
        if Instant::now() > deadline {
            violations.push(format!("hashes differ: {hashes:?}"));
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The logged keys of a member at a revision, and the revision that the member has reached.
pub async fn contents(url: &str, revision: i64) -> Result<(i64, State), String> {
    let Range { from, to } = Range::logged();
    let request = RangeRequest {
        key: from.into(),
        range_end: to.into(),
        serializable: true,
        revision,
        ..Default::default()
    };
    let response = kv(url, TEST_TIMEOUT)
        .range(request)
        .await
        .map_err(|status| status.to_string())?
        .into_inner();
    let pair = |kv: rusd_api::mvccpb::KeyValue| -> (String, Version) {
        (String::from_utf8_lossy(&kv.key).into_owned(), version(kv))
    };
    Ok((
        response.header.map_or(0, |header| header.revision),
        response.kvs.into_iter().map(pair).collect(),
    ))
}

/// The history of a member, as far as it isn't compacted.
async fn history(url: &str, mut start: i64, newest: i64) -> Result<Log, String> {
    'attempt: loop {
        let channel = channel(url, TEST_TIMEOUT);
        let mut client = rusd_api::etcdserverpb::watch_client::WatchClient::new(channel)
            .max_decoding_message_size(usize::MAX);
        let (requests, incoming) = WatchRequests::new(&Range::logged(), start, false);
        let mut responses =
            client.watch(incoming).await.map_err(|status| status.to_string())?.into_inner();
        let mut moments = vec![(0, WatchRecord::Requested { member: 0, start })];
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            requests.ask_progress();
            let next = tokio::time::timeout(Duration::from_millis(200), responses.message()).await;
            let response = match next {
                Err(_) if Instant::now() < deadline => continue,
                Err(_) => return Err("it falls silent".into()),
                Ok(message) => {
                    message.map_err(|status| status.to_string())?.ok_or("the watch ended")?
                }
            };
            if response.canceled && response.compact_revision > start {
                start = response.compact_revision;
                continue 'attempt;
            }
            let header = response.header.map_or(0, |header| header.revision);
            if response.events.is_empty() && !response.created && header >= newest {
                return Ok(Log { start: start - 1, ..merge(&[moments], &mut Vec::new()) });
            }
            let events = response.events.into_iter().map(watch_event).collect();
            moments.push((0, WatchRecord::Events { header, events, fragment: response.fragment }));
        }
    }
}

/// Describes the first difference between the history of a member and the log. At the compact
/// revision only the changes of keys that still exist are left, so that revision isn't compared.
fn differences(member: usize, reported: &Log, log: &Log) -> Option<String> {
    let after = if reported.start > log.start { reported.start + 1 } else { log.start };
    let mut revisions =
        log.numbers().chain(reported.numbers()).filter(|it| *it > after && *it <= log.end);
    let odd = revisions.find(|revision| reported.at(*revision) != log.at(*revision))?;
    Some(format!(
        "member {member} reports {:?} at revision {odd}, the log {:?}",
        reported.at(odd),
        log.at(odd)
    ))
}

/// The HashKV of each member, with the compact revision that it refers to.
async fn hashes(members: &Members, revision: i64) -> Vec<Result<(u32, i64), String>> {
    let mut hashes = Vec::new();
    for url in members.values() {
        let mut client = MaintenanceClient::new(channel(url, REQUEST_TIMEOUT));
        let answer =
            client.hash_kv(HashKvRequest { revision }).await.map(tonic::Response::into_inner);
        hashes.push(
            answer
                .map(|response| (response.hash, response.compact_revision))
                .map_err(|status| status.to_string()),
        );
    }
    hashes
}
