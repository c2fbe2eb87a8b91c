//! Log rotation settings: parses `--log-rotation-config-json` as etcd does, with the error messages
//! of Go's JSON decoder.

use rusd_gocompat::quote;
use serde_json::error::Category;
use serde_json::{Map, Value};

/// When a log file is rotated, and how old files are retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// A file is rotated before it exceeds this size.
    pub bytes_max: u64,
    /// Old files are deleted after this many days; 0 keeps them.
    pub days_max: u32,
    /// Number of old files to keep; 0 keeps all.
    pub files_max: usize,
    /// Whether old files are named by local time rather than UTC.
    pub local_time: bool,
    /// Whether old files are compressed.
    pub compress: bool,
}

const MIB: u64 = 1 << 20;
/// etcd's default for `maxsize`.
const DEFAULT_MAX_MIB: u64 = 100;

/// Why a rotation configuration is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum RotationError {
    #[error("improperly formatted log rotation config: {0}")]
    Syntax(String),
    #[error(
        "invalid log rotation config: json: cannot unmarshal {found} into Go value of type \
         embed.logRotationConfig"
    )]
    NoObject { found: &'static str },
    #[error(
        "invalid log rotation config: json: cannot unmarshal {found} into Go struct field \
         logRotationConfig.Logger.{key} of type {kind}"
    )]
    Kind { found: String, key: &'static str, kind: &'static str },
}

impl Rotation {
    /// Parses the flag. As in Go, keys are case-insensitive and unknown ones are ignored.
    pub fn read(text: &str) -> Result<Self, RotationError> {
        let read: Value = serde_json::from_str(text)
            .map_err(|error| RotationError::Syntax(to_go_error(&error, text)))?;
        let object = match read {
            Value::Null => Map::new(),
            Value::Object(object) => object,
            other => return Err(RotationError::NoObject { found: super::file::found(&other) }),
        };
        let megabytes = number(&object, "maxsize")?;
        Ok(Self {
            bytes_max: if megabytes == 0 { DEFAULT_MAX_MIB } else { megabytes }.saturating_mul(MIB),
            days_max: u32::try_from(number(&object, "maxage")?).unwrap_or(u32::MAX),
            files_max: usize::try_from(number(&object, "maxbackups")?).unwrap_or(usize::MAX),
            local_time: boolean(&object, "localtime")?,
            compress: boolean(&object, "compress")?,
        })
    }
}

fn find<'a>(object: &'a Map<String, Value>, key: &str) -> &'a Value {
    let same = |(name, _): &(&String, &Value)| name.eq_ignore_ascii_case(key);
    object
        .get(key)
        .or_else(|| object.iter().find(same).map(|(_, value)| value))
        .unwrap_or(&Value::Null)
}

/// A negative number counts as unset. etcd would write no log at all.
fn number(object: &Map<String, Value>, key: &'static str) -> Result<u64, RotationError> {
    let wrong = |found: String| Err(RotationError::Kind { found, key, kind: "int" });
    match find(object, key) {
        Value::Null => Ok(0),
        Value::Number(number) => match number.as_i64() {
            Some(number) => Ok(u64::try_from(number).unwrap_or(0)),
            None => wrong(format!("number {number}")),
        },
        other => wrong(super::file::found(other).into()),
    }
}

fn boolean(object: &Map<String, Value>, key: &'static str) -> Result<bool, RotationError> {
    match find(object, key) {
        Value::Null => Ok(false),
        Value::Bool(on) => Ok(*on),
        other => {
            Err(RotationError::Kind { found: super::file::found(other).into(), key, kind: "bool" })
        }
    }
}

/// Translates a syntax error into Go's message, which names the invalid character and its context.
fn to_go_error(error: &serde_json::Error, text: &str) -> String {
    if error.classify() == Category::Eof {
        return "unexpected end of JSON input".into();
    }
    let message = error.to_string();
    let place = [
        ("trailing characters", "after top-level value"),
        ("expected `,` or `}`", "after object key:value pair"),
        ("expected `,` or `]`", "after array element"),
        ("expected `:`", "after object key"),
        ("key must be a string", "looking for beginning of object key string"),
        ("trailing comma", "looking for beginning of object key string"),
        ("control character", "in string literal"),
    ];
    let place = place
        .iter()
        .find(|(ours, _)| message.starts_with(ours))
        .map_or("looking for beginning of value", |(_, gos)| gos);
    let line = text.split('\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    // The column is 0 right after a newline.
    let character = error
        .column()
        .checked_sub(1)
        .and_then(|at| line.as_bytes().get(at))
        .map_or('\n', |byte| char::from(*byte));
    let character = match character {
        '"' => "'\"'".into(),
        '\'' => r"'\''".into(),
        other => quote(&other.to_string()).replace('"', "'"),
    };
    format!("invalid character {character} {place}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_is_read_as_by_etcd() {
        let plain = Rotation {
            bytes_max: 100 << 20,
            days_max: 0,
            files_max: 0,
            local_time: false,
            compress: false,
        };
        for text in [
            "{}",
            "null",
            r#"{"maxsize": 0, "other": [1]}"#,
            crate::flags::find("log-rotation-config-json").expect("it").default,
        ] {
            assert_eq!(Rotation::read(text), Ok(plain), "{text}");
        }
        let text = r#"{"MaxSize": 1, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true, "filename": "x"}"#;
        let all = Rotation {
            bytes_max: 1 << 20,
            days_max: 2,
            files_max: 3,
            local_time: true,
            compress: true,
        };
        assert_eq!(Rotation::read(text), Ok(all));
    }

    /// All messages were recorded from etcd 3.7.1.
    #[test]
    fn errors_have_gos_messages() {
        let error_message = |text: &str| Rotation::read(text).expect_err(text).to_string();
        for (text, rest) in [
            (r#"{"maxsize": true"#, "unexpected end of JSON input"),
            ("", "unexpected end of JSON input"),
            ("x", "invalid character 'x' looking for beginning of value"),
            ("{a", "invalid character 'a' looking for beginning of object key string"),
            ("{'a':1}", "invalid character '\\'' looking for beginning of object key string"),
            (r#"{"a" 1}"#, "invalid character '1' after object key"),
            (r#"{"a":1,}"#, "invalid character '}' looking for beginning of object key string"),
            (r#"{"a":1} x"#, "invalid character 'x' after top-level value"),
            (r#"{"a":1 "b"}"#, "invalid character '\"' after object key:value pair"),
            ("{\"a\":\"x\ny\"}", "invalid character '\\n' in string literal"),
        ] {
            assert_eq!(
                error_message(text),
                format!("improperly formatted log rotation config: {rest}"),
                "{text}"
            );
        }
        for (text, rest) in [
            ("[]", "array into Go value of type embed.logRotationConfig"),
            (
                r#"{"maxsize": true}"#,
                "bool into Go struct field logRotationConfig.Logger.maxsize of type int",
            ),
            (
                r#"{"maxage": 1.5}"#,
                "number 1.5 into Go struct field logRotationConfig.Logger.maxage of type int",
            ),
            (
                r#"{"compress": 1}"#,
                "number into Go struct field logRotationConfig.Logger.compress of type bool",
            ),
        ] {
            assert_eq!(
                error_message(text),
                format!("invalid log rotation config: json: cannot unmarshal {rest}"),
                "{text}"
            );
        }
    }
}
