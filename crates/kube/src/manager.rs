//! Finds who changed an object, from its `managedFields`. A writer's entry gets a new time, but in
//! whole seconds, so the owners of the changed fields count too. An entry that only lost fields
//! belongs to someone else. Kubernetes records nobody for an update that only removes fields.

use crate::budget::{Budget, SMALL_BYTES};
use crate::json;
use serde_json::{Map, Value};

/// Bounds the comparisons. The API server keeps ten entries for updates, and one for each applier.
const MAX_ENTRIES: usize = 64;

/// The names of the managers, separated by commas. `old` is null if it is absent or unknown.
pub fn of_change(old: &Value, new: &Value) -> Option<String> {
    if old.is_null() && entries(new).count() > 1 {
        return None;
    }
    let mut budget = Budget::new(SMALL_BYTES / 2);
    let writers = entries(new).filter(|entry| {
        let parts = ["manager", "operation", "subresource", "time"];
        !entries(old).any(|before| parts.iter().all(|part| before[part] == entry[part]))
            || owns_change(&entry["fieldsV1"], old, new, &mut budget)
    });
    let mut names: Vec<_> = writers.filter_map(|entry| entry["manager"].as_str()).collect();
    names.sort_unstable();
    names.dedup();
    (!names.is_empty()).then(|| names.join(", "))
}

fn entries(object: &Value) -> impl Iterator<Item = &Value> {
    object["metadata"]["managedFields"].as_array().into_iter().flatten().take(MAX_ENTRIES)
}

/// Whether the set has a field that differs. `f:NAME` selects a field, `k:KEYS` the list item with
/// those fields, and `v:VALUE` the item with that value.
fn owns_change(set: &Value, old: &Value, new: &Value, budget: &mut Budget) -> bool {
    let Some(set) = set.as_object().filter(|_| !new.is_null()) else { return false };
    if set.is_empty() {
        // Who created an empty object does not own what others put into it.
        return !old.is_object() && is_equal(old, new, budget) == Some(false);
    }
    set.iter().any(|(step, set)| match step.split_once(':') {
        Some(("f", name)) => owns_change(set, &old[name], &new[name], budget),
        Some(("k" | "v", wanted)) => {
            json::decode(wanted.as_bytes(), 0, budget).is_ok_and(|wanted| {
                let [old, new] = [old, new].map(|list| item(list, &wanted, budget));
                owns_change(set, old, new, budget)
            })
        }
        _ => false,
    })
}

fn item<'a>(list: &'a Value, wanted: &Value, budget: &mut Budget) -> &'a Value {
    for item in list.as_array().into_iter().flatten() {
        let is_wanted = match wanted {
            Value::Object(keys) => has_fields(item, keys, budget),
            _ => is_equal(item, wanted, budget),
        };
        match is_wanted {
            Some(true) => return item,
            Some(false) => {}
            None => break,
        }
    }
    &Value::Null
}

/// `None` once the budget is spent. Many steps of a set can select the same large value.
fn is_equal(one: &Value, other: &Value, budget: &mut Budget) -> Option<bool> {
    budget.spend_text(one.as_str().unwrap_or_default()).ok()?;
    match (one, other) {
        (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
            all(one.iter().zip(other).map(|(one, other)| is_equal(one, other, budget)))
        }
        (Value::Object(own), Value::Object(fields)) if own.len() == fields.len() => {
            has_fields(one, fields, budget)
        }
        _ => Some(one == other),
    }
}

fn has_fields(object: &Value, fields: &Map<String, Value>, budget: &mut Budget) -> Option<bool> {
    all(fields.iter().map(|(name, value)| {
        budget.spend_text(name).ok()?;
        object.get(name).map_or(Some(false), |own| is_equal(own, value, budget))
    }))
}

fn all(mut results: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    results.find(|result| *result != Some(true)).unwrap_or(Some(true))
}
