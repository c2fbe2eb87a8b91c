//! The transitions of standbys: a switch, and the two steps of a promotion.

use crate::properties::Property;
use crate::steps::{Action, EventKind, Scenario, State};
use crate::world::{DisabledRule, Entry, Network, host_of, ids_on};
use rusd_network::membership::{PromotionFacts, PromotionRefusal, first_voter, may_promote};
use rusd_storage::command::MemberRole;
use rusd_storage::types::LogPosition;

/// A host from which this one, a voter by its own log, can have learned that it is a standby.
fn informant(network: &Network<'_>, at: usize) -> Option<usize> {
    let (member, id) = (network.member(at), network.disk(at).id);
    network.running().find(|host| {
        let peer = network.member(*host);
        member.voters().contains(&id)
            && network.are_connected(at, *host)
            && peer.me.membership > member.me.membership
            && peer.cluster.incarnation() == member.cluster.incarnation()
            && peer.records.iter().any(|it| it.id == id && it.role() == MemberRole::Standby)
    })
}

impl Scenario {
    pub fn site_actions(&self, network: &Network<'_>, state: &State, at: usize) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(member) = &network.members[at] else { return actions };
        if self.kinds.contains(&EventKind::Switch) && state.events > 0 && network.commits(at) {
            actions.extend(member.peers.iter().map(|id| Action::Switch(at, *id)));
        }
        if self.kinds.contains(&EventKind::Promotion) {
            let newest = informant(network, at).map_or(&**member, |host| network.member(host));
            let standbys = newest.records.iter().filter(|it| it.role() == MemberRole::Standby);
            let all = standbys.fold(0_u8, |bits, it| bits | 1 << host_of(it.id));
            actions.extend(
                (1..=all).filter(|site| site & !all == 0).map(|site| Action::Leave(at, site)),
            );
            actions.push(Action::Begin(at));
        }
        actions
    }

    pub fn site_step(&self, network: &Network<'_>, next: &mut State, action: Action) -> Option<()> {
        match action {
            Action::AddStandby(at, host) => {
                self.commit(next, at, Entry::AddStandby(20 + host as u64))
            }
            Action::Switch(at, id) => {
                let is_voter = network.member(at).voters().contains(&id);
                let is_allowed = match is_voter {
                    true => {
                        network.with_voters(at, |it| it.may_remove(id, network.disk(at).id)).is_ok()
                    }
                    false => network.followers(at).contains(&host_of(id)),
                };
                is_allowed.then(|| self.commit(next, at, Entry::SetRole(id, is_voter)))?;
            }
            Action::Leave(at, site) => {
                self.check_promotion(network, at, site)?;
                let disk = next.disk(at);
                disk.departures.iter().all(|(former, _)| *former != site).then_some(())?;
                disk.departures.push((site, disk.log.len()));
            }
            Action::Begin(at) => self.begin(network, next, at)?,
            _ => unreachable!("{action:?} is no step of a standby"),
        }
        Some(())
    }

    /// Returns the IDs of the site, if this host may take a step of its promotion.
    fn check_promotion(&self, network: &Network<'_>, at: usize, site: u8) -> Option<Vec<u64>> {
        let (member, disk) = (network.member(at), network.disk(at));
        let ids = ids_on(site, &member.records);
        let promoted_with = match disk.departures.last() {
            Some((own, _))
                if disk
                    .log
                    .iter()
                    .any(|it| matches!(it, Entry::KeepSite(_, site) if site == own)) =>
            {
                ids_on(*own, &member.records)
            }
            _ => Vec::new(),
        };
        let facts = PromotionFacts {
            me: disk.id,
            members: &member.cluster.members(),
            voters: &member.voters(),
            has_missed_switch: informant(network, at).is_some(),
            promoted_with: &promoted_with,
            is_verified: true,
            leader_has_quorum: network.leaders[at].is_some_and(|leader| site >> leader & 1 == 0),
            responds: &|id| network.are_connected(at, host_of(id)),
            is_removed: &|id| member.cluster.is_removed(id),
        };
        match may_promote(&ids, &facts) {
            Err(PromotionRefusal::LeftOut(_))
                if self.without == Some(DisabledRule::NoStandbyIsLeftOut) =>
            {
                Some(ids)
            }
            verdict => verdict.ok().map(|()| ids),
        }
    }

    fn begin(&self, network: &Network<'_>, next: &mut State, at: usize) -> Option<()> {
        let (me, (site, _)) = (network.disk(at).id, *network.disk(at).departures.last()?);
        let ids = self.check_promotion(network, at, site)?;
        // The operator may have read a ballot long ago.
        let ballot = |id: &u64| {
            let (_, length) =
                network.disk(host_of(*id)).departures.iter().find(|it| it.0 == site)?;
            Some((LogPosition { term: 1, index: *length as u64 }, *id))
        };
        let ballots: Vec<_> = ids.iter().map(ballot).collect::<Option<_>>()?;
        (first_voter(ballots.into_iter()) == Some(me)).then_some(())?;
        let accepts =
            |id: &u64| network.is_linked(at, *id) || !network.are_connected(at, host_of(*id));
        ids.iter().all(accepts).then_some(())?;
        let is_promoted = |host: usize| {
            network
                .disk(host)
                .log
                .iter()
                .any(|it| matches!(it, Entry::KeepSite(voter, _) if host_of(*voter) == host))
        };
        let waits =
            |host: usize| network.disk(host).departures.last().is_some_and(|it| it.0 == site);
        let mut hosts = ids.iter().map(|id| host_of(*id));
        if network.running().any(|host| network.are_connected(at, host) && is_promoted(host)) {
            next.violation = Some(Property::ConnectedStandbysMakeOneCluster);
        } else if hosts
            .any(|host| waits(host) && !network.disk(at).log.starts_with(&network.disk(host).log))
        {
            next.violation = Some(Property::PromotionKeepsEveryLog);
        }
        next.hosts[at].is_elected = true;
        next.disk(at).term = u8::MAX;
        self.commit(next, at, Entry::KeepSite(me, site));
        Some(())
    }
}
