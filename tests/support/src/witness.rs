//! An independent record of what a cluster had at each revision, to compare restores with. A watch
//! records the keys. Leases and users don't advance the revision, so a client creates and deletes
//! some, and notes the revision of each response.

use crate::client::Client;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_api::etcdserverpb::watch_request::RequestUnion;
use rusd_api::etcdserverpb::{self as pb, ResponseHeader};
use rusd_api::mvccpb::KeyValue;
use rusd_backup::continuous::Archive;
use rusd_backup::continuous::catalog::Window;
use rusd_backup::continuous::recover::{Point, Recovered};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::timeout;

const STEP_INTERVAL: Duration = Duration::from_millis(150);
/// A watch that is silent for this long moves to another member.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
/// The ids of this module's leases begin here.
const FIRST_LEASE: i64 = 0x7700_0000_0000;

/// The keys at one revision, and every change after it. A compaction ends it.
#[derive(Clone)]
struct Stretch {
    first: i64,
    keys: Vec<KeyValue>,
    events: Vec<KeyValue>,
}

impl Stretch {
    fn last(&self) -> i64 {
        self.events.last().map_or(self.first, |event| event.mod_revision)
    }
}

/// When a request was applied.
#[derive(Clone, Copy, Debug)]
enum Applied {
    Never,
    At(i64),
    /// It failed, and may have been applied at any time.
    Unknown,
}

impl Applied {
    fn of(header: Option<ResponseHeader>) -> Self {
        header.map_or(Self::Unknown, |header| Self::At(header.revision))
    }

    fn is_by(self, revision: i64) -> Option<bool> {
        match self {
            Self::Never => Some(false),
            Self::At(applied) => Some(applied <= revision),
            Self::Unknown => None,
        }
    }
}

#[derive(Default)]
pub struct Witness {
    /// What it adds to the numbers in the IDs and names of its leases and users.
    offset: usize,
    stretches: Mutex<Vec<Stretch>>,
    /// Creation and deletion, by number. Even numbers are leases, and odd ones users.
    entities: Mutex<Vec<[Applied; 2]>>,
}

impl Witness {
    /// A witness whose leases and users differ from those of other generations.
    pub fn of_generation(generation: usize) -> Self {
        Self { offset: generation * 1_000_000, ..Self::default() }
    }

    /// Records until it is dropped.
    pub async fn run(&self, urls: &[String]) {
        let clients = Vec::from_iter(urls.iter().map(|url| Client::new(url)));
        let mut clients = clients.into_iter().cycle();
        let changes =
            self.change_leases_and_users(|| clients.next().expect("a URL"), STEP_INTERVAL);
        tokio::join!(self.watch(urls), changes);
    }

    /// The newest recorded revision.
    pub fn revision(&self) -> i64 {
        self.stretches.lock().expect("no panic").last().map_or(0, Stretch::last)
    }

    async fn watch(&self, urls: &[String]) {
        let mut is_compacted = true;
        for url in urls.iter().cycle() {
            let _ = self.watch_member(Client::new(url), &mut is_compacted).await;
            tokio::time::sleep(STEP_INTERVAL).await;
        }
    }

    async fn watch_member(&self, mut client: Client, is_compacted: &mut bool) -> Option<()> {
        let (key, range_end) = (vec![0].into(), vec![0].into());
        let all = pb::RangeRequest { key, range_end, ..Default::default() };
        if *is_compacted {
            let found = client.kv.range(all.clone()).await.ok()?.into_inner();
            let stretch =
                Stretch { first: found.header?.revision, keys: found.kvs, events: vec![] };
            self.stretches.lock().expect("no panic").push(stretch);
            *is_compacted = false;
        }
        let (key, range_end, start_revision) = (all.key, all.range_end, self.revision() + 1);
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests =
            tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
        let mut stream = client.watch.watch(requests).await.ok()?.into_inner();
        loop {
            let response = timeout(WATCH_TIMEOUT, stream.message()).await.ok()?.ok()??;
            *is_compacted = response.compact_revision > 0;
            if response.canceled || *is_compacted {
                return None;
            }
            let events = response.events.into_iter().filter_map(|event| event.kv);
            self.stretches.lock().expect("no panic").last_mut()?.events.extend(events);
        }
    }

    /// Deletes two of every three, so that some of each kind are alive at all times.
    pub async fn change_leases_and_users(
        &self,
        mut next_client: impl FnMut() -> Client,
        interval: Duration,
    ) {
        for number in 0..usize::MAX {
            let client = next_client();
            let old = number.checked_sub(5).filter(|old| old % 3 != 0);
            self.entities.lock().expect("no panic").push([Applied::Never; 2]);
            for (number, step) in [(number, 0)].into_iter().chain(old.map(|old| (old, 1))) {
                self.entities.lock().expect("no panic")[number][step] = Applied::Unknown;
                let change = change(client.clone(), self.offset + number, step == 0);
                let header = timeout(CHANGE_TIMEOUT, change).await.ok().and_then(Result::ok);
                let applied = Applied::of(header.flatten());
                self.entities.lock().expect("no panic")[number][step] = applied;
            }
            tokio::time::sleep(interval).await;
        }
    }

