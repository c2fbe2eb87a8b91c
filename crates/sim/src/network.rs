//! TCP between the hosts, as far as a program can observe it.
//!
//! Each end of a connection has a queue of segments that arrive in order. A segment that is lost is
//! sent again with Linux's exponential backoff, until the user timeout fails the connection. So a
//! partition is silence and never a refusal, and data may arrive long after it has healed. There is
//! no congestion control. Keepalive sends a probe only if the other end is gone.

use crate::protocol::{Host, Input, Link, MILLISECOND, NEVER, Nanos, REMOTE_HOST, SECOND};
use crate::protocol::{SocketCall, SocketEvent, SocketId, address};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddrV4;

const RETRANSMIT_DELAY_MIN: Nanos = 200 * MILLISECOND;
const RETRANSMIT_DELAY_MAX: Nanos = 120 * SECOND;
const SYN_RETRANSMIT_DELAY: Nanos = SECOND;
/// When Linux gives up if no user timeout is set.
const DEFAULT_USER_TIMEOUT: Nanos = 924 * SECOND;

enum Segment {
    Syn { port: u16 },
    Probe,
    Event(SocketEvent),
}

/// One end of a connection. It stays after it is closed, until its queue is empty.
struct End {
    host: Host,
    peer: Host,
    is_open: bool,
    /// The segments on their way, each with its earliest arrival.
    queue: VecDeque<(Nanos, Segment)>,
    user_timeout: Nanos,
    /// After how much silence it sends a probe.
    keepalive: Option<Nanos>,
    /// Since when its segments haven't been acknowledged.
    stalled_since: Option<Nanos>,
}

impl End {
    fn new(host: Host, peer: Host, is_open: bool) -> Self {
        let (queue, user_timeout) = (VecDeque::new(), DEFAULT_USER_TIMEOUT);
        Self { host, peer, is_open, queue, user_timeout, keepalive: None, stalled_since: None }
    }
}

pub struct Network {
    random: StdRng,
    links: BTreeMap<(Host, Host), Link>,
    /// Until when each link is busy with earlier segments.
    busy_until: BTreeMap<(Host, Host), Nanos>,
    listeners: BTreeSet<(Host, u16)>,
    powered_off: BTreeSet<Host>,
    ends: BTreeMap<SocketId, End>,
    /// When the first segment of each queue arrives.
    arrivals: BTreeSet<(Nanos, SocketId)>,
    /// When each end that has lost its other end sends a probe.
    probes: BTreeSet<(Nanos, SocketId)>,
    deliveries: Vec<(Host, Input)>,
}

