//! Flag parsing as in pflag: `--name value`, `--name=value`, `-n value` and `-nvalue`, interspersed
//! with positional arguments.

use super::mention::Mention;
use super::{Arg, text};
use std::time::Duration;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum FlagKind {
    Bool,
    Int,
    Uint,
    Duration,
    Text,
    /// Comma-separated strings. Repeating the flag appends to the list.
    List,
}

/// A flag's declaration.
#[derive(Debug)]
pub struct Flag {
    /// The long name, without `--`.
    pub name: &'static str,
    /// The short name, without `-`.
    pub shorthand: Option<char>,
    /// The type of its value.
    pub kind: FlagKind,
    /// The default, as on the command line.
    pub default: &'static str,
    /// One-line description.
    pub help: &'static str,
    /// The values that help and completion offer, if there is a fixed set.
    pub choices: &'static [&'static str],
}

impl Flag {
    pub const fn new(
        name: &'static str,
        kind: FlagKind,
        default: &'static str,
        help: &'static str,
    ) -> Self {
        Self { name, shorthand: None, kind, default, help, choices: &[] }
    }

    pub const fn bool(name: &'static str, help: &'static str) -> Self {
        Self::new(name, FlagKind::Bool, "false", help)
    }

    pub const fn short(self, shorthand: char) -> Self {
        Self { shorthand: Some(shorthand), ..self }
    }

    pub const fn choices(self, choices: &'static [&'static str]) -> Self {
        Self { choices, ..self }
    }

    /// Whether the flag takes no value, so that the next argument is not consumed.
    fn is_switch(&self) -> bool {
        self.kind == FlagKind::Bool
    }
}

#[derive(Clone, Debug, PartialEq)]
enum Value {
    Bool(bool),
    Int(i64),
    Uint(u64),
    /// Nanoseconds.
    Duration(i64),
    Text(Arg),
    List(Vec<String>),
}

/// A flag and its current value.
#[derive(Clone, Debug)]
struct FlagState {
    flag: &'static Flag,
    value: Value,
    is_set: bool,
    /// Whether it is inherited from an ancestor command. Only such flags can be set from the
    /// environment.
    is_inherited: bool,
}

/// All flags that a command takes.
#[derive(Clone, Debug)]
pub struct Flags(Vec<FlagState>);

impl Flags {
    /// Creates the flags with their defaults. `own` shadow inherited flags of the same name.
    pub fn new(
        own: impl Iterator<Item = &'static Flag>,
        inherited: impl Iterator<Item = &'static Flag>,
    ) -> Self {
        let mut flags = Self(Vec::new());
        for (flag, is_inherited) in
            own.map(|flag| (flag, false)).chain(inherited.map(|flag| (flag, true)))
        {
            if flags.index(flag.name).is_none() {
                let value = match flag.kind {
                    FlagKind::Bool => Value::Bool(false),
                    FlagKind::Int => Value::Int(0),
                    FlagKind::Uint => Value::Uint(0),
                    FlagKind::Duration => Value::Duration(0),
                    FlagKind::Text => Value::Text(Arg::new()),
                    FlagKind::List => Value::List(Vec::new()),
                };
                let mut row = FlagState { flag, value, is_set: false, is_inherited };
                row.read(flag.default.as_bytes()).expect("defaults are valid");
                row.is_set = false;
                flags.0.push(row);
            }
        }
        flags
    }

    fn index(&self, name: &str) -> Option<usize> {
        self.0.iter().position(|row| row.flag.name == name)
    }

    fn index_of_shorthand(&self, shorthand: u8) -> Option<usize> {
        self.0.iter().position(|row| row.flag.shorthand == Some(char::from(shorthand)))
    }

