//! Hides the contents of Secrets. Only what is known to be harmless stays: `kubectl apply` and
//! other tools copy the data into annotations, and an unknown field may hold anything.

use crate::key::Key;
use crate::{Encoding, UNKNOWN_FIELD, encoding, metadata};
use serde_json::Value;

/// The kind in protobuf, JSON and CBOR.
const KIND_MARKS: [&[u8]; 4] = [
    b"\x0a\x02v1\x12\x06Secret",
    br#""kind":"Secret""#,
    br#""kind": "Secret""#,
    b"\x44kind\x46Secret",
];
/// They say whose token a Secret is.
const PUBLIC_ANNOTATIONS: [&str; 2] =
    ["kubernetes.io/service-account.name", "kubernetes.io/service-account.uid"];

/// Whether a value is a Secret, or may be a damaged one. Its bytes must then not be shown either.
pub fn is_secret(key: &[u8], value: &[u8]) -> bool {
    is_decoded_secret(key, value, metadata(value).ok().as_ref())
}

/// Like [`is_secret`], for a caller that has the object or its [`metadata`].
pub fn is_decoded_secret(key: &[u8], value: &[u8], object: Option<&Value>) -> bool {
    if value.is_empty() || encoding(value) == Encoding::Encrypted {
        return false;
    }
    let by_value = match object {
        Some(object) => object["apiVersion"] == "v1" && object["kind"] == "Secret",
        None => KIND_MARKS.iter().any(|mark| memchr::memmem::find(value, mark).is_some()),
    };
    by_value || Key::infer_from(key, value, object).is_some_and(|key| key.directory == "secrets")
}

/// Replaces the contents with placeholders, which say if they differ from those of `old`.
pub fn hide(secret: &mut Value, old: &Value) {
    for (name, value) in fields(secret) {
        match name.as_str() {
            "apiVersion" | "kind" | "type" | "immutable" => hide_unknown(value, &old[name]),
            "data" | "stringData" => hide_entries(value, &old[name], &[]),
            "metadata" => {
                hide_unknown(value, &old[name]);
                if let Some(annotations) = value.get_mut("annotations") {
                    hide_entries(annotations, &old[name]["annotations"], &PUBLIC_ANNOTATIONS);
                }
            }
            _ => replace(value, &old[name]),
        }
    }
}

/// Whether a wrong length or tag has moved bytes into a part that [`hide`] has left. Those parts
/// have no control characters, and protobuf's framing does.
pub fn is_garbled(hidden: &Value) -> bool {
    let is_binary =
        |text: &str| text.contains(|char: char| char.is_control() || char == '\u{fffd}');
    match hidden {
        Value::String(text) => is_binary(text),
        Value::Array(items) => items.iter().any(is_garbled),
        Value::Object(map) => map.iter().any(|(name, value)| is_binary(name) || is_garbled(value)),
        _ => false,
    }
}

fn fields(value: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    value.as_object_mut().into_iter().flatten()
}

fn hide_entries(map: &mut Value, old: &Value, public: &[&str]) {
    if !map.is_object() {
        replace(map, old);
    }
    for (name, value) in fields(map).filter(|(name, _)| !public.contains(&name.as_str())) {
        replace(value, &old[name]);
    }
}

/// Also hides what cannot be a name or a label, as when damage has turned annotations into labels.
fn hide_unknown(value: &mut Value, old: &Value) {
    if value.as_str().is_some_and(|text| text.contains('{')) {
        replace(value, old);
    }
    for (index, item) in value.as_array_mut().into_iter().flatten().enumerate() {
        hide_unknown(item, &old[index]);
    }
    for (name, value) in fields(value).filter(|(name, _)| *name != "annotations") {
        if name.starts_with(UNKNOWN_FIELD) {
            replace(value, &old[name]);
        } else {
            hide_unknown(value, &old[name]);
        }
    }
}

/// A placeholder is not base64, so `kubectl apply` rejects it instead of storing it.
fn replace(value: &mut Value, old: &Value) {
    *value = if old.is_null() || old == value { "(hidden)" } else { "(hidden, changed)" }.into();
}
