//! Explains to an operator why a client's handshake was rejected: whose certificate it was and what
//! is wrong with it. `go_errors.rs` has Go's error messages, which tools match on.

use super::settings::Allowed;
use super::x509::{Certificate, ChainError};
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
    static LAST_REJECTED: Cell<Option<RejectedCertificate>> = const { Cell::new(None) };
}

/// A rejected client certificate.
pub(super) struct RejectedCertificate {
    pub certificate: Arc<Certificate>,
    /// Empty if the error is enough.
    pub explanation: String,
}

/// Records the certificate that this thread rejects, for [`run_handshake`].
pub(super) fn record(certificate: Certificate, explanation: String) {
    LAST_REJECTED
        .set(Some(RejectedCertificate { certificate: Arc::new(certificate), explanation }));
}

/// Drives a handshake. If it rejects a certificate, that is returned with the error.
pub(super) async fn run_handshake<T>(
    handshake: impl Future<Output = io::Result<T>>,
) -> Result<T, (io::Error, Option<RejectedCertificate>)> {
    let mut handshake = pin!(handshake);
    std::future::poll_fn(|cx| {
        LAST_REJECTED.set(None);
        match handshake.as_mut().poll(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err((error, LAST_REJECTED.take()))),
            Poll::Ready(Ok(done)) => Poll::Ready(Ok(done)),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Why path validation failed.
pub(super) fn explain_chain(
    refusal: &ChainError,
    leaf: &Certificate,
    trusted: &[PathBuf],
    now_secs: i64,
) -> String {
    match refusal {
        ChainError::UnknownAuthority => {
            format!("no CA {} has signed the client's certificate", among(trusted.first()))
        }
        ChainError::Expired if now_secs > leaf.valid_secs.1 => {
            format!("the client's certificate has expired on {}", leaf.not_after())
        }
        ChainError::Expired if now_secs < leaf.valid_secs.0 => {
            format!(
                "the client's certificate isn't valid before {}: compare the clocks",
                leaf.not_before()
            )
        }
        ChainError::Expired => {
            "the client's certificate is valid, but that of a CA above it has expired, or isn't \
             valid yet"
                .into()
        }
        ChainError::Usage => {
            "the client's certificate isn't made for clients: its extended key usage lacks \
             clientAuth"
                .into()
        }
        _ => String::new(),
    }
}

/// Why a certificate counts as revoked.
pub(super) fn explain_revocation(list: &[PathBuf], is_readable: bool) -> String {
    let list = list.first().map(|path| path.display().to_string()).unwrap_or_default();
    match is_readable {
        true => format!("the client's certificate, or a CA's above it, is revoked in {list}"),
        false => format!("{list} can't be read, so every certificate counts as revoked"),
    }
}

/// Why a valid certificate isn't allowed.
pub(super) fn explain_allow_list(allowed: &Allowed) -> String {
    match allowed {
        Allowed::All => String::new(),
        Allowed::CommonNames(names) => {
            format!(
                "the client's certificate is valid, but only the common name {} is allowed",
                names.join(" or ")
            )
        }
        Allowed::Hosts(hosts) => format!(
            "the client's certificate is valid, but only one for {} is allowed",
            hosts.join(" or ")
        ),
    }
}

/// Why a handshake failed in which this side rejected no certificate. `own` is the certificate that
/// was presented to the client.
pub(super) fn explain_handshake(
    error: &io::Error,
    own: Option<&Certificate>,
    trusted: Option<&PathBuf>,
    now_secs: i64,
) -> String {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRevoked, CertificateUnknown, UnknownCA,
        UnsupportedCertificate,
    };
    match (error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()), own) {
        (Some(Error::NoCertificatesPresented), _) => {
            format!("the client has shown no certificate; it needs one of a CA {}", among(trusted))
        }
        (
            Some(Error::AlertReceived(
                BadCertificate
                | CertificateExpired
                | CertificateRevoked
                | CertificateUnknown
                | UnknownCA
                | UnsupportedCertificate,
            )),
            Some(own),
        ) => match now_secs > own.valid_secs.1 {
            true => format!(
                "the client refuses this member's certificate, which has expired on {}",
                own.not_after()
            ),
            false => format!(
                "the client refuses this member's certificate ({}): it must trust the CA {}, \
                 and call a host that the certificate names",
                own.subject(),
                own.issuer()
            ),
        },
        _ => String::new(),
    }
}

fn among(file: Option<&PathBuf>) -> String {
    file.map_or_else(
        || "that this machine trusts".into(),
        |file: &PathBuf| format!("in {}", Path::display(file)),
    )
}
