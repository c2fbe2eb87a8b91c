//! The two steps of a promotion. `rusd_network::membership` has their rules.
//!
//! Neither step restarts the member. It sends its own openraft the appends of a leader that does
//! not exist, so its entries are stored and applied like any others.

use super::{lag, missed_switch, stored_log_end, switch};
use crate::{Error, Server, incarnation};
use futures::future::join_all;
use prost::Message;
use rusd_api::sites::{Ballot, BeginRequest, DescribeResponse, LeaveRequest, SiteMember};
use rusd_identity::departure::Departure;
use rusd_network::membership::{
    PromotionFacts, PromotionRefusal, Verdict, first_voter, may_promote,
};
use rusd_storage::command::change_member::Change;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{self, MemberRecord, MemberRole, Proposal};
use rusd_storage::raft::run_blocking;
use rusd_storage::raft::types::{self, Membership, Node, Payload, Vote};
use rusd_storage::types::LogPosition;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::Status;

/// The lost site may have held elections that no standby has seen. Clients such as Patroni take a
/// lower term for a stale member.
const TERM_JUMP: u64 = 1000;
/// With the clock, this leaves room for thousands of promotions.
const BUMP_MAX: i64 = 1 << 53;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What this member knows of the sites.
pub fn describe(server: &Server) -> DescribeResponse {
    let member = |record: MemberRecord| {
        let is_me = record.id == server.identity.member_id;
        let role = if is_me { server.consensus.role() } else { record.role() };
        SiteMember {
            id: record.id,
            is_standby: role == MemberRole::Standby,
            responds: server.members.presence().seen(record.id).is_some(),
            is_voter: role.is_listed_as_voter(),
            is_pending: role == MemberRole::PendingVoter,
            peer_urls: record.peer_urls,
            name: record.name,
            client_urls: record.client_urls,
        }
    };
    let mut voters = server.consensus.voters();
    voters.retain(|id| *id != server.identity.member_id || !missed_switch::is_known(server));
    DescribeResponse {
        cluster_id: server.identity.cluster_id,
        member_id: server.identity.member_id,
        leader_id: server.consensus.status().leader,
        members: server.state.members().into_iter().map(member).collect(),
        revision: server.state.store().revision(),
        applied_index: server.consensus.applied_index(),
        lag_millis: lag::of(server).map_or(-1, |lag| lag.as_millis() as i64),
        incarnation: server.roster.incarnation(),
        former_incarnations: server.roster.departure().formers,
        ballot: ballot(server),
        is_waiting: is_waiting(server),
        log_end: Some(stored_log_end(server)),
        voters,
        last_switch: switch::last(server),
    }
}

/// Whether this standby has left its voters, and does not have the new cluster's state yet.
pub fn is_waiting(server: &Server) -> bool {
    server.roster.incarnation() != server.state.incarnation()
}

fn ballot(server: &Server) -> Option<Ballot> {
    let Departure { incarnation, ids, term, last: (last_term, last_index), .. } =
        server.roster.departure();
    let member_id = server.identity.member_id;
    // The term is set once the departure is durable.
    (term != 0 && incarnation == server.roster.incarnation()).then_some(Ballot {
        member_id,
        incarnation,
        ids,
        term,
        last_term,
        last_index,
    })
}

fn overtaken() -> Status {
    Status::aborted("another command is promoting the standbys")
}

/// Whether a member runs and is reachable, even if it is in another incarnation by now. Only the
/// response to a new ping proves that.
async fn responds(server: &Server, id: u64) -> bool {
    let liveness = server.members.presence();
    let has_rejected = server.consensus.links().rejections.borrow().verdict_of(id).is_some();
    // Another ping to a lost host would only wait for its timeout.
    (liveness.gone(id).is_none() || has_rejected)
        && liveness.verdict_of(id).await.is_some_and(|it| it == Verdict::Welcome || has_parted(it))
}

/// Whether a peer's verdict says that it is in another incarnation.
fn has_parted(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::OtherHistory | Verdict::Removed | Verdict::Wiped)
}

