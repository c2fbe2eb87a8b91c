//! Sockets and `epoll`. Only IPv4 exists, with TCP and queries to name servers, so nothing
//! can reach a real network.

use super::to_int;
use crate::scheduler::Wait;
use crate::sockets::Sockets;
use crate::{SysResult, kernel, threads};
use libc::{epoll_event, sockaddr_in, socklen_t};
use rusd_sim::protocol::{MICROSECOND, MILLISECOND, NEVER, Nanos, SECOND};
use std::ffi::{c_int, c_uint};
use std::net::SocketAddrV4;

/// The least time that an `epoll_wait` without events takes, so that polling lets time pass.
const POLL_TIME: Nanos = 2 * MICROSECOND;

fn sockets<T>(work: impl FnOnce(&mut Sockets) -> T) -> T {
    kernel::with(|kernel| kernel.on_sockets(work))
}

unsafe fn read_address(address: *const sockaddr_in) -> SocketAddrV4 {
    let address = unsafe { address.read_unaligned() };
    SocketAddrV4::new(u32::from_be(address.sin_addr.s_addr).into(), u16::from_be(address.sin_port))
}

pub(super) unsafe fn write_address(
    address: SocketAddrV4,
    to: *mut sockaddr_in,
    bytes: *mut socklen_t,
) {
    if !to.is_null() {
        let address = sockaddr_in {
            sin_family: libc::AF_INET as _,
            sin_port: address.port().to_be(),
            sin_addr: libc::in_addr { s_addr: address.ip().to_bits().to_be() },
            sin_zero: [0; 8],
        };
        unsafe {
            to.write_unaligned(address);
            *bytes = size_of::<sockaddr_in>() as socklen_t;
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn socket(domain: c_int, kind: c_int, _: c_int) -> c_int {
    let kind = kind & !(libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK);
    to_int(match (domain, kind) {
        (libc::AF_INET, libc::SOCK_STREAM) => sockets(Sockets::open_socket),
        (libc::AF_INET, libc::SOCK_DGRAM) => sockets(Sockets::open_datagram),
        _ => Err(libc::EAFNOSUPPORT),
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn bind(fd: c_int, address: *const sockaddr_in, _: socklen_t) -> c_int {
    to_int(sockets(|sockets| sockets.bind(fd, unsafe { read_address(address) })))
}

#[unsafe(no_mangle)]
extern "C" fn listen(fd: c_int, _: c_int) -> c_int {
    to_int(sockets(|sockets| sockets.listen(fd)))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, address: *const sockaddr_in, _: socklen_t) -> c_int {
    to_int(sockets(|sockets| sockets.connect(fd, unsafe { read_address(address) })))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept4(
    fd: c_int,
    from: *mut sockaddr_in,
    bytes: *mut socklen_t,
    _: c_int,
) -> c_int {
    to_int(sockets(|sockets| sockets.accept(fd)).map(|(accepted, address)| {
        unsafe { write_address(address, from, bytes) };
        accepted
    }))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(fd: c_int, to: *mut sockaddr_in, bytes: *mut socklen_t) -> c_int {
    let address = sockets(|sockets| sockets.local_address(fd));
    to_int(address.map(|address| unsafe { write_address(address, to, bytes) }).map(|()| 0))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getpeername(fd: c_int, to: *mut sockaddr_in, bytes: *mut socklen_t) -> c_int {
    let address = sockets(|sockets| sockets.peer_address(fd));
    to_int(address.map(|address| unsafe { write_address(address, to, bytes) }).map(|()| 0))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    value: *mut c_int,
    _: *mut socklen_t,
) -> c_int {
    if (level, name) != (libc::SOL_SOCKET, libc::SO_ERROR) {
        return to_int(Err(libc::ENOPROTOOPT));
    }
    unsafe { *value = sockets(|sockets| sockets.error(fd)) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn setsockopt(
    fd: c_int,
    level: c_int,
    name: c_int,
    value: *const c_uint,
    _: socklen_t,
) -> c_int {
    let number = || Nanos::from(unsafe { *value });
    match (level, name) {
        (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => {
            to_int(sockets(|sockets| sockets.set_user_timeout(fd, number() * MILLISECOND)))
        }
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE) => {
            to_int(sockets(|sockets| sockets.set_keepalive(fd, number() * SECOND)))
        }
        _ => 0,
    }
}

#[unsafe(no_mangle)]
extern "C" fn shutdown(fd: c_int, how: c_int) -> c_int {
    if how == libc::SHUT_RD { 0 } else { to_int(sockets(|sockets| sockets.shut_down(fd))) }
}

#[unsafe(no_mangle)]
extern "C" fn eventfd(_: c_uint, _: c_int) -> c_int {
    to_int(sockets(Sockets::open_eventfd))
}

#[unsafe(no_mangle)]
extern "C" fn epoll_create1(_: c_int) -> c_int {
    to_int(sockets(Sockets::open_epoll))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_ctl(
    epoll: c_int,
    op: c_int,
    fd: c_int,
    event: *mut epoll_event,
) -> c_int {
    to_int(sockets(|sockets| {
        let epoll = sockets.epoll(epoll)?;
        sockets.unregister(fd);
        if op != libc::EPOLL_CTL_DEL {
            sockets.register(epoll, fd, unsafe { *event }.u64);
        }
        Ok(0)
    }))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut epoll_event,
    count: c_int,
    timeout_millis: c_int,
) -> c_int {
    let events = unsafe { std::slice::from_raw_parts_mut(events, count as usize) };
    to_int(wait(epoll, events, Nanos::try_from(timeout_millis).ok()))
}

fn wait(fd: c_int, events: &mut [epoll_event], timeout_millis: Option<u64>) -> SysResult {
    let epoll = sockets(|sockets| sockets.epoll(fd))?;
    let deadline = timeout_millis.map_or(NEVER, |millis| {
        kernel::with(|kernel| kernel.deadline((millis * MILLISECOND).max(POLL_TIME)))
    });
    loop {
        let count = sockets(|sockets| sockets.poll(epoll, events));
        if count > 0 || !threads::block(Wait::Epoll(epoll), deadline) {
            return Ok(count);
        }
    }
}
