//! Incremental JSON scanner: finds the end of a value in chunked input, and reports syntax errors
//! with the messages of Go's `encoding/json`.

use rusd_gocompat::quote_char;

/// Maximum nesting of objects and arrays, as in Go.
const DEPTH_MAX: usize = 10_000;

/// Scans one value.
#[derive(Debug)]
pub struct JsonScanner {
    open: Vec<Container>,
    step: ScanState,
}

/// An unclosed object or array, and the current position within it.
#[derive(Clone, Copy, Debug)]
enum Container {
    Key,
    Value,
    Element,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScanState {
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
    Literal(&'static str, &'static str),
}

/// What the end of the input means if no value was completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EofState {
    /// There was only whitespace.
    Empty,
    /// A number, which the end of the input completes.
    Value,
    /// The value is incomplete.
    Truncated,
}

/// A JSON syntax error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid character {letter} {place}")]
pub struct SyntaxError {
    letter: String,
    place: String,
}

fn syntax_error<T>(byte: u8, place: impl Into<String>) -> Result<T, SyntaxError> {
    Err(SyntaxError { letter: quote_char(byte.into()), place: place.into() })
}

impl Default for JsonScanner {
    fn default() -> Self {
        Self { open: Vec::new(), step: ScanState::Value }
    }
}

