//! Non-blocking TCP sockets, and the edge-triggered `epoll` and `eventfd` that tokio needs. Each
//! has a real descriptor that only reserves its number. The coordinator carries the data.

use crate::{SysResult, name_server};
use libc::{EAGAIN, EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP};
use rusd_sim::protocol::{Host, Names, Nanos, Output, SocketCall, SocketEvent, SocketId, address};
use std::collections::{BTreeMap, VecDeque};
use std::ffi::c_int;
use std::io::Read;
use std::net::SocketAddrV4;

/// How many bytes may be sent that the other end hasn't read.
const WINDOW_BYTES: usize = 1 << 20;
/// The reader reports its progress in steps of this size.
const WINDOW_UPDATE_BYTES: usize = WINDOW_BYTES / 8;
/// Larger writes are split, so that their data arrives in pieces.
const SEGMENT_BYTES_MAX: usize = 32 << 10;

#[derive(Clone, Copy)]
enum Descriptor {
    Epoll(usize),
    EventFd,
    /// A socket that neither listens nor is connected, and the address that it is bound to.
    Unconnected(Option<SocketAddrV4>),
    Listener(u16),
    Stream(SocketId),
    /// A UDP socket, and the name server that it is connected to.
    Datagram(Option<SocketAddrV4>),
}

struct Stream {
    /// `None` until it is accepted.
    fd: Option<c_int>,
    local_port: u16,
    peer: SocketAddrV4,
    received: VecDeque<u8>,
    unreported_bytes: usize,
    /// How much may be sent; 0 until it is connected.
    window_bytes: usize,
    has_eof: bool,
    error: Option<c_int>,
}

impl Stream {
    fn new(fd: Option<c_int>, local_port: u16, peer: SocketAddrV4, window_bytes: usize) -> Self {
        let (received, unreported_bytes, has_eof, error) = (VecDeque::new(), 0, false, None);
        Self { fd, local_port, peer, received, unreported_bytes, window_bytes, has_eof, error }
    }

    fn readiness(&self) -> c_int {
        let when = |condition: bool, events: c_int| if condition { events } else { 0 };
        when(!self.received.is_empty(), EPOLLIN)
            | when(self.window_bytes > 0, EPOLLOUT)
            | when(self.has_eof, EPOLLIN | EPOLLRDHUP)
            | when(self.error.is_some(), EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLHUP | EPOLLERR)
    }
}

pub struct Sockets {
    host: Host,
    next_id: SocketId,
    descriptors: BTreeMap<c_int, Descriptor>,
    streams: BTreeMap<SocketId, Stream>,
    pub names: Names,
    /// The response that each UDP socket has received.
    datagrams: BTreeMap<c_int, Vec<u8>>,
    /// The descriptor and the accept queue of each listening port.
    listeners: BTreeMap<u16, (c_int, VecDeque<SocketId>)>,
    /// The `epoll` instance and the token of each registered descriptor.
    registrations: BTreeMap<c_int, (usize, u64)>,
    /// For each `epoll` instance, the descriptors with a new event.
    pending: Vec<Vec<c_int>>,
    /// Effects for the kernel to carry out: messages, and `epoll` instances to wake.
    pub outputs: Vec<Output>,
    pub notified: Vec<usize>,
}

impl Sockets {
    pub fn new(host: Host, process_number: u32) -> Self {
        Self {
            host,
            next_id: u64::from(process_number) << 32,
            descriptors: BTreeMap::new(),
            streams: BTreeMap::new(),
            names: Names::default(),
            datagrams: BTreeMap::new(),
            listeners: BTreeMap::new(),
            registrations: BTreeMap::new(),
            pending: Vec::new(),
            outputs: Vec::new(),
            notified: Vec::new(),
        }
    }

    pub fn owns(&self, fd: c_int) -> bool {
        self.descriptors.contains_key(&fd)
    }

    fn open(&mut self, descriptor: Descriptor) -> SysResult {
        // SAFETY: the call takes no pointers.
        let fd = unsafe { real!(libc::SYS_eventfd2, 0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) }?;
        self.descriptors.insert(fd as c_int, descriptor);
        Ok(fd)
    }

    pub fn open_socket(&mut self) -> SysResult {
        self.open(Descriptor::Unconnected(None))
    }

    pub fn open_datagram(&mut self) -> SysResult {
        self.open(Descriptor::Datagram(None))
    }

    pub fn open_eventfd(&mut self) -> SysResult {
        self.open(Descriptor::EventFd)
    }

    pub fn open_epoll(&mut self) -> SysResult {
        self.pending.push(Vec::new());
        self.open(Descriptor::Epoll(self.pending.len() - 1))
    }

    pub fn duplicate(&mut self, fd: c_int, copy: c_int) {
        match self.descriptors.get(&fd) {
            None => {}
            Some(&Descriptor::Epoll(epoll)) => {
                self.descriptors.insert(copy, Descriptor::Epoll(epoll));
            }
            Some(_) => panic!("duplicating a socket isn't simulated"),
        }
    }

