//! DNS: lookups of host names, and of SRV and PTR records.
//!
//! A name must resolve as it does for etcd, whose releases use Go's resolver. The C libraries
//! differ from that and from each other. musl, for example, gives up at the first search domain
//! that fails. So this is a stub resolver with Go's rules, and with Go's wording for errors.
//!
//! | module | purpose |
//! |---|---|
//! | `sources` | where a host name is looked up, and in which order |
//! | `hosts_file`, `config` | `/etc/hosts` and `/etc/resolv.conf`, which each lookup reads anew |
//! | `query`, `message` | the search list, the name servers and the wire format |
//! | `system` | the C library's resolver, for names that only it can know |
//! | `lookups` | lookups that outlive their callers |

mod config;
mod hosts_file;
pub(crate) mod lookups;
mod message;
mod query;
mod sources;
mod system;

use crate::DialError;
use config::ResolvConf;
use lookups::{Lookups, Reply};
use message::Record;
use simple_dns::TYPE;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
pub(crate) use system::name as system_name;

/// A lookup that takes this long is reported. A name server that works needs milliseconds.
const SLOW_LOOKUP: Duration = Duration::from_millis(900);

/// The lookups of host names. They belong to the process, as the resolver's settings do.
static HOST_LOOKUPS: Lookups<String, Vec<SocketAddr>, LookupError> = Lookups::new();

/// A server of a service, as an SRV record names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The host, fully qualified, with a trailing dot.
    pub host: String,
    /// The port.
    pub port: u16,
    /// Servers with a lower number are to be used first.
    pub priority: u16,
    /// How much of the load this server should get among those with the same priority.
    pub weight: u16,
}

/// A failed lookup.
#[derive(Clone, Debug, thiserror::Error)]
#[error("lookup {name}{}: {failure}", server.map_or(String::new(), |at| format!(" on {at}")))]
pub struct LookupError {
    name: String,
    /// The name server that was asked last, if any was.
    server: Option<SocketAddr>,
    failure: Failure,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Failure {
    #[error("no such host")]
    NoSuchHost,
    #[error("server misbehaving")]
    Misbehaving,
    #[error("i/o timeout")]
    Timeout,
    #[error("{0}")]
    Io(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(rusd_sys::os_error_text(&error))
    }
}

impl LookupError {
    fn new(name: &str, failure: impl Into<Failure>) -> Self {
        Self { name: name.into(), server: None, failure: failure.into() }
    }
}

impl From<LookupError> for io::Error {
    fn from(error: LookupError) -> Self {
        let is_temporary = error.failure != Failure::NoSuchHost;
        Self::other(DialError::Lookup { text: error.to_string(), is_temporary })
    }
}

/// Returns the servers in the records `_SERVICE._tcp.DOMAIN`, those with the lowest priority first.
///
/// # Errors
/// There is no such record, or no DNS server responds.
pub async fn servers(service: &str, domain: &str) -> Result<Vec<Server>, LookupError> {
    let name = format!("_{service}._tcp.{domain}");
    let records = search(&name, TYPE::SRV).await?;
    let mut found: Vec<Server> = records.into_iter().filter_map(Record::server).collect();
    found.sort_by_key(|server| server.priority);
    Ok(found)
}

async fn search(name: &str, kind: TYPE) -> Result<Vec<Record>, LookupError> {
    let settings = tokio::task::spawn_blocking(ResolvConf::load).await;
    query::search(&settings.map_err(|_| interrupted(name))?, name, &[kind]).await
}

fn interrupted(name: &str) -> LookupError {
    LookupError::new(name, io::Error::from(io::ErrorKind::Interrupted))
}

/// Returns the addresses of a host, the preferred one first. The lookup goes on if the caller gives
/// up, so that the next call gets its result.
///
/// # Errors
/// The host has no address, or no name server responds.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok(with_port(shared_lookup(host).await?, port))
}

/// Like [`resolve`], for callers that cannot await. It blocks for as long as the lookup takes.
///
/// # Errors
/// The host has no address, or no name server responds.
pub fn resolve_blocking(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Some(address) = system::parse_address(host) {
        return Ok(with_port(vec![address], port));
    }
    // The lookup runs a runtime, which a thread of another runtime may not do.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || lookup(host))?;
        let found = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok(with_port(found, port))
    })
}

