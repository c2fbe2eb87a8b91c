//! Continuous backup in a simulated world: the members upload to a faulty store, and at the end
//! random revisions are restored and compared with what the cluster had.

use crate::cluster::{Cluster, client_url, request};
use crate::membership::Change;
use crate::object_store::ObjectStore;
use crate::witness::Witness;
use crate::world::World;
use rusd::backup::continuous::catalog::Window;
use rusd::backup::continuous::verify::{Depth, Verification};
use rusd::backup::continuous::{Archive, generate_key};
use rusd::config::{StoreAccess, StoreUrl};
use rusd_sim::protocol::address;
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

pub struct Backup {
    access: StoreAccess,
    store: Arc<ObjectStore>,
    witness: Arc<Witness>,
    seed: u64,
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
        Some(Self { access, store: ObjectStore::new(seed), witness: Arc::default(), seed })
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
        tokio::join!(self.witness.run(&urls), faults);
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
        let checking = tokio::task::spawn_blocking(move || {
            let archive = Archive::open(&access, Arc::default(), Default::default())?;
            let windows = wait_for(&archive, revision)?;
            check_windows(&archive, &windows)?;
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

/// No run reaches the cap, so there must be one window, and it must pass its verification.
fn check_windows(archive: &Archive, windows: &[Window]) -> Result<(), Failure> {
    let scratch = Path::new(".");
    for (at, window) in windows.iter().enumerate() {
        let (bases, start) = (&window.bases[..], window.start());
        let verification =
            Verification { window, bases, live: None, depth: Depth::Records, scratch };
        archive.verify(verification, &mut |_| Ok(()))?;
        let end = windows[..at].iter().map(|older| older.end().revision).max();
        if end.is_some_and(|end| end < start.revision) {
            return Err(format!("a gap before {window}").into());
        }
    }
    Ok(())
}
