//! Go-compatible TLS error messages. Runbooks, alerts and etcd's own tests search logs for them.

use crate::dial_error::DialError;
pub(crate) use crate::dial_error::NO_TLS;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};
use std::io;

/// A trusted CA has signed the certificate, but it isn't on the allow list.
pub(crate) const NOT_ALLOWED: &str = "client certificate authentication failed";

/// Translates a rustls error to Go's message.
pub(crate) fn of(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => format!("remote error: tls: {}", alert_message(*alert)),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".into(),
        Error::InvalidCertificate(error) => {
            format!("tls: failed to verify certificate: {}", certificate_message(error))
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => NO_TLS.into(),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "tls: no cipher suite supported by both client and server".into()
        }
        Error::PeerIncompatible(reason) => format!("tls: incompatible peer: {reason:?}"),
        Error::NoApplicationProtocol => {
            "tls: client requested unsupported application protocols".into()
        }
        other => format!("tls: {other}"),
    }
}

/// Returns the same error, with Go's message if it came from TLS.
pub(crate) fn to_go_error(error: io::Error) -> io::Error {
    let cause = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        None => return error,
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => DialError::NotTls,
        Some(alert @ Error::AlertReceived(_)) => DialError::TlsAlert(of(alert)),
        Some(other) => DialError::Tls(of(other)),
    };
    io::Error::new(error.kind(), cause)
}

/// Describes a connection error: Go's message for a TLS failure, or the OS error.
pub(crate) fn of_io(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(tls) => of(tls),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".into(),
        None => rusd_sys::os_error_text(error),
    }
}

fn certificate_message(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer => "x509: certificate signed by unknown authority".into(),
        CertificateError::Expired => "x509: certificate has expired or is not yet valid".into(),
        CertificateError::BadSignature => "tls: invalid signature by the certificate's key".into(),
        CertificateError::Revoked => "transport: certificate revoked".into(),
        CertificateError::NotValidForName => NOT_ALLOWED.into(),
        // `verify.rs` puts its own message there.
        CertificateError::NotValidForNameContext { presented, .. } => presented.concat(),
        other => format!("x509: {other}"),
    }
}

/// Go's messages for TLS alerts.
fn alert_message(alert: AlertDescription) -> String {
    let text = match alert {
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::BadRecordMac => "bad record MAC",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        other => return format!("alert({})", u8::from(other)),
    };
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_read_as_gos() {
        let invalid = Error::InvalidCertificate;
        for (error, text) in [
            (
                Error::AlertReceived(AlertDescription::BadCertificate),
                "remote error: tls: bad certificate",
            ),
            (
                Error::AlertReceived(AlertDescription::UnknownCA),
                "remote error: tls: unknown certificate authority",
            ),
            (Error::NoCertificatesPresented, "tls: client didn't provide a certificate"),
            (
                invalid(CertificateError::UnknownIssuer),
                "tls: failed to verify certificate: x509: certificate signed by unknown authority",
            ),
        ] {
            assert_eq!(of(&error), text);
        }
        assert_eq!(
            of_io(&io::Error::new(io::ErrorKind::InvalidData, Error::NoCertificatesPresented)),
            of(&Error::NoCertificatesPresented)
        );
    }
}
