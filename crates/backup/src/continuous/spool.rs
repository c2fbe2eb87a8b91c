//! Records in a temporary file. They are compressed in blocks, as in a member's store, so that the
//! file is no larger than that.

use super::segment::StoredRecord;
use bytes::Bytes;
use prost::Message;
use rusd_storage::Record;
use rusd_storage::compression::{compress, decompress};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A block ends with the record that reaches this size.
const BLOCK_BYTES: usize = 256 << 10;

/// Where a block is. It is compressed if the two sizes differ.
struct Block {
    offset: u64,
    stored_bytes: usize,
    plain_bytes: usize,
}

pub struct Spool {
    file: File,
    blocks: Vec<Block>,
    /// The records after the last block.
    open: Vec<u8>,
}

impl Spool {
    pub fn new(scratch: &Path) -> io::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(scratch)?, blocks: Vec::new(), open: Vec::new() })
    }

    pub fn add(&mut self, record: Record) -> io::Result<()> {
        StoredRecord::from(record).encode_length_delimited(&mut self.open)?;
        if self.open.len() >= BLOCK_BYTES {
            let compressed = compress(&self.open);
            let stored = compressed.as_ref().unwrap_or(&self.open);
            self.file.write_all(stored)?;
            self.blocks.push(Block {
                offset: self.blocks.last().map_or(0, |last| last.offset + last.stored_bytes as u64),
                stored_bytes: stored.len(),
                plain_bytes: self.open.len(),
            });
            self.open.clear();
        }
        Ok(())
    }

    /// The size of the records before compression.
    pub fn bytes(&self) -> u64 {
        (self.blocks.iter().map(|block| block.plain_bytes).sum::<usize>() + self.open.len()) as u64
    }

    pub fn records(&self) -> impl Iterator<Item = io::Result<Record>> {
        let stored = self.blocks.iter().map(|block| self.read(block));
        let mut blocks = stored.chain([Ok(self.open.clone())]);
        let mut rest = Bytes::new();
        let mut next = move || {
            while rest.is_empty() {
                let Some(block) = blocks.next() else { return Ok(None) };
                rest = block?.into();
            }
            Ok(Some(Record::from(StoredRecord::decode_length_delimited(&mut rest)?)))
        };
        std::iter::from_fn(move || next().transpose())
    }

    fn read(&self, block: &Block) -> io::Result<Vec<u8>> {
        let mut stored = vec![0; block.stored_bytes];
        self.file.read_exact_at(&mut stored, block.offset)?;
        if block.stored_bytes == block.plain_bytes {
            return Ok(stored);
        }
        decompress(&stored, block.plain_bytes).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}
