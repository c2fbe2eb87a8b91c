//! YAML parser compatible with sigs.k8s.io/yaml, which etcd uses for its configuration file: YAML
//! 1.1 rules, and only the first document.
//!
//! | in the file | value |
//! |---|---|
//! | `yes`, `on`, `y` | true |
//! | `010`, `0x10`, `1_000`, `1e9` | 8, 16, 1000, 1000000000 |
//! | `2001-01-01`, `1:30` | strings |
//! | a duplicate key | the last one wins, including keys merged by `<<` |
//!
//! As in Go, a port of libyaml parses the syntax, so the errors match too.

use super::value;
use base64::Engine;
use libyaml_safer::{Encoding, Error, ErrorKind, EventData, Parser};
use serde_json::{Map, Number, Value};
use std::collections::{HashMap, HashSet};

/// Maximum nesting depth of lists and maps.
const MAX_DEPTH: usize = 500;
/// Maximum number of values in a document, with aliases expanded.
const MAX_VALUES: usize = 400_000;
/// Prefix of the tags of YAML's built-in types.
const CORE_TAG_PREFIX: &str = "tag:yaml.org,2002:";

/// Reads the first document. An empty one is null. The keys that a map repeats go to `repeated`.
pub fn read_noting(bytes: &[u8], repeated: &mut Vec<String>) -> Result<Value, String> {
    let text = decode(bytes).ok_or("yaml: invalid UTF-8 or UTF-16")?;
    let mut parser = Parser::new();
    parser.set_input(text.strip_prefix('\u{feff}').unwrap_or(&text).as_bytes());
    // Otherwise the parser mistakes the first byte of some characters for a byte order mark.
    parser.set_encoding(Encoding::Utf8);
    let mut reader =
        Reader { parser, anchors: HashMap::new(), values: 0, deferred_error: None, repeated };
    // Skip the stream start and, if present, the document start.
    reader.next()?;
    if reader.next()? == EventData::StreamEnd {
        return Ok(Value::Null);
    }
    let event = reader.next()?;
    let value = reader.value(event, 0)?;
    reader.next()?;
    reader.deferred_error.map_or(Ok(value), Err)
}

/// Decodes a file as UTF-8, or as UTF-16 if it starts with that byte order mark.
fn decode(bytes: &[u8]) -> Option<String> {
    let units = |read: fn([u8; 2]) -> u16| {
        let units: Vec<u16> =
            bytes[2..].chunks(2).map(|unit| read([unit[0], *unit.get(1).unwrap_or(&0)])).collect();
        String::from_utf16(&units).ok()
    };
    match bytes {
        [0xff, 0xfe, ..] => units(u16::from_le_bytes),
        [0xfe, 0xff, ..] => units(u16::from_be_bytes),
        _ => std::str::from_utf8(bytes).ok().map(str::to_owned),
    }
}

struct Reader<'a> {
    parser: Parser<&'a [u8]>,
    /// Anchored values, each with its expanded size. `None` while the value is still being parsed.
    anchors: HashMap<String, Option<(Value, usize)>>,
    values: usize,
    /// The first non-syntax error. Go reports those only after parsing the whole document.
    deferred_error: Option<String>,
    repeated: &'a mut Vec<String>,
}

