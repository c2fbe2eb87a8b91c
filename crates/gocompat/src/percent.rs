//! Percent-encoding (RFC 3986, section 2), with the characters that etcd accepts and prints in each
//! component of a URL. The sets differ from the RFC's, and member IDs depend on them.

use crate::quote;

/// The characters of one component.
pub struct Alphabet {
    component: &'static str,
    /// Which bytes may be written as themselves.
    plain: fn(u8) -> bool,
    /// Which bytes may be written as `%XX`.
    encoded: fn(u8) -> bool,
    /// What the normal form leaves plain, beside the characters that every component does.
    printed: &'static [u8],
}

pub const USER: Alphabet = Alphabet {
    component: "user or password",
    plain: |byte| is_common_or(b"!'()*:@", byte),
    encoded: |_| true,
    printed: b"",
};
pub const HOST: Alphabet = Alphabet {
    component: "host",
    plain: |byte| !byte.is_ascii() || is_common_or(b"!\"'()*:<>]", byte),
    encoded: |byte| !byte.is_ascii() || byte == b'%',
    printed: b"!\"'()*:<>[]",
};
pub const ZONE: Alphabet = Alphabet {
    component: "IPv6 zone",
    encoded: |byte| is_common_or(b" !\"%'()*:<>[]", byte),
    ..HOST
};
pub const PATH: Alphabet =
    Alphabet { component: "path", plain: |_| true, encoded: |_| true, printed: b"/:@" };
pub const FRAGMENT: Alphabet = Alphabet { component: "fragment", printed: b"!()*/:?@", ..PATH };

fn is_common_or(others: &[u8], byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"$&+,-.;=_~".contains(&byte) || others.contains(&byte)
}

/// A character or an escape that a component cannot have.
#[derive(Debug, thiserror::Error)]
#[error("{} is not allowed in the {component}", quote(.written))]
pub struct BadCharacter {
    written: Vec<u8>,
    component: &'static str,
}

impl Alphabet {
    pub fn decode(&self, text: &str) -> Result<Vec<u8>, BadCharacter> {
        let mut rest = text.as_bytes();
        let spellings = std::iter::from_fn(|| {
            let length = if *rest.first()? == b'%' { rest.len().min(3) } else { 1 };
            rest.split_off(..length)
        });
        let bad =
            |written: &[u8]| BadCharacter { written: written.into(), component: self.component };
        spellings.map(|written| self.byte_of(written).ok_or_else(|| bad(written))).collect()
    }

    fn byte_of(&self, written: &[u8]) -> Option<u8> {
        let hex = |digit: u8| char::from(digit).to_digit(16);
        let (byte, allows) = match *written {
            [b'%', high, low] => (u8::try_from(hex(high)? * 16 + hex(low)?).ok()?, self.encoded),
            [byte] if byte != b'%' => (byte, self.plain),
            _ => return None,
        };
        allows(byte).then_some(byte)
    }

    pub fn encode(&self, bytes: &[u8]) -> String {
        let spell = |&byte: &u8| {
            if is_common_or(self.printed, byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        };
        bytes.iter().map(spell).collect()
    }
}
