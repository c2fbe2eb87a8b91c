//! Salvage against a model: whatever is damaged, a value in the result is the current one, and a
//! missing one is reported.

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{LeaseGrant, RaiseRevision};
use rusd_storage::engine;
use rusd_storage::raft::Options;
use rusd_storage::raft::salvage::{Losses, SalvageSource, salvage};
use rusd_testkit::store::Member;
use rusd_testkit::store::copies::copy;
use rusd_testkit::values::incompressible;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

type Keys = BTreeMap<Bytes, Bytes>;

/// Members with the same seed apply the same log, but cut and collect their frames differently.
/// The last entries are only in the log.
async fn member(seed: u64, number: u64) -> (TempDir, Keys) {
    let directory = tempfile::tempdir().expect("a directory");
    let engine = engine::Options { segment_bytes: 30_000, ..engine::Options::default() };
    let options = Options { engine, memory_bytes: 1 << 20, ..Options::default() };
    let mut member = Member::with_options(directory.path(), options).expect("a new store");
    // As in a cluster, the first entry changes something other than keys.
    let first =
        rusd_testkit::store::proposal(0, Command::LeaseGrant(LeaseGrant { id: 1, ttl_secs: 60 }));
    member.apply_first(first).await;
    let mut random = StdRng::seed_from_u64(seed);
    for step in 0..205 {
        let key = format!("k{}", random.random_range(0..60));
        if step % 4 == 3 {
            member.delete(&key, "").await;
        } else {
            member.put(&key, &incompressible(step, 2000)).await.expect("a put");
        }
        // The second gap is not compacted.
        if step == 100 || step == 170 {
            let revision = member.revision() + 1_000_000;
            member.apply(Command::RaiseRevision(RaiseRevision { revision })).await.expect("raised");
        }
        if step % 70 == 69 {
            member.compact(member.revision() - 5).await;
            if step / 70 < number {
                member.run_gc();
            }
        }
        if step % (12 + number) == 0 {
            member.opened.state.flush();
        }
        if step == 200 {
            member.settle().await;
            let engine = &member.opened.engine;
            engine.purge(member.opened.state.applied().expect("entries"), Box::new(|_| ()));
            member.settle().await;
            member.opened.engine.relocate(&|_| ()).expect("a healthy disk");
        }
    }
    member.opened.engine.save_committed(member.opened.state.applied().expect("entries"));
    let keys = member.all().into_iter().map(|kv| (kv.key, kv.value)).collect();
    member.opened.engine.close().expect("a healthy disk");
    (directory, keys)
}

fn segments(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory.join("state-1")).expect("it lists").flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| path.metadata().expect("a file").len() > 0);
    paths.sort();
    paths
}

fn salvaged(directories: &[TempDir]) -> (Keys, Losses) {
    let source =
        |directory: &TempDir| SalvageSource { member: directory.path().into(), journal_dir: None };
    let sources: Vec<SalvageSource> = directories.iter().map(source).collect();
    let scratch = tempfile::tempdir().expect("a directory");
    let found = salvage(&sources, scratch.path(), false).expect("a state");
    let mut keys = Keys::new();
    let mut from = 1;
    while from <= found.state.revision() {
        let records;
        (records, from) = found.state.records(from, 1 << 20).expect("readable");
        for record in records.into_iter().filter(|record| !record.kv.key.is_empty()) {
            keys.remove(&record.kv.key);
            keys.extend((!record.tombstone).then_some((record.kv.key, record.kv.value)));
        }
    }
    (keys, found.losses)
}

#[tokio::test]
async fn one_flipped_bit_in_each_segment_of_the_only_copy_loses_nothing() {
    let seed = rusd_testkit::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let (directory, expected) = member(seed, 2).await;
    for (number, path) in segments(directory.path()).into_iter().enumerate() {
        let mut bytes = fs::read(&path).expect("it reads");
        // Every other one is in the lengths or the header.
        let at = random.random_range(0..if number % 2 == 0 { 92 } else { bytes.len() });
        bytes[at] ^= 1 << random.random_range(0..8);
        fs::write(path, bytes).expect("it writes");
    }
    let (found, losses) = salvaged(&[directory]);
    assert_eq!(losses, Losses::default());
    assert!(found == expected);
}

#[tokio::test]
async fn slow_no_outdated_value_passes_for_current_and_no_loss_is_silent() {
    salvage_after_random_damage(rusd_testkit::seed()).await;
}

/// With this seed, the damage begins within the header of a frame that holds a live value.
#[tokio::test]
async fn slow_a_garbled_header_does_not_make_a_live_key_look_deleted() {
    salvage_after_random_damage(4_280_454_609).await;
}

async fn salvage_after_random_damage(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let members = [member(seed, 0).await, member(seed, 1).await, member(seed, 2).await];
    let expected = &members[0].1;
    let mut complete = 0;
    for round in 0..40 {
        let chosen = members.iter().cycle().skip(random.random_range(0..3)).take(1 + round % 3);
        let copies: Vec<TempDir> = chosen.map(|(it, _)| copy(it.path()).expect("copied")).collect();
        let has_intact_copy = round % 10 == 1;
        for directory in &copies[usize::from(has_intact_copy)..] {
            let mut files = segments(directory.path());
            files.push(directory.path().join("db-2/db"));
            for _ in 0..random.random_range(1..=2) {
                let path = files.swap_remove(random.random_range(0..files.len()));
                let mut bytes = fs::read(&path).expect("it reads");
                let at = random.random_range(0..bytes.len());
                match random.random_range(0..4) {
                    0 => bytes.clear(),
                    1 => bytes.truncate(at),
                    // An even number of flipped bits never passes for one.
                    _ => bytes.iter_mut().skip(at).take(3000).for_each(|byte| *byte ^= 0x11),
                }
                fs::write(path, bytes).expect("it writes");
            }
        }
        let (found, losses) = salvaged(&copies);
        if losses == Losses::default() {
            assert!(found == *expected, "round {round}");
            complete += 1;
            continue;
        }
        assert!(!has_intact_copy, "round {round}: {losses:?}");
        if !losses.newest_writes {
            for (key, value) in &found {
                assert!(expected.get(key) == Some(value), "round {round}: {key:?}, {losses:?}");
            }
            for key in expected.keys().filter(|key| !found.contains_key(*key)) {
                let is_named = losses.keys.contains(key)
                    || losses.uncertain_keys.iter().any(|(it, _)| it == key);
                assert!(is_named || !losses.revisions.is_empty(), "round {round}: {key:?}");
            }
        }
    }
    println!("{complete} of 40 salvages were complete");
}
