//! Computes a restore plan: merge-joins the old and current key lists, and fetches values only for
//! keys that differ.

use super::backup::BackupKeys;
use super::pairs::{Batch, OldKeys, Pair, Pairs, fetch_values, is_same};
use super::progress::Progress;
use super::spool::Spool;
use super::txn_size::TxnSize;
use super::value_diff::DiffOptions;
use crate::kv::cluster::{Cluster, Pages};
use crate::kv::copy_record::BOOKKEEPING;
use crate::kv::range::KeyRange;
use rusd_client::pb::event::EventType;
use rusd_client::pb::{Event, KeyValue};
use rusd_ctl::args::{Arg, Flags, text};
use rusd_ctl::exit::{FAILED, Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_kube::{Error, Key};
use std::collections::HashMap;

/// Maximum number of keys listed in the plan's output.
const MAX_LISTED_KEYS: usize = 20;

/// The flags that control a restore.
#[derive(Clone, Copy, Debug)]
pub struct RestoreOptions {
    pub delete_new: bool,
    /// Whether keys whose lease has expired are restored, without a lease.
    pub with_expired: bool,
    pub confirmation: Confirmation,
    pub allows_lower_revisions: bool,
    diff: DiffOptions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// `--dry-run`
    DryRun,
    /// `--yes`
    Yes,
    Prompt,
}

impl RestoreOptions {
    pub fn read(flags: &Flags) -> Outcome<Self> {
        let confirmation = match (flags.bool("dry-run"), flags.bool("yes")) {
            (true, true) => return fail(USAGE_ERROR, "--dry-run and --yes are mutually exclusive"),
            (true, _) => Confirmation::DryRun,
            (_, true) => Confirmation::Yes,
            _ => Confirmation::Prompt,
        };
        let with_expired = flags.bool("with-expired");
        if with_expired && flags.bool("skip-expired") {
            return fail(USAGE_ERROR, "--with-expired and --skip-expired are mutually exclusive");
        }
        let diff = DiffOptions::read(flags)?;
        let allows_lower_revisions = flags.bool("allow-lower-revisions");
        let delete_new = flags.bool("delete-new");
        Ok(Self { delete_new, with_expired, confirmation, allows_lower_revisions, diff })
    }
}

/// Where the old state comes from.
pub enum Source {
    /// The cluster's MVCC history.
    Revision(i64),
    Backup(BackupKeys),
}

/// What has happened to a key since the old state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Deleted,
    Changed,
    Created,
}

/// Totals for one kind of change.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub struct Tally {
    pub keys: u64,
    /// Size of the old keys and values.
    pub bytes: u64,
}

impl Tally {
    fn add(&mut self, kv: &KeyValue) -> u64 {
        let bytes = (kv.key.len() + kv.value.len()) as u64;
        (self.keys, self.bytes) = (self.keys + 1, self.bytes + bytes);
        bytes
    }
}

/// The differences, and the changes that will undo them.
pub struct Plan {
    pub options: RestoreOptions,
    /// The current revision that the plan was computed against.
    pub now: i64,
    pub deleted: Tally,
    pub changed: Tally,
    pub created: u64,
    /// Keys restored with their lease, restored without their expired lease, and skipped because it
    /// expired.
    pub leased: u64,
    pub expired: u64,
    pub skipped: u64,
    /// Keys left unchanged because they are attached to a lease that they did not have then.
    pub held: u64,
    /// Keys of locks and elections, which are left unchanged.
    pub locks: u64,
    pub transactions: u64,
    /// The first keys with their sizes; those left unchanged come last.
    pub first: Vec<(ChangeKind, Arg, u64)>,
    /// For the Kubernetes objects among them: the kind, and what a revert changes.
    pub details: HashMap<Arg, Vec<String>>,
    /// Whether it writes or deletes any Kubernetes object.
    pub covers_kubernetes: bool,
    pub changes: Spool,
    /// The key that a backup has changed last.
    pub newest: Option<KeyValue>,
}

