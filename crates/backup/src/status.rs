//! Database statistics: the fields of `etcdutl snapshot status`, and space usage by key prefix.

use rusd_etcdfiles::bolt::read::Database;
use rusd_snapshot::contents::{self, ContentsError};
use rusd_snapshot::export::{Element, Export, ExportError};
use rusd_storage::Record;
use rusd_storage::mvcc::etcd_encoding;
use rusd_storage::transfer::PinnedState;
use serde::Serialize;
use std::collections::HashMap;

/// Statistics of a database. Field names and order are those of `etcdutl -w json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// CRC-32C of all names, keys and values.
    pub hash: u32,
    /// The revision of the newest record.
    pub revision: i64,
    /// Number of live keys at that revision.
    pub total_key: u64,
    /// Database size in bytes.
    pub total_size: u64,
    /// The storage version.
    pub version: String,
    /// Per-prefix statistics, if requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefixes: Option<Vec<Prefix>>,
}

/// Statistics of one key prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Prefix {
    /// The prefix.
    pub prefix: String,
    /// Number of live keys.
    pub keys: u64,
    /// Size of the live keys and values, without older revisions.
    pub bytes: u64,
    /// Number of stored records, including tombstones.
    pub revisions: u64,
    /// Size of all those records, until the next compaction.
    pub history: u64,
}

impl Status {
    /// Scans the whole database. With `depth`, keys and history are also grouped by that many
    /// leading path segments.
    ///
    /// # Errors
    /// The database is corrupt.
    pub fn of(database: &Database, depth: Option<usize>) -> Result<Self, ContentsError> {
        let version = contents::read(database)?.storage_version;
        let mut builder = StatusBuilder::new(database.bytes(), version, depth);
        for name in database.buckets() {
            let name = name?;
            builder.hash(&[&name]);
            for element in database.bucket(&name)?.into_iter().flat_map(|bucket| bucket.records()) {
                let (key, value) = element?;
                builder.hash(&[&key, &value]);
            }
        }
        for record in contents::records(database)? {
            builder.record(&record?);
        }
        Ok(builder.finish())
    }

    /// Returns the statistics of the snapshot that this rusd state would export.
    ///
    /// # Errors
    /// The state can't be read.
    pub fn of_pinned_state(moment: PinnedState, depth: Option<usize>) -> Result<Self, ExportError> {
        let export = Export::measure(moment, &|| true)?;
        let mut builder = StatusBuilder::new(export.bytes(), export.storage_version(), depth);
        let mut value = Vec::new();
        export.each_element(&mut |element| {
            match element {
                Element::Bucket(name) => builder.hash(&[name]),
                Element::Small(key, value) => builder.hash(&[key, value]),
                Element::Record(key, record) => {
                    value.clear();
                    etcd_encoding::put_value(record, &mut value);
                    builder.hash(&[key, &value]);
                    builder.record(record);
                }
            }
            Ok(())
        })?;
        Ok(builder.finish())
    }
}

/// Accumulates a [`Status`].
struct StatusBuilder {
    status: Status,
    /// The live keys and their sizes. They are copied, because a record's bytes keep its page
    /// alive.
    live_keys: HashMap<Box<[u8]>, u64>,
    depth: Option<usize>,
    /// Number and size of the stored records per prefix.
    history: HashMap<Box<[u8]>, (u64, u64)>,
}

impl StatusBuilder {
    fn new(total_size: u64, version: String, depth: Option<usize>) -> Self {
        Self {
            status: Status { total_size, version, ..Status::default() },
            live_keys: HashMap::new(),
            depth,
            history: HashMap::new(),
        }
    }

    fn hash(&mut self, parts: &[&[u8]]) {
        self.status.hash =
            parts.iter().fold(self.status.hash, |hash, part| crc32c::crc32c_append(hash, part));
    }

    fn record(&mut self, record: &Record) {
        self.status.revision = record.revision.main;
        let (key, bytes) =
            (&record.kv.key[..], (record.kv.key.len() + record.kv.value.len()) as u64);
        match record.tombstone {
            true => drop(self.live_keys.remove(key)),
            false => drop(self.live_keys.insert(key.into(), bytes)),
        }
        let Some(depth) = self.depth else { return };
        let prefix = prefix_of(key, depth);
        match self.history.get_mut(prefix) {
            Some((count, sum)) => (*count, *sum) = (*count + 1, *sum + bytes),
            None => drop(self.history.insert(prefix.into(), (1, bytes))),
        }
    }

    fn finish(self) -> Status {
        let prefixes = self.depth.map(|depth| by_prefix(&self.live_keys, self.history, depth));
        Status { total_key: self.live_keys.len() as u64, prefixes, ..self.status }
    }
}

