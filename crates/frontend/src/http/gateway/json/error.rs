//! Errors for invalid JSON requests, with the messages of Go's `protojson`.

/// Why a JSON value is not a valid message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// An invalid token or value, at a line and column.
    #[error("proto: {}(line {}:{}): {what}", syntax_prefix(*.syntax), .place.0, .place.1)]
    Invalid { syntax: bool, place: (usize, usize), what: String },
    /// The input ends in the middle of a character.
    #[error("proto: unexpected EOF")]
    Truncated,
    /// Messages are nested too deeply, which only txns can be.
    #[error("messages are nested too deeply")]
    TooDeep,
}

fn syntax_prefix(syntax: bool) -> &'static str {
    if syntax { "syntax error " } else { "" }
}

impl ParseError {
    /// Creates a syntax error inside a string. The position is filled in later.
    pub(super) fn syntax(what: impl Into<String>) -> Self {
        Self::Invalid { syntax: true, place: (0, 0), what: what.into() }
    }
}
