//! Finds the last revision before the deletion of a Kubernetes object began. The delete itself is
//! too late: Kubernetes first marks the object with a `deletionTimestamp`, then removes what
//! depends on it, and would do so again if the mark were restored.
//!
//! ```text
//! created  changed | marked  changed  deleted  revived with its mark  deleted  created again
//!                  ^ the state to restore
//! ```

use super::backup::BackupKey;
use super::records::{RecordSink, RecordSource};
use super::replay::{self, ReplayEnd};
use crate::kv::cluster::Cluster;
use crate::kv::range::KeyRange;
use rusd_client::pb::{Event, KeyValue, WatchCreateRequest};
use rusd_ctl::client::COMPACTED;
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::print::stderr_line;
use rusd_gocompat::quote;
use rusd_kube::kinds::Trait;
use rusd_kube::{Encoding, Key, encoding, metadata};
use std::time::Duration;

/// The remedy for compacted history.
pub const USE_A_BACKUP: &str = "Add --backup=URL to read the continuous backup (the members' \
    --rusd-backup-to), or --snapshot=FILE to read a snapshot";
const CHECK_THE_NAME: &str = "Check the name and --etcd-prefix";
const NAME_A_STATE: &str = "Plain `rusd undo` lists what was deleted, or give --to-revision";
/// A server reads the history of all keys to replay that of one, and is silent meanwhile.
pub const REPLAY_TIMEOUT: Duration = Duration::from_secs(60);
/// How many revisions are offered as alternatives.
const MAX_OFFERED: usize = 5;

/// Searches the history of a running cluster.
pub async fn in_cluster(cluster: &Cluster, key: &[u8]) -> Outcome<i64> {
    let (history, oldest) = replay_key(cluster, key).await?;
    if let Some(revision) = history.before_last_deletion(oldest)? {
        return Ok(revision);
    }
    if let Some(revision) = history.before_last_change(oldest) {
        return revision;
    }
    let mut message = history.explain(oldest);
    if oldest > 1 {
        message += &format!(". The history before that revision is compacted. {USE_A_BACKUP}");
    }
    fail(FAILED, message + &history.other_remedy())
}

/// Returns the retained history of a key, and the revision at which that begins.
async fn replay_key<'a>(cluster: &Cluster, key: &'a [u8]) -> Outcome<(ObjectHistory<'a>, i64)> {
    let keys = KeyRange::one(&[key.to_vec()])?;
    let mut oldest = 1;
    loop {
        let newest = cluster.current_revision(&keys).await?;
        let mut history = ObjectHistory::new(key);
        let end = match cluster.read(&[key], oldest).await {
            Err(failure) if failure.is(COMPACTED) => {
                let compacted = cluster.oldest_revision(&keys, oldest).await;
                compacted.map_or(ReplayEnd::TimedOut, ReplayEnd::Compacted)
            }
            first => {
                if let Some(kv) = first?.pop().flatten() {
                    history.step(&kv);
                }
                let request = WatchCreateRequest {
                    key: key.to_vec(),
                    start_revision: oldest.saturating_add(1),
                    ..WatchCreateRequest::default()
                };
                let step = |event: &Event| {
                    if let Some(kv) = &event.kv {
                        history.step(kv);
                    }
                };
                replay::read(cluster, request, newest, REPLAY_TIMEOUT, step).await
            }
        };
        match end {
            ReplayEnd::Complete => return Ok((history, oldest)),
            ReplayEnd::Compacted(revision) if revision > oldest => oldest = revision,
            ReplayEnd::Compacted(_) => return fail(FAILED, COMPACTED),
            ReplayEnd::Canceled(reason) => return fail(FAILED, reason),
            ReplayEnd::TimedOut => {
                return fail(
                    FAILED,
                    "timed out reading the history; raise --command-timeout, or give --to-revision",
                );
            }
        }
    }
}

