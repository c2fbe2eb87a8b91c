//! Channels to peers. They dial only the advertised peer URLs, which are looked up anew at
//! each (re)connect.

use crate::codec::{self, Malformed};
use crate::common_log::CommonLog;
use crate::contact::Contact;
use crate::disconnect::Closable;
use crate::membership::{Acknowledged, Expulsion, Record, Rejection, Rejections};
use crate::roster::{self, Expelled};
use crate::timeouts::{BACKLOG, Timeouts};
use crate::traffic::Outward;
use crate::transfer::Interrupted;
use crate::{Caller, PeerMetrics, RECEIVE_LIMIT_BYTES, Roster, caller, pb};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, RwLock};
use pb::raft_internal_client::RaftInternalClient;
use rusd_storage::headway::Headway;
use rusd_storage::measure::Counter;
use rusd_storage::raft::VoteCell;
use rusd_storage::raft::types::Vote;
use rusd_transport::limits::{ANSWER_HEADER_BYTES_MAX, CONNECTION_WINDOW_BYTES, ERRORS_MAX, PEER_STREAM_WINDOW_BYTES};
use rusd_transport::{Cork, Dialer};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Endpoint, Uri};

/// A client of one peer.
pub type Client = RaftInternalClient<Outward>;

/// Traffic that must not wait for other traffic has a TCP connection of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// Appends.
    Append,
    /// Heartbeats, pings and votes.
    Heartbeat,
    /// Read indexes, confirmations of leadership and keep-alives. Clients wait for them, so they
    /// are made where clients are served.
    Read,
    /// Snapshots.
    Snapshot,
    /// Forwarded proposals.
    Forward,
}

#[derive(Clone, Debug, Default)]
struct Peers {
    urls: HashMap<u64, Vec<String>>,
    /// The URLs that members had before they were given other ones. An operator changes the URLs
    /// first and moves the member then, so it may still be at the old ones. A call names the member
    /// it is for, so anybody else who answers there refuses it.
    before: HashMap<u64, Vec<String>>,
}

/// The URLs of all members. All connections share it, and a change ends the
/// connections it concerns.
#[derive(Debug)]
pub struct PeerTable {
    peers: RwLock<Peers>,
    changed: watch::Sender<u64>,
}

impl Default for PeerTable {
    fn default() -> Self {
        Self { peers: RwLock::default(), changed: watch::Sender::new(0) }
    }
}

