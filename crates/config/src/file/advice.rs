//! Suggestions for unknown keys and wrongly typed values in a configuration file.

use super::super::flags::{self, Flag, FlagKind};
use super::super::{suggestions, value};
use super::types::is_list;
use super::{NOT_IN_FILES, block_of};
use serde_json::Value;

/// Suggests the intended key for an unknown one. Keys in a block omit their flag's prefix.
pub fn suggest_key(name: &str, in_block: bool) -> Option<String> {
    const BLOCKS: [&str; 4] = [
        "client-transport-security",
        "peer-transport-security",
        "socket-options",
        "discovery-config",
    ];
    let prefix = name.split_once('-').filter(|_| in_block).map_or("", |(prefix, _)| prefix);
    let flags = flags::all().map(|flag| flag.name).filter(|name| match in_block {
        true => name.starts_with(prefix),
        false => !NOT_IN_FILES.contains(name) && block_of(name).is_none(),
    });
    let known = suggestions::nearest(name, flags.chain(BLOCKS.into_iter().filter(|_| !in_block)))?;
    Some(format!(
        "did you mean {}?",
        known.strip_prefix(prefix).unwrap_or(&known).trim_start_matches('-')
    ))
}

/// Suggests how to write a value that has the wrong type.
pub fn suggest_value(flag: &Flag, value: &Value) -> Option<String> {
    let advice = |text: &str| {
        let advice = suggestions::value(flag.name, flag.kind, text);
        if value::check(flag.kind, text).is_ok() { format!("write {text}") } else { advice }
    };
    match (flag.kind, value) {
        (FlagKind::Duration, Value::String(text)) => {
            let suggestion = advice(text);
            let nanos = suggestion
                .strip_prefix("write ")
                .and_then(|text| rusd_gocompat::parse_duration(text).ok());
            Some(nanos.map_or(suggestion, |nanos| {
                format!("durations in a file are in nanoseconds: write {nanos}")
            }))
        }
        (FlagKind::Duration, Value::Number(_)) => {
            Some("durations in a file are whole nanoseconds".into())
        }
        (
            FlagKind::Bool | FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int,
            Value::String(text),
        ) => Some(format!("{}, without quotation marks", advice(text))),
        (FlagKind::Bool, Value::Number(number)) => Some(advice(&number.to_string())),
        (_, Value::String(text)) if is_list(flag) => Some(format!("write [{text}]")),
        (_, Value::Array(items)) if flag.kind != FlagKind::Bool && !is_number(flag.kind) => {
            let texts: Option<Vec<_>> = items.iter().map(Value::as_str).collect();
            Some(format!("write one comma-separated string: \"{}\"", texts?.join(",")))
        }
        (_, Value::Number(_) | Value::Bool(_)) if !is_list(flag) && !is_number(flag.kind) => {
            Some(format!("write \"{value}\" in quotation marks"))
        }
        _ => None,
    }
}

fn is_number(kind: FlagKind) -> bool {
    matches!(kind, FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int | FlagKind::Duration)
}

#[cfg(test)]
mod tests {
    use crate::file::{FileError, parse};
    use crate::{Flags, ParseError};

    fn read(text: &str) -> Result<Flags, FileError> {
        parse(text.as_bytes())
    }

    #[test]
    fn mistakes_get_a_suggestion() {
        for (text, meant) in [
            ("quota-backend-bytes: 8GB", "write 8589934592, without quotation marks"),
            ("heartbeat-interval: '100'", "write 100, without quotation marks"),
            ("corrupt-check-time: 5s", "durations in a file are in nanoseconds: write 5000000000"),
            (
                "corrupt-check-time: 1day",
                "durations in a file are in nanoseconds: write 86400000000000",
            ),
            ("pre-vote: 'yes'", "write true, without quotation marks"),
            ("log-outputs: stderr", "write [stderr]"),
            (
                "listen-client-urls: [http://a:1, http://b:1]",
                "write one comma-separated string: \"http://a:1,http://b:1\"",
            ),
            ("name: 5", "write \"5\" in quotation marks"),
            ("listen-client-urls: 0.0.0.0:2379", "write http://0.0.0.0:2379"),
            ("initial-cluster-state: exist", "write existing"),
        ] {
            let error = read(text).expect_err(text);
            let (ParseError::Config(refusal) | ParseError::Bare(refusal)) = ParseError::from(error)
            else {
                panic!("{text}")
            };
            assert_eq!(refusal.advice.as_deref(), Some(meant), "{text}");
        }
        let flags = read(
            "quota_backend_bytes: 5\nlisten-client-url: x\nclient-transport-securty: {}\n\
             nonsense: 1\nsocket-options: {reuse-prt: true}\nclient-transport-security: \
             {trusted-ca: x}\n",
        )
        .expect("it is ignored");
        for (subject, advice) in [
            ("quota_backend_bytes", Some("did you mean quota-backend-bytes?")),
            ("listen-client-url", Some("did you mean listen-client-urls?")),
            ("client-transport-securty", Some("did you mean client-transport-security?")),
            ("nonsense", None),
            ("socket-reuse-prt", Some("did you mean reuse-port?")),
            ("trusted-ca", Some("did you mean trusted-ca-file?")),
        ] {
            let notice = flags
                .notices
                .iter()
                .find(|notice| notice.subject == subject)
                .unwrap_or_else(|| panic!("{subject}"));
            assert_eq!(notice.advice.as_deref(), advice, "{subject}");
        }
    }
}
