//! Kubernetes objects for display, from the decoder that the command line uses.

use super::{Base64, StoreQuery};
use bytes::Bytes;
use rusd_kube::View;
use rusd_server::Error;
use rusd_storage::command::Range;
use rusd_storage::mvcc::Store;
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Previews per request: a page of keys.
const MAX_PREVIEWS: usize = 100;
/// A request for previews ends after this many bytes of values.
const MAX_READ_BYTES: usize = 8 << 20;
/// Or after this time, so that other queries get their turn.
const MAX_PREVIEW_TIME: Duration = Duration::from_millis(50);
/// A larger Lease is not decoded for its holder. Real ones have less than 1 KiB.
const MAX_LEASE_BYTES: usize = 16 << 10;
/// Length of a preview: more than a line.
const PREVIEW_BYTES: usize = 200;

/// A value to decode, or two to compare. An empty value stands for an absent one.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Values {
    key: Base64,
    value: Base64,
    old: Base64,
    revision: i64,
    secrets: bool,
    managed_fields: bool,
}

impl Values {
    fn view(&self) -> View {
        View { secrets: self.secrets, managed_fields: self.managed_fields, large: false }
    }
}

/// Describes a value. `yaml` is null if it is no Kubernetes object.
pub fn decode(request: &Values) -> Value {
    let Values { key: Base64(key), value: Base64(value), .. } = request;
    let mut described = describe(key, value);
    described["yaml"] = request.view().show(key, value, request.revision).into();
    described
}

/// Returns the two texts for a diff; `yaml` is null if the values are no Kubernetes objects.
pub fn compare(request: &Values) -> Value {
    let Values { key: Base64(key), value: Base64(value), old: Base64(old), .. } = request;
    let yaml = request.view().compare(key, old, value);
    // `--namespace` restores, but does not revert.
    let object = rusd_kube::Key::infer(key, value)
        .filter(|key| yaml.is_some() && key.directory != "namespaces" && !key.is_transient());
    json!({
        "is_secret": rusd_kube::is_secret(key, old) || rusd_kube::is_secret(key, value),
        "undo": object.map(|key| rusd_kube::accidents::undo_command(&key)),
        "yaml": yaml.map(|yaml| json!({"old": yaml.old, "new": yaml.new, "manager": yaml.manager})),
    })
}

fn describe(key: &[u8], value: &[u8]) -> Value {
    let short = |text: &str| text.chars().take(PREVIEW_BYTES).collect::<String>();
    let metadata = rusd_kube::metadata(value);
    let is_secret = rusd_kube::is_decoded_secret(key, value, metadata.as_ref().ok());
    let mut described = json!({"is_secret": is_secret});
    match metadata {
        Ok(object) => {
            described["kind"] = object["kind"].as_str().map(short).into();
            described["api_version"] = object["apiVersion"].as_str().map(short).into();
            if object["kind"] == "Lease"
                && value.len() <= MAX_LEASE_BYTES
                && let Ok(lease) = rusd_kube::decode(value)
            {
                described["holder"] = lease["spec"]["holderIdentity"].as_str().map(short).into();
            }
        }
        Err(rusd_kube::Error::Encrypted(provider)) => {
            described["encryption"] = short(&provider).into();
        }
        Err(_) => {}
    }
    described
}

/// Describes the current values of the first of `keys`, in order; null for a missing key. The
/// whole value decides whether it is a Secret, which an excerpt does not show.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Previews {
    keys: Vec<Base64>,
}

impl StoreQuery for Previews {
    fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        self.keys.iter().take(MAX_PREVIEWS).map(Base64::key_range).collect()
    }

    fn run(&self, store: &Store) -> Result<Value, Error> {
        let mut previews = Vec::new();
        let began = Instant::now();
        let mut read_bytes = 0;
        for Base64(key) in self.keys.iter().take(MAX_PREVIEWS) {
            let found = store.range(&Range { key: key.clone(), ..Range::default() })?.kvs.pop();
            previews.push(found.map(|kv| {
                read_bytes += kv.value.len();
                let mut preview = describe(key, &kv.value);
                preview["revision"] = kv.mod_revision.into();
                preview["has_lease"] = (kv.lease != 0).into();
                if preview["is_secret"] == false {
                    let begin = kv.value.slice(..kv.value.len().min(PREVIEW_BYTES));
                    preview["begin"] = json!(Base64(begin));
                }
                preview
            }));
            if read_bytes >= MAX_READ_BYTES || began.elapsed() >= MAX_PREVIEW_TIME {
                break;
            }
        }
        Ok(json!({"previews": previews}))
    }
}
