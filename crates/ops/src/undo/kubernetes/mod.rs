//! `rusd undo --namespace` and `--object`: restores deleted Kubernetes objects beside running
//! controllers.
//!
//! | file | contents |
//! |---|---|
//! | `request.rs` | the flags, and the key of the object that they name |
//! | `object.rs` | an object's metadata, and what is special about its kind |
//! | `graph.rs` | the old objects, their owners, and the selection |
//! | `live.rs` | reads of the current state |
//! | `plan.rs`, `conflicts.rs` | what to do with each object, and what is in the way |
//! | `schedule.rs`, `uid.rs` | the write order and the UIDs, and why the objects survive |
//! | `restore.rs` | writes and verifies |
//! | `manifests.rs` | `--output` |
//! | `show.rs` | output of the plan and the result |

mod conflicts;
mod graph;
mod live;
mod manifests;
mod object;
mod plan;
mod request;
mod restore;
mod schedule;
mod show;
mod uid;

pub use request::is_requested;

use super::cli::KeyRange;
use super::past::Past;
use super::plan::Confirmation;
use super::{OpenRecords, connect, format, limits};
use graph::Graph;
use plan::Plan;
use request::Request;
use rusd_ctl::Invocation;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use schedule::Schedule;

pub async fn run(mut call: Invocation, open: OpenRecords) -> Outcome {
    let mut request = Request::read(&call.flags, &call.args)?;
    let settings = call.settings().await?;
    let format = format(&settings)?;
    let cluster = if request.is_offline(&call) { None } else { Some(connect(&settings).await?) };
    let cluster = cluster.as_ref();
    let root = request.locate(cluster, call.flags.is_set("etcd-prefix")).await?;
    let past =
        Past::open(&call.flags, open, cluster, root.as_bytes(), request.confirmation).await?;
    let graph = Graph::read(&past, cluster, &request, &root).await?;
    let mut plan = Plan::make(cluster, &graph, &request).await?;
    if let Some(path) = &request.output {
        let (text, count) = manifests::render(&mut plan);
        show::plan(&plan, &past, &[], format);
        manifests::save(path, &text)?;
        return show::saved(&plan, count, path, format);
    }
    let cluster = cluster.expect("only --output works offline");
    let schedule = Schedule::make(&plan);
    show::plan(&plan, &past, &schedule.notes, format);
    schedule.check()?;
    match request.confirmation {
        Confirmation::DryRun => return Ok(()),
        _ if schedule.is_empty() => return show::restored(&plan, 0, 0, format),
        Confirmation::Yes => {}
        Confirmation::Prompt => {
            super::show::confirm()?;
            let shown = plan.conflicts;
            plan = Plan::make(Some(cluster), &graph, &request).await?;
            if let Some(new) = plan.conflicts.iter().find(|new| !shown.contains(new)) {
                return fail(
                    FAILED,
                    format!("nothing was changed, because there is a new conflict: {new}"),
                );
            }
        }
    }
    let outcome = restore::run(cluster, plan, past.revision).await;
    limits::explain(cluster, &KeyRange::prefixed(request.prefix.as_bytes()), outcome).await
}
