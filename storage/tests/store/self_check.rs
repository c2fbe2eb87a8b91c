//! The self-check must report no false corruption during concurrent writes, deletes, compactions,
//! restarts and snapshot installs.

use rusd_storage::apply::State;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::{Operation, Txn, operation};
use rusd_storage::mvcc::CheckProgress;
use rusd_testkit::store::moving::{chunks, directories, install, outgoing};
use rusd_testkit::store::{Member, put};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Checks the current store again and again, while other threads compact it.
struct BackgroundCheck {
    stop: Arc<AtomicBool>,
    passes: Arc<AtomicU64>,
    threads: Vec<std::thread::JoinHandle<()>>,
}

impl BackgroundCheck {
    fn of(state: &Arc<State>) -> Self {
        let (stop, passes) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (checked, compacted, counted) = (state.clone(), state.clone(), passes.clone());
        let (until, also_until) = (stop.clone(), stop.clone());
        let check = move || {
            let mut check = CheckProgress::default();
            while !until.load(Ordering::Relaxed) {
                let done = checked.store().check_step(&mut check).expect("nothing is wrong");
                counted.fetch_add(u64::from(done), Ordering::Relaxed);
            }
        };
        let compact = move || {
            while !also_until.load(Ordering::Relaxed) {
                if !compacted.store().compact_step().expect("the disk is well") {
                    std::thread::sleep(std::time::Duration::from_millis(1));
                }
            }
        };
        Self { stop, passes, threads: vec![std::thread::spawn(check), std::thread::spawn(compact)] }
    }

    /// Waits for some more passes, and ends the checks.
    fn end(self) {
        let enough = self.passes.load(Ordering::Relaxed) + 3;
        while self.passes.load(Ordering::Relaxed) < enough
            && !self.threads.iter().any(std::thread::JoinHandle::is_finished)
        {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().expect("no false alarm"));
    }
}

#[tokio::test]
async fn concurrent_changes_are_not_reported_as_corruption() {
    let (from, to) = directories();
    let (mut sender, mut receiver) =
        (Member::open(from.path()), Member::open_with(to.path(), 100_000));
    for round in 0..4 {
        let checking = [
            BackgroundCheck::of(&sender.opened.state),
            BackgroundCheck::of(&receiver.opened.state),
        ];
        for step in 0..40u64 {
            let puts = (0..200).map(|key| {
                put(
                    &format!("key{:05}", (step * 200 + key) * 7919 % 6007),
                    &"v".repeat(key as usize),
                    0,
                )
            });
            let success = puts
                .map(|put| Operation { operation: Some(operation::Operation::Put(put)) })
                .collect();
            sender.apply(Kind::Txn(Txn { success, ..Txn::default() })).await.expect("a txn");
            sender.put("one", &"w".repeat(80_000 * (step as usize % 3))).await.expect("a put");
            receiver.put(&format!("of the past {}", step % 7), "x").await.expect("a put");
            match step % 10 {
                3 => {
                    sender
                        .delete(
                            &format!("key{:05}", step * 100),
                            &format!("key{:05}", step * 100 + 1500),
                        )
                        .await
                }
                7 => sender.compact(sender.revision() - 5).await,
                9 => {
                    let (meta, mut outgoing) = outgoing(&mut sender).await;
                    install(&mut receiver, &meta, chunks(&mut outgoing)).await;
                }
                _ => {}
            }
        }
        checking.into_iter().for_each(BackgroundCheck::end);
        if round % 2 == 0 {
            sender.settle().await;
        }
        sender = sender.restart(from.path()).await;
        receiver = receiver.restart_with(to.path(), 100_000).await;
    }
}
