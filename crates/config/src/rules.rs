//! Differential tests of the parsers against Go. `tools/gorules` records Go's result for each
//! sample in `tests/rules`.

use serde_json::Value;

/// Go's result for one sample.
#[derive(serde::Deserialize)]
struct GoResult {
    sample: String,
    #[serde(default)]
    value: Value,
    #[serde(default)]
    error: String,
}

fn results(format: &str) -> Vec<GoResult> {
    let path = format!("{}/../../tests/rules/{format}.json", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Checks that a parser returns what Go returns, including errors.
pub fn check(format: &str, read: impl Fn(&str) -> Result<Value, String>) {
    check_except(format, &[], read);
}

/// The same, except for samples that are deliberately parsed differently.
pub fn check_except(
    format: &str,
    exceptions: &[&str],
    read: impl Fn(&str) -> Result<Value, String>,
) {
    let mut wrong = Vec::new();
    for result in
        results(format).into_iter().filter(|result| !exceptions.contains(&result.sample.as_str()))
    {
        let expected = if result.error.is_empty() { Ok(result.value) } else { Err(result.error) };
        let found = read(&result.sample);
        if found.as_ref().map_err(|error| comparable_prefix(error))
            != expected.as_ref().map_err(|error| comparable_prefix(error))
        {
            wrong.push(format!("{:?}\n  we: {found:?}\n  Go: {expected:?}", result.sample));
        }
    }
    assert!(wrong.is_empty(), "{} of {format}:\n{}", wrong.len(), wrong.join("\n"));
}

/// Cuts off the end of errors that depends on Go's types, and the reason why a URL is malformed.
fn comparable_prefix(error: &str) -> &str {
    ["parse \"", "invalid map key", "unsupported map key"]
        .iter()
        .find_map(|part| Some(&error[..error.find(part)? + part.len()]))
        .unwrap_or(error)
}

/// Checks that a parser accepts exactly the samples that Go accepts.
pub fn check_accepted(format: &str, accepts: impl Fn(&str) -> bool) {
    let differs = |result: &GoResult| accepts(&result.sample) != result.error.is_empty();
    let wrong: Vec<String> =
        results(format).into_iter().filter(differs).map(|result| result.sample).collect();
    assert!(wrong.is_empty(), "{format}: {wrong:?}");
}
