//! Plain `rusd undo`: lists the recent accidents of a Kubernetes cluster.

use super::past::Past;
use super::removals::Origin;
use crate::kv::cluster::Cluster;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::{Format, OutputBuffer};
use rusd_gocompat::{escape_json, escape_unprintable};
use rusd_kube::accidents::{COMPACTION_KEY, Reach, Summary};
use serde_json::json;
use std::time::Duration;

/// JSON has all.
const MAX_LISTED: usize = 20;

/// Prints the list. `source_flags` are appended to each command.
pub async fn list(
    past: &Past,
    cluster: Option<&Cluster>,
    prefix: &str,
    retention: Option<Duration>,
    source_flags: &str,
    format: Format,
) -> Outcome {
    let origin = past.origin(cluster)?;
    let history = origin.history(prefix, None).await?;
    let namespaces = format!("{prefix}namespaces/");
    let is_namespace = |key: &[u8]| key.starts_with(namespaces.as_bytes());
    if history.removals.is_empty()
        && past.read(cluster, prefix, None, &is_namespace).await?.is_empty()
    {
        return fail(
            FAILED,
            format!("there is no Kubernetes cluster at {prefix}; check --etcd-prefix"),
        );
    }
    let reach = match origin {
        Origin::Cluster(cluster) => reach(cluster).await,
        Origin::Records(_) => Reach::Backup(retention),
    };
    let mut summaries = history.summaries(reach, chrono::Utc::now().timestamp_millis());
    for summary in summaries.iter_mut().filter(|it| it.command.contains("--accident=")) {
        summary.command += source_flags;
    }
    let mut text = OutputBuffer::default();
    if format == Format::Json {
        let accidents = Vec::from_iter(summaries.iter().map(Summary::to_json));
        let fields = json!({"accidents": accidents, "after_revision": history.oldest});
        text.line(escape_json(fields.to_string()));
    } else {
        let title = if summaries.is_empty() { "No accidents" } else { "Accidents" };
        text.line(format!("{title} since revision {}.", history.oldest));
        print(&summaries, &mut text);
        if history.oldest > 1 && matches!(origin, Origin::Cluster(_)) {
            text.line("\nOlder history is compacted: add --backup=URL or --snapshot=FILE.");
        }
    }
    text.print();
    Ok(())
}

/// The reach of a cluster's own history.
pub async fn reach(cluster: &Cluster) -> Reach {
    let found = cluster.read(&[COMPACTION_KEY], 0).await.unwrap_or_default().pop().flatten();
    Reach::History(found.map(|kv| kv.mod_revision))
}

pub fn print(summaries: &[Summary], text: &mut OutputBuffer) {
    for Summary { title, details, command, .. } in summaries.iter().take(MAX_LISTED) {
        text.line(format!("\n{}", escape_unprintable(title)));
        for line in details.iter().chain([command]) {
            text.line(format!("  {}", escape_unprintable(line)));
        }
    }
    if summaries.len() > MAX_LISTED {
        let more = summaries.len() - MAX_LISTED;
        text.line(format!("\n`rusd undo -w json` also lists the {more} earlier ones."));
    }
}