impl Network {
    pub fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            links: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            listeners: BTreeSet::new(),
            powered_off: BTreeSet::new(),
            ends: BTreeMap::new(),
            arrivals: BTreeSet::new(),
            probes: BTreeSet::new(),
            deliveries: Vec::new(),
        }
    }

    pub fn set_link(&mut self, from: Host, to: Host, link: Link) {
        let before = self.links.insert((from, to), link);
        // The queue of a slow link can hold minutes of data. New data must not wait for all of it
        // at the old rate, or a link that has healed would stay dead.
        if before.is_some_and(|before| before.bytes_per_sec != link.bytes_per_sec) {
            self.busy_until.remove(&(from, to));
        }
    }

    pub fn set_listening(&mut self, host: Host, port: u16, is_listening: bool) {
        if is_listening {
            self.listeners.insert((host, port));
        } else {
            self.listeners.remove(&(host, port));
        }
    }

    /// When [`Self::step`] has something to do.
    pub fn next_event(&self) -> Nanos {
        first_time(&self.arrivals).min(first_time(&self.probes))
    }

    /// The inputs that have arrived for processes.
    pub fn take_deliveries(&mut self) -> Vec<(Host, Input)> {
        std::mem::take(&mut self.deliveries)
    }

    pub fn call(&mut self, now: Nanos, host: Host, id: SocketId, call: SocketCall) {
        if let SocketCall::Connect(bound, to) = call {
            let host = bound.unwrap_or(host);
            let peer = to.ip().octets()[3];
            assert_eq!(*to.ip(), address(peer), "host {host} dials outside the simulation");
            self.ends.insert(id, End::new(host, peer, true));
            return self.send(now, id, Segment::Syn { port: to.port() });
        }
        let Some(end) = self.ends.get_mut(&id).filter(|end| end.is_open) else { return };
        match call {
            SocketCall::Send(event) => self.send(now, id, Segment::Event(event)),
            SocketCall::UserTimeout(timeout) => end.user_timeout = timeout,
            SocketCall::Keepalive(idle) => end.keepalive = Some(idle),
            SocketCall::Close if matches!(end.queue.front(), Some((_, Segment::Syn { .. }))) => {
                self.remove(now, id);
            }
            SocketCall::Close => {
                end.is_open = false;
                self.send(now, id, Segment::Event(SocketEvent::Eof));
            }
            SocketCall::Connect(..) => unreachable!("handled above"),
        }
    }

    /// Closes the sockets of a process that is gone.
    pub fn close_all(&mut self, now: Nanos, host: Host) {
        self.listeners.retain(|(listener, _)| *listener != host);
        self.deliveries.retain(|(to, _)| *to != host);
        for id in self.ends_of(host) {
            self.call(now, host, id, SocketCall::Close);
        }
    }

    /// Fails all connections of a host, at both ends.
    pub fn reset_all(&mut self, now: Nanos, host: Host) {
        for id in self.ends_of(host) {
            let peer = self.ends[&id].peer;
            self.fail(now, id, libc::ECONNRESET);
            self.reject(now, id, (host, peer), libc::ECONNRESET);
        }
    }

    /// Makes a host forget its connections without a word to their other ends.
    pub fn power_off(&mut self, now: Nanos, host: Host) {
        self.powered_off.insert(host);
        self.ends_of(host).into_iter().for_each(|id| self.remove(now, id));
    }

    pub fn power_on(&mut self, host: Host) {
        self.powered_off.remove(&host);
    }

    fn ends_of(&self, host: Host) -> Vec<SocketId> {
        self.ends.iter().filter(|(_, end)| end.host == host).map(|(id, _)| *id).collect()
    }

    fn link(&self, from: Host, to: Host) -> Link {
        self.links.get(&(from, to)).copied().unwrap_or_default()
    }

    fn send(&mut self, now: Nanos, id: SocketId, mut segment: Segment) {
        let (from, to) = (self.ends[&id].host, self.ends[&id].peer);
        let link = self.link(from, to);
        let mut sent = now;
        if let Segment::Event(SocketEvent::Data(bytes)) = &mut segment {
            if link.flips_per_mille > 0
                && !bytes.is_empty()
                && self.random.random_ratio(link.flips_per_mille, 1000)
            {
                let bit = self.random.random_range(0..bytes.len() * 8);
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
            let duration = (bytes.len() as u64 * SECOND).checked_div(link.bytes_per_sec);
            let busy_until = self.busy_until.entry((from, to)).or_default();
            sent = now.max(*busy_until) + duration.unwrap_or(0);
            *busy_until = sent;
        }
        let arrival = sent + link.latency + self.random.random_range(0..=link.jitter);
        let queue = &mut self.ends.get_mut(&id).expect("read above").queue;
        if queue.is_empty() {
            self.arrivals.insert((arrival, id));
        }
        queue.push_back((arrival, segment));
    }

    /// Sends the next probe, or lets the next segment arrive or be lost.
    pub fn step(&mut self, now: Nanos) {
        if first_time(&self.probes) < first_time(&self.arrivals) {
            let (_, id) = self.probes.pop_first().expect("it has a time");
            if self.ends.get(&id).is_some_and(|end| end.is_open) {
                self.send(now, id, Segment::Probe);
            }
            return;
        }
        let Some((_, id)) = self.arrivals.pop_first() else { return };
        let (from, to) = (self.ends[&id].host, self.ends[&id].peer);
        let (forward, back) = (self.link(from, to), self.link(to, from));
        let is_lost = forward.is_cut
            || (if id & 1 == 0 { forward } else { back }).is_filtered
            || self.powered_off.contains(&to)
            || self.random.random_ratio(forward.loss_percent, 100);
        let end = self.ends.get_mut(&id).expect("read above");
        let is_syn = matches!(end.queue.front(), Some((_, Segment::Syn { .. })));
        // TCP never sends a reset again. Between members it is, in place of the reset that the
        // next retransmission would cause, because data there counts as delivered at once.
        let is_reset =
            matches!(end.queue.front(), Some((_, Segment::Event(SocketEvent::Error(_)))));
        if is_reset && forward.is_cut && to == REMOTE_HOST {
            return self.remove(now, id);
        }
        if is_lost || back.is_cut {
            let stalled = now - *end.stalled_since.get_or_insert(now);
            if stalled >= end.user_timeout {
                return self.fail(now, id, libc::ETIMEDOUT);
            }
            // Without acknowledgements, data still flows until the first retransmission.
            if is_lost || is_syn || stalled >= RETRANSMIT_DELAY_MIN {
                let first = if is_syn { SYN_RETRANSMIT_DELAY } else { RETRANSMIT_DELAY_MIN };
                let delay = (stalled + first + 2 * forward.latency).min(RETRANSMIT_DELAY_MAX);
                self.arrivals.insert((now + delay.min(end.user_timeout - stalled), id));
                return;
            }
        } else {
            end.stalled_since = None;
        }
        let (_, segment) = end.queue.pop_front().expect("an arrival has a segment");
        if let Some((arrival, _)) = end.queue.front() {
            self.arrivals.insert((now.max(*arrival), id));
        } else if !end.is_open {
            self.ends.remove(&id);
        }
        self.receive(now, id ^ 1, (to, from), segment);
    }

    fn receive(&mut self, now: Nanos, id: SocketId, (host, peer): (Host, Host), segment: Segment) {
        let is_open = self.ends.get(&id).is_some_and(|end| end.is_open);
        match segment {
            Segment::Syn { port } if self.listeners.contains(&(host, port)) => {
                self.ends.insert(id, End::new(host, peer, true));
                let from = SocketAddrV4::new(address(peer), ephemeral_port(id));
                self.deliveries.push((host, Input::Accepted { port, id, from }));
                self.send(now, id, Segment::Event(SocketEvent::Connected));
            }
            Segment::Syn { .. } => self.reject(now, id, (host, peer), libc::ECONNREFUSED),
            Segment::Event(SocketEvent::Error(errno)) => self.fail(now, id, errno),
            Segment::Event(event) if is_open => {
                self.deliveries.push((host, Input::Socket(id, event)));
            }
            Segment::Event(SocketEvent::Eof | SocketEvent::Window(_)) => {}
            Segment::Event(_) | Segment::Probe => {
                self.reject(now, id, (host, peer), libc::ECONNRESET);
            }
        }
    }

    /// Sends a reset from an end that is closed, or has never existed.
    fn reject(&mut self, now: Nanos, id: SocketId, (host, peer): (Host, Host), errno: i32) {
        self.ends.entry(id).or_insert_with(|| End::new(host, peer, false));
        self.send(now, id, Segment::Event(SocketEvent::Error(errno)));
    }

    fn fail(&mut self, now: Nanos, id: SocketId, errno: i32) {
        if let Some(end) = self.ends.get(&id).filter(|end| end.is_open) {
            self.deliveries.push((end.host, Input::Socket(id, SocketEvent::Error(errno))));
        }
        self.remove(now, id);
    }

    fn remove(&mut self, now: Nanos, id: SocketId) {
        self.ends.remove(&id);
        if let Some(idle) = self.ends.get(&(id ^ 1)).and_then(|other| other.keepalive) {
            self.probes.insert((now + idle, id ^ 1));
        }
        self.arrivals.retain(|(_, queued)| *queued != id);
    }
}

