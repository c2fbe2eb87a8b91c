//! One member's state differs from the others', with correct checksums. It must leave service, keep
//! that state through any fault, and save a copy of it before it takes the majority's.
//!
//! It runs alone, because the member serves its wrong state until it notices. The recorded clients
//! would rightly call that a violation.

use super::Loner;
use crate::checks;
use crate::cluster::{Cluster, directory, name};
use crate::episodes::{Demand, episode};
use crate::operator::Task;
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, connect, metric, request, until_ok};
use crate::world::{Feature, MISSED_WRITES};
use rusd_sim::protocol::Command;
use rusd_storage::command::Put;
use rusd_testkit::store::altered::alter_put;
use tokio::time::{sleep, timeout};

pub const LONER: Loner = Loner {
    name: "Divergence",
    share: 0.15,
    prepare: |world| {
        // Until it notices, the member would call a continuous backup damaged.
        let suits = !world.has(Feature::WalDir) && !world.has(Feature::ContinuousBackup);
        world.flags.extend(suits.then(|| "--corrupt-check-time=10s".into()));
        suits
    },
    run: |cluster| Box::pin(run(cluster)),
};

const KEY: &str = "other/diverged";
const RIGHT: &str = "what the majority has";
const WRONG: &str = "what only one member has";

async fn run(cluster: &Cluster) {
    let seat = cluster.victim().await;
    let state = &cluster.seats[seat];
    if cluster.voters().len() < 3 || !diverge(cluster, seat).await {
        return checks::recovery(cluster).await;
    }
    let is_detected = async {
        while metric(seat, "rusd_damaged{condition=\"diverged\"}").await != Some(1.0) {
            sleep(RETRY_DELAY * 10).await;
        }
    };
    if timeout(cluster.world.progress_timeout() * 2, is_detected).await.is_err() {
        return cluster.violation(format!("{} differs, and has not noticed", name(seat)));
    }
    // It refuses snapshots, so the quorum must not need it.
    state.is_in_transition.set(true);
    let others_write = async {
        loop {
            let _ = checks::write(cluster.pick(&cluster.voters())).await;
            sleep(RETRY_DELAY).await;
        }
    };
    tokio::select! {
        () = episode(cluster, Demand::Progress) => {}
        () = others_write => {}
    }
    if cluster.chance(0.5) {
        fall_behind(cluster, seat).await;
    }
    let read =
        async || request(seat, REQUEST_TIMEOUT, async |client| client.read(KEY, true).await).await;
    if let Ok(value) = read().await {
        cluster.violation(format!(
            "{} differs, but serves {:?}",
            name(seat),
            value.map(String::from_utf8)
        ));
    }
    // A restart forgets the decision, and the operator repeats it.
    while read().await.is_err() {
        if accept_majority(cluster, seat).await && cluster.chance(0.3) {
            println!("FAULT PowerCut at {}", name(seat));
            cluster.pause(1).await;
            cluster.stop(seat, Command::PowerCut);
            cluster.restart(seat);
        }
        sleep(cluster.world.election_timeout * 3).await;
    }
    state.is_in_transition.set(false);
    checks::recovery(cluster).await;
    state.differs.set(false);
    if read().await.is_ok_and(|value| value != Some(RIGHT.into())) || !has_kept_copy(seat) {
        return cluster
            .violation(format!("{} lacks the majority's state, or a copy of its own", name(seat)));
    }
    println!("{} has accepted the majority's state", name(seat));
}

/// Changes a put in the member's log. That fails if its state on disk already has the put.
async fn diverge(cluster: &Cluster, seat: usize) -> bool {
    let revision = until_ok(cluster, async |client| client.put(KEY, RIGHT).await).await;
    checks::served_by(cluster, &[seat]).await;
    cluster.stop(seat, Command::Kill);
    // A retry may have written the key twice.
    let change = |put: Put| (put.key == KEY).then(|| Put { value: WRONG.into(), ..put });
    let has_changed = alter_put(&directory(seat).join("data"), change);
    println!("FAULT Divergence at {} and revision {revision}: {has_changed}", name(seat));
    cluster.seats[seat].differs.set(has_changed);
    cluster.restart(seat);
    has_changed
}

/// Keeps the member down until the others have purged the entries that it lacks.
async fn fall_behind(cluster: &Cluster, seat: usize) {
    cluster.stop(seat, Command::Kill);
    // The leader keeps its log for a follower until it takes it for gone.
    sleep(cluster.world.detection_time()).await;
    let other = cluster.voters().into_iter().find(|other| *other != seat).expect("three members");
    let writer = connect(other, REQUEST_TIMEOUT);
    futures::future::join_all((0..MISSED_WRITES).map(|_| writer.put("other/alive", "yes"))).await;
    sleep(cluster.world.election_timeout * 3).await;
    cluster.restart(seat);
}

async fn accept_majority(cluster: &Cluster, seat: usize) -> bool {
    let line = format!("accept-majority {}", name(seat));
    Task::new(cluster, &line, &[seat]).attempt().await.is_some_and(|outcome| outcome.is_success())
}

fn has_kept_copy(seat: usize) -> bool {
    let files =
        std::fs::read_dir(directory(seat).join("data/replaced")).into_iter().flatten().flatten();
    let mut contents = files.filter_map(|file| std::fs::read(file.path()).ok());
    contents.any(|bytes| bytes.windows(WRONG.len()).any(|part| part == WRONG.as_bytes()))
}
