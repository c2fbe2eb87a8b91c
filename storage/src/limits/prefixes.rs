//! Prefix matching: finds all configured prefixes of a key with one binary search.

use bytes::Bytes;
use std::collections::BTreeMap;

/// A map from key prefixes to values. Prefixes may be nested.
#[derive(Clone, Debug)]
pub struct PrefixMap<T>(Vec<PrefixEntry<T>>);

#[derive(Clone, Debug)]
struct PrefixEntry<T> {
    prefix: Bytes,
    /// Index of the longest other prefix that this one starts with.
    parent: Option<usize>,
    value: T,
}

impl<T> Default for PrefixMap<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> FromIterator<(Bytes, T)> for PrefixMap<T> {
    /// Of equal prefixes the last one wins.
    fn from_iter<I: IntoIterator<Item = (Bytes, T)>>(all: I) -> Self {
        let mut places: Vec<PrefixEntry<T>> = Vec::new();
        for (prefix, value) in all.into_iter().collect::<BTreeMap<_, _>>() {
            // In sorted order, a prefix is directly followed by its extensions.
            let mut parent = places.len().checked_sub(1);
            while let Some(at) = parent.filter(|at| !prefix.starts_with(&places[*at].prefix)) {
                parent = places[at].parent;
            }
            places.push(PrefixEntry { prefix, parent, value });
        }
        Self(places)
    }
}

impl<T> PrefixMap<T> {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the indexes of all prefixes of `key`, longest first.
    ///
    /// They are all in the parent chain of the last entry that is not greater than the key:
    /// anything that sorts between a prefix and a key with that prefix has the prefix, too.
    pub fn of(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let upto = self.0.partition_point(|place| place.prefix[..] <= *key);
        let chain = std::iter::successors(upto.checked_sub(1), move |at| self.0[*at].parent);
        chain.filter(move |at| key.starts_with(&self.0[*at].prefix))
    }

    /// Returns the indexes of all prefixes that overlap the range from `start` to `end`, with
    /// etcd's conventions for `end`.
    pub fn overlapping(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = usize> {
        let from = self.0.partition_point(|place| place.prefix[..] <= *start);
        let upto = match end {
            [] => from,
            [0] => self.0.len(),
            _ => self.0.partition_point(|place| place.prefix[..] < *end).max(from),
        };
        self.of(start).chain(from..upto)
    }

    /// Returns the prefix and value at an index.
    pub fn at(&self, place: usize) -> (&Bytes, &T) {
        (&self.0[place].prefix, &self.0[place].value)
    }

    /// Iterates in prefix order.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &T)> {
        self.0.iter().map(|place| (&place.prefix, &place.value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn name() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(vec![0u8, b'a', b'b', 255]), 0..5)
    }

    proptest! {
        #[test]
        fn all_prefixes_of_a_key_are_found(names in prop::collection::btree_set(name(), 0..30), key in name(), end in name()) {
            let prefixes: PrefixMap<()> = names.iter().map(|name| (name.clone().into(), ())).collect();
            let named = |places: Vec<usize>| places.into_iter().map(|place| prefixes.at(place).0.to_vec()).collect::<Vec<_>>();
            let expected: Vec<_> = names.iter().rev().filter(|name| key.starts_with(name)).cloned().collect();
            prop_assert_eq!(named(prefixes.of(&key).collect()), expected);
            // A prefix's range ends at the first greater key without that prefix.
            let reaches = |name: &[u8]| match &end[..] {
                [] => key.starts_with(name),
                [0] => name > &key[..] || key.starts_with(name),
                _ => key < end && (key.starts_with(name) || (name > &key[..] && name < &end[..])),
            };
            let mut met = named(prefixes.overlapping(&key, &end).collect());
            met.sort();
            if end.is_empty() || end == [0] || key < end {
                prop_assert_eq!(met, names.iter().filter(|name| reaches(name)).cloned().collect::<Vec<_>>());
            }
        }
    }
}
