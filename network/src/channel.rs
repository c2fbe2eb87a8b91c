//! Connection pool: gRPC channels to peers, one per peer and traffic class. They dial only the
//! advertised peer URLs, which are resolved again at each (re)connect.

use crate::codec::{self, Malformed};
use crate::common_log::CommonLog;
use crate::conflicts::Conflicts;
use crate::election::{Action, Elections, Event};
use crate::membership::{Acknowledged, MemberBinding, Rejection, Rejections, Verdict};
use crate::peer_admission::{self, Fenced};
use crate::route::{self, Closer, Redial, Route};
use crate::timeouts::Timeouts;
use crate::transfer::InterruptedSends;
use crate::{Caller, LastSeen, MembershipView, PeerMetrics, caller, checksum};
use parking_lot::{Mutex, RwLock};
use rusd_storage::measure::Counter;
use rusd_storage::progress::ProgressTracker;
use rusd_storage::raft::VoteCell;
use rusd_storage::raft::types::Vote;
use rusd_transport::Dialer;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::Code;
use tonic::metadata::{Ascii, MetadataValue};

pub use crate::route::{Client, TrafficClass};

#[derive(Clone, Debug, Default)]
struct PeerUrls {
    urls: HashMap<u64, Vec<String>>,
    /// Each member's URLs before their last update. An operator updates the URLs first and then
    /// moves the member, so it may still be at the old ones. Every RPC names its target, so any
    /// other member at that address rejects it.
    previous: HashMap<u64, Vec<String>>,
}

/// The peer URLs of all members, shared by all connections. An update closes the connections that
/// it affects.
#[derive(Debug)]
pub struct PeerTable {
    peers: RwLock<PeerUrls>,
    changed: watch::Sender<u64>,
}

impl Default for PeerTable {
    fn default() -> Self {
        Self { peers: RwLock::default(), changed: watch::Sender::new(0) }
    }
}

