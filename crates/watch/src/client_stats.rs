//! Per-client statistics: which clients cause the most load and which read their watch events late.
//! They feed metrics, the log and `rusd top`, and contain no values or secrets. `slow.rs` keeps
//! recent slow requests, `rejections.rs` counts requests that exceeded a limit, and `samples.rs`
//! samples all requests.
//!
//! A client is a host and a user. Its counters are looked up once per connection, so a request
//! costs only an addition. The number of clients and names is unbounded, so both the table and the
//! top lists are capped to bound memory and metric cardinality. Unlisted clients are summed into
//! one series.

mod rejections;
mod samples;
mod slow;

pub use rejections::{LimitExceeded, RejectionCounts, kind_name};
pub use samples::{RequestGroup, RequestSamples};
pub use slow::{SlowCall, SlowCalls};

use http::HeaderValue;
use parking_lot::{Mutex, RwLock};
use rusd_storage::measure::Counter;
use rusd_transport::Address;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, OnceLock};

/// Label for the sum of all clients without their own series.
pub const OTHER: &str = "other";
/// Maximum number of clients with their own series, per counter.
pub const MAX_LISTED: usize = 20;
/// Maximum number of clients tracked individually.
const MAX_TRACKED: usize = 1000;
/// User names are truncated to this length, since a certificate issuer can choose any name.
const MAX_USER_CHARS: usize = 64;

/// The counters kept per client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCounter {
    /// Requests that may write.
    Writes,
    /// Bytes in those requests.
    WrittenBytes,
    /// Watch events delayed because the client read slowly.
    LateEvents,
    /// Requests of all kinds, and streams.
    Calls,
    /// Bytes of responses and events.
    SentBytes,
    /// Requests rejected by a limit.
    Refused,
}

const COUNTER_COUNT: usize = 6;

/// A host and a user.
#[derive(Debug, Default)]
pub struct Client {
    /// Its address without the port.
    pub host: String,
    /// Empty if unauthenticated.
    pub user: String,
    /// A sample of its requests.
    pub samples: RequestSamples,
    counters: [Counter; COUNTER_COUNT],
}

impl Client {
    /// Increments a counter.
    pub fn add(&self, counter: ClientCounter, delta: u64) {
        self.counters[counter as usize].add(delta);
    }

    /// Reads a counter.
    pub fn counter(&self, counter: ClientCounter) -> u64 {
        self.counters[counter as usize].get()
    }
}

/// One connection of a client.
#[derive(Debug)]
pub struct ClientConn {
    /// Its address with the port.
    pub remote: Arc<str>,
    /// Its address without the port; empty for a Unix socket.
    pub address: Arc<str>,
    stats: Arc<ClientStats>,
    /// The client as identified when the connection was opened.
    first: Arc<Client>,
    /// The client as identified by a later authentication.
    user: OnceLock<Arc<Client>>,
    /// The most recent auth token, and this connection attributed to its user.
    by_token: RwLock<Option<(HeaderValue, Arc<ClientConn>)>>,
}

impl ClientConn {
    /// The client that this connection's requests are attributed to.
    pub fn client(&self) -> &Arc<Client> {
        self.user.get().unwrap_or(&self.first)
    }

    /// Records a slow request.
    pub fn record_slow(&self, call: SlowCall) {
        self.stats.slow.add(call);
    }

    /// Returns this connection attributed to the user of a request's auth token. Tokens may have
    /// been issued on other connections or members, and several users may share a connection.
    /// `user` is called only when the token changes.
    pub fn with_token(
        self: &Arc<Self>,
        token: &HeaderValue,
        user: impl FnOnce() -> Option<String>,
    ) -> Arc<Self> {
        if let Some((_, known)) = self.by_token.read().as_ref().filter(|(shown, _)| shown == token)
        {
            return known.clone();
        }
        // Copy the token so that it doesn't pin the connection's buffer, and mark it sensitive so
        // that it is never logged.
        let (Some(user), Ok(mut token)) = (user(), HeaderValue::from_bytes(token.as_bytes()))
        else {
            return self.clone();
        };
        token.set_sensitive(true);
        let named = self.stats.connection(
            self.remote.clone(),
            self.address.clone(),
            &self.first.host,
            &user,
        );
        *self.by_token.write() = Some((token, named.clone()));
        named
    }

