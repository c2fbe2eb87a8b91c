//! Test fixture: a store without consensus, which applies entries as openraft would.

pub mod altered;
pub mod copies;
pub mod moving;

use bytes::Bytes;
use openraft::RaftLogReader;
use openraft::entry::RaftEntry;
use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;
use prost::Message;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::{
    ApplyResult, Compact, DeleteRange, Proposal, Put, Range, Response, TokenChange,
};
use rusd_storage::engine::{self, StorageFormat};
use rusd_storage::mvcc::CheckProgress;
use rusd_storage::raft::log_store::{encode, encode_vote};
use rusd_storage::raft::types::{Command, Entry, Membership, Payload, Vote, log_id};
use rusd_storage::raft::{OpenedStore, Options, ResultSink, open};
use rusd_storage::{KeyValue, LogPosition, StorageError};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// A format for each place that state frames can have: sled, or segments.
pub const LAYOUTS: [StorageFormat; 2] = [StorageFormat::Compressed, StorageFormat::Segmented];
pub const FORMATS: [StorageFormat; 3] = [StorageFormat::Plain, LAYOUTS[0], LAYOUTS[1]];

/// Each pair of different formats.
pub fn conversions() -> impl Iterator<Item = (StorageFormat, StorageFormat)> {
    FORMATS
        .into_iter()
        .flat_map(|from| FORMATS.map(|to| (from, to)))
        .filter(|(from, to)| from != to)
}

pub fn in_format(format: StorageFormat) -> engine::Options {
    engine::Options { format: Some(format), ..engine::Options::default() }
}

/// How many entries of a directory have a name with this prefix.
pub fn count_entries(directory: &Path, prefix: &str) -> usize {
    let entries = std::fs::read_dir(directory).expect("a directory").flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix)).count()
}

/// Number of journals that this process has created.
static JOURNALS: AtomicU64 = AtomicU64::new(0);

/// Collects the results of applied entries.
#[derive(Default)]
pub struct ResultCollector {
    pub results: Mutex<Vec<(u64, ApplyResult)>>,
    pub advanced: Mutex<Vec<LogPosition>>,
    /// Token changes by entry index: `alice=TOKEN`, `alice=` when her tokens are revoked, `=` when
    /// all are.
    pub tokens: Mutex<Vec<(u64, String)>>,
    /// If set, it is called at each token change.
    pub on_token_change: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// If set, collects deferred responses, each paired with its content as read immediately. They
    /// pin the history that they need.
    pub unread: Mutex<Option<Vec<(Response, Response)>>>,
}

impl ResultSink for ResultCollector {
    fn applied(&self, _: u64, sequence: u64, _: LogPosition, result: ApplyResult) {
        // Resolve the response as for a client: previous values may still have to be read from
        // disk.
        let result = result.map(|response| {
            let unread = (!response.is_read()).then(|| response.clone());
            let read = response.read().expect("readable");
            if let (Some(all), Some(unread)) = (&mut *self.unread.lock(), unread) {
                all.push((unread, read.clone()));
            }
            read
        });
        self.results.lock().push((sequence, result));
    }
    fn token_changed(&self, position: LogPosition, change: TokenChange<'_>) {
        let text = match change {
            TokenChange::Issued { user, token } => format!("{user}={token}"),
            TokenChange::UserRevoked(user) => format!("{user}="),
            TokenChange::AllRevoked => "=".into(),
        };
        self.tokens.lock().push((position.index, text));
        if let Some(observe) = self.on_token_change.get() {
            observe();
        }
    }
    fn advanced(&self, applied: LogPosition) {
        self.advanced.lock().push(applied);
    }
}

pub struct Member {
    pub opened: OpenedStore,
    pub answers: Arc<ResultCollector>,
    pub next: u64,
}

/// The identity behind a proposal: a user, and the auth revision that its token or certificate is
/// valid for.
pub type Identity<'a> = (&'a str, u64);

/// An encoded proposal, whose sequence number is its log index.
pub fn proposal(sequence: u64, command: Kind) -> Command {
    proposal_as(("", 0), sequence, command)
}

fn proposal_as((user, auth_revision): Identity<'_>, sequence: u64, command: Kind) -> Command {
    let proposal = Proposal {
        origin: 1,
        sequence,
        user: user.into(),
        auth_revision,
        command: Some(command),
        ..Proposal::default()
    };
    Command::logged(proposal.encode_to_vec().into())
}