impl PeerTable {
    /// Stores the URLs of `members` and drops removed members. All others stay, because a member
    /// may be contacted before its entry is applied here.
    pub fn update(
        &self,
        members: impl IntoIterator<Item = (u64, Vec<String>)>,
        is_removed: impl Fn(u64) -> bool,
    ) {
        let mut peers = self.peers.write();
        let mut urls = peers.urls.clone();
        urls.retain(|id, _| !is_removed(*id));
        for (id, new) in members {
            let old = urls.insert(id, new.clone());
            if let Some(old) = old.filter(|old| *old != new) {
                peers.previous.insert(id, old);
            }
        }
        if peers.urls != urls {
            peers.previous.retain(|id, _| urls.contains_key(id));
            peers.urls = urls;
            drop(peers);
            self.changed.send_modify(|generation| *generation += 1);
        }
    }
    /// Adds a member's URLs from Raft's membership, unless the member is already known.
    pub fn add_if_missing(&self, id: u64, urls: &[String]) {
        let known = self.peers.read().urls.contains_key(&id);
        if !known && !urls.is_empty() {
            self.peers.write().urls.insert(id, urls.to_vec());
            self.changed.send_modify(|generation| *generation += 1);
        }
    }
    /// The peer URLs of a member; none if it is unknown.
    pub fn urls(&self, id: u64) -> Vec<String> {
        self.peers.read().urls.get(&id).cloned().unwrap_or_default()
    }
    /// Returns the URLs to dial: the current ones first, then those from before the last update.
    pub fn to_dial(&self, id: u64) -> Vec<String> {
        let peers = self.peers.read();
        let mut urls = peers.urls.get(&id).cloned().unwrap_or_default();
        // Prevent a downgrade: an attacker who can break a TLS connection must not get a plaintext
        // one.
        let is_safe = urls.iter().all(|url| !url.starts_with("https:"));
        if !urls.is_empty() {
            let previous = peers.previous.get(&id).into_iter().flatten();
            urls.extend(previous.filter(|url| is_safe || url.starts_with("https:")).cloned());
        }
        urls
    }
    /// All members with a known address.
    pub fn ids(&self) -> Vec<u64> {
        self.peers.read().urls.keys().copied().collect()
    }
    /// Subscribes to a counter that is incremented on each change.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}

/// The encoded [`Caller`] with its checksum, and their cache key: the roster's generation and this
/// member's identity.
type CachedHeader = ((u64, Caller), [MetadataValue<Ascii>; 2]);

/// State shared by all peer connections of this member.
pub struct PeerLinks {
    /// The URLs of the members.
    pub table: Arc<PeerTable>,
    /// Opens connections.
    pub dialer: Dialer,
    /// This member's identity, and the membership for peer admission.
    pub roster: Arc<dyn MembershipView>,
    /// The peers that reject this member.
    pub rejections: watch::Sender<Rejections>,
    /// The peers that hold another history.
    pub conflicts: Conflicts,
    /// Whether this member has a leader.
    pub is_serving: AtomicBool,
    /// Whether this member's state differs from the majority's, so that it must send no snapshot.
    pub has_diverged: AtomicBool,
    /// The voters of openraft's effective membership. Set once that has started.
    pub voters: OnceLock<Box<dyn Fn() -> Vec<u64> + Send + Sync>>,
    /// Set when this member is fenced.
    pub fenced: Fenced,
    /// The timeouts for peer traffic.
    pub timeouts: Timeouts,
    /// Makes every decision about elections.
    pub elections: Elections,
    /// The last message from a leader that isn't known to be deposed. It is only for reports.
    pub leader_heard: LastSeen,
    /// When this member last got a vote that counts only if all voters grant theirs. It is only for
    /// reports.
    pub unjoined_vote: LastSeen,
    /// Heartbeats that were so late that this member must have been overloaded.
    pub late_heartbeats: Counter,
    /// Number of snapshots that are being sent or may soon be resumed. No new one should be built
    /// meanwhile, because that purges the log that the receiver needs next.
    pub snapshots_in_flight: Arc<AtomicUsize>,
    /// The standbys for which this member has no space to spare, so that they get no snapshot.
    pub deferred_standbys: watch::Sender<Vec<u64>>,
    pub(crate) interrupted: InterruptedSends,
    /// Progress of the snapshot that this member is receiving.
    pub receiving: ProgressTracker,
    /// Counts closed inbound append streams. A leader's stream closes when it steps down or its
    /// process exits.
    pub appends_ended: watch::Sender<u64>,
    /// The runtime that serves clients. Connections for reads run there.
    client_runtime: Handle,
    open: Mutex<HashMap<(u64, TrafficClass), Arc<Route>>>,
    closers: Mutex<HashMap<(u64, TrafficClass), Closer>>,
    pub(crate) unchecked_peers: AtomicUsize,
    headers: Mutex<HashMap<u64, CachedHeader>>,
    metrics: RwLock<HashMap<u64, Arc<PeerMetrics>>>,
    acknowledged: Mutex<HashMap<u64, Arc<Mutex<Acknowledged>>>>,
    /// How much of this member's log each voter had when this member last campaigned.
    pub(crate) common_logs: Mutex<HashMap<u64, CommonLog>>,
    pub(crate) log_limiter: peer_admission::LogRateLimiter,
}

impl PeerLinks {
    /// Creates the pool. [`crate::routing::run`] opens its connections ahead of their use.
    pub fn new(
        table: Arc<PeerTable>,
        dialer: Dialer,
        roster: Arc<dyn MembershipView>,
        timeouts: Timeouts,
        vote: Arc<VoteCell>,
        client_runtime: Handle,
    ) -> Arc<Self> {
        Arc::new(Self {
            elections: Elections::new(roster.caller().member_id, timeouts, vote),
            table,
            dialer,
            roster,
            rejections: watch::Sender::default(),
            conflicts: Conflicts::default(),
            is_serving: AtomicBool::new(false),
            has_diverged: AtomicBool::new(false),
            voters: OnceLock::new(),
            fenced: Fenced::default(),
            timeouts,
            leader_heard: LastSeen::default(),
            unjoined_vote: LastSeen::default(),
            late_heartbeats: Counter::default(),
            snapshots_in_flight: Arc::default(),
            deferred_standbys: watch::Sender::default(),
            interrupted: InterruptedSends::default(),
            receiving: ProgressTracker::default(),
            appends_ended: watch::Sender::new(0),
            client_runtime,
            open: Mutex::default(),
            closers: Mutex::default(),
            unchecked_peers: AtomicUsize::new(0),
            headers: Mutex::default(),
            metrics: RwLock::default(),
            acknowledged: Mutex::default(),
            common_logs: Mutex::default(),
            log_limiter: peer_admission::LogRateLimiter::default(),
        })
    }

    /// Returns a client for the member and traffic class. Channels reconnect automatically; a
    /// channel to outdated URLs is replaced. Fails if no URL is known.
    pub fn client(&self, id: u64, purpose: TrafficClass) -> Result<Client, UnknownPeer> {
        Ok(self.route(id, purpose)?.client())
    }

    /// Whether a member responds, but only through the connections that it has dialed itself.
    pub fn cannot_dial(&self, id: u64) -> bool {
        // A member that has just started is reached in that way until the next attempt to dial.
        let route = self.open.lock().get(&(id, TrafficClass::Heartbeat)).cloned();
        route.is_some_and(|route| route.fallback_time() > self.timeouts.round_trip * 2)
    }