    /// Records an authentication on this connection. Only the first counts, and a certificate's
    /// user takes precedence.
    pub fn logged_in(&self, user: &str) {
        if self.client().user.is_empty() && !user.is_empty() {
            let _ = self.user.set(self.stats.client(&self.first.host, user));
        }
    }
}

/// Statistics of all clients that this process has seen, up to a cap.
#[derive(Debug, Default)]
pub struct ClientStats {
    table: Mutex<ClientTable>,
    /// Recent slow requests.
    pub slow: SlowCalls,
    /// Rejections per limit.
    pub refusals: RejectionCounts,
}

#[derive(Debug, Default)]
struct ClientTable {
    known: HashMap<(String, String), TrackedClient>,
    /// Shared by all clients that don't fit in the table.
    overflow: Arc<Client>,
    /// Counts that clients accumulated while unlisted.
    unlisted: [u64; COUNTER_COUNT],
}

#[derive(Debug)]
struct TrackedClient {
    client: Arc<Client>,
    shares: [CounterRank; COUNTER_COUNT],
}

/// A client's ranking state for one counter.
#[derive(Clone, Copy, Debug, Default)]
struct CounterRank {
    /// The counter's value at the last ranking.
    seen: u64,
    /// Exponentially decayed sum of its increments.
    weight: u64,
    is_listed: bool,
}

impl ClientStats {
    /// Registers a connection from `remote`, with the user named by its certificate.
    pub fn connected(
        self: &Arc<Self>,
        address: Address,
        remote: Arc<str>,
        user: &str,
    ) -> Arc<ClientConn> {
        let (host, address) = match address {
            Address::Tcp(address) => {
                let host = address.ip().to_canonical().to_string();
                (host.clone(), host.into())
            }
            Address::Unix => (remote.to_string(), Arc::default()),
        };
        self.connection(remote, address, &host, user)
    }

    fn connection(
        self: &Arc<Self>,
        remote: Arc<str>,
        address: Arc<str>,
        host: &str,
        user: &str,
    ) -> Arc<ClientConn> {
        let first = self.client(host, user);
        Arc::new(ClientConn {
            remote,
            address,
            stats: self.clone(),
            first,
            user: OnceLock::new(),
            by_token: RwLock::default(),
        })
    }

    fn client(&self, host: &str, user: &str) -> Arc<Client> {
        let (host, user) = (host.to_owned(), user.chars().take(MAX_USER_CHARS).collect::<String>());
        let mut table = self.table.lock();
        let key = (host.clone(), user.clone());
        if let Some(known) = table.known.get(&key) {
            return known.client.clone();
        }
        if table.known.len() >= MAX_TRACKED {
            table.evict_idle();
        }
        if table.known.len() >= MAX_TRACKED {
            return table.overflow.clone();
        }
        let client = Arc::new(Client { host, user, ..Client::default() });
        table
            .known
            .insert(key, TrackedClient { client: client.clone(), shares: Default::default() });
        client
    }

    /// Returns all tracked clients, plus one without a host for the overflow.
    pub fn all(&self) -> Vec<Arc<Client>> {
        let table = self.table.lock();
        table
            .known
            .values()
            .map(|known| known.client.clone())
            .chain([table.overflow.clone()])
            .collect()
    }

    /// Returns the top clients by a counter, and the sum of all others. Every returned value is
    /// monotonic.
    pub fn top_clients(&self, counter: ClientCounter) -> (Vec<(Arc<Client>, u64)>, u64) {
        self.ranked(counter, |client| (client.host.clone(), client.user.clone()))
    }

