//! The server's side of the peer protocol: peer admission, RPC handlers, and lease forwarding to
//! the leader.

use crate::background::{corruption, handover, low_disks};
use crate::consensus::Consensus;
use crate::consensus::commit_stall::Stall;
use crate::leases::{LeaderLeases, RenewWait, TimeToLive};
use crate::{Error, Server, overview, repair};
use futures::future::BoxFuture;
use parking_lot::RwLock;
use rusd_config::names::ETCD_VERSION;
use rusd_identity::Identity;
use rusd_identity::departure::Departure;
use rusd_logging as logging;
use rusd_network::caller::DataDirBindings;
use rusd_network::membership::{FencingReason, MemberBinding, Standing};
use rusd_network::{
    CallError, Caller, Client, LocalMember, MembershipView, PeerLinks, TrafficClass, pb,
};
use rusd_storage::apply::State;
use rusd_storage::cluster::Origin;
use rusd_storage::command::MemberRecord;
use rusd_storage::raft::run_blocking;
use rusd_storage::raft::types::Vote;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tonic::Status;

/// The applied membership, used to admit callers on the peer port. It is cached, so that RPCs do
/// not copy member records.
pub struct StateRoster {
    /// This member's identity, with the fields that change only with the membership.
    me: RwLock<Caller>,
    state: Arc<State>,
    generation: AtomicU64,
    data_dirs: RwLock<HashMap<u64, u64>>,
    /// Origin of the cluster incarnation that this member belongs to, or will join.
    origin: AtomicU64,
    has_joined: AtomicBool,
    departure: RwLock<Departure>,
}

impl StateRoster {
    /// Reads the members once; [`Self::follow`] keeps them up to date.
    pub fn new(identity: &Identity, state: Arc<State>) -> Arc<Self> {
        let me =
            RwLock::new(Caller::new(identity.cluster_id, identity.member_id, identity.data_dir_id));
        let (generation, data_dirs, origin, has_joined, departure) = Default::default();
        let roster =
            Arc::new(Self { me, state, generation, data_dirs, origin, has_joined, departure });
        roster.refresh();
        roster
    }

    fn refresh(&self) {
        let members = self.state.members();
        logging::register_members(members.iter().map(|member| (member.id, member.name.clone())));
        // The lock also keeps a concurrent call from undoing a departure.
        let departure = self.departure.write();
        let incarnation = self.state.incarnation();
        let has_left = departure.formers.contains(&incarnation);
        // A peer that knows no incarnation yet matches any. So a standby that has left also stops
        // recognizing the data dirs of the members that stay behind.
        let binding = |member: &MemberRecord| {
            let stays_behind = has_left && !departure.ids.contains(&member.id);
            (member.id, if stays_behind { u64::MAX } else { member.data_dir_id })
        };
        *self.data_dirs.write() = members.iter().map(binding).collect();
        let me = Caller {
            incarnation: if has_left { departure.incarnation } else { incarnation },
            bindings: DataDirBindings::of(&members),
            ..*self.me.read()
        };
        *self.me.write() = me;
        let origin = self.state.origin();
        if origin != Origin::NONE {
            self.origin.store(origin.number(), Ordering::Release);
        }
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// The incarnation whose peers this member accepts.
    pub fn incarnation(&self) -> u64 {
        self.me.read().incarnation
    }

    /// How this member last left its voters as a standby; the default if it never has.
    pub fn departure(&self) -> Departure {
        self.departure.read().clone()
    }

    /// From here on, only the peers of that new incarnation are accepted.
    pub fn set_departure(&self, departure: Departure) {
        *self.departure.write() = departure;
        self.refresh();
    }

    /// Binds this still empty member to the incarnation with `origin`. Members of other
    /// incarnations are rejected from then on.
    pub fn belong_to(&self, origin: Origin) {
        self.origin.store(origin.number(), Ordering::Release);
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Records that this data dir has joined, whether or not the applied state shows that.
    pub fn set_joined(&self) {
        self.has_joined.store(true, Ordering::Release);
    }

    /// Tracks the applied membership: ids, peer URLs and this member's role. The future runs until
    /// the state is dropped.
    ///
    /// The roster is current when this call returns. openraft's start has applied committed entries
    /// since [`Self::new`], and a peer must not be admitted by the state from before them. After a
    /// crash that state may be empty, and would then match any incarnation.
    pub fn follow(self: Arc<Self>, consensus: Arc<Consensus>) -> impl Future<Output = ()> + Send {
        let mut changed = self.state.members_changed();
        self.adopt_members(&consensus);
        async move {
            while changed.changed().await.is_ok() {
                self.adopt_members(&consensus);
            }
        }
    }

    fn adopt_members(&self, consensus: &Consensus) {
        self.refresh();
        // The position is read first, so that it is never newer than the record.
        let at = self.state.membership_position().unwrap_or_default();
        let members = self.state.members();
        let own = members.iter().find(|record| record.id == consensus.member_id());
        consensus.role.update(|sources| {
            (sources.by_record, sources.record_at) = (own.map(MemberRecord::role), at.index);
        });
        let links = consensus.links();
        let urls = members.into_iter().map(|member| (member.id, member.peer_urls));
        links.table.update(urls, |id| self.state.is_removed(id));
        if self.state.is_removed(consensus.member_id()) {
            links.fenced.set(FencingReason::Removed);
        }
    }
}

impl MembershipView for StateRoster {
    fn caller(&self) -> Caller {
        let me = *self.me.read();
        let oldest_version = me.oldest_version.max(self.state.oldest_reader());
        let origin = Origin::from_number(self.origin.load(Ordering::Acquire));
        Caller { membership: self.state.membership_position(), oldest_version, origin, ..me }
    }
    fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }
    fn follows(&self) -> Origin {
        if self.state.applied().is_none() {
            Origin::from_number(self.origin.load(Ordering::Acquire))
        } else {
            Origin::NONE
        }
    }
    fn standing(&self) -> Standing {
        let me = *self.me.read();
        let data_dirs = self.data_dirs.read();
        let has_joined = self.has_joined.load(Ordering::Acquire)
            || data_dirs.get(&me.member_id) == Some(&me.data_dir_id);
        Standing::of(has_joined, data_dirs.values().any(|bound| *bound != 0))
    }
    fn record(&self, id: u64) -> MemberBinding {
        match self.data_dirs.read().get(&id) {
            _ if self.state.is_removed(id) => MemberBinding::Removed,
            Some(bound) => MemberBinding::Member(*bound),
            None => MemberBinding::Unknown,
        }
    }
}

/// Handles the peer RPCs that need this member's state.
pub struct PeerHandler {
    server: Arc<Server>,
    leases: Arc<dyn LeaderLeases>,
}

impl PeerHandler {
    /// `leases` is the local lease clock, which checks for leadership itself.
    pub fn new(server: Arc<Server>, leases: Arc<dyn LeaderLeases>) -> Arc<Self> {
        Arc::new(Self { server, leases })
    }
}

#[tonic::async_trait]
impl LocalMember for PeerHandler {
    fn vote(&self) -> Option<Vote> {
        self.server.consensus.vote().get()
    }
    fn confirms(&self, term: u64, leader: u64) -> bool {
        self.server.consensus.vote().confirms(term, leader)
    }
    async fn read_index(&self, from: u64, granted_term: u64) -> Result<u64, pb::Refusal> {
        self.server.read.confirmed_index(from, granted_term).await
    }
    async fn propose(&self, batch: Vec<pb::ForwardedProposal>) -> Vec<pb::ForwardRefusal> {
        self.server.propose.submit_encoded(batch).await
    }

