//! etcdctl's diagnostic log: JSON lines on stderr.

use crate::print::stderr_line;
use serde_json::Value;
use std::fmt::Write as _;

/// The logger name. The names match etcdctl's, so that log searches keep working.
pub type Logger = Option<&'static str>;

/// The client of most commands.
pub const CLIENT: Logger = Some("etcd-client");
/// The client of commands that query a single member.
pub const ENDPOINT_CLIENT: Logger = Some("client");
/// Logs nothing, for commands that report failures themselves.
pub const SILENT: Logger = Some("");

pub fn info(logger: Logger, message: &str, fields: &[(&str, Value)]) {
    write("info", logger, message, fields);
}

pub fn warn(logger: Logger, message: &str, fields: &[(&str, Value)]) {
    write("warn", logger, message, fields);
}

pub fn fatal(logger: Logger, message: &str, fields: &[(&str, Value)]) {
    write("fatal", logger, message, fields);
}

fn write(level: &str, logger: Logger, message: &str, fields: &[(&str, Value)]) {
    if logger == SILENT {
        return;
    }
    let now = chrono::Local::now();
    let zone = if now.offset().local_minus_utc() == 0 {
        "Z".to_owned()
    } else {
        now.format("%z").to_string()
    };
    let mut line =
        format!("{{\"level\":\"{level}\",\"ts\":\"{}{zone}\"", now.format("%Y-%m-%dT%H:%M:%S%.6f"));
    let named = logger
        .map(|name| ("logger", Value::from(name)))
        .into_iter()
        .chain([("msg", Value::from(message))]);
    for (name, value) in named.chain(fields.iter().map(|(name, value)| (*name, value.clone()))) {
        let _ = write!(line, ",\"{name}\":{value}");
    }
    stderr_line(format_args!("{line}}}"));
}
