//! The times that follow from `--heartbeat-interval` and `--election-timeout`.

use super::Config;
use rusd_network::Timeouts;
use std::time::Duration;

impl Config {
    /// How long a request may take: 5 s and two election timeouts, as etcd's ReqTimeout.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// The timeouts between members.
    pub fn timeouts(&self) -> Timeouts {
        Timeouts::new(self.heartbeat_interval, self.election_timeout, self.peer_timeout)
    }
}