/// Searches a snapshot or backup, which messages call `name`, from its end backwards. If the object
/// is intact at that end but not in the cluster, the deletion came later, and the end is the best
/// state there is, whatever older deletions the source has.
pub async fn in_records(
    source: &dyn RecordSource,
    name: &str,
    cluster: Option<&Cluster>,
    key: &[u8],
) -> Outcome<i64> {
    let mut intact_later = None;
    let mut intent_later = None;
    if let Some(cluster) = cluster {
        // This explains a wrong endpoint.
        cluster.current_revision(&KeyRange::one(&[key.to_vec()])?).await?;
        let now = cluster.read(&[key], 0).await?.pop().flatten();
        intact_later = now.as_ref().and_then(intact);
        intent_later = now.as_ref().and_then(intent);
    }
    let mut revision = source.revision();
    let mut latest = None;
    let mut searched_from = i64::MAX;
    loop {
        let mut history = ObjectHistory::new(key);
        let oldest = source.scan(revision, &mut history).or_else(|error| fail(FAILED, error))?;
        if history.intact.is_some() && history.intact != intact_later {
            if revision == searched_from - 1 {
                history.step(&KeyValue { mod_revision: searched_from, ..KeyValue::default() });
            } else {
                stderr_line(format_args!(
                    "Using the last state of the {name} in which {} is intact \
                     (--to-revision={revision}). Later changes are not in it.",
                    quote(key)
                ));
                offer_earlier(&history.deletions, oldest);
                return Ok(revision);
            }
        }
        // The last change may have come after this part of the source.
        if let Some(intent) = intent_later.take().filter(|_| history.intact.is_some()) {
            history.add_intent(revision + 1, intent);
        }
        intent_later = history.intents.first().map(|(_, intent)| intent.clone());
        if let Some(revision) = history.before_last_deletion(oldest)? {
            return Ok(revision);
        }
        if let Some(revision) = history.before_last_change(oldest) {
            return revision;
        }
        intact_later = history.intact;
        // An intact namespace was not deleted after its creation, and its changes do not count.
        let created = history.intact.filter(|_| history.is_namespace());
        searched_from = oldest.min(created.unwrap_or(i64::MAX));
        let latest = latest.get_or_insert(history);
        match source.revision_before(searched_from) {
            Some(earlier) => revision = earlier,
            None => {
                let problem = latest.explain(searched_from);
                let remedy = latest.other_remedy();
                return fail(
                    FAILED,
                    format!("{problem}. The {name} has no older history; try another one{remedy}"),
                );
            }
        }
    }
}

/// Whether a value is an object whose deletion has begun.
pub fn is_marked(value: &[u8]) -> bool {
    metadata(value).is_ok_and(|object| rusd_kube::is_marked(&object))
}

/// The create revision of an object that is neither deleted nor marked.
fn intact(kv: &KeyValue) -> Option<i64> {
    (kv.version > 0 && !is_marked(&kv.value)).then_some(kv.create_revision)
}

/// What an object asks for. Any update of an encrypted Secret or ConfigMap counts as a change.
fn intent(kv: &KeyValue) -> Option<serde_json::Value> {
    let is_data = || Key::infer(&kv.key, &kv.value).is_some_and(|key| key.has(Trait::Data));
    let is_hidden = encoding(&kv.value) == Encoding::Encrypted && is_data();
    rusd_kube::intent(&kv.value).or_else(|| is_hidden.then(|| quote(&kv.value).into()))
}

/// What matters of one key's changes.
#[derive(Default)]
struct ObjectHistory<'a> {
    key: &'a [u8],
    /// Whether there was any change.
    is_known: bool,
    /// The result of [`intact`] for the last change.
    intact: Option<i64>,
    /// The revisions before the last deletions began, oldest first.
    deletions: Vec<i64>,
    /// The revisions before the last encrypted updates, any of which may have been the mark.
    encrypted_updates: Vec<i64>,
    /// Those that preceded the last deletion.
    possible_marks: Vec<i64>,
    /// The last three intents since its creation, newest first, each with its first revision.
    intents: Vec<(i64, serde_json::Value)>,
}

impl<'a> ObjectHistory<'a> {
    fn new(key: &'a [u8]) -> Self {
        Self { key, ..Self::default() }
    }

    fn step(&mut self, change: &KeyValue) {
        let before = change.mod_revision.saturating_sub(1);
        let was_intact = std::mem::replace(&mut self.intact, intact(change)).is_some();
        self.is_known = true;
        if self.intact.is_none() {
            self.intents.clear();
        } else if let Some(intent) = intent(change) {
            self.add_intent(change.mod_revision, intent);
        }
        if was_intact && self.intact.is_none() {
            push_bounded(&mut self.deletions, before);
            self.possible_marks = std::mem::take(&mut self.encrypted_updates);
        } else if change.version > 1 && encoding(&change.value) == Encoding::Encrypted {
            push_bounded(&mut self.encrypted_updates, before);
        }
    }

