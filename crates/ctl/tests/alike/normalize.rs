//! Normalizes the nondeterministic parts of command output.

use super::side::Side;
use std::fmt;
use std::process::Output;

/// Log fields that do not depend on time or host.
const STABLE_LOG_FIELDS: [&str; 9] = [
    "level",
    "logger",
    "msg",
    "method",
    "error",
    "environment-variable",
    "path",
    "size",
    "etcd-version",
];
/// A number with at least this many digits is an ID.
const ID_DIGITS: usize = 14;

/// A command's normalized output and exit status.
#[derive(PartialEq, Eq)]
pub struct Normalized {
    status: String,
    stdout: String,
    stderr: String,
}

impl fmt::Display for Normalized {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.status, self.stdout)?;
        if self.stderr.is_empty() { Ok(()) } else { write!(f, "stderr:\n{}", self.stderr) }
    }
}

impl Normalized {
    pub fn new(line: &str, side: &Side, output: &Output) -> Self {
        let (stdout, stderr) = (text(line, side, &output.stdout), text(line, side, &output.stderr));
        Self { status: output.status.to_string(), stdout, stderr }
    }
}

fn text(line: &str, side: &Side, bytes: &[u8]) -> String {
    let text =
        std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned);
    let directory = side.directory.path().display().to_string();
    let text = text.replace(&directory, "DIR").replace(&side.endpoint, "ENDPOINT");
    let is_help = text.contains("Usage:") || text.starts_with("The following options");
    let text = if is_help { without_descriptions(&text) } else { text };
    // Upstream hides passwords with `stty`, which complains without a terminal.
    let mut lines: Vec<String> = text
        .lines()
        .filter(|line| !line.starts_with("stty: "))
        .map(|line| mask_variable_parts(&normalize_log_line(line), &side.ids))
        .collect();
    // Members respond in any order.
    if line.contains("health") {
        lines.sort();
    }
    lines.join("\n")
}

/// Keeps the structure of a help text (usage, names, types, defaults) and drops descriptions and
/// examples.
pub fn without_descriptions(text: &str) -> String {
    let (before, usage) = text.split_once("Usage:").unwrap_or(("", text));
    let is_error = |line: &&str| line.starts_with("Error:") || line.starts_with("Unknown");
    let mut kept: Vec<String> = before.lines().filter(is_error).map(str::to_owned).collect();
    let mut is_example = false;
    for line in usage.lines() {
        is_example = line == "Examples:" || (is_example && !line.is_empty());
        let row = line.trim_start();
        // `get --decode` and its options are rusd's own.
        if row.contains("--decode") {
            continue;
        }
        if row.starts_with('-') {
            // A flag and its type, then padding and the description, perhaps with a default.
            let default = row.rfind("(default ").map_or("", |at| &row[at..]);
            kept.push(format!("{} {default}", row.split("   ").next().unwrap_or_default()));
        } else if line.starts_with("  ")
            && !row.starts_with("etcd")
            && row.starts_with(|first: char| first.is_ascii_lowercase())
        {
            kept.push(row.split(' ').next().unwrap_or_default().to_owned());
        } else if !is_example {
            kept.push(line.to_owned());
        }
    }
    kept.join("\n")
}

fn normalize_log_line(line: &str) -> String {
    let Ok(serde_json::Value::Object(fields)) = serde_json::from_str(line) else {
        return line.to_owned();
    };
    if !fields.contains_key("level") {
        return line.to_owned();
    }
    let kept = STABLE_LOG_FIELDS
        .iter()
        .filter_map(|name| fields.get(*name).map(|value| format!("{name}={value}")));
    kept.collect::<Vec<_>>().join(" ")
}

/// Replaces IDs, durations and remaining TTLs with placeholders.
fn mask_variable_parts(line: &str, ids: &[String]) -> String {
    let mut masked = String::new();
    let mut rest = line;
    while let Some(start) = rest.find(|char: char| char.is_ascii_hexdigit()) {
        let is_inside =
            rest[..start].chars().next_back().is_some_and(|before| before.is_ascii_alphanumeric());
        masked.push_str(&rest[..start]);
        rest = &rest[start..];
        let end = rest.find(|char: char| !char.is_ascii_hexdigit()).unwrap_or(rest.len());
        let digits = &rest[..end];
        let number =
            rest.find(|char: char| !char.is_ascii_digit() && char != '.').unwrap_or(rest.len());
        let unit = ["ms", "µs", "s"].into_iter().find(|unit| rest[number..].starts_with(unit));
        let has_fraction = rest[..number].contains('.');
        match unit {
            _ if is_inside => masked.push_str(digits),
            Some(unit) if number > 0 && (unit != "s" || has_fraction) => {
                masked.push_str("TIME");
                rest = &rest[number + unit.len()..];
                continue;
            }
            _ if digits.len() >= ID_DIGITS && !ids.iter().any(|id| id == digits) => {
                masked.push_str("ID")
            }
            // A lock key ends in a lease ID without leading zeros.
            _ if digits.len() >= ID_DIGITS / 2 && masked.ends_with('/') => masked.push_str("ID"),
            _ if digits.len() == 3 && digits.starts_with("99") || digits == "1000" => {
                masked.push_str("TTL")
            }
            _ => masked.push_str(digits),
        }
        rest = &rest[end..];
    }
    masked + rest
}
