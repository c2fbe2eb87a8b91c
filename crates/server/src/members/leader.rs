//! Membership changes on the leader: one at a time, each validated against exactly the membership
//! it replaces.
//!
//! The effective and the applied membership must be equal when a change is validated. Otherwise an
//! earlier change, possibly from an earlier leader, is in flight and must finish first. openraft
//! then accepts the entry only if that membership and the term are unchanged. So at apply time the
//! member records are those that were validated, and the entry cannot be rejected after openraft
//! has adopted its voters.

use super::Members;
use crate::Error;
use crate::consensus::membership::{AppendFailure, EffectiveMembership, MembershipChange};
use rusd_network::membership::is_voter;
use rusd_network::pb;
use rusd_storage::Rejection;
use rusd_storage::command::change_member::Change;
use rusd_storage::command::{
    ChangeMember, EncodedProposal, EntryPayloadKind, MemberRecord, MemberRole, proposal,
};
use std::time::Duration;

/// Polling interval while waiting for an earlier change.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum total size of all members' peer URLs.
const PEER_URLS_BYTES_MAX: usize = 1 << 20;

/// Why a change failed.
#[derive(Debug)]
pub(super) enum ChangeFailure {
    /// Validation rejected the change.
    Refused(Error),
    /// The entry was not appended, or its outcome is unknown.
    Append(AppendFailure),
}

impl From<Error> for ChangeFailure {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

impl From<AppendFailure> for ChangeFailure {
    fn from(failure: AppendFailure) -> Self {
        Self::Append(failure)
    }
}

impl Members {
    /// Executes a change forwarded by another member.
    pub async fn serve_change(&self, request: pb::ChangeMemberRequest) -> pb::ChangeMemberResponse {
        use pb::ChangeRefusal as R;
        let refuse =
            |refusal: R| pb::ChangeMemberResponse { refusal: refusal as i32, members: Vec::new() };
        let (encoded, change) =
            match EncodedProposal::received(request.proposal, EntryPayloadKind::Members) {
                Ok((encoded, proposal)) => match proposal.command {
                    Some(proposal::Command::ChangeMember(change)) => (encoded, change),
                    _ => return refuse(R::ChangeMemberNotFound),
                },
                Err(unfit) => {
                    tracing::warn!(%unfit, "rejected an invalid membership change from a peer");
                    return refuse(R::ChangeMemberNotFound);
                }
            };
        match tokio::time::timeout(
            self.request_timeout,
            self.execute_change(&change, encoded, request.again),
        )
        .await
        {
            Ok(Ok(members)) => pb::ChangeMemberResponse { refusal: R::ChangeMade as i32, members },
            Ok(Err(ChangeFailure::Append(AppendFailure::NotLeader))) => refuse(R::ChangeNotLeader),
            Ok(Err(ChangeFailure::Append(AppendFailure::Busy))) => refuse(R::ChangeBusy),
            Ok(Err(ChangeFailure::Append(AppendFailure::Unknown | AppendFailure::Stopped)))
            | Err(_) => refuse(R::ChangeUnknown),
            Ok(Err(ChangeFailure::Refused(error))) => refuse(refusal_of(&error)),
        }
    }

