//! The list of accidents, in the words that the command line and the web UI both show.

use super::facts::{Keeper, release_of};
use super::{History, Removal};
use crate::Key;
use chrono::{DateTime, SecondsFormat};
use rusd_gocompat::{format_duration, shell_quote};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// The API server writes this key at each compaction, and compacts up to that write the next time.
pub const COMPACTION_KEY: &[u8] = b"compact_rev_key";
/// Objects that are named in one line.
const MAX_NAMES: usize = 4;

/// What limits the time in which an accident can be undone.
#[derive(Clone, Copy, Debug)]
pub enum Reach {
    /// The next compactions. It holds the revision of [`COMPACTION_KEY`], if that exists.
    History(Option<i64>),
    /// The retention of a backup or snapshot, if it is known.
    Backup(Option<Duration>),
}

/// An accident that is not undone.
pub struct Summary {
    /// Its first revision.
    pub revision: i64,
    /// The objects whose deletion was asked for.
    pub title: String,
    /// How many those are.
    pub direct: usize,
    /// Sentences: its time and size, what is still Terminating, and how long it can be undone.
    pub details: Vec<String>,
    /// How many objects still have their mark.
    pub terminating: usize,
    /// What undoes it.
    pub command: String,
}

impl Summary {
    /// Its form in JSON.
    pub fn to_json(&self) -> Value {
        let Self { revision, title, details, terminating, command, .. } = self;
        json!({
            "revision": revision,
            "title": title,
            "details": details,
            "terminating": terminating,
            "command": command,
        })
    }
}

impl History {
    /// Lists the accidents: first those with objects that can still be saved, then the newest.
    pub fn summaries(&self, reach: Reach, now_ms: i64) -> Vec<Summary> {
        let mut accidents: BTreeMap<i64, Vec<&Removal>> = BTreeMap::new();
        for removal in self.removals.iter().filter(|it| it.facts.keeper != Keeper::Kubernetes) {
            if let Some(revision) = removal.accident {
                accidents.entry(revision).or_default().push(removal);
            }
        }
        accidents.retain(|_, members| members.iter().any(|member| member.returned.is_none()));
        let summarize = |(revision, members): (i64, Vec<&Removal>)| {
            let select = |wanted: &dyn Fn(&Removal) -> bool| {
                Vec::from_iter(members.iter().copied().filter(|member| wanted(member)))
            };
            let marked = select(&|member| member.is_terminating() && !self.is_uninstall(member));
            let gone = select(&|member| member.returned.is_none()).len() - marked.len();
            let noun = if gone == 1 { "object" } else { "objects" };
            let mut details =
                vec![format!("{}: {gone} {noun} deleted.", self.when(revision, now_ms))];
            if !marked.is_empty() {
                details.push(format!("Still Terminating: {}.", self.names(&marked)));
            }
            let command = if members[0].is_truncated() {
                details.push("Its beginning is compacted, so it needs an older backup.".into());
                format!("{} --backup=URL", undo_command(&self.key(members[0])))
            } else {
                details
                    .push(format!("It can be undone {}.", self.deadline(revision, reach, now_ms)));
                format!("{} --accident={revision}", program(&self.prefix))
            };
            let direct = select(&|member| member.is_direct);
            let title = self.names(&direct);
            Summary {
                revision,
                title,
                direct: direct.len(),
                details,
                terminating: marked.len(),
                command,
            }
        };
        let mut summaries = Vec::from_iter(accidents.into_iter().map(summarize));
        summaries.sort_by_key(|summary| Reverse((summary.terminating > 0, summary.revision)));
        summaries
    }

    fn names(&self, removals: &[&Removal]) -> String {
        let name = |removal: &&Removal| {
            let key = self.key(removal);
            let scope = key.namespace.map(|name| format!("{name}/")).unwrap_or_default();
            match release_of(&key).filter(|_| self.is_uninstall(removal)) {
                Some(release) => format!("Helm release {scope}{release}"),
                None => format!("{} {scope}{}", removal.facts.kind, key.name),
            }
        };
        let names = Vec::from_iter(removals.iter().take(MAX_NAMES).map(name)).join(", ");
        match removals.len().saturating_sub(MAX_NAMES) {
            0 => names,
            more => format!("{names} and {more} more"),
        }
    }

    fn when(&self, revision: i64, now_ms: i64) -> String {
        let Some(time) = self.time_ms(revision).and_then(DateTime::from_timestamp_millis) else {
            return format!("At revision {revision}");
        };
        let age = duration(now_ms - time.timestamp_millis());
        format!("About {age} ago ({})", time.to_rfc3339_opts(SecondsFormat::Secs, true))
    }

    fn deadline(&self, revision: i64, reach: Reach, now_ms: i64) -> String {
        let end_ms = || match reach {
            Reach::Backup(retention) => {
                self.time_ms(revision)?.checked_add(retention?.as_millis().try_into().ok()?)
            }
            Reach::History(next) => {
                let last_ms = self.time_ms(next?)?;
                let interval_ms = last_ms - self.time_ms(self.oldest)?;
                Some(last_ms + interval_ms * if revision > next? { 2 } else { 1 })
            }
        };
        match (end_ms().filter(|end_ms| *end_ms > now_ms), reach) {
            (Some(end_ms), _) => format!("for about {} more", duration(end_ms - now_ms)),
            (None, Reach::Backup(_)) => "as long as the backup keeps it".into(),
            // Without the API server's key, only the members' own retention applies, if any.
            (None, Reach::History(None)) => "until the history is compacted".into(),
            (None, Reach::History(_)) => "until the API server compacts it, in minutes".into(),
        }
    }
}

fn duration(millis: i64) -> String {
    format_duration(Duration::from_secs(millis.max(0).unsigned_abs() / 1000))
}

fn program(prefix: &str) -> String {
    match prefix {
        "/registry/" => "rusd undo".into(),
        other => format!("rusd undo --etcd-prefix={}", shell_quote(other)),
    }
}

/// The `rusd undo` that selects one object, or a namespace.
pub fn undo_command(key: &Key<'_>) -> String {
    let program = program(key.prefix);
    if key.directory == "namespaces" {
        return format!("{program} --namespace={}", shell_quote(key.name));
    }
    let namespace = key.namespace.map(|name| format!(" --namespace={}", shell_quote(name)));
    let dot = if key.group.is_empty() { "" } else { "." };
    let object = shell_quote(format!("{}{dot}{}/{}", key.resource, key.group, key.name));
    format!("{program}{} --object={object}", namespace.unwrap_or_default())
}
