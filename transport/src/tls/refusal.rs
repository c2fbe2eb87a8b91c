//! Explains to an operator why a client's handshake was rejected: whose certificate it was and what
//! is wrong with it. `go_errors.rs` has Go's error messages, which tools match on.

use super::settings::Allowed;
use super::x509::{Certificate, Refusal};
use rustls::{AlertDescription, Error};
use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

thread_local! {
    /// The certificate that this thread rejected last. rustls discards a rejected certificate, and
    /// its errors can't carry one. But it aborts the handshake in the same poll in which it calls
    /// the verifier.
    static REFUSED: Cell<Option<Refused>> = const { Cell::new(None) };
}

/// A rejected client certificate.
pub(super) struct Refused {
    pub certificate: Arc<Certificate>,
    /// Empty if the error is enough.
    pub why: String,
}

/// Records the certificate that this thread rejects, for [`run_handshake`].
pub(super) fn note(certificate: Certificate, why: String) {
    REFUSED.set(Some(Refused { certificate: Arc::new(certificate), why }));
}

/// Drives a handshake. If it rejects a certificate, that is returned with the error.
pub(super) async fn shake<T>(handshake: impl Future<Output = io::Result<T>>) -> Result<T, (io::Error, Option<Refused>)> {
    let mut handshake = pin!(handshake);
    std::future::poll_fn(|cx| {
        REFUSED.set(None);
        match handshake.as_mut().poll(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err((error, REFUSED.take()))),
            Poll::Ready(Ok(done)) => Poll::Ready(Ok(done)),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Why path validation failed.
pub(super) fn of_chain(refusal: &Refusal, leaf: &Certificate, trusted: &[PathBuf], now_secs: i64) -> String {
    match refusal {
        Refusal::UnknownAuthority => format!("no CA {} has signed the client's certificate", among(trusted.first())),
        Refusal::Expired if now_secs > leaf.valid_secs.1 => format!("the client's certificate has expired on {}", leaf.ends()),
        Refusal::Expired if now_secs < leaf.valid_secs.0 => {
            format!("the client's certificate isn't valid before {}: compare the clocks", leaf.begins())
        }
        Refusal::Expired => "the client's certificate is valid, but that of a CA above it has expired, or isn't valid yet".into(),
        Refusal::Usage => "the client's certificate isn't made for clients: its extended key usage lacks clientAuth".into(),
        _ => String::new(),
    }
}

/// Why a certificate counts as revoked.
pub(super) fn of_list(list: &[PathBuf], is_readable: bool) -> String {
    let list = list.first().map(|path| path.display().to_string()).unwrap_or_default();
    match is_readable {
        true => format!("the client's certificate, or a CA's above it, is revoked in {list}"),
        false => format!("{list} can't be read, so every certificate counts as revoked"),
    }
}

/// Why a valid certificate isn't allowed.
pub(super) fn of_owner(allowed: &Allowed) -> String {
    match allowed {
        Allowed::All => String::new(),
        Allowed::CommonNames(names) => {
            format!("the client's certificate is valid, but only the common name {} is allowed", names.join(" or "))
        }
        Allowed::Hosts(hosts) => format!("the client's certificate is valid, but only one for {} is allowed", hosts.join(" or ")),
    }
}

/// Why a handshake failed in which this side rejected no certificate. `own` is the certificate that
/// was presented to the client.
pub(super) fn of_handshake(error: &io::Error, own: Option<&Certificate>, trusted: Option<&PathBuf>, now_secs: i64) -> String {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateRevoked, CertificateUnknown, UnknownCA, UnsupportedCertificate};
    match (error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()), own) {
        (Some(Error::NoCertificatesPresented), _) => {
            format!("the client has shown no certificate; it needs one of a CA {}", among(trusted))
        }
        (
            Some(Error::AlertReceived(
                BadCertificate | CertificateExpired | CertificateRevoked | CertificateUnknown | UnknownCA | UnsupportedCertificate,
            )),
            Some(own),
        ) => match now_secs > own.valid_secs.1 {
            true => format!("the client refuses this member's certificate, which has expired on {}", own.ends()),
            false => format!(
                "the client refuses this member's certificate ({}): it must trust the CA {}, and call a host that the certificate names",
                own.subject(),
                own.issuer()
            ),
        },
        _ => String::new(),
    }
}

fn among(file: Option<&PathBuf>) -> String {
    file.map_or_else(|| "that this machine trusts".into(), |file: &PathBuf| format!("in {}", Path::display(file)))
}
