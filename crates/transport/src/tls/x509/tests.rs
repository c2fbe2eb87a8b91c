//! Differential tests against Go's results, which `tools/gorules` records in `tests/rules`.

use super::*;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use std::collections::HashMap;
use std::path::Path;
use std::sync::LazyLock;

/// The verification time of Go's results: the first second of 2027.
pub(super) const NOW_SECS: i64 = 1_798_761_600;

/// Returns the recorded results of a file.
pub(in crate::tls) fn go_results(format: &str) -> Vec<Value> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/rules")
        .join(format)
        .with_extension("json");
    serde_json::from_slice(&std::fs::read(path).expect("it is kept there")).expect("it is JSON")
}

/// The sample certificates, by name.
pub(super) static KNOWN: LazyLock<HashMap<String, Vec<u8>>> = LazyLock::new(|| {
    let read = |answer: Value| {
        let der =
            BASE64_STANDARD.decode(answer["value"].as_str().unwrap_or_default()).expect("base64");
        (answer["sample"].as_str().expect("a name").to_owned(), der)
    };
    go_results("certificates").into_iter().map(read).collect()
});

/// The certificates that Go accepts and rusd rejects on purpose, from docs/security.md. Each row
/// quotes a word from the names of its samples.
fn refused_on_purpose() -> Vec<String> {
    let text = std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/security.md"),
    )
    .expect("it reads");
    let (_, table) =
        text.split_once("| etcd accepts, and rusd refuses |").expect("the table is there");
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    rows.map(|row| {
        row.split('|')
            .nth(1)
            .expect("a first column")
            .split('`')
            .nth(1)
            .unwrap_or_default()
            .to_owned()
    })
    .collect()
}

#[test]
fn chains_that_go_accepts_are_accepted() {
    let purpose = refused_on_purpose();
    let parse = |names: &Value| -> Result<Vec<Certificate>, Malformed> {
        names
            .as_array()
            .into_iter()
            .flatten()
            .map(|name| Certificate::parse(&KNOWN[name.as_str().expect("a name")]))
            .collect()
    };
    let (mut wrong, mut used) = (Vec::new(), vec![false; purpose.len()]);
    for result in go_results("certificates-chains") {
        let (input, go) = (&result["value"], result["error"].as_str());
        let ours = parse(&input["sent"])
            .and_then(|sent| Ok((sent, Roots::new(parse(&input["trusted"])?))));
        let ours = match ours {
            Ok((sent, roots)) => {
                verify(&sent[0], &sent[1..], &roots, input["host"].as_str(), NOW_SECS)
                    .map_err(|error| error.to_string())
            }
            Err(_) => Err("x509: ".to_owned()),
        };
        let agree = match (&ours, go) {
            (Ok(()), None) => true,
            (Err(ours), Some(go)) => go.starts_with(ours.as_str()),
            _ => false,
        };
        let row = purpose.iter().position(|keyword| {
            result["sample"].as_str().is_some_and(|sample| sample.contains(keyword))
        });
        match row {
            Some(row) if ours.is_err() && go.is_none() => used[row] = true,
            _ if agree => {}
            _ => wrong.push(format!("{result}\n    here: {ours:?}")),
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
    assert!(
        used.iter().all(|used| *used),
        "docs/security.md names what isn't refused: {purpose:?} {used:?}"
    );
}

#[test]
fn certificates_that_go_parses_are_parsed() {
    let whole = go_results("certificates").into_iter().map(|result| {
        let der = KNOWN[result["sample"].as_str().expect("a name")].clone();
        (der, result)
    });
    let damaged = go_results("certificates-damaged").into_iter().map(|result| {
        let mut der = KNOWN[result["sample"].as_str().expect("a name")].clone();
        let number = |at: usize| {
            usize::try_from(result["value"][at].as_u64().expect("a number")).expect("a small one")
        };
        der[number(0)] = u8::try_from(number(1)).expect("a byte");
        (der, result)
    });
    let mut wrong = Vec::new();
    for (der, result) in whole.chain(damaged) {
        let ours = Certificate::parse(&der).map(|_| ());
        if ours.is_ok() != result["error"].is_null() {
            wrong.push(format!("{result}\n    here: {ours:?}"));
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn a_version_that_no_number_holds_is_no_version() {
    let body = b"\x30\x0d\xa0\x0b\x02\x09\0\xff\xff\xff\xff\xff\xff\xff\xff";
    let whole = [&b"\x30\x14"[..], body, b"\x30\0\x03\x01\0"].concat();
    assert_eq!(Certificate::parse(&whole).err(), Some(Malformed("invalid version")));
}

proptest::proptest! {
    /// Certificates are untrusted input.
    #[test]
    fn no_bytes_panic(changes in proptest::collection::vec((0..400_usize, proptest::num::u8::ANY), 1..20), cut in 0..500_usize) {
        for name in ["damaged with an elliptic key", "damaged with an RSA key", "limited to DNS:example.com"] {
            let mut der = KNOWN[name].clone();
            changes.iter().for_each(|(at, to)| if let Some(byte) = der.get_mut(*at) { *byte = *to });
            for bytes in [&der[..], &der[..cut.min(der.len())]] {
                let _ = revoked(bytes);
                if let Ok(read) = Certificate::parse(bytes) {
                    let roots = Roots::new([read.clone()]);
                    let _ = verify(&read, std::slice::from_ref(&read), &roots, Some("localhost"), NOW_SECS);
                }
            }
        }
    }
}
