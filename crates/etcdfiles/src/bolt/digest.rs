//! The SHA-256 trailer of a snapshot file, as written by `etcdctl snapshot save`. It covers all
//! preceding bytes.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use sha2::{Digest, Sha256};

use super::error::ReadError;

/// Length of the digest.
pub const DIGEST_BYTES: usize = 32;

/// Verifies a snapshot file's digest. Returns whether it has one: a database copied from a data
/// directory does not.
pub fn check_digest(path: &Path) -> Result<bool, ReadError> {
    check_file_digest(&File::open(path)?)
}

/// Like [`check_digest`], for an open file that is positioned at its start.
pub fn check_file_digest(mut file: &File) -> Result<bool, ReadError> {
    let length = file.metadata()?.len();
    // Page sizes are multiples of 512 bytes, so this remainder cannot be part of a page.
    if length % 512 != DIGEST_BYTES as u64 {
        return Ok(false);
    }
    let (mut hasher, mut buffer) = (Sha256::new(), vec![0; 1 << 20]);
    let mut content = (&mut file).take(length - DIGEST_BYTES as u64);
    loop {
        match content.read(&mut buffer)? {
            0 => break,
            read => hasher.update(&buffer[..read]),
        }
    }
    let (mut expected, found) = ([0; DIGEST_BYTES], hasher.finalize().into());
    file.read_exact(&mut expected)?;
    if expected == found { Ok(true) } else { Err(ReadError::Digest { expected, found }) }
}

/// A writer that hashes its output so that it can append the digest.
pub struct DigestWriter<W> {
    out: W,
    hasher: Sha256,
}

impl<W: Write> DigestWriter<W> {
    /// Wraps `out`.
    pub fn new(out: W) -> Self {
        Self { out, hasher: Sha256::new() }
    }

    /// Appends the digest and returns the inner writer.
    pub fn seal(self) -> io::Result<W> {
        let (mut out, digest) = self.finish();
        out.write_all(&digest)?;
        out.flush()?;
        Ok(out)
    }

    /// Returns the digest without writing it, for callers that send it separately.
    pub fn finish(self) -> (W, [u8; DIGEST_BYTES]) {
        (self.out, self.hasher.finalize().into())
    }
}

impl<W: Write> Write for DigestWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
