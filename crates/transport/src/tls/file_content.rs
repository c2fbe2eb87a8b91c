//! Diagnostics for a file that should hold a certificate, a key or a CRL: Go's error message, plus
//! what the file actually is and how to convert it.

use super::pem;
use std::path::Path;

/// What a file contains instead of what was expected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileContent {
    labels: Vec<String>,
    /// A description for when the PEM labels don't give one.
    fallback: String,
}

impl FileContent {
    /// Inspects a file.
    pub fn of(file: &[u8]) -> Self {
        let (blocks, broken) = pem::read(file);
        let fallback = broken.into_iter().next().unwrap_or_else(|| {
            if blocks.is_empty() { of_bytes(file).into() } else { String::new() }
        });
        Self { labels: blocks.into_iter().map(|block| block.label).collect(), fallback }
    }

    /// Go's message for a missing certificate, key or CA.
    pub(super) fn missing(&self, what: &str) -> String {
        match (what, &self.labels[..]) {
            (_, []) => format!("failed to find any PEM data in {what} input"),
            ("key", [only]) if only == "CERTIFICATE" => {
                "found a certificate rather than a key in the PEM for the private key".into()
            }
            ("certificate", [only]) if only.ends_with("PRIVATE KEY") => {
                "failed to find certificate PEM data in certificate input, but did find a \
                 private key; PEM inputs may have been switched"
                    .into()
            }
            (_, labels) => {
                format!(
                    "failed to find a {what} in {what} input after skipping PEM blocks of the \
                     following types: {}",
                    labels.join(", ")
                )
            }
        }
    }

    /// Describes what the file at `path` is instead of `what`, and how to convert it.
    pub(super) fn describe(&self, what: &str, path: &Path) -> String {
        format!(
            "{}: {}",
            path.display(),
            self.kind(what).replace("FILE", &path.display().to_string())
        )
    }

    /// The same without the file's name.
    pub(super) fn kind(&self, what: &str) -> String {
        let Some(label) = self.labels.first() else { return self.fallback.clone() };
        let known = match label.as_str() {
            "CERTIFICATE REQUEST" | "NEW CERTIFICATE REQUEST" => {
                "it is a request, not a certificate: have a CA sign it"
            }
            "X509 CRL" if what == "revocation list" => "its content is damaged",
            "X509 CRL" => "it is a revocation list",
            "PKCS7" | "CMS" => {
                "it is PKCS#7: `openssl pkcs7 -print_certs -in FILE -out NEW` writes its \
                 certificates"
            }
            "OPENSSH PRIVATE KEY" => "it is a key for SSH, which no certificate uses",
            "EC PARAMETERS" | "DH PARAMETERS" => "it has only the parameters of a key",
            "PUBLIC KEY" | "RSA PUBLIC KEY" | "EC PUBLIC KEY" => "it is a public key",
            "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => "it is a certificate",
            "DSA PRIVATE KEY" => "it is a key for DSA, which TLS doesn't use any more",
            _ if label.ends_with("PRIVATE KEY") && what == "key" => {
                "its content is not an RSA, ECDSA or Ed25519 key"
            }
            _ if label.ends_with("PRIVATE KEY") => "it is a private key",
            _ if !self.fallback.is_empty() => return self.fallback.clone(),
            other => return format!("it holds {other}"),
        };
        known.into()
    }
}

/// The OIDs 1.2.840.113549.1.7.1 and 2, which identify PKCS#12 and PKCS#7 files.
const DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 1];
const SIGNED: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];
/// Either OID is within this many bytes of the start.
const HEAD_BYTES: usize = 64;

/// Describes a file without PEM blocks.
fn of_bytes(file: &[u8]) -> &'static str {
    let head = &file[..file.len().min(HEAD_BYTES)];
    let has = |id: &[u8]| head.windows(id.len()).any(|bytes| bytes == id);
    match file.trim_ascii() {
        [] => "it is empty",
        [0xfe, 0xed, 0xfe, 0xed, ..] => {
            "it is a Java keystore: `keytool -importkeystore` converts it to PKCS#12, and \
             openssl converts that to PEM"
        }
        [0x30, ..] if has(DATA) => {
            "it is PKCS#12: `openssl pkcs12 -nodes -in FILE -out NEW` writes its certificate \
             and key as PEM"
        }
        [0x30, ..] if has(SIGNED) => {
            "it is PKCS#7: `openssl pkcs7 -inform DER -print_certs -in FILE -out NEW` writes \
             its certificates as PEM"
        }
        [b's', b's', b'h', b'-', ..] => "it is a public key for SSH",
        [b'M', b'I', b'I', ..] => {
            "it has the base64 of PEM, but not the lines -----BEGIN ...----- and -----END \
             ...----- around it"
        }
        text if text.windows(6).any(|word| word == b"BEGIN ") => {
            "none of its lines begins with -----BEGIN and ends with -----, five dashes each"
        }
        _ => "it has no line -----BEGIN ...-----",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_called_what_they_are() {
        let block = |label: &str| {
            format!("-----BEGIN {label}-----\nMAMCAQU=\n-----END {label}-----\n").into_bytes()
        };
        let pkcs12 =
            [&[0x30, 0x82, 9, 9, 2, 1, 3, 0x30, 0x82, 9, 9, 6, 9][..], DATA, &[0; 99]].concat();
        for (file, part) in [
            (block("CERTIFICATE REQUEST"), "is a request, not a certificate"),
            (block("X509 CRL"), "revocation list"),
            (block("OPENSSH PRIVATE KEY"), "for SSH"),
            (block("EC PRIVATE KEY"), "private key"),
            (block("CERTIFICATE"), "is a certificate"),
            (block("SOMETHING"), "it holds SOMETHING"),
            (b"-----BEGIN CERTIFICATE-----\nMAMC".to_vec(), "a block CERTIFICATE has no end"),
            (b"----BEGIN CERTIFICATE----\nMAMCAQU=\n".to_vec(), "five dashes"),
            (b"MIIBMAMCAQU=\n".to_vec(), "base64 of PEM"),
            (b" \n".to_vec(), "is empty"),
            (pkcs12, "openssl pkcs12 -nodes -in a.pem"),
            (b"hello".to_vec(), "no line -----BEGIN"),
        ] {
            let description = FileContent::of(&file).describe("certificate", Path::new("a.pem"));
            assert!(
                description.contains(part),
                "{description:?} of {}",
                String::from_utf8_lossy(&file)
            );
        }
    }
}
