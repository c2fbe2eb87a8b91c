//! Leases on the target. Their owners renew them at the source, and the copier may be down for
//! longer than any TTL. So while the copy lasts, a leased key is attached to a *stand-in*: a lease
//! that does not expire. The key is deleted when the source deletes it.
//!
//! At the end each key moves to a *real* lease, with the source's TTL and, if that is free, its ID.
//! A TTL cannot be changed, which is why the stand-in has another ID. The copier renews the real
//! leases until it exits.
//!
//! Grants and revocations cannot be part of a transaction. So each is first written to the lease's
//! [`Entry`], and a stand-in's ID is never used again. Then a late revocation deletes no key.

use super::side::{CONCURRENT_REQUESTS, Lease, Side, each};
use super::source::Source;
use super::target::{Target, delete, put, touch};
use super::{Step, Stop};
use crate::kv::copy_record::{BOOKKEEPING, STAND_IN_TTL_SECS, real_ttl};
use futures::{StreamExt, stream};
use prost::Message;
use rusd_client::pb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};
use rusd_ctl::client::{Client, LEASE_NOT_FOUND, method};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Bound;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// etcd's limit.
const MAX_TTL_SECS: i64 = 9_000_000_000;
/// Leases that are handled together.
const CHUNK_LEASES: usize = 100;
/// How often the real leases are checked for renewal. The shortest TTL is two seconds.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// What stands for one lease of the source. An ID of 0 means none.
#[derive(Clone, Copy, PartialEq, Message)]
struct Entry {
    #[prost(int64, tag = "1")]
    source: i64,
    #[prost(int64, tag = "2")]
    ttl_secs: i64,
    #[prost(int64, tag = "3")]
    stand_in: i64,
    #[prost(int64, tag = "4")]
    real: i64,
    /// A stand-in without keys, which may not be revoked yet.
    #[prost(int64, tag = "5")]
    retired: i64,
    /// If the source's lease is a stand-in itself: the ID that its owner knows.
    #[prost(int64, tag = "6")]
    original: i64,
}

impl Entry {
    /// The ID that the lease's owner renews.
    fn known_id(&self) -> i64 {
        if self.original == 0 { self.source } else { self.original }
    }
}

/// The leases of a copy.
pub struct Leases<'a> {
    side: &'a Side<'a>,
    /// The prefix of the entries' keys.
    prefix: Vec<u8>,
    /// By the source's ID.
    entries: BTreeMap<i64, Entry>,
    /// The source's IDs for which a lease of the current kind is known to exist.
    granted: HashSet<i64>,
    /// Whether the source is a backup. It may be one of the target, whose leases are still alive.
    is_restore: bool,
    /// Whether keys get real leases. If so, the renewer runs.
    is_real: bool,
    renewer: Option<Renewer>,
    /// Where the search for unused stand-ins continues, and how many it owes.
    swept_up_to: Option<i64>,
    sweep_debt: usize,
    /// What the stand-ins of a source stand for, if that is a mirror.
    originals: Mutex<BTreeMap<i64, i64>>,
}

impl<'a> Leases<'a> {
    /// Reads the entries, and completes the revocations that were interrupted.
    pub async fn load(target: &Target<'a>, is_restore: bool) -> Step<Self> {
        let prefix = [&target.record.work_prefix()[..], b"lease/"].concat();
        let mut entries = BTreeMap::new();
        let mut listing = target.side.list_bookkeeping(&prefix);
        while let Some(kv) = listing.next().await? {
            let entry = Entry::decode(&kv.value[..]).map_err(|_| {
                Stop::Failed("a lease's bookkeeping on the target is damaged".into())
            })?;
            entries.insert(entry.source, entry);
        }
        let retired = entries.values().map(|entry| entry.retired).filter(|id| *id != 0);
        each(retired, |id| revoke(target.side, id)).await?;
        Ok(Self {
            side: target.side,
            prefix,
            entries,
            granted: HashSet::new(),
            is_restore,
            is_real: false,
            renewer: None,
            swept_up_to: None,
            sweep_debt: 0,
            originals: Mutex::default(),
        })
    }

    /// The lease for a key that has `id` at the source. It must have been prepared.
    pub fn on_target(&self, id: i64) -> i64 {
        let target_id = self.current(id);
        assert_eq!(id == 0, target_id == 0, "the lease {id:x} is not prepared");
        target_id
    }

    fn current(&self, id: i64) -> i64 {
        let entry = self.entries.get(&id).copied().unwrap_or_default();
        if self.is_real { entry.real } else { entry.stand_in }
    }

    /// Whether a key with the lease `found` on the target needs no other for the source's `wanted`.
    pub fn is_same(&self, wanted: i64, found: i64) -> bool {
        if wanted == 0 || found == 0 {
            return wanted == found;
        }
        found == self.current(wanted) || (self.is_restore && found == wanted)
    }