    fn ping(&self, from: u64) -> pb::PingResponse {
        self.server.members.presence().record_contact(from);
        let consensus = &self.server.consensus;
        let traffic = consensus.links().metrics(from);
        // The position is read first, so that it is never newer than the role.
        let membership = self.server.state.membership_position();
        let ranking = self.server.members.leader_transfer().ranking();
        pb::PingResponse {
            caller_is_standby_at: membership
                .filter(|_| self.server.state.is_standby(from))
                .map_or(0, |at| at.index),
            inflow: Some(pb::Inflow {
                replicated_bytes: traffic.replicated_bytes.get(),
                forwarded_bytes: traffic.forwarded_bytes.get(),
            }),
            disk_space: Some(low_disks::report(&self.server)),
            caller_place: ranking.iter().position(|it| it.id == from).map_or(0, |at| at as u32 + 1),
            commits_are_stalled: consensus.believed_leader() == consensus.member_id()
                && consensus.stall() == Some(Stall::Commit),
            data_dir_id: self.server.identity.data_dir_id,
            protocol_version: rusd_network::protocol().1,
            is_unconfirmed_copy: true,
            applied_index: Some(self.server.state.applied().map_or(0, |applied| applied.index)),
            revision: self.server.state.store().revision(),
            etcd_version: ETCD_VERSION.into(),
            origin: self.server.consensus.links().roster.caller().origin.number(),
            clock_millis: rusd_network::prober::clock_millis(),
            ..handover::report(&self.server)
        }
    }

    async fn hash(&self, request: pb::HashQuestion) -> pb::HashAnswer {
        if repair::is_damaged(&self.server) {
            return pb::HashAnswer::default();
        }
        corruption::serve_hash(&self.server.state, request).await
    }

    async fn donate(&self, min_index: u64) -> Option<rusd_storage::transfer::Outgoing> {
        repair::serve_state(&self.server, min_index).await
    }

    async fn read_value(&self, request: pb::ReadValueRequest) -> pb::ReadValueResponse {
        let value = repair::serve_value(&self.server, request).await.unwrap_or_default();
        pb::ReadValueResponse { value }
    }

    fn keeps_state(&self) -> bool {
        self.server.repair.refuses_snapshots()
    }

    async fn compare_state(&self) -> bool {
        repair::distrust(&self.server).await
    }

    async fn replace(
        &self,
        old: u64,
        request: pb::ReplaceRequest,
    ) -> Result<pb::ReplaceResponse, Status> {
        repair::serve_replace(&self.server, old, request).await
    }

