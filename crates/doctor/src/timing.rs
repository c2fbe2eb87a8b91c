//! Raft timing checks: `--heartbeat-interval` and `--election-timeout` must suit the network
//! latency and be equal on all members.

use super::peers::{PeerProbe, responses};
use super::{Finding, millis};
use rusd_config::Config;
use std::time::Duration;

/// Round trips that should fit into an election timeout, as etcd's authors recommend.
const MIN_ROUND_TRIPS: u32 = 10;

/// Compares the flags with the peers' values and with the measured round-trip time.
pub fn check(config: &Config, probes: &[PeerProbe]) -> Vec<Finding> {
    let own = (ms(config.heartbeat_interval), ms(config.election_timeout));
    let Some(slowest) = responses(probes).map(|(_, reply)| reply.round_trip).max() else {
        return Vec::new();
    };
    let different = responses(probes).filter_map(|(one, reply)| {
        Some((&one.url, reply.timing_ms.filter(|timing| *timing != own)?))
    });
    let mut findings: Vec<Finding> = different
        .map(|(url, (heartbeat, election))| {
            let text = format!(
                "timeout mismatch: this member has --heartbeat-interval={} \
                 --election-timeout={}, but {url} has {heartbeat} and {election}; the member \
                 with shorter timeouts takes leadership from the others",
                own.0, own.1
            );
            Finding::error(
                text,
                format!(
                    "--heartbeat-interval={heartbeat} --election-timeout={election} here, or the \
                 same change on all peers"
                ),
            )
        })
        .collect();
    if config.election_timeout < slowest * MIN_ROUND_TRIPS {
        let heartbeat = (ms(slowest) + 1).next_multiple_of(10).clamp(100, 4900);
        let text = format!(
            "the round-trip time is {}, and --election-timeout={} is less than \
             {MIN_ROUND_TRIPS} times that",
            millis(slowest),
            own.1
        );
        findings.push(Finding::error(
            text,
            format!(
                "--heartbeat-interval={heartbeat} --election-timeout={} on all members",
                heartbeat * 10
            ),
        ));
    }
    if findings.is_empty() {
        let text = format!(
            "the round-trip time is at most {}, which suits --election-timeout={}",
            millis(slowest),
            own.1
        );
        findings.push(Finding::ok(text).with("round_trip_ms", slowest.as_secs_f64() * 1000.0));
    }
    findings
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::super::probe::ProbeResponse;
    use super::*;
    use rusd_config::Flags;

    #[test]
    fn timeouts_fit_the_network_and_the_others() {
        let config = Config::new(&Flags::read(&[], &[]).expect("no flags")).expect("the defaults");
        let found = |round_trip, timing_ms| {
            let result = Ok(ProbeResponse {
                round_trip: Duration::from_millis(round_trip),
                timing_ms,
                ..ProbeResponse::default()
            });
            let found =
                check(&config, &[PeerProbe { name: "b".into(), url: "http://b:1".into(), result }]);
            found
                .into_iter()
                .map(|finding| (finding.level, finding.next.unwrap_or_default()))
                .collect::<Vec<_>>()
        };
        assert_eq!(found(1, None), [(Level::Ok, String::new())]);
        assert_eq!(found(1, Some((100, 1000))), [(Level::Ok, String::new())]);
        let next = "--heartbeat-interval=500 --election-timeout=5000 here, or the same change on all \
             peers";
        assert_eq!(found(1, Some((500, 5000))), [(Level::Error, String::from(next))]);
        assert_eq!(
            found(250, None),
            [(
                Level::Error,
                String::from("--heartbeat-interval=260 --election-timeout=2600 on all members")
            )]
        );
    }
}
