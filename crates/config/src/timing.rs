//! Timeouts derived from `--heartbeat-interval` and `--election-timeout`.

use super::Config;
use rusd_transport::timeouts::Timeouts;
use std::time::Duration;

impl Config {
    /// Request timeout: 5 s plus two election timeouts, like etcd's ReqTimeout.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    /// Timeouts for peer traffic.
    pub fn timeouts(&self) -> Timeouts {
        Timeouts::new(self.heartbeat_interval, self.election_timeout, self.peer_timeout)
    }
}
