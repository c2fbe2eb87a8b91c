//! Differential tests with thousands of keys. Keys are written, mostly deleted, compacted and
//! recreated; they are listed and watched, and the servers are killed. All responses must match.
//!
//! ```text
//! scenario  a random sequence of steps, drawn from a seed
//! steps     the steps as requests
//! keys      keys of all shapes
//! both      sends long request sequences to both servers
//! reply     their responses, kept as messages
//! ```
//!
//! `make check ONLY=compare SEED= MINUTES= KEYS=` runs one scenario after another. Each has a seed
//! that reproduces it.

mod both;
mod keys;
mod reply;
mod scenario;
mod steps;

use crate::conformance::pair::until_etcd_survives;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_testkit::seed;
use scenario::{Plan, Scenario};
use std::time::{Duration, Instant};

const KEYS: std::ops::RangeInclusive<f64> = 5_000.0..=300_000.0;

fn number<T: std::str::FromStr>(name: &str) -> Option<T> {
    std::env::var(name)
        .ok()
        .filter(|text| !text.is_empty())
        .map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is no number")))
}

/// The scenario for a seed. Most are small, so that many can run.
fn plan(seed: u64, until: Instant) -> Plan {
    let mut random = StdRng::seed_from_u64(!seed);
    let keys = random.random_range(KEYS.start().ln()..=KEYS.end().ln()).exp() as usize;
    let keys = number("COMPARE_KEYS").unwrap_or(keys);
    Plan { seed, keys, bytes_max: 1_000_000, steps: random.random_range(5..40), until }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_keys_are_the_same() {
    until_etcd_survives(async |seed| {
        let until = Instant::now() + Duration::from_secs(12);
        let plan = Plan { keys: 12_000, bytes_max: 100_000, ..plan(seed, until) };
        Scenario::begin(plan).await.run().await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make check ONLY=compare"]
async fn scenarios_until_the_deadline() {
    let until = Instant::now() + Duration::from_secs(number("COMPARE_SECONDS").unwrap_or(600));
    let (mut stories, mut whole) = (0, 0);
    for seed in seed().. {
        stories += 1;
        whole += u32::from(Scenario::begin(plan(seed, until)).await.run().await);
        if Instant::now() > until {
            break;
        }
    }
    println!(
        "\n{stories} stories without a difference; in {} of them etcd died of a txn",
        stories - whole
    );
    assert!(whole > 0, "etcd has failed in every scenario: run longer, or with another seed");
}
