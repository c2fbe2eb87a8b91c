//! The Go types of etcd's configuration fields, which its error messages name.

use super::super::flags::{Flag, FlagKind, is_size};
use serde_json::Value;

/// Converts a value to a flag string; `None` if it is empty. The error is Go's name for the
/// unexpected type.
pub fn text(flag: &Flag, value: &Value) -> Result<Option<String>, String> {
    if let Some(text) = own_flag_text(flag, value) {
        return Ok(Some(text));
    }
    let wrong = || found(value).to_owned();
    let text = match (flag.kind, value) {
        (_, Value::Null) => return Ok(None),
        (FlagKind::Bool, Value::Bool(on)) => on.to_string(),
        (FlagKind::Bool, _) => return Err(wrong()),
        (
            FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int | FlagKind::Duration,
            Value::Number(number),
        ) => {
            let whole = number
                .as_i128()
                .filter(|whole| fits(flag.kind, *whole))
                .ok_or_else(|| format!("number {}", go_number(number)))?;
            let unit = if flag.kind == FlagKind::Duration { "ns" } else { "" };
            format!("{whole}{unit}")
        }
        (FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int | FlagKind::Duration, _) => {
            return Err(wrong());
        }
        (_, Value::Array(items)) if is_list(flag) => {
            let items =
                items.iter().map(|item| item.as_str().ok_or_else(|| found(item).to_owned()));
            items.collect::<Result<Vec<_>, _>>()?.join(",")
        }
        (_, Value::String(text)) if !is_list(flag) => text.clone(),
        _ => return Err(wrong()),
    };
    // An empty string is unset for lists and for fields that etcd parses in a separate step.
    let is_text =
        matches!(flag.kind, FlagKind::Text | FlagKind::Word(_) | FlagKind::File | FlagKind::Dir)
            && flag.name != "host-whitelist"
            && !is_list(flag);
    Ok(Some(text).filter(|text| is_text || !text.is_empty()))
}

/// rusd's own flags are not bound to Go's types, and take a value as the command line spells it.
fn own_flag_text(flag: &Flag, value: &Value) -> Option<String> {
    if !flag.name.starts_with("rusd-") {
        return None;
    }
    match (flag.kind, value) {
        (FlagKind::Duration, Value::String(text)) => Some(text.clone()),
        (_, Value::String(text)) if is_size(flag.name) => Some(text.clone()),
        // Numbers are nanoseconds, but none of these durations can be below a second.
        (FlagKind::Duration, Value::Number(number)) => {
            number.as_u64().filter(|secs| *secs < 1_000_000_000).map(|secs| format!("{secs}s"))
        }
        // YAML reads `on` and `off` as booleans.
        (FlagKind::OneOf(words), Value::Bool(on)) if words.contains(&"off") => {
            Some(if *on { "on" } else { "off" }.into())
        }
        (FlagKind::Switch(&[first, last]), Value::Bool(on)) => {
            Some(if *on { first } else { last }.into())
        }
        _ => None,
    }
}

/// Go writes a plus sign before a positive exponent.
fn go_number(number: &serde_json::Number) -> String {
    let text = number.to_string();
    match text.split_once('e') {
        Some((digits, exponent)) if exponent.bytes().all(|digit| digit.is_ascii_digit()) => {
            format!("{digits}e+{exponent}")
        }
        _ => text,
    }
}

fn fits(kind: FlagKind, number: i128) -> bool {
    match kind {
        FlagKind::Uint => u64::try_from(number).is_ok(),
        FlagKind::Uint32 => u32::try_from(number).is_ok(),
        _ => i64::try_from(number).is_ok(),
    }
}

/// Whether the file uses a list where the flag takes a comma-separated string.
pub fn is_list(flag: &Flag) -> bool {
    matches!(flag.name, "log-outputs" | "cipher-suites" | "discovery-endpoints")
        || flag.name.ends_with("-allowed-cn")
        || flag.name.ends_with("-allowed-hostname")
}

/// Returns Go's name for a value's JSON type.
pub fn found(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Returns the Go field path of a top-level key.
pub fn go_field(flag: &Flag) -> String {
    let is_in_config_json =
        matches!(flag.kind, FlagKind::Urls | FlagKind::Origins | FlagKind::Gates)
            || flag.name == "host-whitelist";
    let is_in_config_json = is_in_config_json && flag.name != "listen-metrics-urls";
    format!("configYAML.{}.{}", if is_in_config_json { "configJSON" } else { "Config" }, flag.name)
}

/// Returns the Go type of that field.
pub fn go_type(flag: &Flag) -> &'static str {
    match flag.kind {
        _ if is_list(flag) => "[]string",
        FlagKind::Bool => "bool",
        FlagKind::Uint if flag.name.starts_with("snapshot-") => "uint64",
        FlagKind::Uint => "uint",
        FlagKind::Uint32 => "uint32",
        FlagKind::Int if flag.name == "quota-backend-bytes" => "int64",
        FlagKind::Int => "int",
        FlagKind::Duration => "time.Duration",
        FlagKind::SomeOf(_) => "config.V2DeprecationEnum",
        FlagKind::Text
        | FlagKind::Word(_)
        | FlagKind::OneOf(_)
        | FlagKind::Switch(_)
        | FlagKind::File
        | FlagKind::Dir
        | FlagKind::Urls
        | FlagKind::Origins
        | FlagKind::Gates => "string",
    }
}
