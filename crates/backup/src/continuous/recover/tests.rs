//! Recovery, audits and key histories against a model of a cluster that uploads to a directory.

use crate::continuous::Archive;
use crate::continuous::audit::Finding;
use crate::continuous::catalog::{Catalog, Window};
use crate::continuous::names::{Cut, Kind, Object, Position, Timeline};
use crate::continuous::readahead::next_batch;
use crate::continuous::segment::{SegmentHead, StoredRecord};
use crate::continuous::verify::Depth;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_config::{StoreAccess, StoreUrl};
use rusd_etcdfiles::bolt::write::WriteError;
use rusd_snapshot::export::{ExportError, Exportable, StateSummary};
use rusd_snapshot::import::placeholder_record;
use rusd_storage::command::state::{Auth, Change, Delta, Image, Lease, Role, delta};
use rusd_storage::{KeyValue, LogPosition, Record, Revision};
use std::fs;
use std::path::PathBuf;

/// A member's database.
#[derive(Clone)]
struct State {
    cut: Cut,
    image: Image,
    records: Vec<Record>,
}

impl Exportable for State {
    fn image_mut(&mut self) -> &mut Image {
        &mut self.image
    }

    fn summary(&self) -> StateSummary<'_> {
        let applied = LogPosition { term: 1, index: self.cut.position.index };
        StateSummary {
            image: &self.image,
            applied,
            finished_compaction: self.image.compact_revision,
        }
    }

    fn each_record(
        &self,
        visit: &mut dyn FnMut(&Record) -> Result<(), WriteError>,
    ) -> Result<(), ExportError> {
        Ok(self.records.iter().try_for_each(visit)?)
    }
}

struct Model {
    archive: Archive,
    directory: tempfile::TempDir,
    state: State,
    uploaded: Cut,
    records: Vec<Record>,
    changes: Vec<Change>,
}

impl Model {
    /// A cluster that was restored with a bump, and has a role whose name looks like a revision.
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let access = StoreAccess {
            url: StoreUrl::parse(&format!("file://{}", directory.path().display())).expect("a URL"),
            key_file: None,
            plaintext: true,
            credentials_file: None,
            instance_role: false,
        };
        let archive = Archive::open(&access, Default::default(), Default::default()).expect("open");
        let roles = vec![Role { name: "database_operator".into(), ..Role::default() }];
        let auth = Some(Auth { revision: 2, roles, ..Auth::default() });
        let image = Image { compact_revision: 1000, auth, ..Image::default() };
        let position = Position { index: 1, fingerprint: 7 };
        let cut = Cut { position, revision: 1000, time_ms: 0, term_start: 1 };
        let state = State { cut, image, records: vec![placeholder_record(1000)] };
        let mut model =
            Self { archive, directory, state, uploaded: cut, records: vec![], changes: vec![] };
        model.base();
        model
    }

    /// A transaction that puts values of `bytes`. With 0 it deletes the keys that exist.
    fn write(&mut self, keys: &[u8], bytes: usize) -> i64 {
        self.state.cut.position.index += 1;
        self.state.cut.revision += 1;
        let main = self.state.cut.revision;
        for (sub, key) in (0..).zip(keys) {
            let last = self.state.records.iter().rfind(|record| record.kv.key[..] == [*key]);
            let last = last.filter(|record| !record.tombstone).map(|record| &record.kv);
            let tombstone = bytes == 0 && last.is_some();
            let mut kv =
                KeyValue { key: vec![*key].into(), mod_revision: main, ..KeyValue::default() };
            if !tombstone {
                kv.value = vec![main as u8; bytes].into();
                kv.version = last.map_or(1, |last| last.version + 1);
                kv.create_revision = last.map_or(main, |last| last.create_revision);
            }
            let record = Record { revision: Revision::new(main, sub), tombstone, kv };
            self.records.push(record.clone());
            self.state.records.push(record);
        }
        main
    }

    fn change(&mut self, delta: delta::Delta) {
        self.state.cut.position.index += 1;
        let Cut { position: Position { index, .. }, revision, .. } = self.state.cut;
        self.changes.push(Change {
            index,
            revision,
            delta: Delta::of(delta).encode_to_vec().into(),
        });
    }

    fn toggle_lease(&mut self) {
        if self.state.image.leases.pop().is_some() {
            return self.change(delta::Delta::RevokedLease(1));
        }
        let lease = Lease { id: 1, ttl_secs: self.state.cut.revision, ..Lease::default() };
        self.state.image.leases.push(lease);
        self.change(delta::Delta::Lease(lease));
    }

    fn compact(&mut self, revision: i64) {
        self.state.image.compact_revision = revision;
        self.state.records = compacted(&self.state.records, revision);
        self.change(delta::Delta::CompactRevision(revision));
    }

    fn segment(&mut self) -> Object {
        let from = std::mem::replace(&mut self.uploaded, self.state.cut);
        let object = Object::new(Timeline(1), Kind::Segment(from.position), self.state.cut);
        if from != self.state.cut {
            let changes = std::mem::take(&mut self.changes);
            let head = SegmentHead { after_revision: from.revision, times: vec![], changes };
            let mut out = self.archive.create(&object.name()).expect("created");
            out.message(&head).expect("written");
            for record in self.records.drain(..) {
                out.message(&StoredRecord::from(record)).expect("written");
            }
            out.finish().expect("sealed").finish().expect("uploaded");
        }
        object
    }

    fn base(&mut self) -> Object {
        let base = Object { kind: Kind::Base(0), ..self.segment() };
        self.archive.upload_base(&base, self.state.clone(), &|| true).expect("uploaded");
        base
    }

    fn catalog(&self) -> Catalog {
        self.archive.catalogs().expect("listed").remove(0)
    }

    fn window(&self) -> Window {
        self.catalog().windows().remove(0)
    }

    fn path(&self, object: &Object) -> PathBuf {
        self.directory.path().join(object.name())
    }

    fn damage(&self, object: &Object) {
        let mut bytes = fs::read(self.path(object)).expect("read");
        *bytes.last_mut().expect("not empty") ^= 1;
        fs::write(self.path(object), bytes).expect("written");
    }
}

