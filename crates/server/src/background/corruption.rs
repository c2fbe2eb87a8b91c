//! Corruption detection: compares the members' KV hashes. The leader checks periodically, and a
//! member can check at startup.
//!
//! | check | when | cost |
//! |---|---|---|
//! | compaction hashes | `--compact-hash-check-time`, always on | none: already computed |
//! | full history hash | `--corrupt-check-time` | reads everything, in small steps |
//! | the same at startup | feature gate `InitialCorruptCheck` | reads everything once |
//!
//! A compaction hashes each record once and reuses the result, so only the full hash finds later
//! damage. By default it runs so rarely that it uses 0.1% of a core.
//!
//! Hashes are compared only at the same revision and compact revision, since both determine what is
//! hashed. A member that differs from a majority of all members is told to leave service
//! (`repair/`), and gets etcd's CORRUPT alarm only if it would not. If no
//! hash has a majority, the alarm names no member (id 0), and is raised only after members without
//! a comparable hash have had time to respond. A mismatch must be seen twice.
//!
//! Standbys count for no majority, and get no alarm. Once the others agree, each standby is
//! compared with the leader, and told to leave service if it differs.
//!
//! The alarm blocks writes but not reads, because clients can raise it too. A member named by the
//! alarm compares itself with its peers, and rejects reads only if it really has diverged
//! ([`LocalCorruption`]).

pub use crate::kv_hash::{local_hash, serve_hash};

use crate::kv_hash::{CATCH_UP_TIMEOUT, KvHash, RPC_TIMEOUT, STEP_SLEEP_FACTOR, request_hash};
use crate::requests::principal::Principal;
use crate::{Server, repair};
use futures::future::join_all;
use rusd_network::pb;
use rusd_storage::apply::State;
use rusd_storage::command::{self, AlarmType, alarm::Action, proposal};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Interval at which the task polls for due checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between full checks when no flag sets one.
const MIN_DEFAULT_INTERVAL: Duration = Duration::from_secs(300);
/// The default interval is also at least this multiple of the last check's duration. With
/// [`STEP_SLEEP_FACTOR`] that gives 0.1% of a core.
const DEFAULT_INTERVAL_FACTOR: u32 = 200;
/// A periodic check allows for a paced hash of this many bytes a second, beyond the usual timeout.
const MIN_PACED_BYTES_PER_SEC: u64 = 8 << 20;
/// Timeout of the hash RPC in the startup check.
const INITIAL_RPC_TIMEOUT: Duration = Duration::from_secs(60);

/// This member's own verdict on a CORRUPT alarm that names it.
#[derive(Debug, Default)]
pub struct LocalCorruption {
    is_corrupt: AtomicBool,
}

impl LocalCorruption {
    /// Whether this member has diverged from the majority.
    pub fn is_corrupt(&self) -> bool {
        self.is_corrupt.load(Ordering::Relaxed)
    }
}

/// Result of comparing hashes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Comparison {
    /// All comparable members have the same hash. `members` counts them, including this one;
    /// `waiting` is as in `Undecided`.
    Equal { members: usize, waiting: bool },
    /// These members differ from a majority of all members.
    Different(Vec<u64>),
    /// Hashes differ and none has a majority. `waiting`: a member returned no comparable hash, and
    /// may still decide the result.
    Undecided { waiting: bool },
}

impl Comparison {
    /// The members that differ, as logged.
    fn names(&self) -> String {
        match self {
            Self::Different(whose) => {
                whose.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(",")
            }
            Self::Equal { .. } => String::new(),
            Self::Undecided { .. } => "0".into(),
        }
    }
}

/// Compares `own` with the responses that have the same compact revision. As in etcd, a majority is
/// counted over all members asked.
fn compare(me: u64, own: KvHash, others: &[(u64, Option<KvHash>)]) -> Comparison {
    let comparable = others.iter().filter_map(|(id, response)| {
        Some((*id, response.filter(|response| response.1 == own.1)?.0))
    });
    let all: Vec<(u64, u32)> = comparable.chain([(me, own.0)]).collect();
    let same = |hash: u32| all.iter().filter(|(_, other)| *other == hash).count();
    let members = others.len() + 1;
    let waiting = all.len() < members;
    if same(own.0) == all.len() {
        return Comparison::Equal { members: all.len(), waiting };
    }
    match all.iter().find(|(_, hash)| same(*hash) * 2 > members) {
        Some((_, right)) => Comparison::Different(
            all.iter().filter(|(_, hash)| hash != right).map(|(id, _)| *id).collect(),
        ),
        None => Comparison::Undecided { waiting },
    }
}

