//! Flag values from the command line, the environment or a file: validated strings by flag name,
//! plus notices to log.

use super::flags::{self, FlagKind, LegacyFlag, Support};
use super::value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The lists whose entries are not checked otherwise.
pub(super) const LISTS: [&str; 8] = [
    "rusd-audit-reads",
    "rusd-audit-writes",
    "host-whitelist",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "client-cert-allowed-hostname",
    "discovery-endpoints",
    "log-outputs",
];

/// Whether a flag holds a list. Other programs add up the values of such a flag if it is repeated.
fn is_list(name: &str) -> bool {
    LISTS.contains(&name) || name.ends_with("-urls") || ["cors", "cipher-suites"].contains(&name)
}

/// A message to log once logging is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Whether to log it as a warning rather than as info.
    pub warn: bool,
    /// The message.
    pub message: String,
    /// The flag or variable that it is about.
    pub subject: String,
    /// A suggested correction.
    pub advice: Option<String>,
}

/// The validated values that were given. All other flags have their defaults.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    given: BTreeMap<&'static str, String>,
    gates: BTreeMap<&'static str, bool>,
    /// Settings that only a file can express, under flag-like names.
    pub(super) file_only: BTreeMap<&'static str, String>,
    /// Whether the values come from a file.
    pub from_file: bool,
    /// Notices about the values.
    pub notices: Vec<Notice>,
}

/// Validates a value for a current or legacy flag. The error is Go's, without the flag's name.
pub(super) fn check(name: &str, text: &str) -> Result<(), String> {
    match flags::find_legacy(name) {
        // etcd ignores such a flag, whatever its value.
        Some(LegacyFlag::Removed(FlagKind::Bool)) => Ok(()),
        _ => value::check(flags::kind(name).ok_or("flag is not defined")?, &go_syntax(name, text)),
    }
}

/// Converts what only rusd's own flags accept to Go's syntax: sizes with a unit (`512MiB`), and
/// durations that begin with days (`7d`, `1d12h`).
fn go_syntax(name: &str, text: &str) -> String {
    if flags::is_size(name)
        && text.ends_with(char::is_alphabetic)
        && let Some(bytes) = rusd_gocompat::parse_size(text)
    {
        return bytes.to_string();
    }
    let without_days = || {
        let (days, rest) = text.split_once('d')?;
        days.parse::<f64>().ok().filter(|days| days.is_sign_positive())?;
        let nanos = rusd_gocompat::parse_duration(&format!("{days}h")).ok()?.checked_mul(24)?;
        Some(format!("{nanos}ns{rest}"))
    };
    let is_own = name.starts_with("rusd-") && flags::kind(name) == Some(FlagKind::Duration);
    without_days().filter(|_| is_own).unwrap_or_else(|| text.into())
}

/// The warning about a setting whose earlier value is lost.
pub(super) const REPEATED: &str = "this setting is repeated, and only its last value counts";

impl Flags {
    /// Stores a value if it passes [`check`].
    pub(super) fn set(&mut self, name: &str, text: &str) -> Result<(), String> {
        check(name, text)?;
        let Some(flag) = flags::find(name) else { return self.set_legacy(name, text) };
        if flag.kind == FlagKind::Gates {
            self.set_gates(text)?;
        }
        let earlier = self.given.insert(flag.name, text.to_owned());
        if is_list(flag.name) && earlier.is_some_and(|earlier| earlier != text) {
            self.note(true, REPEATED, flag.name);
        }
        Ok(())
    }

    /// Stores feature gates. `AllAlpha` and `AllBeta` apply to those of their gates that aren't set
    /// individually.
    fn set_gates(&mut self, text: &str) -> Result<(), String> {
        let (given, unknown) = value::gates(text)?;
        for name in unknown {
            self.note(true, "ignoring unknown feature gate", &name);
        }
        self.gates.extend(given.iter().map(|(name, on)| (*name, *on)));
        // Gates that are on by default are etcd's beta ones.
        for (group, is_beta) in [("AllAlpha", false), ("AllBeta", true)] {
            let Some(on) = given.get(group) else { continue };
            for (name, _) in flags::GATES
                .iter()
                .filter(|(name, default)| *default == is_beta && *name != "AllBeta")
            {
                self.gates.entry(name).or_insert(*on);
            }
        }
        Ok(())
    }

    fn set_legacy(&mut self, name: &str, text: &str) -> Result<(), String> {
        match flags::find_legacy(name) {
            Some(LegacyFlag::Renamed(new_name)) => {
                self.set(new_name, text)?;
                self.note(true, &format!("this flag has been renamed to --{new_name}"), name);
            }
            Some(LegacyFlag::Gate(gate)) => {
                self.gates.insert(gate, value::boolean(text) == Some(true));
                self.note(
                    true,
                    &format!("this flag has been replaced by the feature gate {gate}"),
                    name,
                );
            }
            Some(LegacyFlag::Removed(_)) | None => {
                self.note(true, "flag is no longer supported - ignoring", name)
            }
        }
        Ok(())
    }

