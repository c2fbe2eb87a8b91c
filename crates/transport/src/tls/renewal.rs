//! Checks TLS files that were replaced since the start. Open connections hide a bad renewal until
//! the next restart.

use super::pair::CertResolver;
use super::verify::Verifier;
use super::{Acceptor, Connector};
use rustls::pki_types::UnixTime;
use std::sync::Arc;

impl Acceptor {
    /// Names what is wrong with the replaced files of a port that is advertised as `hosts`. With
    /// `peer`, the port and that connector must also accept each other, as members do.
    pub fn renewal_problem(
        &self,
        hosts: &[String],
        peer: Option<&Connector>,
    ) -> Option<&'static str> {
        let verifier = peer.map(|peer| &*peer.verifier);
        if self.verifier.as_deref().into_iter().chain(verifier).any(Verifier::is_stale) {
            return Some("unreadable");
        }
        self.presented
            .problem(hosts, verifier)
            .or_else(|| peer?.presented.as_ref()?.problem(&[], Some(self.verifier.as_deref()?)))
    }
}

impl CertResolver {
    fn problem(&self, hosts: &[String], verifier: Option<&Verifier>) -> Option<&'static str> {
        if self.files.is_stale() {
            return Some("unreadable");
        }
        let pair = self.files.get();
        if Arc::ptr_eq(&pair, &self.initial) && !verifier.is_some_and(Verifier::has_new_roots) {
            return None;
        }
        let Some(leaf) = &pair.leaf else { return Some("unreadable") };
        let chain = pair.chain();
        if !chain.iter().all(|one| one.has_usage(self.is_server)) {
            return Some(if self.is_server { "no_server_auth" } else { "no_client_auth" });
        }
        // Clients that worked without a name verify another one, or none.
        let had = |host: &&String| self.initial.leaf.iter().any(|old| old.matches_host(host));
        if hosts.iter().filter(had).any(|host| !leaf.matches_host(host)) {
            return Some("host_missing");
        }
        let now_secs = UnixTime::now().as_secs().cast_signed();
        if !leaf.is_valid_at(now_secs) {
            // Expiry has its own reports.
            return (now_secs < leaf.valid_secs.0).then_some("not_yet_valid");
        }
        let host = if self.is_server { Some(hosts.iter().find(had)?.as_str()) } else { None };
        let verifier = verifier.filter(|verifier| !verifier.insecure_skip_verify)?;
        verifier.verify_peer(leaf, &chain[1..], host, now_secs).is_err().then_some("untrusted")
    }
}