impl Member {
    /// Opens a member. The first two entries of a new log change no key: the bootstrap membership
    /// and the leader's blank entry.
    pub fn open(directory: &Path) -> Self {
        Self::open_with(directory, 1 << 20)
    }

    pub fn open_with(directory: &Path, memory_bytes: u64) -> Self {
        Self::try_open(directory, memory_bytes).expect("the store opens")
    }

    /// Opens a member, or returns the reason if it doesn't open.
    pub fn try_open(directory: &Path, memory_bytes: u64) -> Result<Self, String> {
        Self::with_options(directory, Options { memory_bytes, ..Options::default() })
    }

    /// Opens a member in a storage format, which it keeps across restarts.
    pub fn in_format(directory: &Path, format: StorageFormat) -> Self {
        let options =
            Options { memory_bytes: 1 << 20, engine: in_format(format), ..Options::default() };
        Self::with_options(directory, options).expect("the store opens")
    }

    pub fn with_options(directory: &Path, options: Options) -> Result<Self, String> {
        let answers = Arc::new(ResultCollector::default());
        let opened = open(directory, options, answers.clone())
            .map_err(|error| format!("it does not open: {error}"))?;
        // As in production, each run has its own ids. The engine counts its files in the low bits.
        let run = u64::from(std::process::id()) << 18 | JOURNALS.fetch_add(1, Ordering::Relaxed);
        let id = run << 24;
        opened
            .engine
            .enable_journal(directory, id)
            .map_err(|error| format!("it has no journal: {error}"))?;
        if opened.engine.log_bounds().0.is_none() && opened.state.applied().is_none() {
            opened.engine.save_vote(
                encode_vote(&Vote::new(1, 1)),
                Box::new(|result| result.expect("no disk error")),
            );
            let blank = |index| {
                encode(&Entry::new(log_id(LogPosition { term: 1, index }), Payload::default()))
            };
            opened.engine.append(
                vec![blank(0), blank(1)],
                Box::new(|result| result.expect("no disk error")),
            );
        }
        let next = opened.state.applied().map_or(2, |applied| applied.index + 1);
        Ok(Self { opened, answers, next })
    }

    pub async fn apply_payload(&mut self, payload: Payload) -> Result<(), StorageError> {
        self.append_and_apply(payload, || {}).await
    }

    /// Applies the first two entries of a new log, with this command in the first.
    pub async fn apply_first(&mut self, command: Command) {
        let entries = [(0, Some(command)), (1, None)].map(|(index, command)| {
            let payload = Payload { command, membership: None };
            Ok((Entry::new(log_id(LogPosition { term: 1, index }), payload), None))
        });
        let applied = self.opened.state_machine.apply(futures::stream::iter(entries));
        applied.await.expect("no apply error");
    }

    /// Appends and applies an entry. `durable` runs when the entry is on disk.
    async fn append_and_apply(
        &mut self,
        payload: Payload,
        durable: impl FnOnce() + Send + 'static,
    ) -> Result<(), StorageError> {
        let at = LogPosition { term: 1, index: self.next };
        self.next += 1;
        let entry = Entry::new(log_id(at), payload);
        let done = move |result: Result<(), StorageError>| {
            result.expect("no disk error");
            durable();
        };
        self.opened.engine.append(vec![encode(&entry)], Box::new(done));
        let entries = futures::stream::iter([Ok((entry, None))]);
        self.opened
            .state_machine
            .apply(entries)
            .await
            .map_err(|error| StorageError::Assertion(error.to_string()))
    }

    /// Applies one command and returns its result.
    pub async fn apply(&mut self, command: Kind) -> ApplyResult {
        self.apply_then(command, || {}).await
    }

    /// Applies one command. `durable` runs when its entry is on disk.
    pub async fn apply_then(
        &mut self,
        command: Kind,
        durable: impl FnOnce() + Send + 'static,
    ) -> ApplyResult {
        let command = proposal(self.next, command);
        self.append_and_apply(Payload { command: Some(command), membership: None }, durable)
            .await
            .expect("no apply error");
        self.answers.results.lock().last().expect("an answer").1.clone()
    }

    /// Applies one command on behalf of a user and returns its result.
    pub async fn apply_as(&mut self, identity: Identity<'_>, command: Kind) -> ApplyResult {
        self.apply_all(vec![(identity, command)]).await.remove(0)
    }