/// Gathers the facts for [`may_promote`], and words its refusal.
async fn check(server: &Server, ids: &[u64]) -> Result<(), Status> {
    let (me, members) = (server.identity.member_id, server.state.members());
    let others = members.iter().map(|it| it.id).filter(|id| *id != me && !ids.contains(id));
    let asked = others.map(|id| async move { responds(server, id).await.then_some(id) });
    let responding: Vec<u64> = join_all(asked).await.into_iter().flatten().collect();
    let leader_has_quorum =
        responding.contains(&server.consensus.believed_leader()) && server.read.has_quorum().await;
    let effective = server.consensus.effective_membership().await.map_err(|_| Error::Stopped)?;
    let at = effective.at.unwrap_or_default();
    let votes = effective.voters.contains(&me);
    let promoted_with = ballot(server).filter(|own| at.term > own.term).map(|own| own.ids);
    let facts = PromotionFacts {
        me,
        members: &members,
        voters: &Vec::from_iter(effective.voters),
        // If its log gives it a vote, the peer must know more than that log.
        has_missed_switch: match votes {
            true => missed_switch::is_after(server, at.index),
            false => missed_switch::is_known(server),
        },
        promoted_with: &promoted_with.unwrap_or_default(),
        is_verified: server.repair.condition().is_serving(),
        leader_has_quorum,
        responds: &|id| responding.contains(&id),
        is_removed: &|id| server.state.is_removed(id),
    };
    let name = |id| crate::consensus::peer_diagnosis::name(server, id);
    Err(Status::failed_precondition(match may_promote(ids, &facts) {
        Ok(()) => return Ok(()),
        Err(PromotionRefusal::HasBegun) => return Err(overtaken()),
        Err(PromotionRefusal::Unverified) => {
            "its data is unverified. Stop it, or promote it alone".into()
        }
        Err(PromotionRefusal::NoStandby) => {
            "it is no standby. If it is a voter, start it with --force-new-cluster instead".into()
        }
        Err(PromotionRefusal::QuorumResponds) => {
            "a quorum of the voters responds. Use `rusd switch`, which loses no write, or stop them"
                .into()
        }
        Err(PromotionRefusal::LeftOut(id)) => {
            format!("the standby {} is still running. Promote it too, or stop it", name(id))
        }
        Err(PromotionRefusal::Removed(id)) => {
            format!("the standby {} was removed from its cluster. Stop that one", name(id))
        }
    }))
}

/// What a `LeaveRequest` asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leave {
    /// Only the checks.
    DryRun,
    /// The departure into the incarnation with this id.
    Into(u64),
}

/// The outcome of the second step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begun {
    /// This call has begun the new incarnation.
    Here {
        /// The last revision of the old one.
        last_revision: i64,
    },
    /// It is another member's turn, or an earlier call has begun it.
    Elsewhere,
}

/// The first step. It must not be cancelled.
///
/// # Errors
/// The rules forbid it, or the disk has failed.
pub async fn leave(server: &Server, request: LeaveRequest) -> Result<(), Status> {
    let LeaveRequest { ids, old_incarnation, new_incarnation } = request;
    let leave = if new_incarnation == 0 { Leave::DryRun } else { Leave::Into(new_incarnation) };
    let _one_at_a_time = server.standby.promoting.lock().await;
    let before = server.roster.departure();
    if leave == Leave::Into(before.incarnation) {
        return Ok(());
    }
    let mut formers = before.formers.clone();
    formers.push(server.roster.incarnation());
    // A return to a former incarnation would change the ballot that others have seen there.
    let returns = formers.iter().any(|former| leave == Leave::Into(*former));
    if old_incarnation != server.roster.incarnation() || returns {
        return Err(overtaken());
    }
    check(server, &ids).await?;
    let Leave::Into(incarnation) = leave else { return Ok(()) };
    let mut departure = Departure { incarnation, formers, ids, ..Departure::default() };
    server.roster.set_departure(departure.clone());
    let result = close_log(server, &mut departure).await;
    server.roster.set_departure(if result.is_ok() { departure } else { before });
    result.inspect(|()| tracing::warn!("this standby has left its voters, for a promotion"))
}

