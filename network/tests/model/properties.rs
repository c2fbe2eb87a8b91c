//! What must hold in every state. The numbers are those of `docs/internals/membership.md`.

use crate::steps::State;
use crate::world::{Entry, Network, history, host_of};
use rusd_network::membership::{FencingReason, Rejection, Verdict};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Property {
    /// 1.
    NoWriteIsLost,
    /// 2.
    HistoriesNeverMix,
    /// 2.
    BothSidesReport,
    /// 3.
    RemovedMembersStopNobody,
    /// 3.
    ServingQuorumsStay,
    /// 4.
    RemovedMembersStop,
    /// 5.
    LoneVotersYield,
    /// 6.
    JoinedMajorityCommits,
    /// 6: a member exits only for 4 or 5, or because it was wiped.
    NoOtherExit,
    PodsNeverBootstrapBesideData,
    AllowedChangesCommit,
    /// 8.
    ConnectedStandbysMakeOneCluster,
    /// 8.
    PromotionKeepsEveryLog,
    /// Conflicts with 1.
    ListedMajorityCommits,
    /// Conflicts with 3.
    RemovedIdsStopInEveryHistory,
    /// Conflicts with 4.
    ForcedStartsStopNoMajority,
}

use Property::*;

/// The properties that do not conflict.
pub const PROMISED: [Property; 11] = [
    NoWriteIsLost,
    HistoriesNeverMix,
    BothSidesReport,
    RemovedMembersStopNobody,
    ServingQuorumsStay,
    RemovedMembersStop,
    LoneVotersYield,
    JoinedMajorityCommits,
    NoOtherExit,
    PodsNeverBootstrapBesideData,
    AllowedChangesCommit,
];

/// One state, after its members have exchanged pings.
pub struct Observer<'a> {
    state: &'a State,
    network: Network<'a>,
    pings: Vec<(usize, u64, Verdict)>,
    fenced: Vec<Option<FencingReason>>,
    histories: Vec<Option<Vec<Entry>>>,
}

impl<'a> Observer<'a> {
    pub fn of(state: &'a State, network: Network<'a>) -> Self {
        let pings = network.pings();
        let fenced = (0..state.hosts.len()).map(|host| network.fence(host, &pings)).collect();
        let histories = state.hosts.iter().map(|host| history(&host.disk.as_ref()?.log)).collect();
        Self { state, network, pings, fenced, histories }
    }

    pub fn holds(&self, property: Property) -> bool {
        let network = &self.network;
        let stops = |host: usize| self.fenced[host].is_some();
        let mut stopping = network.running().filter(|host| stops(*host));
        let mut pings = self.pings.iter().map(|(from, id, _)| (*from, host_of(*id)));
        match property {
            HistoriesNeverMix
            | PodsNeverBootstrapBesideData
            | AllowedChangesCommit
            | ConnectedStandbysMakeOneCluster
            | PromotionKeepsEveryLog => self.state.violation != Some(property),
            NoWriteIsLost => network.running().all(|host| !self.serves_without_a_write(host)),
            BothSidesReport => self.pings.iter().all(|&(from, id, verdict)| {
                let to = host_of(id);
                let reports = |host, peer| {
                    Rejection::by(&network.caller(peer), verdict).is_conflict(&network.caller(host))
                };
                !self.are_rivals(from, to) || (reports(from, to) && reports(to, from))
            }),
            RemovedMembersStopNobody => stopping.all(|host| {
                let mut others = self.pings.clone();
                others.retain(|(from, id, _)| {
                    !self.has_removed(host, *from) && !self.has_removed(host, host_of(*id))
                });
                network.fence(host, &others).is_some()
            }),
            ServingQuorumsStay => stopping.all(|host| {
                network.leaders[host].is_none()
                    || !network.member(host).has_joined()
                    || network.member(host).voters().len() == 1
                    || self.is_removed_in_own_history(host)
            }),
            RemovedMembersStop | RemovedIdsStopInEveryHistory => pings.all(|(from, to)| {
                let counts = property == RemovedIdsStopInEveryHistory
                    || network.disk(from).log.is_empty()
                    || self.histories[from] == self.histories[to]
                    || (network.leaders[from].is_none() && self.has_forced_out(to, from));
                stops(from) || !counts || !self.has_removed(to, from) || self.has_removed(from, to)
            }),
            LoneVotersYield => pings.all(|(from, to)| {
                let is_rival = network.leaders[from].is_some() && self.are_rivals(from, to);
                stops(to) || !is_rival || !network.member(to).is_lone()
            }),
            JoinedMajorityCommits | ListedMajorityCommits => {
                self.state.committed.iter().all(|log| self.majority_commits(log, property))
            }
            NoOtherExit => stopping.all(|host| {
                let is_removed = |by| {
                    self.has_removed(by, host)
                        && (self.histories[host].is_none()
                            || network.disk(by).log[..2] == network.disk(host).log[..2])
                };
                let is_wiped = network.disk(host).log.is_empty() && self.state.disks[host] > 1;
                let yields = network.member(host).is_lone()
                    && network.running().any(|other| self.is_beside(host, other));
                network.running().any(is_removed) || is_wiped || yields
            }),
            ForcedStartsStopNoMajority => {
                stopping.all(|host| !network.wins(host) || self.is_removed_in_own_history(host))
            }
        }
    }

