//! Finds the end of the first JSON value in input that arrives in chunks.
//!
//! `serde_json` judges the syntax, but cannot resume, and running it on every chunk would take
//! quadratic time. So it runs when the brackets balance, and whenever the input has doubled, which
//! rejects malformed input whose brackets never do.

use serde::de::IgnoredAny;

/// Maximum nesting of objects and arrays that etcd accepts.
const DEPTH_MAX: usize = 10_000;

/// Scans one value.
#[derive(Debug, Default)]
pub struct JsonScanner {
    /// The next byte to look at. It is past the end if the input ends in a backslash.
    position: usize,
    open_brackets: usize,
    in_string: bool,
    /// The length of the input when its syntax was last checked.
    checked_bytes: usize,
}

/// Why the input is not JSON.
#[derive(Debug, thiserror::Error)]
pub enum SyntaxError {
    #[error("unexpected EOF")]
    Truncated,
    #[error("invalid JSON: more than {DEPTH_MAX} levels of nesting")]
    TooDeep,
    #[error("invalid JSON: {0}")]
    Malformed(serde_json::Error),
}

impl JsonScanner {
    /// Takes all input so far, and returns the end of its first value once that is known. An object
    /// or array is reported as soon as it is complete. If the input ends first, [`first_value_end`]
    /// decides.
    ///
    /// # Errors
    /// The input is not valid JSON.
    pub fn read(&mut self, input: &[u8]) -> Result<Option<usize>, SyntaxError> {
        if self.reaches_last_bracket(input)? {
            return first_value_end(input);
        }
        if input.len() / 2 < self.checked_bytes {
            return Ok(None);
        }
        self.checked_bytes = input.len();
        // `serde_json` takes an unfinished number, such as `1e`, for a malformed one.
        let unfinished = input.iter().rev().take_while(|byte| b"+-.eE".contains(byte)).count();
        let settled = &input[..input.len() - unfinished];
        match first_value_end(settled) {
            Err(SyntaxError::Truncated) => Ok(None),
            // A number at the very end may go on.
            found => Ok(found?.filter(|end| *end < settled.len())),
        }
    }

    fn reaches_last_bracket(&mut self, input: &[u8]) -> Result<bool, SyntaxError> {
        while let Some(byte) = input.get(self.position) {
            self.position += 1;
            match byte {
                b'"' => self.in_string = !self.in_string,
                b'\\' => self.position += 1,
                _ if self.in_string => {
                    let rest = input[self.position..].iter();
                    self.position += rest.take_while(|byte| !matches!(byte, b'"' | b'\\')).count();
                }
                b'{' | b'[' if self.open_brackets == DEPTH_MAX => return Err(SyntaxError::TooDeep),
                b'{' | b'[' => self.open_brackets += 1,
                b'}' | b']' if self.open_brackets <= 1 => return Ok(true),
                b'}' | b']' => self.open_brackets -= 1,
                _ => {}
            }
        }
        Ok(false)
    }
}

/// Returns the end of the first value in complete input; `None` if there is only whitespace.
///
/// # Errors
/// The input does not begin with a JSON value.
pub fn first_value_end(input: &[u8]) -> Result<Option<usize>, SyntaxError> {
    // `serde_json` skips an ignored value without recursion.
    let mut values = serde_json::Deserializer::from_slice(input).into_iter::<IgnoredAny>();
    match values.next().transpose() {
        Ok(value) => Ok(value.map(|_| values.byte_offset())),
        Err(error) if error.is_eof() => Err(SyntaxError::Truncated),
        Err(error) => Err(SyntaxError::Malformed(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(text: &str) -> Result<Option<usize>, String> {
        JsonScanner::default().read(text.as_bytes()).map_err(|error| error.to_string())
    }

    #[test]
    fn an_object_ends_at_its_last_byte_wherever_it_is_split() {
        let object = br#" {"a" : [1, -2.5e+3, "}\"\\", {"\u00e9":null}, [], true, false] }"#;
        for split in 0..object.len() {
            let mut scanner = JsonScanner::default();
            assert_eq!(scanner.read(&object[..split]).expect("a valid start"), None, "{split}");
            assert_eq!(scanner.read(object).expect("valid"), Some(object.len()), "{split}");
        }
    }

    #[test]
    fn what_follows_the_first_value_is_ignored() {
        for (text, end) in [("{}x", 2), ("[] []", 2), ("\"a\" x", 3), ("null,", 4), ("12 ", 2)] {
            assert_eq!(scan(text), Ok(Some(end)), "{text}");
        }
    }

    #[test]
    fn the_end_of_the_input_decides_the_rest() {
        for (text, end) in [(" \n", Some(None)), ("12", Some(Some(2))), ("{\"a\":1", None)] {
            assert_eq!(scan(text), Ok(None), "{text}");
            assert_eq!(first_value_end(text.as_bytes()).ok(), end, "{text}");
        }
    }

    #[test]
    fn malformed_input_is_rejected_before_it_ends() {
        assert_eq!(scan("{a"), Err("invalid JSON: key must be a string at line 1 column 2".into()));
        for text in ["x", "]", "[1,]", "[}", "{\"a\" 1", "[1 2", "{\"a\n", "\"\\x", "1.x", "trie"] {
            assert!(scan(text).is_err(), "{text}");
        }
    }

    #[test]
    fn nesting_is_limited() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!(scan(&nested(DEPTH_MAX)), Ok(Some(2 * DEPTH_MAX)));
        assert_eq!(scan(&nested(DEPTH_MAX + 1)), Err(SyntaxError::TooDeep.to_string()));
    }
}
