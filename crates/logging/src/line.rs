//! A log record, and its JSON and console formats.
//!
//! etcd's tools and many collectors read `level`, `ts`, `caller`, `msg`. An event field `fatal`
//! sets the level `fatal`, which tracing lacks.

use super::member_names;
use chrono::{DateTime, Local};
use rusd_gocompat::{escape_json, escape_unprintable};
use serde_json::{Map, Value};
use std::fmt::{self, Write as _};
use tracing::Event;
use tracing::field::{Field, Visit};

/// One log record.
#[derive(Clone, Debug)]
pub struct Line {
    pub level: &'static str,
    pub time: DateTime<Local>,
    /// The source location.
    pub caller: String,
    pub message: String,
    pub fields: Map<String, Value>,
}

impl Line {
    /// Creates a record with the current time.
    pub fn new(level: &'static str, caller: &str, message: &str) -> Self {
        Self {
            level,
            time: Local::now(),
            caller: caller.into(),
            message: message.into(),
            fields: Map::new(),
        }
    }

    /// Converts a tracing event.
    pub fn of(event: &Event<'_>) -> Self {
        let mut line = Self::new(level_name(*event.metadata().level()), "", "");
        event.record(&mut line);
        if line.caller.is_empty() {
            let file = event.metadata().file().unwrap_or("unknown");
            line.caller = caller(file, event.metadata().line().unwrap_or(0));
        }
        line
    }

    /// Whether the process exits after it.
    pub fn is_fatal(&self) -> bool {
        self.level == "fatal"
    }

    /// Formats it as JSON. Built by hand, because the four keys must come first and in etcd's
    /// order.
    pub fn to_json(&self) -> String {
        let string = |text: &str| Value::from(text).to_string();
        let (level, time, caller, message) =
            (self.level, timestamp(&self.time), string(&self.caller), string(&self.message));
        let mut line =
            format!(r#"{{"level":"{level}","ts":"{time}","caller":{caller},"msg":{message}"#);
        for (name, value) in &self.fields {
            // Writing to a String can't fail.
            let _ = write!(line, ",{}:{value}", string(name));
            // Collectors rely on the id field, so the name goes into a separate one.
            let name_field = format!("{}-name", name.strip_suffix("-id").unwrap_or(name));
            if let Some(known) =
                member_names::names_of(value).filter(|_| !self.fields.contains_key(&name_field))
            {
                let _ = write!(line, ",{}:{}", string(&name_field), string(&known));
            }
        }
        line.push('}');
        escape_json(line)
    }

    /// Formats it for the console. `member_name` distinguishes members that share a terminal.
    pub fn to_console(&self, member_name: Option<&str>) -> String {
        let message = member_names::annotate_ids(&self.message);
        let message = message.as_ref().unwrap_or(&self.message).replace('\n', " ");
        let member_name = member_name
            .map(|name| format!("[{}] ", member_names::quote_name(name)))
            .unwrap_or_default();
        let mut line = format!(
            "{} {:<5} {member_name}{message}",
            self.time.format("%H:%M:%S%.3f"),
            self.level.to_uppercase()
        );
        for (name, value) in &self.fields {
            // Other fields may hold user data.
            let error = value
                .as_str()
                .filter(|_| name == "error")
                .and_then(member_names::annotate_ids)
                .map(Value::from);
            let _ = write!(line, "  {name}={}", console_value(error.as_ref().unwrap_or(value)));
        }
        let _ = write!(line, "  ({})", self.caller);
        escape_unprintable(&line)
    }

    fn put(&mut self, field: &Field, value: Value) {
        let name = field.name();
        match (name, value) {
            ("message", Value::String(text)) => self.message = text,
            ("fatal", Value::Bool(is_fatal)) => {
                self.level = if is_fatal { "fatal" } else { self.level }
            }
            // Events of the `log` crate carry their source location as fields.
            ("log.file", Value::String(file)) => self.caller = file,
            (_, _) if name.starts_with("log.") => {}
            // A field must not shadow one of the four keys. Raw identifiers lose their `r#`, and
            // underscores become dashes, as in etcd.
            ("level" | "ts" | "caller" | "msg", value) => {
                drop(self.fields.insert(format!("{name}_"), value))
            }
            (_, value) => {
                drop(self.fields.insert(name.trim_start_matches("r#").replace('_', "-"), value))
            }
        }
    }
}

/// Formats a field value for the console: strings are unquoted unless that is ambiguous.
fn console_value(value: &Value) -> String {
    if member_names::names_of(value).is_some() {
        let ids = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        return member_names::annotate_ids(&ids).unwrap_or(ids);
    }
    match value {
        Value::String(text)
            if !text.is_empty()
                && !text.contains(|character: char| {
                    character.is_whitespace() || character.is_control()
                }) =>
        {
            text.clone()
        }
        other => other.to_string(),
    }
}

/// Formats a time as `2006-01-02T15:04:05.000000Z0700`: Z for UTC, else the offset without a colon.
fn timestamp<T: chrono::TimeZone<Offset: fmt::Display>>(now: &DateTime<T>) -> String {
    use chrono::Offset;
    match now.offset().fix().local_minus_utc() {
        0 => now.format("%Y-%m-%dT%H:%M:%S%.6fZ").to_string(),
        _ => now.format("%Y-%m-%dT%H:%M:%S%.6f%z").to_string(),
    }
}

fn level_name(level: tracing::Level) -> &'static str {
    match level {
        tracing::Level::ERROR => "error",
        tracing::Level::WARN => "warn",
        tracing::Level::INFO => "info",
        _ => "debug",
    }
}

