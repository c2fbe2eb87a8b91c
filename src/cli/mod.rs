//! Command-line entry point: subcommand dispatch, output and exit codes. Without a subcommand the
//! process runs a member (`member.rs`), so `rusd --flags` is a drop-in for `etcd --flags`. A
//! subcommand is the first argument, and has its own file and a row in `SUBCOMMANDS`, unless
//! `rusd-ops` declares it (`native.rs`).
//!
//! | outcome | stdout | stderr | exit code |
//! |---|---|---|---|
//! | `-h`, `--help`, `--version` | the text | usage, with `--help` | 0 |
//! | a flag or value that Go's `flag` rejects | | its error, the usage, a suggestion | 2 |
//! | inconsistent flags | | the log line `failed to verify flags` | 1 |
//! | a member fails to start or to continue | | a log line at level `fatal` | 1 |
//! | SIGTERM, SIGINT | | | 0 |
//! | a subcommand | its result | errors | 0, 1, or 2 for invalid arguments |
//! | `gateway`, `grpc-proxy` | | log lines and errors | 1, also for invalid arguments |

mod archive;
mod backup;
mod banner;
mod bitnami;
mod bitnami_variables;
mod bundle;
mod certs;
mod check_takeover;
mod completion;
mod copy;
mod ctl;
mod dev;
mod doctor;
mod gateway;
mod help;
mod join;
mod member;
mod native;
mod pod;
mod pod_snapshots;
mod proxy;
mod records;
#[cfg(test)]
mod reference;
mod rejoin;
mod restore;
mod restore_point;
mod salvage;
mod snapshot;
mod standby;
mod to_etcd;
mod utl;
mod version;

pub use utl::LocalFiles;

use clap::{Arg, ArgMatches, Command};
use rusd_config::names::{HUMAN_LOG_TARGET, STRUCTURED_LOG_TARGET};
use rusd_config::{Flags, arguments, suggestions};
use rusd_gocompat::DurationError;
use rusd_logging::Logging;
use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

const EXIT_FAILURE: u8 = 1;
const EXIT_USAGE: u8 = 2;

/// A subcommand's clap definition and the function that runs it. clap adds `help` itself.
type Subcommand = (fn() -> Command, fn(&ArgMatches) -> ExitCode);

const SUBCOMMANDS: &[Subcommand] = &[
    (dev::command, dev::run),
    (ctl::command, ctl::run),
    (doctor::command, doctor::run),
    (rejoin::command, rejoin::run),
    (check_takeover::command, check_takeover::run),
    (snapshot::command, snapshot::run),
    (utl::command, utl::run),
    (backup::command, backup::run),
    (restore::command, restore::run),
    (salvage::command, salvage::run),
    (bundle::command, bundle::run),
    (certs::command, certs::run),
    (gateway::command, gateway::run),
    (proxy::command, proxy::run),
    (bitnami::command, bitnami::run),
    (join::join_command, join::join),
    (join::keep_command, join::keep),
    (pod_snapshots::send_command, pod_snapshots::send),
    (pod_snapshots::stage_command, pod_snapshots::stage),
    (version::command, version::run),
    (completion::command, completion::run),
];

/// Entry point of the binary.
pub fn main() -> ExitCode {
    rusd_sys::ignore_unused_signals();
    // Each segment of a store takes a descriptor. `ctl` opens none, and runs other programs.
    if std::env::args_os().nth(1).is_none_or(|word| word != "ctl") {
        let _ = rusd_sys::raise_open_file_limit();
    }
    if utl::is_invoked_as_etcdutl() {
        return utl::main(1);
    }
    let arguments: Vec<String> =
        std::env::args_os().skip(1).map(|text| text.to_string_lossy().into_owned()).collect();
    match arguments.first().map(String::as_str) {
        Some("help") if arguments.len() == 1 => help::show(),
        Some(word) if is_subcommand(word) => run(&arguments),
        // The chart names no command, so this is the image's default one.
        None if bitnami_variables::Variables(environment()).is_from_chart() => {
            bitnami::run_hook("run", &[])
        }
        _ => member::run(&arguments, &environment(), false),
    }
}

fn environment() -> Vec<(String, String)> {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect()
}

/// The full clap definition: member flags and all subcommands.
fn command() -> Command {
    arguments::command().bin_name("rusd").subcommands(subcommands())
}

/// The clap definition without hidden subcommands, for completion and suggestions.
fn visible_command() -> Command {
    let visible = subcommands().filter(|command| !command.is_hide_set());
    arguments::command().bin_name("rusd").subcommands(visible)
}

fn subcommands() -> impl Iterator<Item = Command> {
    native::commands()
        .map(|command| native::describe("rusd", command.declaration))
        .chain(SUBCOMMANDS.iter().map(|(command, _)| command()))
}

fn is_subcommand(word: &str) -> bool {
    !word.starts_with('-')
        && (word == "help" || subcommands().any(|command| command.get_name() == word))
}

/// A subcommand with its own parser and help, whose arguments clap leaves alone.
fn passthrough(name: &'static str) -> Command {
    let arguments =
        Arg::new("words").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true).hide(true);
    Command::new(name)
        .disable_help_flag(true)
        .after_help(format!("rusd {name} --help lists its commands."))
        .arg(arguments)
}

