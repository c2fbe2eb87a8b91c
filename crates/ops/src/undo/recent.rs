//! Lists recent deletions in a range, to help an operator choose the revision to restore.

use super::cli::KeyRange;
use super::cluster::Cluster;
use super::offers::{Cause, DeletedObjects, trace};
use super::replay::{self, ReplayEnd};
use super::target::{age, times};
use rusd_client::pb::watch_create_request::FilterType;
use rusd_client::pb::{Event, WatchCreateRequest};
use rusd_ctl::args::Arg;
use rusd_ctl::client::COMPACTED;
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::OutputBuffer;
use rusd_gocompat::{format_duration, quote};
use std::collections::VecDeque;

/// How many revisions are listed.
const MAX_LISTED: usize = 10;

/// The keys deleted by one revision.
struct Deletion {
    revision: i64,
    count: u64,
    first: Arg,
}

impl Deletion {
    /// The revision that undoes it. For a Kubernetes object that is the one before its mark.
    async fn before(&self, cluster: &Cluster) -> Outcome<i64> {
        let cause = trace(cluster, &self.first, self.revision).await?;
        Ok(cause.and_then(|cause| cause.before).unwrap_or(self.revision - 1))
    }
}

/// The most recent deletions, and a summary of the others.
#[derive(Default)]
struct Deletions {
    /// Newest last.
    listed: VecDeque<Deletion>,
    /// The number of earlier ones, and the first.
    earlier: Option<(u64, Deletion)>,
    objects: DeletedObjects,
}

/// Prints the list, then fails, because nothing was restored.
pub async fn show(cluster: &Cluster, keys: &KeyRange) -> Outcome {
    let (Deletions { listed: deletions, earlier, objects }, oldest) = find(cluster, keys).await?;
    let mut text = OutputBuffer::default();
    if oldest > 1 {
        text.line(format!("History before revision {oldest} is compacted; only backups have it."));
    }
    if deletions.is_empty() {
        text.line(format!("No deletions in the retained history of {}.", keys.described));
        text.print();
        return fail(
            USAGE_ERROR,
            "missing revision to restore: use --to-revision=N, or --before=5m",
        );
    }
    let times = times(cluster).await;
    text.line(format!("Recent deletions of {}:", keys.described));
    let ago = |lead: &str, revision| {
        let age = age(&times, revision).map(format_duration);
        age.map(|age| format!("{lead} about {age} ago")).unwrap_or_default()
    };
    let mut earliest = i64::MAX;
    for deletion in deletions.iter().rev() {
        let Deletion { revision, count, first } = deletion;
        let before = deletion.before(cluster).await?;
        earliest = earliest.min(before);
        let ago = ago(",", *revision);
        let others = if *count > 1 { format!(" and {} more", count - 1) } else { String::new() };
        text.line(format!("  --to-revision={before} restores {}{others}{ago}", quote(first)));
    }
    let causes = objects.causes(cluster).await?;
    if let Some((count, first)) = earlier {
        earliest = causes.iter().filter_map(|cause| cause.before).fold(earliest, i64::min);
        let before = first.before(cluster).await?.min(earliest);
        text.line(format!("  --to-revision={before} also undoes the {count} earlier ones"));
    }
    if !causes.is_empty() {
        text.line("For Kubernetes, use one of these instead. They restore only what was deleted:");
    }
    for Cause { before, command } in causes {
        let ago = before.map(|before| ago("   #", before + 1)).unwrap_or_default();
        text.line(format!("  {}{ago}", command.unwrap_or_default()));
    }
    text.print();
    Err(Exit::Error(
        USAGE_ERROR,
        "choose one of these revisions, or a time with --before=5m".into(),
    ))
}

/// Returns the deletions that can be undone, and the oldest retained revision.
async fn find(cluster: &Cluster, keys: &KeyRange) -> Outcome<(Deletions, i64)> {
    let newest = cluster.current_revision(keys).await?;
    let (mut deletions, mut oldest) = (Deletions::default(), 1);
    loop {
        let request = WatchCreateRequest {
            key: keys.key.clone(),
            range_end: keys.end.clone(),
            start_revision: oldest,
            filters: vec![FilterType::Noput.into()],
            ..WatchCreateRequest::default()
        };
        let on_event = |event: &Event| add(&mut deletions, keys, event, oldest);
        match replay::read(cluster, request, newest, on_event).await {
            ReplayEnd::Complete | ReplayEnd::TimedOut => return Ok((deletions, oldest)),
            // The next watch delivers the retained events again.
            ReplayEnd::Compacted(revision) if revision > oldest => {
                deletions = Deletions::default();
                oldest = revision;
            }
            ReplayEnd::Compacted(_) => return fail(FAILED, COMPACTED),
            ReplayEnd::Canceled(reason) => return fail(FAILED, reason),
        }
    }
}

fn add(found: &mut Deletions, keys: &KeyRange, event: &Event, oldest: i64) {
    let Deletions { listed: deletions, earlier, objects } = found;
    // The state before the oldest revision is gone.
    let Some(kv) = event.kv.as_ref().filter(|kv| kv.mod_revision > oldest) else { return };
    objects.add(&keys.key, &kv.key, kv.mod_revision);
    match deletions.back_mut().filter(|last| last.revision == kv.mod_revision) {
        Some(last) => last.count += 1,
        None => deletions.push_back(Deletion {
            revision: kv.mod_revision,
            count: 1,
            first: kv.key.clone(),
        }),
    }
    if deletions.len() > MAX_LISTED
        && let Some(dropped) = deletions.pop_front()
    {
        earlier.get_or_insert((0, dropped)).0 += 1;
    }
}
