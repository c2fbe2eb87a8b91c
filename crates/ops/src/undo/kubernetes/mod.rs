//! `rusd undo --accident`, `--namespace` and `--object`: restores Kubernetes objects beside running
//! controllers.
//!
//! | file | contents |
//! |---|---|
//! | `request.rs` | the flags, and the key of the object that they name |
//! | `object.rs` | an object's metadata, and what is special about its kind |
//! | `scope.rs` | the accident, and each object's last state |
//! | `graph.rs` | the old objects, their owners, and the selection |
//! | `live.rs` | reads of the current state |
//! | `plan.rs`, `conflicts.rs` | what to do with each object, and what is in the way |
//! | `schedule.rs`, `uid.rs` | the write order and the UIDs, and why the objects survive |
//! | `intent.rs` | the values to write, without old observations |
//! | `restore.rs`, `health.rs` | writes, and checks the result |
//! | `manifests.rs` | `--output` |
//! | `show.rs` | output of the plan and the result |

mod conflicts;
mod graph;
mod health;
mod intent;
mod live;
mod manifests;
mod object;
mod plan;
mod request;
mod restore;
mod schedule;
mod scope;
mod show;
mod uid;

pub use request::is_requested;

use super::past::{Past, prefer_local_backup};
use super::plan::Confirmation;
use super::{OpenRecords, accidents, connect, format, limits, recent};
use crate::kv::range::KeyRange;
use crate::status::local::{FindLocal, apply_by_default};
use graph::Graph;
use health::Health;
use plan::Plan;
use request::Request;
use rusd_ctl::Invocation;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_gocompat::shell_quote;
use schedule::Schedule;
use scope::Scope;

pub async fn run(mut call: Invocation, open: OpenRecords, find: FindLocal) -> Outcome {
    let mut request = Request::read(&call.flags, &call.args)?;
    let is_offline = request.is_offline(&call);
    let local = if is_offline { None } else { apply_by_default(&mut call, find) };
    let source_flags = source_flags(&call);
    let settings = call.settings().await?;
    let format = format(&settings)?;
    let cluster = if is_offline { None } else { Some(connect(&settings).await?) };
    let cluster = cluster.as_ref();
    if let Some(cluster) = cluster
        && !request.find_prefix(cluster, call.flags.is_set("etcd-prefix")).await?
        && request.is_list()
        && source_flags.is_empty()
    {
        return recent::list_all(cluster, format).await;
    }
    let root = request.locate(cluster).await?;
    let mut retention = None;
    if let Some(cluster) = cluster {
        let backup = local.and_then(|local| local.backup);
        retention =
            prefer_local_backup(&mut call.flags, backup, open, cluster, &request.prefix).await?;
    }
    let key = root.as_deref().map(str::as_bytes);
    let mut past = Past::open(&call.flags, open, cluster, key, request.confirmation).await?;
    if request.is_list() {
        let prefix = &request.prefix;
        return accidents::list(&past, cluster, prefix, retention, &source_flags, format).await;
    }
    let scope = Scope::read(&mut past, cluster, &request, root).await?;
    let graph = Graph::read(&past, cluster, &request, scope).await?;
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
        _ if schedule.is_empty() => {
            return show::restored(&plan, 0, 0, &Health::check(&plan, &Default::default()), format);
        }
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

/// The flags that choose a source, for the commands in the list.
fn source_flags(call: &Invocation) -> String {
    let flags = &call.flags;
    let is_source =
        |name: &&str| name.starts_with("backup") || matches!(*name, "snapshot" | "timeline");
    let given = flags.names().filter(is_source).filter(|name| flags.is_set(name));
    given.map(|name| format!(" --{name}={}", shell_quote(flags.shown(name)))).collect()
}
