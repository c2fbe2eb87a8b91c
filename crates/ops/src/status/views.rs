//! What each member says of itself and of the sites, and which incarnation the endpoints mean.
//!
//! A member list may lead to members that have since gone into another incarnation. They have the
//! same cluster ID, and may even have a quorum. Their list, their leader and their data must not be
//! taken for those of the endpoints.

use super::inspector::{Inspector, ProbeResult, Unreachable};
use futures::future::join;
use rusd_client::pb::Member;
use rusd_client::pb::sites::{DescribeRequest, DescribeResponse};
use rusd_ctl::client::method;
use rusd_health::{Canary, LogEnd, Promotion, Switch, View, hex_ids};
use tokio::time::Instant;

/// All that was found at a member's URLs.
pub struct Seen {
    pub result: Result<ProbeResult, Unreachable>,
    /// A member that serves no clients yet may still have given this.
    pub described: Option<DescribeResponse>,
    /// Whether the operator has named one of these URLs.
    pub is_endpoint: bool,
}

impl Seen {
    pub async fn at(inspector: &Inspector, urls: &[String]) -> Self {
        let logged_in = async {
            let result = inspector.inspect(urls).await;
            let mut described = None;
            if let Ok(ProbeResult { client: Some(client), .. }) = &result {
                let deadline = Some(Instant::now() + inspector.request_timeout());
                let asked =
                    client.call(method::DESCRIBE_SITES, DescribeRequest::default(), deadline);
                described = asked.await.ok();
            }
            (result, described)
        };
        let ((result, described), page) = join(logged_in, inspector.description(urls)).await;
        // Behind a load balancer, the page may be another member's. A canary's is not etcd's.
        let id = result.as_ref().ok().and_then(ProbeResult::id);
        let is_canary = result.as_ref().is_ok_and(|it| Canary::read(&it.page).is_some());
        let described = described
            .or(page)
            .filter(|it: &DescribeResponse| !is_canary && id.is_none_or(|id| id == it.member_id));
        let is_endpoint = urls.iter().any(|url| inspector.is_endpoint(url));
        Self { result, described, is_endpoint }
    }

    /// Whether this is that member, which has not responded at the URLs of its record. One that has
    /// never had a quorum has published none, and may not even know its ID.
    pub fn is(&self, member: &Member, cluster_id: Option<u64>) -> bool {
        match (&self.result, &self.described) {
            (Ok(probe), _) => {
                probe.id() == Some(member.id)
                    && probe.cluster_id().is_none_or(|id| Some(id) == cluster_id)
            }
            (Err(_), Some(own)) if own.member_id != 0 => {
                (own.member_id, Some(own.cluster_id)) == (member.id, cluster_id)
            }
            (Err(_), Some(own)) => own
                .members
                .iter()
                .flat_map(|it| &it.peer_urls)
                .any(|it| member.peer_ur_ls.contains(it)),
            (Err(_), None) => false,
        }
    }

    /// Its own entry, by its own account.
    pub fn own_record(&self) -> Option<Member> {
        let own = self.described.as_ref()?;
        let record = own.members.iter().find(|it| it.id == own.member_id)?.clone();
        Some(Member {
            id: record.id,
            name: record.name,
            peer_ur_ls: record.peer_urls,
            client_ur_ls: record.client_urls,
            is_learner: !record.is_voter,
        })
    }
}

/// Whether a standby has left its voters, and has nothing of the promoted cluster yet.
pub fn is_waiting(own: &DescribeResponse) -> bool {
    own.is_waiting && !own.former_incarnations.is_empty()
}

/// The incarnation that the endpoints mean. If they span several, it is one that has a leader, and
/// otherwise the one with the newest term. `None` if no endpoint has said.
pub fn home<'a>(seen: impl Iterator<Item = &'a Seen>, cluster_id: Option<u64>) -> Option<u64> {
    let described = seen.filter_map(|it| Some((it.described.as_ref()?, it.is_endpoint)));
    let is_known =
        |own: &DescribeResponse| own.incarnation != 0 && Some(own.cluster_id) == cluster_id;
    let all = Vec::from_iter(described.filter(|(own, _)| is_known(own)));
    let members_of = |incarnation: u64| {
        let all = all.iter().map(|(own, _)| own);
        all.filter(move |own| own.incarnation == incarnation && !is_waiting(own))
    };
    // Until its new incarnation has begun, a waiting standby's data is that of a former one.
    let meant_by = |own: &DescribeResponse| {
        let formers = own.former_incarnations.iter().rev().copied();
        let mut candidates = std::iter::once(own.incarnation).chain(formers.clone());
        candidates.find(|it| members_of(*it).next().is_some()).or(formers.clone().next())
    };
    let meant =
        all.iter().filter(|(_, is_endpoint)| *is_endpoint).filter_map(|(own, _)| meant_by(own));
    meant.rev().max_by_key(|incarnation| {
        let term = |own: &&DescribeResponse| {
            own.log_end.map(|it| it.term).or(own.ballot.as_ref().map(|it| it.term))
        };
        let has_leader = members_of(*incarnation).any(|own| own.leader_id != 0);
        (has_leader, members_of(*incarnation).filter_map(term).max())
    })
}

/// Adds a member's own account to its status.
pub fn read(member: &mut rusd_health::Member, own: &DescribeResponse) {
    let log_end = own.log_end.map(|it| LogEnd { term: it.term, index: it.index });
    member.log_end = log_end.or(member.log_end);
    if own.member_id == 0 {
        return;
    }
    member.revision = member.revision.or(Some(own.revision));
    member.committed_index = member.committed_index.max(Some(own.applied_index));
    let ballot = own.ballot.clone();
    member.view = Some(View {
        incarnation: own.incarnation,
        is_waiting: is_waiting(own),
        members: hex_ids(own.members.iter().map(|member| member.id)),
        standbys: hex_ids(own.members.iter().filter(|it| it.is_standby).map(|it| it.id)),
        voters: log_end.map(|_| hex_ids(own.voters.clone())),
        promotion: ballot.map(|it| Promotion::new(it.ids, it.last_term, it.last_index)),
        switch: own.last_switch.clone().map(|it| Switch::new(it.index, it.from, it.to)),
    });
}
