//! What the history adds to the state at one revision: the rest of the accident, each object's last
//! state, and what else was being deleted then.

use super::live;
use super::request::Request;
use crate::kv::cluster::Cluster;
use crate::undo::deletion::USE_A_BACKUP;
use crate::undo::past::{MAX_SELECTED_BYTES, Past, too_large};
use rusd_client::pb::KeyValue;
use rusd_ctl::args::Arg;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_kube::accidents::{History, Reach, Removal, undo_command};
use rusd_kube::kinds::Trait;
use rusd_kube::{Encoding, Key, encoding};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// How many other accidents the plan names.
const MAX_NAMED: usize = 5;

#[derive(Default)]
pub struct Scope {
    /// The key of the object that was asked for, or with which the accident began.
    pub root: Arg,
    /// Whether the root was deleted or marked after the revision.
    pub was_removed: bool,
    pub title: Option<String>,
    /// The keys of the accident that are restored whether or not they depend on the root.
    pub members: HashSet<Arg>,
    /// The last states before the accident touched them.
    pub states: BTreeMap<Arg, KeyValue>,
    /// The keys that controllers have deleted in their normal course.
    pub routine: HashSet<Arg>,
    /// The keys that have a deletion mark, each with the command that clears it.
    pub marked: BTreeMap<Arg, String>,
    pub notes: Vec<String>,
}

impl Scope {
    /// Without a `root`, it finds the requested accidents, and moves `past` to their start.
    pub async fn read(
        past: &mut Past,
        cluster: Option<&Cluster>,
        request: &Request,
        root: Option<String>,
    ) -> Outcome<Self> {
        let origin = past.origin(cluster)?;
        let mut scope = Self { root: root.unwrap_or_default().into(), ..Self::default() };
        let around = request.accidents.iter().copied().min().unwrap_or(past.revision);
        let history = match origin.history(&request.prefix, Some(around)).await {
            // Damage later in a backup must not put an explicit, earlier state out of reach.
            Err(error) if past.has_records() && request.has_revision => {
                let effect = "Objects that changed before their deletion return in an older state";
                scope.notes.push(format!("The later history is unreadable: {error}.\n{effect}."));
                History::default()
            }
            read => read?,
        };
        let mut revision = past.revision;
        let first = history.removals.iter().find(|it| it.key == scope.root && it.began > revision);
        scope.was_removed = first.is_some();
        let mut accidents = BTreeSet::from_iter(first.and_then(|removal| removal.accident));
        for asked in &request.accidents {
            accidents.extend(find(&history, *asked)?);
        }
        let is_member = |it: &&Removal| it.accident.is_some_and(|id| accidents.contains(&id));
        let members = Vec::from_iter(history.removals.iter().filter(is_member));
        if !request.accidents.is_empty() {
            scope.root.clone_from(&members[0].key);
            revision = members[0].began - 1;
        }
        let mut wanted = BTreeMap::new();
        for removal in &history.removals {
            let namespace = Key::parse(&request.prefix, &removal.key).and_then(|key| key.namespace);
            let is_in_between = request.accidents.is_empty()
                && (request.namespace.is_none() || namespace == request.namespace.as_deref())
                && (revision + 1..first.map_or(i64::MAX, |it| it.began)).contains(&removal.began);
            if is_in_between && removal.accident.is_some() {
                wanted.insert(removal.key.clone(), removal.intact_at);
            } else if is_in_between {
                scope.routine.insert(removal.key.clone());
            }
        }
        for removal in members.iter().rev() {
            if request.object.is_none() {
                scope.members.insert(removal.key.clone());
            }
            if request.object.is_none() || removal.began > revision {
                wanted.insert(removal.key.clone(), removal.intact_at);
            }
        }
        scope.routine.retain(|key| !wanted.contains_key(key));
        let mut bytes = 0;
        let mut keep = |_, kv: KeyValue| {
            bytes += kv.value.len();
            scope.states.extend((bytes <= MAX_SELECTED_BYTES).then(|| (kv.key.clone(), kv)));
        };
        origin.states(&Vec::from_iter(wanted), &mut keep).await?;
        if bytes > MAX_SELECTED_BYTES {
            return too_large();
        }
        scope.distrust_hidden_marks(request)?;
        let began = members.first().map_or(revision + 1, |removal| removal.began);
        scope.note_others(&history, &accidents, began, request);
        // The history lacks marks that are older or newer than it, and takes others for routine.
        if let Some(cluster) = cluster {
            for key in live::marked(cluster, &request.prefix).await? {
                let command = Key::parse(&request.prefix, &key).map(|key| undo_command(&key));
                scope.marked.entry(key).or_insert(command.unwrap_or_default());
            }
        }
        past.revision = revision;
        Ok(scope)
    }