    /// Returns and announces the revision before the last deletion, if it is not before `oldest`.
    fn before_last_deletion(&self, oldest: i64) -> Outcome<Option<i64>> {
        let Some((&revision, earlier)) =
            self.deletions.split_last().filter(|(revision, _)| **revision >= oldest)
        else {
            return Ok(None);
        };
        let key = quote(self.key);
        if !self.possible_marks.is_empty() {
            let doubt = format!(
                "{key} is encrypted, so the update that marked it for deletion can't be told from \
                 others. The states before its last updates are: {}",
                as_flags(&self.possible_marks)
            );
            // A namespace is always marked first, and most other objects never.
            if self.is_namespace() {
                return fail(
                    FAILED,
                    format!("{doubt}. Use the first for which --dry-run shows all its objects"),
                );
            }
            stderr_line(format_args!("Note: {doubt}. Use one of them if it had finalizers."));
        }
        if let Some(changed) = self.last_change() {
            let choice = format!(
                "Give --to-revision={changed} to revert that change, or --to-revision={revision} \
                 to undo the deletion"
            );
            return fail(FAILED, format!("{key} was deleted, is back, and has changed. {choice}"));
        }
        stderr_line(format_args!(
            "Using the state before the deletion of {key} began (--to-revision={revision})."
        ));
        offer_earlier(earlier, oldest);
        Ok(Some(revision))
    }

    fn add_intent(&mut self, revision: i64, intent: serde_json::Value) {
        if self.intents.first().is_none_or(|(_, last)| *last != intent) {
            self.intents.insert(0, (revision, intent));
            self.intents.truncate(3);
        }
    }

    fn is_namespace(&self) -> bool {
        self.key.rsplit(|byte| *byte == b'/').nth(1) == Some(b"namespaces")
    }

    /// The revision before the last change of an existing object, other than one of its status.
    fn last_change(&self) -> Option<i64> {
        (self.intents.len() > 1 && !self.is_namespace()).then(|| self.intents[0].0 - 1)
    }

    /// Returns and announces that revision. A repeated command must not bring the mistake back.
    fn before_last_change(&self, oldest: i64) -> Option<Outcome<i64>> {
        let revision = self.last_change().filter(|revision| *revision >= oldest)?;
        let change = format!("the last change of {}", quote(self.key));
        if self.intents.get(2).is_some_and(|(_, earlier)| *earlier == self.intents[0].1) {
            let remedy = format!("To revert it even so, give --to-revision={revision}");
            return Some(fail(FAILED, format!("{change} has reverted the one before. {remedy}")));
        }
        stderr_line(format_args!("Using the state before {change} (--to-revision={revision})."));
        Some(Ok(revision))
    }

    /// Says why no deletion was found in the history from `oldest` on.
    fn explain(&self, oldest: i64) -> String {
        let key = quote(self.key);
        if self.intact.is_some() && !self.encrypted_updates.is_empty() {
            format!(
                "{key} exists, but is encrypted, so an update may have marked it for deletion. The \
                 states before its last updates are: {}",
                as_flags(&self.encrypted_updates)
            )
        } else if self.intact.is_some() {
            format!("{key} exists, and no deletion of it began after revision {oldest}")
        } else if self.is_known {
            format!("the deletion of {key} had already begun at revision {oldest}")
        } else {
            format!("{key} has not existed since revision {oldest}")
        }
    }

    fn other_remedy(&self) -> String {
        if self.intact.is_some() {
            format!(". {NAME_A_STATE}")
        } else if self.is_known {
            String::new()
        } else {
            format!(". {CHECK_THE_NAME}")
        }
    }
}

impl RecordSink for ObjectHistory<'_> {
    fn wants(&self, key: &[u8]) -> bool {
        key == self.key
    }

    fn add(&mut self, change: BackupKey) {
        self.step(&change.into());
    }

    fn clear(&mut self) {
        *self = Self::new(self.key);
    }
}

fn push_bounded(revisions: &mut Vec<i64>, revision: i64) {
    if revisions.len() == MAX_OFFERED {
        revisions.remove(0);
    }
    revisions.push(revision);
}

fn offer_earlier(deletions: &[i64], oldest: i64) {
    let retained = &deletions[deletions.partition_point(|revision| *revision < oldest)..];
    if !retained.is_empty() {
        let flags = as_flags(retained);
        stderr_line(format_args!("It was also deleted earlier. To undo that instead: {flags}."));
    }
}

/// Lists revisions, newest first.
fn as_flags(revisions: &[i64]) -> String {
    let flags = revisions.iter().rev().map(|revision| format!("--to-revision={revision}"));
    Vec::from_iter(flags).join(", ")
}
