//! A simulated network. Every member runs in a network namespace, and this process relays all
//! packets, so it can drop, delay, duplicate and reorder them per pair of members and per
//! direction.
//!
//! This needs neither `tc netem` nor a packet filter, which not every kernel has. It leaves nothing
//! behind, since devices and namespaces disappear with the process. It needs root, `/dev/net/tun`
//! and `ip`.

use crate::fault::namespace::Namespace;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// What happens to packets from one member to another.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Link {
    /// Whether all packets are lost.
    pub cut: bool,
    /// How many of a thousand packets are lost.
    pub lost_permille: u32,
    /// How many of a thousand packets arrive twice.
    pub doubled_permille: u32,
    /// The delay of every packet.
    pub delay: Duration,
    /// The largest additional delay. It is drawn for each packet, so packets overtake each other.
    pub jitter: Duration,
}

/// The network. Members are numbered from 0, and all clients share one more namespace.
pub struct Network {
    spaces: Vec<Namespace>,
    shared: Arc<Shared>,
    carrier: Option<JoinHandle<()>>,
}

struct Shared {
    /// `links[from][to]`.
    links: Mutex<Vec<Vec<Link>>>,
    stop: AtomicBool,
    carried: AtomicU64,
    lost: AtomicU64,
}

impl Network {
    /// Creates a network for `members` members and their clients, in which everything gets through.
    /// `seed` decides which packets are lost later.
    pub fn new(members: usize, seed: u64) -> io::Result<Self> {
        let places = members + 1;
        let spaces = (0..places).map(|_| Namespace::new()).collect::<io::Result<Vec<_>>>()?;
        let devices = spaces
            .iter()
            .enumerate()
            .map(|(at, space)| space.device(last_byte(at)))
            .collect::<io::Result<Vec<_>>>()?;
        let shared = Arc::new(Shared {
            links: Mutex::new(vec![vec![Link::default(); places]; places]),
            stop: AtomicBool::new(false),
            carried: AtomicU64::new(0),
            lost: AtomicU64::new(0),
        });
        let carrier = PacketRelay {
            devices,
            shared: shared.clone(),
            random: StdRng::seed_from_u64(seed),
            late: BinaryHeap::new(),
            sent: 0,
        };
        let carrier =
            std::thread::Builder::new().name("network".into()).spawn(move || carrier.run())?;
        Ok(Self { spaces, shared, carrier: Some(carrier) })
    }

    /// The IP address of a member.
    pub fn address(member: usize) -> String {
        format!("10.77.0.{}", last_byte(member))
    }

    /// The namespace of a member. The number after the last member stands for the clients.
    pub fn space(&self, member: usize) -> &Namespace {
        &self.spaces[member]
    }

    /// The namespace of the clients.
    pub fn clients(&self) -> &Namespace {
        self.spaces.last().expect("there is one")
    }

    /// Changes what happens to packets in one direction.
    pub fn set(&self, from: usize, to: usize, link: Link) {
        self.shared.links.lock().expect("no panic while held")[from][to] = link;
    }

    /// Changes both directions between two members.
    pub fn set_both(&self, one: usize, other: usize, link: Link) {
        self.set(one, other, link);
        self.set(other, one, link);
    }

    /// Lets everything through again, everywhere.
    pub fn heal(&self) {
        for row in self.shared.links.lock().expect("no panic while held").iter_mut() {
            row.fill(Link::default());
        }
    }

    /// Number of packets carried and lost so far.
    pub fn counts(&self) -> (u64, u64) {
        (self.shared.carried.load(Ordering::Relaxed), self.shared.lost.load(Ordering::Relaxed))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(carrier) = self.carrier.take() {
            let _ = carrier.join();
        }
    }
}

fn last_byte(place: usize) -> u8 {
    u8::try_from(place + 1).expect("few members")
}

/// A delayed packet: its due time, sequence number, destination and bytes.
type DelayedPacket = Reverse<(Instant, u64, usize, Vec<u8>)>;

struct PacketRelay {
    devices: Vec<File>,
    shared: Arc<Shared>,
    random: StdRng,
    late: BinaryHeap<DelayedPacket>,
    sent: u64,
}

impl PacketRelay {
    fn run(mut self) {
        let mut packet = vec![0; 65536];
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.wait();
            for from in 0..self.devices.len() {
                // Only some packets of each device are taken per turn, so that the others
                // aren't delayed.
                for _ in 0..64 {
                    match (&self.devices[from]).read(&mut packet) {
                        Ok(length) if length > 0 => self.carry(from, &packet[..length]),
                        _ => break,
                    }
                }
            }
            self.deliver_late();
        }
    }

    /// Waits until a packet arrives or a delayed one is due.
    #[allow(unsafe_code)]
    fn wait(&self) {
        let due = self
            .late
            .peek()
            .map(|Reverse((due, ..))| due.saturating_duration_since(Instant::now()));
        let timeout = due
            .map_or(50, |due| i32::try_from(due.as_micros().div_ceil(1000)).unwrap_or(50).min(50));
        let mut polled: Vec<libc::pollfd> = self
            .devices
            .iter()
            .map(|device| libc::pollfd { fd: device.as_raw_fd(), events: libc::POLLIN, revents: 0 })
            .collect();
        let count = libc::nfds_t::try_from(polled.len()).expect("few devices");
        // SAFETY: the array outlives the call and has `count` elements.
        unsafe { libc::poll(polled.as_mut_ptr(), count, timeout) };
    }

    fn carry(&mut self, from: usize, packet: &[u8]) {
        let Some(to) = destination(packet).filter(|to| *to < self.devices.len()) else { return };
        let link = self.shared.links.lock().expect("no panic while held")[from][to];
        if link.cut || self.random.random_range(0..1000) < link.lost_permille {
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }
        self.send(to, packet, link);
        if self.random.random_range(0..1000) < link.doubled_permille {
            self.send(to, packet, link);
        }
    }

    fn send(&mut self, to: usize, packet: &[u8], link: Link) {
        self.shared.carried.fetch_add(1, Ordering::Relaxed);
        let mut delay = link.delay;
        if !link.jitter.is_zero() {
            delay += link.jitter.mul_f64(self.random.random());
        }
        if delay.is_zero() {
            let _ = (&self.devices[to]).write(packet);
        } else {
            self.sent += 1;
            self.late.push(Reverse((Instant::now() + delay, self.sent, to, packet.to_vec())));
        }
    }

    fn deliver_late(&mut self) {
        let now = Instant::now();
        while self.late.peek().is_some_and(|Reverse((due, ..))| *due <= now) {
            if let Some(Reverse((_, _, to, packet))) = self.late.pop() {
                let _ = (&self.devices[to]).write(&packet);
            }
        }
    }
}

/// The index of the namespace that an IPv4 packet is addressed to.
fn destination(packet: &[u8]) -> Option<usize> {
    let address = packet.get(16..20).filter(|_| packet[0] >> 4 == 4)?;
    (address[..3] == [10, 77, 0]).then(|| usize::from(address[3]).checked_sub(1))?
}
