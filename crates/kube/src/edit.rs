//! Replaces one field of a stored object. In protobuf all other bytes stay, also those of unknown
//! fields. JSON and CBOR become JSON, which every API server reads.

use crate::protobuf::{MAGIC, Records, Wire};
use crate::schema::Message;
use crate::{Encoding, Error, decode, encoding, metadata};
use prost::encoding::{bytes, int64, string};
use serde_json::Value;

/// The field of the protobuf envelope that holds the object.
const OBJECT_FIELD: u32 = 2;

/// The new value of a field.
#[derive(Clone, Copy, Debug)]
pub enum Replacement<'a> {
    /// The field is removed.
    Nothing,
    /// A string.
    Text(&'a str),
    /// An integer.
    Number(i64),
    /// A map of strings.
    Texts(&'a serde_json::Map<String, Value>),
    /// What another version of the object has there.
    From(&'a [u8]),
}

/// Replaces the field at a path of nested objects, such as `/spec/nodeName`.
pub fn replace(value: &[u8], path: &str, new: Replacement<'_>) -> Result<Vec<u8>, Error> {
    if encoding(value) != Encoding::Protobuf {
        return replace_in_json(value, path, new);
    }
    let head = metadata(value)?;
    let [version, kind] = ["apiVersion", "kind"].map(|name| head[name].as_str().unwrap_or(""));
    let mut message = Some(Message::of_kind(version, kind));
    let mut numbers = vec![OBJECT_FIELD];
    for name in path.split('/').skip(1) {
        let field = message.and_then(|known| known.fields.iter().find(|field| field.name == name));
        let Some(field) = field else { return Ok(value.to_vec()) };
        numbers.push(field.number);
        message = field.element.contains('.').then(|| Message::named(field.element));
    }
    let last = numbers[numbers.len() - 1];
    let mut records = Vec::new();
    match new {
        Replacement::Nothing => {}
        Replacement::Text(text) => bytes::encode(last, &text.as_bytes().to_vec(), &mut records),
        Replacement::Number(number) => int64::encode(last, &number, &mut records),
        Replacement::Texts(map) => {
            for (name, text) in map {
                let mut entry = Vec::new();
                string::encode(1, name, &mut entry);
                string::encode(2, &crate::string(text).to_owned(), &mut entry);
                bytes::encode(last, &entry, &mut records);
            }
        }
        Replacement::From(other) => {
            let mut rest = other.strip_prefix(MAGIC).ok_or(Error::Damaged)?;
            for number in &numbers {
                Split { own: records, contents: rest, .. } = Split::at(rest, *number)?;
            }
        }
    }
    Ok([MAGIC, &splice(&value[MAGIC.len()..], &numbers, &records)?].concat())
}

/// The records of a message, around one field.
#[derive(Default)]
struct Split<'a> {
    before: Vec<u8>,
    own: Vec<u8>,
    /// Those of the field's own message.
    contents: &'a [u8],
    after: Vec<u8>,
}

impl<'a> Split<'a> {
    fn at(mut message: &'a [u8], wanted: u32) -> Result<Self, Error> {
        let mut split = Self::default();
        while !message.is_empty() {
            let start = message;
            let (number, wire) = Records::read(&mut message).ok_or(Error::Damaged)?;
            let part = match number.cmp(&wanted) {
                std::cmp::Ordering::Less => &mut split.before,
                std::cmp::Ordering::Equal => &mut split.own,
                std::cmp::Ordering::Greater => &mut split.after,
            };
            part.extend(&start[..start.len() - message.len()]);
            if let (true, Wire::Bytes(contents)) = (number == wanted, wire) {
                split.contents = contents;
            }
        }
        Ok(split)
    }
}

fn splice(message: &[u8], numbers: &[u32], records: &[u8]) -> Result<Vec<u8>, Error> {
    let Split { before: mut result, contents, after, .. } = Split::at(message, numbers[0])?;
    match &numbers[1..] {
        [] => result.extend(records),
        inner => bytes::encode(numbers[0], &splice(contents, inner, records)?, &mut result),
    }
    result.extend(after);
    Ok(result)
}

fn replace_in_json(value: &[u8], path: &str, new: Replacement<'_>) -> Result<Vec<u8>, Error> {
    let mut object = decode(value)?;
    let new = match new {
        Replacement::Nothing => None,
        Replacement::Text(text) => Some(text.into()),
        Replacement::Number(number) => Some(number.into()),
        Replacement::Texts(map) => Some(map.clone().into()),
        Replacement::From(other) => decode(other)?.pointer_mut(path).map(Value::take),
    };
    if object.pointer(path) == new.as_ref() {
        return Ok(value.to_vec());
    }
    let (parents, name) = path.rsplit_once('/').unwrap_or_default();
    let mut fields = object.as_object_mut().ok_or(Error::Damaged)?;
    for parent in parents.split('/').skip(1) {
        let inner = fields.entry(parent).or_insert_with(|| serde_json::json!({}));
        fields = inner.as_object_mut().ok_or(Error::Damaged)?;
    }
    match new {
        Some(new) => fields.insert(name.into(), new),
        None => fields.remove(name),
    };
    Ok(object.to_string().into_bytes())
}