impl Plan {
    /// Computes the plan. Writes nothing.
    pub async fn make(
        cluster: &Cluster,
        keys: &KeyRange,
        source: Source,
        options: RestoreOptions,
    ) -> Outcome<Self> {
        let now = cluster.current_revision(keys).await?;
        let (before, revision) = match source {
            Source::Revision(revision) if revision > now => {
                return fail(
                    FAILED,
                    format!("revision {revision} is in the future; the current revision is {now}"),
                );
            }
            Source::Revision(revision) => {
                (OldKeys::Revision(Pages::new(cluster, keys, revision)), Some(revision))
            }
            Source::Backup(backup_keys) => (OldKeys::Backup(backup_keys.peekable()), None),
        };
        let mut pairs = Pairs { before, after: Pages::new(cluster, keys, now) };
        let plan = Self {
            options,
            now,
            deleted: Tally::default(),
            changed: Tally::default(),
            created: 0,
            leased: 0,
            expired: 0,
            skipped: 0,
            held: 0,
            locks: 0,
            transactions: 0,
            first: Vec::new(),
            details: HashMap::new(),
            covers_kubernetes: false,
            changes: Spool::new(),
            newest: None,
        };
        let mut planner = Planner {
            cluster,
            keys,
            revision,
            plan,
            unchanged: Vec::new(),
            batch: Batch::new(),
            txn_size: TxnSize::default(),
        };
        let mut progress = Progress::new("compared");
        while let Some(pair) = pairs.next().await? {
            planner.add(pair).await?;
            progress.step(1);
        }
        planner.flush_batch().await?;
        let Planner { mut plan, unchanged, .. } = planner;
        plan.first.extend(unchanged);
        plan.first.truncate(MAX_LISTED_KEYS);
        Ok(plan)
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.changes.count == 0
    }

    /// How many keys differ.
    pub fn differing(&self) -> u64 {
        self.deleted.keys + self.changed.keys + self.created
    }
}

/// Whether a key stands for the holder of a lock, a leader, or one who waits to be either. etcd and
/// its client libraries name these after their lease: `NAME/LEASE`.
fn is_lock(kv: &KeyValue) -> bool {
    let last = text(kv.key.rsplit(|byte| *byte == b'/').next().unwrap_or_default());
    kv.lease != 0 && [16, 10].iter().any(|radix| i64::from_str_radix(&last, *radix) == Ok(kv.lease))
}

/// The kind of a Kubernetes object; `None` for any other key.
pub fn kubernetes_kind(kv: &KeyValue) -> Option<String> {
    let kind = match rusd_kube::metadata(&kv.value) {
        Ok(head) => format!("{} ({})", head["kind"].as_str()?, head["apiVersion"].as_str()?),
        Err(Error::Encrypted(_)) => "encrypted at rest".into(),
        Err(_) => return None,
    };
    Key::infer(&kv.key, &kv.value).map(|_| rusd_gocompat::escape_unprintable(&kind))
}

/// Builds a plan.
struct Planner<'a> {
    cluster: &'a Cluster,
    keys: &'a KeyRange,
    /// The revision of the old state; `None` for a backup.
    revision: Option<i64>,
    plan: Plan,
    /// The first keys that are left unchanged.
    unchanged: Vec<(ChangeKind, Arg, u64)>,
    batch: Batch,
    txn_size: TxnSize,
}