    /// Executes the change and returns the resulting members once it is applied locally.
    pub(super) async fn execute_change(
        &self,
        change: &ChangeMember,
        proposal: EncodedProposal,
        is_retry: bool,
    ) -> Result<Vec<MemberRecord>, ChangeFailure> {
        if let Some(Change::Remove(id) | Change::Demote(id)) = &change.change
            && *id == self.me
        {
            return self.transfer_before_removal(change, is_retry).await;
        }
        let _one_at_a_time = self.changing.lock().await;
        loop {
            let (term, effective) = self.settled_membership().await?;
            let sets_role = matches!(change.change, Some(Change::Demote(_) | Change::Activate(_)));
            if (is_retry || sets_role) && self.is_in_effect(change) {
                return Ok(self.state.members());
            }
            if self.promote_before(change).await? {
                continue;
            }
            let members = self.state.members();
            self.check(change, &members)
                .await
                .inspect_err(|error| self.count_refusal(change, error))?;
            let (change, proposal) = &self.without_pending(change, &proposal)?;
            let (base, next) = (effective.at, next(change, effective)?);
            match self.consensus.change_membership(next, proposal.clone(), base, term).await {
                Ok(at) => {
                    self.waiters.wait_applied(at.index + 1).await;
                    tracing::info!(change = %describe(change), "membership changed");
                    if matches!(change.change, Some(Change::Promote(_))) {
                        self.promotions.made.inc();
                    }
                    // If this fails, the next leader does it.
                    let _ = self.promote_due(&|_| false, None).await;
                    return Ok(self.state.members());
                }
                Err(AppendFailure::Busy) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    /// Promotes a pending voter if a removal requires it. Returns whether it did.
    async fn promote_before(&self, change: &ChangeMember) -> Result<bool, ChangeFailure> {
        let Some(Change::Remove(id) | Change::Demote(id)) = &change.change else {
            return Ok(false);
        };
        if self.strict {
            self.evaluate(&|id| self.connected_for(id).is_some(), |view| {
                view.may_remove(*id, self.me)
            })
            .map_err(Error::from)?;
        }
        Ok(self.promote_due(&|_| false, Some(*id)).await?)
    }

    /// Returns the change to append: a new voter skips the pending state if that leaves the quorum
    /// size unchanged.
    fn without_pending(
        &self,
        change: &ChangeMember,
        encoded: &EncodedProposal,
    ) -> Result<(ChangeMember, EncodedProposal), Error> {
        match &change.change {
            Some(Change::Add(record))
                if record.role() == MemberRole::PendingVoter
                    && self.evaluate(&|_| true, |view| view.vote_is_free()) =>
            {
                let voter = record.clone().with_role(MemberRole::Voter);
                let change = ChangeMember { change: Some(Change::Add(voter)) };
                let (_, mut proposal) =
                    EncodedProposal::received(encoded.bytes().clone(), EntryPayloadKind::Members)?;
                proposal.command = Some(proposal::Command::ChangeMember(change.clone()));
                Ok((change, EncodedProposal::of(&proposal, EntryPayloadKind::Members)?))
            }
            _ => Ok((change.clone(), encoded.clone())),
        }
    }

    /// Returns this leader's term and the effective membership, once that membership is applied
    /// locally.
    pub(super) async fn settled_membership(
        &self,
    ) -> Result<(u64, EffectiveMembership), AppendFailure> {
        loop {
            let status = self.consensus.status();
            if status.leader != self.me {
                return Err(AppendFailure::NotLeader);
            }
            let effective = self.consensus.effective_membership().await?;
            let is_term_applied =
                self.state.applied().is_some_and(|applied| applied.term == status.term);
            if is_term_applied && self.state.membership_position() == effective.at {
                return Ok((status.term, effective));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the state already reflects the change.
    pub(super) fn is_in_effect(&self, change: &ChangeMember) -> bool {
        let members = self.state.members();
        let record = |id: u64| members.iter().find(|record| record.id == id);
        match &change.change {
            Some(Change::Add(added)) => record(added.id).is_some(),
            Some(Change::Remove(id)) => self.state.is_removed(*id),
            Some(Change::Promote(id) | Change::Activate(id)) => record(*id).is_some_and(is_voter),
            Some(Change::Demote(id)) => self.state.is_standby(*id),
            Some(Change::Update(update)) => {
                record(update.id).is_some_and(|record| record.peer_urls == update.peer_urls)
            }
            Some(Change::KeepOnly(_) | Change::KeepSite(_)) | None => true,
        }
    }

    /// Runs etcd's checks in etcd's order. The receiving member has run the strict checks against
    /// its own connections; they are repeated here because its view may be stale.
    async fn check(&self, change: &ChangeMember, members: &[MemberRecord]) -> Result<(), Error> {
        let linked = |id| self.connected_for(id).is_some();
        match &change.change {
            Some(Change::Add(record)) => {
                let learner = match record.role() {
                    MemberRole::Standby => return Ok(self.state.validate_member_change(change)?),
                    MemberRole::Voter | MemberRole::PendingVoter => false,
                    MemberRole::Learner | MemberRole::Canary => true,
                };
                if self.strict {
                    self.evaluate(&linked, |view| view.may_add(learner))?;
                }
                self.state.validate_member_change(change)?;
                let learners = members.iter().filter(|it| it.role() == MemberRole::Learner).count();
                if learner && learners >= self.learners_max {
                    return Err(Rejection::TooManyLearners.into());
                }
                Ok(())
            }
            Some(Change::Remove(id) | Change::Demote(id)) => {
                // No client of etcd relies on a demotion that loses the quorum.
                if self.strict || matches!(change.change, Some(Change::Demote(_))) {
                    self.evaluate(&linked, |view| view.may_remove(*id, self.me))?;
                }
                self.state.validate_member_change(change)?;
                let left =
                    members.iter().any(|record| record.role().has_vote() && record.id != *id);
                if left { Ok(()) } else { Err(Error::NotEnoughStarted) }
            }
            Some(Change::Promote(id) | Change::Activate(id)) => {
                self.check_promotion(*id, members, change).await
            }
            Some(Change::Update(_)) => Ok(self.state.validate_member_change(change)?),
            // Never proposed: a surviving member writes it to its own log (`--force-new-cluster`).
            Some(Change::KeepOnly(_) | Change::KeepSite(_)) | None => {
                Err(Rejection::MemberNotFound.into())
            }
        }
    }

    fn count_refusal(&self, change: &ChangeMember, error: &Error) {
        if !matches!(change.change, Some(Change::Promote(_))) {
            return;
        }
        match error {
            Error::Rejected(Rejection::MemberNotFound) => self.promotions.unknown.inc(),
            Error::Rejected(Rejection::MemberNotLearner) => self.promotions.no_learner.inc(),
            Error::LearnerNotReady => self.promotions.not_ready.inc(),
            Error::Unhealthy | Error::NotEnoughStarted => self.promotions.unhealthy.inc(),
            _ => {}
        }
    }

    async fn check_promotion(
        &self,
        id: u64,
        members: &[MemberRecord],
        change: &ChangeMember,
    ) -> Result<(), Error> {
        let record =
            members.iter().find(|record| record.id == id).ok_or(Rejection::MemberNotFound)?;
        // A member that is already a voter is rejected below, whether or not it is up.
        if !record.role().has_vote() && !self.is_ready(record).await? {
            return Err(Error::LearnerNotReady);
        }
        if self.strict {
            let linked = |id| self.connected_for(id).is_some();
            self.evaluate(&linked, |view| view.may_promote())?;
        }
        if is_voter(record) {
            return Err(Rejection::MemberNotLearner.into());
        }
        Ok(self.state.validate_member_change(change)?)
    }

    /// Transfers leadership before this member loses its vote, to avoid an availability gap. The
    /// caller retries on the next leader, which makes the change.
    async fn transfer_before_removal(
        &self,
        change: &ChangeMember,
        is_retry: bool,
    ) -> Result<Vec<MemberRecord>, ChangeFailure> {
        {
            let _one_at_a_time = self.changing.lock().await;
            self.settled_membership().await?;
            if is_retry && self.is_in_effect(change) {
                return Ok(self.state.members());
            }
            while self.promote_before(change).await? {}
            self.check(change, &self.state.members()).await?;
        }
        let to = match self.leader_transfer.to_best(self.consensus.timeouts().round_trip).await {
            // The transfer may be in progress, in which case this member is not the leader. Either
            // way nothing changed, so the caller retries.
            Err(Error::TimeoutLeaderTransfer | Error::NotLeader) => {
                return Err(AppendFailure::NotLeader.into());
            }
            to => to?,
        };
        tracing::info!(
            to = format!("{to:x}"),
            "transferred leadership before this member's removal"
        );
        Err(AppendFailure::NotLeader.into())
    }
}

/// Computes the new membership. It is replicated as a whole and heads every snapshot, so it must
/// fit in one message.
fn next(
    change: &ChangeMember,
    mut effective: EffectiveMembership,
) -> Result<MembershipChange, Error> {
    if let Some(Change::Add(record) | Change::Update(record)) = &change.change {
        let others = effective
            .peer_urls
            .iter()
            .filter(|(id, _)| **id != record.id)
            .flat_map(|(_, urls)| urls);
        let bytes: usize = others.chain(&record.peer_urls).map(String::len).sum();
        if bytes > PEER_URLS_BYTES_MAX {
            return Err(Error::RequestTooLarge);
        }
    }
    match &change.change {
        Some(Change::Add(record)) => {
            effective.peer_urls.insert(record.id, record.peer_urls.clone());
            if record.role().has_vote() {
                effective.voters.insert(record.id);
            }
        }
        Some(Change::Remove(id)) => {
            effective.voters.remove(id);
            effective.peer_urls.remove(id);
        }
        Some(Change::Demote(id)) => {
            effective.voters.remove(id);
        }
        Some(Change::Promote(id) | Change::Activate(id)) => {
            effective.voters.insert(*id);
        }
        Some(Change::Update(record)) => {
            return Ok(MembershipChange::Moved(record.id, record.peer_urls.clone()));
        }
        Some(Change::KeepOnly(_) | Change::KeepSite(_)) | None => {
            return Err(Rejection::MemberNotFound.into());
        }
    }
    Ok(MembershipChange::Members(effective))
}

fn describe(change: &ChangeMember) -> String {
    match &change.change {
        Some(Change::Add(record)) if record.role() == MemberRole::PendingVoter => {
            format!("added pending voter {:x}, to vote once it has caught up", record.id)
        }
        Some(Change::Add(record)) => format!("added {} {:x}", record.role().name(), record.id),
        Some(Change::Remove(id)) => format!("removed {id:x}"),
        Some(Change::Demote(id)) => format!("{id:x} is a standby"),
        Some(Change::KeepSite(site)) => format!("only the site of {:x} is left", site.voter),
        Some(Change::Promote(id) | Change::Activate(id)) => format!("promoted {id:x}"),
        Some(Change::Update(record)) => {
            format!("{:x} has the peer URLs {}", record.id, record.peer_urls.join(","))
        }
        Some(Change::KeepOnly(id)) => format!("only {id:x} is left"),
        None => "nothing".into(),
    }
}

fn refusal_of(error: &Error) -> pb::ChangeRefusal {
    use pb::ChangeRefusal as R;
    match error {
        Error::Rejected(Rejection::MemberExists) => R::ChangeMemberExists,
        Error::Rejected(Rejection::PeerUrlExists) => R::ChangePeerUrlExists,
        Error::Rejected(Rejection::MemberNotFound) => R::ChangeMemberNotFound,
        Error::Rejected(Rejection::MemberNotLearner) => R::ChangeMemberNotLearner,
        Error::Rejected(Rejection::TooManyLearners) => R::ChangeTooManyLearners,
        Error::LearnerNotReady => R::ChangeLearnerNotReady,
        Error::NotEnoughStarted => R::ChangeNotEnoughStarted,
        Error::Unhealthy => R::ChangeUnhealthy,
        // Older releases treat an unknown enum value as success, so this rejection has no value of
        // its own.
        Error::RequestTooLarge => R::ChangeUnhealthy,
        Error::NotLeader | Error::NoLeader | Error::LeaderChanged => R::ChangeNotLeader,
        _ => R::ChangeUnknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{BTreeMap, BTreeSet};

    #[test]
    fn a_membership_fits_into_a_message() {
        let url = |bytes: usize| vec![format!("http://{}", "a".repeat(bytes - 7))];
        let effective = |bytes| EffectiveMembership {
            at: None,
            voters: BTreeSet::from([1]),
            peer_urls: BTreeMap::from([(1, url(bytes)), (2, url(100))]),
        };
        let record =
            |id, bytes| MemberRecord { id, peer_urls: url(bytes), ..MemberRecord::default() };
        let add = |bytes| ChangeMember { change: Some(Change::Add(record(3, bytes))) };
        assert!(next(&add(1000), effective(PEER_URLS_BYTES_MAX - 1100)).is_ok());
        assert!(matches!(
            next(&add(1001), effective(PEER_URLS_BYTES_MAX - 1100)),
            Err(Error::RequestTooLarge)
        ));
        let shorter = ChangeMember { change: Some(Change::Update(record(1, 100))) };
        assert!(
            next(&shorter, effective(PEER_URLS_BYTES_MAX)).is_ok(),
            "the replaced URLs don't count"
        );
    }
}