    /// Makes sure that the target has a lease for each of the source's `ids`.
    pub async fn prepare(
        &mut self,
        source: Option<&Source<'_>>,
        target: &mut Target<'_>,
        mut ids: BTreeSet<i64>,
    ) -> Step {
        ids.retain(|id| *id != 0 && !self.granted.contains(id));
        let entries = each(ids, |id| self.choose(source, id)).await?;
        self.store(target, &entries).await?;
        let grants = Vec::from_iter(entries.iter().map(|entry| match self.is_real {
            true => (entry.real, entry.ttl_secs),
            false => (entry.stand_in, MAX_TTL_SECS.min(STAND_IN_TTL_SECS + entry.ttl_secs)),
        }));
        let are_new = each(grants.iter(), |(id, ttl)| grant(self.side, *id, *ttl)).await?;
        if let Some(renewer) = self.renewer.as_ref().filter(|_| self.is_real) {
            // One from an earlier attempt may be about to expire.
            let old = grants.iter().zip(are_new).filter(|(_, is_new)| !is_new);
            if !renew(&self.side.cluster.client, old.map(|((id, _), _)| *id).collect()).await {
                return Err(Stop::Retry("the target has not renewed a lease".into()));
            }
            renewer.add(grants).await;
        }
        self.granted.extend(entries.iter().map(|entry| entry.source));
        self.sweep_debt += 2 * entries.len();
        Ok(())
    }

    /// Completes the entry of a lease with an ID of the current kind.
    async fn choose(&self, source: Option<&Source<'_>>, id: i64) -> Step<Entry> {
        let mut entry = Entry { source: id, ..self.entries.get(&id).copied().unwrap_or_default() };
        if let Some(source) = source {
            let granted_secs = source.lease_ttl(id).await?;
            entry.ttl_secs = real_ttl(granted_secs);
            if let Some(side) = source.live().filter(|_| granted_secs != entry.ttl_secs) {
                entry.original = self.original(side, id).await?;
            }
        }
        let id = entry.known_id();
        if !self.is_real && entry.stand_in == 0 {
            entry.stand_in = random_id();
        }
        if self.is_real && entry.real == 0 {
            let is_own = |lease: Lease| {
                let is_inside = |key: &Vec<u8>| self.side.keys.contains(key);
                let has_no_other_keys = lease.keys.is_some_and(|keys| keys.iter().all(is_inside));
                self.is_restore && lease.ttl == entry.ttl_secs && has_no_other_keys
            };
            let is_usable = self.side.lease(id, self.is_restore).await?.is_none_or(is_own);
            entry.real = if is_usable { id } else { random_id() };
        }
        Ok(entry)
    }

    /// Looks up a stand-in of the source in the bookkeeping there. Returns 0 if it is not listed.
    async fn original(&self, source: &Side<'_>, stand_in: i64) -> Step<i64> {
        let mut originals = self.originals.lock().await;
        if !originals.contains_key(&stand_in) {
            *originals = BTreeMap::from([(stand_in, 0)]);
            for kv in source.read_bookkeeping(&[BOOKKEEPING, b"work/"].concat()).await? {
                originals.extend(
                    Entry::decode(&kv.value[..]).map(|entry| (entry.stand_in, entry.known_id())),
                );
            }
        }
        Ok(originals[&stand_in])
    }

