//! A random scenario with many keys, drawn from a seed. Most keys are deleted and recreated, while
//! history is compacted and servers are killed.

use super::both::PairDriver;
use super::keys::keys;
use super::reply::Reply;
use super::steps::{OPS, after, all_of, create_again, lists, packed, puts, swap, thin_out};
use crate::conformance::build::grant;
use crate::conformance::call::Call;
use crate::conformance::generate::Generator;
use crate::conformance::pair::Pair;
use crate::conformance::watching::{Seen, Streams};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::*;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::swaps::delta_bytes;
use rusd_testkit::values::mixed;
use std::ops::Range;
use std::time::{Duration, Instant};

/// A write times out after 5 s plus two election timeouts. On a busy machine etcd needs longer than
/// the default to delete everything.
const LONG_ELECTION_TIMEOUT: &str = "--election-timeout=3000";

/// How many keys are created again or attached to a lease in one step.
const MAX_KEYS_PER_STEP: usize = 40_000;
/// How many hashes of compactions are compared. Both servers remember the last ten.
const HASHES: usize = 3;

/// The parameters that follow from a scenario's seed.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub keys: usize,
    /// The largest size of a value.
    pub bytes_max: usize,
    pub steps: usize,
    pub until: Instant,
}

pub struct Scenario {
    both: PairDriver,
    random: StdRng,
    plan: Plan,
    /// All keys that may exist, in order.
    keys: Vec<Bytes>,
    generator: Generator,
    compacted: i64,
    /// Whether a compaction may still be running. If the next one begins before it ends, it
    /// leaves no hash.
    compacting: bool,
    /// The compactions whose hash both servers remember.
    hashed: Vec<i64>,
    lease: i64,
    /// Whether rusd's memory budget is sure to hold the base of a delta.
    caches_bases: bool,
}

impl Scenario {
    /// Starts both servers. The memory budget of rusd is random.
    pub async fn begin(plan: Plan) -> Self {
        let mut random = StdRng::seed_from_u64(plan.seed);
        let budget = *["0", "1000000", "50331648", "50331648", "4000000000"]
            .choose(&mut random)
            .expect("some");
        println!("{plan:?}, --rusd-memory-budget={budget}");
        let caches_bases = !matches!(budget, "0" | "1000000");
        let budget = format!("--rusd-memory-budget={budget}");
        let pair = Pair::with_flags_each(
            1,
            [&["--unsafe-no-fsync", LONG_ELECTION_TIMEOUT], &[&budget, LONG_ELECTION_TIMEOUT]],
        )
        .await;
        let keys = keys(plan.keys);
        let generator = Generator::over(keys.clone(), 300, plan.seed);
        let (both, hashed) = (PairDriver::new(pair), Vec::new());
        Self {
            both,
            random,
            plan,
            keys,
            generator,
            compacted: 0,
            compacting: false,
            hashed,
            lease: 1000,
            caches_bases,
        }
    }

    /// Runs the scenario. Returns whether etcd took part to the end.
    pub async fn run(mut self) -> bool {
        let ops = puts(&mut self.random, &self.keys, 0, self.plan.bytes_max);
        self.txns("load all", ops).await;
        self.swaps().await;
        self.thin_out_and_create_again().await;
        for _ in 0..self.plan.steps {
            if self.both.over || Instant::now() > self.plan.until {
                break;
            }
            match self.random.random_range(0..100) {
                0..34 => self.thin_out_and_create_again().await,
                34..40 => self.swaps().await,
                40..48 => self.restart().await,
                48..62 => self.mixture().await,
                62..74 => self.watch().await,
                74..80 => self.leases().await,
                80..86 => self.list().await,
                86..90 => self.pages().await,
                90..95 => self.overwrite().await,
                _ => self.delete_many().await,
            }
            self.check().await;
        }
        println!("  {} requests up to revision {}", self.both.count, self.both.revision);
        !self.both.over
    }

    async fn txns(&mut self, what: &str, ops: Vec<RequestOp>) {
        let calls = packed(&mut self.random, OPS, ops);
        self.both.all(what, calls).await;
    }

    /// Some neighbouring keys, at most `most`, or all of them.
    fn region(&mut self, most: usize) -> Range<usize> {
        let count = self.keys.len();
        let length =
            if self.random.random_bool(0.5) { count } else { self.random.random_range(1..=count) }
                .min(most);
        let from = self.random.random_range(0..=count - length);
        from..from + length
    }

