//! The envelope against every kind of damage, and the catalog of awkward timelines.

use super::ArchiveError;
use super::catalog::Catalog;
use super::envelope::{ObjectSource, Opener, Sealer};
use super::keyring::{Keyring, generate_key};
use super::names::{Cut, Kind, Object, Position, Timeline};
use bytes::Bytes;
use rusd_config::{StoreAccess, StoreUrl};
use std::io::Write;

struct Pieces(&'static str, std::vec::IntoIter<Bytes>);

impl ObjectSource for Pieces {
    fn next_object(&mut self) -> Result<Option<String>, ArchiveError> {
        Ok(Some(self.0.into()))
    }

    fn next_piece(&mut self) -> Result<Option<Bytes>, ArchiveError> {
        Ok(self.1.next())
    }
}

struct Keys(Option<tempfile::NamedTempFile>);

impl Keys {
    fn both() -> [Self; 2] {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        file.write_all(generate_key().as_bytes()).expect("written");
        [Self(Some(file)), Self(None)]
    }

    fn ring(&self) -> Keyring {
        let access = StoreAccess {
            url: StoreUrl::parse("file:///unused").expect("a URL"),
            key_file: self.0.as_ref().map(|file| file.path().into()),
            plaintext: false,
            credentials_file: None,
            instance_role: false,
        };
        Keyring::read(&access).expect("valid")
    }

    fn seal(&self, content: &[u8]) -> Vec<u8> {
        let mut sealer = Sealer::new(self.ring().current(), "name", Vec::new());
        sealer.write_all(content).and_then(|()| sealer.finish()).expect("sealed")
    }

    fn open(&self, name: &'static str, sealed: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        let pieces: Vec<_> = sealed.chunks(50_000).map(Bytes::copy_from_slice).collect();
        let (mut opener, mut content) =
            (Opener::new(self.ring(), Pieces(name, pieces.into_iter())), vec![]);
        opener.next_object()?;
        while let Some(bytes) = opener.bytes()? {
            content.extend(bytes);
        }
        Ok(content)
    }
}

#[test]
fn any_damage_to_an_object_is_found() {
    for keys in Keys::both() {
        let sealed = keys.seal(&b"compressible ".repeat(30));
        assert!(sealed.len() < 150 && keys.open("name", &sealed).is_ok());
        assert!(keys.open("other", &sealed).is_err());
        assert!(keys.open("name", &[&sealed[..], &[0]].concat()).is_err());
        for at in 0..sealed.len() {
            assert!(keys.open("name", &sealed[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut altered = sealed.clone();
                altered[at] ^= 1 << bit;
                assert!(keys.open("name", &altered).is_err(), "byte {at}, bit {bit}");
            }
        }
    }
}

#[test]
fn chunks_can_be_neither_dropped_nor_reordered() {
    const CHUNK: usize = (256 << 10) + 21;
    let content: Vec<u8> = (0..64 << 10).flat_map(|_| rand::random::<[u8; 8]>()).collect();
    for keys in Keys::both() {
        let sealed = keys.seal(&content);
        assert_eq!(keys.open("name", &sealed).expect("intact"), content);
        let (header, chunks) = sealed.split_at(48);
        let chunks: Vec<&[u8]> = chunks.chunks(CHUNK).collect();
        for order in [&[1, 0, 2][..], &[0, 1], &[0, 2], &[0, 0, 1, 2]] {
            let body: Vec<&[u8]> = order.iter().map(|at| chunks[*at]).collect();
            assert!(keys.open("name", &[header, &body.concat()].concat()).is_err(), "{order:?}");
        }
    }
}

/// An object at `index`, which is also its revision and, in seconds, its time.
fn object(kind: Kind, index: u64) -> Object {
    let time_ms = index as i64 * 1000;
    let cut = Cut { position: position(index), revision: index as i64, time_ms, term_start: 1 };
    Object { modified_ms: time_ms, ..Object::new(Timeline(1), kind, cut) }
}

fn position(index: u64) -> Position {
    Position { index, fingerprint: index.min(7) }
}

/// Segments are `(from, to)`, and 0 starts a chain.
fn catalog(bases: &[u64], segments: &[(u64, u64)], verified: &[u64]) -> Catalog {
    let bases = bases.iter().map(|at| object(Kind::Base(0), *at));
    let segments = segments.iter().map(|(from, to)| object(Kind::Segment(position(*from)), *to));
    let marks = verified.iter().map(|at| object(Kind::Verified, *at));
    Catalog::new(Timeline(1), bases.chain(segments).chain(marks).collect())
}

fn spans(catalog: &Catalog) -> Vec<(i64, i64, usize)> {
    let windows = catalog.windows();
    windows.iter().map(|at| (at.start().revision, at.end().revision, at.segments.len())).collect()
}

#[test]
fn names_round_trip_and_foreign_ones_are_ignored() {
    for kind in [Kind::Base(9), Kind::Segment(position(3))] {
        let listed = object(kind, 5).listed();
        assert_eq!(Object::parse(&listed), Some(object(kind, 5)));
        for name in [format!("{}#1", listed.name), listed.name.replace("/0", "/"), String::new()] {
            assert_eq!(Object::parse(&super::bucket::Listed { name, ..listed.clone() }), None);
        }
    }
}

#[test]
fn a_late_upload_of_a_deposed_leader_is_a_dead_end() {
    let catalog = catalog(&[10, 25], &[(0, 10), (10, 20), (20, 25), (20, 22), (22, 30)], &[]);
    assert_eq!((spans(&catalog), catalog.missing().len()), (vec![(10, 30, 3)], 0));
    assert_eq!(catalog.windows()[0].bases.len(), 1, "the base at 25 is beside the path");
}

/// After index 20, the first term goes on to `last`, and a second begins at 25.
#[test]
fn overlapping_terms_are_two_clusters() {
    let ends = |last| {
        let mut objects: Vec<_> =
            catalog(&[10], &[(10, 20), (20, last)], &[]).objects().copied().collect();
        let mut from = position(20);
        for (index, fingerprint, term_start) in [(28, 8, 25), (40, 9, 30)] {
            let mut segment = object(Kind::Segment(from), index);
            (segment.cut.position.fingerprint, segment.cut.term_start) = (fingerprint, term_start);
            from = segment.cut.position;
            objects.push(segment);
        }
        let branches = Catalog::new(Timeline(1), objects).branches();
        assert!(branches.iter().all(|branch| branch.missing().is_empty()));
        assert!(branches[1..].iter().all(|branch| branch.timeline != branches[0].timeline));
        branches.iter().flat_map(spans).map(|(_, end, _)| end).collect::<Vec<_>>()
    };
    assert_eq!((ends(24), ends(25), ends(50)), (vec![40], vec![40, 25], vec![40, 50]));
}

#[test]
fn a_gap_is_told_from_a_missing_object() {
    let with_gap = catalog(&[10, 40], &[(0, 10), (10, 20), (0, 30), (30, 40), (40, 50)], &[]);
    assert_eq!((spans(&with_gap), with_gap.missing().len()), (vec![(10, 20, 1), (40, 50, 1)], 0));
    let broken = catalog(&[10, 40], &[(0, 10), (10, 20), (30, 40), (40, 50)], &[]);
    assert_eq!(spans(&broken), spans(&with_gap));
    assert_eq!(broken.missing()[0].0, format!("{}/log/{}_*", Timeline(1), position(30)));
    let unfinished = catalog(&[10], &[(0, 10), (10, 20), (0, 30), (30, 40)], &[]);
    assert!(unfinished.missing()[0].0.contains("/base/"));
}
