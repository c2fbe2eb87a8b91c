//! YAML as kubectl prints it. Its layout and line folding are libyaml's; this file adds the order
//! of keys, the form of numbers, and the choice of strings that need quotes.

use chrono::{NaiveDate, NaiveTime};
use libyaml_safer::{Emitter, Encoding, Event, MappingStyle, ScalarStyle, SequenceStyle};
use rusd_gocompat::{parse_int, parse_uint};
use serde_json::{Number, Value};
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::fmt::Write as _;
use std::io;

/// kubectl escapes characters from this one on, such as emoji, and libyaml does not. They are
/// escaped beforehand, with this character in place of the backslash.
const FIRST_ESCAPED: char = '\u{10000}';
/// libyaml indents a closing quote after a Unicode line separator, and kubectl does not. This marks
/// the end of such indentation.
const UNINDENT: char = '\u{10001}';
/// YAML 1.1 reads these as null, booleans or floats.
const KEYWORDS: [&str; 39] = [
    "", "~", "null", "Null", "NULL", "true", "True", "TRUE", "false", "False", "FALSE", "y", "Y",
    "yes", "Yes", "YES", "n", "N", "no", "No", "NO", "on", "On", "ON", "off", "Off", "OFF", ".nan",
    ".NaN", ".NAN", ".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF", "-.inf", "-.Inf", "-.INF",
];
/// Bounds the cost of comparing two keys.
const MAX_SORTED_DIGITS: usize = 64;

/// Prints a tree as `kubectl get -o yaml` does.
pub fn yaml(value: &Value) -> String {
    limited(value, usize::MAX).expect("only the limit makes it fail")
}

/// Like [`yaml`], but gives up at `max_bytes`: indentation can multiply the size of a deep tree.
pub fn limited(value: &Value, max_bytes: usize) -> Option<String> {
    let mut output = Output { bytes: Vec::new(), max_bytes };
    let mut emitter = Emitter::new();
    emitter.set_output(&mut output);
    emitter.set_unicode(true);
    emitter.emit(Event::stream_start(Encoding::Utf8)).ok()?;
    emitter.emit(Event::document_start(None, &[], true)).ok()?;
    node(&mut emitter, value)?;
    // This flushes. Ending the stream too could add a line `...`.
    emitter.emit(Event::document_end(true)).ok()?;
    drop(emitter);
    let text = String::from_utf8_lossy(&output.bytes).replace(FIRST_ESCAPED, "\\");
    drop(output);
    Some(text.split(UNINDENT).map(|part| part.trim_end_matches(' ')).collect())
}

struct Output {
    bytes: Vec<u8>,
    max_bytes: usize,
}

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = self.max_bytes - self.bytes.len();
        self.bytes.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn node(emitter: &mut Emitter<'_>, value: &Value) -> Option<()> {
    let last = match value {
        Value::Null | Value::Bool(_) => scalar(&value.to_string(), ScalarStyle::Plain),
        Value::Number(value) => scalar(&number(value), ScalarStyle::Plain),
        Value::String(text) => string(text),
        Value::Array(items) => {
            emitter.emit(Event::sequence_start(None, None, true, SequenceStyle::Block)).ok()?;
            for item in items {
                node(emitter, item)?;
            }
            Event::sequence_end()
        }
        Value::Object(fields) => {
            emitter.emit(Event::mapping_start(None, None, true, MappingStyle::Block)).ok()?;
            // The order has cycles (1a < 2 < 10 < 1a), on which `sort` may panic.
            let names: BinaryHeap<_> = fields.keys().map(|name| NaturalOrder(name)).collect();
            for NaturalOrder(name) in names.into_sorted_vec() {
                emitter.emit(string(name)).ok()?;
                node(emitter, &fields[name])?;
            }
            Event::mapping_end()
        }
    };
    emitter.emit(last).ok()
}

fn scalar(text: &str, style: ScalarStyle) -> Event {
    Event::scalar(None, None, text, true, true, style)
}

/// Whole numbers print as integers if 64 bits hold them, and all others as Go's `%g`.
fn number(number: &Number) -> String {
    let Some(float) = number.as_f64().filter(|_| number.is_f64()) else {
        return number.to_string();
    };
    let decimal = float.to_string();
    if let Ok(whole) = decimal.parse::<i64>() {
        return whole.to_string();
    }
    if decimal.parse::<u64>().is_ok() || (1e-4..1e6).contains(&float.abs()) {
        return decimal;
    }
    let scientific = format!("{float:e}");
    let (digits, exponent) = scientific.split_once('e').expect("the format has an exponent");
    format!("{digits}e{:+03}", exponent.parse::<i32>().expect("an exponent is an integer"))
}