    /// The last state of an encrypted object may have its mark, so the one at the revision is used.
    /// Secrets and ConfigMaps are hardly ever marked.
    fn distrust_hidden_marks(&mut self, request: &Request) -> Outcome {
        let is_doubtful = |kv: &KeyValue| {
            let key = Key::parse(&request.prefix, &kv.key);
            encoding(&kv.value) == Encoding::Encrypted
                && kv.version > 1
                && (!key.is_some_and(|key| key.has(Trait::Data))
                    || (kv.key == self.root && request.has_revision))
        };
        let doubtful = Vec::from_iter(self.states.extract_if(.., |_, kv| is_doubtful(kv)));
        if let Some((key, _)) = doubtful.first().filter(|_| !request.accidents.is_empty()) {
            let command = Key::parse(&request.prefix, key).map(|key| undo_command(&key));
            let problem = "encryption hides where this accident began. Name what was deleted";
            return fail(FAILED, format!("{problem}, as in `{}`", command.unwrap_or_default()));
        }
        if doubtful.iter().any(|(key, _)| *key == self.root) {
            *self = Self { root: std::mem::take(&mut self.root), ..Self::default() };
        }
        Ok(())
    }

    fn note_others(&mut self, history: &History, own: &BTreeSet<i64>, began: i64, asked: &Request) {
        let mut titles = Vec::new();
        let mut commands = BTreeMap::new();
        let missing = history.removals.iter().filter(|it| !self.states.contains_key(&it.key));
        let incomplete = BTreeSet::from_iter(missing.filter_map(|removal| removal.accident));
        for summary in history.summaries(Reach::Backup(None), 0) {
            let is_own = own.contains(&summary.revision);
            let lead = match (is_own, &asked.object) {
                (true, Some(_)) if summary.direct > 1 => "It is part of a larger accident",
                (false, _)
                    if history.are_close(summary.revision, began)
                        && incomplete.contains(&summary.revision) =>
                {
                    "Deleted at the same time, and not restored"
                }
                _ => "",
            };
            if !lead.is_empty() && self.notes.len() < MAX_NAMED {
                self.notes.push(format!("{lead}: {}.\n  {}", summary.title, summary.command));
            }
            titles.extend((is_own && asked.object.is_none()).then_some(summary.title));
            commands.insert(summary.revision, summary.command);
        }
        self.title = (!titles.is_empty()).then(|| titles.join("; "));
        for removal in history.removals.iter().filter(|removal| removal.is_terminating()) {
            if let Some(command) = removal.accident.and_then(|id| commands.get(&id)) {
                self.marked.insert(removal.key.clone(), command.clone());
            }
        }
    }
}

/// The accidents that have a removal at this revision.
fn find(history: &History, revision: i64) -> Outcome<Vec<i64>> {
    let removals = history.removals.iter().filter(|removal| removal.began == revision);
    let found = Vec::from_iter(removals.filter_map(|removal| removal.accident));
    let is_truncated =
        |it: &Removal| it.is_truncated() && it.accident.is_some_and(|id| found.contains(&id));
    if revision <= history.oldest || history.removals.iter().any(is_truncated) {
        fail(FAILED, format!("the beginning of accident {revision} is compacted. {USE_A_BACKUP}"))
    } else if found.is_empty() {
        fail(FAILED, format!("there is no accident {revision}. `rusd undo` lists them"))
    } else {
        Ok(found)
    }
}
