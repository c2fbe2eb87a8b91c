//! Stored values as people see them: YAML without `managedFields` and the contents of Secrets, or a
//! comment that says why there is none.

use crate::budget::{Budget, LARGE_BYTES, SMALL_BYTES};
use crate::secret;
use crate::{Error, decode_within, manager, yaml};
use serde_json::Value;

/// Ten times etcd's default request limit.
const MAX_YAML_BYTES: usize = 15 << 20;
/// The same in a member.
const SMALL_YAML_BYTES: usize = 4 << 20;
/// Bounds the labels and claims that get implied fields, which no budget counts.
const MAX_IMPLIED: usize = 1000;

/// What to show beyond the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct View {
    /// The contents of Secrets.
    pub secrets: bool,
    /// `metadata.managedFields`.
    pub managed_fields: bool,
    /// Objects that take more memory than a member can spare.
    pub large: bool,
}

/// Two versions of a value, as texts for a line diff.
#[derive(Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The earlier version.
    pub old: String,
    /// The later version. Hidden parts say if they have changed.
    pub new: String,
    /// Who made the change, if the object records it. Several names are separated by commas.
    pub manager: Option<String>,
}

impl View {
    /// Returns what `kubectl get -o yaml` prints. `None` means that the value is damaged or not an
    /// object, and that the caller may show its bytes.
    pub fn show(self, key: &[u8], value: &[u8], mod_revision: i64) -> Option<String> {
        let mut object = self.decode(value);
        if let Ok(object) = &mut object {
            // The API server does not store it.
            object["metadata"]["resourceVersion"] = mod_revision.to_string().into();
        }
        let is_hidden = !self.secrets && is_secret(key, value, &object);
        let text = object.and_then(|object| self.text(object, is_hidden, &Value::Null));
        text.map_or_else(|error| comment(&error, value, is_hidden, ""), Some)
    }

    /// Prepares a diff; an empty value counts as absent. `None` is as in [`Self::show`].
    pub fn compare(self, key: &[u8], old: &[u8], new: &[u8]) -> Option<Comparison> {
        let [old_object, new_object] = [old, new].map(|value| self.decode(value));
        let is_hidden =
            !self.secrets && (is_secret(key, old, &old_object) || is_secret(key, new, &new_object));
        let side =
            |value: &[u8], object: Result<Value, Error>, before: &Value, suffix: &str| match object
                .and_then(|object| self.text(object, is_hidden, before))
            {
                Ok(text) => Some(text),
                Err(_) if value.is_empty() => Some(String::new()),
                Err(error) => comment(&error, value, is_hidden, suffix),
            };
        let before = old_object.as_ref().unwrap_or(&Value::Null);
        let suffix = if old.is_empty() || old == new { "" } else { ", changed" };
        Some(Comparison {
            manager: new_object.as_ref().ok().and_then(|after| manager::of_change(before, after)),
            new: side(new, new_object, before, suffix)?,
            old: side(old, old_object, &Value::Null, "")?,
        })
    }

    fn decode(self, value: &[u8]) -> Result<Value, Error> {
        decode_within(value, &mut Budget::new(if self.large { LARGE_BYTES } else { SMALL_BYTES }))
    }

    fn text(self, mut object: Value, is_hidden: bool, before: &Value) -> Result<String, Error> {
        add_implied(&mut object);
        if !self.managed_fields
            && let Some(metadata) = object["metadata"].as_object_mut()
        {
            metadata.remove("managedFields");
        }
        if is_hidden {
            secret::hide(&mut object, before);
            if secret::is_garbled(&object) {
                return Err(Error::Damaged);
            }
        }
        let max_bytes = if self.large { MAX_YAML_BYTES } else { SMALL_YAML_BYTES };
        yaml::limited(&object, max_bytes).ok_or(Error::TooComplex)
    }
}

/// The metadata may be readable although the whole object is not.
fn is_secret(key: &[u8], value: &[u8], object: &Result<Value, Error>) -> bool {
    match object {
        Ok(object) => secret::is_decoded_secret(key, value, Some(object)),
        Err(_) => secret::is_secret(key, value),
    }
}

/// Adds the fields that the API server does not store, but fills in on each read.
fn add_implied(object: &mut Value) {
    let add = |parent: Option<&mut Value>, name: &str, value: Value| {
        if let Some(Value::Object(fields)) = parent {
            fields.entry(name).or_insert(value);
        }
    };
    match ["apiVersion", "kind"].map(|name| object[name].as_str().unwrap_or_default()) {
        ["v1", "PersistentVolumeClaim"] => add(object.get_mut("status"), "phase", "Pending".into()),
        ["batch/v1", "Job"] => {
            let is_plain = |labels: &&Value| {
                let labels = labels.as_object().filter(|labels| labels.len() <= MAX_IMPLIED);
                labels.is_some_and(|labels| labels.values().all(Value::is_string))
            };
            if let Some(labels) =
                object.pointer("/spec/template/metadata/labels").filter(is_plain).cloned()
            {
                add(object.get_mut("metadata"), "labels", labels);
            }
        }
        ["apps/v1", "StatefulSet"] => {
            let claims = object.pointer_mut("/spec/volumeClaimTemplates");
            for claim in
                claims.and_then(Value::as_array_mut).into_iter().flatten().take(MAX_IMPLIED)
            {
                add(Some(claim), "apiVersion", "v1".into());
                add(Some(claim), "kind", "PersistentVolumeClaim".into());
            }
        }
        _ => {}
    }
}

/// Stands for a value whose bytes are useless or confidential.
fn comment(error: &Error, value: &[u8], is_hidden: bool, suffix: &str) -> Option<String> {
    let what = match error {
        Error::Encrypted(_) => error.to_string(),
        _ if is_hidden => "unreadable Secret (hidden)".into(),
        _ => return None,
    };
    Some(format!("# {what}, {} bytes{suffix}\n", value.len()))
}
