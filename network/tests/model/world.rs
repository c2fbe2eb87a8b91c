//! The model's state: hosts, disks and logs. Raft is abstracted to its result: a quorum of members
//! that accept each other commits in one step. `rusd_network::membership` makes every decision of a
//! member.

use rusd_network::Caller;
use rusd_network::caller::DataDirBindings;
use rusd_network::membership::{FencingReason, is_voter};
use rusd_network::membership::{
    Leaderless, LocalView, MemberBinding, Rejection, Rejections, Verdict, Voters, admit,
};
use rusd_storage::cluster::{Cluster, IMPORTS_BEGIN, Origin};
use rusd_storage::command::change_member::Change;
use rusd_storage::command::{ChangeMember, MemberRecord, PublishMember};
use rusd_storage::types::LogPosition;

/// A rule to disable, to show that the model catches its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisabledRule {
    /// Only the origin and the data dirs of caller and target distinguish two incarnations.
    IncarnationIds,
    /// A member with a leader ignores all rejections.
    Precedence,
    /// The origin decides the precedence, whatever the number of voters.
    VotersFirst,
    /// `Stranger` counts as another incarnation.
    TolerantJoin,
    /// A quorum of empty pods bootstraps a cluster.
    UnanimousBootstrap,
    /// Every new voter is pending until it has caught up.
    FreeVotes,
}

/// A log entry. A member id is a multiple of ten plus its host, which is also its peer URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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
}

pub fn host_of(id: u64) -> usize {
    (id % 10) as usize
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
    /// The last entry adds a member, and isn't applied yet. All others always are.
    pub lags: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Host {
    pub disk: Option<Disk>,
    pub is_up: bool,
    /// It is fenced, and stays down until its disk is replaced.
    pub is_fenced: bool,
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
            };
            cluster.change(&ChangeMember { change }).expect("it was checked");
            applied = Some(LogPosition {
                term: 1,
                index: offset + if origin.is_imported() { IMPORTS_BEGIN } else { 0 },
            });
            membership = if matches!(entry, Entry::Publish { .. }) { membership } else { applied };
        }
        let incarnation =
            if without == Some(DisabledRule::IncarnationIds) { 0 } else { cluster.incarnation() };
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

    fn record(&self, id: u64) -> MemberBinding {
        match self.cluster.members().iter().find(|record| record.id == id) {
            Some(record) => MemberBinding::Member(record.data_dir_id),
            None if self.cluster.is_removed(id) => MemberBinding::Removed,
            None => MemberBinding::Unknown,
        }
    }
}

/// The running members of some hosts, and the results of their RPCs to each other.
pub struct Network<'a> {
    pub hosts: &'a [Host],
    pub members: Vec<Option<Member>>,
    /// The host of each member's leader.
    pub leaders: Vec<Option<usize>>,
    without: Option<DisabledRule>,
}

impl<'a> Network<'a> {
    pub fn of(hosts: &'a [Host], initial_members: usize, without: Option<DisabledRule>) -> Self {
        let member = |host: &Host| {
            host.disk
                .as_ref()
                .filter(|_| host.is_up)
                .map(|disk| Member::of(disk, initial_members, without))
        };
        let mut network = Self {
            hosts,
            members: hosts.iter().map(member).collect(),
            leaders: vec![None; hosts.len()],
            without,
        };
        for leader in (0..hosts.len()).filter(|host| network.can_lead(*host)).collect::<Vec<_>>() {
            for host in network.followers(leader) {
                network.leaders[host].get_or_insert(leader);
            }
        }
        for host in 0..hosts.len() {
            let voters = network.leaders[host]
                .map_or(0, |leader| network.member(leader).voters().len() as u64);
            if let Some(member) =
                network.members[host].as_mut().filter(|_| without != Some(DisabledRule::Precedence))
            {
                let is_hidden = voters > 0 && without == Some(DisabledRule::VotersFirst);
                member.me.serving_voters = if is_hidden { u64::MAX } else { voters };
            }
        }
        network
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

    /// The hosts that accept this one's entries, itself included.
    pub fn followers(&self, leader: usize) -> Vec<usize> {
        let ids = self.member(leader).records.iter().map(|record| record.id);
        let takes = |id: &u64| {
            self.is_linked(leader, *id)
                && self.disk(host_of(*id)).log.len() <= self.disk(leader).log.len()
        };
        ids.filter(takes).map(host_of).collect()
    }

    /// Whether a quorum would elect this host.
    pub fn can_lead(&self, host: usize) -> bool {
        let Some(voters) = self.members[host]
            .as_ref()
            .map(Member::voters)
            .filter(|voters| voters.contains(&self.disk(host).id))
        else {
            return false;
        };
        let followers = self.followers(host);
        voters.iter().filter(|id| followers.contains(&host_of(**id))).count() > voters.len() / 2
    }

    /// Evaluates the reconfiguration rules as this leader would.
    pub fn with_voters<T>(&self, leader: usize, check: impl FnOnce(Voters<'_>) -> T) -> T {
        let linked = |id| self.is_linked(leader, id);
        check(Voters { members: &self.member(leader).records, connected: &linked, linked: &linked })
    }

    /// Why this host would be fenced, once it has exchanged pings with all reachable hosts and has
    /// waited long enough.
    pub fn fence(&self, host: usize) -> Option<FencingReason> {
        let (member, mut rejections) = (self.members[host].as_ref()?, Rejections::default());
        for (from, caller) in self
            .members
            .iter()
            .enumerate()
            .filter_map(|(from, caller)| Some((from, caller.as_ref()?)))
        {
            for verdict in caller
                .peers
                .iter()
                .filter(|id| host_of(**id) == host)
                .filter_map(|id| self.call(from, *id))
            {
                if let Some(implied) = Rejection::implied_by(&caller.me, verdict) {
                    rejections.set(caller.me.member_id, Some(implied));
                }
            }
        }
        for id in &member.peers {
            let verdict = match self.call(host, *id) {
                None | Some(Verdict::Welcome) => continue,
                Some(Verdict::Stranger) if self.without == Some(DisabledRule::TolerantJoin) => {
                    Verdict::OtherHistory
                }
                Some(verdict) => verdict,
            };
            rejections.set(
                *id,
                Some(Rejection::reply(&self.member(host_of(*id)).me, &member.me, verdict)),
            );
        }
        let has_leader = self.leaders[host].is_some();
        rejections.fence(&LocalView {
            me: member.me,
            voters: &member.voters(),
            is_member: &|id| member.peers.contains(&id),
            forked: &[],
            applied: member.applied,
            last_index: member.applied.map_or(0, |applied| applied.index),
            data_dir_of: &|id| member.data_dir_of(id),
            had_a_leader: has_leader,
            leaderless: if has_leader { Leaderless::No } else { Leaderless::Long },
        })
    }
}
