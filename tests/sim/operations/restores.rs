//! All voters are restored, from a snapshot file or from the continuous backup, as the guide says.
//! The recorded clients check that the new cluster has exactly the chosen state.

use super::disasters::{begin_era, bump_above_all, bump_flag, conclude_era, strand};
use super::members::empty;
use crate::checks;
use crate::cluster::{Cluster, name, wipe};
use crate::episodes::{Demand, beside};
use crate::operator::{self, words};
use crate::requests::{RETRY_DELAY, revision_at, until_ok};
use rusd_sim::protocol::Command;
use rusd_testkit::linearizability::lineage::Descent;
use tokio::time::sleep;

const FILE: &str = "../backup.db";

/// What the operator knows of the newest snapshot file.
#[derive(Clone, Copy)]
pub struct Snapshot {
    era: usize,
    revision: i64,
}

pub async fn run(cluster: &Cluster) {
    let old = cluster.memory.snapshot.get().filter(|_| cluster.chance(0.4));
    let backup = cluster.backup.as_ref().filter(|_| old.is_none() && cluster.chance(0.6));
    let first = revision_at(cluster.pick(&cluster.voters())).await;
    let snapshot = match old {
        Some(old) => old,
        None => save(cluster).await,
    };
    // These writes are lost, unless the continuous backup has them.
    beside(cluster, Demand::Progress, cluster.pause(2)).await;
    checks::recovery(cluster).await;
    cluster.reused_leases.verify(cluster).await;
    let point = match backup {
        Some(backup) => Some((backup, backup.choose_point(cluster, first).await)),
        None => None,
    };
    let voters = cluster.voters();
    for seat in cluster.members() {
        cluster.retire(seat, Command::Kill);
    }
    let wiped = cluster.some_of(&voters, cluster.pick(&[0.0, 0.0, 0.5, 1.0]));
    wiped.iter().for_each(|seat| wipe(*seat));
    let (mut flags, descent) = match point {
        Some((backup, (revision, ref window))) => {
            let flags = backup.restore_flags(cluster, revision, window).await;
            let kept = revision..=revision;
            (flags, Descent { parent: cluster.history.era(), kept, is_bumped: true })
        }
        None => {
            let (kept, is_bumped) = (snapshot.revision..=snapshot.revision, cluster.chance(0.8));
            let bump = match is_bumped {
                true => bump_flag(cluster, snapshot.revision),
                false => "--bump-revision=0".into(),
            };
            (words(&format!("{bump} {FILE}")), Descent { parent: snapshot.era, kept, is_bumped })
        }
    };
    if old.is_some() {
        flags.insert(0, format!("--members={}", cluster.peer_list(&voters)));
    }
    // The hosts run the command of the present release, so they have that one.
    voters.iter().for_each(|seat| cluster.seats[*seat].is_former.set(false));
    begin_era(cluster, &voters, descent);
    cluster.set_roles(&voters, &[]);
    // A restored cluster may have another ID, so no old member can rejoin it.
    let stranded = Vec::from_iter(cluster.memory.stranded.borrow().keys().copied());
    stranded.into_iter().for_each(|seat| empty(cluster, seat));
    let late = (voters.len() > 2 && wiped.is_empty() && cluster.chance(0.3)).then(|| voters[2]);
    // An older format prevents the clock's bump. If it went away while one member has yet to serve,
    // that member would add the bump late. That is safe, but an era has only one beginning here.
    let formats = cluster.formats.get();
    let place = cluster.between(0..formats.len());
    cluster.formats.set(&formats[place..=place]);
    flags.push(format!("--rusd-storage-format={}", formats[place]));
    // Without the clock and the old data, only the operator knows which revisions were used.
    let is_default = !flags.iter().any(|flag| flag.starts_with("--bump-revision="));
    if formats[place] != 3 && !wiped.is_empty() && is_default && point.is_none() {
        flags.insert(0, bump_above_all(cluster, snapshot.revision));
    }
    // Until all hosts serve, one that was delayed may add its own clock too.
    let end_gaps = cluster.history.allow_gap(0..=i64::MAX);
    restore_all(cluster, &voters, flags, late).await;
    checks::recovery(cluster).await;
    end_gaps(revision_at(voters[0]).await);
    conclude_era(cluster).await;
    cluster.formats.set(formats);
}

