//! The system resolver, which earlier releases use. It knows what the name servers know.

use super::net::write_address;
use crate::{kernel, threads};
use libc::{addrinfo, sockaddr_in};
use rusd_sim::protocol::{NAME_SERVERS, Nanos, SECOND, address};
use std::ffi::{CStr, c_char, c_int};
use std::net::{Ipv4Addr, SocketAddrV4};

/// How long a silent name server is waited for.
const QUERY_TIMEOUT: Nanos = 5 * SECOND;

/// Blocks for as long as the name servers take. The error is that of `getaddrinfo`.
fn resolve(name: &str) -> Result<Vec<Ipv4Addr>, c_int> {
    if let Ok(literal) = name.parse() {
        return Ok(vec![literal]);
    }
    // The answer is as old as the question, so a slow one may be stale when it arrives.
    let names = kernel::with(|kernel| kernel.sockets.names.clone());
    threads::sleep(QUERY_TIMEOUT * names.silent_servers as Nanos);
    if names.silent_servers == NAME_SERVERS.len() {
        return Err(libc::EAI_AGAIN);
    }
    let hosts = names.records.get(name).ok_or(libc::EAI_NONAME)?;
    Ok(hosts.iter().copied().map(address).collect())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    name: *const c_char,
    service: *const c_char,
    _hints: *const addrinfo,
    found: *mut *mut addrinfo,
) -> c_int {
    let text = |text: *const c_char| {
        if text.is_null() { "".into() } else { unsafe { CStr::from_ptr(text) }.to_string_lossy() }
    };
    let addresses = match resolve(&text(name)) {
        Ok(addresses) => addresses,
        Err(error) => return error,
    };
    let port = text(service).parse().unwrap_or(0);
    let mut first = std::ptr::null_mut();
    for ip in addresses.into_iter().rev() {
        // SAFETY: both are valid as zeros, and `freeaddrinfo` frees them.
        unsafe {
            let socket = Box::into_raw(Box::new(std::mem::zeroed::<sockaddr_in>()));
            let mut entry = addrinfo {
                ai_family: libc::AF_INET,
                ai_socktype: libc::SOCK_STREAM,
                ai_addr: socket.cast(),
                ai_next: first,
                ..std::mem::zeroed()
            };
            write_address(SocketAddrV4::new(ip, port), socket, &raw mut entry.ai_addrlen);
            first = Box::into_raw(Box::new(entry));
        }
    }
    unsafe { *found = first };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn freeaddrinfo(mut next: *mut addrinfo) {
    while !next.is_null() {
        let entry = unsafe { Box::from_raw(next) };
        drop(unsafe { Box::from_raw(entry.ai_addr.cast::<sockaddr_in>()) });
        next = entry.ai_next;
    }
}