/// Aggregates by prefix, largest history first.
fn by_prefix(
    live_keys: &HashMap<Box<[u8]>, u64>,
    history: HashMap<Box<[u8]>, (u64, u64)>,
    depth: usize,
) -> Vec<Prefix> {
    let mut live: HashMap<&[u8], (u64, u64)> = HashMap::new();
    for (key, bytes) in live_keys {
        let (keys, sum) = live.entry(prefix_of(key, depth)).or_default();
        (*keys, *sum) = (*keys + 1, *sum + bytes);
    }
    let mut sorted: Vec<Prefix> = history
        .into_iter()
        .map(|(prefix, (revisions, history))| {
            let (keys, bytes) = live.get(&prefix[..]).copied().unwrap_or_default();
            Prefix { prefix: prefix.escape_ascii().to_string(), keys, bytes, revisions, history }
        })
        .collect();
    sorted.sort_by(|one, other| {
        other.history.cmp(&one.history).then_with(|| one.prefix.cmp(&other.prefix))
    });
    sorted
}

/// Returns the prefix of a key: that of `/registry/pods/a/b` with depth 2 is `/registry/pods/`. A
/// key with fewer parts is its own prefix.
fn prefix_of(key: &[u8], depth: usize) -> &[u8] {
    let mut slashes = slashes(key).peekable();
    let which = depth.saturating_sub(1);
    let end =
        if slashes.peek().is_some() { slashes.nth(which) } else { separator_ends(key).nth(which) };
    end.map_or(key, |end| &key[..end])
}

/// Returns the end of the key segment that starts at `begin`. The last segment ends with the key.
pub fn part_end(key: &[u8], begin: usize) -> usize {
    let end = if slashes(key).next().is_some() {
        slashes(key).find(|end| *end > begin)
    } else {
        separator_end(key, begin)
    };
    end.unwrap_or(key.len())
}

/// Returns the end of the segment that starts at `begin` in a key without slashes; `None` for the
/// last segment.
pub fn separator_end(key: &[u8], begin: usize) -> Option<usize> {
    separator_ends(key).find(|end| *end > begin)
}

/// Returns the segment ends of a key with slashes. A leading slash ends no segment.
fn slashes(key: &[u8]) -> impl Iterator<Item = usize> {
    key.iter().enumerate().skip(1).filter(|(_, byte)| **byte == b'/').map(|(at, _)| at + 1)
}

/// Returns the segment ends of a key without slashes: after common separators, and before numbers.
/// So `user:7` and `user:8` share a prefix, as do `job1` and `job2`.
fn separator_ends(key: &[u8]) -> impl Iterator<Item = usize> {
    let is_separator = |byte: u8| b":.-_|#@,;=+ ".contains(&byte);
    key.windows(2).enumerate().filter_map(move |(at, pair)| match *pair {
        [separator, _] if is_separator(separator) => Some(at + 1),
        [previous, digit] if digit.is_ascii_digit() && !previous.is_ascii_digit() => Some(at + 1),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_end_at_slashes() {
        for (key, depth, prefix) in [
            ("/registry/pods/a/b", 1, "/registry/"),
            ("/registry/pods/a/b", 2, "/registry/pods/"),
            ("registry/pods", 1, "registry/"),
            ("registry/pods", 2, "registry/pods"),
            ("", 1, ""),
            // These have no slash after their first byte.
            ("user:17:name", 1, "user:"),
            ("user:17:name", 2, "user:17:"),
            ("job0042", 1, "job"),
            ("/job0042", 1, "/job"),
            ("lock-7", 1, "lock-"),
            ("lock-7", 2, "lock-7"),
            ("leader", 1, "leader"),
        ] {
            assert_eq!(
                prefix_of(key.as_bytes(), depth),
                prefix.as_bytes(),
                "{key} of depth {depth}"
            );
            let end = (0..depth).fold(0, |begin, _| part_end(key.as_bytes(), begin));
            assert_eq!(end, prefix.len(), "{key} of depth {depth}, segment by segment");
        }
    }

    #[test]
    fn history_counts_and_the_largest_comes_first() {
        let mut builder = StatusBuilder::new(0, String::new(), Some(1));
        let mut write = |main, key: &'static str, value: &'static [u8], tombstone| {
            let kv = rusd_storage::KeyValue {
                key: key.into(),
                value: value.into(),
                ..Default::default()
            };
            builder.record(&Record {
                revision: rusd_storage::Revision::new(main, 0),
                tombstone,
                kv,
            });
        };
        write(2, "/config/a", &[0; 100], false);
        (3..13).for_each(|main| write(main, "/locks/a", &[0; 32], false));
        write(13, "/gone/a", &[0; 10], false);
        write(14, "/gone/a", b"", true);
        let prefixes = builder.finish().prefixes.expect("prefixes were requested");
        let stats: Vec<_> = prefixes
            .iter()
            .map(|one| (&one.prefix[..], one.keys, one.bytes, one.revisions, one.history))
            .collect();
        assert_eq!(
            stats,
            [("/locks/", 1, 40, 10, 400), ("/config/", 1, 109, 1, 109), ("/gone/", 0, 0, 2, 24)]
        );
    }
}
