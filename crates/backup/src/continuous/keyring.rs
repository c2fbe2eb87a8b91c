//! The backup key file: one key a line, 32 bytes in base64 or hex. The first key encrypts, and all
//! of them decrypt, so a rotation adds a line at the top.

use super::ArchiveError;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rusd_config::StoreAccess;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Size limit of a key or credentials file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A master key, from which each object's key is derived.
pub struct Key {
    /// Identifies the key in objects and messages without revealing it; 0 for [`PLAINTEXT`].
    pub id: u64,
    pub secret: [u8; 32],
}

/// The public key that checksums objects that are not encrypted.
const PLAINTEXT: Key = Key { id: 0, secret: [0; 32] };

/// The keys that may be used. There is at least one.
pub struct Keyring {
    keys: Vec<Key>,
    file: Option<PathBuf>,
}

impl Keyring {
    pub fn read(access: &StoreAccess) -> Result<Self, ArchiveError> {
        let mut keys = Vec::new();
        if let Some(path) = &access.key_file {
            let invalid = |problem| ArchiveError::KeyFile { path: path.clone(), problem };
            for (number, line) in (1..).zip(read_text(path)?.lines().map(str::trim)) {
                if !line.is_empty() && !line.starts_with('#') {
                    keys.push(Key::parse(line).ok_or_else(|| {
                        invalid(format!("line {number} is not 32 bytes in base64 or hex"))
                    })?);
                }
            }
            if keys.is_empty() {
                return Err(invalid("it holds no key".into()));
            }
        }
        if keys.is_empty() || access.plaintext {
            keys.push(PLAINTEXT);
        }
        Ok(Self { keys, file: access.key_file.clone() })
    }

    /// The key for new objects.
    pub fn current(&self) -> &Key {
        &self.keys[0]
    }

    /// The key of the object `name`.
    pub fn find(&self, id: u64, name: &str) -> Result<&Key, ArchiveError> {
        self.keys.iter().find(|key| key.id == id).ok_or_else(|| match id {
            0 => ArchiveError::Unencrypted(name.into()),
            _ => ArchiveError::WrongKey { name: name.into(), id, file: self.file.clone() },
        })
    }
}

impl Key {
    fn parse(line: &str) -> Option<Self> {
        let bytes = match line.len() {
            64 if line.bytes().all(|byte| byte.is_ascii_hexdigit()) => (0..32)
                .map(|at| u8::from_str_radix(&line[2 * at..][..2], 16).ok())
                .collect::<Option<_>>()?,
            _ => STANDARD.decode(line).ok()?,
        };
        let secret: [u8; 32] = bytes.try_into().ok()?;
        let hash = digest(&SHA256, &[b"rusd backup key id", &secret[..]].concat());
        Some(Self { id: u64::from_be_bytes(*hash.as_ref().first_chunk()?).max(1), secret })
    }
}

/// Returns a new key, as a line for the key file.
pub fn generate_key() -> String {
    STANDARD.encode(rand::random::<[u8; 32]>())
}

/// Reads a small text file as editors save it: UTF-8 with or without a byte order mark, or UTF-16.
pub fn read_text(path: &Path) -> Result<String, ArchiveError> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .and_then(|read| {
            (read as u64 <= FILE_BYTES_MAX)
                .then_some(())
                .ok_or(std::io::ErrorKind::FileTooLarge.into())
        })
        .map_err(ArchiveError::file("read", path))?;
    let utf16 = |rest: &[u8], decode: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(
            &rest.as_chunks().0.iter().copied().map(decode).collect::<Vec<_>>(),
        )
    };
    Ok(match &bytes[..] {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    })
}
