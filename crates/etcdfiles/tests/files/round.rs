//! Round-trip tests: written databases read back unchanged, with this crate's reader and with
//! etcd's tools.

use crate::common::{
    Buckets, Elements, database, etcd, example, open, read, revision, run, save, tool,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rusd_etcdfiles::bolt::check_digest;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_etcdfiles::bolt::write::{Plan, WriteError, Writer};
use rusd_testkit::seed;

/// `mvccpb.KeyValue` of a put.
fn put(key: &str, main: i64, value: usize) -> (Vec<u8>, Vec<u8>) {
    let number = |mut number: u64| {
        let mut bytes = Vec::new();
        while number >= 0x80 {
            bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        bytes.push(number as u8);
        bytes
    };
    let (length, main_bytes) = (number(key.len() as u64), number(main as u64));
    let mut encoded = [
        b"\x0a",
        &length[..],
        key.as_bytes(),
        b"\x10",
        &main_bytes,
        b"\x18",
        &main_bytes,
        b"\x20\x01",
    ]
    .concat();
    if value > 0 {
        encoded.extend([b"\x2a", &number(value as u64)[..], &vec![b'v'; value]].concat());
    }
    (revision(main, 0, false), encoded)
}

fn records(sizes: impl Iterator<Item = usize>) -> Elements {
    (2..).zip(sizes).map(|(main, size)| put(&format!("key/{main}"), main, size)).collect()
}

/// Checks a database with bbolt and etcdutl, if they are built.
fn check_with_etcd_tools(written: &[u8], keys: usize) {
    let (Some(bbolt), Some(etcdutl)) = (tool("bbolt"), tool("etcdutl")) else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("db");
    std::fs::write(&path, written).expect("written");
    let path = path.to_str().expect("text");
    assert_eq!(run(&bbolt, &["check", path]).trim(), "OK");
    let status: serde_json::Value =
        serde_json::from_str(&run(&etcdutl, &["snapshot", "status", path, "-w", "json"]))
            .expect("JSON");
    assert_eq!((&status["totalKey"], &status["totalSize"]), (&keys.into(), &written.len().into()));
}

#[test]
fn records_of_all_sizes_round_trip() {
    let sizes = [
        0,
        1,
        4000,
        4095,
        4096,
        4097,
        65_535,
        1_500_000,
        0,
        10 << 20,
        3,
        2000,
        2000,
        2000,
        2000,
        2000,
    ];
    for records in [
        Vec::new(),
        records([5].into_iter()),
        records(sizes.into_iter()),
        records((0..20_000).map(|index| index % 600)),
    ] {
        let (count, buckets) = (records.len(), etcd(records));
        let written = database(&buckets);
        assert!(
            read(&open(&written).expect("opened")).expect("read") == buckets,
            "{count} records differ"
        );
        check_with_etcd_tools(&written, count);
    }
}

#[test]
fn random_buckets_round_trip() {
    let mut random = StdRng::seed_from_u64(seed());
    for _ in 0..30 {
        let mut buckets: Buckets = Vec::new();
        for name in 0..random.random_range(0..30u8) {
            let (keys, values) = (random.random_range(1..600), random.random_range(1..9000));
            let most = random.random_range(1..300);
            let mut elements = Elements::new();
            for _ in 0..random.random_range(0..most) {
                let key = (0..random.random_range(1..keys + 1)).map(|_| random.random()).collect();
                elements.push((key, vec![random.random(); random.random_range(0..values)]));
            }
            elements.sort();
            elements.dedup_by(|one, other| one.0 == other.0);
            buckets.push((vec![b'a', name], elements));
        }
        let database = open(&database(&buckets)).expect("opened");
        assert!(read(&database).expect("read") == buckets);
        for (name, elements) in buckets.iter().filter(|(_, elements)| !elements.is_empty()) {
            let bucket = database.bucket(name).expect("read").expect("there");
            let at = random.random_range(0..elements.len());
            let rest: Vec<_> = bucket
                .records_from(&elements[at].0)
                .map(|record| record.expect("read").0.to_vec())
                .collect();
            assert!(rest.iter().eq(elements[at..].iter().map(|(key, _)| key)));
            let between = [&elements[at].0[..], b"\0"].concat();
            let next = bucket.records_from(&between).next().map(|record| record.expect("read").0);
            assert_eq!(next.as_deref(), elements.get(at + 1).map(|(key, _)| &key[..]));
            assert_eq!(
                bucket.get(&elements[at].0).expect("read").as_deref(),
                Some(&elements[at].1[..])
            );
        }
    }
}

#[test]
fn a_second_pass_that_differs_is_refused() {
    let mut plan = Plan::new();
    plan.bucket(b"key").expect("first");
    plan.element(b"a", 5000).expect("first");
    plan.element(b"b", 10).expect("next");
    let layout = plan.finish().expect("planned");
    let write = |elements: &[(&[u8], usize)]| -> Result<Vec<u8>, WriteError> {
        let mut writer = Writer::new(layout, Vec::new())?;
        writer.bucket(b"key")?;
        elements.iter().try_for_each(|(key, value)| writer.element(key, &vec![0; *value]))?;
        writer.finish()
    };
    assert!(write(&[(b"a", 5000), (b"b", 10)]).is_ok());
    for other in [
        &[(&b"a"[..], 5000)][..],
        &[(b"a", 5000), (b"b", 10), (b"c", 10)],
        &[(b"a", 9000), (b"b", 10)],
        &[(b"a", 500), (b"b", 10)],
    ] {
        assert!(matches!(write(other), Err(WriteError::Changed)), "{other:?}");
    }
    assert!(matches!(write(&[(b"b", 10), (b"a", 5000)]), Err(WriteError::Order)));
    assert!(matches!(write(&[(b"", 1)]), Err(WriteError::Size { key: 0, value: 1 })));
    assert!(matches!(Plan::new().element(b"a", 1), Err(WriteError::NoBucket)));
}

#[test]
fn a_locked_database_reports_the_lock_holder() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("db");
    std::fs::write(&path, database(&example())).expect("written");
    let reader = Database::open(&path, Lock::Shared).expect("not locked");
    assert!(Database::open(&path, Lock::Shared).is_ok());
    assert!(matches!(Database::open(&path, Lock::Exclusive), Err(ReadError::LockedByReader)));
    drop(reader);
    let _etcd = Database::open(&path, Lock::Exclusive).expect("not locked");
    for lock in [Lock::Shared, Lock::Exclusive] {
        assert!(matches!(Database::open(&path, lock), Err(ReadError::LockedByEtcd)));
    }
}

#[test]
fn a_digest_is_checked_if_there_is_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("snapshot.db");
    let written = database(&example());
    std::fs::write(&path, &written).expect("written");
    assert!(!check_digest(&path).expect("read"));
    save(&path, &written);
    assert!(check_digest(&path).expect("read"));
    assert_eq!(Database::open(&path, Lock::Shared).expect("opened").bytes(), written.len() as u64);
    let mut damaged = std::fs::read(&path).expect("read");
    damaged[5000] ^= 1;
    std::fs::write(&path, &damaged).expect("written");
    assert!(matches!(check_digest(&path), Err(ReadError::Digest { .. })));
}
