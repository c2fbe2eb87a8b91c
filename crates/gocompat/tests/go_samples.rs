//! Differential tests against Go. `tools/gorules` records Go's results in `tests/rules`.

use rusd_gocompat::{
    NumError, NumErrorKind, format_nanos, parse_bool, parse_duration, parse_int, parse_uint, quote,
};
use serde_json::Value;

fn check(name: &str, parse: impl Fn(&str) -> Result<Value, String>) {
    check_with(name, str::to_owned, parse);
}

/// `comparable` selects what must match in one of Go's errors.
fn check_with<E: PartialEq + std::fmt::Debug>(
    name: &str,
    comparable: fn(&str) -> E,
    parse: impl Fn(&str) -> Result<Value, E>,
) {
    let path = format!("{}/../../tests/rules/{name}.json", env!("CARGO_MANIFEST_DIR"));
    let samples: Vec<Value> =
        serde_json::from_slice(&std::fs::read(&path).expect(&path)).expect(&path);
    assert!(samples.len() > 10, "{path}");
    for sample in samples {
        let input = sample["sample"].as_str().expect("a string");
        let expected = sample["error"]
            .as_str()
            .map_or_else(|| Ok(sample["value"].clone()), |error| Err(comparable(error)));
        assert_eq!(parse(input), expected, "{input:?}");
    }
}

/// The integer samples went through Go's `flag`, which shortens the errors.
fn as_flag<T: ToString>(parsed: Result<T, NumError<T>>) -> Result<Value, String> {
    match parsed {
        Ok(number) => Ok(number.to_string().into()),
        Err(error) if error.kind == NumErrorKind::Syntax => Err("parse error".into()),
        Err(error) => Err(error.kind.to_string()),
    }
}

#[test]
fn quoting_matches_go() {
    check("quotes", |input| Ok(quote(input).into()));
}

#[test]
fn booleans_match_go() {
    check("booleans", |input| {
        parse_bool(input).map(Value::from).map_err(|error| error.to_string())
    });
}

#[test]
fn integers_match_go() {
    check("signed", |input| as_flag(parse_int(input, 0)));
    check("unsigned", |input| as_flag(parse_uint(input, 0)));
}

#[test]
fn durations_match_go() {
    let both = |nanos| format!("{nanos} {}", format_nanos(nanos)).into();
    check_with("durations", |_| (), |input| parse_duration(input).map(both).map_err(drop));
}
