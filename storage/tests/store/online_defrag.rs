//! Online defragmentation: a store moves into a smaller file while in use, and keeps its content.

use crate::defragment::{file_bytes, grown};
use rusd_storage::LogPosition;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::engine::{
    Completion, Engine, Faults, LogEntry, Options, RecoveryEvent, Span, StateFrame,
};
use rusd_testkit::store::moving::visible;
use rusd_testkit::store::{LAYOUTS, in_format, put};
use rusd_testkit::values::incompressible;
use std::sync::{Arc, mpsc};

#[tokio::test]
async fn a_move_keeps_everything_and_a_restart_finds_it() {
    for format in LAYOUTS {
        let directory = tempfile::tempdir().expect("a directory");
        let (member, expected) = grown(directory.path(), format).await;
        let before = file_bytes(&member);
        let engine = member.opened.engine.clone();
        tokio::task::spawn_blocking(move || engine.defragment(&|_| ()))
            .await
            .expect("it ends")
            .expect("a healthy disk");
        let (after, used) = (file_bytes(&member), member.opened.engine.usage().frame_bytes);
        println!("{before} bytes, then {after}, of which {used} count");
        assert!(after < used + used / 4 + (8 << 20), "{before} bytes, then {after}");
        assert!(visible(&member) == expected);
        let member = member.restart(directory.path()).await;
        assert!(visible(&member) == expected);
    }
}

/// Entries are applied, frames are freed and log is purged while frames are copied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_during_a_move() {
    for format in LAYOUTS {
        let directory = tempfile::tempdir().expect("a directory");
        let (mut member, _) = grown(directory.path(), format).await;
        let engine = member.opened.engine.clone();
        // A short log is copied at once, so each move waits until a round of writes has begun.
        let (begun, rounds) = mpsc::channel();
        let moves = tokio::task::spawn_blocking(move || {
            for () in rounds.iter().take(3) {
                engine.defragment(&|_| ()).expect("a healthy disk");
            }
        });
        let mut round = 0;
        while !moves.is_finished() {
            round += 1;
            let _ = begun.send(());
            for key in 0..20 {
                member
                    .apply(Kind::Put(put(
                        &format!("busy{key:02}"),
                        &format!("{round} {}", incompressible((round, key), 20_000)),
                        0,
                    )))
                    .await
                    .expect("a put");
            }
            member.settle().await;
            member.compact(member.revision() - 1).await;
            member.run_gc();
        }
        moves.await.expect("three moves");
        assert!(round > 0, "nothing was written meanwhile");
        let expected = visible(&member);
        let member = member.restart(directory.path()).await;
        assert!(visible(&member) == expected);
    }
}

/// A disk that fails at one step.
#[derive(Debug)]
struct FailsAt(&'static str);

impl Faults for FailsAt {
    fn at(&self, step: &'static str) -> std::io::Result<()> {
        if step == self.0 { Err(std::io::Error::other("a fault of the test")) } else { Ok(()) }
    }
}

/// Waits until something is durable.
fn durable(begin: impl FnOnce(Completion)) {
    let (done, wait) = mpsc::channel();
    begin(Box::new(move |result| drop(done.send(result))));
    wait.recv().expect("an answer").expect("a healthy disk");
}

#[test]
fn a_move_that_fails_at_any_step_leaves_a_store_that_opens() {
    for format in LAYOUTS {
        for step in ["move: begun", "move: synced", "move: pointed", "move: done"] {
            let directory = tempfile::tempdir().expect("a directory");
            let options = Options { faults: Some(Arc::new(FailsAt(step))), ..in_format(format) };
            let (engine, _) =
                Engine::open(directory.path(), options, &mut |_| Ok(())).expect("a new store");
            let (position, body) = (LogPosition { term: 1, index: 0 }, vec![7; 100_000]);
            durable(|done| engine.append(vec![LogEntry { position, body: vec![1].into() }], done));
            engine.put_state(StateFrame {
                span: Span { first: position, last: position, ..Span::default() },
                body: body.clone().into(),
            });
            durable(|done| engine.sync(done));
            engine.relocate(&|_| ()).expect_err(step);
            engine.close().expect_err(step);
            drop(engine);

            let mut found = Vec::new();
            let mut visit = |shown| {
                if let RecoveryEvent::Frame(_, frame) = shown {
                    found.push(frame.body.to_vec());
                }
                Ok(())
            };
            let (engine, recovered) =
                Engine::open(directory.path(), Options::default(), &mut visit).expect(step);
            assert_eq!(
                (recovered.last, engine.read_log(0, 1, 1).expect(step).len()),
                (Some(position), 1),
                "{step}"
            );
            assert!(found == [body], "{step}: {} frames", found.len());
        }
    }
}
