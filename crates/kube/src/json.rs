//! JSON in two passes: serde validates it, and the tree is built here. Parsing straight to a
//! `Value` would ignore the budget, and may get the last digit of a float wrong.

use crate::Error;
use crate::budget::Budget;
use serde_json::value::RawValue;
use serde_json::{Map, Number, Value};

pub fn decode(bytes: &[u8], depth: usize, budget: &mut Budget) -> Result<Value, Error> {
    let valid: &RawValue = serde_json::from_slice(bytes.trim_ascii()).or(Err(Error::Damaged))?;
    node(&mut valid.get(), depth, budget)
}

/// Takes one value from the start of valid JSON.
fn node(rest: &mut &str, depth: usize, budget: &mut Budget) -> Result<Value, Error> {
    budget.spend(depth)?;
    let value = if take(rest, '{') {
        let mut object = Map::new();
        while !take(rest, '}') {
            let name: String = serde_json::from_str(take_raw(rest)?).or(Err(Error::Damaged))?;
            take(rest, ':');
            if budget.wants(depth, &name) {
                object.insert(name, node(rest, depth + 1, budget)?);
            } else {
                take_raw(rest)?;
            }
            take(rest, ',');
        }
        object.into()
    } else if take(rest, '[') {
        let mut items = Vec::new();
        while !take(rest, ']') {
            items.push(node(rest, depth + 1, budget)?);
            take(rest, ',');
        }
        items.into()
    } else {
        let text = take_raw(rest)?;
        let scalar: Value = serde_json::from_str(text).or(Err(Error::Damaged))?;
        if scalar.is_f64() { float(text.parse().or(Err(Error::Damaged))?)? } else { scalar }
    };
    budget.keep(value)
}

/// Takes this punctuation if it is next.
fn take(rest: &mut &str, mark: char) -> bool {
    *rest = rest.trim_ascii_start();
    rest.strip_prefix(mark).map(|after| *rest = after).is_some()
}

/// Takes the text of the next value.
fn take_raw<'a>(rest: &mut &'a str) -> Result<&'a str, Error> {
    let mut values = serde_json::Deserializer::from_str(rest).into_iter::<&RawValue>();
    let raw = values.next().and_then(Result::ok).ok_or(Error::Damaged)?;
    *rest = &rest[values.byte_offset()..];
    Ok(raw.get())
}

/// Fails for infinity and NaN, which JSON lacks.
pub fn float(number: f64) -> Result<Value, Error> {
    Number::from_f64(number).map(Value::Number).ok_or(Error::Damaged)
}
