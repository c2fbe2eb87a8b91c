//! The flag table ([`FLAGS`], with its rows in `flags/`), the legacy flags of older etcd versions
//! ([`LegacyFlag`]), and lookups in both.
//!
//! The table drives the command line, the environment, the configuration file, `--help` and
//! completion. clap parses the command line and generates the last two (`arguments.rs`). Manifests
//! and scripts rely on the behavior of Go's `flag` package, so that is preserved: flag syntax
//! (`arguments.rs`), accepted values and error messages (`value.rs`).

mod legacy;
mod member;
mod operation;
mod security;

use legacy::{DEPRECATED, LEGACY_FLAGS};
pub use legacy::{GATES, LegacyFlag};

/// The type of a flag's value; the names follow Go's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagKind {
    /// `true`, `false`, `1`, `0`, `t`, `f`. The flag alone means true.
    Bool,
    /// Any string.
    Text,
    /// Parsed as any string, with these as the documented values. The code that uses the flag
    /// rejects others with its own message.
    Word(&'static [&'static str]),
    /// The path of a file.
    File,
    /// The path of a directory.
    Dir,
    /// An unsigned 64-bit integer, which may be written as `0x..` or `0b..`.
    Uint,
    /// An unsigned 32-bit integer.
    Uint32,
    /// A signed 64-bit integer.
    Int,
    /// A duration as Go writes it: `1h2m3.5s`, `10ms`.
    Duration,
    /// URLs separated by commas, or empty.
    Urls,
    /// `*` or URLs, separated by commas.
    Origins,
    /// One of these values.
    OneOf(&'static [&'static str]),
    /// One of these values, after `=`, or empty for unset. The flag alone means the first.
    Switch(&'static [&'static str]),
    /// A comma-separated subset of these values.
    SomeOf(&'static [&'static str]),
    /// Feature gates: `Gate=true,Other=false`.
    Gates,
}

/// Whether a flag has an effect in rusd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// The flag works.
    Implemented,
    /// The flag tunes files or transactions that only etcd has. It is accepted and logged.
    NoEffect,
}

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without dashes.
    pub name: &'static str,
    /// The type of its value.
    pub kind: FlagKind,
    /// etcd's default.
    pub default: &'static str,
    /// Whether it has an effect.
    pub support: Support,
    /// One or two sentences for `--help`: what it does, in which unit, and when to change it.
    pub help: &'static str,
}

/// Finds a flag of [`FLAGS`].
pub fn find(name: &str) -> Option<&'static Flag> {
    all().find(|flag| flag.name == name)
}

/// Finds a legacy flag.
pub fn find_legacy(name: &str) -> Option<LegacyFlag> {
    LEGACY_FLAGS.iter().find(|(old, _)| *old == name).map(|(_, what)| *what)
}

/// Returns the value type of a current or legacy flag.
pub fn kind(name: &str) -> Option<FlagKind> {
    find(name).map(|flag| flag.kind).or_else(|| find_legacy(name).map(legacy_kind))
}

/// Whether the flag is one of rusd's own sizes, which take a unit: `512MiB`. etcd's take only a
/// number, so that a configuration stays valid for etcd.
pub(crate) fn is_size(name: &str) -> bool {
    matches!(name, "rusd-memory-budget" | "rusd-backup-hold-bytes" | "rusd-backup-local-bytes")
}

/// All legacy flags.
pub fn all_legacy() -> impl Iterator<Item = (&'static str, FlagKind)> {
    LEGACY_FLAGS.iter().map(|(name, old)| (*name, legacy_kind(*old)))
}

fn legacy_kind(old: LegacyFlag) -> FlagKind {
    match old {
        LegacyFlag::Renamed(now) => find(now).expect("the table's test follows every rename").kind,
        LegacyFlag::Gate(_) => FlagKind::Bool,
        LegacyFlag::Removed(kind) => kind,
    }
}

/// Returns etcd's warning for a deprecated flag.
pub fn deprecation(name: &str) -> Option<&'static str> {
    DEPRECATED.iter().find(|(deprecated, _)| *deprecated == name).map(|(_, message)| *message)
}

/// All rows of [`FLAGS`].
pub fn all() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().flat_map(|(_, flags)| flags.iter())
}

/// Returns the environment variable of a flag: `ETCD_DATA_DIR` for `data-dir`.
pub fn environment_name(name: &str) -> String {
    format!("ETCD_{}", name.to_uppercase().replace('-', "_"))
}

const fn flag(
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    support: Support,
    help: &'static str,
) -> Flag {
    Flag { name, kind, default, support, help }
}

/// Every flag of etcd 3.7, grouped as in its help, and rusd's own.
pub const FLAGS: &[(&str, &[Flag])] = &[
    ("Member", member::MEMBER),
    ("Clustering", member::CLUSTERING),
    ("Security", security::SECURITY),
    ("Auth", security::AUTH),
    ("Profiling and Monitoring", operation::MONITORING),
    ("Logging", operation::LOGGING),
    ("Distributed tracing", operation::TRACING),
    ("Features", operation::FEATURES),
    ("Unsafe feature", operation::UNSAFE),
    ("rusd", operation::RUSD_ONLY),
    ("Other", operation::OTHER),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_defaults_pass_their_own_check() {
        let mut seen = BTreeSet::new();
        for flag in all() {
            assert!(seen.insert(flag.name), "{} is there twice", flag.name);
            assert_eq!(crate::value::check(flag.kind, flag.default), Ok(()), "{}", flag.name);
        }
        assert_eq!(seen.iter().filter(|name| !name.starts_with("rusd-")).count(), 113);
        for (name, old) in LEGACY_FLAGS {
            assert!(seen.insert(name), "{name} is there twice");
            match old {
                LegacyFlag::Renamed(now) => assert!(find(now).is_some(), "{name} points to {now}"),
                LegacyFlag::Gate(gate) => {
                    assert!(GATES.iter().any(|(known, _)| known == gate), "{name} points to {gate}")
                }
                LegacyFlag::Removed(_) => {}
            }
        }
    }
}
