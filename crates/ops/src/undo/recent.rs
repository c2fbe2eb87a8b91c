//! Lists recent deletions in a range, to help an operator choose the revision to restore.

use super::accidents;
use super::removals::Origin;
use super::replay;
use super::target::{RevisionTimes, age, times};
use crate::kv::cluster::Cluster;
use crate::kv::copy_record::BOOKKEEPING;
use crate::kv::range::KeyRange;
use rusd_client::pb::KeyValue;
use rusd_ctl::args::Arg;
use rusd_ctl::exit::{Exit, FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::{Format, OutputBuffer};
use rusd_gocompat::{escape_json, format_duration, quote, shell_quote};
use rusd_kube::Key;
use rusd_kube::accidents::History;
use serde_json::json;
use std::collections::VecDeque;

/// How many revisions are listed.
const MAX_LISTED: usize = 10;

/// The keys deleted by one revision.
struct Deletion {
    revision: i64,
    count: u64,
    first: Arg,
    /// The length of the prefix that they share.
    shared: usize,
}

impl Deletion {
    /// The command that restores the keys; `None` if they are not text.
    fn command(&self) -> Option<String> {
        let shared = self.first[..self.shared].utf8_chunks().next().map_or("", |part| part.valid());
        let keys = match self.count {
            1 if shared.len() < self.first.len() => return None,
            1 if shared.starts_with('-') => format!("-- {}", shell_quote(shared)),
            1 => shell_quote(shared),
            _ => format!("--prefix={}", shell_quote(shared)),
        };
        let is_text = !shared.contains('\0');
        is_text.then(|| format!("rusd undo --to-revision={} {keys}", self.revision - 1))
    }

    fn describe(&self, times: &[RevisionTimes]) -> String {
        let Self { revision, count, first, .. } = self;
        let others = if *count > 1 { format!(" and {} more", count - 1) } else { String::new() };
        let age = age(times, *revision).map(|age| format!(", about {} ago", format_duration(age)));
        format!("{}{others}{}", quote(first), age.unwrap_or_default())
    }

    /// The revision that undoes it. For a Kubernetes object that is the one before its accident.
    fn before(&self, history: &History) -> i64 {
        let mut removals = history.removals.iter();
        let removal = removals.rfind(|it| it.key == self.first && it.began <= self.revision);
        removal.map_or(self.revision, |removal| removal.accident.unwrap_or(removal.began)) - 1
    }
}

/// The most recent deletions, and a summary of the others.
#[derive(Default)]
struct Deletions {
    /// Newest last.
    listed: VecDeque<Deletion>,
    /// The number of earlier ones, and the first.
    earlier: Option<(u64, Deletion)>,
    /// The API server's prefix, if one of the keys seems to be an object's.
    etcd_prefix: Option<String>,
    /// The revision after which they were read.
    oldest: i64,
}

/// Plain `rusd undo` on a store without Kubernetes: lists the deletions of all keys, each with the
/// command that restores it.
pub async fn list_all(cluster: &Cluster, format: Format) -> Outcome {
    let begin = |oldest| Deletions { oldest, ..Deletions::default() };
    let keys = KeyRange::prefixed(b"");
    let found = replay::retained(cluster, &keys, replay::DELETIONS, begin, add).await;
    let advice = "To list a part of the keys, give a prefix such as --prefix=/config/";
    let (found, _) = found.or_else(|error| fail(FAILED, format!("{error}. {advice}")))?;
    let mut text = OutputBuffer::default();
    if format == Format::Json {
        let row = |it: &Deletion| json!({"revision": it.revision, "keys": it.count, "command": it.command()});
        let rows = Vec::from_iter(found.listed.iter().rev().map(row));
        let fields = json!({"accidents": [], "deletions": rows, "after_revision": found.oldest});
        text.line(escape_json(fields.to_string()));
    } else {
        let title = if found.listed.is_empty() { "No deletions" } else { "Recent deletions" };
        text.line(format!("{title} since revision {}.", found.oldest));
        let times = times(cluster).await;
        for deletion in found.listed.iter().rev() {
            text.line(format!("\nRevision {}: {}", deletion.revision, deletion.describe(&times)));
            text.add(
                deletion.command().map(|command| format!("  {command}\n")).unwrap_or_default(),
            );
        }
        if let Some((count, _)) = found.earlier {
            text.line(format!("\nEarlier deletions: {count}. {advice}."));
        }
    }
    text.print();
    Ok(())
}

/// Prints the list, then fails, because nothing was restored.
pub async fn show(cluster: &Cluster, keys: &KeyRange) -> Outcome {
    let begin = |oldest| Deletions { oldest, ..Deletions::default() };
    let (found, _) = replay::retained(cluster, keys, replay::DELETIONS, begin, add).await?;
    let Deletions { listed: deletions, earlier, etcd_prefix, oldest } = found;
    let mut text = OutputBuffer::default();
    if oldest > 1 {
        text.line(format!("History before revision {oldest} is compacted; only backups have it."));
    }
    if deletions.is_empty() {
        text.line(format!("No deletions in the retained history of {}.", keys.described));
        text.print();
        let older = ". For older keys, add --backup=URL, or use `rusd snapshot get FILE --put`";
        let advice = if oldest > 1 { older } else { "" };
        return fail(
            USAGE_ERROR,
            format!("missing revision to restore: use --to-revision=N, or --before=5m{advice}"),
        );
    }
    // The user may not be allowed to read all objects.
    let history = match etcd_prefix {
        Some(prefix) => Origin::Cluster(cluster).history(&prefix, None).await.unwrap_or_default(),
        None => Default::default(),
    };
    let times = times(cluster).await;
    text.line(format!("Recent deletions of {}:", keys.described));
    let mut earliest = i64::MAX;
    for deletion in deletions.iter().rev() {
        let before = deletion.before(&history);
        earliest = earliest.min(before);
        text.line(format!("  --to-revision={before} restores {}", deletion.describe(&times)));
    }
    if let Some((count, first)) = earlier {
        let before = first.before(&history).min(earliest);
        text.line(format!("  --to-revision={before} also undoes the {count} earlier ones"));
    }
    if history.removals.iter().any(|removal| removal.accident.is_some()) {
        let now_ms = chrono::Utc::now().timestamp_millis();
        text.line("For Kubernetes, undo an accident instead. That restores only what was deleted.");
        accidents::print(&history.summaries(accidents::reach(cluster).await, now_ms), &mut text);
    }
    text.print();
    Err(Exit::Error(
        USAGE_ERROR,
        "choose one of these revisions, or a time with --before=5m".into(),
    ))
}

fn add(found: &mut Deletions, kv: &KeyValue) {
    let Deletions { listed: deletions, earlier, etcd_prefix, oldest } = found;
    // The state before the oldest revision is gone, and a copier's keys are never restored.
    if kv.mod_revision <= *oldest || kv.key.starts_with(BOOKKEEPING) {
        return;
    }
    if etcd_prefix.is_none() {
        *etcd_prefix = Key::infer(&kv.key, &[]).map(|key| key.prefix.into());
    }
    match deletions.back_mut().filter(|last| last.revision == kv.mod_revision) {
        Some(last) => {
            last.count += 1;
            let pairs = last.first[..last.shared].iter().zip(&kv.key);
            last.shared = pairs.take_while(|(one, other)| one == other).count();
        }
        None => deletions.push_back(Deletion {
            revision: kv.mod_revision,
            count: 1,
            first: kv.key.clone(),
            shared: kv.key.len(),
        }),
    }
    if deletions.len() > MAX_LISTED
        && let Some(dropped) = deletions.pop_front()
    {
        earlier.get_or_insert((0, dropped)).0 += 1;
    }
}