    /// Recovers `count` random revisions of these windows, and compares each with the record.
    /// Blocks. Returns how many leases and users it has compared.
    pub fn compare(
        &self,
        archive: &Archive,
        windows: &[Window],
        (count, seed): (usize, u64),
        scratch: &Path,
    ) -> Result<usize, String> {
        let stretches = self.stretches.lock().expect("no panic").clone();
        let mut candidates = Vec::new();
        for (window, stretch) in
            windows.iter().flat_map(|at| stretches.iter().map(move |of| (at, of)))
        {
            let first = window.start().revision.max(stretch.first);
            // More leases and users may have followed the window's last revision.
            let last = (window.end().revision - 1).min(stretch.last());
            candidates.extend((first..=last).map(|revision| (window, stretch, revision)));
        }
        let (mut random, mut compared) = (StdRng::seed_from_u64(seed), 0);
        for _ in 0..count.min(candidates.len()) {
            let (window, stretch, revision) =
                candidates.swap_remove(random.random_range(0..candidates.len()));
            let point = Point { revision, index: u64::MAX };
            let state = archive.recover(window, window.base_for(point), point, scratch);
            let result = state.map_err(|error| error.to_string()).and_then(|state| {
                compare_keys(&state, stretch, scratch)?;
                self.compare_entities(&state)
            });
            compared += result.map_err(|error| format!("at revision {revision}: {error}"))?;
        }
        Ok(compared)
    }

    /// Compares the leases and users of a restored point with the record. Returns how many.
    pub fn compare_entities(&self, state: &Recovered) -> Result<usize, String> {
        let (revision, image, mut compared) = (state.point.revision, &state.image, 0);
        for (number, steps) in self.entities.lock().expect("no panic").iter().enumerate() {
            let [Some(created), Some(deleted)] = steps.map(|step| step.is_by(revision)) else {
                continue;
            };
            let number = self.offset + number;
            let exists = match number % 2 {
                0 => image.leases.iter().any(|lease| lease.id == FIRST_LEASE + number as i64),
                _ => {
                    image.auth.iter().flat_map(|auth| &auth.users).any(|at| at.name == user(number))
                }
            };
            if exists != (created && !deleted) {
                return Err(format!("lease or user {number} exists: {exists}, after {steps:?}"));
            }
            compared += 1;
        }
        Ok(compared)
    }
}

fn user(number: usize) -> String {
    format!("witness-{number}")
}

async fn change(
    mut client: Client,
    number: usize,
    creates: bool,
) -> Result<Option<ResponseHeader>, tonic::Status> {
    let (id, name) = (FIRST_LEASE + number as i64, user(number));
    let options = Some(rusd_api::authpb::UserAddOptions { no_password: true });
    Ok(match (number % 2, creates) {
        (0, true) => {
            client
                .lease
                .lease_grant(pb::LeaseGrantRequest { id, ttl: 3600 })
                .await?
                .get_ref()
                .header
        }
        (0, false) => {
            client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await?.get_ref().header
        }
        (_, true) => {
            let request = pb::AuthUserAddRequest { name, options, ..Default::default() };
            client.auth.user_add(request).await?.get_ref().header
        }
        _ => client.auth.user_delete(pb::AuthUserDeleteRequest { name }).await?.get_ref().header,
    })
}

fn compare_keys(state: &Recovered, stretch: &Stretch, scratch: &Path) -> Result<(), String> {
    let changes = stretch.events.iter().take_while(|kv| kv.mod_revision <= state.point.revision);
    let mut expected: BTreeMap<_, _> =
        stretch.keys.iter().chain(changes).map(|kv| (kv.key.clone(), kv)).collect();
    expected.retain(|_, kv| kv.version > 0);
    for found in state.keys(b"\0", b"\0", scratch).map_err(|error| error.to_string())?.keys {
        let rusd_storage::KeyValue { key, value, create_revision, mod_revision, version, lease } =
            found.map_err(|error| error.to_string())?;
        let found = KeyValue { key, value, create_revision, mod_revision, version, lease };
        if expected.remove(&found.key) != Some(&found) {
            return Err(format!("{:?} of revision {mod_revision} is wrong", found.key));
        }
        if lease != 0 && !state.image.leases.iter().any(|known| known.id == lease) {
            return Err(format!("{:?} has lease {lease}, which is missing", found.key));
        }
    }
    expected.keys().next().map_or(Ok(()), |key| Err(format!("{key:?} is missing")))
}
