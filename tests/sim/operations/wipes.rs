//! A voter starts without its data, or with an old copy. It must do no harm until it is replaced.

use super::members::{self, ensure_voters, replace_seat};
use super::stays_quiet;
use crate::checks;
use crate::cluster::{Cluster, directory, name, wipe};
use crate::episodes::{Demand, beside};
use crate::requests::{REQUEST_TIMEOUT, request, until_ok, until_ok_at};
use rusd_sim::protocol::Command;
use std::path::Path;

const KEY: &str = "other/before-wipe";

pub async fn run(cluster: &Cluster) {
    ensure_voters(cluster, 3).await;
    let seat = cluster.victim().await;
    if cluster.voters().len() == 3 && stays_quiet(cluster, 0.35) {
        wipe_new_member(cluster, seat).await;
    } else if stays_quiet(cluster, 0.5) {
        // Raft does not survive a lost promise together with a second fault.
        roll_back(cluster, seat).await;
    } else {
        // A founder whose list has only itself would begin a second cluster.
        cluster.set_bootstrap_flags(seat, &cluster.members(), cluster.pick(&["new", "existing"]));
        cluster.retire(seat, Command::Kill);
        wipe(seat);
        println!("FAULT {} starts without its data", name(seat));
        beside(cluster, Demand::Progress, run_for_a_while(cluster, seat)).await;
    }
    beside(cluster, Demand::Progress, replace_seat(cluster, seat)).await;
}

async fn run_for_a_while(cluster: &Cluster, seat: usize) {
    cluster.seats[seat].is_in_transition.set(true);
    cluster.seats[seat].note_wipe();
    cluster.pause(2).await;
    cluster.restart(seat);
    cluster.pause(8).await;
}

async fn roll_back(cluster: &Cluster, seat: usize) {
    // No member runs during the copy, so it is like a snapshot of the volume.
    let copy = Path::new("copy");
    replace_directory(&directory(seat), copy);
    cluster.pause(5).await;
    if cluster.chance(0.7) {
        // The member certainly acknowledges entries that the copy lacks.
        checks::recovery(cluster).await;
    }
    cluster.retire(seat, Command::Kill);
    wipe(seat);
    std::fs::rename(copy, directory(seat)).expect("the real disk works");
    println!("FAULT {} starts with an old copy of its data", name(seat));
    run_for_a_while(cluster, seat).await;
    checks::progress(cluster).await;
}

/// One voter misses that a new member has started. That member acknowledges a write, and is wiped
/// while the leader is down. The two that are left must not elect a leader, which would lack it.
async fn wipe_new_member(cluster: &Cluster, seat: usize) {
    let (voters, standbys) = (cluster.voters(), cluster.standbys());
    let outcome = members::register_replacement(cluster, seat).await;
    cluster.set_roles(&voters, &standbys);
    let mut others = members::serving_voters(cluster);
    checks::served_by(cluster, &others).await;
    let leader = cluster.leader().await.unwrap_or(others[0]);
    others.retain(|other| *other != leader);
    let stale = others[0];
    cluster.retire(stale, Command::Kill);
    members::start(cluster, seat, outcome.as_ref());
    let value = cluster.between(0..u64::MAX).to_string();
    let write = until_ok_at(seat, async |client| client.put(KEY, value.clone()).await);
    // If the leader has lost its place meanwhile, the election waits for all voters.
    let is_written = tokio::time::timeout(cluster.world.progress_timeout(), write).await.is_ok();
    if is_written {
        println!("FAULT {} is wiped, and only {} has its write", name(seat), name(leader));
        cluster.retire(leader, Command::Kill);
        members::empty(cluster, seat);
        cluster.set_bootstrap_flags(seat, &voters, "new");
        cluster.restart(stale);
        cluster.restart(seat);
        tokio::time::sleep(cluster.world.election_timeout * 8).await;
        let read = request(stale, REQUEST_TIMEOUT / 4, async |client| client.get(KEY).await).await;
        println!("a read without the leader: {:?}", read.map(drop));
    }
    voters.iter().for_each(|seat| cluster.restart(*seat));
    let found = until_ok(cluster, async |client| client.get(KEY).await).await;
    if is_written && found != Some(value.into()) {
        cluster.violation("the vote of a wiped member has lost a write");
    }
}

pub fn replace_directory(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    copy_directory(from, to).expect("the real disk works");
}

fn copy_directory(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