    pub fn close(&mut self, fd: c_int) {
        self.unregister(fd);
        self.datagrams.remove(&fd);
        match self.descriptors.remove(&fd) {
            Some(Descriptor::Stream(id)) => self.close_stream(id),
            Some(Descriptor::Listener(port)) => {
                self.outputs.push(Output::Unlisten(port));
                let (_, queue) = self.listeners.remove(&port).unwrap_or_default();
                queue.into_iter().for_each(|id| self.close_stream(id));
            }
            _ => {}
        }
    }

    fn close_stream(&mut self, id: SocketId) {
        self.streams.remove(&id);
        self.outputs.push(Output::Socket(id, SocketCall::Close));
    }

    pub fn bind(&mut self, fd: c_int, address: SocketAddrV4) -> SysResult {
        if let Some(Descriptor::Datagram(_)) = self.descriptors.get(&fd) {
            return Ok(0);
        }
        if self.listeners.contains_key(&address.port()) {
            return Err(libc::EADDRINUSE);
        }
        self.descriptors.insert(fd, Descriptor::Unconnected(Some(address)));
        Ok(0)
    }

    pub fn listen(&mut self, fd: c_int) -> SysResult {
        let Some(&Descriptor::Unconnected(Some(address))) = self.descriptors.get(&fd) else {
            return Err(libc::EINVAL);
        };
        let port = address.port();
        self.descriptors.insert(fd, Descriptor::Listener(port));
        self.listeners.insert(port, (fd, VecDeque::new()));
        self.outputs.push(Output::Listen(port));
        Ok(0)
    }

    pub fn accept(&mut self, fd: c_int) -> SysResult<(usize, SocketAddrV4)> {
        let listener = self.listeners.values_mut().find(|(listener, _)| *listener == fd);
        let id = listener.ok_or(libc::EINVAL)?.1.pop_front().ok_or(EAGAIN)?;
        let accepted = self.open(Descriptor::Stream(id))?;
        let stream = self.streams.get_mut(&id).expect("a queued stream exists");
        stream.fd = Some(accepted as c_int);
        Ok((accepted, stream.peer))
    }

    pub fn connect(&mut self, fd: c_int, to: SocketAddrV4) -> SysResult {
        if let Some(Descriptor::Datagram(server)) = self.descriptors.get_mut(&fd) {
            *server = Some(to);
            return Ok(0);
        }
        self.next_id += 2;
        let id = self.next_id;
        let bound = match self.descriptors.insert(fd, Descriptor::Stream(id)) {
            Some(Descriptor::Unconnected(bound)) => bound.map(|address| address.ip().octets()[3]),
            _ => None,
        };
        self.streams.insert(id, Stream::new(Some(fd), 0x8000 | (id >> 1) as u16, to, 0));
        self.outputs.push(Output::Socket(id, SocketCall::Connect(bound, to)));
        Err(libc::EINPROGRESS)
    }

    fn stream(&mut self, fd: c_int) -> SysResult<(SocketId, &mut Stream)> {
        let Some(&Descriptor::Stream(id)) = self.descriptors.get(&fd) else {
            return Err(libc::ENOTCONN);
        };
        Ok((id, self.streams.get_mut(&id).expect("an open stream exists")))
    }

    pub fn local_address(&mut self, fd: c_int) -> SysResult<SocketAddrV4> {
        let port = match self.descriptors.get(&fd) {
            Some(&Descriptor::Unconnected(bound)) => bound.map_or(0, |address| address.port()),
            Some(&Descriptor::Listener(port)) => port,
            _ => self.stream(fd)?.1.local_port,
        };
        Ok(SocketAddrV4::new(address(self.host), port))
    }

    pub fn peer_address(&mut self, fd: c_int) -> SysResult<SocketAddrV4> {
        Ok(self.stream(fd)?.1.peer)
    }

    pub fn error(&mut self, fd: c_int) -> c_int {
        self.stream(fd).ok().and_then(|(_, stream)| stream.error).unwrap_or(0)
    }

    pub fn set_user_timeout(&mut self, fd: c_int, timeout: Nanos) -> SysResult {
        self.call(fd, SocketCall::UserTimeout(timeout))
    }

    pub fn set_keepalive(&mut self, fd: c_int, idle: Nanos) -> SysResult {
        self.call(fd, SocketCall::Keepalive(idle))
    }

    pub fn shut_down(&mut self, fd: c_int) -> SysResult {
        self.call(fd, SocketCall::Send(SocketEvent::Eof))
    }

    fn call(&mut self, fd: c_int, call: SocketCall) -> SysResult {
        let (id, _) = self.stream(fd)?;
        self.outputs.push(Output::Socket(id, call));
        Ok(0)
    }