async fn peer_hashes(
    server: &Server,
    hash_request: pb::HashQuestion,
    timeout: Duration,
) -> Vec<(u64, Option<KvHash>)> {
    let me = server.identity.member_id;
    // A member that has never started has no history.
    let started = server.state.members().into_iter().filter(|member| member.data_dir_id != 0);
    let requests = started.filter(|member| member.id != me && member.role().may_be_awaited()).map(
        |member| async move {
            let hash =
                request_hash(server.consensus.links(), member.id, hash_request, timeout).await;
            // A stopped learner must not take the majority from the voters.
            (hash.is_some() || member.role().has_vote()).then_some((member.id, hash))
        },
    );
    join_all(requests).await.into_iter().flatten().collect()
}

fn periodic_timeout(server: &Server) -> Duration {
    RPC_TIMEOUT + Duration::from_secs(server.state.held_bytes() / MIN_PACED_BYTES_PER_SEC)
}

/// Requests and compares all members' hashes. Also returns the local one, without which it fails.
async fn compare_members(
    server: &Server,
    hash_request: pb::HashQuestion,
) -> Option<(Comparison, KvHash)> {
    let (own, others) = tokio::join!(
        local_hash(&server.state, hash_request),
        peer_hashes(server, hash_request, periodic_timeout(server))
    );
    Some((compare(server.identity.member_id, own?, &others), own?))
}

/// A hash on which a majority agrees, and what it covers.
type Agreed = Option<(pb::HashQuestion, KvHash)>;

async fn check_standbys(server: &Server, agreed: Agreed) {
    let Some((question, own)) = agreed else { return };
    let timeout = periodic_timeout(server);
    let standbys = server.state.members().into_iter().filter(|it| !it.role().may_be_awaited());
    let reachable =
        standbys.map(|it| it.id).filter(|id| server.members.presence().seen(*id).is_some());
    join_all(reachable.map(|id| async move {
        let (member, revision) = (format!("{id:x}"), question.revision);
        match request_hash(server.consensus.links(), id, question, timeout).await {
            Some(hash) if hash == own => server.standby.hash_matches.inc(),
            Some(hash) if hash.1 == own.1 => {
                tracing::error!(member, revision, "the hash of a standby differs from the voters'");
                repair::request_comparison(server, id).await;
            }
            _ => {}
        }
    }))
    .await;
}

/// Schedule of a periodic check.
struct Schedule {
    every: Duration,
    next: Instant,
}

impl Schedule {
    fn new(every: Duration) -> Self {
        Self { every, next: Instant::now() + every }
    }
    fn is_due(&self) -> bool {
        Instant::now() >= self.next
    }
    fn done(&mut self) {
        self.next = Instant::now() + self.every;
    }
}

/// Runs the due checks while this member is the leader. Never returns.
pub async fn watch(server: &Server) {
    let by_flag = server.config.corrupt_check_time;
    let mut full = Schedule::new(if by_flag.is_zero() { MIN_DEFAULT_INTERVAL } else { by_flag });
    let mut compactions = Schedule::new(server.config.compact_hash_check_time);
    loop {
        server.consensus.wait_until_leader().await;
        if compactions.is_due() {
            check_standbys(server, check(server, CheckKind::Compaction).await).await;
            if server.config.compact_hash_check {
                tracing::info!(
                    revision = server.state.store().newest_compaction_hash(),
                    "finished compaction hash check"
                );
            }
            compactions.done();
        }
        if full.is_due() {
            let began = Instant::now();
            let agreed = check(server, CheckKind::Full { paced: by_flag.is_zero() }).await;
            if by_flag.is_zero() {
                full.every = MIN_DEFAULT_INTERVAL.max(began.elapsed() * DEFAULT_INTERVAL_FACTOR);
            }
            full.done();
            check_standbys(server, agreed).await;
        }
        rusd_network::tick::next().await;
    }
}

