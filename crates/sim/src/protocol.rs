//! The messages between the coordinator and a simulated process, and their framing.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4};

/// Simulated time since the start of the run, or a span of it.
pub type Nanos = u64;
/// A microsecond.
pub const MICROSECOND: Nanos = 1_000;
/// A millisecond.
pub const MILLISECOND: Nanos = 1_000_000;
/// A second.
pub const SECOND: Nanos = 1_000_000_000;
/// A time that never comes.
pub const NEVER: Nanos = Nanos::MAX;

/// The descriptors on which a process reads from the coordinator, and writes to it. They survive
/// `exec`. With one socket for both, each read would wake the other side for nothing.
pub const CHANNEL_FDS: [i32; 2] = [200, 201];

/// The name under which the program of the previous release runs.
pub const FORMER_LINK: &str = "former";

/// A simulated machine, which runs at most one process. The scenario runs on host 0.
pub type Host = u8;

/// A second address of the scenario, with links of its own. A client that binds to it can lose its
/// link while the checks keep theirs.
pub const REMOTE_HOST: Host = 50;

/// One end of a TCP connection. The dialing end is even, and the other end is `id ^ 1`.
pub type SocketId = u64;

/// The address of a host. It is a loopback address, although no packet reaches the real kernel.
pub fn address(host: Host) -> Ipv4Addr {
    Ipv4Addr::new(127, 38, 0, host)
}

/// The processor and the clock of a host.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Machine {
    /// The number of cores that the process sees.
    pub cores: u8,
    /// By how many parts per million its clocks run slow.
    pub slow_ppm: u32,
    /// How often a thread loses the processor when it wakes another thread or writes, in percent.
    pub preemption_percent: u32,
    /// One in a hundred threads that become runnable is delayed by up to this.
    pub scheduling_delay: Nanos,
}

impl Default for Machine {
    fn default() -> Self {
        Self { cores: 2, slow_ppm: 0, preemption_percent: 0, scheduling_delay: 0 }
    }
}

/// The state of a host's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Disk {
    /// The mean duration of a sync.
    pub sync_time: Nanos,
    /// The active fault.
    pub fault: Option<DiskFault>,
}

/// A fault of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum DiskFault {
    /// No sync returns.
    Hung,
    /// Syncs fail with `EIO`.
    SyncErrors,
    /// Writes fail with `EIO`.
    WriteErrors,
    /// Reads at an offset fail with `EIO`.
    ReadErrors,
    /// The files can't grow beyond their present total size.
    Full,
}

/// One direction of the path between two hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Link {
    /// The least delay of a segment.
    pub latency: Nanos,
    /// The most that is added to it at random.
    pub jitter: Nanos,
    /// The bandwidth that all connections share; 0 is unlimited.
    pub bytes_per_sec: u64,
    /// How many segments are lost and must be sent again, in percent.
    pub loss_percent: u32,
    /// In how many of a thousand segments a bit flips, unnoticed by TCP.
    pub flips_per_mille: u32,
    /// All packets in this direction are dropped, including acknowledgements.
    pub is_cut: bool,
    /// Connections that were dialed in this direction carry nothing, as behind a firewall.
    pub is_filtered: bool,
}

/// What DNS answers. All hosts see the same.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Names {
    /// The hosts whose addresses each name has, in order.
    pub records: BTreeMap<String, Vec<Host>>,
    /// How many of the [`NAME_SERVERS`] do not respond, beginning with the first.
    pub silent_servers: usize,
    /// What the others do about EDNS.
    pub edns: Edns,
}

/// How a name server treats EDNS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edns {
    /// It makes no difference.
    #[default]
    Ignored,
    /// A query with it gets no response.
    Dropped,
    /// A query with it gets a format error.
    Rejected,
    /// A query without it gets a truncated response. No name server accepts TCP.
    Required,
}

/// The hosts that every `/etc/resolv.conf` lists. No process runs there.
pub const NAME_SERVERS: [Host; 2] = [251, 252];
/// The file that processes see as `/etc/resolv.conf`, in the directory of the run.
pub const RESOLV_CONF: &str = "resolv.conf";

/// Permission for a process to run.
#[derive(Debug, Serialize, Deserialize)]
pub struct Turn {
    /// The current time.
    pub now: Nanos,
    /// Nothing happens elsewhere before this, so the process may advance its clock up to here.
    pub horizon: Nanos,
    /// What has happened to it since its last turn.
    pub inputs: Vec<Input>,
}

/// An event for a process.
#[derive(Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Input {
    /// The first input. `number` is unique in the run.
    Boot { host: Host, number: u32, seed: u64, machine: Machine },
    /// A connection has arrived on a listening port.
    Accepted { port: u16, id: SocketId, from: SocketAddrV4 },
    /// Something has arrived on a connection.
    Socket(SocketId, SocketEvent),
    /// The disk has changed.
    Disk(Disk),
    /// The wall clock is off by this many seconds from now on.
    WallClock(i64),
    /// DNS has changed.
    Names(Names),
    /// The host has slept since its last turn, so its monotonic clock has not moved.
    Slept,
    /// A signal to raise.
    Signal(i32),
    /// The process must lose some of its unsynced writes, and exit at once.
    PowerCut,
}

