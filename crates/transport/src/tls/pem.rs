//! Lenient PEM parser: accepts all that Go does, for compatibility with etcd, and files that differ
//! only in formatting.
//!
//! | in the file | Go | here |
//! |---|---|---|
//! | text around the blocks, CRLF, trailing whitespace | accepted | accepted |
//! | a byte order mark, UTF-16, leading whitespace | not found | accepted |
//! | CR line ends, a literal `\n`, a block in one line | not found | accepted |
//! | raw DER (`.der`, `.cer`) | not found | accepted through [`der()`] |
//! | another character before `-----BEGIN` | not found | not found |
//!
//! A character before a block may mean that it was commented out.
//!
//! `file_content.rs` diagnoses the files that aren't accepted.

use super::x509::{Certificate, Key};
use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use std::borrow::Cow;

/// Go ignores the trailing bits of the last base64 character.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// One block of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The block's type, such as `CERTIFICATE`.
    pub label: String,
    /// Lines such as `Proc-Type: 4,ENCRYPTED` before the content.
    pub headers: Vec<String>,
    /// The decoded content.
    pub content: Vec<u8>,
}

impl Block {
    /// Whether its content is encrypted with a passphrase.
    pub fn is_encrypted(&self) -> bool {
        self.label.starts_with("ENCRYPTED")
            || self.headers.iter().any(|header| header.contains("ENCRYPTED"))
    }

    /// Whether it holds a private key.
    pub fn is_private_key(&self) -> bool {
        self.label == "PRIVATE KEY" || self.label.ends_with(" PRIVATE KEY")
    }

    /// Whether it holds a certificate, under one of the names that openssl has for it.
    pub fn is_certificate(&self) -> bool {
        matches!(self.label.as_str(), "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE")
    }

    /// Returns the content without the trust settings that openssl appends to a `TRUSTED
    /// CERTIFICATE`. They aren't part of the certificate.
    pub(super) fn into_certificate(self) -> Vec<u8> {
        match super::x509::first(&self.content).filter(|_| self.label == "TRUSTED CERTIFICATE") {
            Some(first) => first.to_vec(),
            None => self.content,
        }
    }
}

/// Returns all blocks of a file. Each begins on its own line; surrounding text and broken blocks
/// are skipped.
pub fn blocks(file: &[u8]) -> Vec<Block> {
    read(file).0
}

/// Returns all blocks of a file, and why others were skipped.
pub(super) fn read(file: &[u8]) -> (Vec<Block>, Vec<String>) {
    let (text, mut blocks, mut broken) = (text(file), Vec::new(), Vec::new());
    let mut open = None::<(Block, String)>;
    let mut lines = text
        .split(['\n', '\r'])
        .map(|line| line.trim_matches(is_blank))
        .filter(|line| !line.is_empty());
    let mut rest = None;
    while let Some(line) = rest.take().or_else(|| lines.next()) {
        if let Some(begun) = line.strip_prefix(BEGIN) {
            if let Some((block, _)) = open.take() {
                broken.push(format!("a block {} has no end", block.label));
            }
            let Some((label, after)) = begun.split_once(DASHES) else { continue };
            rest = Some(after.trim_matches(is_blank)).filter(|after| !after.is_empty());
            open = Some((
                Block { label: label.to_owned(), headers: Vec::new(), content: Vec::new() },
                String::new(),
            ));
        } else if let (Some((block, encoded)), Some((before, end))) =
            (&mut open, line.split_once(END))
        {
            let (label, after) = end.split_once(DASHES).unwrap_or((end, ""));
            rest = Some(after.trim_matches(is_blank)).filter(|after| !after.is_empty());
            encoded.extend(before.chars().filter(|character| !is_blank(*character)));
            match BASE64.decode(&*encoded) {
                _ if label != block.label => {
                    broken.push(format!("a block {} has the end of another one", block.label));
                }
                Ok(content) => blocks.push(Block { content, ..block.clone() }),
                Err(_) => {
                    broken.push(format!("a block {} is damaged: it isn't all base64", block.label))
                }
            }
            open = None;
        } else if let Some((block, encoded)) = &mut open {
            if encoded.is_empty() && line.contains(':') {
                block.headers.push(line.to_owned());
            } else {
                encoded.extend(line.chars().filter(|character| !is_blank(*character)));
            }
        }
    }
    broken.extend(open.map(|(block, _)| format!("a block {} has no end", block.label)));
    (blocks, broken)
}

/// Whitespace, quotes and invisible characters, as found in text that was copied from a web page or
/// a variable, or saved by an editor.
fn is_blank(character: char) -> bool {
    character.is_whitespace()
        || matches!(
            character,
            '"' | '\'' | '\u{feff}' | '\u{200b}'..='\u{200d}' | '\u{2060}' | '\0'
        )
}

