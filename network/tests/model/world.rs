//! The model's state: hosts, disks and logs. Raft is abstracted to its result: a quorum of members
//! that accept each other commits in one step. `rusd_network::membership` makes every decision of a
//! member.

use rusd_network::Caller;
use rusd_network::caller::DataDirBindings;
use rusd_network::membership::{FencingReason, is_voter};
use rusd_network::membership::{
    LocalView, MemberBinding, Rejection, Rejections, Standing, Verdict, Voters, admit,
};
use rusd_storage::cluster::{Cluster, IMPORTS_BEGIN, Origin};
use rusd_storage::command::change_member::Change;
use rusd_storage::command::{ChangeMember, KeepSite, MemberRecord, PublishMember};
use rusd_storage::types::LogPosition;
use std::sync::Arc;

/// A rule to disable, to show that the model catches its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisabledRule {
    /// Only the origin and the data dirs of caller and target distinguish two histories.
    IncarnationIds,
    /// Every vote counts, also that of a member that has not joined.
    JoinedVotes,
    /// A member with a leader ignores its removal.
    FinalRemoval,
    /// A forced start continues the history.
    ForcedHistory,
    /// Every member yields to another history that serves.
    OnlyLoneVotersYield,
    /// None does.
    LoneVotersYield,
    /// A quorum of empty pods bootstraps a cluster.
    UnanimousBootstrap,
    /// Every new voter is pending until it has caught up.
    FreeVotes,
    /// A standby is promoted although it reaches another one that is left out.
    NoStandbyIsLeftOut,
    /// A standby that has left still follows its voters.
    FinalDeparture,
}

/// A log entry. A member id is a multiple of ten plus its host, which is also its peer URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Entry {
    /// The first `initial_members` hosts start an incarnation. This entry is the same every time.
    Begin {
        initial_members: usize,
        is_restored: bool,
    },
    Publish {
        id: u64,
        data_dir: u64,
    },
    Add {
        id: u64,
        is_pending: bool,
    },
    Promote(u64),
    Remove(u64),
    Force(u64),
    Write,
    AddStandby(u64),
    /// Whether the member is a standby from here on.
    SetRole(u64, bool),
    /// The first voter of promoted standbys, and their hosts as bits.
    KeepSite(u64, u8),
}

/// The entries that tell histories apart: the first two, and each forced start. `None` until a
/// member has published itself.
pub fn history(log: &[Entry]) -> Option<Vec<Entry>> {
    let forced = log.iter().filter(|entry| matches!(entry, Entry::Force(_) | Entry::KeepSite(..)));
    Some(log.get(..2)?.iter().chain(forced).copied().collect())
}

pub fn host_of(id: u64) -> usize {
    (id % 10) as usize
}

/// The members on the hosts whose bits are set.
pub fn ids_on(site: u8, records: &[MemberRecord]) -> Vec<u64> {
    records.iter().map(|it| it.id).filter(|id| site >> host_of(*id) & 1 == 1).collect()
}

pub fn initial_id(host: usize) -> u64 {
    10 + host as u64
}

/// A data directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Disk {
    pub id: u64,
    pub data_dir: u64,
    pub joins: bool,
    pub log: Vec<Entry>,
    /// Only the order of terms is kept.
    pub term: u8,
    /// The last entry adds a member, and isn't applied yet. All others always are.
    pub lags: bool,
    /// Each time that it has left its voters: the hosts that leave, and the length of its log.
    pub departures: Vec<(u8, usize)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Host {
    pub disk: Option<Disk>,
    pub is_up: bool,
    /// It was elected, and has neither restarted nor seen a later term.
    pub is_elected: bool,
    /// It is fenced, and stays down until its disk is replaced.
    pub is_fenced: bool,
    /// It is fenced by a damaged log, and asks for its replacement.
    pub is_damaged: bool,
    /// It can reach only hosts on the same side of the partition.
    pub is_partitioned: bool,
}