    fn describe(&self) -> pb::DescribeResponse {
        run_blocking(|| overview::describe(&self.server))
    }

    fn backup(&self, report: pb::BackupReport) -> pb::BackupProgress {
        self.server.continuous.serve(&self.server, report)
    }

    async fn change_member(&self, request: pb::ChangeMemberRequest) -> pb::ChangeMemberResponse {
        self.server.members.serve_change(request).await
    }

    async fn leases(
        &self,
        request: pb::LeaseForwardRequest,
    ) -> Result<pb::LeaseForwardResponse, Status> {
        let refused = |refusal: pb::Refusal| pb::LeaseForwardResponse {
            refusal: refusal as i32,
            ..Default::default()
        };
        let mut response = pb::LeaseForwardResponse::default();
        if !request.keep_alive.is_empty() {
            let until = if request.soon { RenewWait::Soon } else { RenewWait::All };
            let ttls = match self.leases.renew(request.keep_alive.clone(), until).await {
                Ok(ttls) => ttls,
                Err(error) => return Ok(refused(refusal_of(&error))),
            };
            let renewed = request.keep_alive.iter().zip(ttls);
            let to_lease_answer = |(id, ttl): (&i64, Option<i64>)| {
                let (ttl_secs, ending) = (ttl.unwrap_or(0), ttl.is_none());
                pb::LeaseAnswer { id: *id, ttl_secs, ending, ..Default::default() }
            };
            response.keep_alive = renewed.map(to_lease_answer).collect();
        }
        for pb::LeaseQuestion { id, keys } in request.time_to_live {
            response.time_to_live.push(match self.leases.time_to_live(id, keys).await {
                Ok(Some(TimeToLive { ttl_secs, granted_ttl_secs, keys })) => {
                    pb::LeaseAnswer { id, ttl_secs, granted_ttl_secs, keys, ..Default::default() }
                }
                Ok(None) => pb::LeaseAnswer { id, not_found: true, ..Default::default() },
                Err(error) => return Ok(refused(refusal_of(&error))),
            });
        }
        Ok(response)
    }
}

fn refusal_of(error: &Error) -> pb::Refusal {
    match error {
        Error::NotLeader | Error::NoLeader | Error::LeaderChanged => pb::Refusal::NotLeader,
        Error::TooManyRequests => pb::Refusal::TooManyRequests,
        Error::Stopped => pb::Refusal::Stopped,
        _ => pb::Refusal::Unconfirmed,
    }
}

/// Forwards lease requests to the leader over the peer port.
pub struct RemoteLeases {
    consensus: Arc<Consensus>,
    links: Arc<PeerLinks>,
}

impl RemoteLeases {
    /// Forwards to the leader that `consensus` believes in.
    pub fn new(consensus: Arc<Consensus>) -> Arc<Self> {
        let links = consensus.links().clone();
        Arc::new(Self { consensus, links })
    }

    async fn forward(
        &self,
        request: pb::LeaseForwardRequest,
    ) -> Result<pb::LeaseForwardResponse, Error> {
        let leader = self.consensus.believed_leader();
        if leader == 0 {
            return Err(Error::NoLeader);
        }
        if leader == self.consensus.member_id() {
            return Err(Error::NotLeader);
        }
        let send = |mut client: Client, request| async move { client.lease_forward(request).await };
        let response = match self
            .links
            .call(leader, TrafficClass::Read, Some(self.links.timeouts.stall), request, send)
            .await
        {
            Ok(response) => response,
            Err(CallError::Timeout(_)) => return Err(Error::Timeout),
            Err(_) => return Err(Error::NoLeader),
        };
        match response.refusal() {
            pb::Refusal::None => Ok(response),
            pb::Refusal::NotLeader => Err(Error::NotLeader),
            pb::Refusal::TooManyRequests => Err(Error::TooManyRequests),
            _ => Err(Error::Timeout),
        }
    }
}

impl LeaderLeases for RemoteLeases {
    fn renew(
        &self,
        ids: Vec<i64>,
        until: RenewWait,
    ) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>> {
        Box::pin(async move {
            let (count, soon) = (ids.len(), until != RenewWait::All);
            let response = self
                .forward(pb::LeaseForwardRequest { keep_alive: ids, soon, ..Default::default() })
                .await?;
            let ttls: Vec<_> = response
                .keep_alive
                .into_iter()
                .map(|response| (!response.ending).then_some(response.ttl_secs))
                .collect();
            if ttls.len() == count { Ok(ttls) } else { Err(Error::Timeout) }
        })
    }

    fn time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>> {
        Box::pin(async move {
            let time_to_live = vec![pb::LeaseQuestion { id, keys }];
            let response = self
                .forward(pb::LeaseForwardRequest { time_to_live, ..Default::default() })
                .await?;
            let response = response.time_to_live.into_iter().next().ok_or(Error::Timeout)?;
            let pb::LeaseAnswer { ttl_secs, granted_ttl_secs, keys, not_found, .. } = response;
            Ok((!not_found).then_some(TimeToLive { ttl_secs, granted_ttl_secs, keys }))
        })
    }
}
