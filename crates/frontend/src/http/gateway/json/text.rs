//! Decodes JSON string literals, with Go's error messages.

use super::error::ParseError;
use rusd_gocompat::quote;
use std::borrow::Cow;

/// Decodes a string whose opening quote is already consumed. Returns it with its encoded length,
/// excluding the closing quote.
///
/// # Errors
/// Invalid UTF-8, or an unpaired surrogate.
pub fn read(json: &[u8]) -> Result<(Cow<'_, str>, usize), ParseError> {
    let mut whole = String::new();
    let mut at = 0;
    loop {
        let rest = &json[at..];
        let length = rest
            .iter()
            .position(|byte| matches!(byte, b'"' | b'\\'))
            .ok_or(ParseError::Truncated)?;
        let plain = std::str::from_utf8(&rest[..length])
            .map_err(|_| ParseError::syntax("invalid UTF-8 in string"))?;
        if rest[length] == b'"' {
            let text = if at == 0 { Cow::Borrowed(plain) } else { Cow::Owned(whole + plain) };
            return Ok((text, at + length));
        }
        whole.push_str(plain);
        let (character, taken) = escaped(&rest[length..])?;
        whole.push(character);
        at += length + taken;
    }
}

/// Decodes a backslash escape. Returns the character and the encoded length.
fn escaped(json: &[u8]) -> Result<(char, usize), ParseError> {
    let character = match json.get(1).ok_or(ParseError::Truncated)? {
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'u' => return unicode(json),
        other => char::from(*other),
    };
    Ok((character, 2))
}

/// Decodes `\uXXXX`, or a surrogate pair.
fn unicode(json: &[u8]) -> Result<(char, usize), ParseError> {
    let first = unit(json).ok_or(ParseError::Truncated)?;
    if let Some(character) = char::from_u32(first.into()) {
        return Ok((character, 6));
    }
    let next = json.get(6..12).ok_or(ParseError::Truncated)?;
    match unit(next).map(|second| char::decode_utf16([first, second]).next()) {
        Some(Some(Ok(character))) => Ok((character, 12)),
        _ => Err(ParseError::syntax(format!("invalid escape code {} in string", quote(next)))),
    }
}

fn unit(json: &[u8]) -> Option<u16> {
    let digits = std::str::from_utf8(json.strip_prefix(b"\\u")?.get(..4)?).ok()?;
    u16::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded() {
        for (json, text) in [
            (r#"abc"rest"#, "abc"),
            (r#"""#, ""),
            (r#"a\"\\\/\b\f\n\r\t\u00e9z""#, "a\"\\/\x08\x0c\n\r\t\u{e9}z"),
            (r#"\ud83d\ude00""#, "\u{1f600}"),
            ("\u{e9}\"", "\u{e9}"),
        ] {
            let (read, length) = read(json.as_bytes()).expect("a text");
            assert_eq!((read.as_ref(), json.as_bytes()[length]), (text, b'"'), "{json}");
        }
    }

    #[test]
    fn invalid_unicode_is_rejected() {
        for (json, error) in [
            (&b"a\xff\""[..], "invalid UTF-8 in string"),
            (br#"\ud83dabcdef""#, r#"invalid escape code "abcdef" in string"#),
            (br#"\ude00\ud83d""#, r#"invalid escape code "\\ud83d" in string"#),
        ] {
            assert_eq!(read(json).expect_err("invalid Unicode"), ParseError::syntax(error));
        }
        assert_eq!(read(br#"\ud83d""#), Err(ParseError::Truncated));
    }
}
