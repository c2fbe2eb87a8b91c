//! Certificate expiry monitoring. Peers and clients that verify an expired certificate cannot
//! connect, which breaks the cluster.
//!
//! A warning is logged 30 days, 7 days and 1 day before expiry, and an error at expiry and daily
//! after it. Clients' certificates get the warnings too.

use rusd_config::{Config, urls};
use rusd_transport::tls::{Acceptor, CertificateInUse, ClientCertificate, Connector};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio_util::sync::CancellationToken;

/// Interval between checks, unless a certificate expires sooner. There is no notification for a
/// replaced file or a clock change, and a check takes microseconds.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const DAY: i64 = 24 * 60 * 60;
/// Seconds before expiry at which a warning is logged.
const WARNING_THRESHOLDS: [i64; 3] = [30 * DAY, 7 * DAY, DAY];
/// How the subjects of members' certificates from `rusd certs` begin.
const MEMBER_SUBJECT_PREFIX: &str = "CN=member-";

/// A client certificate's subject and expiry, and the number of the warning.
type ClientNotice = (String, String, i64);

/// The certificates that this member's connections depend on.
#[derive(Clone, Debug, Default)]
pub struct Certificates {
    /// The listeners' certificates, each with its side: `client` or `peer`.
    pub serving: Vec<(&'static str, Arc<Acceptor>)>,
    /// The certificates for outgoing peer connections.
    pub dialing: Option<Arc<Connector>>,
}

impl Certificates {
    /// Returns the seconds until each listener certificate expires; negative once it has. Replaced
    /// files take effect immediately.
    pub fn left_secs(&self) -> impl Iterator<Item = (&'static str, i64)> {
        let now = SystemTime::now();
        self.serving.iter().filter_map(move |(side, acceptor)| {
            let ends = acceptor.certificate_expiry()?;
            let secs = |duration: Duration| i64::try_from(duration.as_secs()).unwrap_or(i64::MAX);
            Some((*side, ends.duration_since(now).map_or_else(|late| -secs(late.duration()), secs)))
        })
    }

    /// Returns the certificates that clients use, earliest first, with the seconds until they
    /// expire. Members' certificates, which `rusd status` borrows, are monitored as such.
    pub fn clients(&self) -> Vec<(ClientCertificate, i64)> {
        let own = self.in_use();
        let now_secs = now_secs();
        let acceptors = self.serving.iter().filter(|(side, _)| *side == "client");
        let of_client = |client: ClientCertificate| {
            let subject = client.certificate.subject();
            let expiry = client.certificate.valid_secs.1;
            let is_member = subject.starts_with(MEMBER_SUBJECT_PREFIX)
                || own.keys().any(|one| one.subject == subject && one.expiry.0 == expiry);
            (!is_member).then_some((client, expiry - now_secs))
        };
        acceptors.flat_map(|(_, one)| one.client_certificates()).filter_map(of_client).collect()
    }

    /// Returns those of [`Self::clients`] that are due for renewal.
    pub fn expiring_clients(&self) -> impl Iterator<Item = (ClientCertificate, i64)> {
        self.clients().into_iter().filter(|(_, left_secs)| notice_count(*left_secs) > 0)
    }

    /// Returns the seconds until the first CA expires that connections depend on.
    pub fn ca_left_secs(&self) -> Option<i64> {
        let remote = self.serving.iter().flat_map(|(_, acceptor)| acceptor.client_certificates());
        let issuers = remote.map(|client| client.certificate.issuer()).collect();
        let certificates: Vec<_> = self.in_use().into_keys().collect();
        Some(ca_expiry(&certificates, issuers)? - now_secs())
    }

    /// Names what is wrong with the files that were replaced since the start, for each side.
    pub fn problems(&self, config: &Config) -> Vec<(&'static str, &'static str)> {
        let problems = self.serving.iter().filter_map(|(side, acceptor)| {
            let (advertised, dialing) = match *side {
                "peer" => (&config.advertise_peer_urls, self.dialing.as_deref()),
                _ => (&config.advertise_client_urls, None),
            };
            let secure = advertised.iter().filter(|url| url.starts_with("https:"));
            let hosts: Vec<_> =
                secure.filter_map(|url| Some(urls::host_and_port(url)?.0)).collect();
            Some((*side, acceptor.renewal_problem(&hosts, dialing)?))
        });
        problems.collect()
    }

