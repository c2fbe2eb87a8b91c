//! Flag value validation and parsing, with the error messages of Go's `flag` package.

use super::flags::{FlagKind, GATES};
use super::urls;
use rusd_gocompat::{
    DurationError, NumErrorKind, parse_bool, parse_duration, parse_int, parse_uint, quote,
};
use std::collections::BTreeMap;
use std::time::Duration;

const SYNTAX: &str = "parse error";
const RANGE: &str = "value out of range";

/// Validates the value of a flag of this kind. The error is what Go prints after the colon.
pub fn check(kind: FlagKind, text: &str) -> Result<(), String> {
    match kind {
        FlagKind::Text | FlagKind::Word(_) | FlagKind::File | FlagKind::Dir => Ok(()),
        FlagKind::Bool => boolean(text).map(drop).ok_or_else(|| SYNTAX.into()),
        FlagKind::Uint => uint(text).map(drop).map_err(String::from),
        FlagKind::Uint32 => match uint(text) {
            Ok(number) if u32::try_from(number).is_ok() => Ok(()),
            Err(SYNTAX) => {
                Err(format!("strconv.ParseUint: parsing {}: invalid syntax", quote(text)))
            }
            _ => Err(format!("strconv.ParseUint: parsing {}: {RANGE}", quote(text))),
        },
        FlagKind::Int => int(text).map(drop).map_err(String::from),
        FlagKind::Duration => parse_duration(text).map(drop).map_err(|_| SYNTAX.into()),
        FlagKind::Urls => urls::parse_list(text).map(drop).map_err(|error| error.to_string()),
        FlagKind::Origins => {
            // `*` is valid only as the whole value, as in etcd.
            let mut origins = text.split(',').filter(|_| text != "*");
            origins
                .try_for_each(|origin| urls::parse(origin).map(drop))
                .map_err(|error| error.to_string())
        }
        FlagKind::Switch(_) if text.is_empty() => Ok(()),
        FlagKind::OneOf(words) | FlagKind::Switch(words) => {
            if words.contains(&text) {
                Ok(())
            } else {
                Err("invalid value".into())
            }
        }
        FlagKind::SomeOf(words) => match text.split(',').find(|word| !words.contains(word)) {
            Some(other) => Err(format!("invalid value {}", quote(other))),
            None => Ok(()),
        },
        FlagKind::Gates => gates(text).map(drop),
    }
}

/// Parses a boolean flag.
pub fn boolean(text: &str) -> Option<bool> {
    parse_bool(text).ok()
}

/// Parses an unsigned flag. The error is the message of Go's `flag` package.
pub fn uint(text: &str) -> Result<u64, &'static str> {
    parse_uint(text, 0).map_err(|error| flag_message(error.kind))
}

/// Parses a signed flag. The error is the message of Go's `flag` package.
pub fn int(text: &str) -> Result<i64, &'static str> {
    parse_int(text, 0).map_err(|error| flag_message(error.kind))
}

fn flag_message(kind: NumErrorKind) -> &'static str {
    match kind {
        NumErrorKind::Syntax => SYNTAX,
        NumErrorKind::Range => RANGE,
    }
}

/// Parses a duration flag. A negative duration counts as zero, as it does where etcd uses it.
pub fn duration(text: &str) -> Result<Duration, DurationError> {
    parse_duration(text).map(|nanos| Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)))
}

/// Parses feature gates (`Gate=true,Other=false`) into known and unknown ones. Unknown gates are
/// accepted so that manifests for a newer etcd start a member. A known name with a typo is
/// rejected, because the operator relies on that gate.
pub fn gates(text: &str) -> Result<(BTreeMap<&'static str, bool>, Vec<String>), String> {
    let (mut found, mut unknown) = (BTreeMap::new(), Vec::new());
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair
            .split_once('=')
            .ok_or_else(|| format!("missing bool value for {}", pair.trim()))?;
        let (name, value) = (name.trim(), value.trim());
        let on = parse_bool(value)
            .map_err(|error| format!("invalid value of {name}={value}, err: {error}"))?;
        match GATES.iter().find(|(known, _)| *known == name) {
            Some((known, _)) => drop(found.insert(*known, on)),
            None if could_be_new(name) => unknown.push(name.into()),
            None => return Err(format!("unrecognized feature gate: {name}")),
        }
    }
    Ok((found, unknown))
}

/// Whether a newer etcd could plausibly have a gate of this name.
fn could_be_new(name: &str) -> bool {
    let is_mistyped =
        |known: &str| strsim::damerau_levenshtein(&known.to_lowercase(), &name.to_lowercase()) <= 1;
    name.starts_with(|first: char| first.is_ascii_uppercase())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && !GATES.iter().any(|(known, _)| is_mistyped(known))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Flags, rules};

    #[test]
    fn numbers_are_read_as_go_does() {
        rules::check("unsigned", |text| Ok(uint(text)?.to_string().into()));
        rules::check("signed", |text| Ok(int(text)?.to_string().into()));
        rules::check("unsigned32", |text| {
            check(FlagKind::Uint32, text)
                .map(|()| uint(text).expect("it passed").to_string().into())
        });
    }

    #[test]
    fn origins_are_read_as_etcd_does() {
        rules::check_accepted("origins", |text| check(FlagKind::Origins, text).is_ok());
    }

    #[test]
    fn gates_are_read_as_etcd_does_but_for_new_ones() {
        // This gate is from etcd 3.8.
        let on = |flags: &Flags| {
            GATES
                .iter()
                .map(|(name, _)| *name)
                .filter(|name| flags.gate(name) && *name != "NonBlockingDefrag")
                .collect::<Vec<_>>()
        };
        rules::check_except(
            "gates",
            &["Unheard=true", "LeaseCheckpoint=true,Unheard=false"],
            |text| {
                let mut flags = Flags::default();
                flags.set("feature-gates", text).map(|()| on(&flags).into())
            },
        );
        let (known, unknown) = gates("LeaseCheckpoint=true,Unheard=false,NonBlockingDefrag=true")
            .expect("they may be new");
        assert_eq!((known.len(), unknown), (2, vec!["Unheard".into()]));
        for mistyped in [
            "LeaseCheckpoints",
            "leaseCheckpoint",
            "InitialCorruptChekc",
            "",
            "x",
            "Lease-Checkpoint",
        ] {
            assert_eq!(
                gates(&format!("{mistyped}=true")),
                Err(format!("unrecognized feature gate: {mistyped}"))
            );
        }
    }
}
