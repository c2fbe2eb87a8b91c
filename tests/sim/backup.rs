//! Continuous backup in a simulated world: the members upload to a faulty store. At the end, random
//! points of every timeline are restored, and compared with what the clients have seen.

use crate::cluster::{Cluster, Seats, names};
use crate::operator::{self, words};
use crate::requests::{any_voter, revision_at, until_ok};
use crate::world::World;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rusd::backup::continuous::catalog::{Catalog, Window};
use rusd::backup::continuous::recover::Point;
use rusd::backup::continuous::time::now_ms;
use rusd::backup::continuous::verify::{Depth, Verification};
use rusd::backup::continuous::{Archive, generate_key};
use rusd::backup::keys::{FoundKeys, KeysError};
use rusd::config::{StoreAccess, StoreUrl};
use rusd_sim::protocol::{DiskFault, address};
use rusd_testkit::linearizability::history::{State, Version};
use rusd_testkit::linearizability::lineage::{Era, eras_with};
use rusd_testkit::linearizability::wire::Range;
use rusd_testkit::object_store::ObjectStore;
use rusd_testkit::witness::Witness;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Members and commands run in directories beside this process's.
const KEY_FILE: &str = "../0/backup-key";
const CREDENTIALS_FILE: &str = "../0/backup-credentials";
/// How many points of each window are restored.
const RESTORES: usize = 8;
/// The longest retry delay of a base, and of a request that hangs.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const WITNESS_INTERVAL: Duration = Duration::from_millis(500);
/// A segment may reach the faulty store this long after its cut.
const ARRIVAL_MS_MAX: i64 = 20_000;

/// The members' condition at a time, by the store's clock.
struct Sample {
    time_ms: i64,
    is_space_short: bool,
    /// Those that hold their history, and can be asked for it.
    healthy: Seats,
}

pub struct Backup {
    pub store: Arc<ObjectStore>,
    /// Whether the members are at their quota.
    pub is_space_short: Cell<bool>,
    access: StoreAccess,
    /// The witnesses of leases and users, each with its era.
    witnesses: RefCell<Vec<(usize, Arc<Witness>)>>,
    /// What they have recorded holds only below this revision of the last era.
    witnessed_until: Cell<i64>,
    /// When each era began, by the store's clock.
    eras_ms: RefCell<BTreeMap<usize, i64>>,
    seed: u64,
    samples: RefCell<Vec<Sample>>,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn url() -> String {
    format!("s3://bucket/path?endpoint=http://{}:9000", address(0))
}

/// The flags with which a command opens the backup.
fn access_flags() -> String {
    format!("--backup-key-file={KEY_FILE} --backup-credentials-file={CREDENTIALS_FILE}")
}

/// The actor of this feature. Leases and users do not advance the revision, so it changes some, and
/// notes the revision of each response.
pub async fn witness(cluster: &Cluster) {
    let backup = cluster.backup.as_ref().expect("the world has a backup");
    let witness = Arc::new(Witness::of_generation(cluster.actors.generation()));
    backup.witnesses.borrow_mut().push((cluster.history.era(), witness.clone()));
    tokio::select! {
        () = witness.change_leases_and_users(|| any_voter(cluster), WITNESS_INTERVAL) => {}
        () = cluster.actors.faults_end() => {}
    }
}

impl Backup {
    pub fn add_to(world: &mut World, seed: u64) -> Self {
        std::fs::write(KEY_FILE, generate_key()).expect("the real disk works");
        let text = "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test\n";
        std::fs::write(CREDENTIALS_FILE, text).expect("the real disk works");
        world.flags.extend([
            format!("--rusd-backup-to={}", url()),
            format!("--rusd-backup-key-file={KEY_FILE}"),
            format!("--rusd-backup-credentials-file={CREDENTIALS_FILE}"),
            "--rusd-backup-base-interval=30s".into(),
            "--rusd-backup-verify-interval=25s".into(),
        ]);
        let access = StoreAccess {
            url: StoreUrl::parse(&url()).expect("a URL"),
            key_file: Some(KEY_FILE.into()),
            plaintext: false,
            credentials_file: Some(CREDENTIALS_FILE.into()),
            instance_role: false,
        };
        Self {
            store: ObjectStore::new(seed),
            is_space_short: Cell::new(false),
            access,
            witnesses: RefCell::default(),
            witnessed_until: Cell::new(0),
            eras_ms: RefCell::default(),
            seed,
            samples: RefCell::default(),
        }
    }

