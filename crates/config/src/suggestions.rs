//! "Did you mean" suggestions for invalid values and unknown names: `8GB`, `1day`, `0.0.0.0:2379`,
//! `ETCD_DATADIR`.
//!
//! A suggestion is appended to the error message: `write 8589934592`. A suggested value always
//! passes the check that rejected the original. If the intent is unclear, the suggestion describes
//! the expected format instead.

use super::flags::{self, FlagKind, GATES, LegacyFlag};
use super::urls::{self, has_port};
use super::value;
use rusd_gocompat::format_nanos;
use std::net::Ipv6Addr;

/// Minimum Jaro-Winkler similarity for a suggestion. `listen-client-urls` is suggested for
/// `listen-client-url`, but `log` isn't for `h`.
const MIN_SIMILARITY: f64 = 0.9;
/// A unique prefix of this length also matches: `quota` can only be `quota-backend-bytes`.
const MIN_PREFIX_LEN: usize = 4;

/// Returns the known name closest to an unknown one.
pub fn nearest<T: AsRef<str>>(unknown: &str, known: impl IntoIterator<Item = T>) -> Option<String> {
    let (mut similar, mut by_prefix) = (Vec::new(), Vec::new());
    for name in known {
        let name = name.as_ref();
        let similarity = strsim::jaro_winkler(unknown, name);
        if similarity >= MIN_SIMILARITY {
            similar.push((similarity, name.to_owned()));
        } else if unknown.len() >= MIN_PREFIX_LEN && name.starts_with(unknown) {
            by_prefix.push(name.to_owned());
        }
    }
    let best =
        similar.into_iter().max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, name)| name);
    best.or_else(|| by_prefix.pop().filter(|_| by_prefix.is_empty()))
}

/// Suggests a replacement for an invalid flag value.
pub fn value(flag: &str, kind: FlagKind, text: &str) -> String {
    let flag = match flags::find_legacy(flag) {
        Some(LegacyFlag::Renamed(new_name)) => new_name,
        _ => flag,
    };
    if flags::is_size(flag) {
        return format!("{flag} takes a size such as 512MiB or 2GB, or a number of bytes");
    }
    let suggestion = match kind {
        FlagKind::Bool => lenient_bool(text).map(|on| on.to_string()),
        FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int => {
            Unit::of(flag).number(text).map(|number| number.to_string())
        }
        // Seconds would be a harmful guess.
        FlagKind::Duration if flag.starts_with("rusd-") && unquote(text).parse::<f64>().is_ok() => {
            return "it takes a time with its unit, such as 30m, 12h or 7d".into();
        }
        FlagKind::Duration => duration(text),
        FlagKind::Urls | FlagKind::Origins => addresses(flag, text),
        FlagKind::Gates => gates(text),
        FlagKind::OneOf(words)
        | FlagKind::Switch(words)
        | FlagKind::Word(words)
        | FlagKind::SomeOf(words) => {
            return word(text, words);
        }
        FlagKind::Text | FlagKind::File | FlagKind::Dir => None,
    };
    match suggestion
        .filter(|suggestion| suggestion != text && value::check(kind, suggestion).is_ok())
    {
        Some(suggestion) => format!("write {suggestion}"),
        None => expected_format(flag, kind).into(),
    }
}

/// Suggests the closest of the allowed values, or lists them all.
pub fn word(text: &str, words: &[&str]) -> String {
    let lowercase =
        nearest(&unquote(text).to_lowercase(), words.iter().map(|word| word.to_lowercase()));
    match lowercase.and_then(|lowercase| words.iter().find(|word| word.to_lowercase() == lowercase))
    {
        Some(word) => format!("write {word}"),
        None => format!("write {}", or_list(words)),
    }
}

/// Suggests a replacement for an invalid duration.
pub fn period(text: &str) -> String {
    value("", FlagKind::Duration, text)
}

