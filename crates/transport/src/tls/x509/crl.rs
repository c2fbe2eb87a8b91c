//! Certificate revocation lists (CRLs; RFC 5280, section 5). Like etcd, this reads only the serial
//! numbers.

use super::Malformed;
use super::der::{Fields, GENERALIZED_TIME, INTEGER, SEQUENCE, UTC_TIME};

/// Returns the serial numbers of a CRL of version 1 (openssl's default) or 2.
pub fn revoked(list: &[u8]) -> Result<Vec<Vec<u8>>, Malformed> {
    let parts = &mut Fields(list).inside(SEQUENCE).ok_or(Malformed("malformed crl"))?;
    serials(parts).ok_or(Malformed("malformed tbs crl"))
}

fn serials(parts: &mut Fields<'_>) -> Option<Vec<Vec<u8>>> {
    let body = &mut parts.inside(SEQUENCE)?;
    // A version 1 CRL has no version field.
    body.optional(INTEGER)?;
    let (_algorithm, _issuer, _made) =
        (body.inside(SEQUENCE)?, body.inside(SEQUENCE)?, body.time()?);
    for kind in [UTC_TIME, GENERALIZED_TIME] {
        body.optional(kind)?;
    }
    // Without revocations the list is absent or empty.
    let entries = &mut Fields(body.optional(SEQUENCE)?.unwrap_or_default());
    let mut serials = Vec::new();
    while !entries.is_empty() {
        serials.push(entries.inside(SEQUENCE)?.number()?.to_vec());
    }
    Some(serials)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::pem;

    /// The output of `openssl ca -gencrl` with default settings.
    const OF_VERSION_1: &str = "-----BEGIN X509 CRL-----
MIHBMGgwCgYIKoZIzj0EAwIwDTELMAkGA1UEAwwCY2EXDTI2MTIyMjIxMjgwNVoY
DzIxMjYxMTI4MjEyODA1WjArMBICAQUXDTI1MDEwMTAwMDAwMFowFQIEAJoCAxcN
MjUwMTAxMDAwMDAwWjAKBggqhkjOPQQDAgNJADBGAiEAsg1RFNOU80YAJQotbyvi
sr7Ymcsxit+YeqLePQ9SlSgCIQDN9y2jCLF7GgeJHGUzGHORb9QpYOFPnGltG090
jJtk9Q==
-----END X509 CRL-----";

    #[test]
    fn a_list_of_version_1_is_read() {
        let list = pem::blocks(OF_VERSION_1.as_bytes()).remove(0).content;
        assert_eq!(revoked(&list), Ok(vec![vec![5], vec![0x9a, 2, 3]]));
        assert_eq!(revoked(&list[..100]), Err(Malformed("malformed crl")));
    }
}
