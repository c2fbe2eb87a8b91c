//! Parses the command line, the environment or a file into [`Flags`] with etcd's precedence: a file
//! overrides everything else, and setting both a flag and its variable is an error.

use super::error::{Diagnostic, ParseError};
use super::flag_values::Flags;
use super::flags::{self, Flag, LegacyFlag};
use super::{MIN_PEER_TIMEOUT, arguments, file, suggestions};
use rusd_gocompat::quote;
use std::path::Path;

impl Flags {
    /// Parses all sources. `arguments` excludes the binary's name, and `environment` is the
    /// process's.
    pub fn read(
        arguments: &[String],
        environment: &[(String, String)],
    ) -> Result<Self, ParseError> {
        let mut flags = Self::default();
        if let Some(extra) = arguments::read(arguments, &mut flags)? {
            return Err(ParseError::Config(
                format!("{} is not a valid flag", quote(&extra)).into(),
            ));
        }
        if flags.boolean("version") {
            return Err(ParseError::Version);
        }
        for name in ["rusd-take-over-user", "discovery-user", "discovery-password"] {
            let text = flags.text(name);
            if text.contains(':') || name.ends_with("password") && !text.is_empty() {
                let advice = format!("set {} instead", flags::environment_name(name));
                let message = "every user of this host can read the password in the process list";
                flags.note_with(true, message, name, Some(advice));
            }
        }
        let variable = environment
            .iter()
            .find(|(name, value)| name == "ETCD_CONFIG_FILE" && !value.is_empty());
        let path = Some(flags.text("config-file"))
            .filter(|path| !path.is_empty())
            .or_else(|| variable.map(|(_, path)| path.as_str()));
        match path {
            Some(path) => {
                flags = file::read(Path::new(path))?;
                // A file replaces all variables but this one, which an image sets for its scripts.
                let name = flags::environment_name("rusd-drop-in");
                if !flags.is_set("rusd-drop-in") {
                    let own = environment.iter().filter(|(given, _)| {
                        *given == name || prefixed_variable(given).as_ref() == Some(&name)
                    });
                    read_environment(&mut flags, &own.cloned().collect::<Vec<_>>())?;
                }
            }
            None => {
                read_environment(&mut flags, environment)?;
                for name in ["raft-read-timeout", "raft-write-timeout"] {
                    if flags.duration(name) < MIN_PEER_TIMEOUT {
                        flags.note(
                            false,
                            &format!("{name} increased to minimum value: {MIN_PEER_TIMEOUT:?}"),
                            name,
                        );
                    }
                }
            }
        }
        flags.note_deprecated_and_ignored();
        super::doubts::note(&mut flags);
        Ok(flags)
    }
}

/// Mirrors etcd's `SetFlagsFromEnv`: an empty variable counts as unset, but is still an error if
/// its flag is also given.
fn read_environment(flags: &mut Flags, environment: &[(String, String)]) -> Result<(), ParseError> {
    let ours = environment.iter().filter(|(name, _)| name.starts_with("ETCD_"));
    let mut others = Vec::new();
    for (name, text) in ours {
        let flag = flags::all()
            .find(|flag| flags::environment_name(flag.name) == *name)
            .filter(|flag| flag.name != "version");
        match flag {
            _ if matches!(name.as_str(), "ETCD_UNSUPPORTED_ARCH") => {}
            _ if name == "ETCD_VERSION" && !text.is_empty() => {
                flags.note(true, "cannot set special environment variable", name)
            }
            Some(flag) if flags.is_set(flag.name) => {
                return Err(ParseError::Conflict { variable: name.clone() });
            }
            Some(_) if text.is_empty() => {}
            Some(flag) => set_variable(flags, flag, name, text)?,
            None => others.push((name, text)),
        }
    }
    for (name, _) in environment {
        if let Some(meant) = prefixed_variable(name) {
            let advice = Some(format!("did you mean {meant}?"));
            flags.note_with(true, "unrecognized environment variable", name, advice);
        }
    }
    // Current names take precedence over legacy ones left in a manifest.
    others.into_iter().try_for_each(|(name, text)| set_legacy_variable(flags, name, text))
}