fn or_list(words: &[&str]) -> String {
    match words {
        [before @ .., last] if !before.is_empty() => format!("{} or {last}", before.join(", ")),
        _ => words.concat(),
    }
}

/// Describes the format that a flag expects.
fn expected_format(flag: &str, kind: FlagKind) -> &'static str {
    match kind {
        FlagKind::Bool => "write true or false",
        FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int => match Unit::of(flag) {
            Unit::Bytes => "it takes a number of bytes, such as 8589934592 for 8 GiB",
            Unit::Megabytes => "it takes a number of megabytes, such as 100",
            Unit::Millis => "it takes a number of milliseconds, such as 100",
            Unit::Secs => "it takes a number of seconds, such as 300",
            Unit::Years => "it takes a number of years, such as 1",
            Unit::Count => "it takes a whole number, such as 10",
        },
        FlagKind::Duration => "it takes a time with its unit, such as 500ms, 30s, 10m or 24h",
        FlagKind::Gates => "it takes names with true or false, such as InitialCorruptCheck=true",
        FlagKind::Text
        | FlagKind::File
        | FlagKind::Dir
        | FlagKind::OneOf(_)
        | FlagKind::Switch(_)
        | FlagKind::Word(_)
        | FlagKind::SomeOf(_) => "write another value",
        FlagKind::Urls | FlagKind::Origins => {
            "it takes URLs with an address and a port, such as http://10.0.0.1:2379"
        }
    }
}

/// The unit of a numeric flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Bytes,
    Megabytes,
    Millis,
    Secs,
    Years,
    Count,
}

const MILLI: f64 = 1e6;
const SECOND: f64 = 1e9;
const DAY: f64 = 86_400.0 * SECOND;
/// 2^53, above which an `f64` can't represent every integer.
const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;

impl Unit {
    fn of(flag: &str) -> Self {
        match flag {
            "quota-backend-bytes" | "max-request-bytes" => Self::Bytes,
            "bootstrap-defrag-threshold-megabytes" => Self::Megabytes,
            "heartbeat-interval" | "election-timeout" => Self::Millis,
            "auth-token-ttl" => Self::Secs,
            "self-signed-cert-validity" => Self::Years,
            _ => Self::Count,
        }
    }

    /// Converts a quantity with a unit suffix to an integer in this unit.
    fn number(self, text: &str) -> Option<i64> {
        let (number, unit) = amount(unquote(text))?;
        let (has_unit, rest) = (!unit.is_empty(), unit.trim());
        let factor = match self {
            _ if !has_unit => 1.0,
            Self::Bytes => bytes(rest)?,
            Self::Megabytes => bytes(rest)? / f64::from(1 << 20),
            Self::Millis => nanos(rest)? / MILLI,
            Self::Secs => nanos(rest)? / SECOND,
            Self::Years => nanos(rest)? / (365.0 * DAY),
            Self::Count => match rest {
                "k" => 1e3,
                "m" => 1e6,
                _ => return None,
            },
        };
        let whole = number * factor;
        (whole.fract() == 0.0 && whole.abs() < MAX_EXACT_INTEGER).then_some(whole as i64)
    }
}

/// Strips the quotes and whitespace that shells and unit files leave around a value.
fn unquote(text: &str) -> &str {
    text.trim_matches(|character: char| {
        character.is_whitespace() || matches!(character, '"' | '\'' | '`')
    })
}

/// Splits `1.5 GB` into a number and a lowercase suffix. Commas and underscores between digits are
/// dropped.
fn amount(text: &str) -> Option<(f64, String)> {
    let end = text
        .find(|character: char| {
            !character.is_ascii_digit() && !matches!(character, '.' | ',' | '_' | '-' | '+')
        })
        .unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    let number: f64 = digits.replace([',', '_'], "").parse().ok()?;
    // Read `1e9` as scientific notation, not as exabytes.
    let scientific = text
        .parse::<f64>()
        .ok()
        .filter(|number| number.is_finite() && rest.starts_with(['e', 'E']));
    Some(
        scientific
            .map_or_else(|| (number, rest.trim().to_lowercase()), |number| (number, String::new())),
    )
}

