//! The member list, completed by what etcd's form of it omits for standbys.

use rusd_client::pb::Member;
use rusd_client::pb::sites::{DescribeRequest, DescribeResponse, SiteMember};
use rusd_ctl::client::{Client, Deadline, RpcError, method};
use rusd_health::MemberRole;

/// The members of a cluster.
#[derive(Debug, Default)]
pub struct Listing {
    /// `None` if the response had no header.
    pub cluster_id: Option<u64>,
    /// A standby has its client URLs here.
    pub members: Vec<Member>,
    /// The IDs of the standbys.
    pub standbys: Vec<u64>,
    /// The incarnation of the member that has given the list, if that has said so.
    pub incarnation: Option<u64>,
}

impl Listing {
    /// Asks the client's cluster.
    pub async fn of(
        client: &Client,
        linearizable: bool,
        deadline: Deadline,
    ) -> Result<Self, RpcError> {
        let response = client.members(linearizable, deadline).await?;
        let cluster_id = response.header.map(|header| header.cluster_id);
        let mut listing = Self { cluster_id, members: response.members, ..Self::default() };
        let may_be_standby = |member: &Member| member.is_learner && member.client_ur_ls.is_empty();
        if !listing.members.iter().any(may_be_standby) {
            return Ok(listing);
        }
        // With several endpoints, a member that lags could otherwise give this response.
        let request = DescribeRequest { linearizable };
        let sites: DescribeResponse =
            match client.call(method::DESCRIBE_SITES, request, deadline).await {
                Err(error) if error.is_timeout || error.code == tonic::Code::Unavailable => {
                    return Err(error);
                }
                // etcd, older releases and a namespace's proxy refuse the call.
                response => response.unwrap_or_default(),
            };
        listing.incarnation = settled_incarnation(&sites);
        for standby in sites.members.into_iter().filter(|member| member.is_standby) {
            if let Some(member) = listing.members.iter_mut().find(|it| it.id == standby.id) {
                // A standby that has started since the list was read has published both.
                (member.name, member.client_ur_ls) = (standby.name, standby.client_urls);
                listing.standbys.push(standby.id);
            }
        }
        Ok(listing)
    }

    /// The list in a member's description, if it has one. Release 0.5.0 leaves the peer URLs out,
    /// so those come from `known`.
    pub(super) fn described(own: &DescribeResponse, known: &[Member]) -> Option<Self> {
        own.members.iter().find(|member| member.is_voter)?;
        let member = |it: &SiteMember| {
            let known = known.iter().find(|known| known.id == it.id && it.peer_urls.is_empty());
            Member {
                id: it.id,
                name: it.name.clone(),
                peer_ur_ls: known.map_or(&it.peer_urls, |known| &known.peer_ur_ls).clone(),
                client_ur_ls: it.client_urls.clone(),
                is_learner: !it.is_voter,
            }
        };
        Some(Self {
            cluster_id: Some(own.cluster_id),
            members: own.members.iter().map(member).collect(),
            standbys: own.members.iter().filter(|it| it.is_standby).map(|it| it.id).collect(),
            incarnation: settled_incarnation(own),
        })
    }

    /// A member's role. etcd's list shows a pending voter as a voter, and a canary as a learner.
    pub fn role(&self, member: &Member) -> MemberRole {
        MemberRole::from_flags(member.is_learner, false, self.standbys.contains(&member.id))
    }
}

/// A standby that waits for its promotion has the list of a former incarnation.
fn settled_incarnation(own: &DescribeResponse) -> Option<u64> {
    Some(own.incarnation).filter(|incarnation| *incarnation != 0 && !own.is_waiting)
}

/// The client URLs that lead to this member alone, or all of them if it has no such URL. For
/// example, a chart lets every member also advertise one Service, where any of them may respond.
pub fn own_urls(member: &Member, members: &[Member]) -> Vec<String> {
    let others = || members.iter().filter(|other| other.id != member.id);
    let mut urls = member.client_ur_ls.clone();
    urls.retain(|url| others().all(|other| !other.client_ur_ls.contains(url)));
    if urls.is_empty() { member.client_ur_ls.clone() } else { urls }
}

#[test]
fn a_list_keeps_the_incarnation_of_its_source() {
    let members = vec![SiteMember { is_voter: true, ..SiteMember::default() }];
    let own = DescribeResponse { incarnation: 7, members, ..DescribeResponse::default() };
    let incarnation = |own| Listing::described(&own, &[]).expect("it has a voter").incarnation;
    assert_eq!(incarnation(own.clone()), Some(7));
    assert_eq!(incarnation(DescribeResponse { is_waiting: true, ..own }), None);
}
