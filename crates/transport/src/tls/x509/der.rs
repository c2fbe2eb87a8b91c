//! A minimal sequential DER reader (X.690).

use der::{Decode, Length};
use std::net::IpAddr;
use time::{Date, Month, UtcOffset};

pub const BOOLEAN: u8 = 0x01;
pub const INTEGER: u8 = 0x02;
pub const BITS: u8 = 0x03;
pub const OCTETS: u8 = 0x04;
pub const IDENTIFIER: u8 = 0x06;
pub const UTC_TIME: u8 = 0x17;
pub const GENERALIZED_TIME: u8 = 0x18;
pub const SEQUENCE: u8 = 0x30;
pub const SET: u8 = 0x31;

/// The context-specific tag `[number]` of a primitive value.
pub const fn simple(number: u8) -> u8 {
    0x80 | number
}

/// The context-specific tag `[number]` of a constructed value.
pub const fn compound(number: u8) -> u8 {
    0xa0 | number
}

/// The unread rest of a structure. All methods return `None` for invalid DER or an unexpected tag.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a>(pub &'a [u8]);

/// One field.
#[derive(Clone, Copy, Debug)]
pub struct Field<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The content with the tag and length before it.
    pub whole: &'a [u8],
}

impl<'a> Fields<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn any(&mut self) -> Option<Field<'a>> {
        let (tag, rest) = self.0.split_first()?;
        let (length, rest) = Length::from_der_partial(rest).ok()?;
        let (content, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
        let whole = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        // Tags from 31 on take more than one byte. Certificates have none.
        (tag & 0x1f != 0x1f).then_some(Field { tag: *tag, content, whole })
    }

    pub fn field(&mut self, tag: u8) -> Option<Field<'a>> {
        self.any().filter(|field| field.tag == tag)
    }

    pub fn content(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.field(tag).map(|field| field.content)
    }

    pub fn inside(&mut self, tag: u8) -> Option<Fields<'a>> {
        self.content(tag).map(Fields)
    }

    /// The inner `None` means that the next field has another tag, or that there is none.
    pub fn optional(&mut self, tag: u8) -> Option<Option<&'a [u8]>> {
        if self.0.first() == Some(&tag) { self.content(tag).map(Some) } else { Some(None) }
    }

    /// An unsigned INTEGER, big-endian and without leading zeros.
    pub fn number(&mut self) -> Option<&'a [u8]> {
        unsigned(self.content(INTEGER)?)
    }

    /// An encoded object identifier (OID).
    pub fn identifier(&mut self) -> Option<&'a [u8]> {
        // Arcs below 2^31, minimally encoded in groups of seven bits.
        let fits = |number: &[u8]| {
            number[0] != 0x80 && (number.len() < 5 || number.len() == 5 && number[0] < 0x88)
        };
        let found = self.content(IDENTIFIER)?;
        let is_whole = found.last().is_some_and(|last| last & 0x80 == 0);
        (is_whole && found.split_inclusive(|byte| byte & 0x80 == 0).all(fits)).then_some(found)
    }

    /// The OID of an algorithm. Its parameters stay unread, but must be a valid field.
    pub fn algorithm(&mut self) -> Option<&'a [u8]> {
        self.identifier().filter(|_| self.is_empty() || { *self }.any().is_some())
    }

    /// A BIT STRING, most significant bit first.
    pub fn bits(&mut self) -> Option<&'a [u8]> {
        let (unused, bytes) = self.content(BITS)?.split_first()?;
        let last = bytes.last().copied().unwrap_or(if *unused == 0 { 0 } else { 0xff });
        (*unused < 8 && last & ((1 << unused) - 1) == 0).then_some(bytes)
    }

    /// A BIT STRING that holds a key or a signature. As in Go, unused bits shift it to the right.
    pub fn aligned_bits(&mut self) -> Option<Vec<u8>> {
        let unused = *{ *self }.content(BITS)?.first()?;
        let bytes = self.bits()?;
        let pairs = [0].iter().chain(bytes).zip(bytes);
        Some(pairs.map(|(high, low)| (u16::from_be_bytes([*high, *low]) >> unused) as u8).collect())
    }

    /// A time, in Unix seconds. It may have a zone other than UTC, and a UTCTime may omit its
    /// seconds: DER forbids both, but Go accepts them.
    pub fn time(&mut self) -> Option<i64> {
        let Field { tag, content, .. } = self.any()?;
        let zone_at = content.iter().position(|byte| !byte.is_ascii_digit())?;
        let (digits, zone) = content.split_at(zone_at);
        let pair = |pairs: &[u8], at: usize| {
            Some((pairs.get(at)? - b'0') * 10 + (pairs.get(at + 1)? - b'0'))
        };
        let (year, rest) = match (tag, digits.len()) {
            // 50 to 99 are years of the last century.
            (UTC_TIME, 10 | 12) => (
                pair(digits, 0)
                    .map(|year| i32::from(year) + if year < 50 { 2000 } else { 1900 })?,
                &digits[2..],
            ),
            (GENERALIZED_TIME, 14) => {
                (i32::from(pair(digits, 0)?) * 100 + i32::from(pair(digits, 2)?), &digits[4..])
            }
            _ => return None,
        };
        let east = match zone {
            b"Z" => UtcOffset::UTC,
            [sign @ (b'+' | b'-'), offset @ ..]
                if offset.len() == 4
                    && offset != b"0000"
                    && offset.iter().all(u8::is_ascii_digit) =>
            {
                let (hours, minutes) =
                    (pair(offset, 0)?.cast_signed(), pair(offset, 2)?.cast_signed());
                if *sign == b'-' {
                    UtcOffset::from_hms(-hours, -minutes, 0).ok()?
                } else {
                    UtcOffset::from_hms(hours, minutes, 0).ok()?
                }
            }
            _ => return None,
        };
        let date =
            Date::from_calendar_date(year, Month::try_from(pair(rest, 0)?).ok()?, pair(rest, 2)?)
                .ok()?;
        let seconds = if rest.len() == 8 { 0 } else { pair(rest, 8)? };
        Some(
            date.with_hms(pair(rest, 4)?, pair(rest, 6)?, seconds)
                .ok()?
                .assume_offset(east)
                .unix_timestamp(),
        )
    }
}