/// What a running member knows.
pub struct Member {
    pub me: Caller,
    /// The applied state.
    pub cluster: Cluster,
    /// The effective members.
    pub records: Vec<MemberRecord>,
    pub applied: Option<LogPosition>,
    /// The ids that it pings: the members, or else the initial members.
    pub peers: Vec<u64>,
}

impl Member {
    /// Applies a disk's log to the real membership state.
    pub fn of(disk: &Disk, initial_members: usize, without: Option<DisabledRule>) -> Self {
        let (mut cluster, mut origin, mut applied, mut membership) =
            (Cluster::default(), Origin::NONE, None, None);
        let mut before_last = None;
        let urls = |id| vec![host_of(id).to_string()];
        for (entry, offset) in disk.log.iter().zip(0..) {
            if disk.lags && offset + 1 == disk.log.len() as u64 {
                before_last = Some((cluster.clone(), applied, membership));
            }
            let change = match *entry {
                Entry::Begin { initial_members, is_restored } => {
                    origin =
                        if is_restored { Origin::of_snapshot(77) } else { Origin::BOOTSTRAPPED };
                    (0..initial_members)
                        .map(initial_id)
                        .for_each(|id| drop(cluster.add_bootstrap_member(id, &urls(id), false)));
                    None
                }
                Entry::Publish { id, data_dir } => {
                    cluster
                        .publish(&PublishMember {
                            id,
                            name: "m".into(),
                            data_dir_id: data_dir,
                            ..Default::default()
                        })
                        .expect("it is unbound");
                    None
                }
                Entry::Add { id, is_pending } => Some(Change::Add(MemberRecord {
                    id,
                    peer_urls: urls(id),
                    is_learner: is_pending,
                    pending_voter: is_pending,
                    ..Default::default()
                })),
                Entry::Promote(id) => Some(Change::Promote(id)),
                Entry::Remove(id) => Some(Change::Remove(id)),
                Entry::Force(id) => {
                    if without != Some(DisabledRule::ForcedHistory) {
                        cluster.set_incarnation(cluster.incarnation() * 1000 + id);
                    }
                    Some(Change::KeepOnly(id))
                }
                Entry::Write => None,
                Entry::AddStandby(id) => Some(Change::Add(MemberRecord {
                    id,
                    peer_urls: urls(id),
                    is_learner: true,
                    is_standby: true,
                    ..Default::default()
                })),
                Entry::SetRole(id, true) => Some(Change::Demote(id)),
                Entry::SetRole(id, false) => Some(Change::Activate(id)),
                Entry::KeepSite(voter, site) => {
                    cluster.set_incarnation(site.into());
                    Some(Change::KeepSite(KeepSite {
                        voter,
                        ids: ids_on(site, &cluster.members()),
                    }))
                }
            };
            cluster.change(&ChangeMember { change }).expect("it was checked");
            applied = Some(LogPosition {
                term: 1,
                index: offset + if origin.is_imported() { IMPORTS_BEGIN } else { 0 },
            });
            if !matches!(entry, Entry::Publish { .. } | Entry::Write) {
                membership = applied;
            }
        }
        let incarnation =
            if without == Some(DisabledRule::IncarnationIds) { 0 } else { cluster.incarnation() };
        let left = disk.departures.last().filter(|_| without != Some(DisabledRule::FinalDeparture));
        let incarnation = left.map_or(incarnation, |(site, _)| (*site).into());
        let records = cluster.members();
        let (cluster, applied, membership) = before_last.unwrap_or((cluster, applied, membership));
        let bindings = if without == Some(DisabledRule::IncarnationIds) {
            DataDirBindings::default()
        } else {
            DataDirBindings::of(&records)
        };
        let peers = match disk.log.is_empty() && !disk.joins {
            true => (0..initial_members).map(initial_id).collect(),
            false => records.iter().map(|record| record.id).collect::<Vec<_>>(),
        };
        let peers = peers.into_iter().filter(|id| *id != disk.id).collect();
        Self {
            me: Caller {
                membership,
                origin,
                incarnation,
                bindings,
                ..Caller::new(1, disk.id, disk.data_dir)
            },
            cluster,
            records,
            applied,
            peers,
        }
    }