    /// This finds faults in the key index best, because most keys are removed from it
    /// and added again.
    async fn thin_out_and_create_again(&mut self) {
        let every = *[2, 7, 40, 40, 40, 300].choose(&mut self.random).expect("some");
        let region =
            if self.random.random_bool(0.7) { 0..self.keys.len() } else { self.region(usize::MAX) };
        let ops = thin_out(&mut self.random, &self.keys[region.clone()], every);
        self.txns(&format!("delete all but every {every}th of {region:?}"), ops).await;
        self.compact().await;
        if self.random.random_bool(0.3) {
            self.restart().await;
        }
        let region = self.region(MAX_KEYS_PER_STEP);
        let calls = create_again(&mut self.random, &self.keys[region.clone()], self.plan.bytes_max);
        self.both.all(&format!("create {region:?} where absent"), calls).await;
        if self.random.random_bool(0.5) {
            self.compact().await;
        }
        self.list().await;
    }

    async fn compact(&mut self) {
        let newest = self.both.revision;
        let revision = match self.random.random_range(0..10) {
            0..8 => newest,
            8 => self.random.random_range(self.compacted.min(newest - 1) + 1..=newest),
            _ => self.random.random_range(0..=newest + 1),
        };
        let physical = self.random.random_bool(0.5);
        if (self.compacted + 1..=newest).contains(&revision) {
            if !self.compacting {
                self.hashed.push(revision);
            }
            (self.compacted, self.compacting) = (revision, !physical);
        }
        let suffix = if physical { " and wait" } else { "" };
        self.both
            .all(
                &format!("compact {revision}{suffix}"),
                vec![CompactionRequest { revision, physical }.into()],
            )
            .await;
    }

    async fn restart(&mut self) {
        if self.random.random_bool(0.2) {
            self.both.all("defragment", vec![Call::Defragment]).await;
        }
        if self.both.over {
            return;
        }
        let gently = self.random.random_bool(0.3);
        self.both.note(if gently {
            "terminate and start".into()
        } else {
            "kill -9 and start".into()
        });
        let Pair { etcd, rusd, .. } = &mut self.both.pair;
        let (etcd, rusd) = tokio::join!(restart(etcd, gently), restart(rusd, gently));
        self.both.print_step(etcd, rusd);
        self.hashed.clear();
    }

    /// Sends any requests about any keys.
    async fn mixture(&mut self) {
        (self.generator.revision, self.generator.oldest) = (self.both.revision, self.compacted);
        let calls = std::iter::repeat_with(|| self.generator.call());
        // Compactions and hashes have steps of their own, which know what both servers remember.
        let calls = calls
            .filter(|call| !matches!(call, Call::Compact(_) | Call::HashKv(_)))
            .take(400)
            .collect();
        self.both.all("anything", calls).await;
    }

    async fn overwrite(&mut self) {
        let region = self.region(MAX_KEYS_PER_STEP);
        let ops = puts(&mut self.random, &self.keys[region.clone()], 0, self.plan.bytes_max);
        self.txns(&format!("overwrite {region:?}"), ops).await;
    }

    /// Updates large values as kube-apiserver does, which rusd logs as deltas.
    async fn swaps(&mut self) {
        if self.both.over {
            return;
        }
        self.both.note("compare-and-swaps".into());
        let before = delta_bytes(&self.both.pair.rusd, 0).await;
        for bytes in [1500, 4000, 12_000, 40_000, self.plan.bytes_max] {
            let key = self.keys.choose(&mut self.random).expect("some").clone();
            let value = mixed(self.random.random::<u64>(), bytes).into();
            let mut write: Call =
                PutRequest { key: key.clone(), value, ..Default::default() }.into();
            for _ in 0..8 {
                let get = RangeRequest { key: key.clone(), ..Default::default() };
                if self.both.one(write).await.is_none() {
                    return;
                }
                let Some(Reply::Range(read)) = self.both.one(get.into()).await else { return };
                write = swap(&mut self.random, &key, &read.kvs[0].value, read.kvs[0].mod_revision);
            }
        }
        let bytes = delta_bytes(&self.both.pair.rusd, 0).await - before;
        println!("  {bytes} bytes were logged as deltas");
        assert!(bytes > 0.0 || !self.caches_bases, "no swap was logged as a delta");
    }

    async fn delete_many(&mut self) {
        let region = self.region(usize::MAX);
        let prev_kv = self.random.random_bool(0.5);
        let request = DeleteRangeRequest { prev_kv, ..all_of(&self.keys[region.clone()]) };
        self.both
            .all(&format!("delete {region:?} at once, prev_kv {prev_kv}"), vec![request.into()])
            .await;
    }

    async fn list(&mut self) {
        let region = self.region(usize::MAX);
        let calls = lists(
            &mut self.random,
            &self.keys[region.clone()],
            self.compacted.max(1),
            self.both.revision,
        );
        self.both.all(&format!("list {region:?}"), calls).await;
    }

