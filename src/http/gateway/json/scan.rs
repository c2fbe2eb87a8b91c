//! Incremental JSON scanner: finds the end of a value in chunked input, and reports syntax errors
//! with the messages of Go's `encoding/json`.

use rusd_gocompat::quote_char;

/// Maximum nesting of objects and arrays, as in Go.
const LEVELS_MAX: usize = 10_000;

/// Scans one value.
#[derive(Debug)]
pub struct Scan {
    open: Vec<Open>,
    step: Step,
}

/// An unclosed object or array, and the current position within it.
#[derive(Clone, Copy, Debug)]
enum Open {
    Key,
    Value,
    Element,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A value comes next.
    Value,
    /// After `[`: an element or `]` comes next.
    FirstElement,
    /// A key comes next.
    Key,
    /// After `{`: a key or `}` comes next.
    FirstKey,
    /// A value or a key has just ended.
    After,
    Text,
    Escape,
    /// In a `\u` escape, with this many hex digits remaining.
    Hex(u8),
    Minus,
    Zero,
    Digits,
    Point,
    Fraction,
    Exponent,
    ExponentSign,
    ExponentDigits,
    /// In a literal such as `true`: the remaining characters, and the whole literal.
    Word(&'static str, &'static str),
}

/// What the end of the input means if no value was completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// There was only whitespace.
    Nothing,
    /// A number, which the end of the input completes.
    Value,
    /// The value is incomplete.
    Cut,
}

/// A JSON syntax error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid character {letter} {place}")]
pub struct NotJson {
    letter: String,
    place: String,
}

fn wrong<T>(byte: u8, place: impl Into<String>) -> Result<T, NotJson> {
    Err(NotJson { letter: quote_char(byte.into()), place: place.into() })
}

impl Default for Scan {
    fn default() -> Self {
        Self { open: Vec::new(), step: Step::Value }
    }
}