fn compacted(records: &[Record], revision: i64) -> Vec<Record> {
    let is_removed = |old: &Record| {
        let replaces = |new: &Record| {
            new.kv.key == old.kv.key && new.revision > old.revision && new.revision.main <= revision
        };
        old.tombstone && old.revision.main < revision || records.iter().any(replaces)
    };
    records.iter().filter(|record| !is_removed(record)).cloned().collect()
}

#[test]
fn every_base_gives_exactly_the_database_of_each_point() {
    let seed = rusd_testkit::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let mut model = Model::new();
    let mut states = Vec::new();
    for step in 1..=90 {
        let key = random.random_range(0..6);
        let uncompacted = model.state.image.compact_revision..=model.state.cut.revision;
        match random.random_range(0..10) {
            0 => model.compact(random.random_range(uncompacted)),
            1 => model.compact(*uncompacted.end()),
            2 | 3 => model.toggle_lease(),
            4 | 5 => _ = model.write(&[key, key + 1], 0),
            _ => _ = model.write(&[key], [9, 3000, 100_000][step % 3]),
        }
        states.push(model.state.clone());
        if step % 30 == 0 {
            model.base();
        } else if random.random_ratio(1, 3) {
            model.segment();
        }
    }
    let window = model.window();
    let scratch = model.directory.path();
    for State { cut, image, records } in states {
        for base in window.bases.iter().filter(|base| base.cut <= cut) {
            let mut found =
                model.archive.recover(&window, base, cut.into(), scratch).expect("intact");
            assert!(found.records().flatten().eq(records.clone()), "{cut} from {}", base.cut);
            let bytes: usize = records.iter().map(|record| record.kv.value.len() + 30).sum();
            assert!(found.bytes() <= bytes as u64, "{cut}: {} > {bytes}", found.bytes());
            assert_eq!(found.image.leases, image.leases, "{cut}");
            assert_eq!(found.image.auth, image.auth, "{cut}");
            assert_eq!(found.image.compact_revision, image.compact_revision, "{cut}");
            found.compact(scratch).expect("compacted");
            assert!(found.records().flatten().eq(compacted(&records, cut.revision)), "{cut}");
        }
    }
}