    /// Reads all keys in pages, as clients do: each page begins after the last key of
    /// the one before.
    async fn pages(&mut self) {
        let revision = self.both.revision;
        let limit = self.random.random_range(100..5000);
        self.both.note(format!("pages of {limit} at revision {revision}"));
        let mut request = RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            revision,
            limit,
            ..Default::default()
        };
        for _ in 0..100 {
            let Some(Reply::Range(answer)) = self.both.one(request.clone().into()).await else {
                return;
            };
            match answer.kvs.last().filter(|_| answer.more) {
                Some(last) => request.key = after(&last.key),
                None => return,
            }
        }
    }

    /// Attaches many keys to a lease. Some of them are detached before the lease ends.
    async fn leases(&mut self) {
        self.lease += 1;
        let id = self.lease;
        let region = self.region(MAX_KEYS_PER_STEP / 4);
        let keys = self.keys[region.clone()].to_vec();
        self.both.all("a lease", vec![grant(id, 100_000).into()]).await;
        let ops = puts(&mut self.random, &keys, id, self.plan.bytes_max);
        self.txns(&format!("attach {region:?} to lease {id}"), ops).await;
        let ops = thin_out(&mut self.random, &keys[..keys.len().div_ceil(3)], 3);
        self.txns("delete some of them", ops).await;
        let look = || Call::from(LeaseTimeToLiveRequest { id, keys: true });
        let mut calls = vec![look()];
        if self.random.random_bool(0.7) {
            calls.extend([LeaseRevokeRequest { id }.into(), look()]);
        }
        self.both.all("look at the lease, and perhaps revoke it", calls).await;
    }

    /// Creates watches that begin in the past, while more is written.
    async fn watch(&mut self) {
        let mut streams = Streams::open(&self.both.pair);
        let mut seen = Seen::both();
        let count = self.random.random_range(1..6);
        (self.generator.revision, self.generator.oldest) = (self.both.revision, self.compacted);
        let mut watches = Vec::new();
        for _ in 0..count {
            let mut create = self.generator.watch(self.compacted.max(1));
            create.start_revision = create.start_revision.min(self.both.revision);
            create.fragment = self.random.random_bool(0.5);
            if self.random.random_bool(0.3) {
                (create.key, create.range_end) =
                    (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
            }
            watches.push(format!("{create:?}"));
            streams.send(RequestUnion::CreateRequest(create)).await;
            // etcd may send a progress notification that it had queued before the next watch was
            // created, as if it were true of that watch, too.
            if self.random.random_bool(0.5) {
                streams.0[1].send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
            }
        }
        self.both.note(format!("watch {}", watches.join(", ")));
        for (stream, seen) in streams.0.iter_mut().zip(&mut seen) {
            while seen.created < count {
                seen.take(stream).await;
            }
        }
        match self.random.random_range(0..4) {
            0 => self.mixture().await,
            1 => self.overwrite().await,
            2 => self.swaps().await,
            _ => {}
        }
        if self.both.over {
            return;
        }
        let revision = self.both.revision;
        let [etcd, rusd] = &mut streams.0;
        let [etcd_seen, rusd_seen] = &mut seen;
        let mut late = Ok(());
        let etcd = timed(async { late = etcd_seen.try_to_catch_up(etcd, revision).await });
        let rusd = timed(rusd_seen.catch_up(rusd, revision));
        let (etcd, rusd) = tokio::join!(etcd, rusd);
        if let Err(late) = late {
            println!("  etcd has stopped notifying its watchers: {late}");
            self.both.over = true;
            return;
        }
        Seen::assert_same(&seen[0], &seen[1]);
        self.both.note(format!("{} events", seen[0].count()));
        self.both.print_step(etcd, rusd);
    }

    /// Compares the number of keys, and the hashes.
    async fn check(&mut self) {
        if std::mem::take(&mut self.compacting) {
            // This request is refused as compacted, but only after the running compaction has ended
            // and left its hash.
            let again = CompactionRequest { revision: self.compacted, physical: true };
            self.both.all("wait for the compaction", vec![again.into()]).await;
        }
        let all = RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            count_only: true,
            ..Default::default()
        };
        let mut revisions = vec![0];
        if self.both.revision > self.compacted {
            revisions.push(self.random.random_range(self.compacted + 1..=self.both.revision));
        }
        revisions.extend(self.hashed.iter().rev().take(HASHES));
        let hashes = revisions.into_iter().map(|revision| HashKvRequest { revision }.into());
        self.both.all("count and hash", std::iter::once(all.into()).chain(hashes).collect()).await;
    }
}

async fn restart(cluster: &mut Cluster, gently: bool) -> Duration {
    timed(async {
        if gently {
            cluster.terminate(0).await;
        } else {
            cluster.kill(0);
        }
        cluster.start(0);
        cluster.wait_all().await;
    })
    .await
}

async fn timed(work: impl Future<Output = ()>) -> Duration {
    let begun = Instant::now();
    work.await;
    begun.elapsed()
}