    /// Runs the store, and samples the members' condition. It never returns.
    pub async fn serve(&self, cluster: &Cluster) {
        let sampling = async {
            loop {
                self.sample(cluster);
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
        };
        let address = format!("{}:9000", address(0));
        tokio::join!(self.store.clone().serve(&address), sampling);
    }

    fn sample(&self, cluster: &Cluster) {
        let has_link = |at: &usize| {
            let broken = &*cluster.broken_links.borrow() | &*cluster.severed_links.borrow();
            !broken.iter().any(|(from, to)| from == at || to == at)
        };
        let is_healthy = |at: &usize| {
            let seat = &cluster.seats[*at];
            seat.is_running.get()
                && !seat.is_paused.get()
                && !seat.is_in_transition.get()
                && seat.disk.get() == cluster.healthy_disk(*at)
                && !self.is_space_short.get()
                && has_link(at)
        };
        let mut faults = cluster.seats.iter().map(|seat| seat.disk.get().fault);
        self.eras_ms.borrow_mut().entry(cluster.history.era()).or_insert(now_ms());
        self.samples.borrow_mut().push(Sample {
            time_ms: now_ms(),
            is_space_short: self.is_space_short.get()
                || faults.any(|fault| fault == Some(DiskFault::Full)),
            healthy: cluster.voters().into_iter().filter(is_healthy).collect(),
        });
    }

    /// The archive blocks, so `work` runs on another thread. Its error is a violation.
    async fn with_archive<T: Send + 'static>(
        &self,
        cluster: &Cluster,
        work: impl FnOnce(&Archive) -> Result<T, Failure> + Send + 'static,
    ) -> T {
        let access = self.access.clone();
        let work = move || work(&Archive::open(&access, Arc::default(), Default::default())?);
        match tokio::task::spawn_blocking(work).await.expect("no panic") {
            Ok(result) => result,
            Err(error) => cluster.fail(format!("continuous backup: {error}")).await,
        }
    }

    /// Demands that a new write becomes restorable. Returns its revision, and its window.
    async fn upload(&self, cluster: &Cluster) -> (i64, Window) {
        let value = cluster.between(0..u64::MAX).to_string();
        let revision =
            until_ok(cluster, async |client| client.put("other/uploaded", value.clone()).await)
                .await;
        let since_ms = self.eras_ms.borrow()[&cluster.history.era()];
        let waiting = move |archive: &Archive| {
            let began = Instant::now();
            // An earlier incarnation may have had the same revision.
            let has_it = |window: &Window| {
                (window.start().revision..=window.end().revision).contains(&revision)
                    && window.bases.iter().any(|base| base.modified_ms >= since_ms)
            };
            while began.elapsed() < UPLOAD_TIMEOUT {
                let windows = archive.catalogs()?.into_iter().flat_map(|it| it.windows());
                if let Some(window) =
                    windows.filter(has_it).max_by_key(|it| it.bases[0].modified_ms)
                {
                    return Ok(window);
                }
                std::thread::sleep(Duration::from_millis(500));
            }
            Err(format!("revision {revision} is not restorable after {UPLOAD_TIMEOUT:?}").into())
        };
        (revision, self.with_archive(cluster, waiting).await)
    }

    /// Chooses a revision from `first` on. Returns it, and its window.
    pub async fn choose_point(&self, cluster: &Cluster, first: i64) -> (i64, Window) {
        let (last, window) = self.upload(cluster).await;
        (cluster.between(first.max(window.start().revision)..=last), window)
    }

    /// The arguments with which `rusd restore` restores this revision on each host.
    pub async fn restore_flags(
        &self,
        cluster: &Cluster,
        revision: i64,
        window: &Window,
    ) -> Vec<String> {
        let source = format!("{} {}", url(), access_flags());
        let choice = format!("--timeline={} --to-revision={revision}", window.timeline);
        let line = words(&format!("restore {source} {choice} --dry-run"));
        let point = operator::run(cluster, None, line).await.word("--to-point=");
        if point.is_none() {
            cluster.violation(format!("the backup has revision {revision}, but no point for it"));
        }
        words(&format!("{source} {}", point.unwrap_or_default()))
    }

    /// The flags with which `rusd undo` reads this revision, if the backup has it.
    pub async fn undo_flags(&self, cluster: &Cluster, revision: i64) -> Option<String> {
        let (_, window) = self.upload(cluster).await;
        let flags = format!("--backup={} {} --timeline={}", url(), access_flags(), window.timeline);
        (window.start().revision <= revision).then_some(flags)
    }

    /// From now on, their leases may be revoked without their knowledge.
    pub async fn dismiss_witnesses(&self, cluster: &Cluster) {
        self.witnessed_until.set(revision_at(cluster.voters()[0]).await);
    }