    pub fn data_dir_of(&self, id: u64) -> u64 {
        self.records.iter().find(|record| record.id == id).map_or(0, |record| record.data_dir_id)
    }

    /// The members that vote in Raft.
    pub fn voters(&self) -> Vec<u64> {
        self.records.iter().filter(|record| !record.is_learner).map(|record| record.id).collect()
    }

    /// The voters that an operator sees.
    pub fn listed(&self) -> Vec<u64> {
        self.records.iter().filter(|record| is_voter(record)).map(|record| record.id).collect()
    }

    pub fn has_joined(&self) -> bool {
        self.data_dir_of(self.me.member_id) == self.me.data_dir_id
    }

    fn standing(&self) -> Standing {
        Standing::of(self.has_joined(), self.records.iter().any(|it| it.data_dir_id != 0))
    }

    /// Whether its history never had another member.
    pub fn is_lone(&self) -> bool {
        self.voters() == [self.me.member_id]
            && self.records.len() == 1
            && self.cluster.removed().is_empty()
    }

    fn record(&self, id: u64) -> MemberBinding {
        match self.cluster.records().find(|record| record.id == id) {
            Some(record) => MemberBinding::Member(record.data_dir_id),
            None if self.cluster.is_removed(id) => MemberBinding::Removed,
            None => MemberBinding::Unknown,
        }
    }
}

/// The running members of some hosts, and the results of their RPCs to each other.
pub struct Network<'a> {
    pub hosts: &'a [Host],
    pub members: Vec<Option<Arc<Member>>>,
    /// The host of each member's leader.
    pub leaders: Vec<Option<usize>>,
    without: Option<DisabledRule>,
}