/// The variable that `RUSD_THREADS` or `RUSD_DATA_DIR` probably stands for.
fn prefixed_variable(name: &str) -> Option<String> {
    let candidates = [format!("ETCD_{name}"), format!("ETCD_{}", name.strip_prefix("RUSD_")?)];
    let known = flags::all().filter(|flag| flag.name != "version");
    known.map(|flag| flags::environment_name(flag.name)).find(|known| candidates.contains(known))
}

fn set_variable(
    flags: &mut Flags,
    flag: &Flag,
    variable: &str,
    text: &str,
) -> Result<(), ParseError> {
    flags.set(flag.name, text).map_err(|error| invalid(flag.name, variable, text, &error))?;
    flags.note(false, "recognized and used environment variable", variable);
    Ok(())
}

fn set_legacy_variable(flags: &mut Flags, variable: &str, text: &str) -> Result<(), ParseError> {
    let flag_name = variable["ETCD_".len()..].to_lowercase().replace('_', "-");
    let applies = match flags::find_legacy(&flag_name) {
        None => false,
        Some(LegacyFlag::Renamed(new_name)) => !flags.is_set(new_name),
        Some(LegacyFlag::Gate(gate)) => !flags.is_gate_set(gate),
        Some(LegacyFlag::Removed(_)) => true,
    };
    if text.is_empty() || !applies {
        let advice = if text.is_empty() { None } else { suggest_variable(&flag_name) };
        flags.note_with(true, "unrecognized environment variable", variable, advice);
        return Ok(());
    }
    flags.set(&flag_name, text).map_err(|error| invalid(&flag_name, variable, text, &error))
}

/// Suggests the intended variable for an unknown one, ignoring the common `ETCD_` prefix.
fn suggest_variable(flag_name: &str) -> Option<String> {
    let name = suggestions::nearest(
        flag_name,
        flags::all().map(|flag| flag.name).filter(|name| *name != "version"),
    )?;
    Some(format!("did you mean {}?", flags::environment_name(&name)))
}

