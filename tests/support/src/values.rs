//! Test values with a known effect on compression. A test that depends on stored or transferred
//! bytes needs incompressible values: a repeated byte takes almost no space.

use std::hash::{DefaultHasher, Hash, Hasher};

/// Length of the text that a compressible value repeats.
const PERIOD_BYTES: usize = 61;

fn hash(seed: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    seed.hash(&mut hasher);
    hasher.finish()
}

/// Printable ASCII that LZ4 cannot shrink, because it has no entropy coding. Equal seeds of the
/// same type give equal values, so values that share a frame need different seeds.
pub fn incompressible(seed: impl Hash, bytes: usize) -> String {
    let mut state = hash(seed) | 1;
    let mut text = Vec::with_capacity(bytes + 8);
    while text.len() < bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        // Eight characters from `0` to `o`.
        let word = (state & 0x3f3f_3f3f_3f3f_3f3f) + 0x3030_3030_3030_3030;
        text.extend_from_slice(&word.to_le_bytes());
    }
    text.truncate(bytes);
    String::from_utf8(text).expect("it is ASCII")
}

/// A short text, repeated.
pub fn compressible(seed: impl Hash, bytes: usize) -> String {
    let mut text = incompressible(seed, PERIOD_BYTES).repeat(bytes.div_ceil(PERIOD_BYTES));
    text.truncate(bytes);
    text
}

/// Depending on the seed: compressible, incompressible, or one half of each.
pub fn mixed(seed: impl Hash, bytes: usize) -> String {
    let seed = hash(seed);
    let random_bytes = match seed % 3 {
        0 => 0,
        1 => bytes / 2,
        _ => bytes,
    };
    incompressible(seed, random_bytes) + &compressible(!seed, bytes - random_bytes)
}
