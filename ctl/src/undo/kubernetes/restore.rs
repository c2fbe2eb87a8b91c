//! Writes a plan, and verifies the result by planning again. A run keeps no state of its own, so
//! after an interruption the next one continues from what it finds.

use super::plan::{Action, Plan};
use super::schedule::{Position, STOP, Schedule};
use super::show;
use crate::exit::{Exit, FAILED, Outcome, fail};
use crate::print::{stderr_escaped, stderr_line};
use crate::undo::cli::KeyRange;
use crate::undo::cluster::Cluster;
use crate::undo::progress::ProgressBar;
use crate::undo::txn_size::TxnSize;
use crate::undo::write::{Writer, read_current};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

/// Time for the controllers' informers to receive a wave, and more for each object in it.
const WAVE_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_PER_OBJECT: Duration = Duration::from_micros(500);
/// Time for controllers to react before the result is checked.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The controller manager renews its lease every 2 seconds.
const LEASE_OBSERVATION: Duration = Duration::from_secs(5);
/// A further pass restores what a deletion in progress has removed during the previous one.
const MAX_PASSES: usize = 3;

pub async fn run(cluster: &Cluster, mut plan: Plan<'_>, revision: i64) -> Outcome {
    let Plan { graph, request, .. } = plan;
    if request.controllers_stopped {
        check_stopped(cluster, &request.prefix).await?;
    }
    let resume_hint = format!("Run it again with --to-revision={revision} to resume");
    let interrupted = |error: Exit| Exit::Error(FAILED, format!("{error}\n{resume_hint}"));
    let mut written = BTreeSet::new();
    for _ in 0..MAX_PASSES {
        let schedule = Schedule::make(&plan);
        schedule.check()?;
        write(cluster, &plan, &schedule).await.map_err(interrupted)?;
        written.extend(plan.with(Action::Restore));
        stderr_line("Verifying the result...");
        if !request.controllers_stopped {
            sleep(SETTLE_TIME).await;
        }
        plan = Plan::make(Some(cluster), graph, request).await.map_err(interrupted)?;
        let removed = verify(&mut plan, &written).map_err(interrupted)?;
        if Schedule::make(&plan).is_empty() {
            let format = cluster.settings.printer.format;
            return show::restored(&plan, written.len() - removed, removed, format);
        }
    }
    fail(FAILED, format!("objects are still being deleted. {resume_hint}"))
}

async fn check_stopped(cluster: &Cluster, prefix: &str) -> Outcome {
    let key = format!("{prefix}leases/kube-system/kube-controller-manager");
    let before = read_current(cluster, &[key.as_bytes()]).await?;
    if before.iter().any(Option::is_some) {
        sleep(LEASE_OBSERVATION).await;
        if read_current(cluster, &[key.as_bytes()]).await? != before {
            return fail(
                FAILED,
                "nothing was changed, because a kube-controller-manager still renews its lease. \
                 Stop it on every control plane node",
            );
        }
    }
    Ok(())
}

async fn write(cluster: &Cluster, plan: &Plan<'_>, schedule: &Schedule<'_>) -> Outcome {
    let root = KeyRange::prefixed(&plan.graph.objects[plan.graph.root].kv.key);
    let mut writer = Writer::new(cluster, cluster.current_revision(&root).await?);
    let mut bar = ProgressBar::new(schedule.steps.len());
    let mut pause = Duration::ZERO;
    let same_family =
        |one: &(Position, usize), other: &(Position, usize)| one.0.family == other.0.family;
    for wave in schedule.steps.chunk_by(|one, other| one.0.wave == other.0.wave) {
        if !plan.request.controllers_stopped {
            sleep(pause).await;
        }
        pause = WAVE_PAUSE + PAUSE_PER_OBJECT.mul_f64(wave.len() as f64);
        let mut size = TxnSize::default();
        let mut batch = Vec::new();
        for family in wave.chunk_by(same_family) {
            let changes: Vec<_> = family.iter().map(|(_, index)| schedule.change(*index)).collect();
            let mut trial = size;
            if changes.iter().any(|change| trial.starts_new_txn(change, cluster.max_txn_ops.get()))
            {
                size = TxnSize::default();
            }
            for change in changes {
                if size.starts_new_txn(&change, cluster.max_txn_ops.get()) && !batch.is_empty() {
                    writer.write(std::mem::take(&mut batch)).await?;
                    bar.set(writer.processed());
                }
                batch.push(change);
            }
        }
        writer.write(batch).await?;
        bar.set(writer.processed());
    }
    Ok(())
}

/// Fails unless the written objects are intact. Returns how many Kubernetes has replaced or
/// removed in its normal course; these are taken out of the plan.
fn verify(plan: &mut Plan<'_>, written: &BTreeSet<usize>) -> Outcome<usize> {
    let graph = plan.graph;
    let mut removed = 0;
    let mut faults = 0;
    for &index in written {
        let object = &graph.objects[index];
        let expires = || {
            object.is(&["jobs"]) && !object.decode()["spec"]["ttlSecondsAfterFinished"].is_null()
        };
        let is_routine = || {
            plan.doomed.contains(&index)
                || object.is_replaceable()
                || (object.is_automatic() && plan.current(index).is_some())
                || expires()
        };
        let fault = match plan.current(index) {
            // An update makes an encrypted object unrecognizable.
            Some(now) if now.is_encrypted() && now.kv.version > 1 => {
                plan.actions[index] = Some(Action::Exists);
                None
            }
            Some(_) if plan.actions[index] == Some(Action::Exists) => {
                plan.surroundings.taken_addresses(object)
            }
            _ if index != graph.root && is_routine() => {
                plan.actions[index] = Some(Action::Skip);
                removed += 1;
                None
            }
            Some(now) if now.is_terminating => Some("it is being deleted again".into()),
            Some(_) => Some("another object has taken its name".into()),
            None => Some("it is missing".into()),
        };
        if let Some(fault) = fault {
            stderr_escaped(format_args!("  {object}: {fault}"));
            faults += 1;
        }
    }
    if faults == 0 {
        return Ok(removed);
    }
    fail(
        FAILED,
        format!(
            "verification failed for {faults} of {} objects. If they are deleted again, stop the \
             operator that manages them, or {STOP}",
            written.len()
        ),
    )
}