fn string(text: &str) -> Event {
    if !text.is_ascii() && text.contains(|char| char >= FIRST_ESCAPED) {
        let mut escaped = String::new();
        for char in text.chars() {
            escaped.push(char.min(FIRST_ESCAPED));
            if char >= FIRST_ESCAPED {
                let _ = write!(escaped, "U{:08X}", u32::from(char));
            }
        }
        scalar(&escaped, ScalarStyle::DoubleQuoted)
    } else if text.contains('\n') {
        scalar(text, ScalarStyle::Literal)
    } else if text.ends_with(['\u{2028}', '\u{2029}']) {
        scalar(&format!("{text}{UNINDENT}"), ScalarStyle::SingleQuoted)
    } else if KEYWORDS.contains(&text) || is_number(text) || is_timestamp(text) {
        scalar(text, ScalarStyle::DoubleQuoted)
    } else {
        scalar(text, ScalarStyle::Plain)
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_number(text: &str) -> bool {
    let has_digit = |char: Option<char>| char.is_some_and(|char| char.is_ascii_digit());
    let may_be = match text.as_bytes() {
        [b'0'..=b'9' | b'+' | b'-', ..] => true,
        // Here an underscore must be between digits; otherwise it may be anywhere.
        [b'.', ..] => text.match_indices('_').all(|(at, _)| {
            has_digit(text[..at].chars().next_back()) && has_digit(text[at + 1..].chars().next())
        }),
        _ => false,
    };
    if !may_be {
        return false;
    }
    let bare = text.replace('_', "");
    bare.parse().is_ok_and(f64::is_finite)
        || parse_int(&bare, 0).is_ok()
        || parse_uint(&bare, 0).is_ok()
        || bare.strip_prefix("0b").is_some_and(|signed| parse_int(signed, 2).is_ok())
        || is_sexagesimal(text.strip_prefix(['+', '-']).unwrap_or(text))
}

/// Such as `8080:22` or `1:30:05.5`.
fn is_sexagesimal(text: &str) -> bool {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let Some((first, rest)) = whole.split_once(':') else { return false };
    first.starts_with(|char: char| char.is_ascii_digit())
        && first.split('_').chain(fraction.split('_')).all(is_digits)
        && rest.split(':').all(|part| two_digits(part).is_some_and(|part| part < 60))
}

/// Parses one or two digits.
fn two_digits(text: &str) -> Option<u32> {
    text.parse().ok().filter(|_| text.len() <= 2 && is_digits(text))
}

/// A date, alone or with a time. A time has a zone after `T`, and none after a space.
fn is_timestamp(text: &str) -> bool {
    let date = |text: &str| {
        let (year, rest) = text.split_once('-').filter(|(it, _)| it.len() == 4 && is_digits(it))?;
        let (month, day) = rest.split_once('-')?;
        NaiveDate::from_ymd_opt(year.parse().ok()?, two_digits(month)?, two_digits(day)?)
    };
    let time = |text: &str| {
        let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, "0"));
        let mut parts = whole.splitn(3, ':').map(two_digits);
        NaiveTime::from_hms_opt(parts.next()??, parts.next()??, parts.next()??)
            .filter(|_| !fraction.is_empty() && is_digits(fraction))
    };
    let with_offset = |text: &str| {
        let (local, offset) = text.split_once(['+', '-']).filter(|(_, it)| it.len() == 5)?;
        let (hours, minutes) = offset.split_once(':')?;
        if two_digits(hours)? <= 24 && two_digits(minutes)? <= 60 { time(local) } else { None }
    };
    let (day, rest) = text.split_at(text.find(['T', 't', ' ']).unwrap_or(text.len()));
    date(day).is_some()
        && match rest.strip_prefix(['T', 't']) {
            Some(zoned) => zoned.strip_suffix('Z').and_then(time).or(with_offset(zoned)).is_some(),
            None => rest.is_empty() || time(rest.trim_start_matches(' ')).is_some(),
        }
}

/// Orders keys at their first difference: punctuation, then numbers by value, then letters.
#[derive(PartialEq, Eq)]
struct NaturalOrder<'a>(&'a str);

impl Ord for NaturalOrder<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let same = self.0.bytes().zip(other.0.bytes()).take_while(|(one, two)| one == two).count();
        let same = self.0.floor_char_boundary(same);
        // Zeros are significant if the shared part ends within a number.
        let is_within =
            self.0[..same].trim_end_matches('0').ends_with(|char: char| char.is_ascii_digit());
        let rank = |rest: &str| {
            let first = rest.chars().next()?;
            let digits =
                rest.bytes().take(MAX_SORTED_DIGITS).take_while(u8::is_ascii_digit).count();
            let number = &rest[..digits];
            let number = if is_within { number } else { number.trim_start_matches('0') };
            Some((first.is_alphabetic(), number.len(), number.to_owned(), digits, first))
        };
        rank(&self.0[same..]).cmp(&rank(&other.0[same..]))
    }
}

impl PartialOrd for NaturalOrder<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
