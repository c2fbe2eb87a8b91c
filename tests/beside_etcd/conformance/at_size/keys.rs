//! Generates many keys of different shapes, and values.

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use rusd_testkit::values::mixed;

/// Length of the prefix that hundreds of keys share.
const LONG_PREFIX_LEN: usize = 220;

/// This many keys, in order. Half of them look like those of Kubernetes. The others are prefixes of
/// each other, contain 0x00 and 0xff anywhere, or share a long prefix.
pub fn keys(count: usize) -> Vec<Bytes> {
    let mut keys: Vec<Bytes> = (0..count).map(|number| Bytes::from(key(number))).collect();
    keys.sort_unstable();
    keys.dedup();
    assert_eq!(keys.len(), count, "each number has a key of its own");
    keys
}

fn key(number: usize) -> Vec<u8> {
    match number % 8 {
        0..4 => {
            format!("/registry/pods/namespace-{:02}/pod-{number:06}", number / 8 % 37).into_bytes()
        }
        4 => number.to_string().into_bytes(),
        5 => [
            &vec![0xff; number / 8 % 4][..],
            &u32::try_from(number).expect("it is small").to_be_bytes(),
            &vec![0; number / 32 % 3],
        ]
        .concat(),
        6 => format!("{}/{number}", "common".repeat(LONG_PREFIX_LEN / 6)).into_bytes(),
        _ => [
            format!("long/{number}/").into_bytes(),
            vec![b'x'; if number % 5000 == 7 { 5000 } else { number % 60 }],
        ]
        .concat(),
    }
}

/// A random value. Most are small, and a few have up to `largest` bytes. Few are equal. Only
/// some of the large ones compress.
pub fn value(random: &mut StdRng, largest: usize) -> Bytes {
    let length: usize = match random.random_range(0..100_000) {
        0..10_000 => 0,
        10_000..80_000 => random.random_range(1..60),
        80_000..99_000 => random.random_range(60..600),
        99_000..99_840 => random.random_range(600..20_000),
        // The sizes of Kubernetes pods.
        99_840..99_990 => random.random_range(4_000..=70_000),
        _ => random.random_range(20_000..=largest),
    };
    if length >= 600 {
        return mixed(random.random::<u64>(), length.min(largest)).into();
    }
    let mut value = vec![random.random::<u8>(); length.min(largest)];
    let number: [u8; 8] = random.random();
    let known = number.len().min(value.len());
    value[..known].copy_from_slice(&number[..known]);
    value.into()
}