impl Planner<'_> {
    async fn add(&mut self, pair: Pair) -> Outcome {
        // An old record of `rusd copy` would make the cluster a mirror again.
        let is_bookkeeping = pair.0.iter().chain(&pair.1).any(|kv| kv.key.starts_with(BOOKKEEPING));
        if is_bookkeeping || (self.revision.is_some() && is_same(&pair)) {
            return Ok(());
        }
        let changed_at = |kv: &Option<KeyValue>| kv.as_ref().map(|kv| kv.mod_revision);
        if self.revision.is_none() && changed_at(&pair.0) > changed_at(&self.plan.newest) {
            self.plan.newest.clone_from(&pair.0);
        }
        if self.batch.add(pair) { self.flush_batch().await } else { Ok(()) }
    }

    /// Fetches the values of the batch and plans each pair.
    async fn flush_batch(&mut self) -> Outcome {
        let mut pairs = self.batch.take();
        if let Some(revision) = self.revision {
            fetch_values(
                self.cluster,
                self.keys,
                pairs.iter_mut().filter_map(|(was, _)| was.as_mut()).collect(),
                revision,
            )
            .await?;
        }
        // Keys-only results lack the lease, and only keys without a lease are deleted.
        let deletes = self.plan.options.delete_new;
        let both = pairs
            .iter_mut()
            .filter(|(was, _)| deletes || was.is_some())
            .filter_map(|(_, is)| is.as_mut())
            .collect();
        fetch_values(self.cluster, self.keys, both, self.plan.now).await?;
        self.batch.adapt_size(&pairs);
        for (was, is) in pairs {
            match (was, is) {
                (Some(was), is) => self.restore(was, is).await?,
                (None, Some(is)) => self.created(is)?,
                (None, None) => {}
            }
        }
        Ok(())
    }

    async fn restore(&mut self, was: KeyValue, is: Option<KeyValue>) -> Outcome {
        let current_lease = is.as_ref().map_or(0, |is| is.lease);
        // Keys are deleted with their lease, so this lease is alive and a client relies on it, such
        // as a newly elected leader.
        if current_lease != 0 && current_lease != was.lease {
            self.plan.held += 1;
            return Ok(());
        }
        let is_alive = was.lease != 0
            && (current_lease == was.lease || self.cluster.is_lease_alive(was.lease).await?);
        let lease = if is_alive { was.lease } else { 0 };
        if is.as_ref().is_some_and(|is| is.value == was.value && is.lease == lease) {
            return Ok(());
        }
        // Its holder has released it, or has been told that it is lost, and will not do so again.
        if is_lock(&was) {
            self.plan.locks += 1;
            return Ok(());
        }
        // Without its lease the key would never expire, although its lock holder or leader is gone.
        if was.lease != lease && !self.plan.options.with_expired {
            self.plan.skipped += 1;
            return Ok(());
        }
        self.plan.leased += u64::from(is_alive);
        self.plan.expired += u64::from(was.lease != lease);
        let (since, tally) = match is {
            Some(_) => (ChangeKind::Changed, &mut self.plan.changed),
            None => (ChangeKind::Deleted, &mut self.plan.deleted),
        };
        let bytes = tally.add(&was);
        if self.plan.first.len() < MAX_LISTED_KEYS {
            self.plan.first.push((since, was.key.clone(), bytes));
            if let Some(kind) = kubernetes_kind(&was) {
                let diff = self.plan.options.diff;
                let lines = is.iter().flat_map(|is| diff.describe(&was.key, &is.value, &was.value));
                self.plan
                    .details
                    .insert(was.key.clone(), [kind].into_iter().chain(lines).collect());
            }
        }
        self.plan.covers_kubernetes =
            self.plan.covers_kubernetes || kubernetes_kind(&was).is_some();
        let mod_revision = is.map_or(0, |is| is.mod_revision);
        self.change(
            EventType::Put,
            KeyValue { key: was.key, value: was.value, lease, mod_revision, ..KeyValue::default() },
        )
    }

    fn created(&mut self, is: KeyValue) -> Outcome {
        if is.lease != 0 {
            self.plan.held += 1;
            return Ok(());
        }
        self.plan.created += 1;
        let is_deleted = self.plan.options.delete_new;
        let shown = if is_deleted { &mut self.plan.first } else { &mut self.unchanged };
        if shown.len() < MAX_LISTED_KEYS {
            shown.push((ChangeKind::Created, is.key.clone(), 0));
        }
        if !is_deleted {
            return Ok(());
        }
        self.plan.covers_kubernetes = self.plan.covers_kubernetes || kubernetes_kind(&is).is_some();
        self.change(
            EventType::Delete,
            KeyValue { key: is.key, mod_revision: is.mod_revision, ..KeyValue::default() },
        )
    }

    fn change(&mut self, kind: EventType, kv: KeyValue) -> Outcome {
        let change = Event { r#type: kind.into(), kv: Some(kv), prev_kv: None };
        self.plan.transactions +=
            u64::from(self.txn_size.starts_new_txn(&change, self.cluster.max_txn_ops.get()));
        self.plan.changes.add(&change)
    }
}