impl Reader<'_> {
    fn next(&mut self) -> Result<EventData, String> {
        Ok(self.parser.parse().map_err(|error| to_go_error(&error))?.data)
    }

    fn defer_error(&mut self, deferred_error: String) -> Value {
        self.deferred_error.get_or_insert(deferred_error);
        Value::Null
    }

    /// Reads the value that begins with an event.
    fn value(&mut self, event: EventData, depth: usize) -> Result<Value, String> {
        self.values += 1;
        if self.values > MAX_VALUES {
            return Err("yaml: document contains excessive aliasing".into());
        }
        if depth > MAX_DEPTH {
            return Err(format!("yaml: exceeded max depth of {MAX_DEPTH}"));
        }
        let before = self.values;
        let (anchor, value) = match event {
            EventData::Alias { anchor } => return self.alias(&anchor),
            EventData::Scalar { anchor, tag, value, plain_implicit, .. } => {
                let resolved = resolve(tag.as_deref(), &value, plain_implicit);
                (anchor, resolved.unwrap_or_else(|deferred_error| self.defer_error(deferred_error)))
            }
            EventData::SequenceStart { anchor, .. } => {
                self.begin(anchor.as_deref());
                let mut items = Vec::new();
                loop {
                    match self.next()? {
                        EventData::SequenceEnd => break,
                        item => items.push(self.value(item, depth + 1)?),
                    }
                }
                (anchor, Value::Array(items))
            }
            EventData::MappingStart { anchor, .. } => {
                self.begin(anchor.as_deref());
                (anchor, Value::Object(self.entries(depth)?))
            }
            other => return Err(format!("yaml: unexpected {other:?}")),
        };
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, Some((value.clone(), self.values - before + 1)));
        }
        Ok(value)
    }

    fn begin(&mut self, anchor: Option<&str>) {
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor.into(), None);
        }
    }

    fn alias(&mut self, anchor: &str) -> Result<Value, String> {
        match self.anchors.get(anchor) {
            None => Err(format!("yaml: unknown anchor '{anchor}' referenced")),
            Some(None) => {
                Ok(self.defer_error(format!("yaml: anchor '{anchor}' value contains itself")))
            }
            Some(Some((_, values))) if self.values + values > MAX_VALUES => {
                Err("yaml: document contains excessive aliasing".into())
            }
            Some(Some((value, values))) => {
                self.values += values;
                Ok(value.clone())
            }
        }
    }

    fn entries(&mut self, depth: usize) -> Result<Map<String, Value>, String> {
        let mut map = Map::new();
        // Overriding a merged key is no repetition.
        let mut written = HashSet::new();
        loop {
            let key = match self.next()? {
                EventData::MappingEnd => return Ok(map),
                key => key,
            };
            let merges = matches!(&key, EventData::Scalar { tag, value, plain_implicit, .. }
                if value == "<<" && (*plain_implicit || tag.as_deref().is_some_and(|tag| tag.strip_prefix(CORE_TAG_PREFIX) == Some("merge"))));
            let key = if merges { Value::Null } else { self.value(key, depth + 1)? };
            let event = self.next()?;
            let is_alias = matches!(event, EventData::Alias { .. });
            let value = self.value(event, depth + 1)?;
            match key {
                _ if merges => self.merge(&mut map, value, is_alias),
                Value::String(key) => {
                    self.repeated.extend(written.replace(key.clone()));
                    map.insert(key, value);
                }
                Value::Number(key) => drop(map.insert(key.to_string(), value)),
                Value::Bool(key) => drop(map.insert(key.to_string(), value)),
                Value::Null => drop(
                    self.defer_error(format!("unsupported map key of type: null, value: {value}")),
                ),
                other => drop(self.defer_error(format!("yaml: invalid map key: {other}"))),
            }
        }
    }

    /// Applies a `<<` merge of one map or several. Of several, the first wins.
    fn merge(&mut self, map: &mut Map<String, Value>, value: Value, is_alias: bool) {
        let all = match value {
            Value::Object(one) => vec![Value::Object(one)],
            Value::Array(several) if !is_alias => several,
            _ => vec![Value::Null],
        };
        for one in all.into_iter().rev() {
            match one {
                Value::Object(one) => map.extend(one),
                _ => drop(self.defer_error(
                    "yaml: map merge requires map or sequence of maps as the value".into(),
                )),
            }
        }
    }
}

/// Formats an error as Go does. Lines are numbered from 1, but line 1 is omitted.
fn to_go_error(error: &Error) -> String {
    let line = |mark: Option<libyaml_safer::Mark>| mark.map_or(0, |mark| mark.line);
    let line = match (line(error.problem_mark()), line(error.context_mark())) {
        (0, context) => context,
        (problem, _) if error.kind() == ErrorKind::Scanner => problem + 1,
        (problem, _) => problem,
    };
    let place = if line == 0 { String::new() } else { format!("line {line}: ") };
    format!("yaml: {place}{}", error.problem())
}

/// Resolves a scalar to its value. `is_plain` means that it has neither quotes nor a tag.
fn resolve(tag: Option<&str>, text: &str, is_plain: bool) -> Result<Value, String> {
    let tag = match tag.map(|tag| tag.strip_prefix(CORE_TAG_PREFIX)) {
        None if is_plain => {
            return plain(text)
                .1
                .ok_or_else(|| format!("json: unsupported value: {}", non_finite_name(text)));
        }
        Some(Some(tag @ ("bool" | "int" | "float" | "null" | "timestamp"))) => tag,
        Some(Some("binary")) => {
            let bytes = base64::engine::general_purpose::STANDARD.decode(text);
            let bytes = bytes.map_err(|_| "yaml: !!binary value contains invalid base64 data")?;
            return Ok(String::from_utf8_lossy(&bytes).into());
        }
        _ => return Ok(text.into()),
    };
    match plain(text) {
        (kind, Some(value)) if kind == tag || (kind, tag) == ("int", "float") => Ok(value),
        (_, value) if tag == "timestamp" && value == Some(text.into()) && is_date(text) => {
            Ok(text.into())
        }
        (kind, _) => Err(format!("yaml: cannot decode !!{kind} `{text}` as a !!{tag}")),
    }
}

