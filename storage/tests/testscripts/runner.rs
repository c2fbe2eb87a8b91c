//! Script runner: applies log commands to a member, and runs queries against its state.

use crate::commands;
use crate::parse::{self, Args};
use crate::script::{Command, Commands};
use crate::show;
use openraft::storage::RaftStateMachine;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::{ChangeMember, change_member::Change};
use rusd_storage::mvcc::ReadError;
use rusd_storage::raft::types::{Membership, Node, Payload};
use rusd_storage::transfer::{Receiver, SnapshotPayload};
use rusd_testkit::store::Member;
use std::collections::{BTreeMap, BTreeSet};
use tempfile::TempDir;

/// The member that a script runs on.
pub struct Runner {
    directory: TempDir,
    member: Option<Member>,
    memory_bytes: u64,
    /// The voters and nodes of openraft's membership.
    voters: BTreeSet<u64>,
    nodes: BTreeMap<u64, Node>,
}

impl Runner {
    /// A new member without data.
    pub fn new(memory_bytes: u64) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let member = Member::open_with(directory.path(), memory_bytes);
        Self {
            directory,
            member: Some(member),
            memory_bytes,
            voters: BTreeSet::new(),
            nodes: BTreeMap::new(),
        }
    }

    fn member(&mut self) -> &mut Member {
        self.member.as_mut().expect("there is always one between two steps")
    }

    /// Stops the member without putting open changes into a frame, and opens it again.
    pub async fn restart(&mut self) {
        let member = self.member.take().expect("there is always one between two steps");
        self.member = Some(member.restart_with(self.directory.path(), self.memory_bytes).await);
    }

    /// Puts all changes into frames, and makes them durable.
    pub async fn settle(&mut self) {
        self.member().settle().await;
    }

    /// Moves the state to a new member, as a snapshot.
    pub async fn transfer_snapshot(&mut self) {
        let snapshot =
            self.member().opened.state_machine.get_current_snapshot().await.expect("no error");
        let Some(snapshot) = snapshot else { return };
        let SnapshotPayload::Outgoing(mut outgoing) = snapshot.snapshot else {
            panic!("something to send")
        };
        let directory = tempfile::tempdir().expect("a directory");
        let mut member = Member::open_with(directory.path(), self.memory_bytes);
        let mut receiver = Receiver::begin(member.opened.engine.clone()).expect("a partial store");
        while let Some(chunk) = outgoing.next_chunk().expect("history is there") {
            receiver.chunk(chunk).expect("a good chunk");
        }
        let data = receiver.finish().expect("all of it");
        drop(outgoing);
        member.opened.state_machine.install_snapshot(&snapshot.meta, data).await.expect("a switch");
        member.next = member.opened.state.applied().expect("applied").index + 1;
        // The old member is dropped first, and its directory after it.
        self.member = Some(member);
        self.directory = directory;
    }

    /// Runs the commands of a block, and returns their output.
    pub async fn block(&mut self, commands: &Commands) -> String {
        let mut answer = String::new();
        for command in commands.iter() {
            answer += &self.command(command).await;
        }
        answer
    }

    async fn command(&mut self, script_command: &Command) -> String {
        let mut words = Args::of(&script_command.line);
        let mut name = words.next();
        // `as USER [at=AUTH_REVISION] COMMAND`, and `login USER TOKEN [at=AUTH_REVISION]`. The
        // default is the current auth revision.
        let (mut user, mut auth_revision) = (String::new(), 0);
        if name == "as" || name == "login" {
            let now = self.member().opened.state.auth_revision();
            auth_revision =
                words.text("at").map_or(now, |at| at.parse().expect("an auth revision"));
        }
        if name == "as" {
            (user, name) = (words.name(), words.next());
        }
        let answer = if let Some(command) = commands::of(script_command, &mut words, name) {
            show::result(&self.member().apply_as((&user, auth_revision), command).await)
        } else if name == "member" {
            self.change(commands::change(&mut words)).await
        } else if let Some(answer) = self.step(name, &mut words).await {
            answer
        } else {
            self.query(name, &mut words)
                .unwrap_or_else(|| panic!("{:?} is no command", script_command.line))
        };
        words.end();
        answer
    }

    /// Runs a command that doesn't go through the log.
    async fn step(&mut self, name: &str, words: &mut Args<'_>) -> Option<String> {
        match name {
            "restart" => self.restart().await,
            "settle" => self.settle().await,
            "move" => self.transfer_snapshot().await,
            // This does all physical compaction.
            "erase" => {
                while self.member().opened.state.store().compact_step().expect("no error") {}
            }
            // This counts the bytes of all frames, including those of the log.
            "frames" => {
                self.settle().await;
                return Some(format!(
                    "{} bytes\n",
                    self.member().opened.engine.usage().frame_bytes
                ));
            }
            "repeat" => return Some(self.repeat(words).await),
            "founders" => {
                while let Some(id) = words.optional() {
                    let id = id.parse().expect("a member id");
                    self.voters.insert(id);
                    self.nodes.insert(id, Node { peer_urls: vec![format!("http://m{id}")] });
                }
                let payload = Payload { command: None, membership: Some(self.membership()) };
                self.member().apply_payload(payload).await.expect("the node is well");
            }
            _ => return None,
        }
        Some(String::new())
    }

    /// `repeat TIMES KEY VALUE` puts a key several times. `%` stands for the number of the round.
    ///
    /// Each put waits until it is durable. Otherwise the timing would decide which entries share a
    /// batch, and a large batch takes a few more bytes because it stays in the journal.
    async fn repeat(&mut self, words: &mut Args<'_>) -> String {
        let (times, key, value) = (words.number::<u64>(), words.next(), words.next());
        let mut last = String::new();
        for round in 0..times {
            let line = format!(
                "{} {}",
                key.replace('%', &round.to_string()),
                value.replace('%', &round.to_string())
            );
            let put = commands::put(&mut Args::of(&line));
            let (report, durable) = tokio::sync::oneshot::channel();
            let report = move || report.send(()).expect("the script waits");
            last = show::result(&self.member().apply_then(Kind::Put(put), report).await);
            durable.await.expect("no disk error");
        }
        last
    }

    fn membership(&self) -> Membership {
        Membership::new(vec![self.voters.clone()], self.nodes.clone())
            .expect("every voter has a node")
    }

    /// Changes the member record and the membership in one entry. A refused change leaves the
    /// membership as it was.
    async fn change(&mut self, change: Change) -> String {
        let before = (self.voters.clone(), self.nodes.clone());
        match &change {
            Change::Add(record) => {
                drop(self.nodes.insert(record.id, Node { peer_urls: record.peer_urls.clone() }))
            }
            Change::Update(record) => {
                self.nodes
                    .entry(record.id)
                    .and_modify(|node| node.peer_urls.clone_from(&record.peer_urls));
            }
            Change::Promote(id) if self.nodes.contains_key(id) => drop(self.voters.insert(*id)),
            Change::KeepOnly(id) if self.nodes.contains_key(id) => {
                self.voters = [*id].into();
                self.nodes.retain(|node, _| node == id);
            }
            Change::Promote(_)
            | Change::KeepOnly(_)
            | Change::Demote(_)
            | Change::Activate(_)
            | Change::KeepSite(_) => {}
            Change::Remove(id) => {
                self.voters.remove(id);
                self.nodes.remove(id);
            }
        }
        let membership = self.membership();
        let command = Kind::ChangeMember(ChangeMember { change: Some(change) });
        let result = self.member().apply_with(command, membership).await;
        if result.is_err() {
            (self.voters, self.nodes) = before;
        }
        show::result(&result)
    }

    /// Runs a read-only query.
    fn query(&mut self, name: &str, words: &mut Args<'_>) -> Option<String> {
        let state = self.member().opened.state.clone();
        let store = state.store();
        Some(match name {
            "get" => format_read(store.range(&commands::get(words)), |result| show::range(&result)),
            "history" => format_read(
                store.history(words.number(), words.number(), usize::MAX),
                |(records, next)| {
                    format!("{}next {next}\n", records.iter().map(show::record).collect::<String>())
                },
            ),
            "before" => {
                format!("revision {}\n", store.revision_before(words.number()).expect("readable"))
            }
            // This shows the records that a snapshot would contain.
            "disk" => {
                let (records, _) =
                    store.pinned_history(&store.pin(), 0, usize::MAX).expect("readable");
                records.iter().map(show::record).collect()
            }
            "hash" => {
                format_read(store.hash_kv(words.option("rev")), |(hash, compacted, revision)| {
                    format!("{hash:08x} of revision {revision}, compacted at {compacted}\n")
                })
            }
            "state" => {
                let (revision, compacted, keys) =
                    (store.revision(), store.compact_revision(), store.key_count());
                format!("revision {revision}, compacted at {compacted}, {keys} keys\n")
            }
            "leases" => state
                .leases()
                .iter()
                .map(|lease| {
                    let keys = state.lease(lease.id, true).expect("listed").1;
                    let keys: Vec<String> = keys.iter().map(|key| show::bytes(key)).collect();
                    let rest = if lease.remaining_ttl_secs == 0 {
                        String::new()
                    } else {
                        format!(", {} s left", lease.remaining_ttl_secs)
                    };
                    format!(
                        "{} of {} s{rest}: {}\n",
                        lease.id,
                        lease.ttl_secs,
                        if keys.is_empty() { "-".into() } else { keys.join(" ") }
                    )
                })
                .collect(),
            "alarms" => show::alarms(&state.alarms()),
            "who" => show::auth(&state.auth()),
            // `may USER KEY [END]`
            "may" => {
                let permissions = state.auth().permissions(&words.name()).expect("a user");
                let (key, end) =
                    (words.bytes(), words.optional().map(parse::bytes).unwrap_or_default());
                match (permissions.may_read(&key, &end), permissions.may_write(&key, &end)) {
                    (true, true) => "read and write\n",
                    (true, false) => "read\n",
                    (false, true) => "write\n",
                    (false, false) => "nothing\n",
                }
                .into()
            }
            "members" => state.members().iter().map(show::member).collect(),
            "removed" => format!(
                "{}\n",
                if state.is_removed(words.number()) { "removed for ever" } else { "not removed" }
            ),
            "cluster-version" => format!("{:?}\n", state.cluster_version()),
            // All limits, with the size of the keys that they are for.
            "limits" => {
                show::limits(&state.limits().view(), |prefix| store.prefix_total(prefix).sum.bytes)
            }
            "readers" => format!("from protocol {} on\n", state.oldest_reader()),
            "downgrading" => format!(
                "{:?}, can be read from protocol {} on\n",
                state.downgrade(),
                state.oldest_reader()
            ),
            _ => return None,
        })
    }
}

fn format_read<T>(
    result: Result<T, impl Into<ReadError>>,
    show: impl FnOnce(T) -> String,
) -> String {
    match result.map_err(Into::into) {
        Ok(answer) => show(answer),
        Err(ReadError::Rejected(rejection)) => format!("refused: {rejection}\n"),
        Err(ReadError::Storage(error)) => panic!("{error}"),
    }
}
