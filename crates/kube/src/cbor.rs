//! The part of CBOR (RFC 8949) that maps to JSON. Kubernetes writes strings as byte strings, and
//! tags real bytes for conversion to base64.

use crate::budget::Budget;
use crate::{Error, json};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Map, Value};

/// The tag "self-described CBOR", with which each object begins.
pub const MAGIC: &[u8] = b"\xd9\xd9\xf7";
const BASE64_TAG: u64 = 22;
/// The additional information of an item that has no length, and ends at `BREAK`.
const INDEFINITE: u8 = 31;
const BREAK: u8 = 0xff;

const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;

pub fn decode(bytes: &[u8], depth: usize, budget: &mut Budget) -> Result<Value, Error> {
    let mut reader = Reader(bytes.strip_prefix(MAGIC).ok_or(Error::Damaged)?);
    let value = reader.item(depth, budget)?;
    if reader.0.is_empty() { Ok(value) } else { Err(Error::Damaged) }
}

struct Reader<'a>(&'a [u8]);

struct Head {
    major: u8,
    info: u8,
    argument: u64,
}

impl<'a> Reader<'a> {
    fn item(&mut self, depth: usize, budget: &mut Budget) -> Result<Value, Error> {
        budget.spend(depth)?;
        let mut head = self.head()?;
        let value = match (head.major, head.info) {
            (UNSIGNED, _) => head.argument.into(),
            (NEGATIVE, _) => (-1 - i64::try_from(head.argument).or(Err(Error::Damaged))?).into(),
            (BYTES | TEXT, _) => String::from_utf8_lossy(&self.string(head)?).into(),
            (ARRAY, _) => {
                let mut items = Vec::new();
                while self.has_next(&mut head) {
                    items.push(self.item(depth + 1, budget)?);
                }
                items.into()
            }
            (MAP, _) => {
                let mut object = Map::new();
                while self.has_next(&mut head) {
                    let Value::String(name) = self.item(depth + 1, budget)? else {
                        return Err(Error::Damaged);
                    };
                    if !budget.wants(depth, &name) {
                        self.skip(depth + 1, budget)?;
                    } else if object.insert(name, self.item(depth + 1, budget)?).is_some() {
                        return Err(Error::Damaged);
                    }
                }
                object.into()
            }
            (TAG, _) if head.argument == BASE64_TAG => {
                let head = self.head()?;
                BASE64_STANDARD.encode(self.string(head)?).into()
            }
            (TAG, _) => self.item(depth + 1, budget)?,
            (SIMPLE, 20) => false.into(),
            (SIMPLE, 21) => true.into(),
            (SIMPLE, 22) => Value::Null,
            (SIMPLE, 25) => json::float(half_float(head.argument as u16))?,
            (SIMPLE, 26) => json::float(f32::from_bits(head.argument as u32).into())?,
            (SIMPLE, 27) => json::float(f64::from_bits(head.argument))?,
            _ => return Err(Error::Damaged),
        };
        budget.keep(value)
    }

    /// Passes over an item without building it.
    fn skip(&mut self, depth: usize, budget: &mut Budget) -> Result<(), Error> {
        budget.spend(depth)?;
        let mut head = self.head()?;
        match head.major {
            BYTES | TEXT => drop(self.string(head)?),
            ARRAY | MAP => {
                while self.has_next(&mut head) {
                    self.skip(depth + 1, budget)?;
                    if head.major == MAP {
                        self.skip(depth + 1, budget)?;
                    }
                }
            }
            TAG => self.skip(depth + 1, budget)?,
            _ => {}
        }
        Ok(())
    }

    fn head(&mut self) -> Result<Head, Error> {
        let first = self.take(1)?[0];
        let major = first >> 5;
        let info = first & 31;
        let argument = match info {
            0..24 => info.into(),
            24..28 => {
                let bytes = self.take(1 << (info - 24))?;
                bytes.iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
            }
            INDEFINITE if (BYTES..=MAP).contains(&major) => 0,
            _ => return Err(Error::Damaged),
        };
        Ok(Head { major, info, argument })
    }

    /// Counts off one element of the collection that began with `head`.
    fn has_next(&mut self, head: &mut Head) -> bool {
        if head.info == INDEFINITE {
            let Some(rest) = self.0.strip_prefix(&[BREAK]) else { return true };
            self.0 = rest;
            return false;
        }
        let Some(left) = head.argument.checked_sub(1) else { return false };
        head.argument = left;
        true
    }

    fn string(&mut self, mut head: Head) -> Result<Vec<u8>, Error> {
        if !matches!(head.major, BYTES | TEXT) {
            return Err(Error::Damaged);
        }
        let mut bytes = self.take(head.argument)?.to_vec();
        while head.info == INDEFINITE && self.has_next(&mut head) {
            let chunk = self.head()?;
            if chunk.major != head.major || chunk.info == INDEFINITE {
                return Err(Error::Damaged);
            }
            bytes.extend(self.take(chunk.argument)?);
        }
        Ok(bytes)
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], Error> {
        self.0.split_off(..usize::try_from(length).unwrap_or(usize::MAX)).ok_or(Error::Damaged)
    }
}

/// Widens an IEEE 754 binary16.
fn half_float(bits: u16) -> f64 {
    let fraction = u64::from(bits & 0x3ff);
    // In multiples of the smallest number, 2^-24.
    let units = match (bits >> 10) & 31 {
        0 => fraction,
        31 => return f64::NAN,
        exponent => (0x400 | fraction) << (exponent - 1),
    };
    let magnitude = units as f64 / f64::from(1 << 24);
    if bits >> 15 == 0 { magnitude } else { -magnitude }
}