    /// Waits for the last revision to be uploaded, and checks all timelines.
    pub async fn check(&self, cluster: &Cluster, eras: Vec<Era>) {
        self.upload(cluster).await;
        let command = cluster.pick(&["list", "list", "verify"]);
        let line = words(&format!("backup {command} {} {}", url(), access_flags()));
        if !operator::run(cluster, None, line).await.is_success() {
            cluster.violation(format!("backup {command} fails"));
        }
        let (witnesses, samples) = (self.witnesses.take(), self.samples.take());
        let comparison =
            Comparison { eras, witnesses, witnessed_until: self.witnessed_until.get() };
        let mut random = StdRng::seed_from_u64(self.seed);
        let checking = move |archive: &Archive| {
            // A first upload that arrives late has no base, and so does no harm.
            let mut catalogs: Vec<Catalog> = archive.catalogs()?;
            catalogs.retain(|catalog| !catalog.bases.is_empty());
            let (used, eras) = (catalogs.len(), comparison.eras.len());
            if used > eras {
                return Err(format!("{eras} incarnations have used {used} timelines").into());
            }
            let mut compared = 0;
            for windows in catalogs.iter().map(Catalog::windows) {
                check_windows(archive, &windows, &samples)?;
                for window in &windows {
                    compared += comparison.check(archive, window, &mut random)?;
                }
            }
            Ok((used, compared))
        };
        let (timelines, compared) = self.with_archive(cluster, checking).await;
        println!("backup restored: {timelines} timelines, {compared} leases and users compared");
    }
}

/// What the clients have seen.
struct Comparison {
    eras: Vec<Era>,
    witnesses: Vec<(usize, Arc<Witness>)>,
    witnessed_until: i64,
}

impl Comparison {
    /// Restores some points of a window. Returns how many leases and users it has compared.
    fn check(
        &self,
        archive: &Archive,
        window: &Window,
        random: &mut StdRng,
    ) -> Result<usize, Failure> {
        let (first, last) = (window.start().revision, window.end().revision);
        let known = self.eras.iter().flat_map(|era| era.log.numbers());
        let known = Vec::from_iter(known.filter(|revision| (first..last).contains(revision)));
        let (Range { from, to }, scratch, mut compared) = (Range::logged(), Path::new("."), 0);
        for revision in known.sample(random, RESTORES).copied().chain([last]) {
            let point = Point { revision, index: u64::MAX };
            let state = archive.recover(window, window.base_for(point), point, scratch)?;
            let keys = logged_keys(state.keys(from.as_bytes(), to.as_bytes(), scratch)?)?;
            let era = match eras_with(&self.eras, revision, &keys).as_deref() {
                Some([]) => {
                    return Err(format!("{window} has keys that {revision} never had").into());
                }
                Some(&[era]) => era,
                _ => continue,
            };
            // More leases and users may have followed the last revision of a window or an era.
            let is_last_era = era == self.eras.len() - 1;
            let end = if is_last_era { self.witnessed_until } else { self.eras[era].log.end };
            for (_, witness) in
                self.witnesses.iter().filter(|it| it.0 == era && revision < end.min(last))
            {
                let result = witness.compare_entities(&state);
                compared += result.map_err(|error| format!("at revision {revision}: {error}"))?;
            }
        }
        Ok(compared)
    }
}

/// The keys of a backup, in the form of the recorded history.
pub fn logged_keys(found: FoundKeys) -> Result<State, KeysError> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let entry = |kv: rusd_storage::KeyValue| {
        let rusd_storage::KeyValue { create_revision, mod_revision, version, .. } = kv;
        (text(&kv.key), Version { value: text(&kv.value), create_revision, mod_revision, version })
    };
    found.keys.map(|kv| kv.map(entry)).collect()
}

/// Each window must pass its verification, and each gap needs a reason.
fn check_windows(archive: &Archive, windows: &[Window], samples: &[Sample]) -> Result<(), Failure> {
    let scratch = Path::new(".");
    for (at, window) in windows.iter().enumerate() {
        let (bases, start) = (&window.bases[..], window.start());
        let verification =
            Verification { window, bases, live: None, depth: Depth::Records, scratch };
        archive.verify(verification, &mut |_| Ok(()))?;
        let previous = windows[..at].iter().max_by_key(|older| older.end());
        if let Some(previous) = previous.filter(|older| older.end().revision < start.revision) {
            check_gap(previous, window, samples)?;
        }
    }
    Ok(())
}

/// No run reaches the cap, so only a full disk or the quota makes a member give up its history. Any
/// member that has been healthy throughout must then supply it.
fn check_gap(before: &Window, after: &Window, samples: &[Sample]) -> Result<(), Failure> {
    let last = before.segments.last().unwrap_or(&before.bases[0]);
    let period = last.modified_ms - ARRIVAL_MS_MAX..=after.bases[0].modified_ms;
    let during = || samples.iter().filter(|sample| period.contains(&sample.time_ms));
    if !during().any(|sample| sample.is_space_short) {
        return Err(format!("a gap before {after}, although there was space").into());
    }
    let healthy = during().map(|sample| sample.healthy.clone()).reduce(|all, next| &all & &next);
    match healthy.filter(|seats| !seats.is_empty()) {
        Some(seats) => Err(format!("a gap before {after}, held by {}", names(&seats)).into()),
        None => Ok(()),
    }
}
