//! All timeouts for peer traffic, ours and openraft's, and how they derive from the flags.
//!
//! H is `--heartbeat-interval` and E is `--election-timeout`. A cluster works while a round trip
//! takes less than E, however long its disks take to sync. So no wait for a round trip times out
//! before E, no wait for a disk before `stall`, and no wait behind bulk data before
//! [`BACKLOG_TIMEOUT`].
//!
//! | timeout | value | what it limits |
//! |---|---|---|
//! | `heartbeat` | H | the interval between heartbeats |
//! | [`Timeouts::max_slack`] | E / 4, at most 1 s | how late an idle leader may send one |
//! | `election` | E | how long a silent leader is trusted |
//! | [`Timeouts::campaign_after`] | E to 1.5 E | the wait after a start or a failed election |
//! | `round_trip` | 2 E, at least 1 s | a request without disk I/O: a ping, a read |
//! | | | how long a leader without a quorum sends heartbeats and refuses votes |
//! | `stall` | 5 E, at least 5 s and `--raft-read-timeout` | a request that waits for a disk |
//! | | | connecting, with TLS; TCP without an acknowledgement; an HTTP/2 ping |
//! | 2 `stall` | | silence on a dialed connection, before TCP asks whether it still exists |
//! | [`Timeouts::write_stall`] | `stall` + `round_trip` | a write without any progress |
//! | [`BACKLOG_TIMEOUT`] | 524 s | an HTTP/2 ping or a snapshot chunk queued behind data |
//! | [`RESUME_WINDOW`] | 60 s | how long an interrupted snapshot transfer can be resumed |
//! | [`PEER_STARTUP_TIMEOUT`] | 60 s | the wait for an initial member that is opening its store |
//! | [`SINGLE_MEMBER_DELAY`] | a ping's retry | a new single member's wait for former peers |
//! | `round_trip`, at least 2 s | | the wait for an initial member whose port is closed |
//! | `stall` | | the wait for the first election at bootstrap; `--force-new-cluster`'s check |
//! | 1 s, 10 s | as in etcd | the member list request at bootstrap and at join (`bootstrap.rs`) |
//! | 2 E, 5 E | | how long a rejected member waits for a leader (`membership::Leaderless`) |
//! | 5 E | | a sync, before the leader transfers leadership (`handover.rs`) |
//! | 5 E | | how long a new leader need not respond to pings (`election/machine.rs`) |
//! | E | | a dial, before the peer's tunnel is used instead (`routing.rs`) |
//! | `round_trip` | | the interval between further dials then |
//! | E, at most 1 s | | the interval between pings that heartbeats cover (`liveness.rs`) |
//! | 60 s, 600 s | | a member's hash of its history, at startup and later (`corruption.rs`) |
//! | request timeout | 5 s + 2 E, as in etcd | a forwarded client request |
//!
//! openraft has three settings, and uses each for several things. If they were H and E, it would
//! time a heartbeat out after H, and a vote after a fraction of E. So they serve only as its
//! RPC timeouts, and `crates/server/src/consensus/{heartbeats,election}.rs` trigger heartbeats and
//! elections.
//!
//! | openraft's | value | what it limits |
//! |---|---|---|
//! | `heartbeat_interval` | `stall` | a heartbeat, whose response may wait for a disk |
//! | `election_timeout_min` | `stall` + 1 ms | a vote, a pre-vote, a leader transfer |
//! | `election_timeout_max` | 3 `stall` | the age of the newest response that lets a leader write |
//!
//! Appends and snapshots have no timeout of their own. They fail with their connection: when TCP
//! makes no progress for `stall`, or when the member responds to no ping for `round_trip`
//! (`liveness.rs`).
//!
//! Asking more voters to confirm a read has a fixed delay (`read.rs`).

use crate::limits::PEER_STREAM_WINDOW_BYTES;
use std::ops::Range;
use std::time::Duration;

/// The slowest link on which no transfer times out: 128 kbit/s for each connection.
const MIN_BYTES_PER_SEC: u64 = 16_000;

/// How long the slowest link needs to drain a full stream window.
pub const BACKLOG_TIMEOUT: Duration =
    Duration::from_secs(PEER_STREAM_WINDOW_BYTES as u64 / MIN_BYTES_PER_SEC);

/// How long an interrupted snapshot transfer can be resumed. Meanwhile it uses disk space and
/// memory at the receiver. The sender keeps the log, and postpones garbage collection for newer
/// compactions.
pub const RESUME_WINDOW: Duration = Duration::from_secs(60);

/// The longest interval between pings. They also report a member's disk and clock.
pub const MAX_PING_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between pings to a member that doesn't respond.
pub const PING_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a new single-member cluster waits before it elects itself. If the member has lost its
/// disk, its former peers ping it meanwhile. Distant ones arrive later, and fence it then.
pub const SINGLE_MEMBER_DELAY: Duration =
    PING_RETRY_DELAY.saturating_add(Duration::from_millis(50));

/// How long bootstrap waits for an initial member whose port is open but that doesn't respond. It
/// may be reading a large backup.
pub const PEER_STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeouts derived from the flags. The table above lists what each one limits.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// How long a silent leader is trusted.
    pub election: Duration,
    /// Timeout of a request that is served from memory.
    pub round_trip: Duration,
    /// How long a disk or a connection may make no progress.
    pub stall: Duration,
}

impl Default for Timeouts {
    /// The timeouts for etcd's default flags.
    fn default() -> Self {
        Self::new(Duration::from_millis(100), Duration::from_secs(1), Duration::from_secs(5))
    }
}

impl Timeouts {
    /// `read_timeout` is the larger of `--raft-read-timeout` and `--raft-write-timeout`.
    pub fn new(heartbeat: Duration, election: Duration, read_timeout: Duration) -> Self {
        Self {
            heartbeat,
            election,
            round_trip: (election * 2).max(Duration::from_secs(1)),
            stall: (election * 5).max(read_timeout),
        }
    }

    /// How long a write may make no progress before it counts as stalled.
    pub fn write_stall(&self) -> Duration {
        self.stall.saturating_add(self.round_trip)
    }

    /// The most by which an idle leader may announce that its next heartbeat comes later.
    pub fn max_slack(&self) -> Duration {
        (self.election / 4).min(Duration::from_secs(1))
    }

    /// The range of the randomized election timeout.
    pub fn campaign_after(&self) -> Range<Duration> {
        self.election..self.election * 3 / 2
    }

    /// openraft's `heartbeat_interval`, `election_timeout_min` and `election_timeout_max`, in
    /// milliseconds.
    pub fn of_openraft(&self) -> [u64; 3] {
        // A flag may be practically infinite, and openraft adds its settings to instants.
        let stall = self.stall.min(Duration::from_secs(86_400)).as_millis() as u64;
        [stall, stall + 1, stall * 3]
    }
}
