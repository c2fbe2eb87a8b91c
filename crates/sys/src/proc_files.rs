//! Reads files in `/proc`. One that is missing or unreadable has no fields.

use procfs_core::FromRead;
use procfs_core::process::{Limit, LimitValue};
use std::path::Path;

pub fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

pub fn parse<T: FromRead>(path: impl AsRef<Path>) -> Option<T> {
    T::from_read(read(path).as_bytes()).ok()
}

/// The rest of the line that starts with `name`. The parser of `status` in `procfs_core` requires
/// all of Linux's fields, which sandboxes that imitate it do not have.
pub fn field<'a>(text: &'a str, name: &str) -> &'a str {
    text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim()
}

/// The soft limit; `u64::MAX` if there is none.
pub fn soft_limit(limit: &Limit) -> u64 {
    match limit.soft_limit {
        LimitValue::Unlimited => u64::MAX,
        LimitValue::Value(value) => value,
    }
}
