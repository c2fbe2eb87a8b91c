//! What the clocks for leases and auto compaction know about leadership.

use crate::server::leases::{Leadership, Term};
use crate::server::{Error, Server};
use futures::future::BoxFuture;
use rusd_storage::command::{LEASE_GRANTS_SINCE, MemberRecord, Response, proposal};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// Leadership as Raft and the applied state tell it. Without a member nobody leads.
///
/// The clock of leases needs the member's consensus, and consensus needs the clock, since that
/// hears of each applied entry. So the clock comes first, and hears of the member later. The
/// reference is weak, because the member holds the clock.
#[derive(Default)]
pub struct RaftLeadership(OnceLock<Weak<Server>>);

impl RaftLeadership {
    /// Tells whether this member leads.
    pub fn of(server: &Arc<Server>) -> Self {
        let leadership = Self::default();
        leadership.know(server);
        leadership
    }

    /// Sets the member whose leadership this tells. Only the first call counts.
    pub fn know(&self, server: &Arc<Server>) {
        let _ = self.0.set(Arc::downgrade(server));
    }

    fn server(&self) -> Option<Arc<Server>> {
        self.0.get()?.upgrade()
    }
}

impl Leadership for RaftLeadership {
    /// The applied position carries the term we lead as soon as that term's first entry is applied,
    /// and not before: until then leases may lack what an earlier leader committed.
    fn term(&self) -> Term {
        let Some(server) = self.server() else { return Term::default() };
        let (leader, number) = server.consensus.believed_leadership();
        let ours = leader == server.identity.member_id && server.state.applied().is_some_and(|applied| applied.term == number);
        Term { number, ours }
    }

    fn is_followed(&self, term: u64) -> bool {
        self.server().is_some_and(|server| {
            let status = server.consensus.status();
            status.leader == server.identity.member_id && status.term == term
        })
    }

    fn leads_alone(&self) -> Option<u64> {
        let server = self.server()?;
        let consensus = &server.consensus;
        let (leader, term) = consensus.believed_leadership();
        consensus.sole_term().filter(|applied| *applied == term && leader == consensus.member_id())
    }

    /// A read's round proves leadership by a quorum; many callers share one.
    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let server = self.server().ok_or(Error::Stopped)?;
            if self.leads().is_none() {
                return Err(Error::NotLeader);
            }
            server.read.confirmed().await?;
            // A follower's read rounds are answered, too, so the proof counts only if this member
            // still leads.
            self.leads().map(|_| ()).ok_or(Error::NotLeader)
        })
    }

    fn catch_up(&self, apply_timeout: Option<Duration>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let server = self.server().ok_or(Error::Stopped)?;
            if self.leads().is_none() {
                return Err(Error::NotLeader);
            }
            server.read.linearizable_within(apply_timeout).await?;
            self.leads().map(|_| ()).ok_or(Error::NotLeader)
        })
    }

    fn submit_in_term(&self, command: proposal::Command, term: u64) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(async move {
            let server = self.server().ok_or(Error::Stopped)?;
            server.propose.submit_in_term(command, term).await
        })
    }

    /// Both what members have published and what they say now count. What is published tells that a
    /// member kept the grants in mind from there on; and one may have been put back to an older
    /// release since.
    fn all_know_grants(&self) -> bool {
        self.server().is_some_and(|server| {
            let now = |member: &MemberRecord| server.members.presence().seen(member.id).map_or(LEASE_GRANTS_SINCE, |seen| seen.protocol);
            server.state.members().iter().all(|member| member.protocol_version.min(now(member)) >= LEASE_GRANTS_SINCE)
        })
    }
}
