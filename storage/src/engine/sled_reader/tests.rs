//! The reader against sled itself.

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

type Content = BTreeMap<Vec<u8>, Vec<u8>>;

fn open_sled(directory: &Path) -> sled::Db {
    let config = sled::Config::new().path(directory).segment_size(SEGMENT_BYTES).flush_every_ms(None);
    crate::engine::disk::open_unlocked(&config).expect("sled opens it")
}

fn read(directory: &Path) -> Result<(SledReader, Content), StorageError> {
    let (reader, mut content) = (SledReader::open(directory)?, Content::new());
    reader.scan(DEFAULT_TREE, &mut |key, value| {
        assert_eq!(reader.value(value.offset, value.bytes.len())?, value.bytes);
        content.insert(key.to_vec(), value.bytes.to_vec());
        Ok(())
    })?;
    Ok((reader, content))
}

/// Enough keys for three levels of nodes, and enough bytes for segments to be reused.
#[test]
fn it_finds_what_sled_finds() {
    let seed = u64::from(std::process::id());
    println!("seed {seed}");
    let (directory, mut rng, mut written) = (tempfile::tempdir().expect("a directory"), StdRng::seed_from_u64(seed), Content::new());
    let mut db = open_sled(directory.path());
    for round in 0..6 {
        for _ in 0..[0, 8000, 1500][round % 3] {
            let (key, bytes) = match round % 3 {
                1 => (rng.random_range(0..1u32 << 20), rng.random_range(0..300)),
                _ => (rng.random_range(0..40) << 14, rng.random_range(0..20_000)),
            };
            let value = vec![rng.random::<u8>(); bytes];
            db.insert(key.to_be_bytes(), &value[..]).expect("inserted");
            written.insert(key.to_be_bytes().to_vec(), value);
        }
        db.flush().expect("flushed");
        drop(db);
        let (reader, found) = read(directory.path()).expect("it is intact");
        assert!(found == written, "round {round}");
        assert_eq!(reader.last_key(DEFAULT_TREE).expect("it is intact").as_ref(), written.keys().next_back());
        db = open_sled(directory.path());
        reader.check_recovery().expect("the same pages");
    }
}

/// sled would skip the rest of the segment, and the keys in it would have older values or none.
#[test]
fn damage_before_the_tail_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let db = open_sled(directory.path());
    db.insert("early", "marked value").expect("inserted");
    let other = db.open_tree("other").expect("a tree");
    for key in 0..500u32 {
        other.insert(key.to_be_bytes(), vec![1; 30_000]).expect("inserted");
        db.flush().expect("flushed");
    }
    drop((other, db));
    let path = directory.path().join("db");
    let intact = fs::read(&path).expect("it reads");
    assert!(intact.len() > 3 * SEGMENT_BYTES, "{}", intact.len());
    assert_eq!(read(directory.path()).expect("it is intact").1.len(), 1);
    let value = intact.windows(12).position(|bytes| bytes == b"marked value").expect("it is stored");
    let file = File::options().write(true).open(&path).expect("it opens");
    for at in [value, 5] {
        file.write_all_at(&[!intact[at]], at as u64).expect("written");
        assert!(matches!(read(directory.path()), Err(StorageError::Damaged { .. })), "byte {at}");
        file.write_all_at(&intact[at..=at], at as u64).expect("written");
    }
}
