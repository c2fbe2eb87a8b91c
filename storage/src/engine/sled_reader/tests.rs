//! Differential tests of the reader against sled.

use super::*;
use std::collections::BTreeMap;

type Content = BTreeMap<Vec<u8>, Vec<u8>>;

fn open_sled(directory: &Path) -> sled::Db {
    let config =
        sled::Config::new().path(directory).segment_size(SEGMENT_BYTES).flush_every_ms(None);
    crate::engine::disk::open_unlocked(&config).expect("sled opens it")
}

fn read(directory: &Path) -> Result<(SledReader, Content), StorageError> {
    let (reader, mut content) = (SledReader::open(directory)?, Content::new());
    reader.scan(DEFAULT_TREE, |key, value| {
        assert_eq!(reader.value(value.offset, value.bytes.len())?, value.bytes);
        content.insert(key.to_vec(), value.bytes.to_vec());
        Ok(())
    })?;
    Ok((reader, content))
}

/// Enough keys for three levels of nodes, and enough bytes for segments to be reused.
#[test]
fn it_finds_what_sled_finds() {
    let mut state = u64::from(std::process::id());
    println!("seed {state}");
    let mut below = |limit: u32| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 32) as u32 % limit
    };
    let (directory, mut written) = (tempfile::tempdir().expect("a directory"), Content::new());
    let mut db = open_sled(directory.path());
    for round in 0..6 {
        for _ in 0..[0, 8000, 1500][round % 3] {
            let (key, bytes) = match round % 3 {
                1 => (below(1 << 20), below(300)),
                _ => (below(40) << 14, below(20_000)),
            };
            let value = vec![below(256) as u8; bytes as usize];
            db.insert(key.to_be_bytes(), &value[..]).expect("inserted");
            written.insert(key.to_be_bytes().to_vec(), value);
        }
        db.flush().expect("flushed");
        drop(db);
        let (reader, found) = read(directory.path()).expect("it is intact");
        assert!(found == written, "round {round}");
        assert_eq!(
            reader.last_key(DEFAULT_TREE).expect("it is intact").as_ref(),
            written.keys().next_back()
        );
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
    // No leaf gets enough keys to be rewritten, so every segment stays in use.
    for tree in 0..40u8 {
        let tree = db.open_tree([tree]).expect("a tree");
        (0..8u8).for_each(|key| drop(tree.insert([key], vec![1; 100_000]).expect("inserted")));
        db.flush().expect("flushed");
    }
    drop(db);
    let path = directory.path().join("db");
    let intact = fs::read(&path).expect("it reads");
    assert!(intact.len() > 3 * SEGMENT_BYTES, "{}", intact.len());
    assert_eq!(read(directory.path()).expect("it is intact").1.len(), 1);
    let value =
        intact.windows(12).position(|bytes| bytes == b"marked value").expect("it is stored");
    let file = File::options().write(true).open(&path).expect("it opens");
    // A value, the header of the first segment, and the first message of the second.
    for at in [value, 5, SEGMENT_BYTES + 21] {
        file.write_all_at(&[!intact[at]], at as u64).expect("written");
        assert!(matches!(read(directory.path()), Err(StorageError::Damaged { .. })), "byte {at}");
        file.write_all_at(&intact[at..=at], at as u64).expect("written");
    }
}
