//! Stored values as people see them: YAML without `managedFields` and the contents of Secrets, or a
//! comment that says why there is none.

use crate::secret::{self, is_secret};
use crate::{Error, decode, manager, yaml};
use serde_json::Value;

/// Ten times etcd's default request limit.
const MAX_YAML_BYTES: usize = 15 << 20;

/// What to show beyond the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct View {
    /// The contents of Secrets.
    pub secrets: bool,
    /// `metadata.managedFields`.
    pub managed_fields: bool,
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
        let mut object = decode(value);
        if let Ok(object) = &mut object {
            // The API server does not store it.
            object["metadata"]["resourceVersion"] = mod_revision.to_string().into();
        }
        let is_hidden = !self.secrets && is_secret(key, value);
        let text = object.and_then(|object| self.text(object, is_hidden, &Value::Null));
        text.map_or_else(|error| comment(&error, value, is_hidden, ""), Some)
    }

    /// Prepares a diff; an empty value counts as absent. `None` is as in [`Self::show`].
    pub fn compare(self, key: &[u8], old: &[u8], new: &[u8]) -> Option<Comparison> {
        let is_hidden = !self.secrets && (is_secret(key, old) || is_secret(key, new));
        let side =
            |value: &[u8], object: Result<Value, Error>, before: &Value, suffix: &str| match object
                .and_then(|object| self.text(object, is_hidden, before))
            {
                Ok(text) => Some(text),
                Err(_) if value.is_empty() => Some(String::new()),
                Err(error) => comment(&error, value, is_hidden, suffix),
            };
        let [old_object, new_object] = [old, new].map(decode);
        let before = old_object.as_ref().unwrap_or(&Value::Null);
        let suffix = if old.is_empty() || old == new { "" } else { ", changed" };
        Some(Comparison {
            manager: new_object.as_ref().ok().and_then(|after| manager::of_change(before, after)),
            new: side(new, new_object, before, suffix)?,
            old: side(old, old_object, &Value::Null, "")?,
        })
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
        yaml::limited(&object, MAX_YAML_BYTES).ok_or(Error::TooComplex)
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
            if let Some(labels) = object.pointer("/spec/template/metadata/labels").cloned() {
                add(object.get_mut("metadata"), "labels", labels);
            }
        }
        ["apps/v1", "StatefulSet"] => {
            let claims = object.pointer_mut("/spec/volumeClaimTemplates");
            for claim in claims.and_then(Value::as_array_mut).into_iter().flatten() {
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