    /// Applies commands as one batch, as openraft does under load, and returns their results.
    pub async fn apply_all(&mut self, commands: Vec<(Identity<'_>, Kind)>) -> Vec<ApplyResult> {
        let count = commands.len();
        let entry = |(index, (identity, command)): (u64, (Identity<'_>, Kind))| {
            let payload =
                Payload { command: Some(proposal_as(identity, index, command)), membership: None };
            Entry::new(log_id(LogPosition { term: 1, index }), payload)
        };
        let entries: Vec<Entry> = (self.next..).zip(commands).map(entry).collect();
        self.next += count as u64;
        self.opened.engine.append(
            entries.iter().map(encode).collect(),
            Box::new(|result| result.expect("no disk error")),
        );
        let entries = futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
        self.opened.state_machine.apply(entries).await.expect("no apply error");
        let results = self.answers.results.lock();
        results[results.len() - count..].iter().map(|(_, result)| result.clone()).collect()
    }

    /// Applies a command and a membership that share one entry.
    pub async fn apply_with(&mut self, command: Kind, membership: Membership) -> ApplyResult {
        let command = proposal(self.next, command);
        self.apply_payload(Payload { command: Some(command), membership: Some(membership) })
            .await
            .expect("no apply error");
        self.answers.results.lock().last().expect("an answer").1.clone()
    }

    pub async fn put(&mut self, key: &str, value: &str) -> ApplyResult {
        self.apply(Kind::Put(put(key, value, 0))).await
    }

    pub async fn delete(&mut self, key: &str, end: &str) {
        let command = Kind::DeleteRange(DeleteRange {
            key: bytes(key),
            range_end: bytes(end),
            prev_kv: false,
        });
        self.apply(command).await.expect("a delete");
    }

    pub async fn compact(&mut self, revision: i64) {
        self.apply(Kind::Compact(Compact { revision })).await.expect("compacts");
    }

    /// Garbage-collects compacted revisions.
    pub fn run_gc(&self) {
        let store = self.opened.state.store();
        while store.compact_step().expect("a step") {}
    }

    /// Runs the store's full self-check.
    pub fn self_check(&self) -> Result<(), StorageError> {
        let (store, mut check) = (self.opened.state.store(), CheckProgress::default());
        while !store.check_step(&mut check)? {}
        Ok(())
    }

    /// All existing keys with their values.
    pub fn all(&self) -> Vec<KeyValue> {
        self.range(&Range {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            ..Range::default()
        })
    }

    pub fn range(&self, range: &Range) -> Vec<KeyValue> {
        self.opened.state.store().range(range).expect("a read").kvs
    }

    pub fn value(&self, key: &str) -> Option<String> {
        let kvs =
            self.range(&Range { key: Bytes::copy_from_slice(key.as_bytes()), ..Range::default() });
        kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
    }

    pub fn revision(&self) -> i64 {
        self.opened.state.store().revision()
    }

    /// Makes everything durable that was applied, as openraft does when it builds a snapshot.
    pub async fn settle(&mut self) {
        use openraft::RaftSnapshotBuilder;
        self.opened
            .state_machine
            .get_snapshot_builder()
            .await
            .build_snapshot()
            .await
            .expect("durable");
    }

    /// Closes the member and opens it again. Entries that were applied but not yet framed are
    /// applied again from the log.
    pub async fn restart(self, directory: &Path) -> Self {
        self.restart_with(directory, 1 << 20).await
    }

    pub async fn restart_with(self, directory: &Path, memory_bytes: u64) -> Self {
        self.opened.engine.close().expect("closes");
        drop(self);
        Self::open_with(directory, memory_bytes).replayed().await.expect("the log applies")
    }

    /// Applies the entries that the log has beyond the state.
    pub async fn replayed(mut self) -> Result<Self, String> {
        let Some((first, last)) = self.opened.engine.log_bounds().0 else { return Ok(self) };
        let from = self.opened.state.applied().map_or(first, |applied| applied.index + 1);
        let mut reader = self.opened.log_store.clone();
        let entries = reader
            .try_get_log_entries(from..=last.index)
            .await
            .map_err(|error| error.to_string())?;
        let entries = futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
        self.opened.state_machine.apply(entries).await.map_err(|error| error.to_string())?;
        self.next = last.index + 1;
        Ok(self)
    }
}

pub fn put(key: &str, value: &str, lease: i64) -> Put {
    Put { key: bytes(key), value: bytes(value), lease, ..Put::default() }
}

pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
