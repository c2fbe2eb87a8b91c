//! `rusd help`, `--help`, `-h`, and suggestions for mistyped arguments.

use super::{ctl, print, print_stderr};
use rusd_config::{Diagnostic, suggestions, value};
use std::process::ExitCode;

/// Usage summary. It is also printed after an invalid flag.
const USAGE: &str = "Usage:

  rusd [flags]
    Start a member. Accepts the flags and ETCD_* variables of etcd 3.7.

  rusd --config-file FILE
    Start a member configured by a YAML or JSON file. All other flags
    and variables are then ignored.

  rusd --version
    Print the version of rusd and the etcd version it is compatible with.

  rusd -h | --help
    Show the flags and commands; --help shows all of them.

  rusd ctl COMMAND
    Run the built-in etcdctl. A link to rusd named etcdctl does the same.

  rusd COMMAND
    Run a subcommand instead of starting a member.
";

/// The text of `-h`. With the next prompt, it fits a terminal of 24 lines and 80 columns.
const SUMMARY: &str = "\
rusd is a distributed key-value store, compatible with etcd v3.

Usage:
  rusd [FLAGS]            Start a member; takes etcd's flags and variables
  rusd dev --members=3    Run a local cluster until Ctrl-C
  rusd ctl put KEY VALUE  Run the built-in etcdctl: put, get, watch, ...
  rusd COMMAND -h         Show the help of a command

Commands:
  Inspect  status, top, ui, doctor, history, diff, version
  Operate  add, replace, rejoin, switch, promote, copy, limit
  Recover  undo, snapshot, backup, restore, salvage, compare, accept-majority
  Install  bundle, certs, completion, check-takeover, to-etcd, utl
  Proxy    gateway, grpc-proxy

