//! The verdict of a canary: whether rusd makes the same of etcd's log as etcd does, and at what
//! cost.
//!
//! A hash mismatch or an unknown entry stops the canary for good. Its keys and leases then stay as
//! they are, as evidence, unless it needs a snapshot. It still follows the log and applies members,
//! users and alarms, so that it can report, notice its removal, and vote if it was promoted.

pub mod etcd;
mod hashes;
mod usage;

use crate::Server;
use bytes::Bytes;
use parking_lot::Mutex;
use rusd_config::Config;
use rusd_health::{Canary, CanaryStop, Usage};
use rusd_migration::takeover::follow::{self, Interpreter};
use rusd_storage::apply::State;
use rusd_storage::command::Proposal;
use rusd_storage::command::proposal::Command;
use rusd_storage::engine::{Engine, sync_directory, write_synced};
use rusd_storage::markers;
use rusd_storage::mvcc::Store;
use rusd_storage::raft::{Translator, run_blocking};
use rusd_storage::{LogPosition, StorageError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Between comparisons, unless `--corrupt-check-time` is set. Kubernetes compacts this often, and
/// etcd has the hash of each compaction at no cost.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(300);

/// Translates etcd's entries for the state machine, and collects the results of the trial.
pub struct Verdict {
    interpreter: Mutex<Interpreter>,
    directory: PathBuf,
    interval: Duration,
    stop: OnceLock<Stop>,
    stopped: CancellationToken,
    applied: Mutex<AppliedRevisions>,
    /// What the background tasks have found.
    found: Mutex<Canary>,
    /// The last txn that etcd may have applied differently, and the revision before it.
    disputed: Mutex<Option<(i64, &'static str)>>,
    dispute: Notify,
}

struct Stop {
    /// The last entry that is applied in full.
    index: u64,
    cause: CanaryStop,
    reason: String,
}

/// Counts revisions without the jumps of snapshots, which replace the store.
#[derive(Default)]
struct AppliedRevisions {
    store: Weak<Store>,
    revision: i64,
    count: u64,
}

impl Verdict {
    /// `known` are the members that etcd listed when the canary joined.
    ///
    /// # Errors
    /// It cannot be determined whether an earlier run has stopped.
    pub fn open(
        config: &Config,
        engine: &Engine,
        member_id: u64,
        known: Vec<u64>,
    ) -> Result<Arc<Self>, StorageError> {
        let interval = config.corrupt_check_time;
        let verdict = Self {
            interpreter: Mutex::new(Interpreter::new(config, member_id, known)),
            directory: engine.directory(),
            interval: if interval.is_zero() { DEFAULT_INTERVAL } else { interval },
            stop: OnceLock::new(),
            stopped: CancellationToken::new(),
            applied: Mutex::default(),
            found: Mutex::default(),
            disputed: Mutex::default(),
            dispute: Notify::new(),
        };
        if let Some(stop) = Stop::load(&verdict.directory)? {
            verdict.stop_serving(stop);
        }
        Ok(Arc::new(verdict))
    }

    /// Stops even if that cannot be saved.
    fn save_and_stop(&self, stop: Stop) -> Result<(), StorageError> {
        let saved = stop.save(&self.directory);
        self.stop_serving(stop);
        saved
    }

    fn stop_serving(&self, stop: Stop) {
        let stop = self.stop.get_or_init(|| stop);
        self.stopped.cancel();
        tracing::error!(
            revision = stop.cause.revision,
            reason = stop.reason,
            "the canary has stopped serving; etcd is not affected"
        );
    }
}

impl Translator for Verdict {
    fn translate(
        &self,
        state: &State,
        position: LogPosition,
        command: Bytes,
    ) -> Result<Option<Proposal>, StorageError> {
        self.applied.lock().update(state);
        let translated = self.interpreter.lock().translate(state, command);
        if self.stop.get().is_some_and(|stop| position.index > stop.index) {
            return Ok(translated.ok().flatten().filter(|proposal| !changes_data(proposal)));
        }
        match translated {
            Ok(proposal) => {
                if let Some(txn) = proposal.as_ref().and_then(|one| follow::dispute(state, one)) {
                    *self.disputed.lock() = Some((state.store().revision(), txn));
                    self.dispute.notify_one();
                }
                Ok(proposal)
            }
            Err(error) => {
                let revision = state.store().revision();
                let etcd_index = position.index - follow::position(LogPosition::default()).index;
                let stop = Stop {
                    index: position.index - 1,
                    cause: CanaryStop { revision, is_mismatch: false },
                    reason: format!(
                        "unknown entry after revision {revision}, at index {etcd_index}: {error}"
                    ),
                };
                // Before the entry counts as applied.
                run_blocking(|| self.save_and_stop(stop)).map(|()| None)
            }
        }
    }
}

fn changes_data(proposal: &Proposal) -> bool {
    use Command::{Compact, DeleteRange, LeaseGrant, LeaseRevoke, Put, Txn};
    matches!(
        proposal.command,
        Some(Put(_) | DeleteRange(_) | Txn(_) | Compact(_) | LeaseGrant(_) | LeaseRevoke(_))
    )
}

impl AppliedRevisions {
    fn update(&mut self, state: &State) -> u64 {
        let store = state.store();
        let revision = store.revision();
        if self.store.as_ptr() == Arc::as_ptr(&store) {
            self.count += revision.abs_diff(self.revision);
        } else {
            self.store = Arc::downgrade(&store);
        }
        self.revision = revision;
        self.count
    }
}

impl Stop {
    fn load(directory: &Path) -> Result<Option<Self>, StorageError> {
        let bytes = match std::fs::read(directory.join(markers::CANARY_STOPPED)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| failed("read", directory, &error))?,
        };
        // A torn marker still means that the canary has stopped.
        let text = format!("{} is damaged; an earlier log has the cause", markers::CANARY_STOPPED);
        let torn = |_| (0, 0, true, text);
        let (index, revision, is_mismatch, reason) =
            serde_json::from_slice::<(u64, i64, bool, String)>(&bytes).unwrap_or_else(torn);
        Ok(Some(Self { index, cause: CanaryStop { revision, is_mismatch }, reason }))
    }

    fn save(&self, directory: &Path) -> Result<(), StorageError> {
        let Self { index, cause, reason } = self;
        let json = serde_json::json!([index, cause.revision, cause.is_mismatch, reason]);
        write_synced(&directory.join(markers::CANARY_STOPPED), format!("{json}\n").as_bytes())
            .and_then(|()| sync_directory(directory))
            .map_err(|error| failed("write", directory, &error))
    }
}

fn failed(action: &'static str, directory: &Path, error: &io::Error) -> StorageError {
    StorageError::Io {
        action,
        path: directory.join(markers::CANARY_STOPPED),
        detail: error.to_string(),
    }
}

/// Why this canary has stopped serving, if it has.
pub fn stopped(server: &Server) -> Option<String> {
    Some(server.verdict.as_ref()?.stop.get()?.reason.clone())
}

/// Waits until [`stopped`] has a reason. On other members it never returns.
pub async fn until_stopped(server: &Server) -> String {
    let Some(verdict) = &server.verdict else { return std::future::pending().await };
    verdict.stopped.cancelled().await;
    stopped(server).unwrap_or_default()
}

/// The verdict so far; `None` if this member is no canary.
pub fn report(server: &Server) -> Option<Canary> {
    let verdict = server.verdict.as_ref()?;
    let found = verdict.found.lock().clone();
    let applied_revisions = verdict.applied.lock().update(&server.state);
    let own = server.identity.member_id;
    Some(Canary {
        applied_revisions,
        stop: verdict.stop.get().map(|stop| stop.cause),
        is_promoted: !server
            .state
            .all_members(|member| member.id != own || !member.role().has_vote()),
        usage: Usage { disk_bytes: Some(server.engine.usage().file_bytes), ..found.usage },
        ..found
    })
}

/// Compares hashes and resource usage with etcd, until it is dropped.
pub async fn run(server: &Arc<Server>) {
    let Some(verdict) = &server.verdict else { return };
    let comparing = verdict.stopped.run_until_cancelled(hashes::run(server, verdict));
    tokio::join!(comparing, usage::run(server, verdict));
}
