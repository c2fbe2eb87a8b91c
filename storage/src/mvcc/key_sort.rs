//! Multi-level sort by abbreviated keys. Keys are separate allocations and share long prefixes, so
//! it compares *heads* (eight bytes of each key) instead of whole keys.

use super::item::PackedKv;
use super::leaf::{common_prefix_len, head};

/// Fewer changes than this are sorted by their whole keys.
const MIN_HEAD_SORT: usize = 8;
/// Maximum recursion depth. Adversarial keys could need one level each.
const MAX_LEVELS: usize = 32;
/// Bytes of a key in its head.
const HEAD_BYTES: usize = 8;

/// A change, paired with its key's head.
pub type HeadedKv = (u64, PackedKv);

/// Sorts by key, and then by revision.
pub fn sort(changes: &mut [HeadedKv]) {
    sort_level(changes, 0, MAX_LEVELS);
}

/// Sorts changes whose keys share a prefix of `shared` bytes. Takes the heads where the keys start
/// to differ, and recurses into groups with equal heads.
fn sort_level(changes: &mut [HeadedKv], shared: usize, levels: usize) {
    let differs = match changes.split_first() {
        Some(((_, first), rest)) if rest.len() >= MIN_HEAD_SORT && levels > 0 => {
            let first = first.key().get(shared..).unwrap_or_default();
            let least = rest
                .iter()
                .map(|(_, item)| {
                    common_prefix_len(first, item.key().get(shared..).unwrap_or_default())
                })
                .min();
            shared + least.unwrap_or(0)
        }
        _ => return by_key(changes),
    };
    // If this level gets no further than the previous one, some keys end here, and further heads
    // would not separate them.
    if levels < MAX_LEVELS && differs < shared + HEAD_BYTES {
        return by_key(changes);
    }
    changes.iter_mut().for_each(|(first, item)| *first = head(item.key(), differs));
    changes.sort_unstable_by_key(|(first, _)| *first);
    for equal_heads in
        changes.chunk_by_mut(|(a, _), (b, _)| a == b).filter(|equal_heads| equal_heads.len() > 1)
    {
        sort_level(equal_heads, differs, levels - 1);
    }
}

fn by_key(changes: &mut [HeadedKv]) {
    changes.sort_unstable_by(|(_, left), (_, right)| {
        left.key().cmp(right.key()).then_with(|| left.revision().cmp(&right.revision()))
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{KeyValue, Record, Revision};
    use proptest::prelude::*;

    fn change(key: Vec<u8>, main: i64) -> HeadedKv {
        let kv = KeyValue { key: key.into(), ..KeyValue::default() };
        (0, PackedKv::new(&Record { revision: Revision::new(main, 0), tombstone: false, kv }, true))
    }

    /// Keys that share prefixes longer than several heads, that are prefixes of each other, or that
    /// have zeros that look like the end of a key.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let part = prop::sample::select(vec![
            &b""[..],
            b"/registry/pods/",
            b"/registry/p",
            b"\0\0\0\0\0\0\0\0\0",
            b"ab",
        ]);
        let tail = prop::collection::vec(prop::sample::select(vec![0u8, 1, b'a', 255]), 0..12);
        (prop::collection::vec(part, 0..4), tail)
            .prop_map(|(parts, tail)| [parts.concat(), tail].concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn sorts_by_key_and_revision(keys in prop::collection::vec((key(), 1i64..5), 0..300)) {
            let mut changes: Vec<HeadedKv> = keys.iter().map(|(key, main)| change(key.clone(), *main)).collect();
            sort(&mut changes);
            let mut expected = keys;
            expected.sort();
            let got: Vec<(Vec<u8>, i64)> = changes.iter().map(|(_, item)| (item.key().to_vec(), item.main())).collect();
            prop_assert_eq!(got, expected);
        }
    }

    /// Each key is one head longer than the next, so each needs a level of its own.
    #[test]
    fn keys_that_need_a_level_each_are_sorted_too() {
        let mut changes: Vec<HeadedKv> =
            (0..200).rev().map(|number| change(vec![b'a'; number * HEAD_BYTES], 1)).collect();
        sort(&mut changes);
        assert!(changes.is_sorted_by(|(_, left), (_, right)| left.key() < right.key()));
    }
}