#[test]
fn only_a_damaged_base_has_a_fallback() {
    let mut model = Model::new();
    model.write(b"a", 1);
    model.base();
    model.write(b"a", 1);
    let segment = model.segment();
    let window = model.window();
    let fallback = |at: usize, damaged: &Object| {
        model.damage(damaged);
        let base = &window.bases[at];
        let result =
            model.archive.recover(&window, base, segment.cut.into(), model.directory.path());
        window.fallback(base, &result.err().expect("it is damaged"))
    };
    assert_eq!(fallback(1, &segment), None);
    assert_eq!(fallback(1, &window.bases[1]), Some(&window.bases[0]));
    assert_eq!(fallback(0, &window.bases[0]), None);
}

#[test]
fn an_audit_names_every_fault_and_restores_the_rest() {
    let mut model = Model::new();
    for step in 1..=15 {
        model.write(&[step], 1);
        if step == 15 {
            model.state.records.remove(1);
        }
        _ = if step % 3 == 0 { model.base() } else { model.segment() };
    }
    let Catalog { bases, segments, .. } = model.catalog();
    model.archive.mark_verified(&bases[0]).expect("marked");
    for object in [bases[0], segments[6]] {
        fs::remove_file(model.path(&object)).expect("removed");
    }
    let mut expected =
        vec![format!("base/{}", bases[0].cut), format!("log/{}", segments[6].cut.position)];
    for object in [bases[1], segments[3], segments[4], segments[8]] {
        model.damage(&object);
        expected.push(object.name());
    }
    expected.push(format!("differs from {} in its keys", bases[5].name()));
    let mut faults = Vec::new();
    let mut restored = Vec::new();
    let mut report = |finding: Finding<'_>| match finding {
        Finding::Fault(fault) => faults.push(fault.to_string()),
        Finding::Passed(passed) => restored.push((passed.base.cut.revision, passed.revision)),
        Finding::Window(_) => {}
    };
    let scratch = model.directory.path();
    model.archive.audit(&model.catalog(), Depth::Records, scratch, &mut report).expect("complete");
    assert_eq!(faults.len(), expected.len(), "{faults:#?}");
    for (fault, part) in faults.iter().zip(expected) {
        assert!(fault.contains(&part), "no {part} in {fault}");
    }
    assert_eq!(restored, [(1006, 1006), (1009, 1012), (1015, 1015)]);
}

#[test]
fn the_last_changes_of_a_key_need_neither_older_segments_nor_those_that_a_base_rules_out() {
    let mut model = Model::new();
    for keys in ["a", "aaa", "b", "b", "c", "a"] {
        for key in keys.bytes() {
            model.write(&[key], 1);
        }
        _ = if keys == "c" { model.base() } else { model.segment() };
    }
    let window = model.window();
    let last = |key: &[u8], count| {
        let found = model.archive.last_changes(&window, key, count).expect("intact");
        Vec::from_iter(found.iter().map(|(record, _)| record.revision.main))
    };
    assert_eq!(last(b"a", 9), [1001, 1002, 1003, 1004, 1008]);
    for object in [window.bases[0], window.segments[0], window.segments[2], window.segments[3]] {
        model.damage(&object);
    }
    assert_eq!(last(b"a", 2), [1003, 1004, 1008]);
    assert_eq!(last(b"c", 1), [1007]);
}

#[test]
fn a_day_of_small_segments_takes_few_round_trips_in_bounded_memory() {
    let segment =
        |bytes| Object { bytes, ..Object::new(Timeline(1), Kind::Verified, Cut::default()) };
    let day = vec![segment(10_000); 17_000];
    let mut requested = 0;
    let mut round_trips = 0;
    while requested < day.len() {
        let (count, in_flight) = next_batch(&day[requested..], requested, 8);
        assert!(count <= requested + 1 && count * 10_000 <= 8 << 20, "{count}");
        round_trips += count.div_ceil(in_flight);
        requested += count;
    }
    assert!(round_trips < 200, "{round_trips}");
    assert_eq!(next_batch(&[segment(1 << 30); 2], requested, 8), (1, 8));
}