    /// The same per host, with users merged; one client represents each host. Use only one of the
    /// two methods on a table, since both store which clients they listed.
    pub fn top_hosts(&self, counter: ClientCounter) -> (Vec<(Arc<Client>, u64)>, u64) {
        self.ranked(counter, |client| client.host.clone())
    }

    /// Ranks clients, merging those with the same `name`.
    fn ranked<N: Eq + Hash>(
        &self,
        counter: ClientCounter,
        name: impl Fn(&Client) -> N,
    ) -> (Vec<(Arc<Client>, u64)>, u64) {
        let (mut table, at) = (self.table.lock(), counter as usize);
        let ClientTable { known, overflow, unlisted } = &mut *table;
        let mut groups: HashMap<N, Group<'_>> = HashMap::new();
        for known in known.values_mut() {
            let (now, share) = (known.client.counters[at].get(), &mut known.shares[at]);
            let delta = now - share.seen;
            (share.seen, share.weight) = (now, (share.weight / 2).saturating_add(delta));
            if now > 0 {
                let group = groups.entry(name(&known.client)).or_default();
                (group.now, group.delta) = (group.now + now, group.delta + delta);
                group.weight = group.weight.saturating_add(share.weight);
                group.is_listed |= share.is_listed;
                group.clients.push(known);
            }
        }
        let mut ranked: Vec<_> = groups.into_values().collect();
        ranked.sort_by_key(|group| Reverse(group.rank()));
        let mut rows = Vec::new();
        for (place, mut group) in ranked.into_iter().enumerate() {
            let is_listed = place < MAX_LISTED;
            group.clients.iter_mut().for_each(|known| known.shares[at].is_listed = is_listed);
            match group.clients.first() {
                Some(known) if is_listed => rows.push((known.client.clone(), group.now)),
                _ => unlisted[at] += group.delta,
            }
        }
        (rows, unlisted[at] + overflow.counters[at].get())
    }
}

/// Clients that are listed as one row.
#[derive(Default)]
struct Group<'a> {
    clients: Vec<&'a mut TrackedClient>,
    /// Their total, and its increase since the last ranking.
    now: u64,
    delta: u64,
    weight: u64,
    is_listed: bool,
}

impl Group<'_> {
    /// Hysteresis: a listed client stays until another does much more, so that series don't flap.
    fn rank(&self) -> (u64, bool, u64) {
        (self.weight.saturating_mul(if self.is_listed { 2 } else { 1 }), self.is_listed, self.now)
    }
}

