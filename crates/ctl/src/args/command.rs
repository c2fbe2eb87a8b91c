//! The command tree, and resolution of arguments to a command, as in cobra.

use super::{Arg, Flag, Flags, text};
use crate::Run;
use rusd_gocompat::quote;

/// A command, or a group of subcommands.
#[derive(Debug)]
pub struct Command {
    /// The name, followed by the argument synopsis. rusd's own commands may have several lines.
    pub usage: &'static str,
    /// One-line description.
    pub about: &'static str,
    /// Long description, shown in the command's help instead of `about`.
    pub details: &'static str,
    /// Command lines for the help.
    pub examples: &'static str,
    /// The heading under which the root help lists the command.
    pub group: &'static str,
    /// Flags of this command alone.
    pub flags: &'static [Flag],
    /// Flags that subcommands inherit.
    pub persistent_flags: &'static [Flag],
    /// The commands below it.
    pub subcommands: &'static [Command],
    /// The handler, for the commands of etcdctl and etcdutl.
    pub run: Option<Run>,
}

/// The command that lists the global flags, so that other help texts can omit them.
const OPTIONS: &str = "options";

/// Defaults for struct update syntax in command tables.
pub const DEFAULT_COMMAND: Command = Command {
    usage: "",
    about: "",
    details: "",
    examples: "",
    group: "",
    flags: &[],
    persistent_flags: &[],
    subcommands: &[],
    run: None,
};

/// The `--help` flag of every command.
static HELP: Flag = Flag::bool("help", "").short('h');

/// Maximum edit distance for "Did you mean this?".
const MAX_SUGGESTION_DISTANCE: usize = 2;

impl Command {
    /// The word that selects the command.
    pub fn name(&self) -> &'static str {
        self.usage.split(' ').next().unwrap_or_default()
    }

    /// Whether there is an `options` subcommand that lists the global flags.
    pub(crate) fn has_options(&self) -> bool {
        self.subcommands.iter().any(|command| command.name() == OPTIONS)
    }

    /// Finds a subcommand by its name or an unambiguous prefix.
    fn next(&self, arg: &[u8]) -> Option<&'static Command> {
        let mut matches =
            self.subcommands.iter().filter(|command| command.name().as_bytes().starts_with(arg));
        let exact = self.subcommands.iter().find(|command| command.name().as_bytes() == arg);
        exact.or_else(|| matches.next().filter(|_| matches.next().is_none()))
    }
}

/// A command and its ancestors, the root first.
#[derive(Clone, Debug)]
pub struct CommandPath(pub Vec<&'static Command>);

impl CommandPath {
    pub fn command(&self) -> &'static Command {
        self.0.last().expect("a path includes the root command")
    }

    /// The full command name, such as `etcdctl member add`.
    pub fn name(&self) -> String {
        self.0.iter().map(|command| command.name()).collect::<Vec<_>>().join(" ")
    }

    pub fn flags(&self) -> Flags {
        let (command, ancestors) = (self.command(), &self.0[..self.0.len() - 1]);
        let own = command.flags.iter().chain(command.persistent_flags).chain([&HELP]);
        Flags::new(own, ancestors.iter().rev().flat_map(|command| command.persistent_flags))
    }
}

/// Resolves arguments to a command; flags may precede it. Returns it with the remaining arguments.
///
/// # Errors
/// There is no such command.
pub fn find(program: &'static Command, args: &[Arg]) -> Result<(CommandPath, Vec<Arg>), String> {
    let (mut path, mut args) = (CommandPath(vec![program]), args.to_vec());
    while let Some(index) = first_positional(&args, &path.flags()) {
        match path.command().next(&args[index]) {
            Some(command) => {
                path.0.push(command);
                args.remove(index);
            }
            None if path.0.len() == 1 && !program.subcommands.is_empty() => {
                return Err(unknown(program, &args[index]));
            }
            None => break,
        }
    }
    Ok((path, args))
}

/// Index of the first argument that is neither a flag nor a flag's value.
fn first_positional(args: &[Arg], flags: &Flags) -> Option<usize> {
    let mut index = 0;
    while let Some(arg) = args.get(index) {
        match arg {
            arg if arg == b"--" => return None,
            arg if flags.takes_next(arg) => index += 1,
            arg if !arg.is_empty() && !arg.starts_with(b"-") => return Some(index),
            _ => {}
        }
        index += 1;
    }
    None
}

fn unknown(program: &Command, arg: &[u8]) -> String {
    let typed = text(arg).to_lowercase();
    let is_similar = |name: &str| {
        strsim::levenshtein(&typed, name) <= MAX_SUGGESTION_DISTANCE || name.starts_with(&typed)
    };
    let suggestions: Vec<String> = program
        .subcommands
        .iter()
        .map(Command::name)
        .filter(|name| *name != "help" && is_similar(name))
        .map(|name| format!("\t{name}\n"))
        .collect();
    let advice = if suggestions.is_empty() {
        String::new()
    } else {
        format!("\n\nDid you mean this?\n{}", suggestions.concat())
    };
    format!("unknown command {} for {}{advice}", quote(arg), quote(program.name().as_bytes()))
}