fn first_time(events: &BTreeSet<(Nanos, SocketId)>) -> Nanos {
    events.first().map_or(NEVER, |(at, _)| *at)
}

fn ephemeral_port(id: SocketId) -> u16 {
    0x8000 | (id >> 1) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: Link = Link {
        latency: MILLISECOND,
        jitter: 0,
        bytes_per_sec: 0,
        loss_percent: 0,
        flips_per_mille: 0,
        is_cut: false,
        is_filtered: false,
    };

    /// Host 1 has dialed host 2 with socket 0.
    fn dialed(is_listening: bool) -> Network {
        let mut network = Network::new(0);
        network.set_link(1, 2, LINK);
        network.set_link(2, 1, LINK);
        network.set_listening(2, 80, is_listening);
        network.call(0, 1, 0, SocketCall::Connect(None, SocketAddrV4::new(address(2), 80)));
        network
    }

    /// The events on connections until `end`, with their times in milliseconds and their hosts.
    fn events(network: &mut Network, end: Nanos) -> Vec<(u64, Host, SocketEvent)> {
        let mut events = Vec::new();
        while network.next_event() <= end {
            let now = network.next_event();
            network.step(now);
            for (host, input) in network.take_deliveries() {
                if let Input::Socket(_, event) = input {
                    events.push((now / MILLISECOND, host, event));
                }
            }
        }
        events
    }

    fn data(byte: u8) -> SocketEvent {
        SocketEvent::Data(vec![byte])
    }

    #[test]
    fn a_closed_port_refuses_but_a_host_without_power_is_silent() {
        let refused = [(2, 1, SocketEvent::Error(libc::ECONNREFUSED))];
        assert_eq!(events(&mut dialed(false), SECOND), refused);
        let mut network = dialed(false);
        network.power_off(0, 2);
        assert_eq!(events(&mut network, 60 * SECOND), []);
    }

    #[test]
    fn data_arrives_in_order_at_the_first_retransmission_after_a_partition() {
        let mut network = dialed(true);
        assert_eq!(events(&mut network, SECOND), [(2, 1, SocketEvent::Connected)]);
        network.set_link(1, 2, Link { is_cut: true, ..LINK });
        network.call(SECOND, 1, 0, SocketCall::Send(data(1)));
        network.call(SECOND, 1, 0, SocketCall::Send(data(2)));
        assert_eq!(events(&mut network, 2 * SECOND), []);
        network.set_link(1, 2, LINK);
        assert_eq!(events(&mut network, 9 * SECOND), [(2415, 2, data(1)), (2415, 2, data(2))]);
    }

    #[test]
    fn a_user_timeout_fails_one_end_and_the_other_learns_it_when_it_sends() {
        let mut network = dialed(true);
        events(&mut network, SECOND);
        network.call(SECOND, 1, 0, SocketCall::UserTimeout(5 * SECOND));
        network.set_link(1, 2, Link { is_cut: true, ..LINK });
        network.call(SECOND, 1, 0, SocketCall::Send(data(1)));
        let timed_out = [(6001, 1, SocketEvent::Error(libc::ETIMEDOUT))];
        assert_eq!(events(&mut network, 9 * SECOND), timed_out);
        network.set_link(1, 2, LINK);
        network.call(9 * SECOND, 2, 1, SocketCall::Send(data(2)));
        let reset = [(9002, 2, SocketEvent::Error(libc::ECONNRESET))];
        assert_eq!(events(&mut network, 20 * SECOND), reset);
    }

    #[test]
    fn keepalive_finds_that_the_other_end_is_gone() {
        let mut network = dialed(true);
        events(&mut network, SECOND);
        network.call(SECOND, 1, 0, SocketCall::Keepalive(10 * SECOND));
        network.power_off(SECOND, 2);
        network.power_on(2);
        let reset = [(11_002, 1, SocketEvent::Error(libc::ECONNRESET))];
        assert_eq!(events(&mut network, 60 * SECOND), reset);
    }
}
