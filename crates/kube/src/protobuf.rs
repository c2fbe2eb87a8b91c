//! Converts protobuf objects to the JSON that the API server would send. A stored object is
//! `MAGIC`, then an envelope with its version and kind (field 1) and its message (field 2).

use crate::budget::Budget;
use crate::schema::{Field, Message, Shape};
use crate::{Error, UNKNOWN_FIELD, cbor, json};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use chrono::{DateTime, SecondsFormat};
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Map, Value};

pub const MAGIC: &[u8] = b"k8s\0";
/// Unknown bytes are tried as a message only down to this depth, so that a wrong guess cannot make
/// an object too deep.
const MAX_GUESS_DEPTH: usize = 24;

pub fn decode(bytes: &[u8], budget: &mut Budget) -> Result<Value, Error> {
    let envelope = Records::parse(bytes.strip_prefix(MAGIC).ok_or(Error::Damaged)?, budget)?;
    let header = Records::parse(envelope.bytes(1)?, budget)?;
    let api_version = String::from_utf8_lossy(header.bytes(1)?);
    let kind = String::from_utf8_lossy(header.bytes(2)?);
    let mut object = fields(Message::of_kind(&api_version, &kind), envelope.bytes(2)?, 0, budget)?;
    object.insert("apiVersion".into(), budget.keep(api_version.into())?);
    object.insert("kind".into(), budget.keep(kind.into())?);
    Ok(object.into())
}

#[derive(Clone, Copy)]
pub enum Wire<'a> {
    Varint(u64),
    Fixed(&'a [u8]),
    Bytes(&'a [u8]),
}

/// One level of a message, sorted by field number.
pub struct Records<'a>(Vec<(u32, Wire<'a>)>);

impl<'a> Records<'a> {
    fn parse(mut bytes: &'a [u8], budget: &mut Budget) -> Result<Self, Error> {
        let mut records = Vec::new();
        while !bytes.is_empty() {
            // The list grows by doubling.
            budget.allocate(2 * size_of::<(u32, Wire<'_>)>())?;
            records.push(Self::read(&mut bytes).ok_or(Error::Damaged)?);
        }
        records.sort_by_key(|(number, _)| *number);
        Ok(Self(records))
    }

    pub fn read(bytes: &mut &'a [u8]) -> Option<(u32, Wire<'a>)> {
        let (number, wire_type) = decode_key(bytes).ok()?;
        let wire = match wire_type {
            WireType::Varint => Wire::Varint(decode_varint(bytes).ok()?),
            WireType::ThirtyTwoBit => Wire::Fixed(bytes.split_off(..4)?),
            WireType::SixtyFourBit => Wire::Fixed(bytes.split_off(..8)?),
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(bytes).ok()?).ok()?;
                Wire::Bytes(bytes.split_off(..length)?)
            }
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        Some((number, wire))
    }

    fn all(&self, number: u32) -> &[(u32, Wire<'a>)] {
        let rest = &self.0[self.0.partition_point(|record| record.0 < number)..];
        &rest[..rest.partition_point(|record| record.0 == number)]
    }

    /// Kubernetes never repeats a singular field. Letting the last one win would conceal damage.
    fn one(&self, number: u32) -> Result<Option<Wire<'a>>, Error> {
        match self.all(number) {
            [] => Ok(None),
            [(_, wire)] => Ok(Some(*wire)),
            _ => Err(Error::Damaged),
        }
    }

    fn bytes(&self, number: u32) -> Result<&'a [u8], Error> {
        if let Some(Wire::Bytes(bytes)) = self.one(number)? {
            Ok(bytes)
        } else {
            Err(Error::Damaged)
        }
    }
}

fn fields(
    message: &Message,
    bytes: &[u8],
    depth: usize,
    budget: &mut Budget,
) -> Result<Map<String, Value>, Error> {
    let mut records = Records::parse(bytes, budget)?;
    let mut object = Map::new();
    for field in &message.fields {
        if !budget.wants(depth, field.name)
            || (field.omit_empty && records.all(field.number).is_empty())
        {
            continue;
        }
        match field_value(field, &records, depth + 1, budget)? {
            Value::Object(inlined) if field.name.is_empty() => {
                for (mut name, value) in inlined {
                    // Its numbers may also be in use in the outer message.
                    if name.starts_with(UNKNOWN_FIELD) {
                        name.insert_str(UNKNOWN_FIELD.len(), &format!("{}.", field.number));
                    }
                    object.insert(name, value);
                }
            }
            value if field.omit_empty && field.shape == Shape::Plain && is_zero(&value) => {}
            value => drop(object.insert(field.name.into(), value)),
        }
    }
    if budget.wants(depth, UNKNOWN_FIELD) {
        records.0.retain(|(number, _)| message.fields.iter().all(|field| field.number != *number));
        object.extend(unknown_fields(&records, depth + 1, budget)?);
    }
    Ok(object)
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero),
    }
}

