//! A damaged state is replaced without the log, and one flipped bit is corrected.

use rusd_storage::engine::{self, Engine, Faults, correct_flipped_bits};
use rusd_storage::raft::{LogOnlyStore, Options, Substitute};
use rusd_storage::transfer::{Received, Receiver, SnapshotPayload};
use rusd_testkit::store::Member;
use rusd_testkit::values::incompressible;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

const SEGMENT: &str = "state-1/00000001.segment";

/// A member that has applied the first `puts` entries of one log.
async fn member(directory: &Path, puts: usize) -> Member {
    let mut member = Member::open(directory);
    for number in 0..puts {
        member.put(&format!("k{number}"), &incompressible(number, 20)).await.expect("a put");
    }
    member.settle().await;
    member
}

fn fetch(donor: &Member, engine: &Engine) -> Box<Received> {
    let mut outgoing = donor.opened.state_machine.donate().expect("it has a state");
    let mut receiver = Receiver::begin(engine.clone()).expect("a new Db");
    while let Some(chunk) = outgoing.next_chunk().expect("it is intact") {
        receiver.chunk(chunk).expect("a valid chunk");
    }
    let Ok(SnapshotPayload::Received(received)) = receiver.finish() else { panic!("incomplete") };
    received
}

#[tokio::test]
async fn any_one_bit_is_corrected_and_no_two_are() {
    let directory = tempfile::tempdir().expect("a directory");
    member(directory.path(), 2).await.opened.engine.close().expect("it closes");
    let path = directory.path().join(SEGMENT);
    let intact = fs::read(&path).expect("a segment");
    let used = intact.iter().rposition(|byte| *byte != 0).expect("it has a record");
    for at in 0..used {
        let bit: u8 = 1 << (at % 8);
        for (bits, expected) in [(bit, 1), (bit | bit.rotate_left(3), 0)] {
            let mut damaged = intact.clone();
            damaged[at] ^= bits;
            fs::write(&path, &damaged).expect("it is writable");
            assert_eq!(correct_flipped_bits(&path).expect("no I/O error"), expected, "byte {at}");
            let after = if expected == 1 { &intact } else { &damaged };
            assert!(fs::read(&path).expect("a segment") == *after, "byte {at}");
        }
    }
}

/// Fails the step with this number.
#[derive(Debug)]
struct CrashAt(AtomicUsize);

impl Faults for CrashAt {
    fn at(&self, step: &'static str) -> std::io::Result<()> {
        if self.0.fetch_sub(1, Relaxed) == 0 { Err(std::io::Error::other(step)) } else { Ok(()) }
    }
}

#[tokio::test]
async fn a_repair_that_crashes_at_any_step_keeps_the_log_and_the_vote() {
    // The donor is behind this member's log, at its end, or beyond it.
    for donor_puts in [3, 5, 8] {
        let other = tempfile::tempdir().expect("a directory");
        let donor = member(other.path(), donor_puts).await;
        for step in 0.. {
            let directory = tempfile::tempdir().expect("a directory");
            let damaged = member(directory.path(), 5).await;
            let last = damaged.opened.state.applied().max(donor.opened.state.applied());
            damaged.opened.engine.close().expect("it closes");
            drop(damaged);
            fs::write(directory.path().join(SEGMENT), b"damaged").expect("it is writable");
            let repair = async |faults| {
                let engine = engine::Options { faults, ..Default::default() };
                let options = Options { engine, ..Default::default() };
                let store = LogOnlyStore::open(directory.path(), &options).expect("a sound log");
                let installed = store.install(fetch(&donor, &store.engine)).await;
                installed.and(store.engine.close())
            };
            let has_crashed = repair(Some(Arc::new(CrashAt(step.into())))).await.is_err();
            if rusd_storage::raft::inspect(directory.path(), None, 0).is_err() {
                assert!(has_crashed && directory.path().join(SEGMENT).exists(), "step {step}");
                repair(None).await.expect("the second attempt");
            }
            let repaired = Member::open(directory.path());
            let (bounds, floor) = repaired.opened.engine.log_bounds();
            assert_eq!(bounds.map(|(_, last)| last).or(floor), last, "step {step}");
            assert_eq!(repaired.opened.term_and_vote(), (1, 1), "the test member's vote");
            assert_eq!(repaired.all(), donor.all());
            if !has_crashed {
                assert!(step >= 5, "only {step} steps");
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_running_member_takes_no_state_that_is_older_or_uncommitted() {
    for (donor_puts, is_taken) in [(3, false), (5, true), (8, false)] {
        let [one, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let donor = member(other.path(), donor_puts).await;
        let mut running = member(one.path(), 5).await;
        let before = (running.all(), running.opened.engine.log_bounds());
        let received = fetch(&donor, &running.opened.engine);
        let machine = &mut running.opened.state_machine;
        machine.pause();
        assert_eq!(machine.replace_state(received).await.expect("no I/O error"), is_taken);
        machine.resume(Substitute::None).await.expect("no I/O error");
        assert!(!running.opened.state.is_paused());
        assert_eq!((running.all(), running.opened.engine.log_bounds()), before);
    }
}
