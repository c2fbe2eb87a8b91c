//! The envelope of every object: LZ4 compression, then AES-256-GCM in chunks.
//!
//! ```text
//! object:  "rusdbak" version:u8 key-id:u64 salt[32] chunk..
//! chunk:   length:u32 flags:u8 body[length] tag[16]          (big endian)
//! content: (length:u32 protobuf message).., and in a base the snapshot file after that
//! ```
//!
//! The object's key is derived by HKDF from the master key, the header and the object's name, so a
//! renamed or swapped object fails. The nonce holds the chunk's number and its flags, of which one
//! marks the last chunk, so reordering and truncation fail too. Without encryption the body stays
//! readable, and the tag is only a checksum.

use super::ArchiveError;
use super::keyring::{Key, Keyring};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use rusd_storage::compression::{compress, decompress};
use std::io::{self, Write};

const MAGIC: &[u8; 7] = b"rusdbak";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 48;
const CHUNK_HEADER_BYTES: usize = 5;
const TAG_BYTES: usize = 16;
/// Content of a chunk: four of LZ4's windows, and small enough for the CPU's cache.
const CHUNK_BYTES: usize = 256 << 10;
const LAST: u8 = 1;
const COMPRESSED: u8 = 2;

/// The cipher of one object.
struct Cipher {
    key: LessSafeKey,
    encrypts: bool,
    next_chunk: u64,
}

impl Cipher {
    fn new(master: &Key, header: &[u8], name: &str) -> Self {
        let (secret, info) =
            (Salt::new(HKDF_SHA256, header).extract(&master.secret), [name.as_bytes()]);
        let key = secret.expand(&info, &AES_256_GCM).expect("32 bytes are within HKDF's limit");
        let key = LessSafeKey::new(UnboundKey::from(key));
        Self { key, encrypts: master.id != 0, next_chunk: 0 }
    }

    fn nonce(&mut self, flags: u8) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&self.next_chunk.to_be_bytes());
        nonce[11] = flags;
        self.next_chunk += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Splits a body into what is only authenticated and what is also encrypted.
    fn split<'a>(&self, body: &'a mut [u8]) -> (Aad<&'a [u8]>, &'a mut [u8]) {
        let (readable, secret) = body.split_at_mut(if self.encrypts { 0 } else { body.len() });
        (Aad::from(&*readable), secret)
    }
}

/// Writes one object.
pub struct Sealer<W> {
    out: W,
    /// Written with the first chunk.
    header: Vec<u8>,
    cipher: Cipher,
    content: Vec<u8>,
}

impl<W: Write> Sealer<W> {
    pub fn new(key: &Key, name: &str, out: W) -> Self {
        let salt: [u8; 32] = rand::random();
        let header = [&MAGIC[..], &[VERSION], &key.id.to_be_bytes(), &salt].concat();
        Self { out, cipher: Cipher::new(key, &header, name), header, content: Vec::new() }
    }

    /// Writes a message with its length.
    pub fn message(&mut self, message: &impl Message) -> io::Result<()> {
        let length = u32::try_from(message.encoded_len()).map_err(io::Error::other)?;
        self.content.extend_from_slice(&length.to_be_bytes());
        message.encode(&mut self.content).map_err(io::Error::other)?;
        self.seal_full_chunks()
    }

    /// Writes the last chunk.
    pub fn finish(mut self) -> io::Result<W> {
        let mut content = std::mem::take(&mut self.content);
        self.seal(&mut content, LAST)?;
        Ok(self.out)
    }

    fn seal_full_chunks(&mut self) -> io::Result<()> {
        if self.content.len() < CHUNK_BYTES {
            return Ok(());
        }
        let mut content = std::mem::take(&mut self.content);
        let full = content.len() - content.len() % CHUNK_BYTES;
        content[..full].chunks_mut(CHUNK_BYTES).try_for_each(|chunk| self.seal(chunk, 0))?;
        content.drain(..full);
        self.content = content;
        Ok(())
    }

    fn seal(&mut self, content: &mut [u8], flags: u8) -> io::Result<()> {
        let mut compressed = compress(content);
        let flags = flags | if compressed.is_some() { COMPRESSED } else { 0 };
        let body = compressed.as_deref_mut().unwrap_or(content);
        let (nonce, (readable, secret)) = (self.cipher.nonce(flags), self.cipher.split(body));
        let tag = self.cipher.key.seal_in_place_separate_tag(nonce, readable, secret);
        let tag = tag.map_err(io::Error::other)?;
        let length = (body.len() as u32).to_be_bytes();
        let header = std::mem::take(&mut self.header);
        [&header[..], &length, &[flags], body, tag.as_ref()]
            .into_iter()
            .try_for_each(|part| self.out.write_all(part))
    }
}

impl<W: Write> Write for Sealer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.content.extend_from_slice(bytes);
        self.seal_full_chunks().map(|()| bytes.len())
    }

    /// Does nothing: an object has no use before it is finished.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Supplies objects, one after the other.