/// Formats a source location with one directory, as in etcd's `embed/etcd.go:65`. A crate's `src`
/// does not count.
fn caller(file: &str, line: u32) -> String {
    let file = file.replace("/src/", "/");
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
    let name = match &file[start..] {
        // Log filters know these files by their released names.
        "logging/lib.rs" => "src/logging.rs",
        "logging/spans.rs" => "src/spans.rs",
        "profiler/mod.rs" => "profiles/sampler.rs",
        "server/status.rs" => "grpc/status.rs",
        name => name,
    };
    format!("{name}:{line}")
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field, Value::String(format!("{value:?}")));
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value.into());
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value.into());
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value.into());
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value.into());
    }
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value.into());
    }
    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.put(field, Value::String(value.to_string()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::TimeZone;

    #[test]
    fn callers_keep_their_released_names() {
        for (file, expected) in [
            ("src/boot/mod.rs", "boot/mod.rs:7"),
            ("network/src/lib.rs", "network/lib.rs:7"),
            ("crates/config/src/security.rs", "config/security.rs:7"),
            ("crates/frontend/src/grpc/kv.rs", "grpc/kv.rs:7"),
            ("crates/server/src/access/jwt.rs", "access/jwt.rs:7"),
            ("crates/server/src/status.rs", "grpc/status.rs:7"),
            ("crates/logging/src/spans.rs", "src/spans.rs:7"),
        ] {
            assert_eq!(caller(file, 7), expected);
        }
    }

    #[test]
    fn timestamps_are_etcds() {
        let utc = chrono::Utc.timestamp_opt(1_700_000_000, 123_456_000).single().expect("a time");
        assert_eq!(timestamp(&utc), "2023-11-14T22:13:20.123456Z");
        let zone = chrono::FixedOffset::east_opt(-5 * 3600 - 1800).expect("a zone");
        assert_eq!(timestamp(&utc.with_timezone(&zone)), "2023-11-14T16:43:20.123456-0530");
    }

    #[test]
    fn member_names_appear_in_both_formats() {
        let (b, unknown) = (0xb000_0000_1234_5678_u64, "c000000012345678");
        member_names::register_members([(b, "b".to_owned())]);
        let mut line = Line::new("warn", "src/x.rs:1", &format!("{b:x} can't be reached"));
        let fields = [
            ("peer", format!("{b:x}")),
            ("remote-peer-id", format!("{b:x}")),
            ("leader", unknown.into()),
            ("error", "a b".into()),
        ];
        line.fields =
            fields.map(|(name, text)| (name.to_owned(), Value::String(text))).into_iter().collect();
        let json: Map<String, Value> = serde_json::from_str(&line.to_json()).expect("JSON");
        assert_eq!(json["msg"], format!("{b:x} can't be reached"), "the JSON message is unchanged");
        assert_eq!((&json["peer"], &json["peer-name"]), (&format!("{b:x}").into(), &"b".into()));
        assert_eq!((&json["remote-peer-name"], json.get("leader-name")), (&"b".into(), None));
        let text = line.to_console(Some("a"));
        let expected = format!(
            "WARN  [a] b ({b:x}) can't be reached  error=\"a b\"  leader={unknown}  peer=b \
             ({b:x})  remote-peer-id=b ({b:x})  (src/x.rs:1)"
        );
        assert!(text.ends_with(&expected), "{text}");
        assert!(line.to_console(None).contains("WARN  b ("), "no prefix without a member name");
    }
}
