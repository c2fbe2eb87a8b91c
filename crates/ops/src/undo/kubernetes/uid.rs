//! New UIDs for restored objects. A UID is stored as the same 36 characters in protobuf, JSON and
//! CBOR, so it is replaced in place. That is done only if it occurs nowhere but in references:
//! anywhere else it may be the name of a bucket or a database.

use super::object::{Object, items};
use serde_json::Value;
use std::collections::HashMap;

const LENGTH: usize = 36;
/// The fields in which Kubernetes keeps UIDs, each with its resource or else for all. A `*` stands
/// for the items of a list.
const REFERENCES: &[(&str, &str)] = &[
    ("", "/metadata/uid"),
    ("", "/metadata/ownerReferences*/uid"),
    ("", "/metadata/managedFields"),
    ("cronjobs", "/status/active*/uid"),
    ("endpoints", "/subsets"),
    ("endpointslices", "/endpoints*/targetRef/uid"),
    ("resourceclaims", "/status/reservedFor*/uid"),
];
/// The labels by which a Job selects its pods, and where they are.
pub const JOB_LABELS: &[&str] = &["controller-uid", "batch.kubernetes.io/controller-uid"];
const LABEL_SETS: [&str; 3] =
    ["/metadata/labels", "/spec/selector/matchLabels", "/spec/template/metadata/labels"];

/// The UIDs that an object has outside its references, or in its name.
pub fn in_data(object: &Object) -> Vec<&[u8]> {
    let mut counts: HashMap<&[u8], usize> = HashMap::new();
    for (_, found) in find(&object.kv.value) {
        *counts.entry(found).or_default() += 1;
    }
    let fields = object.decode();
    let mut references: Vec<&Value> = Vec::new();
    for (_, path) in REFERENCES.iter().filter(|(only, _)| only.is_empty() || object.is(&[only])) {
        if let Some((list, inner)) = path.split_once('*') {
            let list = fields.pointer(list).into_iter().flat_map(items);
            references.extend(list.filter_map(|item| item.pointer(inner)));
        } else {
            references.extend(fields.pointer(path));
        }
    }
    if object.is(&["jobs", "pods"]) {
        for labels in LABEL_SETS.iter().filter_map(|path| fields.pointer(path)) {
            references.extend(JOB_LABELS.iter().map(|name| &labels[name]));
        }
    }
    for reference in references {
        for (_, found) in find(reference.to_string().as_bytes()) {
            if let Some(count) = counts.get_mut(found) {
                *count = count.saturating_sub(1);
            }
        }
    }
    counts.retain(|_, count| *count > 0);
    // The downward API hands a pod its own UID.
    if object.is(&["pods"]) && fields["spec"].to_string().contains("\"metadata.uid\"") {
        counts.insert(object.uid.as_bytes(), 1);
    }
    counts.into_keys().chain(find(&object.kv.key).map(|(_, found)| found)).collect()
}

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
fn find(bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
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