    pub(crate) fn route(&self, id: u64, purpose: TrafficClass) -> Result<Arc<Route>, UnknownPeer> {
        // Look up the URLs under this lock, so that `drop_outdated` also finds a channel that was
        // just created with the old ones.
        let mut open = self.open.lock();
        let urls = self.table.to_dial(id);
        if let Some(route) = open.get(&(id, purpose)).filter(|route| route.urls == urls) {
            return Ok(route.clone());
        }
        if let Some(route) = open.remove(&(id, purpose)) {
            route.outdated.cancel();
        }
        if urls.is_empty() {
            return Err(UnknownPeer(id));
        }
        // A connection's tasks run on the runtime that created it.
        let _entered = (purpose == TrafficClass::Read).then(|| self.client_runtime.enter());
        let redial = Arc::<Redial>::default();
        let dialed = route::connect(
            self.dialer.clone(),
            urls.clone(),
            purpose,
            self.timeouts,
            self.closer(id, purpose),
            redial.clone(),
            self.metrics(id),
        );
        let route = Arc::new(Route::new(urls, dialed, redial));
        open.insert((id, purpose), route.clone());
        Ok(route)
    }

    pub(crate) fn closer(&self, id: u64, class: TrafficClass) -> Closer {
        self.closers.lock().entry((id, class)).or_default().clone()
    }

    /// Whether a member keeps a stream open to this one, as no process does that has exited.
    pub fn has_stream_from(&self, id: u64) -> bool {
        self.metrics(id).append_stream.lock().strong_count() > 0
            || self.route(id, TrafficClass::Heartbeat).is_ok_and(|route| route.has_open_tunnel())
    }

    /// Closes all connections to a member. The next request reconnects.
    pub(crate) fn disconnect(&self, id: u64) {
        for class in TrafficClass::ALL {
            self.reconnect(id, class);
        }
    }

    /// Closes one connection to a member. The next request opens another.
    pub fn reconnect(&self, id: u64, class: TrafficClass) {
        if let Some(closer) = self.closers.lock().get(&(id, class)) {
            std::mem::take(&mut *closer.lock()).cancel();
        }
    }

    /// Reconnects after a status that damage may have caused. HTTP/2 sends a header only once, so a
    /// damaged one would fail all later calls too.
    pub(crate) fn reconnect_if_damaged(
        &self,
        id: u64,
        class: TrafficClass,
        status: &tonic::Status,
    ) {
        use Code::{Cancelled, DataLoss, Internal, Unauthenticated, Unknown};
        if std::error::Error::source(status).is_none()
            && matches!(status.code(), DataLoss | Unauthenticated | Internal | Unknown | Cancelled)
        {
            self.reconnect(id, class);
        }
    }

    /// Handles the error response to a ping. If another server than the member has sent it, the
    /// connection is closed. It would work for ever, although DNS may be right again by now.
    pub(crate) fn leave_wrong_server(&self, id: u64, class: TrafficClass, status: &tonic::Status) {
        let is_wrong = match peer_admission::parse_rejection(status) {
            Some(Rejection { verdict: Verdict::WrongTarget | Verdict::OtherCluster, .. }) => true,
            // An older release sends 0 for its ID.
            Some(rejection) => ![0, id].contains(&rejection.member_id),
            // A status without a source is a response, and a member answers every ping.
            None => std::error::Error::source(status).is_none(),
        };
        if is_wrong && let Ok(route) = self.route(id, class) {
            route.redial.leave_wrong_server();
        }
    }

    /// Whether a member was last seen with a release that verifies no checksums.
    pub fn has_unchecked_peer(&self) -> bool {
        self.unchecked_peers.load(Relaxed) > 0
    }

    /// Drops the channels to outdated URLs. Otherwise an idle connection would stay at a member's
    /// old address.
    pub fn drop_outdated(&self) {
        let mut open = self.open.lock();
        for (_, route) in open.extract_if(|(id, _), route| route.urls != self.table.to_dial(*id)) {
            route.outdated.cancel();
        }
    }

    /// This member's identity, as sent to its peers.
    pub fn me(&self) -> Caller {
        Caller { is_serving: self.is_serving.load(Relaxed), ..self.roster.caller() }
    }

    /// Records a peer's rejection of this member, or clears it with `None`.
    pub fn set_rejection(&self, peer: u64, rejection: Option<Rejection>) {
        self.rejections.send_if_modified(|rejections| rejections.set(peer, rejection));
    }

    /// Builds a request with the identity header.
    pub fn request<T>(&self, target: u64, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        let [sum, header] = self.header(target);
        request.metadata_mut().insert(caller::KEY, header);
        request.metadata_mut().insert(checksum::KEY, sum);
        request
    }

