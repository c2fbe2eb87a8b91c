//! Differential fuzzing against Go, through `tools/gorules`: what is accepted here, Go must accept.
//!
//! A mutated chain would fail its signature check, and most mutations would break a length. So a
//! chain is mutated in a form without lengths or signatures, and then encoded and signed: each
//! field is its tag, its content and [`END`]. At the top are the host and the certificates' bodies.

use super::der::{BITS, Fields, OCTETS, SEQUENCE, SET, compound};
use super::tests::{KNOWN, NOW_SECS, go_results};
use super::{Certificate, Roots, revoked, verify};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rusd_testkit::mutate::fuzz;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

const END: u8 = 0xfe;
/// Precedes a content byte that equals it or [`END`].
const ESCAPE: u8 = 0xfd;
/// The tag of an OCTET STRING that holds fields, as the value of an extension does.
const NESTED: u8 = OCTETS | CONSTRUCTED;
const CONSTRUCTED: u8 = 0x20;
/// The tags at the top.
const HOST: u8 = 0x16;
const SENT: u8 = SEQUENCE;
const TRUSTED: u8 = SET;
const ED25519: &[u8] = &[SEQUENCE, 5, 6, 3, 0x2b, 0x65, 0x70];

/// A running `gorules -verify`.
struct Go(Child, BufReader<ChildStdout>);

impl Go {
    fn start() -> Self {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tools/bin/gorules");
        let mut command = Command::new(program);
        let child = command.arg("-verify").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.expect("`make tools` has built gorules");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        Self(child, output)
    }

    fn assert_accepts(&mut self, host: &str, sent: &[Vec<u8>], trusted: &[Vec<u8>]) {
        let encode =
            |all: &[Vec<u8>]| all.iter().map(|der| BASE64_STANDARD.encode(der)).collect::<Value>();
        let chain = json!({"Host": host, "Sent": encode(sent), "Trusted": encode(trusted)});
        let input = self.0.stdin.as_mut().expect("a pipe");
        input.write_all(format!("{chain}\n").as_bytes()).expect("gorules runs");
        let mut verdict = String::new();
        self.1.read_line(&mut verdict).expect("gorules runs");
        assert!(verdict == "\n", "Go rejects {chain}: {verdict}");
    }
}

impl Drop for Go {
    fn drop(&mut self) {
        // This closes its input, which ends it.
        let _ = self.0.wait();
    }
}

fn field(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = match u16::try_from(content.len()).expect("a short input").to_be_bytes() {
        [0, low @ ..0x80] => vec![low],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag][..], &length, content].concat()
}

/// Converts DER to the form without lengths.
fn loosen(der: &[u8]) -> Option<Vec<u8>> {
    let (mut fields, mut loose) = (Fields(der), Vec::new());
    while !fields.is_empty() {
        let field = fields.any()?;
        let is_nested = field.tag & CONSTRUCTED != 0 || field.tag == OCTETS;
        match is_nested.then(|| loosen(field.content)).flatten() {
            Some(inner) => loose.extend([&[field.tag | CONSTRUCTED][..], &inner].concat()),
            None => {
                loose.push(field.tag);
                for byte in field.content {
                    loose.extend(matches!(*byte, END | ESCAPE).then_some(ESCAPE));
                    loose.push(*byte);
                }
            }
        }
        loose.push(END);
    }
    Some(loose)
}

/// The reverse of [`loosen`]. Fields that lack their end are dropped.
fn tighten(loose: &[u8]) -> Vec<u8> {
    let (mut open, mut content) = (Vec::<(u8, Vec<u8>)>::new(), Vec::new());
    let mut bytes = loose.iter().copied();
    while let Some(byte) = bytes.next() {
        let is_primitive = open.last().is_some_and(|(tag, _)| tag & CONSTRUCTED == 0);
        match byte {
            END => {
                let Some((tag, outer)) = open.pop() else { continue };
                content =
                    [outer, field(if tag == NESTED { OCTETS } else { tag }, &content)].concat();
            }
            ESCAPE if is_primitive => content.extend(bytes.next()),
            _ if is_primitive => content.push(byte),
            tag => open.push((tag, std::mem::take(&mut content))),
        }
    }
    open.into_iter().next().map_or(content, |(_, top)| top)
}