impl<'a> Network<'a> {
    pub fn of(
        hosts: &'a [Host],
        member: impl Fn(&Disk) -> Arc<Member>,
        without: Option<DisabledRule>,
    ) -> Self {
        let running = |host: &Host| host.disk.as_ref().filter(|_| host.is_up).map(&member);
        let mut network = Self {
            hosts,
            members: hosts.iter().map(running).collect(),
            leaders: vec![None; hosts.len()],
            without,
        };
        for leader in (0..hosts.len()).filter(|host| network.commits(*host)).collect::<Vec<_>>() {
            for host in network.followers(leader) {
                network.leaders[host].get_or_insert(leader);
            }
        }
        network
    }

    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.hosts.len()).filter(|host| self.members[*host].is_some())
    }

    /// The identity that a host sends.
    pub fn caller(&self, host: usize) -> Caller {
        Caller { is_serving: self.leaders[host].is_some(), ..self.member(host).me }
    }

    /// Each ping that arrives: the caller's host, the called id, and the verdict.
    pub fn pings(&self) -> Vec<(usize, u64, Verdict)> {
        let of = |from| {
            let peers = self.member(from).peers.iter();
            peers.filter_map(move |id| Some((from, *id, self.call(from, *id)?)))
        };
        self.running().flat_map(of).collect()
    }

    pub fn member(&self, host: usize) -> &Member {
        self.members[host].as_ref().expect("it runs")
    }

    pub fn disk(&self, host: usize) -> &'a Disk {
        self.hosts[host].disk.as_ref().expect("it has one")
    }

    pub fn are_connected(&self, one: usize, other: usize) -> bool {
        self.members[one].is_some()
            && self.members[other].is_some()
            && self.hosts[one].is_partitioned == self.hosts[other].is_partitioned
    }

    /// The verdict of the host of `id` on an RPC from `from`; `None` if it is unreachable.
    pub fn call(&self, from: usize, id: u64) -> Option<Verdict> {
        self.are_connected(from, host_of(id)).then(|| {
            let (caller, target) = (self.member(from), self.member(host_of(id)));
            let call =
                Caller { target_id: id, target_data_dir_id: caller.data_dir_of(id), ..caller.me };
            admit(&target.me, &call, target.record(call.member_id))
        })
    }

    pub fn is_linked(&self, from: usize, id: u64) -> bool {
        id == self.disk(from).id || self.call(from, id) == Some(Verdict::Welcome)
    }

    /// The hosts that accept this one and have no longer log, itself included.
    pub fn supporters(&self, host: usize) -> Vec<usize> {
        let ids = self.member(host).records.iter().map(|record| record.id);
        let supports = |id: &u64| {
            self.is_linked(host, *id)
                && self.disk(host_of(*id)).log.len() <= self.disk(host).log.len()
        };
        ids.filter(supports).map(host_of).collect()
    }

    /// The hosts that accept this leader's entries, itself included.
    pub fn followers(&self, leader: usize) -> Vec<usize> {
        let mut hosts = self.supporters(leader);
        hosts.retain(|host| self.disk(*host).term <= self.disk(leader).term);
        hosts
    }

    /// Whether this host is a leader with a quorum.
    pub fn commits(&self, host: usize) -> bool {
        self.hosts[host].is_elected && self.is_quorum(host, &self.followers(host))
    }

    fn is_quorum(&self, of: usize, hosts: &[usize]) -> bool {
        let voters = self.member(of).voters();
        voters.iter().filter(|id| hosts.contains(&host_of(**id))).count() > voters.len() / 2
    }

    /// Whether this host would win an election.
    pub fn wins(&self, host: usize) -> bool {
        let voters = self.member(host).voters();
        let mut votes = self.supporters(host);
        let is_unanimous = voters.iter().all(|id| votes.contains(&host_of(*id)));
        if !is_unanimous && self.without != Some(DisabledRule::JoinedVotes) {
            votes.retain(|voter| {
                *voter == host
                    || self.member(host).standing().counts(self.member(*voter).standing())
            });
        }
        voters.contains(&self.disk(host).id) && self.is_quorum(host, &votes)
    }

    /// Evaluates the reconfiguration rules as this leader would.
    pub fn with_voters<T>(&self, leader: usize, check: impl FnOnce(Voters<'_>) -> T) -> T {
        let linked = |id| self.is_linked(leader, id);
        check(Voters { members: &self.member(leader).records, connected: &linked, linked: &linked })
    }

    /// Why this host would be fenced after these pings, once it has waited long enough.
    pub fn fence(&self, host: usize, pings: &[(usize, u64, Verdict)]) -> Option<FencingReason> {
        let member = self.members[host].as_ref()?;
        let mut rejections = Rejections::default();
        for &(from, id, verdict) in pings.iter().filter(|ping| ping.2 != Verdict::Welcome) {
            if from == host {
                rejections.set(id, Some(Rejection::by(&self.caller(host_of(id)), verdict)));
            } else if host_of(id) == host && rejections.verdict_of(self.disk(from).id).is_none() {
                rejections
                    .set(self.disk(from).id, Rejection::implied_by(&self.caller(from), verdict));
            }
        }
        let has_leader = self.leaders[host].is_some();
        if has_leader && self.without == Some(DisabledRule::FinalRemoval) {
            return None;
        }
        rejections.fence(&LocalView {
            me: self.caller(host),
            record: &|id| member.record(id),
            is_lone: match self.without {
                Some(DisabledRule::OnlyLoneVotersYield) => true,
                Some(DisabledRule::LoneVotersYield) => false,
                _ => member.is_lone(),
            },
            is_leaderless: !has_leader,
            forked: &[],
        })
    }
}