async fn save(cluster: &Cluster) -> Snapshot {
    let seat = cluster.pick(&cluster.members());
    let line = format!("ctl snapshot save {FILE}");
    operator::Task::new(cluster, &line, &[seat]).complete().await;
    let found = rusd::backup::keys::find(FILE.as_ref(), b"none", b"", 0);
    let revision = found.expect("a saved snapshot is intact").revision;
    let snapshot = Snapshot { era: cluster.history.era(), revision };
    cluster.memory.snapshot.set(Some(snapshot));
    snapshot
}

/// The voter `late` first returns with its old data, while the others serve.
async fn restore_all(
    cluster: &Cluster,
    voters: &[usize],
    mut flags: Vec<String>,
    late: Option<usize>,
) {
    let punctual = Vec::from_iter(voters.iter().copied().filter(|seat| Some(*seat) != late));
    let mut next = 0;
    while let Some(&seat) = punctual.get(next) {
        // The hosts that are restored already need a new flag too.
        next = if restore(cluster, seat, &mut flags).await { next + 1 } else { 0 };
    }
    punctual.iter().for_each(|seat| cluster.restart(*seat));
    if let Some(seat) = late {
        println!("FAULT {} returns with its data from before the restore", name(seat));
        cluster.restart(seat);
        strand(cluster, &[seat]);
        cluster.pause(10).await;
        checks::served_by(cluster, &punctual).await;
        cluster.retire(seat, Command::Kill);
        cluster.memory.stranded.borrow_mut().remove(&seat);
        cluster.admit_clients(seat, true);
        cluster.seats[seat].is_in_transition.set(false);
        if !restore(cluster, seat, &mut flags).await {
            cluster.violation(format!("{} refuses what the others have accepted", name(seat)));
        }
        cluster.restart(seat);
    }
    let serves = async {
        while checks::write(voters[0]).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    };
    beside(cluster, Demand::Nothing, serves).await;
}

/// Returns false if the host has asked for a larger bump or a member list, which is then among the
/// flags.
async fn restore(cluster: &Cluster, seat: usize, flags: &mut Vec<String>) -> bool {
    let line = [words("restore"), flags.clone(), cluster.fixed_flags(seat)].concat();
    if cluster.chance(0.3) {
        tokio::select! {
            _ = operator::run(cluster, Some(seat), line.clone()) => {}
            () = sleep(cluster.world.longest_sync().mul_f64(cluster.between(0.0..20.0))) => {
                println!("FAULT PowerCut during the restore of {}", name(seat));
                cluster.retire(seat, Command::PowerCut);
            }
        }
    }
    let mut outcome = operator::run(cluster, Some(seat), line.clone()).await;
    if outcome.output.contains("If it runs, correct the clocks") {
        // The upload that looks old may itself come from a wrong clock.
        cluster.correct_clocks();
        while outcome.output.contains("If it runs, correct the clocks") {
            until_ok(cluster, async |client| client.put("other/alive", "yes").await).await;
            sleep(RETRY_DELAY * 10).await;
            outcome = operator::run(cluster, Some(seat), line.clone()).await;
        }
    }
    // A host that has joined cannot always tell that the founders had the default token.
    if outcome.output.contains("or etcd-cluster if they have none") {
        let line = [line, words("--initial-cluster-token=etcd-cluster")].concat();
        outcome = operator::run(cluster, Some(seat), line).await;
    }
    if outcome.is_success() {
        return true;
    }
    // Of the lists that it prints, the backup's comes last.
    for start in ["--bump-revision=", "--members="] {
        if let Some(flag) = outcome.word(start).filter(|flag| !flags.contains(flag)) {
            flags.retain(|other| !other.starts_with(start));
            flags.insert(0, flag);
            return false;
        }
    }
    cluster.fail(format!("{} cannot be restored: {}", name(seat), outcome.output)).await
}
