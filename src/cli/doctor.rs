//! `rusd doctor`: argument handling and output. It accepts a member's flags, so an operator can
//! insert `doctor` into the unit's command line to diagnose it.

use super::{EXIT_FAILURE, EXIT_USAGE, help, print};
use crate::boot;
use clap::{Arg, ArgMatches, Command};
use rusd_config::{Config, ConfigError, Flags, ParseError, flags};
use rusd_doctor::{self as doctor, Check, Finding, Level, RunningMember, Scope};
use rusd_gocompat::escape_unprintable;
use serde_json::json;
use std::fmt::Write;
use std::io::{self, IsTerminal};
use std::process::ExitCode;

pub fn command() -> Command {
    Command::new("doctor")
        .about(
            "Check disk, network, certificates and flags, before startup or next to a running \
             member",
        )
        .override_usage("rusd doctor [-w simple|json] [MEMBER FLAGS]")
        .after_help(
            "Reads flags, environment variables and the configuration file exactly as a member \
             does:\n  rusd --name a --data-dir /var/lib/rusd ...          starts a member\n  \
             rusd doctor --name a --data-dir /var/lib/rusd ...   reports what would go wrong\n\n\
             Without flags, it uses the settings of the member that runs on this host; --data-dir \
             alone chooses among several.\nFor a running member it includes the checks of `rusd \
             status`.\nThe checks change nothing and take less than 10 s. The exit code is 1 if any \
             check fails.",
        )
        .arg(
            Arg::new("flags")
                .value_name("FLAGS")
                .num_args(0..)
                .trailing_var_arg(true)
                .allow_hyphen_values(true)
                .help(
                    "Member flags, as listed by `rusd --help`. `-w json` prints JSON, in which \
                     warn is \"look\" and error is \"wrong\".",
                ),
        )
}

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Simple,
    Json,
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let given: Vec<String> =
        matches.get_many::<String>("flags").into_iter().flatten().cloned().collect();
    let (format, arguments) = match extract_format(given) {
        Ok(split) => split,
        Err(argument) => {
            super::print_stderr(&format!(
                "rusd doctor: unknown output format -w {argument}; use simple or json\n"
            ));
            return ExitCode::from(EXIT_USAGE);
        }
    };
    let environment: Vec<(String, String)> = std::env::vars_os()
        .map(|(name, value)| {
            (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
        })
        .collect();
    let checks = match Flags::read(&arguments, &environment) {
        Ok(flags) => run_checks(flags),
        Err(ParseError::Help) => {
            return print(&command().bin_name("rusd doctor").render_help().to_string());
        }
        Err(ParseError::Version) => return print(&super::version::text()),
        Err(error) => Some(vec![parse_error_check(&error)]),
    };
    match checks {
        Some(checks) => report(&checks, format),
        None => ExitCode::from(EXIT_FAILURE),
    }
}

/// Extracts `-w` from the arguments, without mistaking another flag's value for it.
fn extract_format(given: Vec<String>) -> Result<(Format, Vec<String>), String> {
    let (mut format, mut rest, mut arguments) = (Format::Simple, Vec::new(), given.into_iter());
    while let Some(argument) = arguments.next() {
        let name = argument.trim_start_matches('-').to_owned();
        let wanted = match name.split_once('=') {
            _ if !argument.starts_with('-') => None,
            Some(("w" | "write-out", value)) => Some(value.to_owned()),
            None if matches!(name.as_str(), "w" | "write-out") => {
                Some(arguments.next().unwrap_or_default())
            }
            _ => None,
        };
        match wanted.as_deref() {
            Some("json") => format = Format::Json,
            Some("simple") => format = Format::Simple,
            Some(other) => return Err(other.to_owned()),
            None => {
                rest.push(argument);
                if flags::kind(&name).is_some_and(|kind| kind != flags::FlagKind::Bool) {
                    rest.extend(arguments.next());
                }
            }
        }
    }
    Ok((format, rest))
}

/// Reports flags that don't parse.
fn parse_error_check(error: &ParseError) -> Check {
    let message = error.to_string();
    let advice = match error {
        ParseError::Conflict { variable } => {
            Some(format!("`unset {variable}`, or remove the corresponding flag"))
        }
        ParseError::Usage(diagnostic)
        | ParseError::Config(diagnostic)
        | ParseError::Bare(diagnostic) => {
            diagnostic.advice.clone().or_else(|| help::advice(&message))
        }
        ParseError::Help | ParseError::Version => None,
    };
    Check::error(
        "flags",
        message,
        advice.unwrap_or_else(|| "`rusd --help` lists the valid values of each flag".into()),
    )
}

/// Suggests valid values for inconsistent flags.
fn remedy_for(error: &ConfigError, flags: &Flags) -> String {
    match error {
        ConfigError::ElectionTooShort(_, heartbeat) => {
            format!("--election-timeout={}", heartbeat.saturating_mul(10).min(49_999))
        }
        ConfigError::ElectionTooLong(_) => {
            "--election-timeout=5000 --heartbeat-interval=500, which suits high-latency links"
                .into()
        }
        ConfigError::AdvertiseClientUnset => {
            format!(
                "--advertise-client-urls={}, or the URLs at which clients reach this member",
                flags.text("listen-client-urls")
            )
        }
        ConfigError::Bind(_) => {
            "use an IP address of this host instead of its name, or 0.0.0.0 for all interfaces"
                .into()
        }
        ConfigError::NoPairForClients(_) | ConfigError::NoPairForMetrics => {
            "--cert-file=FILE --key-file=FILE, or http instead of https".into()
        }
        ConfigError::NoPairForPeers(_) => {
            "--peer-cert-file=FILE --peer-key-file=FILE, or http instead of https".into()
        }
        ConfigError::HalfPair { .. } => {
            "set both the certificate and its key: --cert-file=FILE --key-file=FILE, or the \
             --peer- equivalents"
                .into()
        }
        ConfigError::ImpossiblePort(_) => "use a port between 1 and 65535".into(),
        _ => "`rusd --help` lists the valid values of each flag".into(),
    }
}

