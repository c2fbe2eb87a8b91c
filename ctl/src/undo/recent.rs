//! Lists recent deletions in a range, to help an operator choose the revision to restore.

use super::cluster::Cluster;
use super::history::{self, End};
use super::target::{age, times};
use super::words::Keys;
use crate::client::COMPACTED;
use crate::exit::{Exit, FAILED, Outcome, refuse};
use rusd_gocompat::{format_duration, quote};
use crate::line::Word;
use crate::own::MISUSED;
use crate::pb::watch_create_request::FilterType;
use crate::pb::{Event, WatchCreateRequest};
use crate::print::Text;
use std::collections::VecDeque;

/// How many revisions are listed.
const LISTED: usize = 10;

/// The keys deleted by one revision.
struct Deletion {
    revision: i64,
    count: u64,
    first: Word,
}

/// Prints the list, then fails, because nothing was restored.
pub async fn show(cluster: &Cluster, keys: &Keys) -> Outcome {
    let (deletions, oldest) = find(cluster, keys).await?;
    let mut text = Text::default();
    if oldest > 1 {
        text.line(format!("History before revision {oldest} is compacted; only backups have it."));
    }
    if deletions.is_empty() {
        text.line(format!("No deletions in the retained history of {}.", keys.described));
        text.print();
        return refuse(MISUSED, "missing revision to restore: use --to-revision=N, or --before=5m");
    }
    let times = times(cluster).await;
    text.line(format!("Recent deletions of {}:", keys.described));
    for Deletion { revision, count, first } in deletions.iter().rev() {
        let ago = age(&times, *revision).map(|ago| format!(", about {} ago", format_duration(ago))).unwrap_or_default();
        let others = if *count > 1 { format!(" and {} more", count - 1) } else { String::new() };
        text.line(format!("  --to-revision={} restores {}{others}{ago}", revision - 1, quote(first)));
    }
    text.print();
    Err(Exit::Because(MISUSED, "choose one of these revisions, or a time with --before=5m".into()))
}

/// Returns the most recent deletions, newest last, and the oldest retained revision.
async fn find(cluster: &Cluster, keys: &Keys) -> Outcome<(VecDeque<Deletion>, i64)> {
    let newest = cluster.newest(keys).await?;
    let (mut deletions, mut oldest) = (VecDeque::new(), 1);
    loop {
        let request = WatchCreateRequest {
            key: keys.key.clone(),
            range_end: keys.end.clone(),
            start_revision: oldest,
            filters: vec![FilterType::Noput.into()],
            ..WatchCreateRequest::default()
        };
        match history::read(cluster, request, newest, |event| add(&mut deletions, event)).await {
            End::Told | End::Silent => return Ok((deletions, oldest)),
            // The next watch delivers the retained events again.
            End::Compacted(revision) if revision > oldest => {
                deletions.clear();
                oldest = revision;
            }
            End::Compacted(_) => return refuse(FAILED, COMPACTED),
            End::Refused(reason) => return refuse(FAILED, reason),
        }
    }
}

fn add(deletions: &mut VecDeque<Deletion>, event: &Event) {
    let Some(kv) = &event.kv else { return };
    match deletions.back_mut().filter(|last| last.revision == kv.mod_revision) {
        Some(last) => last.count += 1,
        None => deletions.push_back(Deletion { revision: kv.mod_revision, count: 1, first: kv.key.clone() }),
    }
    if deletions.len() > LISTED {
        deletions.pop_front();
    }
}