/// The body of a sample certificate, with `key` as its own key and its issuer's.
fn body_with_key(der: &[u8], key: &Ed25519KeyPair) -> Option<Vec<u8>> {
    let mut body = Fields(der).inside(SEQUENCE)?.inside(SEQUENCE)?;
    let mut fields: Vec<&[u8]> = std::iter::from_fn(|| Some(body.any()?.whole)).collect();
    let bits = field(BITS, &[&[0], key.public_key().as_ref()].concat());
    let public_key = field(SEQUENCE, &[ED25519, &bits].concat());
    let serial = usize::from(fields.first()?[0] == compound(0));
    *fields.get_mut(serial + 1)? = ED25519;
    *fields.get_mut(serial + 5)? = &public_key;
    Some(fields.concat())
}

fn chain_seed(chain: &Value, key: &Ed25519KeyPair) -> Option<Vec<u8>> {
    let mut der = field(HOST, chain["host"].as_str().unwrap_or_default().as_bytes());
    for (tag, names) in [(SENT, &chain["sent"]), (TRUSTED, &chain["trusted"])] {
        for name in names.as_array()? {
            let sample = Some(&KNOWN[name.as_str()?]).filter(|sample| sample.len() < 2000)?;
            der.extend(field(tag, &body_with_key(sample, key)?));
        }
    }
    Some(der).filter(|der| der.len() < 3000).and_then(|der| loosen(&der))
}

#[test]
fn fuzz_chains_against_go() {
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("any seed is a key");
    let samples = go_results("certificates-chains");
    let seeds = samples.iter().filter_map(|sample| chain_seed(&sample["value"], &key));
    let mut go = Go::start();
    fuzz(&seeds.collect::<Vec<_>>(), 10_000, |input| {
        let der = tighten(input);
        let (mut host, mut sent, mut trusted) = (String::new(), Vec::new(), Vec::new());
        let mut top = Fields(&der);
        while let Some(part) = top.any() {
            if part.tag == HOST {
                host = String::from_utf8_lossy(part.content).into_owned();
                continue;
            }
            let body = field(SEQUENCE, part.content);
            let signature = field(BITS, &[&[0], key.sign(&body).as_ref()].concat());
            let list = if part.tag == SENT { &mut sent } else { &mut trusted };
            list.push(field(SEQUENCE, &[&body, ED25519, &signature].concat()));
        }
        let parse = |all: &[Vec<u8>]| -> Result<Vec<_>, _> {
            all.iter().map(|der| Certificate::parse(der)).collect()
        };
        let (Ok(chain), Ok(roots)) = (parse(&sent), parse(&trusted)) else { return false };
        let Some((leaf, rest)) = chain.split_first() else { return false };
        let name = Some(&*host).filter(|host| !host.is_empty());
        // rusd ignores such bits. Go rejects the addresses of the network that sort before them.
        let mut constraints = chain.iter().chain(&roots).flat_map(|it| &it.name_constraints);
        let is_comparable = !constraints.any(|it| it.has_host_bits());
        let is_accepted = verify(leaf, rest, &Roots::new(roots), name, NOW_SECS).is_ok();
        if is_accepted && is_comparable {
            go.assert_accepts(&host, &sent, &trusted);
        }
        is_accepted
    });
}

#[test]
fn fuzz_der_against_go() {
    let mut seeds: Vec<Vec<u8>> = KNOWN.values().filter(|der| der.len() < 2000).cloned().collect();
    seeds.sort();
    let mut go = Go::start();
    fuzz(&seeds, 10_000, |der| {
        let _ = revoked(der);
        let Ok(certificate) = Certificate::parse(der) else { return false };
        let _ = (certificate.subject(), certificate.issuer(), certificate.not_after());
        go.assert_accepts("", &[der.to_vec()], &[]);
        true
    });
}