    /// Adds a notice for each given flag that is deprecated, is capped or has no effect.
    pub(super) fn note_deprecated_and_ignored(&mut self) {
        if self.uint("max-request-bytes") > rusd_transport::limits::MAX_REQUEST_BYTES as u64 {
            let message = "requests above 32 MiB cannot be replicated, and are refused";
            self.note(true, message, "max-request-bytes");
        }
        for flag in flags::all() {
            if let Some(message) =
                flags::deprecation(flag.name).filter(|_| self.given.contains_key(flag.name))
            {
                self.note(true, message, flag.name);
            }
            if flag.support == Support::NoEffect && self.given.contains_key(flag.name) {
                self.note(
                    false,
                    "this flag tunes etcd's internals and has no effect in rusd",
                    flag.name,
                );
            }
        }
    }

    pub(super) fn note(&mut self, warn: bool, message: &str, subject: &str) {
        self.note_with(warn, message, subject, None);
    }

    pub(super) fn note_with(
        &mut self,
        warn: bool,
        message: &str,
        subject: &str,
        advice: Option<String>,
    ) {
        self.notices.push(Notice {
            warn,
            message: message.into(),
            subject: subject.into(),
            advice,
        });
    }

    /// Whether the flag was given, anywhere.
    pub fn is_set(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Whether a feature gate was given.
    pub(super) fn is_gate_set(&self, name: &str) -> bool {
        self.gates.contains_key(name)
    }

    /// Returns a flag's string value, given or default.
    pub fn text(&self, name: &str) -> &str {
        let flag = flags::find(name).unwrap_or_else(|| panic!("--{name} is not in the table"));
        self.given.get(name).map_or(flag.default, String::as_str)
    }

    /// Returns the value of a boolean flag.
    pub fn boolean(&self, name: &str) -> bool {
        value::boolean(self.text(name)).expect("checked when it was set")
    }

    /// Returns the value of an unsigned flag.
    pub fn uint(&self, name: &str) -> u64 {
        value::uint(&go_syntax(name, self.text(name))).expect("checked when it was set")
    }

    /// Returns the value of a signed flag.
    pub fn int(&self, name: &str) -> i64 {
        value::int(self.text(name)).expect("checked when it was set")
    }

    /// Returns a duration. A negative one counts as zero.
    pub fn duration(&self, name: &str) -> Duration {
        value::duration(&go_syntax(name, self.text(name))).expect("checked when it was set")
    }

    /// Returns a sorted list of URLs. An empty string means the default, as in etcd.
    pub fn urls(&self, name: &str) -> Vec<super::urls::Address> {
        let text = Some(self.text(name))
            .filter(|text| !text.is_empty())
            .or_else(|| flags::find(name).map(|flag| flag.default));
        super::urls::parse_list(text.unwrap_or_default()).expect("checked when it was set")
    }

    /// Whether a feature gate is on.
    pub fn gate(&self, name: &str) -> bool {
        let default = || flags::GATES.iter().any(|(known, on)| *known == name && *on);
        self.gates.get(name).copied().unwrap_or_else(default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The value from the command line, from the environment and from a file.
    fn read(name: &str, text: &str) -> [Option<u64>; 3] {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), format!("{name}: {text}")).expect("a writable file");
        [
            Flags::read(&[format!("--{name}={text}")], &[]),
            Flags::read(&[], &[(flags::environment_name(name), text.into())]),
            Flags::read(&[format!("--config-file={}", file.path().display())], &[]),
        ]
        .map(|flags| flags.ok().map(|flags| flags.uint(name)))
    }

    #[test]
    fn only_rusds_own_sizes_take_a_unit() {
        for name in ["rusd-memory-budget", "rusd-backup-hold-bytes"] {
            for (text, bytes) in [
                ("512MiB", Some(512 << 20)),
                ("1.5 Gi", Some(3 << 29)),
                ("2gb", Some(2_000_000_000)),
                ("4096", Some(4096)),
                ("0x1b", Some(27)),
                ("010", Some(8)),
                ("0.5", None),
                ("-1MiB", None),
                ("MiB", None),
                ("5 apples", None),
                ("99999999999TiB", None),
            ] {
                assert_eq!(read(name, text), [bytes; 3], "--{name}={text}");
            }
        }
        for name in ["max-request-bytes", "rusd-backup-keep"] {
            assert_eq!(read(name, "1MiB"), [None; 3], "--{name}");
        }
    }
}