    /// Whether `arg` is a flag that consumes the next argument, judging by these flags.
    pub fn takes_next(&self, arg: &[u8]) -> bool {
        let is_switch_at =
            |index: Option<usize>| index.is_some_and(|index| self.0[index].flag.is_switch());
        match arg {
            [b'-', b'-', name @ ..] => {
                !arg.contains(&b'=') && !is_switch_at(self.index(&text(name)))
            }
            [b'-', shorthand] => {
                *shorthand != b'=' && !is_switch_at(self.index_of_shorthand(*shorthand))
            }
            _ => false,
        }
    }

    /// Parses all flags and returns the positional arguments.
    ///
    /// # Errors
    /// pflag's message for an invalid flag.
    pub fn parse(&mut self, args: &[Arg]) -> Result<Vec<Arg>, String> {
        let mut positional = Vec::new();
        let mut words = args.iter();
        while let Some(word) = words.next().filter(|word| *word != b"--") {
            let mut mentions = Mention::all_in(word).peekable();
            if mentions.peek().is_none() {
                positional.push(word.clone());
            }
            for mention in mentions {
                let index = match mention {
                    Mention::Long { name, .. } => self.index(&text(name)),
                    Mention::Short { letter, .. } => self.index_of_shorthand(letter),
                };
                let index = index.ok_or_else(|| mention.unknown(word))?;
                let is_switch = self.0[index].flag.is_switch();
                if let Some(value) = mention.attached_value(is_switch) {
                    self.set(index, value)?;
                    break;
                }
                let value =
                    if is_switch { Some(&b"true"[..]) } else { words.next().map(Vec::as_slice) };
                self.set(
                    index,
                    value.ok_or_else(|| format!("flag needs an argument: {mention}"))?,
                )?;
            }
        }
        positional.extend(words.cloned());
        Ok(positional)
    }

    fn set(&mut self, index: usize, value: &[u8]) -> Result<(), String> {
        let row = &mut self.0[index];
        row.read(value).map_err(|cause| {
            let shorthand =
                row.flag.shorthand.map(|shorthand| format!("-{shorthand}, ")).unwrap_or_default();
            format!(
                "invalid argument {} for \"{shorthand}--{}\" flag: {cause}",
                rusd_gocompat::quote(value),
                row.flag.name
            )
        })
    }

    /// The flags that the environment may set, each with whether the command line has set it.
    pub fn inherited(&self) -> Vec<(&'static str, bool)> {
        self.0
            .iter()
            .filter(|row| row.is_inherited)
            .map(|row| (row.flag.name, row.is_set))
            .collect()
    }

    /// Sets a flag from the environment. Like etcdctl, ignores a parse error and keeps the partial
    /// value.
    pub fn set_from_env(&mut self, name: &str, value: &[u8]) {
        if let Some(index) = self.index(name) {
            let _ = self.0[index].read(value);
        }
    }

    /// Resets a flag to its default and marks it unset.
    pub fn reset(&mut self, name: &str) {
        if let Some(row) = self.0.iter_mut().find(|row| row.flag.name == name) {
            row.read(row.flag.default.as_bytes()).expect("defaults are valid");
            row.is_set = false;
        }
    }

    /// The names of all flags.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|row| row.flag.name)
    }

    /// Formats a value as Go does.
    pub fn shown(&self, name: &str) -> String {
        match &self.row(name).value {
            Value::Bool(value) => value.to_string(),
            Value::Int(value) => value.to_string(),
            Value::Uint(value) => value.to_string(),
            Value::Duration(_) => rusd_gocompat::format_duration(self.duration(name)),
            Value::Text(value) => text(value),
            Value::List(values) => format!("[{}]", values.join(",")),
        }
    }

    fn row(&self, name: &str) -> &FlagState {
        self.0
            .iter()
            .find(|row| row.flag.name == name)
            .unwrap_or_else(|| panic!("the command has no flag --{name}"))
    }

    pub fn is_set(&self, name: &str) -> bool {
        self.row(name).is_set
    }

    pub fn bool(&self, name: &str) -> bool {
        self.row(name).value == Value::Bool(true)
    }

    pub fn int(&self, name: &str) -> i64 {
        if let Value::Int(value) = self.row(name).value { value } else { 0 }
    }

    pub fn uint(&self, name: &str) -> u64 {
        if let Value::Uint(value) = self.row(name).value { value } else { 0 }
    }

    pub fn duration(&self, name: &str) -> Duration {
        let Value::Duration(value) = self.row(name).value else { return Duration::ZERO };
        Duration::from_nanos(value.try_into().unwrap_or_default())
    }

    pub fn bytes(&self, name: &str) -> Arg {
        if let Value::Text(value) = &self.row(name).value { value.clone() } else { Arg::new() }
    }

    pub fn text(&self, name: &str) -> String {
        text(&self.bytes(name))
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        if let Value::List(value) = &self.row(name).value { value.clone() } else { Vec::new() }
    }
}

