//! The text formats that etcd takes from Go: quoted strings, numbers, URLs and durations.
//!
//! etcd's flags, errors and etcdctl's output use these formats, and scripts depend on them.
//! `tests/go_samples.rs` compares this crate with results recorded from Go.

mod duration;
mod escape;
mod iec;
mod numbers;
mod percent;
mod quote;
mod url;

pub use duration::{DurationError, format_duration, format_nanos, parse_duration};
pub use escape::{escape_json, escape_unprintable, has_invisible_end, shell_quote};
pub use iec::iec_bytes;
pub use numbers::{
    NumError, NumErrorKind, format_size, parse_bool, parse_int, parse_size, parse_uint,
};
pub use quote::{quote, quote_char, scan_quoted};
pub use url::{UrlParts, UrlSyntaxError};