    /// Logs each of [`Self::problems`] when it appears.
    pub async fn log_problems(&self, config: &Config) {
        let mut logged = Vec::new();
        while !self.serving.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
            let problems = self.problems(config);
            for (side, problem) in problems.iter().filter(|one| !logged.contains(*one)) {
                let problem = rusd_health::describe_renewal_problem(problem);
                tracing::error!(side, problem, "the replaced TLS files will fail after a restart");
            }
            logged = problems;
        }
    }

    /// Logs the warnings about clients that are due and not in `logged`. Returns all that are due.
    fn warn_about_clients(&self, logged: &BTreeSet<ClientNotice>) -> BTreeSet<ClientNotice> {
        let mut due = BTreeSet::new();
        for (ClientCertificate { certificate, address, .. }, left_secs) in self.expiring_clients() {
            let notice = (certificate.subject(), certificate.not_after(), notice_count(left_secs));
            if !logged.contains(&notice) {
                let when = match left_secs {
                    ..0 => "has expired".to_owned(),
                    _ => format!("expires in {}", rounded(left_secs)),
                };
                tracing::warn!(
                    subject = notice.0, remote = %address, ends = notice.1,
                    "a client certificate {when}; renew it, and install it on that client"
                );
            }
            due.insert(notice);
        }
        due
    }

    /// Logs warnings at startup and whenever they are due, until `stop`.
    pub async fn watch(self, stop: CancellationToken) {
        let mut warned = NoticeCounts::default();
        let mut client_notices = BTreeSet::new();
        loop {
            client_notices = self.warn_about_clients(&client_notices);
            let (certificates, now_secs) = (self.in_use(), now_secs());
            warned.due_notices(&certificates, now_secs).iter().for_each(ExpiryNotice::log);
            let pause = next_check_in(
                certificates.keys().map(|certificate| certificate.expiry.0 - now_secs),
            );
            if stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
        }
    }

    /// Returns each certificate once, with the sides that use it.
    fn in_use(&self) -> BTreeMap<CertificateInUse, &'static str> {
        let served = self.serving.iter().flat_map(|(side, acceptor)| {
            acceptor.in_use().into_iter().map(move |certificate| (certificate, *side))
        });
        let dialing = self
            .dialing
            .iter()
            .flat_map(|connector| connector.in_use())
            .map(|certificate| (certificate, "peer"));
        let mut certificates = BTreeMap::new();
        for (certificate, side) in served.chain(dialing) {
            let sides = certificates.entry(certificate).or_insert(side);
            *sides = if *sides == side { side } else { "client and peer" };
        }
        certificates
    }
}

/// Returns the earliest expiry of a CA that is needed: it has signed one of this member's
/// certificates, is among `issuers`, or is the last of its file. A rotated CA is none of these.
fn ca_expiry(certificates: &[CertificateInUse], mut issuers: BTreeSet<String>) -> Option<i64> {
    let signed = certificates.iter().filter(|one| !one.is_trusted_ca && one.issuer != one.subject);
    issuers.extend(signed.map(|one| one.issuer.clone()));
    let is_needed = |one: &&CertificateInUse| {
        let mut later =
            certificates.iter().filter(|other| other.file == one.file && other.expiry > one.expiry);
        if issuers.contains(&one.subject) {
            later.all(|other| other.subject != one.subject)
        } else {
            one.is_trusted_ca && later.next().is_none()
        }
    };
    certificates.iter().filter(is_needed).map(|one| one.expiry.0).min()
}

fn now_secs() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs().cast_signed())
}

/// Returns the delay until the next check, shortened so that an expiry is logged when it happens.
fn next_check_in(left_secs: impl Iterator<Item = i64>) -> Duration {
    let next_end = left_secs.filter_map(|left| u64::try_from(left).ok()).min();
    next_end.map_or(POLL_INTERVAL, |left| POLL_INTERVAL.min(Duration::from_secs(left + 1)))
}

