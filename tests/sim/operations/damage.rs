//! One member is damaged, and crashes during its repair. No other member may exit or stop
//! serving, `/health` must tell the truth, and the member must return without an operator.

use super::members::{add_voter, ensure_voters};
use super::stays_quiet;
use crate::cluster::{Cluster, client_url, directory, name};
use crate::episodes::{Demand, beside};
use crate::faults::{self, break_links};
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, request};
use crate::world::Feature;
use crate::{balancer, checks};
use rand::distr::{Alphanumeric, SampleString};
use rusd_sim::protocol::{Command, Disk, DiskFault, Link};
use rusd_testkit::client::http_request;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long reported health may contradict the writes.
const HEALTH_DELAY: Duration = Duration::from_secs(15);
/// Without its ids a member cannot ask for anything, and an unknown format is never repaired.
const SPARED_FILES: [&str; 2] = ["identity.json", "FORMAT"];

#[derive(Clone, Copy, Debug)]
enum Damage {
    FlippedBit,
    ShortFile,
    MissingFile,
    Disk(DiskFault),
    FlippedBitsBetweenPeers,
}

pub async fn run(cluster: &Cluster) {
    use Damage::*;
    ensure_voters(cluster, 3).await;
    let standbys = cluster.standbys();
    let is_standby = !standbys.is_empty() && cluster.chance(0.3);
    let seat = if is_standby { cluster.pick(&standbys) } else { cluster.victim().await };
    let flags = &cluster.seats[seat].bootstrap_flags;
    flags.borrow_mut().push("--rusd-repair=rejoin".into());
    if !cluster.world.has(Feature::Rejoining) {
        cluster.stop(seat, Command::Kill);
        cluster.restart(seat);
        checks::recovery(cluster).await;
    }
    fill_frames(cluster, cluster.pick(&cluster.voters())).await;
    let kinds = [
        FlippedBit,
        FlippedBit,
        FlippedBit,
        ShortFile,
        MissingFile,
        Disk(DiskFault::ReadErrors),
        Disk(DiskFault::Hung),
        FlippedBitsBetweenPeers,
    ];
    let is_quiet = stays_quiet(cluster, 0.35);
    // A third replacement in a day would end all repairs.
    let may_replace = cluster.memory.damages.replace(cluster.memory.damages.get() + 1) < 2;
    let damage = cluster.pick(if may_replace { &kinds } else { &kinds[kinds.len() - 2..] });
    println!("FAULT {damage:?} at {}", name(seat));
    let is_of_data = !matches!(damage, FlippedBitsBetweenPeers | Disk(DiskFault::Hung));
    cluster.seats[seat].is_in_transition.set(is_of_data);
    cluster.memory.has_damage.set(is_of_data);
    inject(cluster, seat, damage);
    if is_quiet {
        let watchers = cluster.voters().into_iter().map(|seat| check_health(cluster, seat));
        let has_room = cluster.members().len() < cluster.seats.len() && cluster.voters().len() < 5;
        let watched = async {
            let is_balanced = !is_standby && !matches!(damage, FlippedBitsBetweenPeers);
            tokio::select! {
                _ = futures::future::join_all(watchers) => {}
                () = balancer::check(cluster, seat), if is_balanced => {}
                () = endure(cluster, seat, damage) => {}
            }
            faults::heal(cluster);
        };
        let change = async {
            if has_room && cluster.chance(0.5) {
                println!("a member is damaged during a change");
                cluster.pause(4).await;
                add_voter(cluster).await;
            }
        };
        tokio::join!(watched, change);
    } else {
        beside(cluster, Demand::Progress, cluster.pause(8)).await;
    }
    faults::heal(cluster);
    checks::recovery(cluster).await;
    if is_of_data {
        // A start finds what nothing has read yet, before the next episode needs this member.
        cluster.stop(seat, Command::Kill);
        cluster.restart(seat);
        checks::recovery(cluster).await;
    }
    cluster.seats[seat].is_in_transition.set(false);
    cluster.memory.has_damage.set(false);
    flags.borrow_mut().pop();
}

/// Small values alone would stay in the write buffer.
async fn fill_frames(cluster: &Cluster, seat: usize) {
    for number in 0..3 {
        let value = Alphanumeric.sample_string(&mut *cluster.random.borrow_mut(), 33_000);
        let put = request(seat, REQUEST_TIMEOUT, async |client| {
            client.put(format!("other/bulk/{number}"), value).await
        });
        println!("bulk: {:?}", put.await);
    }
}