fn run(arguments: &[String]) -> ExitCode {
    let name = arguments[0].as_str();
    let code = match (name, arguments.get(1).map(String::as_str)) {
        ("snapshot", Some("get")) => snapshot::run_get(),
        ("snapshot", Some("save")) => {
            print_stderr("Error: unknown command; did you mean rusd ctl snapshot save?\n");
            Some(ExitCode::from(EXIT_USAGE))
        }
        _ => native::commands()
            .find(|command| command.declaration.name() == name)
            .and_then(|command| native::run(command, 1)),
    };
    code.unwrap_or_else(|| run_with_clap(arguments))
}

/// Runs one of `SUBCOMMANDS`, or shows the help of any command.
fn run_with_clap(arguments: &[String]) -> ExitCode {
    let sorted = match &arguments[0][..] {
        "restore" => restore::own_flags_first(arguments),
        _ => start_first(arguments),
    };
    let matches = match command().try_get_matches_from(sorted) {
        Ok(matches) => matches,
        Err(error) => {
            // An error means that stderr is closed, so there is nowhere to report it.
            let _ = error.print();
            if let Some(wrong) =
                error.source().and_then(|source| source.downcast_ref::<DurationError>())
            {
                print_stderr(&format!("rusd: {}\n", suggestions::period(wrong.text())));
            }
            let usage_code = if matches!(arguments[0].as_str(), "gateway" | "grpc-proxy") {
                EXIT_FAILURE
            } else {
                EXIT_USAGE
            };
            return ExitCode::from(if error.use_stderr() { usage_code } else { 0 });
        }
    };
    let (name, matches) = matches.subcommand().expect("the first argument is a subcommand");
    let (_, run) = SUBCOMMANDS
        .iter()
        .find(|(command, _)| command().get_name() == name)
        .expect("the other commands reach clap only for their help");
    run(matches)
}

/// Moves `start` before the flags of `gateway` and `grpc-proxy`. etcd accepts flags on either side
/// of it.
fn start_first(arguments: &[String]) -> Vec<String> {
    let mut sorted = arguments.to_vec();
    let is_value = |at: usize| sorted[at - 1].starts_with('-') && !sorted[at - 1].contains('=');
    let start = (1..sorted.len()).find(|at| sorted[*at] == "start" && !is_value(*at));
    if let (Some(at), "gateway" | "grpc-proxy") = (start, sorted[0].as_str()) {
        sorted[1..=at].rotate_right(1);
    }
    sorted
}

/// Prints to stdout. A broken pipe, as with `head`, is not an error.
fn print(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            print_stderr(&format!("rusd: can't write to stdout: {error}\n"));
            ExitCode::from(EXIT_FAILURE)
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Prints to stderr. `eprint!` would panic on a broken pipe and change the exit code.
fn print_stderr(text: &str) {
    let _ = io::stderr().write_all(escape_lines(text).as_bytes());
}

/// Escapes a message for a terminal. It may hold names from a cluster or a backup.
fn escape_lines(text: &str) -> String {
    text.split('\n').map(rusd_gocompat::escape_unprintable).collect::<Vec<_>>().join("\n")
}

/// Installs default logging before the flags are known or when they are invalid. Does nothing if
/// logging is already installed.
fn log_without_flags() {
    log_at("info");
}

/// Installs logging for a command whose only log setting is the level.
fn log_at(level: &str) {
    let flags = Flags::read(&[format!("--log-level={level}")], &[]).unwrap_or_default();
    Logging::new(&flags).unwrap_or_else(|_| Logging::early()).install();
}

/// Reports an invalid configuration, both as a human-readable message and as etcd's structured log
/// line.
fn reject_config(message: &str, advice: Option<&str>) -> ExitCode {
    log_without_flags();
    tracing::warn!(target: STRUCTURED_LOG_TARGET, error = message, advice, "failed to verify flags");
    let advice = advice.map(|advice| format!("; {advice}")).unwrap_or_default();
    tracing::warn!(target: HUMAN_LOG_TARGET, "{message}{advice}");
    ExitCode::from(EXIT_FAILURE)
}

/// The text of `member/snap/db` for commands that take no flags of a member. The next start
/// corrects the place of the snapshots in it.
fn database_note() -> Option<String> {
    let mut variables = environment();
    variables.retain(|(name, _)| *name == rusd_config::flags::environment_name("rusd-drop-in"));
    let is_drop_in = Flags::read(&[], &variables).ok()?.boolean("rusd-drop-in");
    is_drop_in.then(|| rusd_identity::drop_in::note(None))
}

#[test]
fn flags_may_come_before_start() {
    let sorted =
        |text: &str| start_first(&text.split(' ').map(String::from).collect::<Vec<_>>()).join(" ");
    assert_eq!(
        sorted("gateway --endpoints=a --listen-addr start start"),
        "gateway start --endpoints=a --listen-addr start"
    );
    assert_eq!(sorted("grpc-proxy start --namespace start"), "grpc-proxy start --namespace start");
    assert_eq!(sorted("snapshot start a"), "snapshot start a");
}
