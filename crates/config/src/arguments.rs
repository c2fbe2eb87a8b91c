//! Parses a member's command line with clap, driven by the flag table. Where Go's `flag` package
//! differs, the arguments are normalized before parsing and clap's errors are translated
//! afterwards.
//!
//! | the user writes | clap gets | because in Go |
//! |---|---|---|
//! | `-name x`, `-name=x`, `--name x` | `--name=x` | one dash and two are the same |
//! | `--pre-vote` | `--pre-vote`, meaning `=true` | a boolean takes a value only after `=` |
//! | `--pre-vote false --name=x` | `--pre-vote` | the first non-flag argument ends the flags |
//! | `--name=a --name=b` | both | the last one wins; feature gates accumulate |
//!
//! Only the first error is reported, even if it is an invalid value. clap therefore validates
//! values while parsing, with `flag_values::check`, which also validates variables and files.

use super::error::{Diagnostic, ParseError};
use super::flag_values::{self, Flags};
use super::flags::{self, FLAGS, Flag, FlagKind, GATES, Support};
use super::suggestions;
use clap::builder::{PossibleValue, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint};
use rusd_gocompat::quote;
use std::error::Error;
use std::ffi::OsStr;

/// Returns the clap command with all member flags in their groups, for help and completion.
pub fn command() -> Command {
    let arguments = FLAGS
        .iter()
        .flat_map(|(group, flags)| flags.iter().map(|flag| argument(flag).help_heading(*group)));
    Command::new("rusd").no_binary_name(true).args(arguments)
}

/// Returns the clap definition of one flag. Some subcommands reuse member flags.
pub fn argument(flag: &'static Flag) -> Arg {
    parse_only_argument(flag.name, flag.kind)
        .help(help(flag))
        .value_name(if flags::is_size(flag.name) { "SIZE" } else { value_name(flag.kind) })
        .value_hint(hint(flag.kind))
}

/// Defines only what clap needs to parse a flag, since every startup builds all of them.
fn parse_only_argument(name: &'static str, kind: FlagKind) -> Arg {
    let argument = Arg::new(name)
        .long(name)
        .action(ArgAction::Append)
        .value_parser(ValueChecker { name, kind });
    match kind {
        FlagKind::Bool => {
            argument.num_args(0..=1).require_equals(true).default_missing_value("true")
        }
        FlagKind::Switch(words) => {
            argument.num_args(0..=1).require_equals(true).default_missing_value(words[0])
        }
        _ => argument,
    }
}

/// Returns a flag's full help, including its default and a note if it has no effect.
fn help(flag: &Flag) -> String {
    let gates =
        || GATES.iter().map(|(name, on)| format!("{name}={on}")).collect::<Vec<_>>().join(", ");
    let gates = if flag.kind == FlagKind::Gates {
        format!(" The defaults are {}.", gates())
    } else {
        String::new()
    };
    let default = if flag.default.is_empty() {
        String::new()
    } else {
        format!(" [default: {}]", flag.default)
    };
    let state = match flag.support {
        Support::Implemented => "",
        Support::NoEffect => " [accepted, has no effect]",
    };
    format!("{}{gates}{default}{state}", flag.help)
}

fn value_name(kind: FlagKind) -> &'static str {
    match kind {
        FlagKind::Bool => "BOOL",
        FlagKind::Text => "TEXT",
        FlagKind::Word(_) | FlagKind::OneOf(_) | FlagKind::Switch(_) | FlagKind::SomeOf(_) => {
            "WORD"
        }
        FlagKind::File => "FILE",
        FlagKind::Dir => "DIR",
        FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int => "NUMBER",
        FlagKind::Duration => "DURATION",
        FlagKind::Urls | FlagKind::Origins => "URLS",
        FlagKind::Gates => "GATES",
    }
}

/// Returns the completion hint. `Other` suppresses file completion; a boolean has no separate
/// value.
fn hint(kind: FlagKind) -> ValueHint {
    match kind {
        FlagKind::Bool | FlagKind::Switch(_) => ValueHint::Unknown,
        FlagKind::File => ValueHint::FilePath,
        FlagKind::Dir => ValueHint::DirPath,
        _ => ValueHint::Other,
    }
}

/// Validates a value as etcd does, failing with [`InvalidValue`].
#[derive(Clone, Copy)]
struct ValueChecker {
    name: &'static str,
    kind: FlagKind,
}