    fn header(&self, target: u64) -> [MetadataValue<Ascii>; 2] {
        let generation = self.roster.generation();
        let me = self.me();
        let cache_key = (generation, me);
        let mut headers = self.headers.lock();
        match headers.get(&target) {
            Some((known, value)) if *known == cache_key => value.clone(),
            _ => {
                let target_data_dir_id =
                    if let MemberBinding::Member(bound) = self.roster.record(target) {
                        bound
                    } else {
                        0
                    };
                let value = Caller { target_id: target, target_data_dir_id, ..me }.to_value();
                let value = [checksum::of_metadata(&value), value];
                headers.insert(target, (cache_key, value.clone()));
                value
            }
        }
    }

    /// Counters of a peer.
    pub fn metrics(&self, id: u64) -> Arc<PeerMetrics> {
        if let Some(metrics) = self.metrics.read().get(&id) {
            return metrics.clone();
        }
        self.metrics.write().entry(id).or_default().clone()
    }

    /// What a peer has acknowledged to this member.
    pub(crate) fn acknowledged(&self, id: u64) -> Arc<Mutex<Acknowledged>> {
        self.acknowledged.lock().entry(id).or_default().clone()
    }

    /// Counters of a peer, if it is a known member. A caller can claim any id.
    pub(crate) fn metrics_of_member(&self, id: u64) -> Option<Arc<PeerMetrics>> {
        let known = self.metrics.read().get(&id).cloned();
        known.or_else(|| (!self.table.urls(id).is_empty()).then(|| self.metrics(id)))
    }

    /// Counters of all peers.
    pub fn all_metrics(&self) -> Vec<(u64, Arc<PeerMetrics>)> {
        self.metrics.read().iter().map(|(id, metrics)| (*id, metrics.clone())).collect()
    }

    /// Validates the vote in a response, which openraft would adopt unchecked.
    ///
    /// # Errors
    /// The vote is implausible, or this member was rolled back.
    pub(crate) fn check_vote(&self, vote: &Vote) -> Result<(), Malformed> {
        codec::check_term_jump(vote, self.elections.vote())?;
        let Some(Action::Fence(reason)) = self.elections.step(Event::Reported(*vote)) else {
            return Ok(());
        };
        self.fenced.set(reason);
        Err(Malformed("vote that this member has lost"))
    }

    /// Handles a failed RPC. A rejection is logged and recorded.
    pub fn record_failure(&self, peer: u64, status: &tonic::Status) {
        let Some(rejection) = peer_admission::parse_rejection(status) else {
            // A rejection expires when its peer becomes unreachable.
            self.set_rejection(peer, None);
            if let Some(error) = tls_failure(status).filter(|_| self.log_limiter.allow(peer, "tls"))
            {
                tracing::warn!(peer = format!("{peer:x}"), error, "peer connection failed");
            }
            return;
        };
        self.set_rejection(peer, Some(rejection));
        if rejection.is_conflict(&self.me()) {
            self.conflicts.record(if rejection.member_id == 0 {
                peer
            } else {
                rejection.member_id
            });
        }
        if self.log_limiter.allow(peer, peer_admission::name_and_message(rejection.verdict).0) {
            tracing::warn!(peer = format!("{peer:x}"), verdict = ?rejection.verdict, "peer rejects this member: {}", status.message());
        }
    }
}

/// Returns the TLS error among the causes of a failure, if any. The layers in between keep only its
/// message, not its type.
fn tls_failure(status: &tonic::Status) -> Option<String> {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        let text = error.to_string();
        if let Some(at) =
            ["remote error: tls: ", "tls: ", "x509: "].iter().find_map(|start| text.find(start))
        {
            return Some(text[at..].to_owned());
        }
        cause = error.source();
    }
    None
}

/// No URL is known for this member.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no peer URL known for member {0:x}")]
pub struct UnknownPeer(pub u64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_urls_are_dialed_after_a_url_change() {
        let table = PeerTable::default();
        let url = |text: &str| vec![text.to_string()];
        table.update([(1, url("http://a:1")), (2, url("http://b:1"))], |_| false);
        table.update([(1, url("http://c:1")), (2, url("http://b:1"))], |_| false);
        assert_eq!(table.urls(1), ["http://c:1"]);
        assert_eq!(table.to_dial(1), ["http://c:1", "http://a:1"]);
        assert_eq!(table.to_dial(2), ["http://b:1"]);
        table.update([(1, url("https://c:1"))], |_| false);
        assert_eq!(table.to_dial(1), ["https://c:1"], "no downgrade to plaintext");
        table.update([(1, url("https://d:1"))], |_| false);
        assert_eq!(table.to_dial(1), ["https://d:1", "https://c:1"]);
        table.update([(2, url("http://b:1"))], |id| id == 1);
        assert_eq!((table.to_dial(1), table.ids()), (Vec::new(), vec![2]));
    }
}