pub trait ObjectSource {
    /// Skips to the next object, and returns its name.
    fn next_object(&mut self) -> Result<Option<String>, ArchiveError>;
    /// Returns more bytes of the current object; `None` at its end.
    fn next_piece(&mut self) -> Result<Option<Bytes>, ArchiveError>;
}

/// Reads objects. All content that it returns is authenticated.
pub struct Opener<S> {
    keys: Keyring,
    source: S,
    name: String,
    /// `None` after the last chunk.
    cipher: Option<Cipher>,
    sealed: BytesMut,
    content: Bytes,
}

impl<S: ObjectSource> Opener<S> {
    pub fn new(keys: Keyring, source: S) -> Self {
        let (sealed, content) = (BytesMut::new(), Bytes::new());
        Self { keys, source, name: String::new(), cipher: None, sealed, content }
    }

    /// An error about the current object.
    pub fn corrupt(&self, problem: &'static str) -> ArchiveError {
        ArchiveError::corrupt(&self.name, problem)
    }

    /// Skips to the next object, which must exist.
    pub fn next_object(&mut self) -> Result<(), ArchiveError> {
        self.name = self.source.next_object()?.expect("the caller knows its objects");
        self.sealed.clear();
        self.content.clear();
        let header = self.take_sealed(HEADER_BYTES)?;
        match header.strip_prefix(MAGIC) {
            Some([VERSION, ..]) => {}
            Some(_) => return Err(self.corrupt("unknown format version; try a newer rusd")),
            None => return Err(self.corrupt("it is not part of a rusd backup")),
        }
        let key = self.keys.find((&header[MAGIC.len() + 1..]).get_u64(), &self.name)?;
        self.cipher = Some(Cipher::new(key, &header, &self.name));
        Ok(())
    }

    /// Returns more content; `None` at the verified end of the object.
    pub fn bytes(&mut self) -> Result<Option<Bytes>, ArchiveError> {
        Ok(self.fill()?.then(|| std::mem::take(&mut self.content)))
    }

    /// Returns the next message; `None` at the verified end of the object.
    pub fn message<M: Message + Default>(&mut self) -> Result<Option<M>, ArchiveError> {
        if !self.fill()? {
            return Ok(None);
        }
        let length = self.take_content(4)?.get_u32();
        let encoded = self.take_content(length as usize)?;
        M::decode(encoded).map(Some).map_err(|_| self.corrupt("a message can't be decoded"))
    }

    /// Returns the message that every object begins with.
    pub fn head<M: Message + Default>(&mut self) -> Result<M, ArchiveError> {
        self.next_object()?;
        self.message()?.ok_or_else(|| self.corrupt("it is empty"))
    }

    /// Returns exactly `length` more bytes of content.
    pub fn take_content(&mut self, length: usize) -> Result<Bytes, ArchiveError> {
        if self.content.len() >= length {
            return Ok(self.content.split_to(length));
        }
        // It grows only with authenticated content, whatever `length` claims.
        let mut joined = BytesMut::new();
        while joined.len() < length {
            if !self.fill()? {
                return Err(self.corrupt("it ends inside a message"));
            }
            let part = self.content.len().min(length - joined.len());
            joined.extend_from_slice(&self.content.split_to(part));
        }
        Ok(joined.freeze())
    }

    /// Opens chunks until there is content. Returns false at the end.
    fn fill(&mut self) -> Result<bool, ArchiveError> {
        while self.content.is_empty() {
            let Some(mut cipher) = self.cipher.take() else { return Ok(false) };
            let mut header = self.take_sealed(CHUNK_HEADER_BYTES)?;
            let (length, flags) = (header.get_u32() as usize, header.get_u8());
            if length > CHUNK_BYTES {
                return Err(self.corrupt("a chunk is too long"));
            }
            let mut body = self.take_sealed(length + TAG_BYTES)?;
            let mut tag = body.split_off(length);
            let nonce = cipher.nonce(flags);
            let is_authentic = if cipher.encrypts {
                body.unsplit(tag);
                cipher.key.open_in_place(nonce, Aad::empty(), &mut body).is_ok()
            } else {
                cipher.key.open_in_place(nonce, Aad::from(&body), &mut tag).is_ok()
            };
            if !is_authentic {
                return Err(self.corrupt("authentication failed: it was altered or renamed"));
            }
            body.truncate(length);
            self.content = match flags & COMPRESSED {
                0 => body.freeze(),
                _ => decompress(&body, CHUNK_BYTES)
                    .ok_or_else(|| self.corrupt("a chunk can't be decompressed"))?
                    .into(),
            };
            if flags & LAST == 0 {
                self.cipher = Some(cipher);
            } else if !self.sealed.is_empty() || self.source.next_piece()?.is_some() {
                return Err(self.corrupt("there is data after its end"));
            }
        }
        Ok(true)
    }

    fn take_sealed(&mut self, length: usize) -> Result<BytesMut, ArchiveError> {
        while self.sealed.len() < length {
            let piece = self.source.next_piece()?.ok_or_else(|| self.corrupt("it is truncated"))?;
            self.sealed.extend_from_slice(&piece);
        }
        Ok(self.sealed.split_to(length))
    }
}