async fn endure(cluster: &Cluster, seat: usize, damage: Damage) {
    if matches!(damage, Damage::Disk(_) | Damage::FlippedBitsBetweenPeers) {
        tokio::time::sleep(HEALTH_DELAY * cluster.pick(&[2, 3]) / 2).await;
    } else {
        for _ in 0..cluster.pick(&[0, 0, 1, 4]) {
            cluster.pause(2).await;
            println!("FAULT PowerCut at {}", name(seat));
            cluster.stop(seat, Command::PowerCut);
            cluster.restart(seat);
        }
        cluster.pause(8).await;
    }
    checks::progress(cluster).await;
}

fn inject(cluster: &Cluster, seat: usize, damage: Damage) {
    match damage {
        Damage::Disk(fault) => {
            cluster.set_disk(seat, Disk { fault: Some(fault), ..cluster.healthy_disk(seat) });
        }
        Damage::FlippedBitsBetweenPeers => {
            let flips_per_mille = cluster.pick(&[2, 20]);
            let touches = |from, to| from == seat || to == seat;
            break_links(cluster, touches, |link| Link { flips_per_mille, ..link });
        }
        _ => damage_file(cluster, seat, damage).expect("the real disk works"),
    }
}

fn damage_file(cluster: &Cluster, seat: usize, damage: Damage) -> std::io::Result<()> {
    let mut all = files(&directory(seat).join("data/member"));
    // A journal that is missing from its own disk is not repaired: the disk may not be mounted.
    if !matches!(damage, Damage::MissingFile) {
        all.extend(files(&directory(seat).join("wal")));
    }
    // Most files are small markers, so the kind is chosen first.
    let kind = cluster.pick(&[".segment", ".segment", "/db", "journal", ""]);
    let is_of_kind = |path: &&Path| path.to_string_lossy().contains(kind);
    let any: Vec<&Path> = all.iter().map(PathBuf::as_path).collect();
    let chosen: Vec<&Path> = any.iter().copied().filter(is_of_kind).collect();
    let path = cluster.pick(if chosen.is_empty() { &any } else { &chosen });
    // With damage in this file, 0.5.0 never starts again.
    if path.ends_with("PROMOTION") && cluster.world.has(Feature::PreviousRelease) {
        return Ok(());
    }
    let bytes = fs::read(path)?;
    let at = cluster.between(0..=bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0));
    println!("byte {at} of {}", path.display());
    let file = fs::File::options().write(true).open(path)?;
    match damage {
        Damage::ShortFile => file.set_len(at as u64),
        Damage::MissingFile => {
            fs::remove_file(path)?;
            // Until then the simulation keeps a link to the file, for a power cut.
            fs::File::open(path.parent().expect("it is in a directory"))?.sync_all()
        }
        _ => file.write_all_at(&[bytes[at] ^ 1 << cluster.between(0..8)], at as u64),
    }
}

/// The files with any content, in a repeatable order.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let is_spared = SPARED_FILES.iter().any(|name| entry.file_name() == *name);
        match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => found.extend(files(&entry.path())),
            Ok(metadata) if metadata.len() > 0 && !is_spared => found.push(entry.path()),
            _ => {}
        }
    }
    found.sort();
    found
}

/// Compares `/health` with a write, and with a read of everything. It never returns.
async fn check_health(cluster: &Cluster, seat: usize) {
    let url = client_url(seat);
    // What `/health` has wrongly reported, and since when.
    let mut wrong: Option<(bool, Instant)> = None;
    loop {
        let works = checks::write(seat).await.and(checks::hash(seat).await);
        let page = http_request(&url, "GET", "/health", "");
        let page = tokio::time::timeout(REQUEST_TIMEOUT, page).await.ok().flatten();
        let is_healthy = page.is_some_and(|(code, _)| code == 200);
        let since = wrong.filter(|(was, _)| *was == is_healthy).map(|(_, since)| since);
        wrong =
            (is_healthy != works.is_ok()).then(|| (is_healthy, since.unwrap_or(Instant::now())));
        if wrong.take_if(|(_, since)| since.elapsed() > HEALTH_DELAY).is_some() {
            cluster.violation(format!("{} reports health {is_healthy}: {works:?}", name(seat)));
        }
        tokio::time::sleep(RETRY_DELAY * 10).await;
    }
}