    /// Recognizes the leases that a tenant has left on the target when it moved away. They have
    /// the source's ID and TTL, and keys in the range. Their owners will renew them by that ID.
    pub async fn adopt(&mut self, source: &Source<'_>, target: &mut Target<'_>) -> Step {
        let is_replacing = target.record.revision == 0 && !target.was_empty;
        let Some(side) = source.live().filter(|_| is_replacing) else { return Ok(()) };
        let list = async |side: &Side<'_>| {
            let all = side
                .ask::<LeaseLeasesResponse>(method::LEASE_LEASES, &LeaseLeasesRequest {})
                .await?;
            Ok::<_, Stop>(BTreeSet::from_iter(
                all.unwrap_or_default().leases.iter().map(|lease| lease.id),
            ))
        };
        let (theirs, ours) = tokio::try_join!(list(side), list(self.side))?;
        let new = theirs.intersection(&ours).copied().filter(|id| !self.entries.contains_key(id));
        let adopted = each(new, async |id| {
            let (ttl_secs, lease) =
                tokio::try_join!(source.lease_ttl(id), self.side.lease(id, true))?;
            let keys = lease.filter(|lease| lease.ttl == ttl_secs).and_then(|lease| lease.keys);
            let is_own = keys.unwrap_or_default().iter().any(|key| self.side.keys.contains(key));
            Ok(is_own.then_some(Entry { source: id, ttl_secs, real: id, ..Entry::default() }))
        });
        let adopted = Vec::from_iter(adopted.await?.into_iter().flatten());
        self.store(target, &adopted).await
    }

    /// Revokes all stand-ins, after their keys are deleted.
    pub async fn retire_all(&mut self, target: &mut Target<'_>) -> Step {
        let ids = Vec::from_iter(self.entries.keys().copied());
        self.retire(target, ids.into_iter()).await
    }

    async fn store(&mut self, target: &mut Target<'_>, entries: &[Entry]) -> Step {
        let op = |entry: &Entry| put(self.key(entry), entry.encode_to_vec(), 0);
        target.commit_all(entries.iter().map(op).collect()).await?;
        self.entries.extend(entries.iter().map(|entry| (entry.source, *entry)));
        Ok(())
    }

    fn key(&self, entry: &Entry) -> Vec<u8> {
        [&self.prefix[..], format!("{:016x}", entry.source).as_bytes()].concat()
    }

    /// The keys of the range that are attached to a lease of the target.
    async fn attached_keys(&self, id: i64) -> Step<Vec<Vec<u8>>> {
        let lease = if id == 0 { None } else { self.side.lease(id, true).await? };
        let Some(mut keys) = lease.map_or(Some(Vec::new()), |lease| lease.keys) else {
            return Err(Stop::Failed(format!(
                "the target does not list the keys of the lease {id:x}. If they are very many, \
                 raise --max-recv-bytes"
            )));
        };
        keys.retain(|key| self.side.keys.contains(key));
        Ok(keys)
    }

    /// Whether a stand-in has keys.
    async fn is_in_use(&self, entry: Entry) -> Step<(Entry, bool)> {
        let lease =
            if entry.stand_in == 0 { None } else { self.side.lease(entry.stand_in, true).await? };
        Ok((entry, lease.is_some_and(|lease| lease.keys.is_none_or(|keys| !keys.is_empty()))))
    }

    /// Revokes stand-ins that have no keys.
    async fn retire(&mut self, target: &mut Target<'_>, ids: impl Iterator<Item = i64>) -> Step {
        let entries = ids.filter_map(|id| self.entries.get(&id)).filter(|it| it.stand_in != 0);
        let retired =
            Vec::from_iter(entries.map(|it| Entry { stand_in: 0, retired: it.stand_in, ..*it }));
        self.store(target, &retired).await?;
        each(&retired, |entry| revoke(self.side, entry.retired)).await.map(drop)
    }

    /// Removes some of the stand-ins whose keys are gone. It checks more of them than were granted
    /// since the last call, so their number stays in proportion to the leases in use.
    pub async fn sweep(&mut self, target: &mut Target<'_>) -> Step {
        assert!(!self.is_real, "a real lease ends by itself");
        let start = self.swept_up_to.map_or(Bound::Unbounded, Bound::Excluded);
        let count = std::mem::take(&mut self.sweep_debt).max(CONCURRENT_REQUESTS);
        let next = self.entries.range((start, Bound::Unbounded)).take(count);
        let checked = each(next, |(_, entry)| self.is_in_use(*entry)).await?;
        self.swept_up_to = checked.get(count - 1).map(|(entry, _)| entry.source);
        let unused = checked.iter().filter(|(entry, is_in_use)| !is_in_use && entry.real == 0);
        let unused = Vec::from_iter(unused.map(|(entry, _)| *entry));
        // An entry that names a real lease stays, so that the next cut-over knows it as its own.
        let empty =
            checked.iter().filter(|(_, is_in_use)| !is_in_use).map(|(entry, _)| entry.source);
        for id in empty.clone() {
            self.granted.remove(&id);
        }
        self.retire(target, empty).await?;
        target.commit_all(unused.iter().map(|entry| delete(self.key(entry))).collect()).await?;
        for entry in unused {
            self.entries.remove(&entry.source);
        }
        Ok(())
    }

    /// Moves all keys to real leases. From now on new keys get those, too.
    pub async fn make_real(
        &mut self,
        source: Option<&Source<'_>>,
        target: &mut Target<'_>,
    ) -> Step {
        self.renewer = Some(Renewer::start(self.side.cluster.client.clone()));
        target.record.has_real_leases = true;
        self.move_keys(source, target, true).await?;
        // A lease without keys belongs to no prefix, but it is a part of everything.
        if let Some(side) = source.and_then(Source::live).filter(|side| side.keys.key == [0]) {
            let all: LeaseLeasesResponse =
                side.call(method::LEASE_LEASES, &LeaseLeasesRequest {}).await?;
            for chunk in all.leases.chunks(CHUNK_LEASES) {
                self.prepare(source, target, chunk.iter().map(|lease| lease.id).collect()).await?;
            }
        }
        Ok(())
    }

    /// Moves the keys that have real leases back to stand-ins, after a copy has not ended.
    pub async fn hold(&mut self, target: &mut Target<'_>) -> Step {
        self.move_keys(None, target, false).await?;
        self.renewer = None;
        Ok(())
    }

    async fn move_keys(
        &mut self,
        source: Option<&Source<'_>>,
        target: &mut Target<'_>,
        is_real: bool,
    ) -> Step {
        self.is_real = is_real;
        self.granted.clear();
        let entries = Vec::from_iter(self.entries.values().copied());
        for chunk in entries.chunks(CHUNK_LEASES) {
            let old_id = |entry: &Entry| if is_real { entry.stand_in } else { entry.real };
            let keys = each(chunk, |entry| self.attached_keys(old_id(entry))).await?;
            let used = chunk.iter().zip(&keys).filter(|(_, keys)| !keys.is_empty());
            self.prepare(source, target, used.map(|(entry, _)| entry.source).collect()).await?;
            let mut ops = Vec::new();
            for (entry, keys) in chunk.iter().zip(keys) {
                ops.extend(
                    keys.into_iter().map(|key| touch(key, Some(self.on_target(entry.source)))),
                );
            }
            target.commit_all(ops).await?;
            if is_real {
                self.retire(target, chunk.iter().map(|entry| entry.source)).await?;
            }
        }
        Ok(())
    }

    /// The number of real leases, and how many of them have another ID than at the source.
    pub fn real_counts(&self) -> (usize, usize) {
        let real = || self.entries.values().filter(|entry| entry.real != 0);
        (real().count(), real().filter(|entry| entry.real != entry.known_id()).count())
    }
}

