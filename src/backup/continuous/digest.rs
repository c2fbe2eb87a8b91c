//! A digest of the live keys that does not depend on how far history is compacted. Hashes of the
//! records are partitioned by key into temporary files, so memory holds one partition at a time.

use super::ArchiveError;
use aws_lc_rs::digest::{Context, SHA256};
use rusd_storage::Record;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

/// With ten million keys, a partition takes about 10 MiB.
const PARTITIONS: usize = 32;

/// The number of live keys, and the sum of their hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeysDigest {
    pub count: u64,
    sum: u64,
}

/// Takes records in revision order.
pub struct Digester {
    partitions: Vec<BufWriter<File>>,
    scratch: PathBuf,
}

impl Digester {
    pub fn new(scratch: &Path) -> Result<Self, ArchiveError> {
        let partitions =
            (0..PARTITIONS).map(|_| tempfile::tempfile_in(scratch).map(BufWriter::new));
        let partitions = partitions.collect::<Result<_, _>>().map_err(failed(scratch))?;
        Ok(Self { partitions, scratch: scratch.into() })
    }

    pub fn add(&mut self, Record { tombstone, kv, .. }: &Record) -> Result<(), ArchiveError> {
        // The placeholder of a revision bump.
        if kv.key.is_empty() {
            return Ok(());
        }
        let mut hash = Context::new(&SHA256);
        hash.update(&kv.key);
        let key = hash.clone().finish();
        for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
            hash.update(&number.to_be_bytes());
        }
        hash.update(&kv.value);
        let whole = hash.finish();
        let state = if *tombstone { &[0; 8] } else { &whole.as_ref()[..8] };
        let out = &mut self.partitions[usize::from(key.as_ref()[31]) % PARTITIONS];
        let written = out.write_all(&key.as_ref()[..16]).and_then(|()| out.write_all(state));
        written.map_err(|error| failed(&self.scratch)(error))
    }

    pub fn finish(self) -> Result<KeysDigest, ArchiveError> {
        let mut digest = KeysDigest::default();
        for partition in self.partitions {
            for hash in live_hashes(partition).map_err(failed(&self.scratch))?.into_values() {
                digest = KeysDigest { count: digest.count + 1, sum: digest.sum.wrapping_add(hash) };
            }
        }
        Ok(digest)
    }
}

fn live_hashes(partition: BufWriter<File>) -> io::Result<HashMap<[u8; 16], u64>> {
    let mut file = partition.into_inner()?;
    file.rewind()?;
    let (mut input, mut live) = (BufReader::new(file), HashMap::new());
    while !input.fill_buf()?.is_empty() {
        let (mut key, mut state) = ([0; 16], [0; 8]);
        input.read_exact(&mut key)?;
        input.read_exact(&mut state)?;
        match u64::from_be_bytes(state) {
            0 => live.remove(&key),
            hash => live.insert(key, hash),
        };
    }
    Ok(live)
}

fn failed(scratch: &Path) -> impl Fn(io::Error) -> ArchiveError + use<> {
    ArchiveError::file("use a temporary file in", scratch)
}
