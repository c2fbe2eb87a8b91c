//! `rusd completion SHELL`: generates a shell completion script for subcommands, flags and values.

use super::{print, proxy};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use clap_complete::Shell;
use std::process::ExitCode;

pub fn command() -> Command {
    Command::new("completion")
        .about("Print a shell completion script for commands, flags and values")
        .after_help(
            "For the current shell only:\n  source <(rusd completion bash)\n\nFor every new \
             shell:\n  rusd completion bash > /etc/bash_completion.d/rusd\n  rusd completion zsh \
             > \"${fpath[1]}/_rusd\"\n  rusd completion fish > \
             ~/.config/fish/completions/rusd.fish",
        )
        .arg(
            Arg::new("shell").value_name("SHELL").required(true).value_parser(value_parser!(Shell)),
        )
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let shell = matches.get_one("shell").copied().expect("clap requires it");
    print(&script(shell))
}

fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    let mut command = super::visible_command()
        .mut_args(for_shells)
        .mut_subcommand("grpc-proxy", |_| proxy::visible_command())
        .mut_subcommand("status", |status| {
            status
                .mut_args(for_shells)
                .mut_arg("write-out", |flag| flag.value_parser(["simple", "json"]))
        });
    // These accept member flags, although clap doesn't parse them.
    let flags: Vec<Arg> = command.get_arguments().cloned().collect();
    for name in ["doctor", "restore"] {
        command = command.mut_subcommand(name, |subcommand| subcommand.args(flags.clone()));
    }
    clap_complete::generate(shell, &mut command, "rusd", &mut script);
    let script = String::from_utf8(script).expect("the table is UTF-8");
    if shell == Shell::Bash { script.replace(PREVIOUS, PREVIOUS_WITH_EQUALS) } else { script }
}

const PREVIOUS: &str = "prev=\"$3\"\n";
/// bash splits `--log-level=in` at the equals sign, so the flag is one word further back.
const PREVIOUS_WITH_EQUALS: &str =
    "prev=\"$3\"\n    [[ \"$prev\" == \"=\" ]] && prev=\"${COMP_WORDS[COMP_CWORD-2]}\"\n";

/// Adapts a flag for completion. Shells show one line per flag, so only the first sentence of its
/// help is kept. Booleans offer no values: shells would complete them as a separate argument, but
/// Go's syntax requires `=`.
fn for_shells(argument: Arg) -> Arg {
    let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let first = help.split_once(". ").map_or(help.as_str(), |(first, _)| first).to_owned();
    let argument = argument.help(first);
    if !argument.is_require_equals_set() {
        return argument;
    }
    let argument = argument.require_equals(false).num_args(0).default_missing_value(None::<&str>);
    argument.action(ArgAction::SetTrue).value_parser(value_parser!(bool))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;
    use rusd_config::flags::{self, FlagKind};
    use std::fmt::Write as _;
    use std::io::Write;
    use std::process::{Command, Stdio};

    #[test]
    fn every_shell_gets_all_flags() {
        for shell in Shell::value_variants() {
            let script = script(*shell);
            for flag in flags::all() {
                assert!(script.contains(flag.name), "{shell} doesn't know --{}", flag.name);
            }
            assert!(script.contains("completion") && !script.contains("experimental-"), "{shell}");
        }
    }

    /// Runs the script in bash as if Tab were pressed at the end of each line.
    #[test]
    fn bash_completes_flags_values_and_commands() {
        const LINES: [(&str, &str); 12] = [
            ("--log-lev", "--log-level"),
            ("--log-level ", "debug info warn error panic fatal"),
            ("--log-level = e", "error"),
            ("--initial-cluster-state ", "new existing"),
            ("--config-file Cargo.to", "Cargo.toml"),
            ("--name x --pre-vote --strict", "--strict-reconfig-check"),
            ("--name ", ""),
            ("top --sort ", "size growth writes"),
            ("limit set --si", "--size"),
            ("status --write-out ", "simple json"),
            ("compl", "completion"),
            ("completion z", "zsh"),
        ];
        let Ok(mut bash) = Command::new("bash")
            .arg("--norc")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
        else {
            return eprintln!("SKIPPED: there is no bash");
        };
        // `compopt` works only during interactive completion.
        let mut input = format!("{}\ncompopt() {{ :; }}\n", script(Shell::Bash));
        for (line, _) in LINES {
            let words: Vec<&str> = line.split(' ').collect();
            let (last, before) =
                (words[words.len() - 1], words.iter().rev().nth(1).copied().unwrap_or("rusd"));
            let index = words.len();
            let _ = writeln!(
                input,
                "COMP_WORDS=(rusd {line} ''); COMP_CWORD={index}; _rusd rusd '{last}' \
                 '{before}'; echo \"${{COMPREPLY[*]}}\""
            );
        }
        bash.stdin.take().expect("piped").write_all(input.as_bytes()).expect("bash reads");
        let output = bash.wait_with_output().expect("it ends");
        assert_eq!(String::from_utf8_lossy(&output.stderr), "");
        let said = String::from_utf8_lossy(&output.stdout);
        let expected: Vec<&str> = LINES.iter().map(|(_, expected)| *expected).collect();
        assert_eq!(said.lines().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_boolean_is_never_completed_with_a_value() {
        let command = super::super::command().mut_args(for_shells);
        for flag in flags::all() {
            let takes_value = command.get_opts().any(|option| option.get_long() == Some(flag.name));
            let needs_equals = matches!(flag.kind, FlagKind::Bool | FlagKind::Switch(_));
            assert_eq!(takes_value, !needs_equals, "--{}", flag.name);
        }
    }
}