impl PeerTable {
    /// Takes over the URLs of `members` and forgets the removed members. All others stay, because a
    /// member may be spoken to before its entry is applied here.
    pub fn update(&self, members: impl IntoIterator<Item = (u64, Vec<String>)>, is_removed: impl Fn(u64) -> bool) {
        let mut peers = self.peers.write();
        let mut urls = peers.urls.clone();
        urls.retain(|id, _| !is_removed(*id));
        for (id, new) in members {
            let old = urls.insert(id, new.clone());
            if let Some(old) = old.filter(|old| *old != new) {
                peers.before.insert(id, old);
            }
        }
        if peers.urls != urls {
            peers.before.retain(|id, _| urls.contains_key(id));
            peers.urls = urls;
            drop(peers);
            self.changed.send_modify(|generation| *generation += 1);
        }
    }
    /// Adds the URLs that the membership names, unless this member is known already.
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
    /// Returns the URLs that a connection tries: the current ones first, then those from before
    /// the last change.
    pub fn to_dial(&self, id: u64) -> Vec<String> {
        let peers = self.peers.read();
        let mut urls = peers.urls.get(&id).cloned().unwrap_or_default();
        // An attacker who can break a TLS connection must not be able to turn it into a plain one.
        let is_safe = urls.iter().all(|url| !url.starts_with("https:"));
        if !urls.is_empty() {
            let before = peers.before.get(&id).into_iter().flatten();
            urls.extend(before.filter(|url| is_safe || url.starts_with("https:")).cloned());
        }
        urls
    }
    /// All members with a known address.
    pub fn ids(&self) -> Vec<u64> {
        self.peers.read().urls.keys().copied().collect()
    }
    /// Returns a counter that grows with each change.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}

/// A client, and the URLs it was made for.
type OpenClient = (Vec<String>, Client);
/// Closes the connections to a member that were made since it was last replaced.
pub(crate) type Closer = Arc<Mutex<CancellationToken>>;
/// The encoded [`Caller`], and what it was made of: the roster's generation, and this member.
type Header = ((u64, Caller), MetadataValue<Ascii>);

/// What all connections of this member share.
pub struct Links {
    /// The URLs of the members.
    pub table: Arc<PeerTable>,
    /// Makes connections.
    pub dialer: Dialer,
    /// Knows who this member is, and judges callers.
    pub roster: Arc<dyn Roster>,
    /// The peers that reject this member.
    pub rejections: watch::Sender<Rejections>,
    /// How many voters the cluster has, while this member knows a leader; else 0.
    pub serving_voters: AtomicU64,
    /// Set when this member no longer belongs to the cluster.
    pub expelled: Expelled,
    /// The timeouts between members.
    pub timeouts: Timeouts,
    /// What this member has heard of leaders and candidates.
    pub contact: Contact,
    /// The newest vote that this member has begun to save.
    vote: Arc<VoteCell>,
    /// Heartbeats that came so late that this member must have been too busy for them.
    pub late_heartbeats: Counter,
    /// How many snapshots are being sent, or may soon be continued. No new one should be made
    /// meanwhile, because that purges the log that the receiver needs next.
    pub snapshots_in_flight: Arc<AtomicUsize>,
    pub(crate) interrupted: Interrupted,
    /// How far the snapshot is that this member takes in.
    pub receiving: Headway,
    /// Counts append streams of peers that have ended. A leader's stream ends with its leadership,
    /// or with its process.
    pub appends_ended: watch::Sender<u64>,
    /// The runtime that serves clients. Connections for their reads run there.
    front: Handle,
    open: Mutex<HashMap<(u64, Purpose), OpenClient>>,
    closers: Mutex<HashMap<u64, Closer>>,
    headers: Mutex<HashMap<u64, Header>>,
    metrics: RwLock<HashMap<u64, Arc<PeerMetrics>>>,
    acknowledged: Mutex<HashMap<u64, Arc<Mutex<Acknowledged>>>>,
    /// How much of this member's log each voter had when this member last campaigned.
    pub(crate) common_logs: Mutex<HashMap<u64, CommonLog>>,
    complaints: roster::RateLimit,
}

impl Links {
    /// Creates the links. A connection is made only when it is needed.
    pub fn new(
        table: Arc<PeerTable>,
        dialer: Dialer,
        roster: Arc<dyn Roster>,
        timeouts: Timeouts,
        vote: Arc<VoteCell>,
        front: Handle,
    ) -> Arc<Self> {
        Arc::new(Self {
            table,
            dialer,
            roster,
            rejections: watch::Sender::default(),
            serving_voters: AtomicU64::new(0),
            expelled: Expelled::default(),
            timeouts,
            contact: Contact::default(),
            vote,
            late_heartbeats: Counter::default(),
            snapshots_in_flight: Arc::default(),
            interrupted: Interrupted::default(),
            receiving: Headway::default(),
            appends_ended: watch::Sender::new(0),
            front,
            open: Mutex::default(),
            closers: Mutex::default(),
            headers: Mutex::default(),
            metrics: RwLock::default(),
            acknowledged: Mutex::default(),
            common_logs: Mutex::default(),
            complaints: roster::RateLimit::default(),
        })
    }

    /// Returns a client of the member over the channel for that purpose. Channels reconnect by
    /// themselves; a channel to outdated URLs is replaced. It is an error if no URL is known.
    pub fn client(&self, id: u64, purpose: Purpose) -> Result<Client, Unknown> {
        // The URLs are looked up under this lock, so that `drop_outdated` also finds a channel that
        // was just made with the old ones.
        let mut open = self.open.lock();
        let urls = self.table.to_dial(id);
        if urls.is_empty() {
            open.remove(&(id, purpose));
            return Err(Unknown(id));
        }
        if let Some((known, client)) = open.get(&(id, purpose))
            && *known == urls
        {
            return Ok(client.clone());
        }
        // What a connection starts runs where it was made.
        let _entered = (purpose == Purpose::Read).then(|| self.front.enter());
        let closer = self.closers.lock().entry(id).or_default().clone();
        let client = connect(self.dialer.clone(), urls.clone(), purpose, self.timeouts, closer, self.metrics(id))
            .max_decoding_message_size(RECEIVE_LIMIT_BYTES)
            .max_encoding_message_size(RECEIVE_LIMIT_BYTES);
        open.insert((id, purpose), (urls, client.clone()));
        Ok(client)
    }

