//! Environment files, with the syntax of systemd's `EnvironmentFile=`. Unlike a shell or a dotenv
//! library, it expands nothing, and `#` begins a comment only at the start of a line.

use std::iter::Peekable;
use std::ops::Range;
use std::str::CharIndices;

/// The characters that a backslash escapes inside double quotes.
const ESCAPED: [char; 4] = ['"', '\\', '`', '$'];

/// The text of a file, which can be changed without losing its comments and order.
#[derive(Clone, Debug, Default)]
pub struct EnvFile {
    text: String,
    assignments: Vec<Assignment>,
    /// The numbers of the lines that are neither an assignment nor a comment.
    pub ignored_lines: Vec<usize>,
}

#[derive(Clone, Debug)]
struct Assignment {
    name: String,
    value: String,
    /// Its place in the text, with the line end.
    span: Range<usize>,
}

/// A value that would swallow the rest of the file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the value in line {0} does not end; close its quote, or remove its last backslash")]
pub struct UnterminatedValue(usize);

impl EnvFile {
    pub fn parse(text: &str) -> Result<Self, UnterminatedValue> {
        let mut text =
            text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        let mut file = Self::default();
        let mut start = 0;
        while let Some((line, _)) = text[start..].split_once('\n') {
            let number = text[..start].matches('\n').count() + 1;
            let mut end = start + line.len() + 1;
            match line.split_once('=') {
                _ if line.trim().is_empty() || line.trim_start().starts_with(['#', ';']) => {}
                Some((name, _)) => {
                    let from = start + name.len() + 1;
                    let (value, length) =
                        read_value(&text[from..]).ok_or(UnterminatedValue(number))?;
                    end = from + length;
                    let name = name.trim().to_owned();
                    if is_variable_name(&name) {
                        file.assignments.push(Assignment { name, value, span: start..end });
                    } else {
                        file.ignored_lines.push(number);
                    }
                }
                None => file.ignored_lines.push(number),
            }
            start = end;
        }
        Ok(Self { text, ..file })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// The last value of a variable. To a member, an empty one is unset.
    pub fn get(&self, name: &str) -> Option<&str> {
        Some(&self.last(name)?.value[..]).filter(|value| !value.is_empty())
    }

    /// Each variable once, with its last value.
    pub fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        let is_last =
            |one: &&Assignment| self.last(&one.name).is_some_and(|it| it.span == one.span);
        self.assignments.iter().filter(is_last).map(|one| (&one.name[..], &one.value[..]))
    }

    /// Replaces or appends an assignment, quoted so that systemd and a shell read the same value.
    pub fn set(&mut self, name: &str, value: &str) {
        let is_plain = |char: char| char.is_ascii_alphanumeric() || "-_./:,@%+=[]".contains(char);
        let quote = if value.chars().all(is_plain) { "" } else { "\"" };
        let escape = |char| ESCAPED.contains(&char).then_some('\\').into_iter().chain([char]);
        let value: String = value.chars().flat_map(escape).collect();
        let end = self.text.len();
        let span = self.last(name).map_or(end..end, |one| one.span.clone());
        self.text.replace_range(span, &format!("{name}={quote}{value}{quote}\n"));
        *self = Self::parse(&self.text).expect("the new value is terminated");
    }

    fn last(&self, name: &str) -> Option<&Assignment> {
        self.assignments.iter().rfind(|one| one.name == name)
    }
}

fn is_variable_name(name: &str) -> bool {
    name.starts_with(|char: char| !char.is_ascii_digit())
        && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_')
}

/// Reads any quoted parts, and then the unquoted rest of the line. Also returns the bytes read.
fn read_value(text: &str) -> Option<(String, usize)> {
    let mut chars = text.char_indices().peekable();
    let mut value = String::new();
    while let Some((_, char)) = chars.next_if(|(_, char)| " \t'\"".contains(*char)) {
        if !char.is_whitespace() {
            read_quoted(&mut chars, char, &mut value)?;
        }
    }
    let mut trimmed_length = value.len();
    loop {
        let (at, char) = chars.next()?;
        match char {
            '\n' => return Some((value[..trimmed_length].to_owned(), at + 1)),
            '\\' => value.extend(Some(chars.next()?.1).filter(|next| *next != '\n')),
            _ => value.push(char),
        }
        if !matches!(char, ' ' | '\t') {
            trimmed_length = value.len();
        }
    }
}

fn read_quoted(
    chars: &mut Peekable<CharIndices<'_>>,
    quote: char,
    value: &mut String,
) -> Option<()> {
    loop {
        match chars.next()?.1 {
            char if char == quote => return Some(()),
            '\\' if quote == '"' => match chars.next()?.1 {
                '\n' => {}
                next if ESCAPED.contains(&next) => value.push(next),
                next => value.extend(['\\', next]),
            },
            char => value.push(char),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn the_workstation_and_the_installer_read_values_as_systemd_does() {
        for (text, value) in [
            ("A=b", "b"),
            ("A=first\r\n  A = \"b c\" \r\n", "b c"),
            ("# it's\n;A=x\nA='$b \\ \"c\"'\nexport A=x\n", "$b \\ \"c\""),
            ("A=s3://b?c=d&e # f\t\n", "s3://b?c=d&e # f"),
            ("A=b,\\\r\nc\\ \n", "b,c "),
            ("A=\"b\\\"\\n\\\nc\" 'd'e'f\n", "b\"\\ncde'f"),
            ("A='b\nB=ü'\n", "b\nB=ü"),
        ] {
            let file = EnvFile::parse(text).expect("valid syntax");
            assert_eq!(file.variables().collect::<Vec<_>>(), [("A", value)], "{text:?}");
            let mut written = EnvFile::default();
            written.set("A", value);
            assert_eq!(written.get("A"), Some(value));
            let script = concat!(
                include_str!("settings.sh"),
                r#"printf %s "$1" | assignments | value A; eval "$2"; printf %s "$A""#
            );
            let shell =
                Command::new("sh").args(["-c", script, "sh", text, written.text()]).output();
            let output = shell.expect("sh runs").stdout;
            assert_eq!(String::from_utf8_lossy(&output), format!("{value}\n{value}"), "{text:?}");
        }
    }

    #[test]
    fn invalid_lines_are_located() {
        let file = EnvFile::parse("\u{feff}A=1\nexport B=2\n\nC: 3\n").expect("valid syntax");
        assert_eq!((file.get("A"), &file.ignored_lines[..]), (Some("1"), &[2, 4][..]));
        assert_eq!(EnvFile::parse("A=1\nB=\"2\nC=3\n").err(), Some(UnterminatedValue(2)));
    }
}
