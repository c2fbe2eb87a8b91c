//! Continuous backup in a simulated world: the members upload to a faulty store, and at the end
//! random revisions are restored and compared with what the cluster had.

use crate::cluster::{Cluster, Seats, client_url, names, request};
use crate::membership::Change;
use crate::world::World;
use rusd::backup::continuous::catalog::Window;
use rusd::backup::continuous::time::now_ms;
use rusd::backup::continuous::verify::{Depth, Verification};
use rusd::backup::continuous::{Archive, generate_key};
use rusd::config::{StoreAccess, StoreUrl};
use rusd_sim::protocol::{DiskFault, address};
use rusd_testkit::object_store::ObjectStore;
use rusd_testkit::witness::Witness;
use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The flag that an earlier release lacks.
pub const FLAG: &str = "--rusd-backup-to";
/// One in this many seeds has a continuous backup.
const SEEDS_PER_BACKUP: u64 = 4;
const RESTORES: usize = 100;
/// The longest retry delay of a base, and of a request that hangs.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// A segment may reach the faulty store this long after its cut.
const ARRIVAL_MS_MAX: i64 = 20_000;

/// The members' condition at a time, by the store's clock.
struct Sample {
    time_ms: i64,
    is_any_disk_full: bool,
    /// Those that hold their history, and can be asked for it.
    healthy: Seats,
}

pub struct Backup {
    access: StoreAccess,
    store: Arc<ObjectStore>,
    witness: Arc<Witness>,
    seed: u64,
    samples: RefCell<Vec<Sample>>,
}

impl Backup {
    /// Adds a backup to the world of some seeds. The witness knows only one cluster incarnation.
    pub fn add_to(world: &mut World, seed: u64, unknown_flags: &str) -> Option<Self> {
        if seed % SEEDS_PER_BACKUP != 1 || unknown_flags.contains(FLAG) {
            return None;
        }
        world.changes.retain(|change| !matches!(change, Change::Restore | Change::ForceNewCluster));
        // Members run in directories beside this process's.
        let (key, credentials) = ("../0/backup-key", "../0/backup-credentials");
        std::fs::write(key, generate_key()).expect("the real disk works");
        let text = "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test\n";
        std::fs::write(credentials, text).expect("the real disk works");
        let url = format!("s3://bucket/path?endpoint=http://{}:9000", address(0));
        world.flags.extend([
            format!("{FLAG}={url}"),
            format!("--rusd-backup-key-file={key}"),
            format!("--rusd-backup-credentials-file={credentials}"),
            "--rusd-backup-base-interval=20s".into(),
            "--rusd-backup-verify-interval=15s".into(),
        ]);
        let access = StoreAccess {
            url: StoreUrl::parse(&url).expect("a URL"),
            key_file: Some(key.into()),
            plaintext: false,
            credentials_file: Some(credentials.into()),
            instance_role: false,
        };
        Some(Self {
            access,
            store: ObjectStore::new(seed),
            witness: Arc::default(),
            seed,
            samples: RefCell::default(),
        })
    }

    /// Runs the store. It never returns.
    pub async fn serve(&self) {
        self.store.clone().serve(&format!("{}:9000", address(0))).await;
    }

    /// Runs the witness and the store's faults, until it is dropped.
    pub async fn disturb(&self, cluster: &Cluster) {
        let urls: Vec<String> = (0..cluster.world.members).map(client_url).collect();
        let faults = async {
            loop {
                let rate = cluster.pick(&[0.0, 0.0, 0.2, 0.6, 1.0]);
                println!("the object store fails {rate} of its requests");
                self.store.set_fault_rate(rate);
                cluster.pause(20).await;
            }
        };
        let sampling = async {
            loop {
                self.sample(cluster);
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
        };
        tokio::join!(self.witness.run(&urls), faults, sampling);
    }

    fn sample(&self, cluster: &Cluster) {
        let is_healthy = |at: &usize| {
            let seat = &cluster.seats[*at];
            seat.is_running.get()
                && !seat.is_paused.get()
                && !seat.is_in_transition.get()
                && seat.disk.get() == cluster.healthy_disk(*at)
                && !cluster.broken_links.borrow().iter().any(|(from, to)| from == at || to == at)
        };
        let mut faults = cluster.seats.iter().map(|seat| seat.disk.get().fault);
        self.samples.borrow_mut().push(Sample {
            time_ms: now_ms(),
            is_any_disk_full: faults.any(|fault| fault == Some(DiskFault::Full)),
            healthy: cluster.members().into_iter().filter(is_healthy).collect(),
        });
    }

    /// Heals the store, and removes the witness's leases, which would count as abandoned.
    pub async fn heal(&self, cluster: &Cluster) {
        self.store.set_fault_rate(0.0);
        self.witness.revoke_leases(&client_url(cluster.members()[0])).await;
    }

    /// Waits for the last revision to be uploaded, and checks the backup.
    pub async fn check(&self, cluster: &Cluster) {
        let status =
            request(cluster.members()[0], UPLOAD_TIMEOUT, async |client| client.status().await);
        let revision =
            status.await.ok().and_then(|status| status.header).map_or(0, |at| at.revision);
        let (access, witness, seed) = (self.access.clone(), self.witness.clone(), self.seed);
        let samples = self.samples.take();
        let checking = tokio::task::spawn_blocking(move || {
            let archive = Archive::open(&access, Arc::default(), Default::default())?;
            let windows = wait_for(&archive, revision)?;
            check_windows(&archive, &windows, &samples)?;
            let compared = witness.compare(&archive, &windows, (RESTORES, seed), Path::new("."))?;
            Ok::<_, Failure>((windows.len(), compared))
        });
        match checking.await.expect("no panic") {
            Ok((windows, compared)) => {
                println!(
                    "backup restored: {windows} windows, {compared} leases and users compared"
                );
            }
            Err(error) => cluster.violation(format!("continuous backup: {error}")),
        }
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

fn wait_for(archive: &Archive, revision: i64) -> Result<Vec<Window>, Failure> {
    let began = Instant::now();
    while began.elapsed() < UPLOAD_TIMEOUT {
        let catalogs = archive.catalogs()?;
        let windows: Vec<Window> = catalogs.iter().flat_map(|catalog| catalog.windows()).collect();
        // A first upload that arrives late has no base, and so does no harm.
        let used = catalogs.iter().filter(|catalog| !catalog.bases.is_empty()).count();
        if used > 1 {
            return Err(format!("one cluster has used {used} timelines").into());
        }
        if windows.iter().any(|window| window.end().revision >= revision) {
            return Ok(windows);
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    Err(format!("revision {revision} is not restorable after {UPLOAD_TIMEOUT:?}").into())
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

/// No run reaches the cap or the quota, so only a full disk makes a member give up its history. Any
/// member that has been healthy throughout must then supply it.
fn check_gap(before: &Window, after: &Window, samples: &[Sample]) -> Result<(), Failure> {
    let last = before.segments.last().unwrap_or(&before.bases[0]);
    let period = last.modified_ms - ARRIVAL_MS_MAX..=after.bases[0].modified_ms;
    let during = || samples.iter().filter(|sample| period.contains(&sample.time_ms));
    if !during().any(|sample| sample.is_any_disk_full) {
        return Err(format!("a gap before {after}, although no disk was full").into());
    }
    let healthy = during().map(|sample| sample.healthy.clone()).reduce(|all, next| &all & &next);
    match healthy.filter(|seats| !seats.is_empty()) {
        Some(seats) => Err(format!("a gap before {after}, held by {}", names(&seats)).into()),
        None => Ok(()),
    }
}