fn random_id() -> i64 {
    rand::random_range(1..i64::MAX)
}

/// Returns false if the lease exists already.
async fn grant(side: &Side<'_>, id: i64, ttl: i64) -> Step<bool> {
    let request = LeaseGrantRequest { id, ttl };
    match side.try_call::<_, LeaseGrantResponse>(method::LEASE_GRANT, &request).await {
        Ok(_) => Ok(true),
        Err(failure) if failure.is("etcdserver: lease already exists") => Ok(false),
        Err(failure) => Err(side.stop(failure)),
    }
}

async fn revoke(side: &Side<'_>, id: i64) -> Step {
    let request = LeaseRevokeRequest { id };
    match side.try_call::<_, LeaseRevokeResponse>(method::LEASE_REVOKE, &request).await {
        Err(failure) if !failure.is(LEASE_NOT_FOUND) => Err(side.stop(failure)),
        _ => Ok(()),
    }
}

/// Renews leases until it is dropped.
struct Renewer {
    /// Takes IDs with their TTLs in seconds.
    added: mpsc::Sender<Vec<(i64, i64)>>,
    _task: JoinSet<()>,
}

impl Renewer {
    fn start(client: Client) -> Self {
        let (added, mut received) = mpsc::channel::<Vec<(i64, i64)>>(1024);
        let mut task = JoinSet::new();
        task.spawn(async move {
            // Each lease with its TTL, and when it was renewed.
            let mut leases: Vec<(i64, Duration, Instant)> = Vec::new();
            loop {
                sleep(RENEWAL_INTERVAL).await;
                let now = Instant::now();
                while let Ok(more) = received.try_recv() {
                    let ttl = |secs: i64| Duration::from_secs(secs.unsigned_abs());
                    leases.extend(more.into_iter().map(|(id, secs)| (id, ttl(secs), now)));
                }
                let due = leases.iter_mut().filter(|(_, ttl, renewed)| now - *renewed > *ttl / 4);
                let due = Vec::from_iter(due);
                // A lease that expires deletes its keys, and the guard notices that.
                if renew(&client, due.iter().map(|(id, ..)| *id).collect()).await {
                    for (_, _, renewed) in due {
                        *renewed = now;
                    }
                }
            }
        });
        Self { added, _task: task }
    }

    async fn add(&self, leases: Vec<(i64, i64)>) {
        if !leases.is_empty() {
            self.added.send(leases).await.expect("the task runs until this is dropped");
        }
    }
}

/// Returns whether all renewals were answered.
async fn renew(client: &Client, ids: Vec<i64>) -> bool {
    let count = ids.len();
    let requests =
        stream::iter(ids).map(|id| LeaseKeepAliveRequest { id }).chain(stream::pending());
    let renewing = async {
        let mut responses =
            client.stream(method::LEASE_KEEP_ALIVE, requests, true, None).await.ok()?;
        for _ in 0..count {
            let _: LeaseKeepAliveResponse = responses.message().await.ok()??;
        }
        Some(())
    };
    count == 0 || timeout(RENEWAL_TIMEOUT, renewing).await == Ok(Some(()))
}