fn invalid(flag: &str, variable: &str, text: &str, error: &str) -> ParseError {
    let advice = flags::kind(flag).map(|kind| suggestions::value(flag, kind, text));
    ParseError::Config(Diagnostic::with(
        format!("invalid value {} for {variable}: {error}", quote(text)),
        advice,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn read(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Flags, ParseError> {
        let arguments: Vec<String> = arguments.iter().map(|text| (*text).to_owned()).collect();
        let environment: Vec<_> = environment
            .iter()
            .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
            .collect();
        Flags::read(&arguments, &environment)
    }

    fn usage(arguments: &[&str]) -> String {
        match read(arguments, &[]) {
            Err(ParseError::Usage(diagnostic)) => diagnostic.message,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn all_spellings_work_and_the_last_wins() {
        let flags = read(
            &[
                "-name",
                "a b",
                "--data-dir=x",
                "--pre-vote=false",
                "--name=c=d",
                "--socket-reuse-port",
            ],
            &[],
        )
        .expect("flags");
        assert_eq!((flags.text("name"), flags.text("data-dir")), ("c=d", "x"));
        assert!(!flags.boolean("pre-vote") && flags.boolean("socket-reuse-port"));
        assert_eq!(flags.uint("heartbeat-interval"), 100);
        assert_eq!(flags.duration("compaction-sleep-interval"), Duration::from_millis(10));
    }

    #[test]
    fn errors_have_gos_messages() {
        assert_eq!(usage(&["--nope"]), "flag provided but not defined: -nope");
        assert_eq!(
            usage(&["--heartbeat-interval=x"]),
            "invalid value \"x\" for flag -heartbeat-interval: parse error"
        );
        assert_eq!(usage(&["--heartbeat-interval"]), "flag needs an argument: -heartbeat-interval");
        assert_eq!(
            usage(&["--pre-vote=maybe"]),
            "invalid boolean value \"maybe\" for -pre-vote: parse error"
        );
        assert_eq!(usage(&["-=3"]), "bad flag syntax: -=3");
        assert_eq!(usage(&["---name"]), "bad flag syntax: ---name");
        assert_eq!(
            usage(&["--initial-cluster-state=foo"]),
            "invalid value \"foo\" for flag -initial-cluster-state: invalid value"
        );
        assert_eq!(
            usage(&["--feature-gates=LeaseCheckpoin=true"]),
            "invalid value \"LeaseCheckpoin=true\" for flag -feature-gates: unrecognized \
             feature gate: LeaseCheckpoin"
        );
        for arguments in [&["extra"][..], &["--pre-vote", "extra"], &["--", "extra"]] {
            assert_eq!(
                read(arguments, &[]).expect_err("refused"),
                ParseError::Config("\"extra\" is not a valid flag".into())
            );
        }
        assert_eq!(read(&["-h"], &[]).expect_err("help"), ParseError::Help);
        assert_eq!(read(&["--version"], &[]).expect_err("version"), ParseError::Version);
    }

    #[test]
    fn a_variable_applies_but_conflicts_with_its_flag() {
        let flags = read(
            &[],
            &[("ETCD_NAME", "x"), ("ETCD_DATA_DIR", ""), ("ETCD_WHAT", "1"), ("HOME", "/")],
        )
        .expect("flags");
        assert_eq!((flags.text("name"), flags.is_set("data-dir")), ("x", false));
        assert!(flags.notices.iter().any(|notice| notice.warn && notice.subject == "ETCD_WHAT"));
        for text in ["y", ""] {
            let error = read(&["--name=x"], &[("ETCD_NAME", text)]).expect_err("both");
            assert_eq!(error, ParseError::Conflict { variable: "ETCD_NAME".into() });
        }
        let error = read(&[], &[("ETCD_HEARTBEAT_INTERVAL", "zz")]).expect_err("no number");
        assert_eq!(
            error.to_string(),
            "invalid value \"zz\" for ETCD_HEARTBEAT_INTERVAL: parse error"
        );
        let ParseError::Config(diagnostic) =
            read(&[], &[("ETCD_ELECTION_TIMEOUT", "5s")]).expect_err("a time")
        else {
            panic!("{error:?}")
        };
        assert_eq!(diagnostic.advice.as_deref(), Some("write 5000"));
    }

    /// Kubernetes injects such variables for every service, and a service may be named etcd.
    #[test]
    fn a_mistyped_variable_is_recognized_but_not_those_of_kubernetes() {
        for (variable, advice) in [
            ("ETCD_DATADIR", Some("did you mean ETCD_DATA_DIR?")),
            ("ETCD_LISTEN_CLIENT_URL", Some("did you mean ETCD_LISTEN_CLIENT_URLS?")),
            ("ETCD_PORT", None),
            ("ETCD_SERVICE_HOST", None),
            ("ETCD_PORT_2379_TCP_ADDR", None),
        ] {
            let flags = read(&[], &[(variable, "x")]).expect("flags");
            let notice =
                flags.notices.iter().find(|notice| notice.subject == variable).expect("a notice");
            assert_eq!(notice.advice.as_deref(), advice, "{variable}");
        }
    }

    #[test]
    fn current_names_override_legacy_variables() {
        let (old, new) = (
            "ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL",
            "ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL",
        );
        for environment in [[(old, "10m"), (new, "5s")], [(new, "5s"), (old, "10m")]] {
            assert_eq!(
                read(&[], &environment).expect("flags").text("watch-progress-notify-interval"),
                "5s"
            );
        }
        let flags = read(&["--watch-progress-notify-interval=5s"], &[(old, "10m")]).expect("flags");
        assert_eq!(flags.text("watch-progress-notify-interval"), "5s");
        let gate = [("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "false")];
        assert!(
            read(&["--feature-gates=InitialCorruptCheck=true"], &gate)
                .expect("flags")
                .gate("InitialCorruptCheck")
        );
    }

    #[test]
    fn old_flags_become_new_ones() {
        let flags = read(
            &[
                "--experimental-initial-corrupt-check=true",
                "--experimental-max-learners",
                "3",
                "--enable-v2",
                "--force=what",
            ],
            &[("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "5s")],
        )
        .expect("flags");
        assert!(
            flags.gate("InitialCorruptCheck")
                && !flags.gate("LeaseCheckpoint")
                && flags.gate("FastLeaseKeepAlive")
        );
        assert_eq!(
            (flags.int("max-learners"), flags.text("watch-progress-notify-interval")),
            (3, "5s")
        );
        let flags =
            read(&["--feature-gates=AllAlpha=true,LeaseCheckpoint=false"], &[]).expect("flags");
        let gates =
            ["InitialCorruptCheck", "LeaseCheckpoint", "AllAlpha", "AllBeta", "FastLeaseKeepAlive"]
                .map(|gate| flags.gate(gate));
        assert_eq!(gates, [true, false, true, false, true]);
    }
}