fn with_port(mut addresses: Vec<SocketAddr>, port: u16) -> Vec<SocketAddr> {
    addresses.iter_mut().for_each(|address| address.set_port(port));
    addresses
}

async fn shared_lookup(host: &str) -> Result<Vec<SocketAddr>, LookupError> {
    if let Some(address) = system::parse_address(host) {
        return Ok(vec![address]);
    }
    let start = |reply: Reply<_, _>| {
        let host = host.to_owned();
        tokio::task::spawn_blocking(move || reply.send(lookup(&host)));
    };
    HOST_LOOKUPS.get(host.to_owned(), start).await.ok_or_else(|| interrupted(host))?
}

/// Blocks until it has at least one address, or an error.
fn lookup(host: &str) -> Result<Vec<SocketAddr>, LookupError> {
    let began = Instant::now();
    let found = sources::lookup(host);
    if began.elapsed() >= SLOW_LOOKUP {
        tracing::warn!(host, took = ?began.elapsed(), "slow DNS lookup; check the name servers");
    }
    found
}

/// Describes the lookup of this host, if one has been running for long.
pub(crate) fn slow_lookup(host: &str) -> Option<String> {
    let waited = HOST_LOOKUPS.running_for(&host.to_owned()).filter(|it| *it >= SLOW_LOOKUP)?;
    Some(format!(
        "the DNS lookup of {host} has not returned after {waited:.0?}; check the name servers"
    ))
}

/// Reverse lookup in `/etc/hosts`, then in DNS. Returns all names; the system resolver returns one.
pub async fn names(address: IpAddr) -> Vec<String> {
    let in_file = tokio::task::spawn_blocking(move || hosts_file::names(address)).await;
    if let Some(known) = in_file.ok().filter(|known| !known.is_empty()) {
        return known;
    }
    let found = search(&reverse_name(address), TYPE::PTR).await;
    let servers = found.into_iter().flatten().filter_map(Record::server);
    servers.map(|server| server.host.trim_end_matches('.').to_owned()).collect()
}

/// The name of an address's PTR records, such as `1.0.0.10.in-addr.arpa.` for 10.0.0.1.
fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let parts = address.octets().into_iter().rev().map(|byte| format!("{byte}."));
            parts.collect::<String>() + "in-addr.arpa."
        }
        IpAddr::V6(address) => {
            let digits = |byte: u8| format!("{:x}.{:x}.", byte & 15, byte >> 4);
            address.octets().into_iter().rev().map(digits).collect::<String>() + "ip6.arpa."
        }
    }
}

/// Returns the addresses of a host.
///
/// # Errors
/// It has none.
pub async fn addresses(host: &str) -> Result<Vec<IpAddr>, LookupError> {
    Ok(shared_lookup(host).await?.iter().map(SocketAddr::ip).collect())
}

/// Returns a host's first IPv4 address, or else its first address, as Go does where it needs one.
///
/// # Errors
/// The host has no address.
pub async fn address(host: &str, port: u16) -> Result<SocketAddr, LookupError> {
    Ok(single(&with_port(shared_lookup(host).await?, port)))
}

/// Like [`address`], for callers that cannot await.
///
/// # Errors
/// The host has no address.
pub fn address_blocking(host: &str, port: u16) -> io::Result<SocketAddr> {
    Ok(single(&resolve_blocking(host, port)?))
}

fn single(all: &[SocketAddr]) -> SocketAddr {
    let chosen = all.iter().find(|address| address.is_ipv4()).or(all.first());
    *chosen.expect("a lookup that succeeds has an address")
}

/// Reads a file of settings. A missing file counts as empty, and a comment may have any encoding.
fn read_settings(path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn addresses_and_localhost_need_no_name_server() {
        let literal = SocketAddr::from(([127, 0, 0, 1], 5));
        assert_eq!(address("127.0.0.1", 5).await.expect("an address"), literal);
        assert!(address("localhost", 5).await.expect("an address").ip().is_loopback());
        assert!(address_blocking("localhost", 5).expect("an address").ip().is_loopback());
        assert!(addresses("").await.is_err());
    }

    #[test]
    fn a_reverse_name_lists_the_address_backwards() {
        assert_eq!(reverse_name([10, 0, 0, 1].into()), "1.0.0.10.in-addr.arpa.");
        let expected = format!("2.1.{}ip6.arpa.", "0.".repeat(30));
        assert_eq!(reverse_name("::12".parse().expect("an address")), expected);
    }
}
