//! Membership changes: requested on any member and executed by the leader, one at a time.
//!
//! ```text
//! receiving member: strict reconfiguration check -> register a waiter, encode
//!                   -> leader is local? execute_change; remote? ChangeMember RPC
//! leader:           wait for any earlier change -> validate against the applied state
//!                   -> one entry with both the command and the membership
//! receiving member: responds once it has applied the entry, or, if it is the member being
//!                   removed, once the leader reports success
//! ```
//!
//! A proposal with an unknown outcome is resent, marked as a retry. Ids are never reused, so add,
//! promote and remove are idempotent. Peer URL updates are not, and are never resent.

pub mod fencing;
mod leader;
mod pending;
mod ready;

use crate::Error;
use crate::consensus::Consensus;
use crate::consensus::leader_transfer::LeaderTransfer;
use crate::consensus::membership::AppendFailure;
use crate::consensus::waiters::{ProposalFailure, Waiter, Waiters};
use crate::leases::Leases;
use crate::requests::principal::Principal;
use crate::requests::propose::Proposer;
use rusd_config::{Config, urls};
use rusd_identity as identity;
use rusd_network::membership::{STANDBYS_MAX, UnsafeChange, Voters, is_voter};
use rusd_network::{Client, Liveness, TrafficClass, pb};
use rusd_storage::Rejection;
use rusd_storage::apply::State;
use rusd_storage::command::change_member::Change;
use rusd_storage::command::{
    ChangeMember, EncodedProposal, MemberRecord, MemberRole, Response, proposal,
};
use rusd_storage::measure::Counter;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A younger connection does not count as healthy (etcd's HealthInterval).
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// Delay before retrying a change; a leader change cuts it short.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long the receiving member waits for its local apply after the leader has reported success.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Executes clients' membership changes.
pub struct Members {
    state: Arc<State>,
    consensus: Arc<Consensus>,
    propose: Proposer,
    waiters: Arc<Waiters>,
    liveness: Arc<Liveness>,
    leader_transfer: LeaderTransfer,
    me: u64,
    strict: bool,
    learners_max: usize,
    request_timeout: Duration,
    /// Serializes changes on the leader.
    changing: tokio::sync::Mutex<()>,
    /// Held during both changes of an automatic replacement.
    pub(crate) replacing: tokio::sync::Mutex<()>,
    /// Outcomes of learner promotions handled as the leader.
    pub promotions: PromotionMetrics,
}

/// Counts learner promotions by outcome.
#[derive(Debug, Default)]
pub struct PromotionMetrics {
    /// The learner became a voter.
    pub made: Counter,
    /// There is no member with this id.
    pub unknown: Counter,
    /// The member is a voter already.
    pub no_learner: Counter,
    /// The learner lags behind.
    pub not_ready: Counter,
    /// Too few of the other members are connected or have started.
    pub unhealthy: Counter,
}

/// The outcome of sending a change to the leader.
enum ChangeOutcome {
    /// The change is committed; these are the resulting members.
    Made(Vec<MemberRecord>),
    /// The change was definitely rejected.
    Refused(Error),
    /// The change was definitely not appended; a retry may succeed.
    TryAgain,
    /// The change may or may not have been appended.
    Unknown,
}

impl Members {
    /// Requires a running consensus.
    pub fn new(
        config: &Config,
        state: Arc<State>,
        consensus: Arc<Consensus>,
        propose: Proposer,
        waiters: Arc<Waiters>,
        liveness: Arc<Liveness>,
        leases: Arc<Leases>,
    ) -> Arc<Self> {
        let leader_transfer =
            LeaderTransfer::new(consensus.clone(), state.clone(), liveness.clone(), leases);
        Arc::new(Self {
            me: consensus.member_id(),
            state,
            consensus,
            propose,
            waiters,
            liveness,
            leader_transfer,
            strict: config.strict_reconfig_check,
            learners_max: config.max_learners,
            request_timeout: config.request_timeout(),
            changing: tokio::sync::Mutex::new(()),
            replacing: tokio::sync::Mutex::new(()),
            promotions: PromotionMetrics::default(),
        })
    }

    /// Adds a member under a new id. A voter is proposed as pending; the leader decides whether it
    /// stays so.
    pub async fn add(
        &self,
        peer_urls: &[String],
        learner: bool,
    ) -> Result<(MemberRecord, Vec<MemberRecord>), Error> {
        self.add_as(peer_urls, learner, &Principal::member()).await
    }

    /// Like [`Self::add`], in the name of a client.
    pub async fn add_as(
        &self,
        peer_urls: &[String],
        learner: bool,
        actor: &Principal,
    ) -> Result<(MemberRecord, Vec<MemberRecord>), Error> {
        let role = if learner { MemberRole::Learner } else { MemberRole::PendingVoter };
        let record = self.new_member(peer_urls, role)?;
        self.check_strict(self.age_for_addition(learner), |view| view.may_add(learner))?;
        let members = self.change(Change::Add(record.clone()), actor).await?;
        Ok((record, members))
    }

    /// Adds a standby, and returns its id. It changes no quorum, so it needs no strict check.
    pub async fn add_standby(&self, peer_urls: &[String], actor: &Principal) -> Result<u64, Error> {
        // A switch may leave more, and those must still be able to replace themselves.
        if self.state.members().iter().filter(|it| it.role() == MemberRole::Standby).count()
            >= STANDBYS_MAX
        {
            return Err(Rejection::TooManyLearners.into());
        }
        let record = self.new_member(peer_urls, MemberRole::Standby)?;
        let id = record.id;
        self.change(Change::Add(record), actor).await.map(|_| id)
    }

    /// The record of a member that is added now.
    fn new_member(&self, peer_urls: &[String], role: MemberRole) -> Result<MemberRecord, Error> {
        let peer_urls = parse(peer_urls)?;
        let id_at = |second: u64| identity::member_id(&peer_urls, "", Some(second));
        let mut second = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        // These URLs may have been added and removed within this second, and an id never returns.
        while self.state.is_removed(id_at(second)) {
            second += 1;
        }
        let id = id_at(second);
        Ok(MemberRecord { id, peer_urls, ..MemberRecord::default() }.with_role(role))
    }

    /// Removes a member permanently.
    pub async fn remove(&self, id: u64) -> Result<Vec<MemberRecord>, Error> {
        self.change(Change::Remove(id), &Principal::member()).await
    }

    /// Gives a member new peer URLs.
    pub async fn update(&self, id: u64, peer_urls: &[String]) -> Result<Vec<MemberRecord>, Error> {
        let record = MemberRecord { id, peer_urls: peer_urls.into(), ..MemberRecord::default() };
        self.change(Change::Update(record), &Principal::member()).await
    }

    /// Promotes a learner to a voter. Only the leader knows whether it is ready.
    pub async fn promote(&self, id: u64) -> Result<Vec<MemberRecord>, Error> {
        self.change(Change::Promote(id), &Principal::member()).await
    }

    /// Transfers leadership to other members.
    pub fn leader_transfer(&self) -> &LeaderTransfer {
        &self.leader_transfer
    }

    /// Reports which members are reachable.
    pub fn presence(&self) -> &Arc<Liveness> {
        &self.liveness
    }

    /// How old the connections must be for an addition. A learner changes no quorum, and a new
    /// voter raises it only once it has caught up. But beside a voter that has never started, it
    /// raises the quorum at once. etcd's tests also expect the wait in a new cluster.
    fn age_for_addition(&self, learner: bool) -> Duration {
        let is_initial = self.state.membership_position().is_none_or(|at| at.index == 0);
        let have_started = self.state.all_members(|it| !is_voter(it) || it.data_dir_id != 0);
        if !is_initial && (learner || have_started) { Duration::ZERO } else { HEALTHY_AFTER }
    }

    /// Only connections that have been up for `age` count.
    fn check_strict(
        &self,
        age: Duration,
        rule: impl Fn(Voters<'_>) -> Result<(), UnsafeChange>,
    ) -> Result<(), Error> {
        if !self.strict {
            return Ok(());
        }
        let healthy = |id| self.connected_for(id).is_some_and(|linked| linked >= age);
        Ok(self.evaluate(&healthy, rule)?)
    }

    fn evaluate<T>(&self, connected: &dyn Fn(u64) -> bool, rule: impl Fn(Voters<'_>) -> T) -> T {
        let linked = |id| self.connected_for(id).is_some();
        rule(Voters { members: &self.state.members(), connected, linked: &linked })
    }

    /// How long the connection to a member has been up; [`Duration::MAX`] for this member.
    fn connected_for(&self, id: u64) -> Option<Duration> {
        if id == self.me {
            Some(Duration::MAX)
        } else {
            self.liveness.seen(id).map(|seen| seen.since.elapsed())
        }
    }

    /// Makes a change in the name of `actor`.
    pub async fn change(
        &self,
        mut change: Change,
        actor: &Principal,
    ) -> Result<Vec<MemberRecord>, Error> {
        match &mut change {
            Change::Remove(id) => {
                self.check_strict(HEALTHY_AFTER, |view| view.may_remove(*id, self.me))?
            }
            Change::Update(record) => record.peer_urls = parse(&record.peer_urls)?,
            _ => {}
        }
        let begin = Instant::now();
        let change = ChangeMember { change: Some(change) };
        let (mut waiter, encoded) =
            self.propose.prepare_as(proposal::Command::ChangeMember(change.clone()), actor)?;
        let mut maybe_appended = false;
        let driven = self.drive(&change, &mut waiter, encoded, &mut maybe_appended);
        match tokio::time::timeout(self.request_timeout, driven).await {
            Ok(result) => result,
            Err(_) if maybe_appended => Err(self.propose.timeout(begin)),
            Err(_) => Err(Error::DeadlineExceeded),
        }
    }

    /// Sends the change to the leader until its outcome is known. `maybe_appended` stays set once a
    /// leader may have appended it.
    async fn drive(
        &self,
        change: &ChangeMember,
        waiter: &mut Waiter,
        encoded: EncodedProposal,
        maybe_appended: &mut bool,
    ) -> Result<Vec<MemberRecord>, Error> {
        let idempotent = !matches!(change.change, Some(Change::Update(_)));
        // If the change was in effect before the first attempt, it is a duplicate and even a retry
        // must be rejected.
        let was_in_effect = self.is_in_effect(change);
        loop {
            let leader_view = self.consensus.leader_change().view();
            let leader = leader_view.leader;
            let reply = if *maybe_appended && !idempotent {
                std::future::pending().await
            } else if leader == 0 {
                ChangeOutcome::TryAgain
            } else {
                let is_retry = *maybe_appended;
                *maybe_appended = true;
                let sent = self.send_to_leader(
                    leader,
                    change,
                    encoded.clone(),
                    is_retry && !was_in_effect,
                );
                let sent = async {
                    // A hung leader never responds, so switch to its successor.
                    if idempotent && leader != self.me {
                        self.consensus
                            .leader_change()
                            .unless_replaced(leader_view, sent)
                            .await
                            .unwrap_or(ChangeOutcome::Unknown)
                    } else {
                        sent.await
                    }
                };
                let reply = tokio::select! {
                    biased;
                    outcome = waiter.outcome() => return applied(outcome),
                    reply = sent => reply,
                };
                *maybe_appended =
                    is_retry || matches!(reply, ChangeOutcome::Unknown | ChangeOutcome::Made(_));
                reply
            };
            match reply {
                ChangeOutcome::Made(members) => {
                    return self.wait_for_apply(change, waiter, members).await;
                }
                ChangeOutcome::Refused(error) => return Err(error),
                ChangeOutcome::TryAgain | ChangeOutcome::Unknown => {}
            }
            tokio::select! {
                outcome = waiter.outcome() => return applied(outcome),
                () = self.consensus.leader_change().backoff(leader_view, RETRY_DELAY) => {}
            }
        }
    }

    async fn send_to_leader(
        &self,
        leader: u64,
        change: &ChangeMember,
        encoded: EncodedProposal,
        is_retry: bool,
    ) -> ChangeOutcome {
        if leader == self.me {
            return ChangeOutcome::of(self.execute_change(change, encoded, is_retry).await);
        }
        let request = pb::ChangeMemberRequest { proposal: encoded.into_bytes(), again: is_retry };
        let send = |mut client: Client, request| async move { client.change_member(request).await };
        match self.consensus.links().call(leader, TrafficClass::Forward, None, request, send).await
        {
            Ok(reply) => ChangeOutcome::from_wire(reply),
            Err(error) if error.had_no_effect() => ChangeOutcome::TryAgain,
            Err(_) => ChangeOutcome::Unknown,
        }
    }

    /// Briefly waits for the local apply, so that the client can read its change. A removed member
    /// may never apply its own removal.
    async fn wait_for_apply(
        &self,
        change: &ChangeMember,
        waiter: &mut Waiter,
        members: Vec<MemberRecord>,
    ) -> Result<Vec<MemberRecord>, Error> {
        if change.change == Some(Change::Remove(self.me)) {
            return Ok(members);
        }
        match tokio::time::timeout(APPLY_TIMEOUT, waiter.outcome()).await {
            Ok(Ok(result)) => applied(Ok(result)),
            _ => Ok(members),
        }
    }
}

impl From<UnsafeChange> for Error {
    fn from(refusal: UnsafeChange) -> Self {
        match refusal {
            UnsafeChange::NotEnoughStarted => Self::NotEnoughStarted,
            UnsafeChange::Unhealthy => Self::Unhealthy,
        }
    }
}

impl ChangeOutcome {
    fn of(result: Result<Vec<MemberRecord>, leader::ChangeFailure>) -> Self {
        use leader::ChangeFailure;
        match result {
            Ok(members) => Self::Made(members),
            Err(
                ChangeFailure::Refused(Error::NotLeader)
                | ChangeFailure::Append(AppendFailure::NotLeader | AppendFailure::Busy),
            ) => Self::TryAgain,
            Err(ChangeFailure::Refused(error)) => Self::Refused(error),
            Err(ChangeFailure::Append(AppendFailure::Unknown)) => Self::Unknown,
            Err(ChangeFailure::Append(AppendFailure::Stopped)) => Self::Refused(Error::Stopped),
        }
    }

    fn from_wire(response: pb::ChangeMemberResponse) -> Self {
        use pb::ChangeRefusal as R;
        // A newer member may send an unknown rejection. The default value would mean success.
        let Ok(refusal) = R::try_from(response.refusal) else { return Self::Unknown };
        Self::Refused(match refusal {
            R::ChangeMade => return Self::Made(response.members),
            R::ChangeNotLeader | R::ChangeBusy => return Self::TryAgain,
            R::ChangeUnknown => return Self::Unknown,
            R::ChangeMemberExists => Rejection::MemberExists.into(),
            R::ChangePeerUrlExists => Rejection::PeerUrlExists.into(),
            R::ChangeMemberNotFound => Rejection::MemberNotFound.into(),
            R::ChangeMemberNotLearner => Rejection::MemberNotLearner.into(),
            R::ChangeTooManyLearners => Rejection::TooManyLearners.into(),
            R::ChangeLearnerNotReady => Error::LearnerNotReady,
            R::ChangeNotEnoughStarted => Error::NotEnoughStarted,
            R::ChangeUnhealthy => Error::Unhealthy,
        })
    }
}

fn applied(
    outcome: Result<Result<Response, Rejection>, ProposalFailure>,
) -> Result<Vec<MemberRecord>, Error> {
    match outcome {
        Ok(Ok(Response::Members { members, .. })) => Ok(members),
        Ok(Ok(_)) => Ok(Vec::new()),
        Ok(Err(rejection)) => Err(rejection.into()),
        Err(_) => Err(Error::Stopped),
    }
}

/// Validates peer URLs as etcd does: at least one, each with a scheme and port and no path. Returns
/// them sorted.
pub(crate) fn parse(peer_urls: &[String]) -> Result<Vec<String>, Error> {
    let parsed: Result<Vec<_>, _> = peer_urls.iter().map(|url| urls::parse(url)).collect();
    let mut texts = urls::texts(&parsed.map_err(|_| Error::BadMemberUrls)?);
    if texts.is_empty() {
        return Err(Error::BadMemberUrls);
    }
    texts.sort();
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_checked_as_etcds() {
        let parsed =
            |urls: &[&str]| parse(&urls.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(
            parsed(&["http://b:1", " http://a:2"]).expect("good"),
            ["http://a:2", "http://b:1"]
        );
        for bad in [
            &[][..],
            &["http://a"],
            &["ftp://a:1"],
            &["http://a:1/x"],
            &["a:1"],
            &["http://a:1", ""],
        ] {
            assert!(matches!(parsed(bad), Err(Error::BadMemberUrls)), "{bad:?}");
        }
    }
}