/// Go's two error messages for an invalid value.
#[derive(Clone, Debug, thiserror::Error)]
enum InvalidValue {
    #[error("invalid boolean value {} for -{name}: {error}", quote(.text))]
    Bool { name: &'static str, text: String, error: String },
    #[error("invalid value {} for flag -{name}: {error}", quote(.text))]
    Other { name: &'static str, kind: FlagKind, text: String, error: String },
}

impl InvalidValue {
    fn advice(&self) -> String {
        match self {
            Self::Bool { name, text, .. } => suggestions::value(name, FlagKind::Bool, text),
            Self::Other { name, kind, text, .. } => suggestions::value(name, *kind, text),
        }
    }
}

impl ValueChecker {
    fn check(self, text: &str) -> Result<String, InvalidValue> {
        let (name, text) = (self.name, text.to_owned());
        match flag_values::check(name, &text) {
            Ok(()) => Ok(text),
            Err(error) if self.kind == FlagKind::Bool => {
                Err(InvalidValue::Bool { name, text, error })
            }
            Err(error) => Err(InvalidValue::Other { name, kind: self.kind, text, error }),
        }
    }
}

impl TypedValueParser for ValueChecker {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        let checker = *self;
        (move |text: &str| checker.check(text)).parse_ref(command, argument, value)
    }

    /// Help and completion list these values.
    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        match self.kind {
            FlagKind::Word(words)
            | FlagKind::OneOf(words)
            | FlagKind::Switch(words)
            | FlagKind::SomeOf(words) => Some(Box::new(words.iter().map(PossibleValue::new))),
            _ => None,
        }
    }
}

/// Applies all flags of a command line. Returns the first non-flag argument.
pub(super) fn read(arguments: &[String], flags: &mut Flags) -> Result<Option<String>, ParseError> {
    let (words, rest) = for_clap(arguments);
    let known = flags::all().map(|flag| (flag.name, flag.kind)).chain(flags::all_legacy());
    let command = Command::new("rusd")
        .no_binary_name(true)
        .args(known.map(|(name, kind)| parse_only_argument(name, kind)));
    let matches =
        command.try_get_matches_from(&words).map_err(|error| to_go_error(&error, words.last()))?;
    for (name, text) in in_order(&matches) {
        flags.set(name, text).map_err(|error| ParseError::Usage(error.into()))?;
    }
    rest
}

/// Joins each flag and its value into one argument, and returns what ended the flags: a positional
/// argument, a syntax error, or nothing. An unknown flag ends the list, since it may or may not
/// take a value.
fn for_clap(arguments: &[String]) -> (Vec<String>, Result<Option<String>, ParseError>) {
    let mut words = Vec::new();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let body = match argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) {
            Some("") if argument == "--" => return (words, Ok(rest.next().cloned())),
            Some("") | None => return (words, Ok(Some(argument.clone()))),
            Some(body) if body.starts_with(['-', '=']) => {
                return (
                    words,
                    Err(ParseError::Usage(format!("bad flag syntax: {argument}").into())),
                );
            }
            Some(body) => body,
        };
        let name = body.split('=').next().unwrap_or(body);
        match flags::kind(name) {
            Some(kind) if !matches!(kind, FlagKind::Bool | FlagKind::Switch(_)) && name == body => {
                words.push(match rest.next() {
                    Some(value) => format!("--{name}={value}"),
                    None => format!("--{name}"),
                })
            }
            Some(_) => words.push(format!("--{body}")),
            None => {
                words.push(if name == "h" { "--help".into() } else { format!("--{name}") });
                break;
            }
        }
    }
    (words, Ok(None))
}

/// Translates a clap error into Go's message. An unknown name or a missing value is always in the
/// last argument.
fn to_go_error(error: &clap::Error, last: Option<&String>) -> ParseError {
    let name = last.map_or("", |word| word.trim_start_matches('-'));
    match error.kind() {
        ErrorKind::DisplayHelp => ParseError::Help,
        ErrorKind::UnknownArgument => ParseError::Usage(Diagnostic::with(
            format!("flag provided but not defined: -{name}"),
            suggest_flag(name),
        )),
        ErrorKind::InvalidValue => {
            ParseError::Usage(format!("flag needs an argument: -{name}").into())
        }
        _ => ParseError::Usage(
            match error.source().and_then(|source| source.downcast_ref::<InvalidValue>()) {
                Some(invalid) => Diagnostic::with(invalid, invalid.advice()),
                None => error.to_string().into(),
            },
        ),
    }
}

/// Suggests the intended flag for an unknown one, or its replacement.
fn suggest_flag(name: &str) -> Option<String> {
    if matches!(name, "discovery" | "discovery-proxy") {
        return Some(
            "etcd 3.7 has removed v2 discovery: use --discovery-token and \
             --discovery-endpoints, or --discovery-srv"
                .into(),
        );
    }
    suggestions::nearest(name, flags::all().map(|flag| flag.name))
        .map(|name| format!("did you mean --{name}?"))
}

