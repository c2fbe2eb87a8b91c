//! Writes a plan, and verifies the result by planning again. A run keeps no state of its own, so
//! after an interruption the next one continues from what it finds.

use super::graph::Graph;
use super::health::{Health, finished_finalizers};
use super::plan::{Action, Plan};
use super::schedule::{Position, STOP, Schedule, Stage};
use super::{live, show};
use crate::kv::cluster::{Cluster, Pages};
use crate::kv::range::KeyRange;
use crate::undo::progress::ProgressBar;
use crate::undo::write::{Writer, read_current};
use futures::stream::{self, StreamExt};
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::print::{stderr_escaped, stderr_line};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time for the controllers' informers to receive a wave, and more for each object in it.
const WAVE_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_PER_OBJECT: Duration = Duration::from_micros(500);
/// Time for controllers to create pods, which they retry with a backoff.
const WEBHOOK_PAUSE: Duration = Duration::from_secs(6);
/// Time for controllers to react before the result is checked.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The controller manager renews its lease every 2 seconds.
const LEASE_OBSERVATION: Duration = Duration::from_secs(5);
/// A further pass restores what a deletion in progress has removed during the previous one.
const MAX_PASSES: usize = 3;
/// Concurrent transactions, which share the members' disk syncs.
const MAX_IN_FLIGHT: usize = 64;
/// Objects that are written together. Few, so that dependents follow their owners closely.
const BATCH_OBJECTS: usize = 256;

pub async fn run(cluster: &Cluster, mut plan: Plan<'_>, revision: i64) -> Outcome {
    let Plan { graph, request, .. } = plan;
    if request.controllers_stopped {
        check_stopped(cluster, &request.prefix).await?;
    }
    let resume_hint = match request.accidents[..] {
        [] => format!("Run it again with --to-revision={revision} to resume"),
        _ => "Run the same command again to resume".into(),
    };
    let is_finalized = |index: &usize| {
        plan.changed(*index).is_none()
            && !finished_finalizers(&graph.objects[*index], plan.current(*index)).is_empty()
    };
    let finalized = plan.with(Action::Restore).filter(is_finalized).collect();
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
        let mut removed = verify(&mut plan, &written).map_err(interrupted)?;
        if !Schedule::make(&plan).is_empty() {
            continue;
        }
        let mut health = Health::check(&plan, &finalized);
        if !health.not_ready.is_empty() && can_become_ready(cluster, &plan).await? {
            stderr_line("Waiting for the workloads...");
            let began = Instant::now();
            while !health.not_ready.is_empty() && began.elapsed() < request.wait {
                sleep(WAVE_PAUSE).await;
                plan = Plan::make(Some(cluster), graph, request).await.map_err(interrupted)?;
                removed = verify(&mut plan, &written).map_err(interrupted)?;
                health = Health::check(&plan, &finalized);
            }
        }
        let format = cluster.settings.printer.format;
        return show::restored(&plan, written.len() - removed, removed, &health, format);
    }
    fail(FAILED, format!("objects are still being deleted. {resume_hint}"))
}

async fn can_become_ready(cluster: &Cluster, plan: &Plan<'_>) -> Outcome<bool> {
    let nodes = KeyRange::prefixed(format!("{}minions/", plan.request.prefix).as_bytes());
    Ok(!plan.request.controllers_stopped && Pages::new(cluster, &nodes, 0).peek().await?.is_some())
}

/// Fails if a mark was not cleared, or is back.
async fn check_unmarked(cluster: &Cluster, plan: &Plan<'_>) -> Outcome {
    let marked = plan.with(Action::Restore).filter(|index| plan.unmarks(*index));
    let marked =
        marked.map(|index| &plan.graph.objects[index]).filter(|it| !it.is(&["namespaces"]));
    let keys = marked.map(|object| object.kv.key.clone()).collect();
    let current = live::read(Some(cluster), &plan.request.prefix, &keys).await?;
    match current.values().find(|now| now.is_terminating) {
        Some(now) => fail(FAILED, format!("{now} is Terminating again, so the rest must wait")),
        None => Ok(()),
    }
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
    let planned = cluster.current_revision(&root).await?;
    let commit = |indexes: Vec<usize>| async move {
        let changes = indexes.iter().map(|index| schedule.change(*index)).collect();
        Writer::new(cluster, planned).write(changes).await.map(|()| indexes.len())
    };
    let mut bar = ProgressBar::new(schedule.steps.len());
    // An interrupted run may have written the previous wave just now.
    let is_resumed = (plan.request.object.is_none() || plan.has_hidden_references)
        && plan.with(Action::Exists).next().is_some();
    let mut pause = if is_resumed { WAVE_PAUSE } else { Duration::ZERO };
    for wave in schedule.steps.chunk_by(|one, other| one.0.wave == other.0.wave) {
        let (stage, _) = wave[0].0.wave;
        if !plan.request.controllers_stopped {
            sleep(if stage == Stage::Webhook { pause.max(WEBHOOK_PAUSE) } else { pause }).await;
        }
        if stage > Stage::Marked {
            check_unmarked(cluster, plan).await?;
        }
        pause = WAVE_PAUSE + PAUSE_PER_OBJECT.mul_f64(wave.len() as f64);
        let ranks = wave.chunk_by(|(one, ..), (other, ..)| one.root_rank == other.root_rank);
        let batches = ranks.flat_map(|steps| steps.chunks(BATCH_OBJECTS));
        for round in batches.flat_map(|steps| rounds(plan.graph, steps)) {
            let mut commits = stream::iter(round).map(commit).buffer_unordered(MAX_IN_FLIGHT);
            while let Some(count) = commits.next().await {
                bar.advance(count?);
            }
        }
    }
    Ok(())
}

/// Groups objects into rounds of independent transactions.
///
/// A transaction has at most one object of each resource. Kubernetes resumes a watch after the
/// revision of its last event, so an informer whose watch ends within a transaction would never
/// see the rest. Within that limit an object joins its owner, before a controller can miss it.
fn rounds(graph: &Graph, steps: &[(Position, usize)]) -> Vec<Vec<Vec<usize>>> {
    let mut rounds: Vec<Vec<Vec<usize>>> = Vec::new();
    let mut places: HashMap<usize, (usize, usize)> = HashMap::new();
    for &(_, index) in steps {
        let earlier = || graph.dependencies(index).filter_map(|other| places.get(&other).copied());
        let differs =
            |other: &usize| graph.objects[*other].resource != graph.objects[index].resource;
        let (round, txn) = match earlier().max() {
            Some(last)
                if earlier().all(|place| place == last || place.0 < last.0)
                    && rounds[last.0][last.1].iter().all(differs) =>
            {
                last
            }
            last => {
                let round = last.map_or(0, |(round, _)| round + 1);
                rounds.resize(rounds.len().max(round + 1), Vec::new());
                rounds[round].push(Vec::new());
                (round, rounds[round].len() - 1)
            }
        };
        rounds[round][txn].push(index);
        places.insert(index, (round, txn));
    }
    rounds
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
                || object.is_uncounted()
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
            Some(_) if plan.changed(index).is_some() => Some("it was changed again".into()),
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