/// Decodes the file to a string. Windows saves some files in UTF-16, and a file copied from JSON or
/// a variable has a literal `\n`.
fn text(file: &[u8]) -> Cow<'_, str> {
    let wide = |pair: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = file[2..].as_chunks::<2>().0.iter().map(|two| pair(*two)).collect();
        Cow::<str>::Owned(String::from_utf16_lossy(&units))
    };
    let text = match file {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => String::from_utf8_lossy(file),
    };
    if text.contains("-----\\") {
        text.replace("\\r", "").replace("\\n", "\n").into()
    } else {
        text
    }
}

/// Returns the content of a raw DER file, as Windows saves certificates: one SEQUENCE and nothing
/// else.
pub fn der(file: &[u8]) -> Option<&[u8]> {
    super::x509::first(file).filter(|first| first.len() == file.len())
}

/// Returns the certificates of a file.
pub fn certificates(file: &[u8]) -> Vec<Vec<u8>> {
    let found: Vec<_> = blocks(file)
        .into_iter()
        .filter(Block::is_certificate)
        .map(Block::into_certificate)
        .collect();
    match der(file).filter(|der| found.is_empty() && Certificate::parse(der).is_ok()) {
        Some(der) => vec![der.to_vec()],
        None => found,
    }
}

/// Returns the first private key. Its label often names the wrong encoding, so don't rely on it.
pub fn private_key(file: &[u8]) -> Option<Block> {
    let found = blocks(file).into_iter().find(Block::is_private_key);
    let bare = |der: &[u8]| Block {
        label: "PRIVATE KEY".into(),
        headers: Vec::new(),
        content: der.to_vec(),
    };
    found.or_else(|| der(file).filter(|der| Certificate::parse(der).is_err()).map(bare))
}

/// Returns a public key, either bare or from a certificate. As with private keys, labels are
/// ignored.
pub fn public_key(file: &[u8]) -> Option<Key> {
    let first = blocks(file).into_iter().next()?.content;
    Certificate::parse(&first)
        .map_or_else(|_| Key::parse_bare(&first), |certificate| Some(certificate.key))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN X-----\nMAMCAQU=\n-----END X-----\n";

    #[test]
    fn formatting_differences_are_accepted() {
        let expected = blocks(BLOCK.as_bytes());
        assert_eq!((expected.len(), &expected[0].content[..]), (1, &[0x30, 3, 2, 1, 5][..]));
        let wide = |begin: [u8; 2], bytes: fn(u16) -> [u8; 2]| {
            [begin.to_vec(), BLOCK.encode_utf16().flat_map(bytes).collect()].concat()
        };
        for file in [
            format!("\u{feff}{BLOCK}").into_bytes(),
            BLOCK.replace('\n', "\r\n").into_bytes(),
            BLOCK.replace('\n', "\r").into_bytes(),
            BLOCK.replace('\n', "\\n").into_bytes(),
            BLOCK.replace('\n', " ").into_bytes(),
            format!("\"{}\"", BLOCK.replace('\n', "\\n")).into_bytes(),
            BLOCK.replace('\n', "\n\n").into_bytes(),
            format!("  {}", BLOCK.replace('\n', " \u{a0}\n\t  ")).into_bytes(),
            format!("Bag Attributes\n  name: x\n{BLOCK}# the end").into_bytes(),
            wide([0xff, 0xfe], u16::to_le_bytes),
            wide([0xfe, 0xff], u16::to_be_bytes),
        ] {
            assert_eq!(blocks(&file), expected, "{}", String::from_utf8_lossy(&file));
        }
    }

    #[test]
    fn a_chain_may_stand_in_one_line() {
        assert_eq!(blocks(BLOCK.repeat(3).replace('\n', " ").as_bytes()).len(), 3);
    }

    #[test]
    fn commented_out_or_broken_blocks_are_skipped() {
        for (file, why) in [
            (format!("#{BLOCK}"), None),
            (BLOCK.replace("MAMC", "MA%C"), Some("it isn't all base64")),
            (BLOCK.replace("END X", "END Y"), Some("has the end of another one")),
            (BLOCK.replace("-----END X-----", ""), Some("has no end")),
        ] {
            let (found, broken) = read(file.as_bytes());
            assert_eq!(found, [], "{file}");
            assert_eq!(broken.len(), usize::from(why.is_some()), "{file}");
            assert!(broken.concat().contains(why.unwrap_or_default()), "{broken:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_file_is_too_odd(file in proptest::collection::vec(0_u8.., 0..200), at in 0..BLOCK.len(), byte in 0_u8..) {
            let mut changed = BLOCK.as_bytes().to_vec();
            changed[at] = byte;
            for file in [file, changed] {
                let _ = (certificates(&file), private_key(&file), public_key(&file));
            }
        }
    }
}
