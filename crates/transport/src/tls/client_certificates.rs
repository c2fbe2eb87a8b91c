//! Tracks the certificates that clients present, for expiry monitoring.
//!
//! A certificate is in use while a connection has it. After that it is remembered for a while,
//! unless its subject presents a renewed one.

use super::x509::Certificate;
use crate::stream::Address;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Beyond this number, the certificates that expire last are not tracked.
const MAX_TRACKED: usize = 1024;
/// How long a certificate counts as in use after its latest handshake.
const RETENTION: Duration = Duration::from_secs(60 * 60);

/// A verified certificate that a client has presented.
#[derive(Clone, Debug)]
pub struct ClientCertificate {
    /// Shared with the connections that have it.
    pub certificate: Arc<Certificate>,
    /// The source of its latest handshake.
    pub address: Address,
    presented: Instant,
}

impl ClientCertificate {
    fn is_connected(&self) -> bool {
        Arc::strong_count(&self.certificate) > 1
    }
}

/// The certificates by expiry and encoding.
#[derive(Debug, Default)]
pub(super) struct ClientCertificates(Mutex<BTreeMap<(i64, Vec<u8>), ClientCertificate>>);

impl ClientCertificates {
    /// Parses and records a verified certificate. Its connection must keep the result.
    pub fn record(&self, der: &[u8], address: Address, now: Instant) -> Option<Arc<Certificate>> {
        let parsed = Certificate::parse(der).ok()?;
        let key = (parsed.valid_secs.1, der.to_vec());
        let mut tracked = self.0.lock();
        let certificate =
            tracked.get(&key).map_or_else(|| Arc::new(parsed), |known| known.certificate.clone());
        let entry = ClientCertificate { certificate: certificate.clone(), address, presented: now };
        tracked.insert(key, entry);
        if tracked.len() > MAX_TRACKED {
            tracked.pop_last();
        }
        Some(certificate)
    }

    /// Returns the certificates in use, earliest expiry first, and forgets the others.
    pub fn in_use(&self, now: Instant) -> Vec<ClientCertificate> {
        let mut tracked = self.0.lock();
        // For each subject, the certificate that expires last.
        let renewals: BTreeMap<String, Instant> =
            tracked.values().map(|one| (one.certificate.subject(), one.presented)).collect();
        tracked.retain(|_, one| {
            let is_replaced = renewals[&one.certificate.subject()] > one.presented;
            one.is_connected() || !is_replaced && now.duration_since(one.presented) < RETENTION
        });
        // A shared certificate would count as a connection.
        let copy = |one: &ClientCertificate| ClientCertificate {
            certificate: Arc::new(Certificate::clone(&one.certificate)),
            ..*one
        };
        tracked.values().map(copy).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_in_use_until_it_is_disconnected_and_renewed_or_old() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let [old, renewed] = [2040, 2041].map(|year| {
            let mut params = rcgen::CertificateParams::default();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            params.self_signed(&key).expect("a certificate")
        });
        let tracker = ClientCertificates::default();
        let start = Instant::now();
        let at = |minutes: u64| start + Duration::from_secs(60 * minutes);
        let years = |minutes| -> Vec<String> {
            let in_use = tracker.in_use(at(minutes));
            in_use.iter().map(|one| one.certificate.not_after()[..4].to_owned()).collect()
        };
        let connection = tracker.record(old.der(), Address::Unix, at(0));
        tracker.record(renewed.der(), Address::Unix, at(100));
        assert_eq!(years(100), ["2040", "2041"], "a connection still has the old one");
        drop(connection);
        tracker.record(old.der(), Address::Unix, at(101));
        assert_eq!(years(102), ["2040", "2041"], "another client still presents the old one");
        tracker.record(renewed.der(), Address::Unix, at(103));
        assert_eq!(years(104), ["2041"]);
        assert!(years(163).is_empty());
    }
}