    fn has_removed(&self, host: usize, other: usize) -> bool {
        self.network.member(host).cluster.is_removed(self.network.disk(other).id)
    }

    /// Whether `host` was forced, and `other` knows it as a member.
    fn has_forced_out(&self, host: usize, other: usize) -> bool {
        let disk = self.network.disk(host);
        disk.log.contains(&Entry::Force(disk.id))
            && self.network.member(other).data_dir_of(disk.id) == disk.data_dir
    }

    fn is_removed_in_own_history(&self, host: usize) -> bool {
        let is_own = |other: &usize| self.histories[*other] == self.histories[host];
        self.network.running().filter(is_own).any(|other| self.has_removed(other, host))
    }

    fn are_rivals(&self, one: usize, other: usize) -> bool {
        matches!((&self.histories[one], &self.histories[other]), (Some(a), Some(b)) if a != b)
    }

    /// Whether `other` serves a history that `host` is no part of.
    fn is_beside(&self, host: usize, other: usize) -> bool {
        let is_replaced = self.histories[host].is_none() && self.state.disks[host] > 1;
        self.network.leaders[other].is_some() && (is_replaced || self.are_rivals(host, other))
    }

    fn serves_without_a_write(&self, host: usize) -> bool {
        let lacks = |log: &Vec<Entry>| {
            history(log) == self.histories[host] && !self.network.disk(host).log.starts_with(log)
        };
        self.network.commits(host)
            && self.state.lost_disks <= self.network.member(host).voters().len() / 2
            && self.state.committed.iter().any(lacks)
    }

    /// Whether each connected majority of the voters at the end of `log` has or elects a leader.
    fn majority_commits(&self, log: &[Entry], property: Property) -> bool {
        let network = &self.network;
        network.running().filter(|host| network.disk(*host).log == log).all(|host| {
            let counts = |id: &u64| {
                let other = host_of(*id);
                network.are_connected(host, other)
                    && network.disk(other).id == *id
                    && log.starts_with(&network.disk(other).log)
                    && (network.member(other).has_joined()
                        || (property == ListedMajorityCommits
                            && network.member(host).data_dir_of(*id) == 0))
            };
            let listed = network.member(host).listed();
            let hosts: Vec<usize> = listed.iter().copied().filter(counts).map(host_of).collect();
            hosts.len() <= listed.len() / 2
                || hosts.iter().any(|host| network.leaders[*host].is_some() || network.wins(*host))
        })
    }
}