/// Returns the given flags in command-line order.
fn in_order(matches: &ArgMatches) -> Vec<(&str, &str)> {
    let mut given = Vec::new();
    for name in matches.ids().map(clap::Id::as_str) {
        let texts = matches.get_many::<String>(name).into_iter().flatten();
        given.extend(
            matches
                .indices_of(name)
                .into_iter()
                .flatten()
                .zip(texts)
                .map(|(at, text)| (at, name, text.as_str())),
        );
    }
    given.sort_unstable();
    given.into_iter().map(|(_, name, text)| (name, text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_of_the_table_reaches_clap() {
        let command = command();
        for (group, flags) in FLAGS {
            for flag in *flags {
                let argument =
                    command.get_arguments().find(|argument| argument.get_long() == Some(flag.name));
                let argument =
                    argument.unwrap_or_else(|| panic!("clap doesn't know --{}", flag.name));
                let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
                assert!(
                    help.starts_with(flag.help) && argument.get_help_heading() == Some(*group),
                    "--{}: {help}",
                    flag.name
                );
            }
        }
        assert_eq!(command.get_arguments().count(), flags::all().count());
    }

    #[test]
    fn command_lines_are_read_as_go_does() {
        crate::rules::check("commandlines", |line| {
            let mut flags = Flags::default();
            let arguments: Vec<String> = line.split('|').map(Into::into).collect();
            let rest = match read(&arguments, &mut flags) {
                Ok(rest) => rest,
                Err(ParseError::Help) => return Ok("help".into()),
                Err(error) => return Err(error.to_string()),
            };
            let value = |flag: &Flag| match flag.kind {
                FlagKind::Bool => flags.boolean(flag.name).to_string(),
                FlagKind::Uint => flags.uint(flag.name).to_string(),
                FlagKind::Int => flags.int(flag.name).to_string(),
                FlagKind::Duration => rusd_gocompat::parse_duration(flags.text(flag.name))
                    .expect("it passed")
                    .to_string(),
                _ if flag.name == "host-whitelist" => flags
                    .text(flag.name)
                    .split(',')
                    .collect::<std::collections::BTreeSet<_>>()
                    .into_iter()
                    .collect::<Vec<_>>()
                    .join(","),
                _ => flags.text(flag.name).into(),
            };
            let mut given: Vec<String> = flags::all()
                .filter(|flag| flags.is_set(flag.name))
                .map(|flag| format!("{}={}", flag.name, value(flag)))
                .collect();
            given.sort();
            given.extend(rest.map(|rest| format!("left: {rest}")));
            Ok(given.into())
        });
    }

    #[test]
    fn older_names_count_in_their_order() {
        for line in [
            "--max-learners=1 --experimental-max-learners 2",
            "--experimental-max-learners=1 -max-learners=2",
        ] {
            let mut flags = Flags::default();
            assert_eq!(
                read(&line.split(' ').map(Into::into).collect::<Vec<_>>(), &mut flags),
                Ok(None)
            );
            assert_eq!(flags.text("max-learners"), "2", "{line}");
        }
    }

    #[test]
    fn typos_get_a_suggestion() {
        for (argument, advice) in [
            ("--listen-client-url=x", Some("did you mean --listen-client-urls?")),
            ("--datadir", Some("did you mean --data-dir?")),
            ("--nope", None),
            ("--discovery=x", Some("--discovery-token and --discovery-endpoints")),
            ("--quota-backend-bytes=8GB", Some("write 8589934592")),
            ("--experimental-corrupt-check-time=1day", Some("write 24h")),
            ("--pre-vote=yes", Some("write true")),
        ] {
            let Err(ParseError::Usage(diagnostic)) =
                read(&[argument.to_owned()], &mut Flags::default())
            else {
                panic!("{argument}")
            };
            assert_eq!(diagnostic.advice.is_some(), advice.is_some(), "{argument}: {diagnostic:?}");
            assert!(
                diagnostic.advice.unwrap_or_default().contains(advice.unwrap_or_default()),
                "{argument}"
            );
        }
    }

    #[test]
    fn the_first_error_is_reported() {
        for (line, expected) in [
            (
                "--heartbeat-interval=x --nope",
                "invalid value \"x\" for flag -heartbeat-interval: parse error",
            ),
            ("--nope --heartbeat-interval=x", "flag provided but not defined: -nope"),
            ("--nope=1 --help", "flag provided but not defined: -nope"),
            ("--pre-vote=x ---name", "invalid boolean value \"x\" for -pre-vote: parse error"),
            ("---name --pre-vote=x", "bad flag syntax: ---name"),
            (
                "--experimental-max-learners=x",
                "invalid value \"x\" for flag -experimental-max-learners: parse error",
            ),
            ("--pre-vote --name", "flag needs an argument: -name"),
        ] {
            let arguments: Vec<String> = line.split(' ').map(Into::into).collect();
            match read(&arguments, &mut Flags::default()) {
                Err(ParseError::Usage(diagnostic)) => {
                    assert_eq!(diagnostic.message, expected, "{line}")
                }
                other => panic!("{line}: {other:?}"),
            }
        }
        for line in ["-h", "--h", "-help", "--help=x", "--name=x --help --nope", "--help extra"] {
            let arguments: Vec<String> = line.split(' ').map(Into::into).collect();
            assert_eq!(read(&arguments, &mut Flags::default()), Err(ParseError::Help), "{line}");
        }
    }
}