Common flags:
  --name NAME                   Name of this member [default]
  --data-dir DIR                Directory for its data [NAME.etcd]
  --listen-client-urls URLS     Where it serves clients [http://localhost:2379]
  --advertise-client-urls URLS  Where clients reach it; set both together
  --config-file FILE            Read all settings from a YAML or JSON file

rusd --help describes all commands and flags.
";

fn is_invoked_as_etcd() -> bool {
    let binary = std::env::args_os().next().unwrap_or_default();
    std::path::Path::new(&binary).file_name().is_some_and(|name| name == "etcd")
}

/// Returns the usage summary. When invoked through a link named `etcd`, it uses that name and notes
/// that this is rusd.
pub fn usage() -> String {
    if !is_invoked_as_etcd() {
        return USAGE.to_owned();
    }
    let usage = USAGE.replace("\n  rusd ", "\n  etcd ");
    format!("{usage}\nThis etcd is rusd {}.\n", env!("CARGO_PKG_VERSION"))
}

/// Answers `-h` or `--help`. Under the name `etcd` both list all flags, which scripts search.
pub fn show_for(arguments: &[String]) -> ExitCode {
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    if has("-h") && !has("--help") && !is_invoked_as_etcd() { print(SUMMARY) } else { show() }
}

/// Writes the usage to stderr and the flags to stdout, as etcd does.
pub fn show() -> ExitCode {
    print_stderr(&usage());
    print(&format!("\n{}", flags(None)))
}

/// Renders the help for all commands and flags, at the terminal's width unless `width` is given.
fn flags(width: Option<usize>) -> String {
    let mut command = super::command().help_template("{all-args}").next_line_help(true);
    if let Some(width) = width {
        command = command.term_width(width);
    }
    // clap adds its `help` flag only in this step.
    command.build();
    let mut command = command.mut_arg("help", |help| {
        help.help("Show all commands and flags; rusd -h shows a summary.").help_heading("Other")
    });
    let text = command.render_help().to_string();
    // In etcd's help a space follows every flag name, and scripts grep for that.
    format!("{}\n", text.replace("[=<", " [=<").trim_end())
}

/// Formats an invalid flag or value as etcd does: the error, then the usage. Service managers show
/// only the last lines of output, so the error is repeated at the end, with a suggestion.
pub fn usage_error(diagnostic: &Diagnostic) -> String {
    let unknown = diagnostic.message.strip_prefix("flag provided but not defined: -");
    let advice = diagnostic.advice.clone().or_else(|| unknown.and_then(ctl::flag_advice));
    let advice = advice.map(|advice| format!("; {advice}")).unwrap_or_default();
    format!("{0}\n{1}\n{0}{advice}\n", diagnostic.message, usage())
}

/// Returns a suggestion for an argument that is neither a flag nor a subcommand.
pub fn advice(message: &str) -> Option<String> {
    let word = message.strip_suffix(" is not a valid flag")?.trim_matches('"');
    if value::boolean(word).is_some() {
        return Some(format!(
            "a boolean flag takes its value after an equals sign, as in --pre-vote={word}"
        ));
    }
    if let Some(advice) = ctl::command_advice(word) {
        return Some(advice);
    }
    let offered = super::visible_command();
    let name = suggestions::nearest(
        word,
        offered.get_subcommands().map(clap::Command::get_name).chain(["help"]),
    );
    Some(name.map_or_else(
        || "rusd --help shows all commands and flags".into(),
        |name| format!("did you mean rusd {name}?"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_config::flags::{self, FLAGS};

    #[test]
    fn the_summary_names_every_command_and_only_real_flags() {
        let words: Vec<&str> = SUMMARY.split([' ', ',', '\n']).collect();
        for command in super::super::visible_command().get_subcommands() {
            assert!(words.contains(&command.get_name()), "{}", command.get_name());
        }
        for name in SUMMARY.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next())
        {
            assert!(flags::find(name).is_some(), "--{name}");
        }
    }

    #[test]
    fn typos_get_a_suggestion() {
        let advised = |word: &str| advice(&format!("{word:?} is not a valid flag"));
        assert_eq!(advised("verison").as_deref(), Some("did you mean rusd version?"));
        assert_eq!(advised("complete").as_deref(), Some("did you mean rusd completion?"));
        assert_eq!(
            advised("false").as_deref(),
            Some("a boolean flag takes its value after an equals sign, as in --pre-vote=false")
        );
        assert_eq!(
            advised("nonsense").as_deref(),
            Some("rusd --help shows all commands and flags")
        );
        assert_eq!(advice("unknown log format"), None);
    }

    #[test]
    fn the_error_is_printed_first_and_last() {
        let output = usage_error(&Diagnostic::with("no", "write yes".to_owned()));
        assert!(
            output.starts_with("no\nUsage:\n") && output.ends_with("\n\nno; write yes\n"),
            "{output}"
        );
        assert!(usage_error(&"no".into()).ends_with("\nno\n"));
    }

    /// Each flag has its own line in its group, followed by its complete help text.
    #[test]
    fn help_has_every_flag_once_at_any_width() {
        for width in [80, 200] {
            let text = flags(Some(width));
            for line in text.lines() {
                assert!(line.chars().count() <= width, "more than {width}: {line}");
            }
            let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
            let all = words(&text);
            for (group, flags) in FLAGS {
                assert!(text.contains(&format!("\n{group}:\n")), "{group}");
                for flag in *flags {
                    let own = format!("      --{} ", flag.name);
                    assert_eq!(
                        text.lines().filter(|line| format!("{line} ").starts_with(&own)).count(),
                        1,
                        "--{}",
                        flag.name
                    );
                    assert!(all.contains(&words(flag.help)), "--{} lacks its text", flag.name);
                    let default = format!("[default: {}]", flag.default);
                    assert!(
                        flag.default.is_empty() || all.contains(&default),
                        "--{} lacks its default",
                        flag.name
                    );
                }
            }
        }
    }

    /// Each help text is one or two complete sentences.
    #[test]
    fn texts_are_sentences() {
        for flag in flags::all() {
            assert!(
                flag.help.ends_with('.') && !flag.help.contains("..."),
                "--{}: {}",
                flag.name,
                flag.help
            );
            assert!(
                flag.help.len() <= 240 && flag.help.matches(". ").count() <= 1,
                "--{}: {}",
                flag.name,
                flag.help
            );
        }
    }
}