fn field_value(
    field: &Field,
    records: &Records<'_>,
    depth: usize,
    budget: &mut Budget,
) -> Result<Value, Error> {
    let all = records.all(field.number);
    if all.is_empty() && (field.shape != Shape::Plain || field.element == "bytes") {
        return budget.spend(depth).and_then(|()| budget.keep(Value::Null));
    }
    let mut convert = |wire: Option<Wire<'_>>| element(field.element, wire, depth, budget);
    match field.shape {
        Shape::Plain | Shape::Optional => convert(records.one(field.number)?),
        Shape::List => {
            let mut items = Vec::new();
            for (_, wire) in all {
                if let (Wire::Bytes(mut packed), "int" | "bool") = (*wire, field.element) {
                    while !packed.is_empty() {
                        let number = decode_varint(&mut packed).or(Err(Error::Damaged))?;
                        items.push(convert(Some(Wire::Varint(number)))?);
                    }
                } else {
                    items.push(convert(Some(*wire))?);
                }
            }
            budget.keep(items.into())
        }
        Shape::Map => {
            let mut map = Map::new();
            for (_, wire) in all {
                let Wire::Bytes(entry) = wire else { return Err(Error::Damaged) };
                let entry = Records::parse(entry, budget)?;
                if entry.0.iter().any(|(number, _)| *number > 2) {
                    return Err(Error::Damaged);
                }
                map.insert(
                    String::from_utf8_lossy(entry.bytes(1)?).into(),
                    element(field.element, entry.one(2)?, depth, budget)?,
                );
            }
            budget.keep(map.into())
        }
    }
}

/// Converts one value of the named type. An absent one is the type's zero.
fn element(
    name: &str,
    wire: Option<Wire<'_>>,
    depth: usize,
    budget: &mut Budget,
) -> Result<Value, Error> {
    budget.spend(depth)?;
    let wire = wire.unwrap_or(match name {
        "int" | "bool" => Wire::Varint(0),
        "double" => Wire::Fixed(&[0; 8]),
        _ => Wire::Bytes(&[]),
    });
    let value = match (name, wire) {
        ("int", Wire::Varint(number)) => Ok(number.cast_signed().into()),
        ("bool", Wire::Varint(number)) => Ok((number != 0).into()),
        ("double", Wire::Fixed(bytes)) => {
            json::float(f64::from_le_bytes(bytes.try_into().or(Err(Error::Damaged))?))
        }
        ("int" | "bool" | "double", _) | (_, Wire::Varint(_) | Wire::Fixed(_)) => {
            Err(Error::Damaged)
        }
        ("string", Wire::Bytes(bytes)) => Ok(String::from_utf8_lossy(bytes).into()),
        ("bytes", Wire::Bytes(bytes)) => Ok(BASE64_STANDARD.encode(bytes).into()),
        ("json", Wire::Bytes([])) => Ok(Value::Null),
        ("json", Wire::Bytes(bytes)) if bytes.starts_with(cbor::MAGIC) => {
            cbor::decode(bytes, depth, budget)
        }
        ("json", Wire::Bytes(bytes)) => json::decode(bytes, depth, budget),
        (_, Wire::Bytes(bytes)) => {
            let message = Message::named(name);
            in_form(message, fields(message, bytes, depth, budget)?).ok_or(Error::Damaged)
        }
    };
    budget.keep(value?)
}

/// Gives a message its JSON form. With unknown fields it stays an object, so that they are shown.
fn in_form(message: &Message, mut object: Map<String, Value>) -> Option<Value> {
    if message.form == "object" || object.len() > message.fields.len() {
        return Some(object.into());
    }
    let mut take = |name: &str| object.remove(name).filter(|value| !value.is_null());
    match message.form {
        "time" | "microtime" => {
            let Some(seconds) = take("seconds") else { return Some(Value::Null) };
            let nanos = u32::try_from(take("nanos")?.as_i64()?).ok()?;
            let time = DateTime::from_timestamp(seconds.as_i64()?, nanos)?;
            let digits =
                if message.form == "time" { SecondsFormat::Secs } else { SecondsFormat::Micros };
            Some(time.to_rfc3339_opts(digits, true).into())
        }
        "intorstring" => {
            let name = if take("type")? == 0 { "intVal" } else { "strVal" };
            take(name)
        }
        "quantity" => take("string").or_else(|| Some("0".into())),
        // A union is its first field that is set.
        _ => Some(message.fields.iter().find_map(|field| take(field.name)).unwrap_or_default()),
    }
}

fn unknown_fields(
    records: &Records<'_>,
    depth: usize,
    budget: &mut Budget,
) -> Result<Map<String, Value>, Error> {
    let mut object = Map::new();
    for field in records.0.chunk_by(|one, other| one.0 == other.0) {
        let mut convert = |wire| guess(wire, depth, budget).and_then(|value| budget.keep(value));
        let value = match field {
            [(_, wire)] => convert(*wire),
            _ => field.iter().map(|(_, wire)| convert(*wire)).collect(),
        };
        object.insert(format!("{UNKNOWN_FIELD}{}", field[0].0), value?);
    }
    Ok(object)
}

/// Converts a value of unknown type to a number, text, a message or hex: the first that fits.
fn guess(wire: Wire<'_>, depth: usize, budget: &mut Budget) -> Result<Value, Error> {
    budget.spend(depth)?;
    let hex = |bytes: &[u8]| {
        let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        let digits = digits.filter_map(|digit| char::from_digit(digit.into(), 16));
        Value::String("0x".chars().chain(digits).collect())
    };
    let bytes = match wire {
        Wire::Varint(number) => return Ok(number.cast_signed().into()),
        Wire::Fixed(bytes) => return Ok(hex(bytes)),
        Wire::Bytes(bytes) => bytes,
    };
    let text = std::str::from_utf8(bytes).ok();
    if text.is_none_or(|text| text.contains(char::is_control))
        && depth < MAX_GUESS_DEPTH
        && let Ok(records) = Records::parse(bytes, budget)
    {
        return unknown_fields(&records, depth + 1, budget).map(Value::Object);
    }
    Ok(text.map_or_else(|| hex(bytes), Value::from))
}
