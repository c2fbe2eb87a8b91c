//! Every member saves snapshots on a schedule. A file with a final name is complete whenever it is
//! looked at, also after a power cut, and `rusd restore` accepts it.

use super::{Actor, Phase};
use crate::cluster::{Cluster, directory};
use rusd_etcdfiles::bolt::check_digest;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

pub const ACTOR: Actor = Actor {
    name: "scheduled_backups",
    phase: Phase::DuringFaults,
    share: 0.2,
    prepare: |world| {
        let flags = ["dir=backups", "by=all", "keep=2", "interval=15s"];
        world.flags.extend(flags.map(|flag| format!("--rusd-backup-{flag}")));
        true
    },
    run: |cluster| Box::pin(run(cluster)),
};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const COPY: &str = "../scheduled.db";

async fn run(cluster: &Cluster) {
    // Each file is read once for each process of its member.
    let mut checked = BTreeSet::new();
    while !cluster.are_faults_over.get() {
        for (seat, state) in cluster.seats.iter().enumerate() {
            for file in files(seat)
                .into_iter()
                .filter(|file| checked.insert((file.clone(), state.starts.get())))
            {
                if !check_digest(&file).is_ok_and(|has_digest| has_digest) {
                    return cluster.violation(format!("the backup {} is damaged", file.display()));
                }
                std::fs::copy(file, COPY).expect("the real disk works");
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if checked.is_empty() {
        return;
    }
    let restore = ["restore", "--other-members", COPY, "--data-dir=restored"];
    match cluster.run_tool(restore.map(String::from).into()).await {
        (Some(0), _) => println!("a scheduled backup was restored"),
        (_, output) => {
            cluster.violation(format!("a scheduled backup cannot be restored: {output}"))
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