#[derive(Clone, Copy, Debug)]
enum CheckKind {
    Compaction,
    Full { paced: bool },
}

impl CheckKind {
    fn hash_request(self, state: &State) -> Option<pb::HashQuestion> {
        let store = state.store();
        Some(match self {
            Self::Compaction => {
                // etcd accepts a compaction at revision 0 once. Its hash is meaningless.
                let revision = store.newest_compaction_hash().filter(|revision| *revision > 0)?;
                pb::HashQuestion { revision, of_compaction: true, ..Default::default() }
            }
            Self::Full { paced } => {
                pb::HashQuestion { revision: store.revision(), paced, ..Default::default() }
            }
        })
    }
}

/// Runs one check, and a second to confirm a mismatch. Members apply a compaction at different
/// times, so while a missing response may decide the result, the check is retried for up to
/// [`CATCH_UP_TIMEOUT`]. After a mismatch, the hashes count as equal only if all members agree.
async fn check(server: &Server, kind: CheckKind) -> Agreed {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let mut hash_request = kind.hash_request(&server.state)?;
    let (mut before, mut differed) = (None, false);
    loop {
        if repair::is_damaged(server) {
            return None;
        }
        let (comparison, own) = compare_members(server, hash_request).await?;
        let revision = hash_request.revision;
        let waits = match comparison {
            Comparison::Equal { members, waiting } if !differed || !waiting => {
                tracing::debug!(?kind, members, revision, "corruption check passed: hashes match");
                return (members > server.consensus.voters().len() / 2)
                    .then_some((hash_request, own));
            }
            Comparison::Equal { waiting, .. } | Comparison::Undecided { waiting } => {
                waiting && Instant::now() < deadline
            }
            Comparison::Different(_) => false,
        };
        if !differed {
            tracing::warn!(
                ?kind,
                whose = comparison.names(),
                revision,
                waits,
                "hash mismatch between members"
            );
            differed = true;
        }
        if waits {
            before = None;
            tokio::time::sleep(POLL_INTERVAL).await;
        } else if before.replace(comparison).is_some() {
            break;
        }
        // A compaction's hash stays available until ten newer ones exist, so only a full check
        // needs a newer revision.
        if let CheckKind::Full { .. } = kind {
            hash_request = kind.hash_request(&server.state)?;
        }
    }
    match before {
        Some(Comparison::Different(whose)) => {
            for id in whose {
                if !repair::request_comparison(server, id).await {
                    raise(server, id).await;
                }
            }
        }
        Some(Comparison::Undecided { .. }) => raise(server, 0).await,
        Some(Comparison::Equal { .. }) | None => {
            tracing::warn!(?kind, "hash mismatch not confirmed: some members did not respond")
        }
    }
    None
}

async fn raise(server: &Server, id: u64) {
    if server.state.is_alarmed(id, AlarmType::Corrupt) {
        return;
    }
    let member = format!("{id:x}");
    tracing::error!(
        member,
        "data corruption: the member's hash differs from its peers'; raising the CORRUPT alarm, \
         writes are rejected until it is disarmed"
    );
    let alarm = command::Alarm {
        action: Action::Activate as i32,
        member_id: id,
        r#type: AlarmType::Corrupt as i32,
    };
    if let Err(error) =
        server.propose.submit(proposal::Command::Alarm(alarm), &Principal::member()).await
    {
        tracing::warn!(member, %error, "failed to raise the CORRUPT alarm; the next check will retry");
    }
}

/// Verifies any CORRUPT alarm that names this member. Never returns.
pub async fn verify_alarm(server: &Server) {
    let me = server.identity.member_id;
    let is_alarmed = || server.state.is_alarmed(me, AlarmType::Corrupt);
    loop {
        if is_alarmed() {
            let is_corrupt = differs(server, &is_alarmed).await;
            server.local_corruption.is_corrupt.store(is_corrupt, Ordering::Relaxed);
            if is_corrupt {
                tracing::error!(
                    "data corruption: this member's hash differs from the majority's; rejecting \
                     reads until the CORRUPT alarm is disarmed"
                );
            }
            while is_alarmed() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            server.local_corruption.is_corrupt.store(false, Ordering::Relaxed);
        }
        rusd_network::tick::next().await;
    }
}