/// Returns how many notices are due in total for a certificate with this much validity left.
fn notice_count(left_secs: i64) -> i64 {
    match left_secs {
        0.. => WARNING_THRESHOLDS.iter().map(|early| i64::from(left_secs <= *early)).sum(),
        _ => WARNING_THRESHOLDS.len() as i64 + 1 + (-left_secs - 1) / DAY,
    }
}

/// Number of notices logged per certificate.
#[derive(Default)]
struct NoticeCounts(BTreeMap<CertificateInUse, i64>);

/// A notice to log.
#[derive(Debug, PartialEq, Eq)]
struct ExpiryNotice {
    certificate: CertificateInUse,
    sides: &'static str,
    left_secs: i64,
}

impl NoticeCounts {
    fn due_notices(
        &mut self,
        certificates: &BTreeMap<CertificateInUse, &'static str>,
        now_secs: i64,
    ) -> Vec<ExpiryNotice> {
        let before = std::mem::take(&mut self.0);
        let mut notices = Vec::new();
        for (certificate, &sides) in certificates {
            let left_secs = certificate.expiry.0 - now_secs;
            let is_same_file = |other: &CertificateInUse| {
                other.file == certificate.file && other.is_trusted_ca == certificate.is_trusted_ca
            };
            // A rotated CA stays in the file until everything it signed is renewed; its expiry is
            // then harmless.
            let has_successor = certificate.is_trusted_ca
                && certificates
                    .keys()
                    .any(|other| is_same_file(other) && other.expiry.0 >= now_secs);
            let times = if has_successor {
                notice_count(left_secs).min(WARNING_THRESHOLDS.len() as i64 + 1)
            } else {
                notice_count(left_secs)
            };
            let known = before.get(certificate).copied();
            // After a warning, also log that the certificate was renewed or the clock corrected.
            let warned = || {
                before.iter().any(|(old, times)| {
                    *times > 0 && is_same_file(old) && !certificates.contains_key(old)
                })
            };
            if times > known.unwrap_or(0)
                || times == 0
                    && (known.is_some_and(|known| known > 0) || known.is_none() && warned())
            {
                notices.push(ExpiryNotice { certificate: certificate.clone(), sides, left_secs });
            }
            self.0.insert(certificate.clone(), times);
        }
        notices
    }
}

impl ExpiryNotice {
    fn log(&self) {
        let Self {
            certificate:
                CertificateInUse { file, is_trusted_ca: vouches, subject, expiry: (_, ends), .. },
            sides: side,
            left_secs,
        } = self;
        let (file, days, left) = (file.display(), left_secs.div_euclid(DAY), rounded(*left_secs));
        match (*left_secs, *vouches) {
            (..0, false) => tracing::error!(
                side, %file, subject, ends,
                "this member's certificate has expired: clients and peers that verify it cannot \
                 connect; replace its files, no restart is needed"
            ),
            (..0, true) => tracing::error!(
                side, %file, subject, ends,
                "a CA certificate has expired: certificates that depend on it are rejected; \
                 drop it from the file once none do"
            ),
            _ if notice_count(*left_secs) == 0 => {
                tracing::info!(side, %file, subject, ends, days, "a valid certificate is in use")
            }
            (_, false) => tracing::warn!(
                side, %file, subject, ends, days,
                "this member's certificate ends soon: it expires in {left}; replace its files, \
                 no restart is needed"
            ),
            (_, true) => tracing::warn!(
                side, %file, subject, ends, days,
                "a CA certificate expires in {left}; add its successor to the file and renew \
                 the certificates it signed"
            ),
        }
    }
}