/// Returns the bytes in a size unit. GB is read as 2^30, the unit that quotas are counted in.
fn bytes(unit: &str) -> Option<f64> {
    let power = match unit
        .trim_end_matches("bytes")
        .trim_end_matches("byte")
        .trim_end_matches('b')
        .trim_end_matches('i')
        .trim()
    {
        "" => 0,
        "k" | "kilo" => 1,
        "m" | "mega" => 2,
        "g" | "giga" => 3,
        "t" | "tera" => 4,
        _ => return None,
    };
    Some(1024_f64.powi(power))
}

/// Returns the nanoseconds in a time unit.
fn nanos(unit: &str) -> Option<f64> {
    Some(match unit.trim() {
        "ns" => 1.0,
        "us" | "µs" | "μs" => 1e3,
        "ms" | "msec" | "msecs" | "milli" | "millis" | "millisecond" | "milliseconds" => MILLI,
        "s" | "sec" | "secs" | "second" | "seconds" => SECOND,
        "m" | "min" | "mins" | "minute" | "minutes" => 60.0 * SECOND,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3600.0 * SECOND,
        "d" | "day" | "days" => DAY,
        "w" | "week" | "weeks" => 7.0 * DAY,
        "y" | "year" | "years" => 365.0 * DAY,
        _ => return None,
    })
}

/// Converts a duration to Go's syntax: `1 day 2h` is `26h`. A bare number means seconds.
fn duration(text: &str) -> Option<String> {
    let (mut rest, mut sum) = (unquote(text).to_lowercase(), 0.0);
    while !rest.is_empty() {
        let (number, tail) = amount(&rest)?;
        let end = tail
            .find(|character: char| character.is_ascii_digit() || character.is_whitespace())
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        if unit.is_empty() && !tail.is_empty() {
            return None;
        }
        sum += number * if unit.is_empty() { SECOND } else { nanos(unit)? };
        rest = tail.trim().to_owned();
    }
    let written = (sum > 0.0 && sum < i64::MAX as f64).then(|| format_nanos(sum as i64))?;
    // Go writes 24h0m0s.
    let short = written.strip_suffix("m0s").map_or(written.clone(), |short| format!("{short}m"));
    Some(short.strip_suffix("h0m").map_or(short.clone(), |short| format!("{short}h")))
}

fn lenient_bool(text: &str) -> Option<bool> {
    match unquote(text).to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "enable" | "enabled" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "disable" | "disabled" | "0" => Some(false),
        _ => None,
    }
}

/// Repairs URLs written as `host:port`, with a path, or with another scheme.
fn addresses(flag: &str, text: &str) -> Option<String> {
    let parts = unquote(text).split([',', ';', ' ']).filter(|part| !part.is_empty());
    let all = parts.map(|part| address(flag, part)).collect::<Option<Vec<_>>>()?.join(",");
    let read = urls::parse_list(&all).ok().filter(|read| !read.is_empty())?;
    // Listen URLs need an IP address, so a suggested host name would be rejected next.
    (!is_listen_flag(flag) || urls::check_bind(&read).is_ok()).then_some(all)
}

fn is_listen_flag(flag: &str) -> bool {
    flag.starts_with("listen")
}

/// Builds a URL from a host with an optional port.
pub fn address(flag: &str, text: &str) -> Option<String> {
    if urls::parse(text).is_ok() {
        return Some(text.into());
    }
    let (scheme, rest) = split_scheme(text);
    let port = match (flag, scheme) {
        ("cors", "https") => 443,
        ("cors", _) => 80,
        ("listen-metrics-urls", _) => 2381,
        _ if flag.contains("peer") || flag == "initial-cluster" => 2380,
        _ => 2379,
    };
    let host = rest.trim_start_matches('/').split(['/', '?', '#']).next().unwrap_or_default();
    let host = match host {
        "" => return None,
        _ if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{port}"),
        _ if is_listen_flag(flag) && host.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("0.0.0.0:{host}")
        }
        _ if is_listen_flag(flag) && host.starts_with(':') => format!("0.0.0.0{host}"),
        _ if has_port(host) => host.into(),
        _ => format!("{host}:{port}"),
    };
    let url = format!("{scheme}://{host}");
    urls::parse(&url).ok().filter(urls::has_host).map(|_| url)
}