impl ClientTable {
    /// Evicts clients that have no connection and aren't listed.
    fn evict_idle(&mut self) {
        let unlisted = &mut self.unlisted;
        self.known.retain(|_, known| {
            let stays = Arc::strong_count(&known.client) > 1
                || known.shares.iter().any(|share| share.is_listed);
            if !stays {
                let counters = known
                    .client
                    .counters
                    .iter()
                    .zip(&known.shares)
                    .map(|(counter, share)| counter.get() - share.seen);
                unlisted.iter_mut().zip(counters).for_each(|(unlisted, delta)| *unlisted += delta);
            }
            stays
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connected(stats: &Arc<ClientStats>, host: u32, user: &str) -> Arc<ClientConn> {
        let address = std::net::SocketAddr::from((std::net::Ipv4Addr::from(host), 7));
        stats.connected(Address::Tcp(address), address.to_string().into(), user)
    }

    /// The listed clients for a counter, by host and user, and the sum of the others.
    fn listed(stats: &ClientStats, counter: ClientCounter) -> (Vec<(String, String, u64)>, u64) {
        let (rows, others) = stats.top_clients(counter);
        (
            rows.into_iter()
                .map(|(client, count)| (client.host.clone(), client.user.clone(), count))
                .collect(),
            others,
        )
    }

    #[test]
    fn connections_of_a_host_and_user_count_together() {
        let stats = Arc::new(ClientStats::default());
        let (first, second) = (connected(&stats, 1, ""), connected(&stats, 1, ""));
        first.client().add(ClientCounter::Writes, 2);
        second.client().add(ClientCounter::Writes, 3);
        let row = |user: &str, count: u64| ("0.0.0.1".to_owned(), user.to_owned(), count);
        assert_eq!(listed(&stats, ClientCounter::Writes), (vec![row("", 5)], 0));
        second.logged_in("ann");
        second.logged_in("bob");
        second.client().add(ClientCounter::Writes, 7);
        let mut both = listed(&stats, ClientCounter::Writes).0;
        both.sort();
        assert_eq!(both, [row("", 5), row("ann", 7)]);
        let named = connected(&stats, 1, "certificate");
        named.logged_in("ann");
        assert_eq!(named.client().user, "certificate");
        assert_eq!(listed(&stats, ClientCounter::LateEvents), (Vec::new(), 0));
    }

    #[test]
    fn a_call_counts_for_the_user_of_its_token() {
        let shared = connected(&Arc::default(), 1, "");
        shared.logged_in("ann");
        let user = |token, user: Option<&str>| {
            shared
                .with_token(&HeaderValue::from_static(token), || user.map(str::to_owned))
                .client()
                .user
                .clone()
        };
        assert_eq!(
            [user("b", Some("bob")), user("b", None), user("c", Some("cat")), user("bad", None)],
            ["bob", "bob", "cat", "ann"]
        );
    }

    #[test]
    fn users_of_a_host_are_merged_when_names_are_hidden() {
        let stats = Arc::new(ClientStats::default());
        for (host, user, count) in [(1, "ann", 2), (1, "bob", 3), (2, "ann", 7)] {
            connected(&stats, host, user).client().add(ClientCounter::Writes, count);
        }
        let (rows, others) = stats.top_hosts(ClientCounter::Writes);
        let rows: Vec<_> =
            rows.iter().map(|(client, count)| (client.host.as_str(), *count)).collect();
        assert_eq!((rows, others), (vec![("0.0.0.2", 7), ("0.0.0.1", 5)], 0));
    }

    #[test]
    fn recent_top_writers_are_listed_and_counters_are_monotonic() {
        let stats = Arc::new(ClientStats::default());
        let clients: Vec<_> =
            (0..2 * MAX_LISTED as u32).map(|host| connected(&stats, host, "")).collect();
        let (mut seen, mut others) = (HashMap::new(), 0);
        for round in 0..8 {
            // First one half of the clients is busy, then the other.
            let busy = if round < 3 { &clients[..MAX_LISTED] } else { &clients[MAX_LISTED..] };
            busy.iter().for_each(|connection| connection.client().add(ClientCounter::Writes, 100));
            clients.iter().for_each(|connection| connection.client().add(ClientCounter::Writes, 1));
            let (rows, overflow) = listed(&stats, ClientCounter::Writes);
            assert_eq!(rows.len(), MAX_LISTED);
            assert!(overflow >= others);
            others = overflow;
            for (host, _, count) in rows {
                assert!(seen.insert(host, count).is_none_or(|before| before <= count));
            }
        }
        let last: Vec<String> =
            listed(&stats, ClientCounter::Writes).0.into_iter().map(|(host, ..)| host).collect();
        assert!(
            clients[MAX_LISTED..].iter().all(|connection| last.contains(&connection.client().host)),
            "{last:?}"
        );
    }

    #[test]
    fn the_table_is_bounded() {
        let stats = Arc::new(ClientStats::default());
        for host in 0..2 * MAX_TRACKED as u32 {
            connected(&stats, host, "").client().add(ClientCounter::WrittenBytes, 1);
        }
        let (rows, others) = listed(&stats, ClientCounter::WrittenBytes);
        assert_eq!(rows.len() as u64 + others, 2 * MAX_TRACKED as u64);
        let all: Vec<_> = (0..2 * MAX_TRACKED as u32)
            .map(|host| connected(&stats, host, &"x".repeat(10_000)))
            .collect();
        assert!(stats.table.lock().known.len() <= MAX_TRACKED);
        assert!(all.iter().all(|connection| connection.client().user.len() <= MAX_USER_CHARS));
    }
}
