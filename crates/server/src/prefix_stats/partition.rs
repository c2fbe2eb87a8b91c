//! Partitions the keyspace by prefix. Prefixes end at slashes or at other common separators. A
//! large partition is split further only while that narrows down where the data is: pods in a
//! thousand namespaces are reported together.

use rusd_backup::status::{part_end, separator_end};
use rusd_storage::mvcc::{KeyPartition, KeyTotals, Store};

/// Maximum number of partitions reported.
const MAX_PARTITIONS: usize = 1000;
/// A partition is split if it holds more than 1/N of the total.
const SPLIT_THRESHOLD_DIVISOR: u64 = 20;
/// Maximum number of split attempts.
const MAX_SPLITS: usize = 32;
/// Maximum number of key bytes reported after the common prefix. A key may be as long as a request.
const MAX_SUFFIX_BYTES: usize = 512;
/// Longer prefixes are not split.
const PREFIX_BYTES_MAX: usize = 8 << 10;

/// Partitions the keys that start with `prefix`. The result is sorted by name.
pub fn partition(store: &Store, prefix: &[u8]) -> Vec<KeyPartition> {
    let mut parts = vec![store.prefix_total(prefix)];
    let whole = parts[0].sum;
    // A single partition is uninformative.
    for _ in 0..MAX_SPLITS {
        match &parts[..] {
            [only] if !only.is_key && only.name.len() <= PREFIX_BYTES_MAX => {
                parts = split_any(store, &only.name)
            }
            _ => break,
        }
    }
    let mut settled = 0;
    for _ in 0..MAX_SPLITS {
        // Largest first. Partitions that are not split keep their position.
        parts[settled..].sort_by_key(|part| std::cmp::Reverse(weight(&part.sum)));
        let Some(heaviest) = parts.get(settled).filter(|part| is_large(&part.sum, &whole)) else {
            break;
        };
        let max_parts = if heaviest.is_key || heaviest.name.len() > PREFIX_BYTES_MAX {
            0
        } else {
            MAX_PARTITIONS.saturating_sub(parts.len())
        };
        let inner = split_at_segments(store, &heaviest.name, max_parts);
        match inner.filter(|inner| {
            inner.iter().any(|part| !part.is_key && weight(&part.sum) > weight(&heaviest.sum) / 2)
        }) {
            Some(inner) => drop(parts.splice(settled..=settled, inner)),
            None => settled += 1,
        }
    }
    parts.sort_by(|one, other| one.name.cmp(&other.name));
    parts
}

/// Returns a partition's weight. Changes with empty keys and values also count.
fn weight(sum: &KeyTotals) -> u64 {
    sum.history.saturating_add(sum.revisions)
}

fn is_large(part: &KeyTotals, whole: &KeyTotals) -> bool {
    weight(part) > weight(whole) / SPLIT_THRESHOLD_DIVISOR
}

/// Splits at path segments, if that gives at most `max_parts` partitions.
fn split_at_segments(store: &Store, prefix: &[u8], max_parts: usize) -> Option<Vec<KeyPartition>> {
    store.parts(prefix, &|key| part_end(truncated(key, prefix), prefix.len()), max_parts)
}

/// Splits arbitrary keys. Keys without separators are split at the first differing byte, which
/// gives at most 256 partitions plus the key that ends there.
fn split_any(store: &Store, prefix: &[u8]) -> Vec<KeyPartition> {
    let by_separators = || {
        let end = |key: &[u8]| {
            let key = truncated(key, prefix);
            separator_end(key, prefix.len()).unwrap_or(key.len())
        };
        store.parts(prefix, &end, MAX_PARTITIONS)
    };
    let by_next_byte = || {
        let common = store.common_prefix_len(prefix).unwrap_or(prefix.len());
        store.parts(prefix, &|_| (common + 1).min(prefix.len() + MAX_SUFFIX_BYTES), MAX_PARTITIONS)
    };
    split_at_segments(store, prefix, MAX_PARTITIONS)
        .or_else(by_separators)
        .or_else(by_next_byte)
        .unwrap_or_default()
}

/// Truncates a key to the bytes in which its partition name must end. The search blocks puts, and a
/// key may be 1 MiB long.
fn truncated<'a>(key: &'a [u8], prefix: &[u8]) -> &'a [u8] {
    &key[..key.len().min(prefix.len() + MAX_SUFFIX_BYTES)]
}
