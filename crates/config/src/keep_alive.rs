//! gRPC keepalive: when a client connection counts as dead, and how often a client may ping.

use super::Flags;
use std::time::Duration;

/// grpc-go's minimum ping interval.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// The effective `--grpc-keepalive-*` values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepAlive {
    /// Idle time after which a client is pinged.
    pub interval: Duration,
    /// A client that doesn't acknowledge a ping for this long is disconnected.
    pub timeout: Duration,
    /// Minimum interval between pings from a client with open RPCs.
    pub min_ping_interval: Duration,
}

impl Default for KeepAlive {
    /// grpc-go's defaults, which apply where etcd sets no value.
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(2 * 60 * 60),
            timeout: Duration::from_secs(20),
            min_ping_interval: Duration::from_secs(5 * 60),
        }
    }
}

impl KeepAlive {
    /// Parses the flags. As in etcd, zero selects grpc-go's default rather than disabling anything,
    /// and interval and timeout apply only if both are nonzero.
    pub(super) fn new(flags: &Flags) -> Self {
        let [interval, timeout, min_time] = ["interval", "timeout", "min-time"]
            .map(|name| flags.duration(&format!("grpc-keepalive-{name}")));
        let mut chosen = Self::default();
        if !interval.is_zero() && !timeout.is_zero() {
            (chosen.interval, chosen.timeout) = (interval.max(MIN_INTERVAL), timeout);
        }
        if !min_time.is_zero() {
            chosen.min_ping_interval = min_time;
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zero_means_what_grpc_go_does() {
        for (arguments, expected) in [
            (&[][..], (7200.0, 20.0, 5.0)),
            (&["--grpc-keepalive-min-time=0"], (7200.0, 20.0, 300.0)),
            (&["--grpc-keepalive-interval=0", "--grpc-keepalive-timeout=3s"], (7200.0, 20.0, 5.0)),
            (
                &["--grpc-keepalive-interval=30s", "--grpc-keepalive-timeout=0s"],
                (7200.0, 20.0, 5.0),
            ),
            (
                &[
                    "--grpc-keepalive-interval=10ms",
                    "--grpc-keepalive-timeout=500ms",
                    "--grpc-keepalive-min-time=1ms",
                ],
                (1.0, 0.5, 0.001),
            ),
        ] {
            let given: Vec<String> = arguments.iter().map(ToString::to_string).collect();
            let chosen = KeepAlive::new(&Flags::read(&given, &[]).expect("they parse"));
            let seconds = (
                chosen.interval.as_secs_f64(),
                chosen.timeout.as_secs_f64(),
                chosen.min_ping_interval.as_secs_f64(),
            );
            assert_eq!(seconds, expected, "{arguments:?}");
        }
    }
}