/// Without flags, or with only `--data-dir`, switches to the settings of the running member.
fn with_running_member(given: Flags) -> (Option<Finding>, Flags) {
    let set: Vec<&str> =
        flags::all().map(|flag| flag.name).filter(|name| given.is_set(name)).collect();
    let found = match set[..] {
        [] if !given.from_file => RunningMember::only(),
        ["data-dir"] => Ok(RunningMember::on(given.text("data-dir").as_ref())),
        _ => Ok(None),
    };
    let problem = match found {
        Ok(None) => return (None, given),
        Ok(Some(member)) => match member.adopt_environment() {
            Ok(()) => {
                let text = format!("using the settings of the running member: {member}");
                return (Some(Finding::ok(text)), member.flags);
            }
            Err(error) => format!("failed to use the environment of {member}: {error}"),
        },
        Err(error) => error.to_string(),
    };
    let text = format!("checking the default settings, not a running member: {problem}");
    (Some(Finding::warning(text, "`sudo rusd doctor --data-dir DIR`")), given)
}

/// Runs the checks for a member with these flags; `None` if interrupted.
fn run_checks(flags: Flags) -> Option<Vec<Check>> {
    let (running, flags) = with_running_member(flags);
    let (mut checks, config, scope) = match Config::new(&flags) {
        Ok(config) => (Vec::new(), config, Scope::All),
        Err(error) => {
            let directories = ["data-dir", "wal-dir", "name"]
                .map(|name| format!("--{name}={}", flags.text(name)));
            let config =
                Flags::read(&directories, &[]).ok().and_then(|flags| Config::new(&flags).ok())?;
            (
                vec![Check::error("flags", error.to_string(), remedy_for(&error, &flags))],
                config,
                Scope::Machine,
            )
        }
    };
    checks.extend(running.map(|finding| Check { name: "flags", findings: vec![finding] }));
    if io::stderr().is_terminal() {
        super::print_stderr(
            "Running checks and measuring fsync latency. This takes a few seconds.\n",
        );
    }
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().ok()?;
    let found = runtime.block_on(async {
        let stop = boot::stop_signal().ok()?;
        stop.run_until_cancelled(doctor::run_checks(flags, config, scope)).await
    });
    doctor::clean_up();
    // A thread may be blocked on a hung disk.
    runtime.shutdown_background();
    checks.extend(found?);
    Some(checks)
}

fn report(checks: &[Check], format: Format) -> ExitCode {
    let level = checks.iter().map(Check::level).max().unwrap_or(Level::Ok);
    let text = match format {
        Format::Json => format!("{}\n", json!({"verdict": level, "checks": checks})),
        Format::Simple => render_text(checks),
    };
    let written = print(&text);
    if level == Level::Error { ExitCode::from(EXIT_FAILURE) } else { written }
}

fn render_text(checks: &[Check]) -> String {
    let mut text = String::new();
    let (mut warnings, mut errors) = (0, 0);
    for (check, finding) in
        checks.iter().flat_map(|check| check.findings.iter().map(move |finding| (check, finding)))
    {
        let level = match finding.level {
            Level::Ok => "ok",
            Level::Warning => "warn",
            Level::Error => "error",
        };
        warnings += usize::from(finding.level == Level::Warning);
        errors += usize::from(finding.level == Level::Error);
        // Writing to a String can't fail.
        let _ =
            writeln!(text, "{level:<5}  {:<12}  {}", check.name, escape_unprintable(&finding.text));
        if let Some(next) = &finding.next {
            let _ = writeln!(text, "{:21}-> {}", "", escape_unprintable(next));
        }
    }
    let verdict = match (errors, warnings) {
        (0, 0) => "All checks passed.".to_owned(),
        (0, warnings) => format!("No errors; warnings: {warnings}."),
        (errors, 0) => format!("Errors: {errors}."),
        (errors, warnings) => format!("Errors: {errors}; warnings: {warnings}."),
    };
    text + "\n" + &verdict + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn the_format_is_found_among_the_flags_of_a_member() {
        for (line, format, rest) in [
            ("-w json --data-dir d", Format::Json, "--data-dir d"),
            ("-data-dir d --write-out=json --pre-vote", Format::Json, "-data-dir d --pre-vote"),
            ("--name -w --data-dir=json", Format::Simple, "--name -w --data-dir=json"),
            ("--pre-vote -w=simple", Format::Simple, "--pre-vote"),
        ] {
            assert_eq!(extract_format(arguments(line)), Ok((format, arguments(rest))), "{line}");
        }
        assert_eq!(extract_format(arguments("-w yaml")), Err("yaml".into()));
    }

    /// clap passes every argument through, however a flag is spelled.
    #[test]
    fn every_argument_reaches_the_flag_parser() {
        for line in ["-heartbeat-interval 100 --name=x -w json", "--name x -h", "-w json -name x"] {
            let matches = command()
                .no_binary_name(true)
                .try_get_matches_from(arguments(line))
                .unwrap_or_else(|error| panic!("{line}: {error}"));
            let given: Vec<String> =
                matches.get_many::<String>("flags").into_iter().flatten().cloned().collect();
            assert_eq!(given, arguments(line));
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        let check = Check::error("others", "\"\u{1b}[2J\" at http://a:1", "stop it\n");
        assert_eq!(
            render_text(&[check]),
            "error  others        \"\\x1b[2J\" at http://a:1\n                     -> stop \
             it\\n\n\nErrors: 1.\n"
        );
    }
}