impl FlagState {
    fn read(&mut self, arg: &[u8]) -> Result<(), String> {
        let string = text(arg);
        // A failed parse still stores a value, which Go uses wherever it ignores the error.
        let (value, read) = match self.flag.kind {
            FlagKind::Bool => keep_partial(rusd_gocompat::parse_bool(&string), Value::Bool),
            FlagKind::Int => keep_partial(rusd_gocompat::parse_int(&string, 0), Value::Int),
            FlagKind::Uint => keep_partial(rusd_gocompat::parse_uint(&string, 0), Value::Uint),
            FlagKind::Duration => match rusd_gocompat::parse_duration(&string) {
                Ok(nanos) => (Value::Duration(nanos), Ok(())),
                Err(error) => (Value::Duration(0), Err(error.to_string())),
            },
            FlagKind::Text => (Value::Text(arg.to_vec()), Ok(())),
            FlagKind::List => {
                let new = csv_fields(string.lines().next().unwrap_or_default())?.into_iter();
                let known = if let (true, Value::List(known)) = (self.is_set, &self.value) {
                    known.clone()
                } else {
                    Vec::new()
                };
                (
                    Value::List(
                        known.into_iter().chain(new.filter(|_| !string.is_empty())).collect(),
                    ),
                    Ok(()),
                )
            }
        };
        self.value = value;
        read?;
        self.is_set = true;
        Ok(())
    }
}

/// Splits a list, which pflag reads as a line of CSV: an item may be in double quotes.
fn csv_fields(line: &str) -> Result<Vec<String>, String> {
    let error = |rest: &str, what: &str| {
        format!("parse error on line 1, column {}: {what}", line.len() - rest.len() + 1)
    };
    let (mut fields, mut rest) = (Vec::new(), line);
    loop {
        if let Some(quoted) = rest.strip_prefix('"') {
            // Doubled quotes stand for one.
            let mut end = 0;
            loop {
                let Some(found) = quoted[end..].find('"') else {
                    return Err(error("", MISPLACED_QUOTE));
                };
                end += found;
                match quoted.as_bytes().get(end + 1) {
                    Some(b'"') => end += 2,
                    Some(b',') | None => break,
                    Some(_) => return Err(error(&quoted[end..], MISPLACED_QUOTE)),
                }
            }
            fields.push(quoted[..end].replace("\"\"", "\""));
            rest = &quoted[end + 1..];
        } else {
            let end = rest.find(',').unwrap_or(rest.len());
            if let Some(quote) = rest[..end].find('"') {
                return Err(error(&rest[quote..], "bare \" in non-quoted-field"));
            }
            fields.push(rest[..end].to_owned());
            rest = &rest[end..];
        }
        match rest.strip_prefix(',') {
            Some(next) => rest = next,
            None => return Ok(fields),
        }
    }
}

const MISPLACED_QUOTE: &str = "extraneous or missing \" in quoted-field";

fn keep_partial<T>(
    read: Result<T, rusd_gocompat::NumError<T>>,
    value: fn(T) -> Value,
) -> (Value, Result<(), String>) {
    match read {
        Ok(read) => (value(read), Ok(())),
        Err(error) => {
            let message = error.to_string();
            (value(error.value), Err(message))
        }
    }
}