    /// Closes all connections to a member. The next request makes a new one.
    pub(crate) fn disconnect(&self, id: u64) {
        if let Some(closer) = self.closers.lock().get(&id) {
            std::mem::take(&mut *closer.lock()).cancel();
        }
    }

    /// Drops the channels to outdated URLs. Otherwise a connection that isn't in use would stay at
    /// a member's old address.
    pub fn drop_outdated(&self) {
        self.open.lock().retain(|(id, _), (urls, _)| *urls == self.table.to_dial(*id));
    }

    /// What this member says of itself to its peers.
    pub fn me(&self) -> Caller {
        Caller { serving_voters: self.serving_voters.load(Relaxed), ..self.roster.caller() }
    }

    /// Stores that a peer rejects this member, or with `None` that it doesn't any more.
    pub fn set_rejection(&self, peer: u64, rejection: Option<Rejection>) {
        self.rejections.send_if_modified(|rejections| rejections.set(peer, rejection));
    }

    /// Makes a request that says who calls.
    pub fn request<T>(&self, target: u64, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert(caller::KEY, self.header(target));
        request
    }

    fn header(&self, target: u64) -> MetadataValue<Ascii> {
        let generation = self.roster.generation();
        let me = self.me();
        let made_of = (generation, me);
        let mut headers = self.headers.lock();
        match headers.get(&target) {
            Some((known, value)) if *known == made_of => value.clone(),
            _ => {
                let target_data_dir_id = if let Record::Member(bound) = self.roster.record(target) { bound } else { 0 };
                let value = Caller { target_id: target, target_data_dir_id, ..me }.to_value();
                headers.insert(target, (made_of, value.clone()));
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

    /// Counters of a peer, if there is such a member. Anybody may claim any id.
    pub(crate) fn metrics_of_member(&self, id: u64) -> Option<Arc<PeerMetrics>> {
        let known = self.metrics.read().get(&id).cloned();
        known.or_else(|| (!self.table.urls(id).is_empty()).then(|| self.metrics(id)))
    }

    /// Counters of all peers.
    pub fn all_metrics(&self) -> Vec<(u64, Arc<PeerMetrics>)> {
        self.metrics.read().iter().map(|(id, metrics)| (*id, metrics.clone())).collect()
    }

    /// Looks at the vote in an answer, which openraft would take up as it is. A member saves a vote
    /// before it asks for others, so nobody can know of a later term in which this one was a
    /// candidate, or led. If somebody does, this member has forgotten it, and would lead that term
    /// again without an election.
    ///
    /// # Errors
    /// The vote can't be true, or this member was set back.
    pub(crate) fn look_at(&self, vote: &Vote) -> Result<(), Malformed> {
        let own = self.vote.get();
        codec::near(vote, own)?;
        let (term, me) = (vote.leader_id.term, self.roster.caller().member_id);
        // Who holds no vote at all has just begun.
        let Some(own) = own.filter(|own| vote.leader_id.voted_for == me && *own < *vote) else { return Ok(()) };
        let known = if own.leader_id.term < term { "was a candidate" } else { "was elected" };
        self.expelled.set(Expulsion::SetBack(format!("others know that it {known} in term {term}, and it doesn't")));
        Err(Malformed("a vote that this member has forgotten"))
    }

    /// Looks at a failed call. A refusal is logged and kept.
    pub fn note_failure(&self, peer: u64, status: &tonic::Status) {
        let Some(word) = roster::refused(status) else {
            // Who can't be asked any more can't stand by a word either.
            self.set_rejection(peer, None);
            if let Some(error) = tls_failure(status).filter(|_| self.complaints.allow(peer, "tls")) {
                tracing::warn!(peer = format!("{peer:x}"), error, "a connection to a peer failed");
            }
            return;
        };
        self.set_rejection(peer, Some(word));
        if self.complaints.allow(peer, roster::texts(word.verdict).0) {
            tracing::warn!(peer = format!("{peer:x}"), verdict = ?word.verdict, "peer refuses this member: {}", status.message());
        }
    }
}

/// Returns what TLS says among the causes of a failure, if it does. The layers in between keep only
/// its text, not its type.
fn tls_failure(status: &tonic::Status) -> Option<String> {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        let text = error.to_string();
        if let Some(at) = ["remote error: tls: ", "tls: ", "x509: "].iter().find_map(|start| text.find(start)) {
            return Some(text[at..].to_owned());
        }
        cause = error.source();
    }
    None
}

/// No URL is known for this member.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no peer URL known for member {0:x}")]
pub struct Unknown(pub u64);

/// Returns a client that connects when it is first used. At every (re)connect it tries the member's
/// URLs one after the other.
pub(crate) fn connect(
    dialer: Dialer,
    urls: Vec<String>,
    purpose: Purpose,
    timeouts: Timeouts,
    closer: Closer,
    metrics: Arc<PeerMetrics>,
) -> Client {
    let ping_timeout = match purpose {
        Purpose::Heartbeat | Purpose::Read => timeouts.stall,
        Purpose::Append | Purpose::Snapshot | Purpose::Forward => timeouts.stall.max(BACKLOG),
    };
    let endpoint = Endpoint::from_static("http://peer")
        .tcp_nodelay(true)
        .initial_stream_window_size(PEER_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(ANSWER_HEADER_BYTES_MAX)
        .http2_max_local_error_reset_streams(ERRORS_MAX)
        .http2_keep_alive_interval(timeouts.round_trip)
        .keep_alive_timeout(ping_timeout)
        .keep_alive_while_idle(true)
        // This limit is for all URLs together.
        .connect_timeout(timeouts.stall.saturating_mul(u32::try_from(urls.len()).unwrap_or(u32::MAX)));
    let (dialer, urls): (_, Arc<[String]>) = (dialer.with_patience(timeouts.round_trip), urls.into());
    let connector = tower::service_fn(move |_: Uri| {
        let (dialer, urls, closer) = (dialer.clone(), urls.clone(), closer.clone());
        async move {
            let stream = dialer.dial(&urls).await?;
            stream.fail_when_stalled(timeouts.stall);
            let close = closer.lock().clone();
            Ok::<_, std::io::Error>(TokioIo::new(Cork::new(Closable::new(stream, close))))
        }
    });
    Client::new(Outward::new(endpoint.connect_with_connector_lazy(connector), metrics))
}

/// A client of a port where nobody listens.
#[cfg(test)]
pub(crate) fn to_nobody() -> Client {
    connect(Dialer::default(), vec!["http://127.0.0.1:1".into()], Purpose::Heartbeat, Timeouts::default(), Arc::default(), Arc::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_moves_is_looked_for_where_it_was() {
        let table = PeerTable::default();
        let url = |text: &str| vec![text.to_string()];
        table.update([(1, url("http://a:1")), (2, url("http://b:1"))], |_| false);
        table.update([(1, url("http://c:1")), (2, url("http://b:1"))], |_| false);
        assert_eq!(table.urls(1), ["http://c:1"]);
        assert_eq!(table.to_dial(1), ["http://c:1", "http://a:1"]);
        assert_eq!(table.to_dial(2), ["http://b:1"]);
        table.update([(1, url("https://c:1"))], |_| false);
        assert_eq!(table.to_dial(1), ["https://c:1"], "never back to a plain connection");
        table.update([(1, url("https://d:1"))], |_| false);
        assert_eq!(table.to_dial(1), ["https://d:1", "https://c:1"]);
        table.update([(2, url("http://b:1"))], |id| id == 1);
        assert_eq!((table.to_dial(1), table.ids()), (Vec::new(), vec![2]));
    }
}
