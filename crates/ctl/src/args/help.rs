//! Usage and help texts in cobra's layout, as etcdctl prints them.

use super::command::{Command, CommandPath};
use super::{Flag, FlagKind};
use rusd_gocompat::quote;
use std::fmt::Write as _;

pub const KEYS: &str = "Key-value commands";
pub const CLUSTER: &str = "Cluster maintenance commands";
pub const CONCURRENCY: &str = "Concurrency commands";
pub const ACCESS: &str = "Authentication commands";
pub const UTILITY: &str = "Utility commands";

/// Command group headings, in display order.
const GROUPS: [&str; 6] = ["", KEYS, CLUSTER, CONCURRENCY, ACCESS, UTILITY];
/// Minimum width of the name column.
const MIN_NAME_WIDTH: usize = 11;

/// Returns a command's description and usage.
pub fn help(path: &CommandPath) -> String {
    let command = path.command();
    let about = if command.details.is_empty() { command.about } else { command.details };
    let program = path.0[0];
    let options = match program.has_options() {
        true => format!(
            "Use \"{} options\" for a list of global command-line options (applies to all \
             commands).\n",
            program.name()
        ),
        false => String::new(),
    };
    format!("{}\n\n{}{options}", about.trim_end(), usage(path))
}

/// Returns a command's usage: synopsis, subcommands and flags.
pub fn usage(path: &CommandPath) -> String {
    let (command, name) = (path.command(), path.name());
    let mut usage = String::from("Usage:");
    if command.run.is_some() {
        let parent = CommandPath(path.0[..path.0.len() - 1].to_vec()).name();
        let flags = if command.name() == "completion" { "" } else { " [flags]" };
        let _ = write!(usage, "\n  {parent} {}{flags}", command.usage);
    }
    if !command.subcommands.is_empty() {
        let _ = write!(usage, "\n  {name} [command]");
    }
    if !command.examples.is_empty() {
        let _ = write!(usage, "\n\nExamples:\n{}", command.examples);
    }
    list_subcommands(command, &mut usage);
    let own: Vec<&Flag> = command.flags.iter().chain(command.persistent_flags).collect();
    // Global flags are omitted if the `options` command lists them.
    let hidden = usize::from(path.0[0].has_options());
    if path.0.len() > hidden {
        let _ = write!(usage, "\n\nFlags:\n{}", table(&own, Some(command.name())).trim_end());
        let inherited: Vec<&Flag> = path.0[hidden..path.0.len() - 1]
            .iter()
            .flat_map(|command| command.persistent_flags)
            .collect();
        if !inherited.is_empty() {
            let _ = write!(usage, "\n\nGlobal Flags:\n{}", table(&inherited, None).trim_end());
        }
    }
    if !command.subcommands.is_empty() {
        let _ = write!(
            usage,
            "\n\nUse \"{name} [command] --help\" for more information about a command."
        );
    }
    usage + "\n"
}

/// Lists the subcommands by group.
fn list_subcommands(command: &Command, usage: &mut String) {
    let groups = GROUPS
        .iter()
        .filter(|group| command.subcommands.iter().any(|command| command.group == **group));
    let width = command
        .subcommands
        .iter()
        .map(|command| command.name().len())
        .max()
        .unwrap_or_default()
        .max(MIN_NAME_WIDTH);
    for group in groups {
        let _ =
            write!(usage, "\n\n{}", if group.is_empty() { "Available Commands:" } else { *group });
        let mut listed: Vec<&Command> =
            command.subcommands.iter().filter(|command| command.group == *group).collect();
        listed.sort_by_key(|command| command.name());
        for command in listed {
            let _ = write!(usage, "\n  {:width$} {}", command.name(), command.about);
        }
    }
}

/// Returns the table of global flags.
pub fn options(program: &'static Command) -> String {
    table(&program.persistent_flags.iter().collect::<Vec<_>>(), None)
}

/// Lists flags by name, with their types and defaults. Includes `--help` if `command_name` is
/// given.
fn table(flags: &[&Flag], command_name: Option<&str>) -> String {
    let mut rows: Vec<(&str, String, String)> =
        flags.iter().map(|flag| (flag.name, head(flag), described(flag))).collect();
    rows.extend(
        command_name.map(|name| ("help", "  -h, --help".to_owned(), format!("help for {name}"))),
    );
    rows.sort_by_key(|(name, ..)| *name);
    let width = rows.iter().map(|(_, head, _)| head.len()).max().unwrap_or_default();
    rows.iter().map(|(_, head, help)| format!("{head:width$}   {help}\n")).collect()
}

fn head(flag: &Flag) -> String {
    let shorthand = flag.shorthand.map_or("    ".to_owned(), |shorthand| format!("-{shorthand}, "));
    let takes = match flag.kind {
        FlagKind::Bool => "",
        FlagKind::Int => " int",
        FlagKind::Uint => " uint",
        FlagKind::Duration => " duration",
        FlagKind::Text => " string",
        FlagKind::List => " strings",
    };
    format!("  {shorthand}--{}{takes}", flag.name)
}

fn described(flag: &Flag) -> String {
    let default = match (flag.kind, flag.default) {
        (_, "" | "0" | "false") if flag.kind != FlagKind::Text || flag.default.is_empty() => {
            return flag.help.to_owned();
        }
        (FlagKind::Text, default) => quote(default.as_bytes()),
        (FlagKind::List, default) => format!("[{default}]"),
        (_, default) => default.to_owned(),
    };
    format!("{} (default {default})", flag.help)
}