/// Reads the content of an INTEGER, which must be minimally encoded.
pub fn unsigned(content: &[u8]) -> Option<&[u8]> {
    match content {
        [] | [0x80..=0xff, ..] | [0, 0..0x80, ..] => None,
        [0, rest @ ..] => Some(rest),
        _ => Some(content),
    }
}

/// Reads the content of an INTEGER that fits into 64 bits.
pub fn small(content: &[u8]) -> Option<u64> {
    let bytes = unsigned(content).filter(|bytes| bytes.len() <= 8)?;
    Some(bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

/// Like [`small`], for a value that Go keeps in a signed integer.
pub fn count(content: &[u8]) -> Option<u64> {
    small(content).filter(|number| i64::try_from(*number).is_ok())
}

/// Reads a BOOLEAN.
pub fn boolean(content: &[u8]) -> Option<bool> {
    match content {
        [0] => Some(false),
        [0xff] => Some(true),
        _ => None,
    }
}

/// Reads a string of a distinguished name, in any of its string types.
pub fn text(field: &Field<'_>) -> Option<String> {
    let all = |allowed: fn(&u8) -> bool| {
        field
            .content
            .iter()
            .all(allowed)
            .then(|| field.content.iter().map(|byte| char::from(*byte)).collect::<String>())
    };
    match field.tag {
        0x0c => String::from_utf8(field.content.to_vec()).ok(),
        0x12 => all(|byte| byte.is_ascii_digit() || *byte == b' '),
        // `*` and `&` aren't allowed in a PrintableString, but are common.
        0x13 => all(|byte| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)),
        // TeletexString predates Unicode, and is Latin-1 in practice.
        0x14 => all(|_| true),
        0x16 => all(u8::is_ascii),
        0x1e => {
            let (pairs, rest) = field.content.as_chunks::<2>();
            let pairs = pairs.strip_suffix(&[[0, 0]]).unwrap_or(pairs);
            let character = |pair: &[u8; 2]| match u16::from_be_bytes(*pair) {
                0xfdd0..=0xfdef | 0xfffe | 0xffff => None,
                code => char::from_u32(code.into()),
            };
            rest.is_empty().then(|| pairs.iter().map(character).collect())?
        }
        _ => None,
    }
}

/// Reads an IP address.
pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes)
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}
