//! Every member saves snapshots on a schedule. A file with a final name is complete whenever it is
//! looked at, also after a power cut. It has a state that the cluster had, and `rusd restore`
//! accepts it.

use crate::backup::logged_keys;
use crate::cluster::{Cluster, directory};
use crate::operator;
use crate::world::{Feature, World};
use rusd_testkit::linearizability::history::State;
use rusd_testkit::linearizability::lineage::{Era, eras_with};
use rusd_testkit::linearizability::wire::Range;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const COPY: &str = "../scheduled.db";

#[derive(Default)]
pub struct Seen {
    /// Each file is read once for each process of its member.
    checked: BTreeSet<(PathBuf, usize)>,
    states: Vec<(PathBuf, i64, State)>,
}

pub fn add_flags(world: &mut World) {
    if world.has(Feature::ScheduledBackups) {
        let flags = ["dir=backups", "by=all", "keep=2", "interval=20s"];
        world.flags.extend(flags.map(|flag| format!("--rusd-backup-{flag}")));
    }
}

pub async fn run(cluster: &Cluster) {
    while !cluster.actors.are_faults_over() {
        for (seat, state) in cluster.seats.iter().enumerate() {
            let mut seen = cluster.actors.scheduled_backups.borrow_mut();
            for file in files(seat) {
                if !seen.checked.insert((file.clone(), state.starts.get())) {
                    continue;
                }
                match read(&file) {
                    Ok((revision, keys)) => seen.states.push((file.clone(), revision, keys)),
                    Err(error) => cluster.violation(format!("{}: {error}", file.display())),
                }
                std::fs::copy(file, COPY).expect("the real disk works");
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if Path::new(COPY).exists() {
        let restore =
            operator::words(&format!("restore --other-members {COPY} --data-dir=restored"));
        match operator::run(cluster, None, restore).await.is_success() {
            true => println!("a scheduled backup was restored"),
            false => cluster.violation("a scheduled backup cannot be restored"),
        }
    }
}

fn read(file: &Path) -> Result<(i64, State), Box<dyn std::error::Error>> {
    if !rusd_etcdfiles::bolt::check_digest(file)? {
        return Err("it has no digest".into());
    }
    let Range { from, to } = Range::logged();
    let found = rusd::backup::keys::find(file, from.as_bytes(), to.as_bytes(), 0)?;
    Ok((found.revision, logged_keys(found)?))
}

pub fn check(cluster: &Cluster, eras: &[Era]) {
    for (file, revision, keys) in &cluster.actors.scheduled_backups.borrow().states {
        if eras_with(eras, *revision, keys).is_some_and(|eras| eras.is_empty()) {
            cluster.violation(format!("{} has keys that {revision} never had", file.display()));
        }
    }
}

/// In a repeatable order.
fn files(seat: usize) -> BTreeSet<PathBuf> {
    let entries =
        std::fs::read_dir(directory(seat).join("backups")).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| path.extension() == Some("db".as_ref()))
        .collect()
}