/// Records where the log ends. The voters' new requests must be rejected already.
async fn close_log(server: &Server, departure: &mut Departure) -> Result<(), Status> {
    departure.term = term(server) + TERM_JUMP;
    // The new term also rejects what the old leader has sent already, such as a snapshot.
    append(server, departure.term, None, Vec::new()).await?;
    // Without the log's beginning, a later member starts from a snapshot. While it replayed the
    // log, it would belong to the former incarnation.
    while server.engine.log_bounds().1.is_none() {
        server.consensus.purge_through(1).await.map_err(|_| Error::Stopped)?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let last = log_end(server).await?;
    departure.last = (last.term, last.index);
    run_blocking(|| departure.save(&server.engine.directory()))
        .map_err(|error| Status::internal(error.to_string()))
}

/// The second step. It must not be cancelled.
///
/// # Errors
/// The rules forbid it, or a ballot is missing.
pub async fn begin(server: &Server, request: BeginRequest) -> Result<Begun, Status> {
    let BeginRequest { ballots, bump_revision, adds_clock } = request;
    if !(1..=BUMP_MAX).contains(&bump_revision) {
        return Err(Status::invalid_argument(format!("the bump must be from 1 to {BUMP_MAX}")));
    }
    let _one_at_a_time = server.standby.promoting.lock().await;
    let own = ballot(server).filter(|own| ballots.contains(own)).ok_or_else(overtaken)?;
    let valid = ballots.iter().filter(|it| it.incarnation == own.incarnation && it.ids == own.ids);
    if ballots.len() != own.ids.len() || !valid.map(|it| &it.member_id).eq(&own.ids) {
        return Err(overtaken());
    }
    let end =
        |it: &Ballot| (LogPosition { term: it.last_term, index: it.last_index }, it.member_id);
    let has_begun = !is_waiting(server) || server.consensus.voters() == [own.member_id];
    if has_begun || first_voter(ballots.iter().map(end)) != Some(own.member_id) {
        return Ok(Begun::Elsewhere);
    }
    check(server, &own.ids).await?;
    // Another command may have taken one of them elsewhere since its ballot was read.
    for id in own.ids.iter().filter(|id| **id != own.member_id) {
        if server.members.presence().verdict_of(*id).await.is_some_and(has_parted) {
            return Err(overtaken());
        }
    }
    let newest = ballots.iter().map(|it| it.term).fold(term(server), u64::max);
    let vote = Vote::new(newest.saturating_add(1), 0);
    rusd_network::codec::check_term_jump(&vote, server.consensus.vote().get())?;
    let term = vote.leader_id.term;
    // The whole log is committed, because a write is acknowledged before a standby learns of that.
    let last = Some(log_end(server).await?);
    append(server, term, last, Vec::new()).await?;
    let revision = server.state.store().revision();
    let clock = if adds_clock { incarnation::clock() } else { 0 };
    let skip = incarnation::skip_to((revision + bump_revision).saturating_add(clock));
    append(server, term, last, first_entries(server, &own, skip)?).await?;
    tracing::warn!(
        last_revision = revision,
        "promoted this standby to a new cluster; the former voters are permanently removed"
    );
    Ok(Begun::Here { last_revision: revision })
}

/// As a restore does, these entries end the alarms, and `skip` the old revisions. The
/// membership comes last. So after a crash it is a voter with all of them, or repeats the step.
fn first_entries(
    server: &Server,
    own: &Ballot,
    skip: [Command; 2],
) -> Result<Vec<Payload>, Status> {
    let kept = server.state.members().into_iter().filter(|it| own.ids.contains(&it.id));
    let nodes = BTreeMap::from_iter(kept.map(|it| (it.id, Node { peer_urls: it.peer_urls })));
    let site = command::KeepSite { voter: own.member_id, ids: nodes.keys().copied().collect() };
    let membership = Membership::new(vec![[own.member_id].into()], nodes)
        .map_err(|_| Status::failed_precondition("this standby was removed"))?;
    let entry = |origin, command, membership| {
        let user = rusd_storage::auth::ROOT.into();
        let proposal = Proposal { origin, user, command: Some(command), ..Proposal::default() };
        Payload {
            command: Some(types::Command::logged(proposal.encode_to_vec().into())),
            membership,
        }
    };
    let action = command::alarm::Action::Deactivate.into();
    let disarmed = server.state.alarms().into_iter().map(|it| {
        Command::Alarm(command::Alarm { action, member_id: it.member_id, r#type: it.r#type })
    });
    let change = command::ChangeMember { change: Some(Change::KeepSite(site)) };
    let last = entry(own.incarnation, Command::ChangeMember(change), Some(membership));
    Ok(disarmed.chain(skip).map(|command| entry(0, command, None)).chain([last]).collect())
}

fn term(server: &Server) -> u64 {
    server.consensus.vote().get().map_or(0, |vote| vote.leader_id.term)
}

async fn log_end(server: &Server) -> Result<LogPosition, Error> {
    let last = server.consensus.read_state(|state| state.log_ids.last().map(types::position));
    last.await.flatten().ok_or(Error::Stopped)
}

/// Appends entries after `previous`. Returns once all up to them is durable and applied.
async fn append(
    server: &Server,
    term: u64,
    previous: Option<LogPosition>,
    payloads: Vec<Payload>,
) -> Result<(), Status> {
    let last = server.consensus.append_without_leader(term, previous, payloads).await?;
    while last.is_some_and(|last| server.consensus.applied_index() <= last.index) {
        if server.state.is_paused() || server.consensus.stopping().is_cancelled() {
            return Err(Error::Damaged.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
