//! JSON, one level at a time. Parsing straight to a `Value` would ignore the budget, and may get
//! the last digit of a float wrong.

use crate::Error;
use crate::budget::Budget;
use serde_json::value::RawValue;
use serde_json::{Map, Number, Value};
use std::collections::BTreeMap;

pub fn decode(bytes: &[u8], depth: usize, budget: &mut Budget) -> Result<Value, Error> {
    node(std::str::from_utf8(bytes.trim_ascii()).or(Err(Error::Damaged))?, depth, budget)
}

fn node(text: &str, depth: usize, budget: &mut Budget) -> Result<Value, Error> {
    budget.spend(depth)?;
    if text.starts_with('{') {
        let fields: BTreeMap<String, &RawValue> =
            serde_json::from_str(text).or(Err(Error::Damaged))?;
        let mut object = Map::new();
        for (name, raw) in fields {
            if budget.wants(depth, &name) {
                object.insert(name, node(raw.get(), depth + 1, budget)?);
            }
        }
        return Ok(object.into());
    }
    if text.starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(text).or(Err(Error::Damaged))?;
        return items.iter().map(|raw| node(raw.get(), depth + 1, budget)).collect();
    }
    let scalar: Value = serde_json::from_str(text).or(Err(Error::Damaged))?;
    if scalar.is_f64() { float(text.parse().or(Err(Error::Damaged))?) } else { Ok(scalar) }
}

/// Fails for infinity and NaN, which JSON lacks.
pub fn float(number: f64) -> Result<Value, Error> {
    Number::from_f64(number).map(Value::Number).ok_or(Error::Damaged)
}