impl JsonScanner {
    /// Scans the next bytes. Returns the end offset if the value ends in them.
    ///
    /// # Errors
    /// The input is not valid JSON.
    pub fn read(&mut self, bytes: &[u8]) -> Result<Option<usize>, SyntaxError> {
        let mut at = 0;
        while let Some(byte) = bytes.get(at) {
            if self.step == ScanState::Text {
                // Fast path: most bytes are in long strings.
                let rest = &bytes[at..];
                at += rest
                    .iter()
                    .position(|byte| matches!(byte, b'"' | b'\\' | 0..0x20))
                    .unwrap_or(rest.len());
                let Some(byte) = bytes.get(at) else { break };
                self.take(*byte)?;
            } else if self.take(*byte)? {
                return Ok(Some(at));
            }
            at += 1;
            if self.open.is_empty() && self.step == ScanState::After {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Classifies the end of the input at this point.
    pub fn ending(&self) -> EofState {
        match self.step {
            _ if !self.open.is_empty() => EofState::Truncated,
            ScanState::Value => EofState::Empty,
            ScanState::After
            | ScanState::Zero
            | ScanState::Digits
            | ScanState::Fraction
            | ScanState::ExponentDigits => EofState::Value,
            _ => EofState::Truncated,
        }
    }

    /// Consumes one byte. Returns whether the value ended before it.
    fn take(&mut self, byte: u8) -> Result<bool, SyntaxError> {
        use ScanState::*;
        self.step = match (self.step, byte) {
            (Value | FirstElement | Key | FirstKey, b' ' | b'\t' | b'\r' | b'\n') => self.step,
            (FirstElement, b']') | (FirstKey, b'}') => self.close(),
            (Value | FirstElement, _) => self.begin(byte)?,
            (Key | FirstKey, b'"') => Text,
            (Key | FirstKey, _) => {
                return syntax_error(byte, "looking for beginning of object key string");
            }
            (Text, b'"') => After,
            (Text, b'\\') => Escape,
            (Text, 0..0x20) => return syntax_error(byte, "in string literal"),
            (Text, _) => Text,
            (Escape, b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => Text,
            (Escape, b'u') => Hex(4),
            (Escape, _) => return syntax_error(byte, "in string escape code"),
            (Hex(left), _) if byte.is_ascii_hexdigit() => {
                if left == 1 {
                    Text
                } else {
                    Hex(left - 1)
                }
            }
            (Hex(_), _) => return syntax_error(byte, "in \\u hexadecimal character escape"),
            (Minus, b'0') => Zero,
            (Minus | Digits, b'0'..=b'9') => Digits,
            (Minus, _) => return syntax_error(byte, "in numeric literal"),
            (Zero | Digits, b'.') => Point,
            (Zero | Digits | Fraction, b'e' | b'E') => Exponent,
            (Point | Fraction, b'0'..=b'9') => Fraction,
            (Point, _) => return syntax_error(byte, "after decimal point in numeric literal"),
            (Exponent, b'+' | b'-') => ExponentSign,
            (Exponent | ExponentSign | ExponentDigits, b'0'..=b'9') => ExponentDigits,
            (Exponent | ExponentSign, _) => {
                return syntax_error(byte, "in exponent of numeric literal");
            }
            (Literal(rest, word), _) => match rest.as_bytes() {
                [next] if *next == byte => After,
                [next, ..] if *next == byte => Literal(&rest[1..], word),
                _ => {
                    return syntax_error(
                        byte,
                        format!("in literal {word} (expecting '{}')", &rest[..1]),
                    );
                }
            },
            (After | Zero | Digits | Fraction | ExponentDigits, _) => match self.after(byte)? {
                Some(step) => step,
                None => return Ok(true),
            },
        };
        Ok(false)
    }

    fn begin(&mut self, byte: u8) -> Result<ScanState, SyntaxError> {
        Ok(match byte {
            b'{' => self.enter(byte, Container::Key, ScanState::FirstKey)?,
            b'[' => self.enter(byte, Container::Element, ScanState::FirstElement)?,
            b'"' => ScanState::Text,
            b'-' => ScanState::Minus,
            b'0' => ScanState::Zero,
            b'1'..=b'9' => ScanState::Digits,
            b't' => ScanState::Literal("rue", "true"),
            b'f' => ScanState::Literal("alse", "false"),
            b'n' => ScanState::Literal("ull", "null"),
            _ => return syntax_error(byte, "looking for beginning of value"),
        })
    }

    fn enter(
        &mut self,
        byte: u8,
        open: Container,
        step: ScanState,
    ) -> Result<ScanState, SyntaxError> {
        self.open.push(open);
        if self.open.len() > DEPTH_MAX {
            syntax_error(byte, "exceeded max depth")
        } else {
            Ok(step)
        }
    }

    fn close(&mut self) -> ScanState {
        self.open.pop();
        ScanState::After
    }

    /// Returns the state for a byte after a value or key; `None` if the top-level value is
    /// complete.
    fn after(&mut self, byte: u8) -> Result<Option<ScanState>, SyntaxError> {
        let Some(open) = self.open.last_mut() else { return Ok(None) };
        let (step, place) = match (*open, byte) {
            (_, b' ' | b'\t' | b'\r' | b'\n') => (Some(ScanState::After), ""),
            (Container::Key, b':') => {
                *open = Container::Value;
                (Some(ScanState::Value), "")
            }
            (Container::Value, b',') => {
                *open = Container::Key;
                (Some(ScanState::Key), "")
            }
            (Container::Element, b',') => (Some(ScanState::Value), ""),
            (Container::Value, b'}') | (Container::Element, b']') => (Some(self.close()), ""),
            (Container::Key, _) => (None, "after object key"),
            (Container::Value, _) => (None, "after object key:value pair"),
            (Container::Element, _) => (None, "after array element"),
        };
        if step.is_none() { syntax_error(byte, place) } else { Ok(step) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans the input both byte by byte and at once. The results must agree.
    fn scan(text: &str) -> Result<Result<usize, EofState>, String> {
        let mut scan = JsonScanner::default();
        let at_once = scan
            .read(text.as_bytes())
            .map(|end| end.ok_or_else(|| scan.ending()))
            .map_err(|error| error.to_string());
        let mut scan = JsonScanner::default();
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
        at_once: Result<Result<usize, EofState>, String>,
        bytewise: Result<Result<usize, EofState>, String>,
    ) -> Result<Result<usize, EofState>, String> {
        assert_eq!(at_once, bytewise);
        bytewise
    }

    #[test]
    fn the_end_of_a_value_is_found() {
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
            ("", EofState::Empty),
            (" \n", EofState::Empty),
            ("12", EofState::Value),
            ("0", EofState::Value),
            ("{\"a\":1", EofState::Truncated),
            ("tru", EofState::Truncated),
        ] {
            assert_eq!(scan(text), Ok(Err(ending)), "{text}");
        }
    }

    #[test]
    fn syntax_errors_match_go() {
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
        let deep = "[".repeat(DEPTH_MAX);
        assert_eq!(scan(&deep), Ok(Err(EofState::Truncated)));
        assert_eq!(
            scan(&format!("{deep}[")),
            Err("invalid character '[' exceeded max depth".into())
        );
    }
}
