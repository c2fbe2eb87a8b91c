//! Leadership queries for the lease clock and the auto compactor.

use crate::leases::{Leadership, Term};
use crate::{Error, Server};
use futures::future::BoxFuture;
use rusd_storage::command::{LEASE_GRANTS_SINCE, MemberRecord, Response, proposal};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// Leadership according to Raft and the applied state. Never the leader until a server is set.
///
/// The lease clock needs consensus, and consensus needs the clock, which observes every applied
/// entry. So the clock is created first and the server is set later. The reference is weak, because
/// the server owns the clock.
#[derive(Default)]
pub struct RaftLeadership(OnceLock<Weak<Server>>);

impl RaftLeadership {
    /// Creates an instance bound to `server`.
    pub fn of(server: &Arc<Server>) -> Self {
        let leadership = Self::default();
        leadership.set_server(server);
        leadership
    }

    /// Binds the server. Only the first call has an effect.
    pub fn set_server(&self, server: &Arc<Server>) {
        let _ = self.0.set(Arc::downgrade(server));
    }

    fn server(&self) -> Option<Arc<Server>> {
        self.0.get()?.upgrade()
    }
}

impl Leadership for RaftLeadership {
    /// The applied position has this leader's term only once that term's first entry is applied.
    /// Until then the leases may lack changes committed by an earlier leader.
    fn term(&self) -> Term {
        let Some(server) = self.server() else { return Term::default() };
        let (leader, number) = server.consensus.believed_leadership();
        let ours = leader == server.identity.member_id
            && server.state.applied().is_some_and(|applied| applied.term == number);
        Term { number, ours }
    }

    fn has_quorum(&self, term: u64) -> bool {
        self.server().is_some_and(|server| {
            let status = server.consensus.status();
            status.leader == server.identity.member_id && status.term == term
        })
    }

    fn single_member_term(&self) -> Option<u64> {
        let server = self.server()?;
        let consensus = &server.consensus;
        let (leader, term) = consensus.believed_leadership();
        consensus
            .single_member_term()
            .filter(|applied| *applied == term && leader == consensus.member_id())
    }

    /// A ReadIndex batch proves leadership by quorum, and is shared by many callers.
    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let server = self.server().ok_or(Error::Stopped)?;
            if self.leader_term().is_none() {
                return Err(Error::NotLeader);
            }
            server.read.confirmed().await?;
            // ReadIndex also succeeds on a follower, so check that this member is still the leader.
            self.leader_term().map(|_| ()).ok_or(Error::NotLeader)
        })
    }

    fn catch_up(&self, apply_timeout: Option<Duration>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let server = self.server().ok_or(Error::Stopped)?;
            if self.leader_term().is_none() {
                return Err(Error::NotLeader);
            }
            server.read.linearizable_within(apply_timeout).await?;
            self.leader_term().map(|_| ()).ok_or(Error::NotLeader)
        })
    }

    fn submit_in_term(
        &self,
        command: proposal::Command,
        term: u64,
    ) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            let server = self.server().ok_or(Error::Stopped)?;
            server.propose.submit_in_term(command, term).await
        })
    }

    /// Checks both the published and the live protocol versions. The published one shows that a
    /// member has tracked grants since then; the live one, that it has not been downgraded.
    fn all_support_grant_index(&self) -> bool {
        self.server().is_some_and(|server| {
            let now = |member: &MemberRecord| {
                server
                    .members
                    .presence()
                    .seen(member.id)
                    .map_or(LEASE_GRANTS_SINCE, |seen| seen.protocol)
            };
            server
                .state
                .members()
                .iter()
                .filter(|member| member.role().may_be_awaited())
                .all(|member| member.protocol_version.min(now(member)) >= LEASE_GRANTS_SINCE)
        })
    }
}
