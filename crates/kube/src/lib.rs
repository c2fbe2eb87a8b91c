//! Reads the keys and values that a Kubernetes API server stores, without I/O.
//!
//! [`decode`] turns protobuf, JSON and CBOR into one tree, shaped as `kubectl get -o json`.
//! [`View`] prepares a value for people, and [`Key`] splits a key. Any bytes are safe to pass.

pub mod accidents;
mod budget;
mod cbor;
mod edit;
mod json;
mod key;
pub mod kinds;
mod lifecycle;
mod manager;
mod protobuf;
mod schema;
mod secret;
mod view;
mod yaml;

pub use edit::{Replacement, replace};
pub use key::Key;
pub use lifecycle::{has_condition, has_finished, is_destructive, is_marked, items, string};
pub use secret::{is_decoded_secret, is_secret};
pub use view::{Comparison, View};
pub use yaml::yaml;

use budget::Budget;
use serde_json::Value;

/// With its number, names a protobuf field that the schema lacks. The keys of labels and ConfigMaps
/// cannot have spaces.
const UNKNOWN_FIELD: &str = "unknown field ";
/// Followed by `PROVIDER:VERSION:KEY_NAME:` and the ciphertext.
const ENCRYPTED_MAGIC: &[u8] = b"k8s:enc:";
const MAX_PROVIDER_BYTES: usize = 128;

/// The API server raises this annotation of a DaemonSet with each change of its template.
pub const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

/// The format of a stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// The default for built-in kinds.
    Protobuf,
    /// The default for custom resources.
    Json,
    /// Custom resources, with the feature gate `CBORServingAndStorage`.
    Cbor,
    /// Encrypted at rest by the API server.
    Encrypted,
    /// None of Kubernetes' formats.
    Other,
}

/// Why a value cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It has another format, or lacks a version, a kind or metadata.
    #[error("not a Kubernetes object")]
    NotAnObject,
    /// Holds the provider and the name of its key.
    #[error("encrypted at rest ({0})")]
    Encrypted(String),
    /// It is not valid in the format with which it begins.
    #[error("damaged object")]
    Damaged,
    /// It exceeds the limits on depth or size.
    #[error("object is too large or too deeply nested")]
    TooComplex,
}

/// Detects the format from the first bytes.
pub fn encoding(value: &[u8]) -> Encoding {
    let formats = [
        (protobuf::MAGIC, Encoding::Protobuf),
        (b"{", Encoding::Json),
        (cbor::MAGIC, Encoding::Cbor),
        (ENCRYPTED_MAGIC, Encoding::Encrypted),
    ];
    let found = formats.into_iter().find(|(magic, _)| value.starts_with(magic));
    found.map_or(Encoding::Other, |(_, encoding)| encoding)
}

/// Decodes a whole object, including the contents of a Secret.
pub fn decode(value: &[u8]) -> Result<Value, Error> {
    decode_within(value, &mut Budget::new(budget::LARGE_BYTES))
}

/// Decodes only `apiVersion`, `kind`, and `metadata` without `managedFields`.
pub fn metadata(value: &[u8]) -> Result<Value, Error> {
    decode_within(value, &mut Budget::metadata_only())
}

/// Decodes what an object's author has set: all but its status and the server's metadata.
pub fn intent(value: &[u8]) -> Option<Value> {
    let mut object = decode(value).ok()?;
    let mut metadata = object["metadata"].take();
    let mut annotations = metadata["annotations"].as_object().cloned().unwrap_or_default();
    annotations.retain(|name, _| !is_counter(name));
    object["metadata"] = Value::Array(vec![metadata["labels"].take(), annotations.into()]);
    object["status"] = Value::Null;
    Some(object)
}

/// Whether an annotation holds a number that Kubernetes maintains, and that must not go back.
pub fn is_counter(annotation: &str) -> bool {
    annotation.starts_with("deployment.kubernetes.io/") || annotation == TEMPLATE_GENERATION
}

/// Names the provider and key of a value, such as `aescbc:v1:key1`, or else `identity`. Returns
/// `None` if the value does not say which key it needs, as with KMS v1.
pub fn encryption(value: &[u8]) -> Option<String> {
    let Some(rest) = value.strip_prefix(ENCRYPTED_MAGIC) else { return Some("identity".into()) };
    let parts: Vec<_> = rest.splitn(4, |byte| *byte == b':').collect();
    let [provider, version, name, mut data] = parts[..] else { return None };
    let named = [provider, version, name].join(&b':').escape_ascii().to_string();
    // For KMS that name is the plugin's. Version 2 has the ID of its key in the second field.
    if provider != b"kms" {
        return Some(named);
    }
    loop {
        if let (2, protobuf::Wire::Bytes(id)) =
            protobuf::Records::read(&mut data).filter(|_| version == b"v2")?
        {
            return Some(format!("{named}:{}", id.escape_ascii()));
        }
    }
}

fn decode_within(value: &[u8], budget: &mut Budget) -> Result<Value, Error> {
    let object = match encoding(value) {
        Encoding::Protobuf => protobuf::decode(value, budget)?,
        Encoding::Json => json::decode(value, 0, budget)?,
        Encoding::Cbor => cbor::decode(value, 0, budget)?,
        Encoding::Encrypted => {
            let head = &value[ENCRYPTED_MAGIC.len()..value.len().min(MAX_PROVIDER_BYTES)];
            let parts: Vec<_> = head.split(|byte| *byte == b':').take(3).collect();
            return Err(Error::Encrypted(parts.join(&b':').escape_ascii().to_string()));
        }
        Encoding::Other => return Err(Error::NotAnObject),
    };
    let has_type = object["apiVersion"].is_string() && object["kind"].is_string();
    if has_type && object["metadata"].is_object() { Ok(object) } else { Err(Error::NotAnObject) }
}

/// Removes the protobuf fields that have no known name, and returns how many there were.
pub fn remove_unknown(value: &mut Value) -> usize {
    match value {
        Value::Array(items) => items.iter_mut().map(remove_unknown).sum(),
        Value::Object(fields) => {
            let before = fields.len();
            fields.retain(|name, _| !name.starts_with(UNKNOWN_FIELD));
            before - fields.len() + fields.values_mut().map(remove_unknown).sum::<usize>()
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests;