/// Splits off a possibly malformed scheme: `http:/`, `tcp://` or none.
fn split_scheme(text: &str) -> (&'static str, &str) {
    if let Some((scheme, rest)) = text.split_once("://") {
        return (if scheme.eq_ignore_ascii_case("https") { "https" } else { "http" }, rest);
    }
    let after = |scheme: &str| {
        let (begin, rest) = text.split_at_checked(scheme.len())?;
        let rest = Some(rest).filter(|rest| {
            begin.eq_ignore_ascii_case(scheme) && rest.starts_with([':', '/']) && rest.contains('/')
        })?;
        Some(rest.trim_start_matches([':', '/']))
    };
    ["https", "http"]
        .into_iter()
        .find_map(|scheme| Some((scheme, after(scheme)?)))
        .unwrap_or(("http", text))
}

/// Corrects the names of feature gates and gives each a value.
fn gates(text: &str) -> Option<String> {
    let known = || GATES.iter().map(|(name, _)| *name);
    let gate = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, "true"));
        let found =
            known().find(|known| known.eq_ignore_ascii_case(name.trim())).map(str::to_owned);
        Some(format!(
            "{}={}",
            found.or_else(|| nearest(name.trim(), known()))?,
            lenient_bool(value)?
        ))
    };
    let gates: Option<Vec<_>> =
        unquote(text).split(',').filter(|pair| !pair.is_empty()).map(gate).collect();
    gates.filter(|gates| !gates.is_empty()).map(|gates| gates.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flag_values;

    fn advice(flag: &str, text: &str) -> String {
        value(flag, flags::kind(flag).expect("a flag"), text)
    }

    #[test]
    fn other_notations_are_translated() {
        for (flag, text, suggestion) in [
            ("quota-backend-bytes", "8GB", "8589934592"),
            ("quota-backend-bytes", "\"8 GiB\"", "8589934592"),
            ("quota-backend-bytes", "512Mi", "536870912"),
            ("quota-backend-bytes", "1.5g", "1610612736"),
            ("quota-backend-bytes", "8,589,934,592", "8589934592"),
            ("quota-backend-bytes", "1e9", "1000000000"),
            ("max-request-bytes", "2M", "2097152"),
            ("bootstrap-defrag-threshold-megabytes", "1GB", "1024"),
            ("experimental-bootstrap-defrag-threshold-megabytes", "100MB", "100"),
            ("heartbeat-interval", "1s", "1000"),
            ("heartbeat-interval", "100ms", "100"),
            ("auth-token-ttl", "5m", "300"),
            ("self-signed-cert-validity", "2 years", "2"),
            ("snapshot-count", "10k", "10000"),
            ("snapshot-count", "+5", "5"),
            ("corrupt-check-time", "1day", "24h"),
            ("corrupt-check-time", "1 day 2 hours", "26h"),
            ("corrupt-check-time", "90 min", "1h30m"),
            ("corrupt-check-time", "1w", "168h"),
            ("corrupt-check-time", "1 year", "8760h"),
            ("grpc-keepalive-min-time", "5", "5s"),
            ("pre-vote", "yes", "true"),
            ("pre-vote", "Off", "false"),
            ("listen-client-urls", "0.0.0.0:2379", "http://0.0.0.0:2379"),
            (
                "listen-client-urls",
                "127.0.0.1:1;10.0.0.1:2",
                "http://127.0.0.1:1,http://10.0.0.1:2",
            ),
            ("listen-client-urls", ":2379", "http://0.0.0.0:2379"),
            ("listen-client-urls", "2379", "http://0.0.0.0:2379"),
            ("listen-peer-urls", "https://127.0.0.1:1/", "https://127.0.0.1:1"),
            ("listen-peer-urls", "tcp://127.0.0.1:1", "http://127.0.0.1:1"),
            ("listen-peer-urls", "http:/127.0.0.1:1", "http://127.0.0.1:1"),
            ("listen-peer-urls", "127.0.0.1", "http://127.0.0.1:2380"),
            ("listen-peer-urls", "::1", "http://[::1]:2380"),
            ("advertise-client-urls", "etcd-0.etcd:2379", "http://etcd-0.etcd:2379"),
            ("advertise-client-urls", "httpd:2379", "http://httpd:2379"),
            ("listen-metrics-urls", "http://127.0.0.1", "http://127.0.0.1:2381"),
            ("cors", "https://example.com", "https://example.com:443"),
            ("initial-cluster-state", "exsting", "existing"),
            ("feature-gates", "LeaseCheckpoin=true", "LeaseCheckpoint=true"),
            ("feature-gates", "initialcorruptcheck", "InitialCorruptCheck=true"),
        ] {
            assert_eq!(advice(flag, text), format!("write {suggestion}"), "--{flag}={text}");
            assert_eq!(
                flag_values::check(flag, suggestion),
                Ok(()),
                "--{flag}={suggestion}: the suggestion is itself invalid"
            );
            assert!(flag_values::check(flag, text).is_err(), "--{flag}={text} needs no advice");
        }
    }

    #[test]
    fn unrecognized_values_get_the_expected_format() {
        for (flag, text, output) in [
            ("initial-cluster-state", "foo", "write new or existing"),
            ("log-level", "loud", "write debug, info, warn, error, panic or fatal"),
            ("heartbeat-interval", "soon", "it takes a number of milliseconds, such as 100"),
            ("quota-backend-bytes", "", "it takes a number of bytes, such as 8589934592 for 8 GiB"),
            (
                "quota-backend-bytes",
                "1.3.5",
                "it takes a number of bytes, such as 8589934592 for 8 GiB",
            ),
            (
                "corrupt-check-time",
                "-",
                "it takes a time with its unit, such as 500ms, 30s, 10m or 24h",
            ),
            ("pre-vote", "maybe", "write true or false"),
            // A host name can't be bound and would be rejected next.
            (
                "listen-client-urls",
                "myhost:2379",
                "it takes URLs with an address and a port, such as http://10.0.0.1:2379",
            ),
            (
                "advertise-client-urls",
                ":2379",
                "it takes URLs with an address and a port, such as http://10.0.0.1:2379",
            ),
        ] {
            assert_eq!(advice(flag, text), output, "--{flag}={text}");
        }
    }

    #[test]
    fn a_name_is_matched_by_similarity_or_prefix() {
        let flags = || flags::all().map(|flag| flag.name);
        for (unknown, known) in [
            ("listen-client-url", Some("listen-client-urls")),
            ("datadir", Some("data-dir")),
            ("data_dir", Some("data-dir")),
            ("quota", Some("quota-backend-bytes")),
            ("listen", None),
            ("nope", None),
            ("h", None),
        ] {
            assert_eq!(nearest(unknown, flags()).as_deref(), known, "{unknown}");
        }
    }

    proptest::proptest! {
        #[test]
        fn suggestions_are_valid_for_any_input(text in "\\PC{0,12}") {
            for flag in flags::all() {
                let output = advice(flag.name, &text);
                if let (Some(suggestion), false) = (output.strip_prefix("write "), matches!(flag.kind, FlagKind::Bool | FlagKind::OneOf(_) | FlagKind::Switch(_) | FlagKind::Word(_) | FlagKind::SomeOf(_))) {
                    proptest::prop_assert_eq!(flag_values::check(flag.name, suggestion), Ok(()), "--{}={}", flag.name, text);
                }
            }
        }
    }
}