fn is_date(text: &str) -> bool {
    text.split('-')
        .next()
        .is_some_and(|year| year.len() == 4 && year.bytes().all(|digit| digit.is_ascii_digit()))
        && text.len() > 5
}

/// Go's spelling of a non-finite number, which JSON can't represent.
fn non_finite_name(text: &str) -> &'static str {
    match text.as_bytes() {
        [b'-', ..] => "-Inf",
        _ if text.to_lowercase().ends_with("nan") => "NaN",
        _ => "+Inf",
    }
}

/// Returns the type of a plain scalar, and its value if JSON can represent it.
fn plain(text: &str) -> (&'static str, Option<Value>) {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return ("bool", Some(true.into()));
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return ("bool", Some(false.into()));
        }
        "" | "~" | "null" | "Null" | "NULL" => return ("null", Some(Value::Null)),
        ".nan" | ".NaN" | ".NAN" | ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF"
        | "-.inf" | "-.Inf" | "-.INF" => {
            return ("float", None);
        }
        _ => {}
    }
    let bare = text.replace('_', "");
    let number = match text.as_bytes() {
        [b'0'..=b'9' | b'+' | b'-', ..] => {
            let whole = value::int(&bare)
                .map(Number::from)
                .or_else(|_| value::uint(&bare).map(Number::from));
            whole
                .map(|number| ("int", number))
                .ok()
                .or_else(|| float(&bare).map(|number| ("float", number)))
        }
        [b'.', ..] => float(&bare).map(|number| ("float", number)),
        _ => None,
    };
    number.map_or_else(|| ("str", Some(text.into())), |(kind, number)| (kind, Some(number.into())))
}

/// Parses a number with a decimal point or an exponent. A whole number becomes a JSON integer.
fn float(text: &str) -> Option<Number> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    let number = text.parse::<f64>().ok().filter(|number| is_number && number.is_finite())?;
    let whole = Some(number).filter(|number| {
        number.fract() == 0.0
            && number.abs() < 9e18
            && !(*number == 0.0 && number.is_sign_negative())
    });
    whole.map_or_else(|| Number::from_f64(number), |whole| Some((whole as i64).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<Value, String> {
        read_noting(bytes, &mut Vec::new())
    }
    use crate::rules;

    #[test]
    fn documents_are_read_as_etcd_does() {
        // Go's port of libyaml is older and supports neither this version nor an escaped slash. The
        // third sample has an interior byte order mark, which Go treats as part of an unknown key.
        let others = [
            "%YAML 1.2\n---\na: 1\n",
            r#"a: "\x41\u00fc\U0001F600\n\t\0\e\_\N\L\P\\\/""#,
            "a: 1\n\u{feff}b: 2\n",
        ];
        rules::check_except("yaml", &others, |text| read(text.as_bytes()));
    }

    /// As PowerShell writes files.
    #[test]
    fn a_file_may_be_utf_16() {
        let units: Vec<u16> = "\u{feff}name: ü\r\n".encode_utf16().collect();
        for bytes in [
            units.iter().flat_map(|unit| unit.to_le_bytes()).collect::<Vec<u8>>(),
            units.iter().flat_map(|unit| unit.to_be_bytes()).collect(),
        ] {
            assert_eq!(read(&bytes), Ok(serde_json::json!({"name": "ü"})));
        }
        for bytes in [&[0xff, 0xfe, 0, 0xd8][..], b"a: \xff", b"\xef\xbb", b"\xfe"] {
            assert!(read(bytes).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn a_small_file_never_becomes_a_large_value() {
        let lists: String = (1..30)
            .map(|level| {
                format!(
                    "a{level}: &a{level} [{}]\n",
                    vec![format!("*a{}", level - 1); 9].join(", ")
                )
            })
            .collect();
        assert_eq!(
            read(format!("a0: &a0 x\n{lists}").as_bytes()),
            Err("yaml: document contains excessive aliasing".into())
        );
        assert!(read("[".repeat(100_000).as_bytes()).is_err());
        assert!(read("- ".repeat(100_000).as_bytes()).is_err());
    }
}
