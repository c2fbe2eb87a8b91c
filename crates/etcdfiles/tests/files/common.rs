//! Shared test helpers: small databases as lists, and etcd's own tools.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use rusd_etcdfiles::bolt::DigestWriter;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_etcdfiles::bolt::write::{Plan, Writer};
use rusd_etcdfiles::schema::Revision;

pub type Elements = Vec<(Vec<u8>, Vec<u8>)>;
pub type Buckets = Vec<(Vec<u8>, Elements)>;

/// Writes `buckets` as a database, and checks that it has the announced size.
pub fn database(buckets: &Buckets) -> Vec<u8> {
    let mut plan = Plan::new();
    for (name, elements) in buckets {
        plan.bucket(name).expect("in order");
        elements
            .iter()
            .for_each(|(key, value)| plan.element(key, value.len() as u64).expect("in order"));
    }
    let layout = plan.finish().expect("planned");
    let mut writer = Writer::new(layout, Vec::new()).expect("begun");
    for (name, elements) in buckets {
        writer.bucket(name).expect("the same");
        elements.iter().for_each(|(key, value)| writer.element(key, value).expect("the same"));
    }
    let written = writer.finish().expect("ended");
    assert_eq!(written.len() as u64, layout.bytes());
    written
}

/// Writes a database with its digest, as a snapshot file.
pub fn save(path: &Path, database: &[u8]) {
    let mut file = DigestWriter::new(BufWriter::new(std::fs::File::create(path).expect("created")));
    file.write_all(database).expect("written");
    file.seal().expect("sealed");
}

/// Opens a database from its bytes, through a temporary file.
pub fn open(database: &[u8]) -> Result<Database, ReadError> {
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(database).expect("written");
    Database::open(file.path(), Lock::Exclusive)
}

/// Reads all buckets.
pub fn read(database: &Database) -> Result<Buckets, ReadError> {
    let mut buckets = Vec::new();
    for name in database.buckets() {
        let name = name?;
        // In a corrupt database, a lookup may miss a bucket that the listing returned.
        let Some(bucket) = database.bucket(&name)? else { continue };
        let elements: Result<Elements, ReadError> = bucket
            .records()
            .map(|record| record.map(|(key, value)| (key.to_vec(), value.to_vec())))
            .collect();
        buckets.push((name.to_vec(), elements?));
    }
    Ok(buckets)
}

/// A key of the bucket `key`.
pub fn revision(main: i64, sub: i64, tombstone: bool) -> Vec<u8> {
    Revision { main, sub, is_tombstone: tombstone }.encode()
}

/// All buckets of an etcd with these records, applied up to (term 2, index 7) and never compacted.
pub fn etcd(records: Elements) -> Buckets {
    let meta = [
        (&b"consistent_index"[..], 7u64.to_be_bytes().to_vec()),
        (b"storageVersion", b"3.7.0".to_vec()),
        (b"term", 2u64.to_be_bytes().to_vec()),
    ];
    let meta = meta.into_iter().map(|(key, value)| (key.to_vec(), value)).collect();
    let names = [
        "alarm",
        "auth",
        "authRoles",
        "authUsers",
        "cluster",
        "key",
        "lease",
        "members",
        "members_removed",
        "meta",
    ];
    let mut buckets: Buckets =
        names.into_iter().map(|name| (name.as_bytes().to_vec(), Vec::new())).collect();
    buckets[5].1 = records;
    buckets[9].1 = meta;
    buckets
}

/// foo=bar at revision 2, deleted at 3.
pub fn example() -> Buckets {
    etcd(vec![
        (revision(2, 0, false), b"\x0a\x03foo\x10\x02\x18\x02\x20\x01\x2a\x03bar".to_vec()),
        (revision(3, 0, true), b"\x0a\x03foo".to_vec()),
    ])
}

/// Returns a tool built by `tools/build.sh`, or reports a skipped test.
pub fn tool(name: &str) -> Option<PathBuf> {
    let path = rusd_testkit::find_tool(name);
    if path.is_none() {
        rusd_testkit::skipped(
            "written databases in etcd's tools",
            &format!("tools/bin/{name} is missing"),
        );
    }
    path
}

/// Runs a tool, asserts that it succeeds, and returns its stdout.
pub fn run(tool: &Path, arguments: &[&str]) -> String {
    let output = Command::new(tool).args(arguments).output().expect("it runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {} {error}", output.status);
    String::from_utf8(output.stdout).expect("text")
}