/// Formats a remaining time in a human-friendly unit.
fn rounded(secs: i64) -> String {
    match secs {
        0..120 => format!("{secs} seconds"),
        120..7200 => format!("{} minutes", secs / 60),
        7200..172_800 => format!("{} hours", secs / 3600),
        _ => format!("{} days", secs / DAY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: [i64; 0] = [];

    /// A certificate in the given file.
    fn certificate(file: &str, vouches: bool, ends_secs: i64) -> (CertificateInUse, &'static str) {
        (
            CertificateInUse {
                file: file.into(),
                is_trusted_ca: vouches,
                subject: "CN=a".into(),
                issuer: "CN=ca".into(),
                expiry: (ends_secs, String::new()),
            },
            "peer",
        )
    }

    /// Checks every 10 s from `before` expiry until `after` it. Returns the remaining validity at
    /// each notice.
    fn notices(
        certificates: &BTreeMap<CertificateInUse, &'static str>,
        before: i64,
        after: i64,
    ) -> Vec<i64> {
        let (mut warned, end) = (
            NoticeCounts::default(),
            certificates.keys().map(|one| one.expiry.0).min().expect("there is one"),
        );
        let checks = (end - before..=end + after).step_by(10);
        checks
            .flat_map(|now| warned.due_notices(certificates, now))
            .map(|notice| notice.left_secs)
            .collect()
    }

    #[test]
    fn only_a_ca_that_is_needed_counts() {
        let ca = |subject: &str, expiry| CertificateInUse {
            subject: subject.into(),
            ..certificate("ca", true, expiry).0
        };
        let own = certificate("a", false, 1).0;
        let rotated = [own.clone(), ca("CN=old", 10), ca("CN=ca", 20), ca("CN=next", 30)];
        assert_eq!(ca_expiry(&rotated, [].into()), Some(20));
        assert_eq!(ca_expiry(&rotated, ["CN=old".into()].into()), Some(10), "a client needs it");
        assert_eq!(ca_expiry(&rotated[1..], [].into()), Some(30));
        assert_eq!(ca_expiry(&[own.clone(), ca("CN=ca", 5), ca("CN=ca", 9)], [].into()), Some(9));
        assert_eq!(ca_expiry(&[own], [].into()), None);
    }

    #[test]
    fn expiry_is_detected_immediately() {
        assert_eq!(next_check_in([-5, 1_000_000].into_iter()), POLL_INTERVAL);
        assert_eq!(next_check_in([-5, 100, 7].into_iter()), Duration::from_secs(8));
    }

    #[test]
    fn each_warning_is_logged_once_and_expiry_daily() {
        let end = 2_000_000_000;
        let own = BTreeMap::from([certificate("a", false, end)]);
        assert_eq!(notices(&own, 40 * DAY, DAY + 100), [30 * DAY, 7 * DAY, DAY, -10, -DAY - 10]);
        assert_eq!(
            notices(&own, 50, 100),
            [50, -10],
            "a late start warns immediately, and only once"
        );
        // A CA with a successor is not reported forever.
        let cas = BTreeMap::from([
            certificate("ca", true, end),
            certificate("ca", true, end + 1000 * DAY),
        ]);
        assert_eq!(notices(&cas, 8 * DAY, 5 * DAY), [8 * DAY, 7 * DAY, DAY, -10]);
    }

    #[test]
    fn renewal_and_clock_jumps_are_logged() {
        let (mut warned, now) = (NoticeCounts::default(), 2_000_000_000);
        let set = |ends: i64| BTreeMap::from([certificate("a", false, ends)]);
        let mut check = |ends: i64, now: i64| {
            warned
                .due_notices(&set(ends), now)
                .iter()
                .map(|notice| notice.left_secs)
                .collect::<Vec<_>>()
        };
        assert_eq!(check(now + 100 * DAY, now), NOTHING);
        assert_eq!(check(now + 2 * DAY, now), [2 * DAY], "replaced by one that expires sooner");
        assert_eq!(check(now + 90 * DAY, now), [90 * DAY], "it was renewed");
        assert_eq!(check(now + 90 * DAY, now), NOTHING);
        assert_eq!(check(now + 90 * DAY, now + 91 * DAY), [-DAY], "the clock has jumped");
        assert_eq!(check(now + 90 * DAY, now), [90 * DAY], "and back");
    }
}