/// What arrives on a connection.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum SocketEvent {
    /// The handshake is complete.
    Connected,
    /// Bytes from the other end.
    Data(#[serde(with = "serde_bytes")] Vec<u8>),
    /// The other end has read this many bytes, so as many more may be sent.
    Window(usize),
    /// The other end sends no more.
    Eof,
    /// The connection has failed with this `errno`.
    Error(i32),
}

/// An action of a process.
#[derive(Debug, Serialize, Deserialize)]
pub enum Output {
    /// It has been started, or has replaced itself with `exec`, and waits for [`Input::Boot`].
    Started,
    /// It has written to stdout or stderr.
    Log(#[serde(with = "serde_bytes")] Vec<u8>),
    /// It has opened a port.
    Listen(u16),
    /// It has closed a port.
    Unlisten(u16),
    /// It has used a connection.
    Socket(SocketId, SocketCall),
    /// The scenario changes the world, and waits for the [`Exit`]s since its last command.
    Command(Command),
    /// Its turn is over. It is due again at this time, or when it gets an input.
    Idle(Nanos),
}

/// What a process does with a connection.
#[derive(Debug, Serialize, Deserialize)]
pub enum SocketCall {
    /// Dials, from the host that it has bound to, if any.
    Connect(Option<Host>, SocketAddrV4),
    /// Sends data, a window update or the end of its data.
    Send(SocketEvent),
    /// Sets `TCP_USER_TIMEOUT`.
    UserTimeout(Nanos),
    /// Turns keepalive on, with this `TCP_KEEPIDLE`.
    Keepalive(Nanos),
    /// Closes its descriptor.
    Close,
}

/// A change of the world.
#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    /// Starts the program under test with these arguments, in the host's directory.
    Start(Host, Machine, Vec<String>),
    /// The same with the former release of that program.
    StartFormer(Host, Machine, Vec<String>),
    /// Like [`Command::Start`], but what the process prints is part of its [`Exit`].
    Run(Host, Machine, Vec<String>),
    /// Kills the process. Its host closes its connections and keeps its writes.
    Kill(Host),
    /// Turns the host off until its next start.
    PowerCut(Host),
    /// Pauses or resumes the process. Its host still accepts connections and data.
    Pause(Host, bool),
    /// Resumes a paused process as if its host had been asleep.
    Wake(Host),
    /// Changes DNS.
    Names(Names),
    /// Sends a signal.
    Signal(Host, i32),
    /// Changes the disk.
    Disk(Host, Disk),
    /// Sets the error of the wall clock, in seconds.
    WallClock(Host, i64),
    /// Changes the link from the first host to the second.
    Link(Host, Host, Link),
    /// Resets all connections of the host.
    ResetConnections(Host),
    /// Changes nothing.
    Poll,
}

/// A process has exited by itself.
#[derive(Debug, Serialize, Deserialize)]
pub struct Exit {
    /// Where it ran.
    pub host: Host,
    /// Its exit code; `None` if a signal has ended it.
    pub code: Option<i32>,
    /// What it has printed, if [`Command::Run`] has started it.
    pub output: String,
}

/// A message that can be sent over the channel.
pub trait Message: Sized {
    /// Writes the message with its length.
    fn write_to(&self, channel: &mut dyn Write) -> io::Result<()>;
    /// Reads one message.
    fn read_from(channel: &mut dyn Read) -> io::Result<Self>;
}

/// Most frames are smaller.
const FRAME_BYTES: usize = 512;

// A blanket implementation would be compiled in its users, which aren't optimized.
macro_rules! messages {
    ($($message:ty),*) => {$(
        impl Message for $message {
            fn write_to(&self, channel: &mut dyn Write) -> io::Result<()> {
                let mut frame = Vec::with_capacity(FRAME_BYTES);
                frame.extend([0; 4]);
                postcard::to_extend(self, &mut frame).map_err(invalid)?;
                let length = u32::try_from(frame.len() - 4).map_err(invalid)?;
                frame[..4].copy_from_slice(&length.to_le_bytes());
                channel.write_all(&frame)
            }

            fn read_from(channel: &mut dyn Read) -> io::Result<Self> {
                let mut length = [0; 4];
                channel.read_exact(&mut length)?;
                let mut frame = vec![0; u32::from_le_bytes(length) as usize];
                channel.read_exact(&mut frame)?;
                postcard::from_bytes(&frame).map_err(invalid)
            }
        }
    )*};
}

messages!(Turn, Vec<(Nanos, Output)>, Vec<Exit>);

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
