//! The command tree, and resolution of arguments to a command, as in cobra.

use super::{Flag, Flags, Word, text};
use crate::Run;
use rusd_gocompat::quote;

/// A command, or a group of subcommands.
#[derive(Debug)]
pub struct Command {
    /// The name, followed by the argument synopsis.
    pub usage: &'static str,
    /// One-line description.
    pub about: &'static str,
    /// Long description, shown in the command's help instead of `about`.
    pub details: &'static str,
    pub examples: &'static str,
    /// The heading under which the root help lists the command.
    pub group: &'static str,
    pub flags: &'static [Flag],
    /// Flags that subcommands inherit.
    pub shared: &'static [Flag],
    pub below: &'static [Command],
    pub run: Option<Run>,
}

/// The command that lists the global flags, so that other help texts can omit them.
const OPTIONS: &str = "options";

/// Defaults for struct update syntax in command tables.
pub const BLANK: Command =
    Command { usage: "", about: "", details: "", examples: "", group: "", flags: &[], shared: &[], below: &[], run: None };

/// The `--help` flag of every command.
static HELP: Flag = Flag::bool("help", "").short('h');

/// Maximum edit distance for "Did you mean this?".
const ALIKE: usize = 2;

impl Command {
    pub fn name(&self) -> &'static str {
        self.usage.split(' ').next().unwrap_or_default()
    }

    /// Whether there is an `options` subcommand that lists the global flags.
    pub fn has_options(&self) -> bool {
        self.below.iter().any(|command| command.name() == OPTIONS)
    }

    /// Finds a subcommand by its name or an unambiguous prefix.
    fn next(&self, word: &[u8]) -> Option<&'static Command> {
        let mut alike = self.below.iter().filter(|command| command.name().as_bytes().starts_with(word));
        let exact = self.below.iter().find(|command| command.name().as_bytes() == word);
        exact.or_else(|| alike.next().filter(|_| alike.next().is_none()))
    }
}

/// A command and its ancestors, the root first.
#[derive(Clone, Debug)]
pub struct Path(pub Vec<&'static Command>);

impl Path {
    pub fn command(&self) -> &'static Command {
        self.0.last().expect("a path includes the root command")
    }

    /// The full command name, such as `etcdctl member add`.
    pub fn name(&self) -> String {
        self.0.iter().map(|command| command.name()).collect::<Vec<_>>().join(" ")
    }

    pub fn flags(&self) -> Flags {
        let (command, above) = (self.command(), &self.0[..self.0.len() - 1]);
        let own = command.flags.iter().chain(command.shared).chain([&HELP]);
        Flags::new(own, above.iter().rev().flat_map(|command| command.shared))
    }
}

/// Resolves arguments to a command; flags may precede it. Returns it with the remaining arguments.
///
/// # Errors
/// There is no such command.
pub fn find(program: &'static Command, words: &[Word]) -> Result<(Path, Vec<Word>), String> {
    let (mut path, mut words) = (Path(vec![program]), words.to_vec());
    while let Some(place) = first_word(&words, &path.flags()) {
        match path.command().next(&words[place]) {
            Some(command) => {
                path.0.push(command);
                words.remove(place);
            }
            None if path.0.len() == 1 && !program.below.is_empty() => return Err(unknown(program, &words[place])),
            None => break,
        }
    }
    Ok((path, words))
}

/// Index of the first argument that is neither a flag nor a flag's value.
fn first_word(words: &[Word], flags: &Flags) -> Option<usize> {
    let mut place = 0;
    while let Some(word) = words.get(place) {
        match word {
            word if word == b"--" => return None,
            word if flags.takes_next(word) => place += 1,
            word if !word.is_empty() && !word.starts_with(b"-") => return Some(place),
            _ => {}
        }
        place += 1;
    }
    None
}

fn unknown(program: &Command, word: &[u8]) -> String {
    let typed = text(word).to_lowercase();
    let is_meant = |name: &str| strsim::levenshtein(&typed, name) <= ALIKE || name.starts_with(&typed);
    let meant: Vec<String> = program
        .below
        .iter()
        .map(Command::name)
        .filter(|name| *name != "help" && is_meant(name))
        .map(|name| format!("\t{name}\n"))
        .collect();
    let advice = if meant.is_empty() { String::new() } else { format!("\n\nDid you mean this?\n{}", meant.concat()) };
    format!("unknown command {} for {}{advice}", quote(word), quote(program.name().as_bytes()))
}
