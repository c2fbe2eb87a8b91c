//! Formats a certificate's distinguished names and dates for log messages.

use super::der::{self, Fields, SEQUENCE, SET};
use time::OffsetDateTime;

/// Names are truncated to this size, since they come from untrusted clients.
const MAX_NAME_BYTES: usize = 200;
/// Attribute types that have a short name. Their OIDs are 2.5.4.N.
const ATTRIBUTES: [(u8, &str); 9] = [
    (3, "CN"),
    (5, "SERIALNUMBER"),
    (6, "C"),
    (7, "L"),
    (8, "ST"),
    (9, "STREET"),
    (10, "O"),
    (11, "OU"),
    (17, "POSTALCODE"),
];

/// Formats a name as Go does: `CN=a,O=b`, most specific first. It was parsed before, so it is
/// well-formed.
pub fn format_name(name: &[u8]) -> String {
    let mut parts = Vec::new();
    let mut sets = Fields(name).inside(SEQUENCE).unwrap_or(Fields(&[]));
    while let Some(mut set) = sets.inside(SET) {
        while let Some(part) = set.inside(SEQUENCE).and_then(attribute) {
            parts.push(part);
        }
    }
    parts.reverse();
    join_truncated(parts)
}

/// An attribute of a name: its OID, its string tag, and its value.
pub type NameAttribute = (Vec<u64>, u8, String);

/// Returns the attributes of a name in order; `None` if an RDN has several, or one is malformed.
pub fn parts(name: &[u8]) -> Option<Vec<NameAttribute>> {
    let (mut sets, mut parts) = (Fields(name).inside(SEQUENCE)?, Vec::new());
    while !sets.is_empty() {
        let mut set = sets.inside(SET)?;
        let mut pair = set.inside(SEQUENCE)?;
        let (kind, value) = (oid_arcs(pair.identifier()?), pair.any()?);
        if !set.is_empty() {
            return None;
        }
        parts.push((kind, value.tag, der::text(&value)?));
    }
    Some(parts)
}

/// The arcs of an OID. Its first byte encodes two of them.
fn oid_arcs(identifier: &[u8]) -> Vec<u64> {
    let number = |bytes: &[u8]| {
        bytes.iter().fold(0, |number: u64, byte| number << 7 | u64::from(byte & 0x7f))
    };
    let mut oid_arcs: Vec<u64> =
        identifier.split_inclusive(|byte| byte & 0x80 == 0).map(number).collect();
    if let Some(first) = oid_arcs.first_mut() {
        let top = (*first / 40).min(2);
        *first -= top * 40;
        oid_arcs.insert(0, top);
    }
    oid_arcs
}

/// Joins several names, and truncates the result.
pub fn join_truncated(names: impl IntoIterator<Item = String>) -> String {
    let mut text = names.into_iter().collect::<Vec<_>>().join(",");
    if text.len() > MAX_NAME_BYTES {
        text.truncate(text.floor_char_boundary(MAX_NAME_BYTES));
        text.push_str("...");
    }
    text
}

fn attribute(mut pair: Fields<'_>) -> Option<String> {
    let kind = pair.identifier()?;
    let value = der::text(&pair.any()?)?;
    let known = ATTRIBUTES.iter().find(|(number, _)| *kind == [0x55, 4, *number]);
    // Other types have long OIDs, and their values are self-explanatory.
    Some(known.map_or_else(|| value.clone(), |(_, name)| format!("{name}={value}")))
}

/// Formats a time in Unix seconds as RFC 3339.
pub fn date(secs: i64) -> String {
    let Ok(time) = OffsetDateTime::from_unix_timestamp(secs) else {
        return format!("{secs} s after 1970");
    };
    let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.to_hms());
    format!("{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z", u8::from(month))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Certificate;
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    fn subject(names: &[(DnType, &str)], hosts: &[&str]) -> String {
        let mut params =
            CertificateParams::new(hosts.iter().map(ToString::to_string).collect::<Vec<_>>())
                .expect("names");
        params.distinguished_name = DistinguishedName::new();
        names.iter().for_each(|(kind, name)| params.distinguished_name.push(kind.clone(), *name));
        let certificate =
            params.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate");
        Certificate::parse(certificate.der()).expect("it reads").subject()
    }

    #[test]
    fn a_name_is_taken_apart() {
        let name = [0x30, 0x0c, 0x31, 0x0a, 0x30, 0x08, 0x06, 3, 0x55, 4, 3, 0x13, 1, b'a'];
        assert_eq!(parts(&name), Some(vec![(vec![2, 5, 4, 3], 0x13, "a".into())]));
        // 0.9.2342.19200300.100.1.25, the domain component.
        assert_eq!(
            oid_arcs(&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25]),
            [0, 9, 2342, 19_200_300, 100, 1, 25]
        );
        assert_eq!(parts(&name[..8]), None);
    }

    #[test]
    fn the_subject_is_formatted_as_in_go() {
        assert_eq!(
            subject(&[(DnType::OrganizationName, "Acme"), (DnType::CommonName, "b")], &["x"]),
            "CN=b,O=Acme"
        );
        assert_eq!(subject(&[], &["db.example", "10.0.0.7"]), "db.example,10.0.0.7");
        assert!(subject(&[(DnType::CommonName, "ä".repeat(300).as_str())], &[]).ends_with("ää..."));
        assert_eq!(
            (date(1_798_761_600), date(0)),
            ("2027-01-01T00:00:00Z".into(), "1970-01-01T00:00:00Z".into())
        );
    }
}
