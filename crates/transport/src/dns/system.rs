//! The C library's resolver. glibc's can load modules for LDAP, mDNS or containers, and macOS has
//! name servers for each domain. musl's has nothing to add, so it is never asked.

use dns_lookup::{AddrInfoHints, SockType, getaddrinfo};
use std::net::{IpAddr, SocketAddr};

/// Whether this build asks the C library for names.
pub const IS_USED: bool = !cfg!(target_env = "musl");

/// Parses an IP address, which may have a zone, as in `fe80::1%eth0`. Never makes a query.
pub fn parse_address(text: &str) -> Option<SocketAddr> {
    match text.parse::<IpAddr>() {
        Ok(address) => Some((address, 0).into()),
        Err(_) if text.contains('%') => ask(text, libc::AI_NUMERICHOST).pop(),
        Err(_) => None,
    }
}

/// The addresses of a host. Blocks.
pub fn addresses(host: &str) -> Vec<SocketAddr> {
    if IS_USED { ask(host, 0) } else { Vec::new() }
}

/// The name of an address. Blocks.
pub fn name(address: IpAddr) -> Option<String> {
    if IS_USED { dns_lookup::lookup_addr(&address).ok() } else { None }
}

fn ask(host: &str, flags: i32) -> Vec<SocketAddr> {
    let hints = AddrInfoHints { flags, socktype: SockType::Stream.into(), ..Default::default() };
    // An entry is an error only if its address is neither IPv4 nor IPv6.
    let entries = getaddrinfo(Some(host), None, Some(hints)).into_iter().flatten().flatten();
    entries.map(|entry| entry.sockaddr).collect()
}
