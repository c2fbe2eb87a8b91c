//! What is known about a cluster as a whole.

use super::member::Member;
use std::time::Duration;

/// Timeout for the member list and for hashes. Without quorum a linearizable list never returns.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The observed state of a cluster.
#[derive(Debug, Default)]
pub struct Cluster {
    /// `None` if no member list has said.
    pub id: Option<u64>,
    /// The listed members, or else one for each endpoint.
    pub members: Vec<Member>,
    /// Whether a linearizable member list request has just succeeded.
    pub has_quorum: bool,
    /// Whether the member list is known, rather than only the endpoints.
    pub is_listed: bool,
    /// Endpoints that lead to another cluster.
    pub foreign: Vec<ForeignEndpoint>,
    /// The members that respond from another incarnation of this cluster, whether this one lists
    /// them or not. Standbys that have left their voters are among them.
    pub outsiders: Vec<Member>,
    /// The endpoints that belong to no listed member, and do not respond.
    pub silent_endpoints: Vec<String>,
    /// Checks that were skipped, and why. Informational only.
    pub notes: Vec<String>,
}

/// How many members have a vote, how many of those run, and how many a quorum needs.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub struct Quorum {
    pub voters: usize,
    pub running: usize,
    pub needed: usize,
}

impl Cluster {
    /// The members that are voters, or become voters by themselves.
    pub fn listed_voters(&self) -> Vec<&Member> {
        self.members.iter().filter(|it| it.member_role().is_listed_as_voter()).collect()
    }

    /// Without a quorum, a change of the voters may be stuck in the log. It counts already.
    fn voters_in_log(&self) -> Option<&[String]> {
        let newest = self.members.iter().max_by_key(|member| member.log_end)?;
        let voters = newest.view.as_ref()?.voters.as_deref()?;
        Some(voters).filter(|voters| !voters.is_empty() && self.is_listed && !self.has_quorum)
    }

    /// Whether this member counts for the quorum.
    pub fn votes(&self, member: &Member) -> bool {
        self.voters_in_log().map_or(member.member_role().has_vote(), |ids| ids.contains(&member.id))
    }

    /// Counts the members that vote.
    pub fn quorum(&self) -> Quorum {
        let voting = || self.members.iter().filter(|member| self.votes(member));
        let voters = self.voters_in_log().map_or(voting().count(), <[_]>::len);
        let running = voting().filter(|member| member.is_running()).count();
        Quorum { voters, running, needed: voters / 2 + 1 }
    }

    /// How a command names this member: by its name, unless that would be misread.
    pub fn argument<'a>(&self, member: &'a Member) -> &'a str {
        let is_shared = self.members.iter().any(|it| it.name == member.name && it.id != member.id);
        let is_unfit = member.name.contains([',', '"']) || member.name.starts_with('-');
        if is_shared || is_unfit { &member.id } else { &member.name }
    }
}

/// An endpoint that is not part of the cluster under inspection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignEndpoint {
    /// Its URL.
    pub endpoint: String,
    /// The evidence, as the predicate of a sentence.
    pub why: String,
    /// The revision that it reports.
    pub revision: Option<i64>,
}
