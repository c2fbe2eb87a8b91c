//! A seeded byte mutator for the parsers' fuzz tests. The parsers are private, so those tests are
//! beside them.
//!
//! Without variables a test runs a fixed number of fixed inputs. `FUZZ_SECONDS` runs it for that
//! long, from `SEED` or a random seed. With the feature `libfuzzer`, libFuzzer chooses the
//! inputs of such a run.

use crate::env_number;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

const INPUT_BYTES_MAX: usize = 4096;
/// Number of accepted mutants that are kept for further mutation.
const POOL_MAX: usize = 2000;

/// Calls `check` with the seeds and their mutants. It panics on a fault, and returns whether the
/// parser accepted the input; those are mutated further, since they reach the most code.
pub fn fuzz(seeds: &[Vec<u8>], runs: usize, mut check: impl FnMut(&[u8]) -> bool) {
    let deadline =
        env_number("FUZZ_SECONDS").map(|secs| Instant::now() + Duration::from_secs(secs));
    let seed = env_number("SEED").unwrap_or_else(|| deadline.map_or(0, |_| rand::random()));
    #[cfg(feature = "libfuzzer")]
    if let Some(secs) = env_number("FUZZ_SECONDS") {
        let flags = [
            format!("-seed={}", seed as u32),
            format!("-max_total_time={}", secs.max(1)),
            format!("-max_len={INPUT_BYTES_MAX}"),
            "-timeout=30".into(),
        ];
        return crate::libfuzzer::run(seeds, &flags, &mut check);
    }
    let mut random = StdRng::seed_from_u64(seed);
    let mut run = |input: &[u8]| {
        catch_unwind(AssertUnwindSafe(|| check(input)))
            .unwrap_or_else(|_| panic!("SEED={seed} fails with b\"{}\"", input.escape_ascii()))
    };
    let mut pool: Vec<Vec<u8>> = seeds.iter().filter(|seed| run(seed)).cloned().collect();
    assert!(!pool.is_empty(), "no seed is accepted");
    let (mut count, mut accepted) = (0, 0);
    while deadline.map_or(count < runs, |deadline| Instant::now() < deadline) {
        let parents = if random.random_bool(0.5) { seeds } else { &pool };
        let mut input = parents.choose(&mut random).expect("not empty").clone();
        for _ in 0..random.random_range(1..=3) {
            let donor = seeds.choose(&mut random).expect("not empty");
            mutate(&mut input, donor, &mut random);
        }
        count += 1;
        if run(&input) {
            accepted += 1;
            if pool.len() >= POOL_MAX {
                pool.swap_remove(random.random_range(0..pool.len()));
            }
            pool.push(input);
        }
    }
    let test = std::thread::current();
    println!("{}: seed {seed}, {count} inputs, {accepted} accepted", test.name().unwrap_or("fuzz"));
}

fn mutate(input: &mut Vec<u8>, donor: &[u8], random: &mut StdRng) {
    let span = |length: usize, random: &mut StdRng| {
        let (start, longest) = (random.random_range(0..=length), 1 << random.random_range(0..8));
        start..length.min(start + random.random_range(0..=longest))
    };
    let replaced = span(input.len(), random);
    let one = replaced.start..input.len().min(replaced.start + 1);
    let special = *b"\0\x01\x7f\x80\xff\"\\@.*%:/[ -".choose(random).expect("not empty");
    let (replaced, new) = match random.random_range(0..8) {
        0 => (one, vec![random.random()]),
        1 => (one, vec![special]),
        2 => (one.start..one.start, vec![special]),
        3 => {
            let bit = 1 << random.random_range(0..8);
            (one.clone(), input[one].iter().map(|byte| byte ^ bit).collect())
        }
        4 => (replaced, Vec::new()),
        5 => (one.start..one.start, input[replaced].to_vec()),
        6 => (one.start..one.start, donor[span(donor.len(), random)].to_vec()),
        _ => (replaced, donor[span(donor.len(), random)].to_vec()),
    };
    input.splice(replaced, new);
    input.truncate(INPUT_BYTES_MAX);
}
