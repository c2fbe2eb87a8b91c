//! Peer prober: warns about unreachable members and clock drift, with the log messages of etcd's
//! prober, which alerts match on. etcd repeats them every few seconds; here the interval grows.

use crate::call::CallError;
use crate::cause::cause;
use crate::pb::PingResponse;
use rusd_storage::progress::LogBackoff;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The delay before etcd's first probe. A member that merely restarts is back by then.
const UNHEALTHY_AFTER_SECS: u64 = 5;
/// Larger clock drift is logged, as in etcd.
const MAX_CLOCK_DRIFT: Duration = Duration::from_secs(1);
/// What etcd calls the connection that it probes.
const ROUND_TRIPPER: &str = "ROUND_TRIPPER_RAFT_MESSAGE";

/// One ping and its outcome.
pub struct Probe {
    /// When it was sent, by this member's clock.
    pub sent: SystemTime,
    /// How long it took.
    pub rtt: Duration,
    /// The response or the error.
    pub answer: Result<PingResponse, CallError>,
}

/// The warning schedules for one member.
#[derive(Debug, Default)]
pub struct Prober {
    unhealthy: Option<LogBackoff>,
    drift: Option<LogBackoff>,
}

impl Prober {
    /// Evaluates the next ping, and logs a warning if one is due.
    pub fn observe(&mut self, id: u64, probe: &Probe) {
        match &probe.answer {
            Ok(answer) => {
                self.unhealthy = None;
                let drift = drift(probe, answer.clock_millis);
                if drift < MAX_CLOCK_DRIFT / 2 {
                    self.drift = None;
                } else if drift > MAX_CLOCK_DRIFT
                    && self.drift.get_or_insert_with(|| LogBackoff::after(0)).is_due()
                {
                    tracing::warn!(
                        round_tripper_name = ROUND_TRIPPER,
                        remote_peer_id = format!("{id:x}"),
                        clock_drift = ?drift,
                        rtt = ?probe.rtt,
                        "prober found high clock drift"
                    );
                }
            }
            Err(error) => {
                let reminder =
                    self.unhealthy.get_or_insert_with(|| LogBackoff::after(UNHEALTHY_AFTER_SECS));
                if reminder.is_due() {
                    tracing::warn!(
                        round_tripper_name = ROUND_TRIPPER,
                        remote_peer_id = format!("{id:x}"),
                        rtt = "0s",
                        error = cause(error),
                        "prober detected unhealthy status"
                    );
                }
            }
        }
    }
}

/// The lower bound of the clock drift that one ping gives: the peer read its clock between send and
/// receipt. Older releases don't report their time.
fn drift(probe: &Probe, remote_millis: u64) -> Duration {
    let sent = probe.sent.duration_since(UNIX_EPOCH).unwrap_or_default();
    if remote_millis == 0 {
        return Duration::ZERO;
    }
    let remote = Duration::from_millis(remote_millis);
    let (first, last) = (sent, sent + probe.rtt);
    if remote < first { first - remote } else { remote.saturating_sub(last) }
}

/// This member's clock, for ping responses.
pub fn clock_millis() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_excludes_the_round_trip_time() {
        let at = |secs| UNIX_EPOCH + Duration::from_secs(secs);
        let probe = |rtt| Probe {
            sent: at(100),
            rtt: Duration::from_secs(rtt),
            answer: Err(CallError::Timeout(Duration::ZERO)),
        };
        let secs = |rtt, remote: u64| drift(&probe(rtt), remote * 1000).as_secs();
        assert_eq!(
            [secs(0, 100), secs(5, 103), secs(5, 105), secs(5, 107), secs(5, 90), secs(0, 0)],
            [0, 0, 0, 2, 10, 0]
        );
        assert!(drift(&probe(0), u64::MAX) > MAX_CLOCK_DRIFT, "any value from a peer is handled");
    }
}
