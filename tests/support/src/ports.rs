//! Port allocation without races between test processes.
//!
//! The ports lie below the kernel's ephemeral range, so no outgoing connection takes one by chance.
//! A TCP port is reserved by binding the UDP port with the same number. The servers never use UDP,
//! and the kernel frees the port however the test exits.

use std::net::{TcpListener, UdpSocket};
use std::sync::Mutex;

const FIRST: u16 = 12_000;
const LAST: u16 = 31_999;

struct Reserved {
    next: u16,
    tokens: Vec<UdpSocket>,
}

static RESERVED: Mutex<Option<Reserved>> = Mutex::new(None);

/// A free TCP port, reserved until this process ends.
pub fn free() -> u16 {
    let mut reserved = RESERVED.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let start = FIRST
        + u16::try_from(std::process::id() * 53 % u32::from(LAST - FIRST))
            .expect("it is below LAST");
    let reserved = reserved.get_or_insert_with(|| Reserved { next: start, tokens: Vec::new() });
    for _ in FIRST..=LAST {
        let port = reserved.next;
        reserved.next = if port == LAST { FIRST } else { port + 1 };
        let Ok(token) = UdpSocket::bind(("127.0.0.1", port)) else { continue };
        // The port must be free on all addresses, because a server may listen on 0.0.0.0.
        if TcpListener::bind(("0.0.0.0", port)).is_ok() {
            reserved.tokens.push(token);
            return port;
        }
    }
    panic!("no port is free between {FIRST} and {LAST}");
}