    pub fn read(&mut self, fd: c_int, buffer: &mut [u8]) -> SysResult {
        if let Some(Descriptor::Datagram(_)) = self.descriptors.get(&fd) {
            let datagram = self.datagrams.remove(&fd).ok_or(EAGAIN)?;
            return datagram.as_slice().read(buffer).map_err(|_| libc::EINVAL);
        }
        let (_, stream) = self.stream(fd)?;
        if stream.received.is_empty() {
            return if stream.has_eof { Ok(0) } else { Err(stream.error.unwrap_or(EAGAIN)) };
        }
        // A short read tells tokio that nothing is left.
        let count = buffer.len().min(stream.received.len());
        stream.received.read_exact(&mut buffer[..count]).expect("that much is there");
        stream.unreported_bytes += count;
        if stream.unreported_bytes >= WINDOW_UPDATE_BYTES {
            let update = SocketEvent::Window(std::mem::take(&mut stream.unreported_bytes));
            self.call(fd, SocketCall::Send(update))?;
        }
        Ok(count)
    }

    pub fn write(&mut self, fd: c_int, bytes: &[u8]) -> SysResult {
        if let Some(Descriptor::EventFd) = self.descriptors.get(&fd) {
            self.notify(fd);
            return Ok(bytes.len());
        }
        if let Some(&Descriptor::Datagram(server)) = self.descriptors.get(&fd) {
            let response = name_server::respond(&self.names, server.ok_or(libc::ENOTCONN)?, bytes);
            self.datagrams.extend(response.map(|response| (fd, response)));
            self.notify(fd);
            return Ok(bytes.len());
        }
        let (_, stream) = self.stream(fd)?;
        if let Some(error) = stream.error {
            return Err(error);
        }
        if stream.window_bytes == 0 {
            return Err(EAGAIN);
        }
        let count = bytes.len().min(stream.window_bytes);
        stream.window_bytes -= count;
        for segment in bytes[..count].chunks(SEGMENT_BYTES_MAX) {
            self.call(fd, SocketCall::Send(SocketEvent::Data(segment.to_vec())))?;
        }
        Ok(count)
    }

    /// Queues a connection that has arrived on a port.
    pub fn arrive(&mut self, port: u16, id: SocketId, from: SocketAddrV4) {
        let Some((fd, queue)) = self.listeners.get_mut(&port) else { return self.close_stream(id) };
        queue.push_back(id);
        let fd = *fd;
        self.streams.insert(id, Stream::new(None, port, from, WINDOW_BYTES));
        self.notify(fd);
    }

    pub fn deliver(&mut self, id: SocketId, event: SocketEvent) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        match event {
            SocketEvent::Connected => stream.window_bytes = WINDOW_BYTES,
            SocketEvent::Data(bytes) => stream.received.extend(bytes),
            SocketEvent::Window(bytes) => stream.window_bytes += bytes,
            SocketEvent::Eof => stream.has_eof = true,
            SocketEvent::Error(errno) => stream.error = Some(errno),
        }
        if let Some(fd) = stream.fd {
            self.notify(fd);
        }
    }

    /// The index of the `epoll` instance behind a descriptor.
    pub fn epoll(&self, fd: c_int) -> SysResult {
        match self.descriptors.get(&fd) {
            Some(&Descriptor::Epoll(epoll)) => Ok(epoll),
            _ => Err(libc::EBADF),
        }
    }

    pub fn register(&mut self, epoll: usize, fd: c_int, token: u64) {
        self.registrations.insert(fd, (epoll, token));
        self.notify(fd);
    }

    pub fn unregister(&mut self, fd: c_int) {
        if let Some((epoll, _)) = self.registrations.remove(&fd) {
            self.pending[epoll].retain(|pending| *pending != fd);
        }
    }

    /// Reports all real descriptors as readable. A signal handler may have written to one.
    pub fn notify_real_descriptors(&mut self) {
        let real: Vec<_> =
            self.registrations.keys().copied().filter(|fd| !self.owns(*fd)).collect();
        real.into_iter().for_each(|fd| self.notify(fd));
    }

    fn notify(&mut self, fd: c_int) {
        if let Some(&(epoll, _)) = self.registrations.get(&fd)
            && self.readiness(fd) != 0
            && !self.pending[epoll].contains(&fd)
        {
            self.pending[epoll].push(fd);
            self.notified.push(epoll);
        }
    }

    fn readiness(&self, fd: c_int) -> c_int {
        match self.descriptors.get(&fd) {
            Some(Descriptor::Stream(id)) => self.streams[id].readiness(),
            Some(Descriptor::Listener(port)) if self.listeners[port].1.is_empty() => 0,
            Some(Descriptor::Datagram(_)) if self.datagrams.contains_key(&fd) => EPOLLIN | EPOLLOUT,
            Some(Descriptor::Datagram(_)) => EPOLLOUT,
            _ => EPOLLIN,
        }
    }

    /// Takes the new events of an `epoll` instance, and returns their number.
    pub fn poll(&mut self, epoll: usize, events: &mut [libc::epoll_event]) -> usize {
        let count = events.len().min(self.pending[epoll].len());
        for (event, fd) in events.iter_mut().zip(&self.pending[epoll]) {
            let (readiness, token) = (self.readiness(*fd) as u32, self.registrations[fd].1);
            *event = libc::epoll_event { events: readiness, u64: token };
        }
        self.pending[epoll].drain(..count);
        count
    }
}
