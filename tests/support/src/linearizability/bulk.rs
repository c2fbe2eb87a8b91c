//! Bulk workload: tens of thousands of keys that are written in random order, mostly deleted,
//! recreated, counted and listed, under frequent compaction. The same checkers verify it: no key
//! may be lost, and no deleted key may reappear.

use crate::linearizability::clients::{Kv, Shared, kv};
use crate::linearizability::history::{Call, Compare, Op, Response};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// All keys of this store begin with this.
pub const PREFIX: &str = "stock/";
const AFTER: &str = "stock0";
/// The number of operations that a transaction may have by default.
const OPS: usize = 128;
/// One of this many keys stays when most are deleted.
const KEEP_EVERY: usize = 40;
/// Number of clients that work on this store.
const CLIENTS: usize = 4;
/// The numbers of these clients begin here, so that no other client has them.
const FIRST_CLIENT: usize = 1000;
/// Operations on many keys take longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// A client that writes, deletes and reads the keys of this store.
struct BulkClient {
    shared: Arc<Shared>,
    random: StdRng,
    client: usize,
    sequence: u64,
    /// The largest possible number of keys.
    keys: usize,
    members: Vec<Kv>,
}

/// Writes all keys once, and starts the clients that work on them until the run ends.
/// Returns their tasks.
pub async fn open(
    shared: &Arc<Shared>,
    keys: usize,
    seed: u64,
) -> Vec<tokio::task::JoinHandle<()>> {
    let mut numbers: Vec<usize> = (0..keys).collect();
    numbers.shuffle(&mut StdRng::seed_from_u64(seed));
    let parts = numbers.chunks(keys.div_ceil(CLIENTS)).map(<[usize]>::to_vec).enumerate();
    let filling = parts.map(|(number, part)| {
        let mut keeper = BulkClient::new(shared.clone(), FIRST_CLIENT + number, keys, seed);
        tokio::spawn(async move {
            for some in part.chunks(OPS) {
                let puts = keeper.puts(some);
                keeper.execute(puts).await;
            }
            keeper
        })
    });
    let filling: Vec<_> = filling.collect();
    let mut keeping = Vec::new();
    for filled in filling {
        keeping.push(tokio::spawn(filled.await.expect("a bulk client doesn't panic").run()));
    }
    keeping
}

fn key(number: usize) -> String {
    format!("{PREFIX}{number:07}")
}

fn write(compares: Vec<Compare>, success: Vec<Op>, failure: Vec<Op>) -> Call {
    Call::Write { plain: false, compares, success, failure }
}

impl BulkClient {
    fn new(shared: Arc<Shared>, client: usize, keys: usize, seed: u64) -> Self {
        let members = shared.endpoints.iter().map(|url| kv(url, REQUEST_TIMEOUT)).collect();
        let random = StdRng::seed_from_u64(seed.wrapping_add(client as u64));
        Self { shared, random, client, sequence: 0, keys, members }
    }

    async fn run(mut self) {
        while !self.shared.stopped() {
            let call = self.choose();
            let answer = self.execute(call).await;
            // A dead member refuses immediately, so the client must not retry without a pause. This
            // limits the load, and waits for no condition.
            let pause = if matches!(answer, Response::Unknown | Response::Refused) {
                20
            } else {
                self.random.random_range(0..8)
            };
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    async fn execute(&mut self, call: Call) -> Response {
        let member = self.random.random_range(0..self.members.len());
        self.shared.execute(self.client, member, &mut self.members[member], call).await
    }

    fn put(&mut self, number: usize) -> Op {
        self.sequence += 1;
        let value = format!("{}-{}{}", self.client, self.sequence, ".".repeat(number % 50));
        Op::Put { key: key(number), value }
    }

    fn puts(&mut self, numbers: &[usize]) -> Call {
        write(vec![], numbers.iter().map(|number| self.put(*number)).collect(), vec![])
    }

    fn choose(&mut self) -> Call {
        let one = self.random.random_range(0..self.keys);
        match self.random.random_range(0..1000) {
            0..300 => {
                // The keys are sometimes neighbours, and otherwise from all over the store.
                let (count, step) = (
                    self.random.random_range(1..=OPS),
                    if self.random.random_bool(0.2) { 1 } else { self.keys / OPS },
                );
                let numbers: Vec<usize> =
                    (0..count).map(|number| (one + number * step.max(1)) % self.keys).collect();
                self.puts(&numbers)
            }
            300..600 => {
                let put = self.put(one);
                write(
                    vec![Compare::Exists { key: key(one), exists: false }],
                    vec![put],
                    vec![Op::Get { key: key(one) }],
                )
            }
            600..610 => self.thin_out(one),
            610..612 => write(
                vec![],
                vec![Op::Clear { from: key(one), to: key(one + self.keys / 3) }],
                vec![],
            ),
            612..650 => {
                write(vec![], vec![Op::Delete { from: key(one), to: Some(key(one + 20)) }], vec![])
            }
            // Reading the first of many keys also returns how many there are.
            650..750 => self.range(key(0), AFTER.into(), 1),
            750..960 => self.range(key(one), key(one + 2000), 200),
            960..970 => self.range(key(one), AFTER.into(), 0),
            _ => match self.shared.compactable.load(Ordering::Relaxed) {
                0..2 => self.range(key(one), AFTER.into(), 1),
                newest => {
                    Call::Compact { revision: newest, physical: self.random.random_bool(0.5) }
                }
            },
        }
    }

    /// Deletes the keys between those that stay.
    fn thin_out(&mut self, first: usize) -> Call {
        let count = self.random.random_range(1..=OPS);
        let gaps = (0..count).map(|gap| first + gap * KEEP_EVERY);
        write(
            vec![],
            gaps.map(|from| Op::Clear { from: key(from + 1), to: key(from + KEEP_EVERY) })
                .collect(),
            vec![],
        )
    }

    fn range(&mut self, from: String, to: String, limit: i64) -> Call {
        let newest = self.shared.newest.load(Ordering::Relaxed);
        let revision = if self.random.random_bool(0.2) {
            self.random.random_range((newest - 50).max(1)..=newest)
        } else {
            0
        };
        Call::Range { from, to, revision, serializable: self.random.random_bool(0.3), limit }
    }
}
