//! Argument parser for script commands: `name argument argument option=value +flag`.
//!
//! Bytes are literal, except that `\0` is a zero byte, `""` is empty, `x*400` is an `x` four
//! hundred times, and `x~400` is 400 incompressible bytes that begin with `x~`.

use bytes::Bytes;
use rusd_testkit::values::incompressible;

/// The unread arguments of one command.
pub struct Args<'a> {
    line: &'a str,
    words: std::collections::VecDeque<&'a str>,
}

impl<'a> Args<'a> {
    /// Splits a line into arguments.
    pub fn of(line: &'a str) -> Self {
        Self { line, words: line.split_whitespace().collect() }
    }

    fn is_option(word: &str) -> bool {
        word.contains('=') && !word.starts_with("http") || word.starts_with('+')
    }

    /// The next argument.
    pub fn next(&mut self) -> &'a str {
        self.optional().unwrap_or_else(|| panic!("{:?} lacks an argument", self.line))
    }

    /// The next argument, if there is one.
    pub fn optional(&mut self) -> Option<&'a str> {
        self.words.pop_front_if(|word| !Self::is_option(word))
    }

    /// The next argument as bytes.
    pub fn bytes(&mut self) -> Bytes {
        bytes(self.next())
    }

    /// The next argument as a name; `""` is the empty one.
    pub fn name(&mut self) -> String {
        String::from_utf8_lossy(&self.bytes()).into_owned()
    }

    /// The next argument as a number.
    pub fn number<N: std::str::FromStr>(&mut self) -> N {
        number(self.next(), self.line)
    }

    /// The number in `name=value`, or the default if there is no such option.
    pub fn option<N: std::str::FromStr + Default>(&mut self, name: &str) -> N {
        self.text(name).map_or(N::default(), |text| number(text, self.line))
    }

    /// The text in `name=value`.
    pub fn text(&mut self, name: &str) -> Option<&'a str> {
        let value =
            |word: &&'a str| word.strip_prefix(name).and_then(|rest| rest.strip_prefix('='));
        let at = self.words.iter().position(|word| value(word).is_some())?;
        self.words.remove(at).and_then(|word| value(&word))
    }

    /// Whether the flag `+name` is given.
    pub fn flag(&mut self, name: &str) -> bool {
        let at = self.words.iter().position(|word| word.strip_prefix('+') == Some(name));
        at.and_then(|at| self.words.remove(at)).is_some()
    }

    /// Checks that all arguments were read.
    pub fn end(self) {
        assert!(self.words.is_empty(), "{:?}: unknown arguments {:?}", self.line, self.words);
    }
}

fn number<N: std::str::FromStr>(text: &str, line: &str) -> N {
    text.parse().unwrap_or_else(|_| panic!("{line:?}: {text:?} is no such number"))
}

/// Decodes an argument into bytes.
pub fn bytes(word: &str) -> Bytes {
    if word == "\"\"" {
        return Bytes::new();
    }
    if let Some((seed, length)) = word.split_once('~') {
        let length: usize = number(length, word);
        let mut text = format!("{seed}~{}", incompressible(seed, length));
        text.truncate(length);
        return text.into();
    }
    if let Some((pattern, times)) = word.split_once('*') {
        return pattern.repeat(number(times, word)).into();
    }
    word.replace("\\0", "\0").into()
}