/// Compares hashes until it is clear whether this member differs from a majority, or `is_wanted`
/// returns false.
async fn differs(server: &Server, is_wanted: &impl Fn() -> bool) -> bool {
    let mut before = None;
    while is_wanted() {
        let began = Instant::now();
        let Some(hash_request) = (CheckKind::Full { paced: false }).hash_request(&server.state)
        else {
            return false;
        };
        let comparison = compare_members(server, hash_request).await.map(|(result, _)| result);
        match &comparison {
            Some(
                Comparison::Equal { waiting: false, .. } | Comparison::Undecided { waiting: false },
            ) => return false,
            Some(Comparison::Different(whose)) if before == comparison => {
                return whose.contains(&server.identity.member_id);
            }
            _ => {}
        }
        before = comparison;
        // Back off: peers may be down for a while, and a full hash is expensive.
        tokio::time::sleep(POLL_INTERVAL.max(began.elapsed() * STEP_SLEEP_FACTOR)).await;
    }
    false
}

/// The startup check. Fails if more peers have a different hash than have the same one, unless
/// repair is on: the member then stays out of service for as long as it differs.
pub async fn initial_check_passes(server: &Server) -> bool {
    let revision = server.state.store().revision();
    let hash_request = pb::HashQuestion { revision, ..Default::default() };
    let (own, others) = tokio::join!(
        local_hash(&server.state, hash_request),
        peer_hashes(server, hash_request, INITIAL_RPC_TIMEOUT)
    );
    let Some(own) = own else { return true };
    let comparable = || {
        others.iter().filter_map(|(id, response)| {
            Some((*id, response.filter(|response| response.1 == own.1)?.0))
        })
    };
    let different: Vec<String> =
        comparable().filter(|(_, hash)| *hash != own.0).map(|(id, _)| format!("{id:x}")).collect();
    let same = comparable().count() - different.len();
    if different.is_empty() {
        tracing::info!(peers = same, revision, "initial corruption checking passed; no corruption");
    } else {
        tracing::warn!(
            different = different.join(","),
            same,
            revision,
            "found different hash values from remote peers"
        );
    }
    if different.len() > same && server.config.repair_mode() != rusd_config::RepairMode::Off {
        repair::distrust(server).await;
        return true;
    }
    different.len() <= same
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minority_is_reported_as_different() {
        let of = |own: u32, others: &[(u64, u32, i64)]| {
            let others: Vec<_> = others
                .iter()
                .map(|(id, hash, compacted)| (*id, Some((*hash, *compacted))))
                .collect();
            compare(1, (own, 5), &others)
        };
        assert_eq!(
            of(7, &[(2, 7, 5), (3, 7, 5)]),
            Comparison::Equal { members: 3, waiting: false }
        );
        assert_eq!(of(7, &[(2, 7, 5), (3, 8, 5)]), Comparison::Different(vec![3]));
        assert_eq!(
            of(8, &[(2, 7, 5), (3, 7, 5)]),
            Comparison::Different(vec![1]),
            "the leader itself"
        );
        assert_eq!(
            of(7, &[(2, 7, 5), (3, 8, 4)]),
            Comparison::Equal { members: 2, waiting: true },
            "a different compact revision is not comparable"
        );
        assert_eq!(of(7, &[(2, 8, 5)]), Comparison::Undecided { waiting: false });
        assert_eq!(of(7, &[(2, 8, 5), (3, 9, 5)]), Comparison::Undecided { waiting: false });
        assert_eq!(
            of(7, &[(2, 8, 5), (3, 7, 4)]),
            Comparison::Undecided { waiting: true },
            "the third is about to compact"
        );
        assert_eq!(
            of(7, &[(2, 7, 5), (3, 8, 5), (4, 7, 4), (5, 8, 4)]),
            Comparison::Undecided { waiting: true },
            "two of five"
        );
        assert_eq!(
            of(7, &[(2, 7, 5), (3, 7, 5), (4, 9, 5), (5, 8, 5)]),
            Comparison::Different(vec![4, 5])
        );
        assert_eq!(
            compare(1, (7, 5), &[(2, None), (3, None)]),
            Comparison::Equal { members: 1, waiting: true },
            "no peer to compare with"
        );
    }
}
