//! New UIDs for restored objects. A UID is stored as the same 36 characters in protobuf, JSON and
//! CBOR, so replacing them updates every reference: owners, a Job's selector, unknown fields.

use std::collections::HashMap;

const LENGTH: usize = 36;

/// Returns a UID that was never used: a random number, and a hash of it and the old UID. By that
/// hash a repeated run recognizes what an interrupted one has written.
pub fn renew(old: &str) -> String {
    derive(old, &format!("{:08x}", rand::random::<u32>()))
}

/// Whether `current` is `old`, or was made from it by `renew`.
pub fn is_same_object(old: &str, current: &str) -> bool {
    old == current || current.get(..8).is_some_and(|nonce| derive(old, nonce) == current)
}

fn derive(old: &str, nonce: &str) -> String {
    // A polynomial hash, because the standard library's may change between releases.
    let hash = nonce.bytes().chain(old.bytes()).fold(0, |hash: u128, byte| {
        (hash ^ u128::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
    });
    let hex = format!("{hash:032x}");
    format!("{nonce}-{}-4{}-8{}-{}", &hex[..4], &hex[4..7], &hex[7..10], &hex[10..22])
}

/// Whether a UID has the form that the API server gives it.
pub fn is_regular(uid: &[u8]) -> bool {
    uid.len() == LENGTH && uid[8] == b'-' && uid[13] == b'-' && uid[18] == b'-' && uid[23] == b'-'
}

/// Everything that looks like a UID, with its offset.
pub fn find(bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    bytes.windows(LENGTH).enumerate().filter(|(_, window)| is_regular(window))
}

/// Replaces old UIDs with the results of `renew`.
pub fn replace(value: &[u8], renewed: &HashMap<&[u8], String>) -> Vec<u8> {
    let mut result = value.to_vec();
    for (offset, old) in find(value) {
        if let Some(new) = renewed.get(old) {
            result[offset..offset + LENGTH].copy_from_slice(new.as_bytes());
        }
    }
    result
}