impl Scan {
    /// Scans the next bytes. Returns the end offset if the value ends in them.
    ///
    /// # Errors
    /// The input is not valid JSON.
    pub fn read(&mut self, bytes: &[u8]) -> Result<Option<usize>, NotJson> {
        let mut at = 0;
        while let Some(byte) = bytes.get(at) {
            if self.step == Step::Text {
                // Fast path: most bytes are in long strings.
                let rest = &bytes[at..];
                at += rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0..0x20)).unwrap_or(rest.len());
                let Some(byte) = bytes.get(at) else { break };
                self.take(*byte)?;
            } else if self.take(*byte)? {
                return Ok(Some(at));
            }
            at += 1;
            if self.open.is_empty() && self.step == Step::After {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Classifies the end of the input at this point.
    pub fn ending(&self) -> Ending {
        match self.step {
            _ if !self.open.is_empty() => Ending::Cut,
            Step::Value => Ending::Nothing,
            Step::After | Step::Zero | Step::Digits | Step::Fraction | Step::ExponentDigits => Ending::Value,
            _ => Ending::Cut,
        }
    }

    /// Consumes one byte. Returns whether the value ended before it.
    fn take(&mut self, byte: u8) -> Result<bool, NotJson> {
        use Step::*;
        self.step = match (self.step, byte) {
            (Value | FirstElement | Key | FirstKey, b' ' | b'\t' | b'\r' | b'\n') => self.step,
            (FirstElement, b']') | (FirstKey, b'}') => self.close(),
            (Value | FirstElement, _) => self.begin(byte)?,
            (Key | FirstKey, b'"') => Text,
            (Key | FirstKey, _) => return wrong(byte, "looking for beginning of object key string"),
            (Text, b'"') => After,
            (Text, b'\\') => Escape,
            (Text, 0..0x20) => return wrong(byte, "in string literal"),
            (Text, _) => Text,
            (Escape, b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => Text,
            (Escape, b'u') => Hex(4),
            (Escape, _) => return wrong(byte, "in string escape code"),
            (Hex(left), _) if byte.is_ascii_hexdigit() => {
                if left == 1 {
                    Text
                } else {
                    Hex(left - 1)
                }
            }
            (Hex(_), _) => return wrong(byte, "in \\u hexadecimal character escape"),
            (Minus, b'0') => Zero,
            (Minus | Digits, b'0'..=b'9') => Digits,
            (Minus, _) => return wrong(byte, "in numeric literal"),
            (Zero | Digits, b'.') => Point,
            (Zero | Digits | Fraction, b'e' | b'E') => Exponent,
            (Point | Fraction, b'0'..=b'9') => Fraction,
            (Point, _) => return wrong(byte, "after decimal point in numeric literal"),
            (Exponent, b'+' | b'-') => ExponentSign,
            (Exponent | ExponentSign | ExponentDigits, b'0'..=b'9') => ExponentDigits,
            (Exponent | ExponentSign, _) => return wrong(byte, "in exponent of numeric literal"),
            (Word(rest, word), _) => match rest.as_bytes() {
                [next] if *next == byte => After,
                [next, ..] if *next == byte => Word(&rest[1..], word),
                _ => return wrong(byte, format!("in literal {word} (expecting '{}')", &rest[..1])),
            },
            (After | Zero | Digits | Fraction | ExponentDigits, _) => match self.after(byte)? {
                Some(step) => step,
                None => return Ok(true),
            },
        };
        Ok(false)
    }

    fn begin(&mut self, byte: u8) -> Result<Step, NotJson> {
        Ok(match byte {
            b'{' => self.enter(byte, Open::Key, Step::FirstKey)?,
            b'[' => self.enter(byte, Open::Element, Step::FirstElement)?,
            b'"' => Step::Text,
            b'-' => Step::Minus,
            b'0' => Step::Zero,
            b'1'..=b'9' => Step::Digits,
            b't' => Step::Word("rue", "true"),
            b'f' => Step::Word("alse", "false"),
            b'n' => Step::Word("ull", "null"),
            _ => return wrong(byte, "looking for beginning of value"),
        })
    }

    fn enter(&mut self, byte: u8, open: Open, step: Step) -> Result<Step, NotJson> {
        self.open.push(open);
        if self.open.len() > LEVELS_MAX { wrong(byte, "exceeded max depth") } else { Ok(step) }
    }

    fn close(&mut self) -> Step {
        self.open.pop();
        Step::After
    }

    /// Returns the state for a byte after a value or key; `None` if the top-level value is
    /// complete.
    fn after(&mut self, byte: u8) -> Result<Option<Step>, NotJson> {
        let Some(open) = self.open.last_mut() else { return Ok(None) };
        let (step, place) = match (*open, byte) {
            (_, b' ' | b'\t' | b'\r' | b'\n') => (Some(Step::After), ""),
            (Open::Key, b':') => {
                *open = Open::Value;
                (Some(Step::Value), "")
            }
            (Open::Value, b',') => {
                *open = Open::Key;
                (Some(Step::Key), "")
            }
            (Open::Element, b',') => (Some(Step::Value), ""),
            (Open::Value, b'}') | (Open::Element, b']') => (Some(self.close()), ""),
            (Open::Key, _) => (None, "after object key"),
            (Open::Value, _) => (None, "after object key:value pair"),
            (Open::Element, _) => (None, "after array element"),
        };
        if step.is_none() { wrong(byte, place) } else { Ok(step) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans the input both byte by byte and at once. The results must agree.
    fn scan(text: &str) -> Result<Result<usize, Ending>, String> {
        let mut scan = Scan::default();
        let at_once = scan.read(text.as_bytes()).map(|end| end.ok_or_else(|| scan.ending())).map_err(|error| error.to_string());
        let mut scan = Scan::default();
        for (at, byte) in text.bytes().enumerate() {
            match scan.read(&[byte]) {
                Ok(None) => {}
                Ok(Some(end)) => return same(at_once, Ok(Ok(at + end))),
                Err(error) => return same(at_once, Err(error.to_string())),
            }
        }
        same(at_once, Ok(Err(scan.ending())))
    }

    fn same(
        at_once: Result<Result<usize, Ending>, String>,
        bytewise: Result<Result<usize, Ending>, String>,
    ) -> Result<Result<usize, Ending>, String> {
        assert_eq!(at_once, bytewise);
        bytewise
    }

    #[test]
    fn a_value_ends_where_it_ends() {
        for (text, end) in [
            ("{}", 2),
            (" {\"a\" : [1, -2.5e+3, \"}\\\"\", {\"b\":null}, []] } trailing", 45),
            ("[] []", 2),
            ("\"a\" x", 3),
            ("null,", 4),
            ("12 ", 2),
            ("{\"a\":\"\\u00e9\\n\",\"b\":true,\"c\":false}{", 35),
        ] {
            assert_eq!(scan(text), Ok(Ok(end)), "{text}");
        }
        for (text, ending) in [
            ("", Ending::Nothing),
            (" \n", Ending::Nothing),
            ("12", Ending::Value),
            ("0", Ending::Value),
            ("{\"a\":1", Ending::Cut),
            ("tru", Ending::Cut),
        ] {
            assert_eq!(scan(text), Ok(Err(ending)), "{text}");
        }
    }

    #[test]
    fn what_is_no_json_is_told_in_gos_words() {
        for (text, error) in [
            ("x", "invalid character 'x' looking for beginning of value"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("{a", "invalid character 'a' looking for beginning of object key string"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            ("{\"a\" 1", "invalid character '1' after object key"),
            ("{\"a\":1 2", "invalid character '2' after object key:value pair"),
            ("[1 2", "invalid character '2' after array element"),
            ("{\"a\n", "invalid character '\\n' in string literal"),
            ("\"\\x", "invalid character 'x' in string escape code"),
            ("\"\\u00g", "invalid character 'g' in \\u hexadecimal character escape"),
            ("-x", "invalid character 'x' in numeric literal"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            ("1ex", "invalid character 'x' in exponent of numeric literal"),
            ("trie", "invalid character 'i' in literal true (expecting 'u')"),
            ("'", "invalid character '\\'' looking for beginning of value"),
            ("\u{e9}", "invalid character '\u{c3}' looking for beginning of value"),
        ] {
            assert_eq!(scan(text), Err(error.to_owned()), "{text}");
        }
        let deep = "[".repeat(LEVELS_MAX);
        assert_eq!(scan(&deep), Ok(Err(Ending::Cut)));
        assert_eq!(scan(&format!("{deep}[")), Err("invalid character '[' exceeded max depth".into()));
    }
}
