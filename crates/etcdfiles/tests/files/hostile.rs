//! Fuzz tests for the bbolt and WAL readers: on any input they return an error or the readable
//! data, without a panic, a hang or a large allocation.
//!
//! Half of the mutations keep the checksums valid, because data behind a bad checksum is never
//! parsed. `FUZZ_SECONDS` extends the run.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::common::{Elements, database, etcd, revision};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_etcdfiles::wal::Log;
use rusd_testkit::seed;

/// Duration of one test.
fn fuzz_duration() -> Duration {
    let seconds = std::env::var("FUZZ_SECONDS").ok().and_then(|seconds| seconds.parse().ok());
    seconds.map_or(Duration::from_secs(2), Duration::from_secs)
}

/// Mutates some bytes: flips a bit, writes a boundary value, or copies a piece of the same file.
fn mutate(bytes: &mut [u8], rng: &mut StdRng) {
    for _ in 0..rng.random_range(1..4) {
        let at = rng.random_range(0..bytes.len());
        match rng.random_range(0..3) {
            0 => bytes[at] ^= 1 << rng.random_range(0..8),
            1 => {
                let numbers = [0u32, 1, 2, 3, 16, 0xffff, 0x7fff_ffff, u32::MAX];
                let number = numbers[rng.random_range(0..numbers.len())].to_le_bytes();
                let end = (at + 4).min(bytes.len());
                bytes[at..end].copy_from_slice(&number[..end - at]);
            }
            _ => {
                let length = rng.random_range(1..64).min(bytes.len() - at);
                let from = rng.random_range(0..=bytes.len() - length);
                bytes.copy_within(from..from + length, at);
            }
        }
    }
}

#[test]
fn no_database_harms_its_reader() {
    let seed = seed();
    let mut rng = StdRng::seed_from_u64(seed);
    let records: Elements = (2..400)
        .map(|main| (revision(main, 0, main % 7 == 0), vec![b'v'; main as usize * 3]))
        .collect();
    let good = database(&etcd(records));
    let (until, mut whole) = (Instant::now() + fuzz_duration(), 0);
    while Instant::now() < until {
        let mut bad = good.clone();
        // Skip the meta pages: a checksum failure there would mask all other corruption.
        mutate(&mut bad[8192..], &mut rng);
        if rng.random_range(0..8) == 0 {
            bad.truncate(rng.random_range(0..good.len()));
        }
        if let Ok(opened) = crate::common::open(&bad) {
            // A page cycle would never finish, and a bad length would yield more bytes than the
            // file has.
            if let Ok(buckets) = crate::common::read(&opened) {
                let bytes: usize = buckets
                    .iter()
                    .flat_map(|(_, elements)| elements)
                    .map(|(key, value)| key.len() + value.len())
                    .sum();
                assert!(
                    bytes <= good.len(),
                    "seed {seed}: {bytes} bytes of a file with {}",
                    good.len()
                );
                whole += 1;
            }
        }
    }
    println!("{whole} could be read all the same");
}

/// Encodes WAL records as etcd does, each with the rolling CRC.
fn log(records: &[(u8, Vec<u8>)]) -> Vec<u8> {
    let (mut file, mut sum) = (Vec::new(), 0);
    for (kind, data) in records {
        sum = crc32c::crc32c_append(sum, data);
        let mut record = vec![0x08, *kind, 0x10];
        put_number(u64::from(sum), &mut record);
        if !data.is_empty() {
            record.push(0x1a);
            put_number(data.len() as u64, &mut record);
            record.extend(data);
        }
        let padding = record.len().wrapping_neg() % 8;
        let mark = if padding == 0 { 0 } else { (0x80 | padding as u64) << 56 };
        file.extend((record.len() as u64 | mark).to_le_bytes());
        file.extend(record);
        file.extend(vec![0; padding]);
    }
    file.resize(file.len().next_multiple_of(512) + 4096, 0);
    file
}

fn put_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 128 {
        out.push(number as u8 | 128);
        number >>= 7;
    }
    out.push(number as u8);
}

/// A single member's WAL with `entries` entries, all but the last committed.
fn records(entries: u8) -> Vec<(u8, Vec<u8>)> {
    let mut records = vec![(4, vec![]), (1, vec![0x08, 5, 0x10, 6]), (5, vec![0x08, 0, 0x10, 0])];
    for index in 1..=entries {
        records.push((2, [&[0x08, 0, 0x10, 1, 0x18, index, 0x22, 9][..], b"some data"].concat()));
    }
    records.push((3, vec![0x08, 1, 0x10, 5, 0x18, entries - 1]));
    records
}

fn read(folder: &Path, file: &[u8]) -> Option<usize> {
    std::fs::write(folder.join("0000000000000000-0000000000000000.wal"), file).expect("it writes");
    let log = Log::open(folder).ok()?;
    let indexes = log.indexes();
    // A caller may pass any of these: the first index, one in the middle, and one past the end.
    log.entries(0)
        .chain(log.entries(indexes.end / 2))
        .chain(log.entries(u64::MAX))
        .filter_map(Result::ok)
        .count()
        .into()
}

#[test]
fn no_log_harms_its_reader() {
    let mut rng = StdRng::seed_from_u64(seed());
    let folder = tempfile::tempdir().expect("a folder");
    let good = records(100);
    assert_eq!(read(folder.path(), &log(&good)), Some(151), "all, and from the fiftieth on");
    let until = Instant::now() + fuzz_duration();
    while Instant::now() < until {
        let mut bad = good.clone();
        let mut file = if rng.random() {
            // Corrupt content with valid checksums.
            let at = rng.random_range(1..bad.len());
            if rng.random_range(0..4) == 0 {
                bad[at].0 = rng.random_range(0..8)
            } else {
                mutate(&mut bad[at].1, &mut rng)
            }
            log(&bad)
        } else {
            let mut file = log(&bad);
            mutate(&mut file, &mut rng);
            file
        };
        if rng.random_range(0..8) == 0 {
            file.truncate(rng.random_range(0..file.len()));
        }
        read(folder.path(), &file);
    }
}
